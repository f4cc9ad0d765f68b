//! The scenario of many nodes that take turns at one receiver, one server and one replicated queue. A message takes one
//! hop and an answer two, whatever the other nodes do. It checks its promises itself.
//!
//! The receiver and the handlers take no time, so nothing here is a cause for a refusal or a wait.

mod heavy;
mod hub;
mod light;

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use dchan::Node;
use dchan_core::Faults;
use futures::future::{try_join, try_join_all};
use tokio::time::timeout;

use self::{heavy::Mishap, hub::Hub, light::LightSender};
use crate::{
    history::{Ending, Event},
    program::describe,
    random::{chance, pick},
    world::{Process, World},
};

/// The machine of the sole founder, which has the receiver and the server.
const HUB: usize = 0;
/// The machine whose sender may be busy all the time.
const BUSY: usize = 1;
/// The machine that becomes slow, freezes or is killed.
const UNLUCKY: usize = 2;
/// The light senders have the machines from this one on.
pub(crate) const FIRST_LIGHT: usize = 3;

/// The longest time that a frame takes on a healthy path.
const HOP: Duration = Duration::from_millis(20);
/// How long the whole run may take.
const TIMEOUT: Duration = Duration::from_secs(600);

type Verdict<T = ()> = Result<T, String>;

/// Plays the whole run. The error is the first promise that it breaks.
pub(crate) async fn play(world: Arc<World>) -> Verdict {
    timeout(TIMEOUT, play_all(&world)).await.map_err(|_| "the run does not end")?
}

async fn play_all(world: &Arc<World>) -> Verdict {
    for at in BUSY..world.machines.len() {
        set_hop(world, at, HOP);
    }
    let hub = Hub::start(world).await?;
    let joining = (FIRST_LIGHT..world.machines.len()).map(|at| LightSender::join(world, &hub, at));
    let senders = try_join_all(joining).await?;

    let is_over = Arc::new(AtomicBool::new(false));
    let turns = async {
        take_turns(world, &hub, senders).await?;
        is_over.store(true, Relaxed);
        Ok(())
    };
    if chance(0.3) {
        try_join(turns, heavy::keep_sending(world, &hub, is_over.clone())).await?;
    } else {
        turns.await?;
    }
    hub.check_jobs().await
}

async fn take_turns(world: &Arc<World>, hub: &Arc<Hub>, mut senders: Vec<LightSender>) -> Verdict {
    let turns = 40 + 3 * senders.len();
    let unlucky_turn = fastrand::usize(..turns);
    for turn in 0..turns {
        if turn == unlucky_turn {
            heavy::suffer(world, hub, pick(&Mishap::ALL)).await?;
        }

        let mut sender = senders.swap_remove(fastrand::usize(..senders.len()));
        if chance(0.03) {
            let at = sender.leave().await?;
            sender = LightSender::join(world, hub, at).await?;
        }
        senders.push(sender.take_turn().await?);
    }
    Ok(())
}

/// Sets the time that a frame takes between a machine and the hub. It varies so little that hops can be counted.
fn set_hop(world: &World, at: usize, hop: Duration) {
    let faults = Faults { delay: hop * 9 / 10..hop, cut_every: 0 };
    let machines = &world.machines;
    world
        .network
        .set_faults_between(&machines[HUB].addr, &machines[at].addr, faults);
}

/// Starts a process on a machine, and its node.
async fn start(world: &Arc<World>, at: usize) -> Verdict<(Arc<Process>, Node)> {
    let process = world.boot(&world.machines[at]);
    let own_world = world.clone();
    let node = run(&process, async move {
        let builder = own_world.builder(&own_world.machines[at]);
        builder.start().await.map_err(failure)
    });

    let node = node.await?;
    process.record(Event::Started(node.id()));
    *process.node.lock() = Some(node.clone());
    Ok((process, node))
}

/// Shuts down the node of a process, and ends that.
async fn shut_down(process: &Arc<Process>) -> Verdict {
    let node = process.node.lock().take().ok_or("the process has no node")?;
    run(process, async move { node.shutdown().await.map_err(failure) }).await?;
    process.end(Ending::ShutDown { is_clean: true });
    Ok(())
}

/// Runs a task in a process. An error names the process.
async fn run<T: Send + 'static>(
    process: &Arc<Process>,
    task: impl Future<Output = Verdict<T>> + Send + 'static,
) -> Verdict<T> {
    let verdict = process.run(task).await.unwrap_or_else(|| Err("it has ended".into()));
    verdict.map_err(|why| format!("{:?}: {why}", process.id))
}

fn failure(error: impl std::error::Error + 'static) -> String {
    describe(&error)
}
