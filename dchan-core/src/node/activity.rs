//! What the receivers, workers and servers of a node do.

use std::{sync::Arc, time::Duration};

use super::{Inner, Node};
use crate::{JobId, Namespace, ReceiverId, inbox::Inbox, metrics::CallCounts};

/// A receiver, worker or server of a node, and what it does. Counts begin at 0 when it is opened.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ReceiverActivity {
    /// Its id in the membership view.
    pub id: ReceiverId,
    /// Its channel. That of a server is internal.
    pub namespace: Namespace,
    /// What it is.
    pub kind: ActivityKind,
}

/// What a receiver is, with what it does.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum ActivityKind {
    /// A plain receiver.
    Receiver {
        /// How many messages it has taken. Less after a sending node has gone.
        taken: u64,
    },
    /// A worker.
    Worker(WorkerActivity),
    /// A server.
    Server {
        /// The name of the service.
        service: String,
        /// How many calls it can process at once.
        places: u64,
        /// How many it processes now.
        running: u64,
        /// All that it has handled.
        calls: CallCounts,
    },
}

/// What a worker does.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct WorkerActivity {
    /// How many jobs it may have at once.
    pub places: u64,
    /// How many the application has now.
    pub running: u64,
    /// The job that it has had for longest, and for how long. `None` for workers with more than 64 places.
    pub oldest: Option<(JobId, Duration)>,
    /// How many jobs it has done.
    pub done: u64,
    /// How many attempts have failed.
    pub failed: u64,
    /// How many have failed since the last job that it has done.
    pub failed_in_row: u64,
    /// Why the last one of these has failed.
    pub last_failure: Option<Arc<str>>,
    /// Why a recent job has not fitted its type.
    pub unreadable: Option<Arc<str>>,
}

impl Node {
    /// What the receivers, workers and servers of this node do, without those of private channels and taps. Locks each of
    /// them briefly.
    #[doc(hidden)]
    pub fn activity(&self) -> Vec<ReceiverActivity> {
        self.inner().activity()
    }

    /// The receivers that hold up broadcasts of this node: the channel, the receiver, its node, and for how long it has
    /// taken nothing since a broadcast first had to wait for it. A slow receiver is listed, too, with a short time. Locks
    /// the router of each channel briefly.
    #[doc(hidden)]
    pub fn stalled_broadcasts(&self) -> Vec<(Namespace, ReceiverId, crate::NodeId, Duration)> {
        let mut stalled = Vec::new();
        for router in self.inner().all_routers() {
            for (at, waited) in router.stalls() {
                stalled.push((router.namespace.clone(), at.receiver, at.node, waited));
            }
        }
        stalled
    }

    /// Waits until the node begins to close its channels, or has stopped. For tasks that must end with it.
    #[doc(hidden)]
    pub async fn closing(&self) {
        self.inner().closing.cancelled().await;
    }
}

impl Inner {
    fn activity(&self) -> Vec<ReceiverActivity> {
        let is_shown = |inbox: &Arc<Inbox>| {
            !inbox.namespace.is_unlisted() && inbox.namespace.tapped().is_none()
        };
        let shown = self.inboxes().into_iter().filter(is_shown);
        shown.map(|inbox| inbox.activity()).collect()
    }
}

impl Inbox {
    fn activity(&self) -> ReceiverActivity {
        ReceiverActivity { id: self.id, namespace: self.namespace.clone(), kind: self.kind() }
    }

    fn kind(&self) -> ActivityKind {
        self.read(|core| {
            let (places, running) = (core.places(), core.begun_jobs());
            if let (Some(service), Some(calls)) = (self.namespace.service(), self.calls.get()) {
                let calls = calls.read();
                return ActivityKind::Server { service: service.into(), places, running, calls };
            }
            if !core.is_worker() {
                return ActivityKind::Receiver { taken: core.taken() };
            }
            let activity = core.activity();
            let oldest = activity.oldest().map(|job| (job.id, job.at.elapsed()));
            let (done, failed) = (activity.done, activity.failed);
            let last_failure = activity.last_failure.clone();
            ActivityKind::Worker(WorkerActivity {
                places,
                running,
                oldest,
                done,
                failed,
                failed_in_row: activity.failed_in_row,
                last_failure,
                unreadable: activity.unreadable.clone(),
            })
        })
    }
}
