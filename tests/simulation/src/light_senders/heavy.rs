//! The nodes that take all the credit and all the slots that they can get. They must delay only themselves.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use futures::future::{join, join_all};
use tokio::time::sleep;

use super::{
    BUSY, HOP, UNLUCKY, Verdict, failure,
    hub::{Hub, Message, SERVICE},
    run, set_hop, start,
};
use crate::{
    history::{Ending, Event},
    random::pick,
    world::World,
};

/// The busy sender pauses for a hop after this many messages, because virtual time passes only while all tasks wait.
const MESSAGES_PER_HOP: usize = 20;
/// A slow path takes this many times as long as a healthy one.
const SLOWNESS: u32 = 15;

#[derive(Clone, Copy, Debug)]
pub(super) enum Mishap {
    Slow,
    Frozen,
    Killed,
}

impl Mishap {
    pub(super) const ALL: [Self; 3] = [Self::Slow, Self::Frozen, Self::Killed];
}

/// Starts a node that sends until the turns are over. All its messages must arrive.
pub(super) async fn keep_sending(
    world: &Arc<World>,
    hub: &Arc<Hub>,
    is_over: Arc<AtomicBool>,
) -> Verdict {
    let (process, node) = start(world, BUSY).await?;
    let hub = hub.clone();
    run(&process, async move {
        let sender = hub.sender_on(&node).await?;
        let mut series = hub.new_series();
        loop {
            for _ in 0..MESSAGES_PER_HOP {
                sender.send(series.next(100)).await.map_err(failure)?;
            }
            if is_over.load(Relaxed) {
                return hub.arrival_of(&series).await;
            }
            sleep(HOP).await;
        }
    })
    .await
}

/// Starts a node that sends many messages, and makes more calls than the server has slots. The mishap strikes it in the
/// midst of that, and lasts until the end of the run.
pub(super) async fn suffer(world: &Arc<World>, hub: &Arc<Hub>, mishap: Mishap) -> Verdict {
    let (process, node) = start(world, UNLUCKY).await?;
    let own_hub = hub.clone();
    let opening = run(&process, async move {
        let client = node.client::<Message, Message>(SERVICE).await.map_err(failure)?;
        Ok((own_hub.sender_on(&node).await?, client))
    });
    let (sender, client) = opening.await?;

    let count = 2 * hub.slots;
    let bytes = pick(&[0, 5000, 30_000]);
    let mut series = hub.new_series();
    process.spawn(async move {
        // This node has a cause for any error. The hub still checks the order of its messages.
        let calls = (0..count).map(|_| client.call(Message::unnumbered(bytes)).into_future());
        let messages = async {
            for _ in 0..count {
                if sender.send(series.next(bytes)).await.is_err() {
                    break;
                }
            }
        };
        join(join_all(calls), messages).await;
    });

    sleep(HOP * fastrand::u32(1..8)).await;
    process.record(Event::Operated("mishap", format!("{mishap:?} with messages of {bytes} B")));
    match mishap {
        Mishap::Slow => set_hop(world, UNLUCKY, HOP * SLOWNESS),
        Mishap::Frozen => process.set_frozen(true),
        Mishap::Killed => process.end(Ending::Killed),
    }

    // What it has sent before still keeps the hub busy.
    sleep(HOP * 3).await;
    Ok(())
}
