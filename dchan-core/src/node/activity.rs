//! Activity statistics of a node's receivers, workers and servers.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use super::{Inner, Node};
use crate::{
    JobId, Namespace, NodeId, ReceiverId,
    inbox::{FailedAttempt, Inbox},
    metrics::{CallCounts, ServerMetrics, WorkerMetrics},
    peers::Outage,
};

/// The activity of one receiver, worker or server. Its counters start at 0 when it is opened.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ReceiverActivity {
    /// The receiver's id in the membership view.
    pub id: ReceiverId,
    /// The name of the channel. For a server, this is an internal name.
    pub namespace: Namespace,
    /// The kind of receiver, with the statistics for that kind.
    pub kind: ActivityKind,
}

/// The kind of a receiver, with the statistics for that kind.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum ActivityKind {
    /// A plain receiver.
    Receiver {
        /// The number of messages taken. It decreases when a sending node goes away.
        taken: u64,
    },
    /// A worker.
    Worker(WorkerActivity),
    /// A server.
    Server {
        /// The name of the service.
        service: String,
        /// The number of slots, which is the maximum number of concurrent calls.
        places: u64,
        /// The number of calls in progress.
        running: u64,
        /// The counters for all calls that the server has handled.
        calls: CallCounts,
        /// Whether the server answers with streams, so that the duration of a call is that of a whole stream.
        serves_streams: bool,
    },
}

/// The activity of a worker.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct WorkerActivity {
    /// The number of slots, which is the maximum number of jobs that the worker can hold at once.
    pub places: u64,
    /// The number of jobs that the application is processing.
    pub running: u64,
    /// The id and running time of the longest-running job. A worker with more than 64 slots knows only a sample.
    pub oldest: Option<(JobId, Duration)>,
    /// The number of completed jobs.
    pub done: u64,
    /// The number of failed attempts.
    pub failed: u64,
    /// The number of failed attempts since the last completed job.
    pub failed_in_row: u64,
    /// The reason for the most recent of those failures.
    pub last_failure: Option<Arc<str>>,
    /// The reason why a recent job could not be decoded as the worker's type.
    pub unreadable: Option<Arc<str>>,
    /// The last failed attempts, oldest first.
    #[doc(hidden)]
    pub recent_failures: Vec<FailedAttempt>,
}

/// Returns the peers of a node from which nothing arrives. Briefly locks each peer.
pub fn outages(node: &Node) -> BTreeMap<NodeId, Outage> {
    let peers = node.inner().peers.all();
    peers.iter().filter_map(|peer| Some((peer.id, peer.outage()?))).collect()
}

/// Returns the peers to which a node has lost its direct connection, and which it now reaches through a relay.
pub fn detours(node: &Node) -> BTreeSet<NodeId> {
    let peers = node.inner().peers.all();
    peers.iter().filter(|peer| peer.is_detoured()).map(|peer| peer.id).collect()
}

/// Returns the nodes that have recently slowed down a node's broadcasts as relays, each with the channel.
pub fn slow_relays(node: &Node) -> Vec<(Namespace, NodeId)> {
    let mut slow = Vec::new();
    for router in node.inner().all_routers() {
        // Only a router that has sent one broadcast to several lanes has a source, and so can have relays.
        let Some(source) = router.source() else {
            continue;
        };
        for relay in source.slow_relays() {
            slow.push((router.namespace.clone(), relay));
        }
    }
    slow
}

/// Returns the ids and addresses of the processes that a node has recently refused, because another process with the
/// same id is connected.
pub fn refused_copies(node: &Node) -> Vec<(NodeId, crate::Addr)> {
    node.inner().peers.refused_copies()
}

impl Node {
    /// Returns the activity of this node's receivers, workers and servers, excluding private channels and taps. Briefly
    /// locks each of them.
    #[doc(hidden)]
    pub fn activity(&self) -> Vec<ReceiverActivity> {
        self.inner().activity()
    }

    /// Returns the receivers that are blocking this node's broadcasts.
    ///
    /// Each entry has the channel, the receiver, its node, and how long the receiver has taken no message since a
    /// broadcast first had to wait for it. A receiver that is merely slow is also listed, with a short time. Briefly
    /// locks the router of each channel.
    #[doc(hidden)]
    pub fn stalled_broadcasts(&self) -> Vec<(Namespace, ReceiverId, NodeId, Duration)> {
        let mut stalled = Vec::new();
        for router in self.inner().all_routers() {
            for (target, waited) in router.stalls() {
                stalled.push((router.namespace.clone(), target.receiver, target.node, waited));
            }
        }
        stalled
    }

    /// Waits until the node starts closing its channels or has stopped. Intended for tasks that must end with the node.
    #[doc(hidden)]
    pub async fn closing(&self) {
        self.inner().closing.cancelled().await;
    }
}

impl Inner {
    fn activity(&self) -> Vec<ReceiverActivity> {
        self.shown_inboxes().map(|inbox| inbox.activity()).collect()
    }

    /// Returns the metrics of the node's workers and servers, in the order in which they were opened.
    pub(super) fn workers_and_servers(&self) -> (Vec<WorkerMetrics>, Vec<ServerMetrics>) {
        let mut workers = Vec::new();
        let mut servers = Vec::new();
        for inbox in self.shown_inboxes() {
            match inbox.namespace.service() {
                Some(service) => servers.extend(inbox.server_metrics(service)),
                None => workers.extend(inbox.worker_metrics()),
            }
        }

        workers.sort_by_key(|worker| worker.id);
        servers.sort_by_key(|server| server.id);
        (workers, servers)
    }

    /// Returns the inboxes that the statistics cover: those that are listed in the view, except for taps.
    fn shown_inboxes(&self) -> impl Iterator<Item = Arc<Inbox>> {
        self.inboxes()
            .into_iter()
            .filter(|inbox| !inbox.namespace.is_unlisted() && inbox.namespace.tapped().is_none())
    }
}

impl Inbox {
    fn activity(&self) -> ReceiverActivity {
        ReceiverActivity { id: self.id, namespace: self.namespace.clone(), kind: self.kind() }
    }

    fn kind(&self) -> ActivityKind {
        self.read(|core| {
            let places = core.slots();
            let running = core.begun_jobs();

            // A server is a worker too, so it must be recognised first.
            if let (Some(service), Some(calls)) = (self.namespace.service(), self.calls.get()) {
                let serves_streams = calls.serves_streams;
                let calls = calls.read();
                return ActivityKind::Server {
                    service: service.into(),
                    places,
                    running,
                    calls,
                    serves_streams,
                };
            }
            if !core.is_worker() {
                return ActivityKind::Receiver { taken: core.taken() };
            }

            let activity = core.activity();
            let oldest = activity.oldest().map(|job| (job.id, job.at.elapsed()));
            let last_failure = activity.recent_failures.back().map(|last| last.reason.clone());
            ActivityKind::Worker(WorkerActivity {
                places,
                running,
                oldest,
                done: activity.done,
                failed: activity.failed,
                failed_in_row: activity.failed_in_row,
                last_failure,
                unreadable: activity.unreadable.clone(),
                recent_failures: activity.recent_failures.iter().cloned().collect(),
            })
        })
    }

    /// Returns the metrics of a worker, or `None` for a plain receiver.
    fn worker_metrics(&self) -> Option<WorkerMetrics> {
        self.read(|core| {
            if !core.is_worker() {
                return None;
            }
            Some(WorkerMetrics {
                id: self.id,
                namespace: self.namespace.clone(),
                slots: core.slots(),
                running: core.begun_jobs(),
                done: core.activity().done,
                attempts_failed: core.activity().failed,
                runs: core.activity().runs(),
            })
        })
    }

    /// Returns the metrics of a server, or `None` until the server has started.
    fn server_metrics(&self, service: &str) -> Option<ServerMetrics> {
        let calls = self.calls.get()?;
        let (slots, running) = self.read(|core| (core.slots(), core.begun_jobs()));
        Some(ServerMetrics {
            id: self.id,
            service: service.into(),
            slots,
            running,
            failed: calls.failed(),
            answered: calls.durations(),
        })
    }
}
