//! The short wait of a node that is dropped without a shutdown, like the linger of a socket.
//!
//! When `main` returns, its runtime ends right after the last handle, and with it the tasks that still have to send. So the
//! thread that drops the handle blocks for a moment. That is safe only if those tasks do not need this thread. The wait
//! closes nothing, because other senders and receivers may still be in use.

use std::{
    sync::{Arc, mpsc::sync_channel},
    time::Duration,
};

use futures::future::{BoxFuture, join_all};
use tokio::{runtime::RuntimeFlavor, time::timeout};

use super::{Inner, QueueHost};
use crate::router::Router;

/// The longest time for which a drop blocks.
const MAX_LINGER: Duration = Duration::from_secs(1);

/// Returns a future that waits until the queues have stored the outcomes of jobs which this node has got as their leader.
pub(super) type FlushQueues = Box<dyn Fn() -> BoxFuture<'static, ()> + Send + Sync>;

impl QueueHost<'_> {
    /// Sets what a node that is dropped without a shutdown waits for, after its workers have reported their outcomes. It
    /// must not keep the node running. Only the first call has an effect.
    pub fn flush_when_dropped(self, flush: FlushQueues) {
        let _once = self.0.inner().flush_queues.set(flush);
    }
}

impl Inner {
    /// Blocks until what this node has sent or finished has arrived, if this thread may block. Returns whether it has
    /// arrived.
    pub(super) fn linger(self: &Arc<Self>) -> bool {
        let has_other_threads = self.shared.runtime.runtime_flavor() == RuntimeFlavor::MultiThread;
        let is_in_task = tokio::task::try_id().is_some();
        if !has_other_threads || is_in_task || std::thread::panicking() {
            return false;
        }

        // A runtime that is ending drops the task, which ends the wait too.
        let (delivered, is_delivered) = sync_channel(1);
        let inner = self.clone();
        self.shared.spawn_until_stopped(async move {
            if timeout(MAX_LINGER, inner.deliver_pending()).await.is_ok() {
                let _too_late = delivered.try_send(());
            }
        });
        is_delivered.recv_timeout(MAX_LINGER).is_ok()
    }

    /// Waits until messages, answers and outcomes have arrived. They are waited for concurrently, so that a receiver which
    /// takes nothing does not keep the others from being asked to acknowledge.
    async fn deliver_pending(&self) {
        tokio::join!(self.deliver_messages(), self.deliver_outcomes());

        // The receivers learn that their senders have finished, and the senders what their receivers have taken.
        self.termination.all_announced().await;
        let peers = self.peers.all();
        join_all(peers.iter().map(|peer| peer.wait_until_ends_are_confirmed())).await;
    }

    /// Waits until the accepted messages and requests are settled, and the channels without senders are ending their lanes.
    async fn deliver_messages(&self) {
        self.calls.queues.flush().await;

        // Repeat, because a failed message becomes a dead letter on another channel.
        let mut routers = self.routers_of_application();
        while routers.iter().any(|router| router.ledger().in_flight > 0) {
            join_all(routers.iter().map(|router| router.drain())).await;
            routers = self.routers_of_application();
        }

        for router in &routers {
            if !router.is_held() {
                router.wait_until_no_lane_is_left().await;
            }
        }
    }

    /// Waits until the jobs and calls that have begun are over, and their senders know how.
    async fn deliver_outcomes(&self) {
        // The node's own services hold some requests for long, and lose nothing with them.
        for inbox in self.inboxes() {
            if inbox.read(|core| core.is_worker()) && !inbox.namespace.is_unlisted() {
                inbox.wait_until_work_is_over().await;
            }
        }

        let answers = self.calls.routers();
        join_all(answers.iter().map(|router| router.flush())).await;

        if let Some(flush_queues) = self.flush_queues.get() {
            flush_queues().await;
        }
    }

    /// Returns the routers of the application's senders and clients.
    fn routers_of_application(&self) -> Vec<Arc<Router>> {
        let mut routers = self.all_routers();
        routers.retain(|router| {
            let is_node_service = router.namespace.is_service() && router.namespace.is_unlisted();
            !is_node_service && !router.choice.is_for_queue()
        });
        routers
    }
}
