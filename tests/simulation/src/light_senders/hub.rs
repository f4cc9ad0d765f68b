//! The node at which all others take turns. It checks that nothing is lost, repeated or out of order.

use std::{collections::BTreeMap, sync::Arc};

use dchan::{JobId, JobState, Node, Sender};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::{HUB, Verdict, failure, run, start};
use crate::{
    history::Event,
    random::{chance, pick},
    world::{Process, World},
};

pub(super) const CHANNEL: &str = "events";
pub(super) const SERVICE: &str = "echo";
pub(super) const QUEUE: &str = "jobs";

/// A message, a request or an answer.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Message {
    /// `None` for a request that may time out, and so leave a gap.
    series: Option<u64>,
    number: u64,
    #[serde(with = "serde_bytes")]
    padding: Vec<u8>,
}

/// Numbers the messages of one sender, or the requests of one client.
pub(super) struct Series {
    id: u64,
    len: u64,
}

pub(super) struct Hub {
    pub(super) slots: usize,
    /// The jobs whose pushes were confirmed.
    pub(super) jobs: Mutex<Vec<JobId>>,
    world: Arc<World>,
    process: Arc<Process>,
    node: Node,
    /// How many messages of each series have arrived.
    arrived: watch::Sender<BTreeMap<u64, u64>>,
    is_keyed: bool,
}

impl Message {
    pub(super) fn unnumbered(bytes: usize) -> Self {
        Self { series: None, number: 0, padding: vec![0; bytes] }
    }
}

impl Series {
    pub(super) fn next(&mut self, bytes: usize) -> Message {
        self.len += 1;
        Message { series: Some(self.id), number: self.len, padding: vec![0; bytes] }
    }
}

impl Hub {
    pub(super) async fn start(world: &Arc<World>) -> Verdict<Arc<Self>> {
        let (process, node) = start(world, HUB).await?;
        let others = world.machines.len() - 1;
        let hub = Arc::new(Self {
            slots: pick(&[2 * others, 256]),
            jobs: Mutex::default(),
            world: world.clone(),
            process,
            node,
            arrived: watch::Sender::default(),
            is_keyed: chance(0.3),
        });

        let capacity = pick(&[1, 4, others, 1024, 65_536]);
        let bytes = pick(&[256 << 10, 4 << 20]);
        let settings = format!(
            "capacity {capacity}, {bytes} bytes, {} slots, keyed: {}",
            hub.slots, hub.is_keyed
        );
        hub.process.record(Event::Operated("hub", settings));
        run(&hub.process, hub.clone().open(capacity, bytes)).await?;
        Ok(hub)
    }

    pub(super) fn new_series(&self) -> Series {
        Series { id: self.world.history.next_number(), len: 0 }
    }

    /// Opens a sender of the hub's channel on another node.
    pub(super) async fn sender_on(&self, node: &Node) -> Verdict<Sender<Message>> {
        let mut open = node.sender::<Message>(CHANNEL);
        if self.is_keyed {
            open = open.keyed(|message| message.series);
        }

        let sender = open.await.map_err(failure)?;
        sender.wait_for_receivers(1).await.map_err(failure)?;
        Ok(sender)
    }

    /// Waits until all messages of a series have arrived.
    pub(super) async fn arrival_of(&self, series: &Series) -> Verdict {
        let mut arrived = self.arrived.subscribe();
        let all = arrived.wait_for(|counts| counts.get(&series.id) == Some(&series.len));
        all.await.map(drop).map_err(failure)
    }

    /// Checks that the queue has exactly the confirmed jobs.
    pub(super) async fn check_jobs(&self) -> Verdict {
        let node = self.node.clone();
        let listing = run(&self.process, async move {
            let queue = node.jobs::<u64>(QUEUE).await.map_err(failure)?;
            queue.jobs(JobState::Waiting, None, usize::MAX).await.map_err(failure)
        });
        let mut found: Vec<_> = listing.await?.iter().map(|job| job.id).collect();

        // The first pushes of all nodes are concurrent, so they have no order.
        let mut confirmed = self.jobs.lock().clone();
        confirmed.sort();
        found.sort();
        if found != confirmed {
            return Err(format!("the queue has {found:?} instead of {confirmed:?}"));
        }
        Ok(())
    }

    async fn open(self: Arc<Self>, capacity: usize, bytes: usize) -> Verdict {
        let receiver = self.node.receiver(CHANNEL).capacity(capacity).capacity_bytes(bytes);
        let mut receiver = receiver.await.map_err(failure)?;

        let hub = self.clone();
        let server = self.node.serve(SERVICE, move |request: Message| {
            let hub = hub.clone();
            async move {
                hub.on_arrival(&request);
                request
            }
        });
        let server = server.at_once(self.slots).ordered().await.map_err(failure)?;

        self.process.clone().spawn(async move {
            let _server = server;
            loop {
                match receiver.recv().await {
                    Ok(Some(message)) => self.on_arrival(&message),
                    end => return self.fail(format!("the receiver has ended with {end:?}")),
                }
            }
        });
        Ok(())
    }

    fn on_arrival(&self, message: &Message) {
        let Message { series: Some(series), number, .. } = *message else {
            return;
        };

        self.arrived.send_modify(|counts| {
            let count = counts.entry(series).or_default();
            *count += 1;
            if number != *count {
                self.fail(format!("number {number} of series {series} arrives in place {count}"));
            }
        });
    }

    fn fail(&self, why: String) {
        self.process.record(Event::Unexpected(why));
    }
}
