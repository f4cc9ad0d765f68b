//! Cancels the handlers that have begun for a stream whose caller has left before.
//!
//! A server remembers only so many cancellations that have overtaken their requests. The handler of a call then ends at its
//! deadline, but that of a stream has none.

use std::sync::{Arc, OnceLock};

use tokio::sync::mpsc;

use crate::{
    Boot, NodeId,
    call::{Calls, calls::Wait, envelope::Status},
};

/// The most cancellations that wait to be sent. It is the most slots that a server can have.
const MAX_WAITING: usize = 100_000;

/// The handler of the request `id`, in the process `server` on `node`.
pub(in crate::call) struct Orphan {
    pub(in crate::call) node: NodeId,
    pub(in crate::call) server: Boot,
    pub(in crate::call) id: u64,
}

/// The queue of the task that sends the cancellations. The first orphan starts that task.
#[derive(Default)]
pub(in crate::call) struct Orphans(OnceLock<mpsc::Sender<Orphan>>);

impl Orphans {
    /// Has a handler cancelled. Does not block, and takes no lock of a lane or peer.
    pub(in crate::call) fn cancel(&self, calls: &Arc<Calls>, orphan: Orphan) {
        let queue = self.0.get_or_init(|| {
            let (queue, orphans) = mpsc::channel(MAX_WAITING);
            calls.peers.shared.spawn_until_stopped(cancel_all(calls.clone(), orphans));
            queue
        });
        // A handler that is left out still fails when its credit is used up.
        let _full = queue.try_send(orphan);
    }
}

async fn cancel_all(calls: Arc<Calls>, mut orphans: mpsc::Receiver<Orphan>) {
    while let Some(Orphan { node, server, id }) = orphans.recv().await {
        // The peer has named the process, and must not make this node open lanes to invented ones.
        if calls.peers.may_live(node, server) {
            calls.notify(node, server, id, Status::Cancelled, Wait::UntilLost).await;
        }
    }
}
