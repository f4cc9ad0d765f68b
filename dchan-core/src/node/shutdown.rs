//! Shutting a node down.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use futures::future::{BoxFuture, join_all};
use tokio::time::{Instant, sleep, timeout_at};
use tracing::{info, warn};

use super::{Inner, Node};
use crate::{CallContext, Ledger, MembershipError, timers::in_runtime};

/// The default time limit of a shutdown.
const DEADLINE: Duration = Duration::from_secs(10);

/// About 34 years. Longer durations would overflow an `Instant`.
const FOREVER: Duration = Duration::from_secs(1 << 30);

/// What failed during a shutdown. The node has stopped in any case, and no task is left.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ShutdownError {
    /// Some messages that this node had accepted were not taken, or may not have been.
    #[error("{unknown} messages may have been taken or not, and {dropped} were dropped")]
    Astray {
        /// Messages whose receiver did not answer in time. They may have been taken or not.
        unknown: u64,
        /// Messages without a receiver.
        dropped: u64,
    },
    /// The node is still in the membership view. The other nodes will remove it when they miss it.
    #[error("the node could not leave the cluster in time")]
    Membership(#[source] MembershipError),
}

impl Node {
    /// Shuts the node down within 10 s. Receivers return messages that are not taken, accepted messages are delivered,
    /// the node leaves the membership view, closes its connections, and ends all of its tasks. Senders and receivers
    /// that still exist return errors from now on.
    ///
    /// It waits for jobs and handlers that have begun, for most of that time. A task that holds a [`Job`](crate::Job)
    /// settles it before it calls this. If a handler of this node calls this, the others are waited for. It ends with
    /// the node, without an answer and before this returns: one that has to answer spawns a task for the shutdown.
    ///
    /// # Errors
    ///
    /// See [`ShutdownError`].
    ///
    /// # Cancel safety
    ///
    /// Dropping the future stops the node abruptly.
    pub async fn shutdown(self) -> Result<(), ShutdownError> {
        self.shutdown_within(DEADLINE).await
    }

    /// As [`shutdown`](Self::shutdown), with another time limit.
    ///
    /// # Errors
    ///
    /// See [`ShutdownError`].
    ///
    /// # Cancel safety
    ///
    /// Dropping the future stops the node abruptly.
    pub async fn shutdown_within(self, time: Duration) -> Result<(), ShutdownError> {
        self.shutdown_boxed(time).await
    }

    /// Does what [`shutdown_within`](Self::shutdown_within) describes. It is compiled with this crate, as
    /// [`start_boxed`](Self::start_boxed).
    fn shutdown_boxed(self, time: Duration) -> BoxFuture<'static, Result<(), ShutdownError>> {
        let runtime = self.inner().shared.runtime.clone();
        Box::pin(in_runtime(&runtime, Box::pin(self.shutdown_here(time))))
    }

    /// Does what [`shutdown_within`](Self::shutdown_within) describes. Only [`shutdown_boxed`](Self::shutdown_boxed)
    /// calls it.
    async fn shutdown_here(self, time: Duration) -> Result<(), ShutdownError> {
        let inner = self.inner().clone();
        // This may be a handler of the node: to wait for its end would take all the time.
        let call = CallContext::current();
        if let Some(server) = call.and_then(|call| inner.shared.inbox(&call.server())) {
            server.with(|core| core.stop_within_job());
        }
        inner.is_stopping.store(true, Relaxed);
        // Dropped after `_abort`.
        let mut leaving = LeaveWhenDropped(Some(inner.clone()));
        let _abort = Abort(inner.clone());
        let time = time.min(FOREVER);
        let now = Instant::now();
        // The last three twentieths are for leaving the membership view and for closing connections. A job that takes
        // too long leaves some time for the messages that were accepted, and goes back to its sender as begun.
        let [finished_by, settled_by, left_by] =
            [16, 17, 18].map(|twentieths| now + time / 20 * twentieths);
        let _late = timeout_at(finished_by, inner.finish_work()).await;
        let before = inner.close_channels();
        inner.leave_queued_jobs();
        let mut missable = 0;
        let _late = timeout_at(settled_by, inner.settle_all(&mut missable)).await;
        inner.give_up_rest();
        let _late = timeout_at(settled_by, inner.end_lanes()).await;
        let left = left_by.saturating_duration_since(Instant::now());
        let left_list = inner.membership.leave(left).await;
        leaving.0 = None;
        inner.disconnect_peers(time / 10).await;
        inner.stop_tasks().await;
        let after = inner.total_ledger();
        info!(node = %inner.shared.me.id, "node stopped");
        let unknown = (after.unknown - before.unknown).saturating_sub(missable);
        let dropped = after.dropped.for_senders() - before.dropped.for_senders();
        if unknown + dropped > 0 {
            return Err(ShutdownError::Astray { unknown, dropped });
        }
        left_list.map_err(ShutdownError::Membership)
    }

    /// Stops the node abruptly, as if its last clone, sender and receiver had been dropped: for the test clusters of
    /// the facade.
    #[doc(hidden)]
    pub fn abort(&self) {
        self.inner().abort();
    }
}

/// Stops the node abruptly when it is dropped, at the end of a shutdown or before.
struct Abort(Arc<Inner>);

impl Drop for Abort {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Stops the membership if the node's start or shutdown is cancelled. `None`: it has started or stopped as it should.
pub(super) struct LeaveWhenDropped(pub(super) Option<Arc<Inner>>);

impl Drop for LeaveWhenDropped {
    fn drop(&mut self) {
        if let Some(inner) = self.0.take() {
            // Clones of the node may keep the membership. It would go on, and lock the data directory.
            let membership = inner.membership.clone();
            inner.shared.spawn_untracked(async move {
                let _in_view = membership.leave(Duration::ZERO).await;
            });
        }
    }
}

impl Inner {
    /// Closes all senders, and makes all receivers return the messages that are not taken. Returns the ledger of the
    /// node as it was before that.
    fn close_channels(&self) -> Ledger {
        self.close();
        let before = self.total_ledger();
        for inbox in self.inboxes() {
            inbox.hand_back_all();
        }
        before
    }

    /// Leaves the jobs of queues, which are on disk, to the workers that have them. Nobody waits for their outcome.
    fn leave_queued_jobs(&self) {
        let queues = self.all_routers().into_iter().filter(|router| router.choice.for_queue);
        queues.for_each(|router| router.leave_jobs());
    }

    /// Closes all senders, and ends the calls that wait for an answer. No channel can be opened from now on.
    fn close(&self) {
        // Channels are opened under one of these locks. So a new channel either sees the flag, or is closed by what
        // follows.
        let routers = self.routers.lock();
        let inboxes = self.shared.inboxes.lock();
        routers.values().for_each(|router| router.close());
        let kept = self.calls.close();
        self.closing.cancel();
        drop((routers, inboxes));
        drop(kept);
        // They have the node.
        let clients = std::mem::take(&mut *self.node_clients.lock());
        drop(clients);
    }

    /// Waits until all accepted messages are settled. Drops those without a receiver, and gives up those that lost
    /// processes have. Adds to `missable` how many copies it has given up that their receivers may miss.
    async fn settle_all(&self, missable: &mut u64) {
        let settling = async {
            // Again, as a message that fails becomes a dead letter of another channel.
            while self.has_in_flight() {
                for router in self.routers_with_answers() {
                    router.drain_or_drop().await;
                }
            }
        };
        tokio::select! {
            () = settling => {}
            () = self.give_up_lost() => {}
            () = self.give_up_missable(missable) => {}
        }
    }

    /// Gives receivers that may miss broadcasts `times.suspect` to take their copies, and then stops waiting for them. Adds
    /// to `unknown` how many of these the ledger of the node counts as unknown. Never returns.
    async fn give_up_missable(&self, unknown: &mut u64) {
        loop {
            sleep(self.shared.config.times.suspect).await;
            for router in self.all_routers() {
                let abandoned = router.abandon_missable();
                if !router.namespace.is_internal() {
                    *unknown += abandoned;
                }
            }
        }
    }

    /// Gives up the lanes to processes that are lost, now and later. Never returns.
    async fn give_up_lost(&self) {
        loop {
            // Before the search, so that no notification is missed.
            let lost = self.shared.process_lost.notified();
            let peers = self.peers.all();
            peers.iter().filter(|peer| peer.is_lost()).for_each(|peer| peer.give_up());
            lost.await;
        }
    }

    /// Whether any accepted message is not settled.
    fn has_in_flight(&self) -> bool {
        self.routers_with_answers().iter().any(|router| router.ledger().in_flight > 0)
    }

    /// Gives up all lanes if accepted messages are still not settled. Whether those were taken is unknown.
    fn give_up_rest(&self) {
        for router in self.routers_with_answers() {
            let ledger = router.ledger();
            if ledger.in_flight > 0 {
                warn!(namespace = %router.namespace, %ledger, "not all messages were settled before the node stopped");
            }
        }
        if self.has_in_flight() {
            self.give_up_all();
        }
    }

    /// Gives up all lanes, and drops messages without a lane.
    fn give_up_all(&self) {
        self.peers.all().iter().for_each(|peer| peer.give_up());
        self.routers_with_answers().iter().for_each(|router| {
            router.give_up_local();
            router.drop_requeued();
        });
    }

    /// Ends all lanes, and waits until the peers know how they ended. Gives up on peers that stay without a connection
    /// for `times.silence`.
    async fn end_lanes(&self) {
        self.routers_with_answers().iter().for_each(|router| router.end_lanes());
        let peers = self.peers.all();
        join_all(peers.iter().map(|peer| peer.lanes_ended())).await;
    }

    /// Tells all peers that this node stops, and waits until their connections have ended, but not longer than `time`.
    /// Does not wait for peers that are presumed gone.
    async fn disconnect_peers(&self, time: Duration) {
        let deadline = Instant::now() + time;
        let mut peers = self.peers.all();
        peers.retain(|peer| !peer.is_presumed_gone());
        let told = peers.into_iter().map(|peer| (peer.finish(), peer.watch_up()));
        for (epoch, mut up) in told.collect::<Vec<_>>() {
            // The peer may connect again meanwhile. That connection is not waited for.
            let _late = timeout_at(deadline, up.wait_for(|up| epoch == 0 || *up != epoch)).await;
        }
    }

    /// Stops the node abruptly: closes all channels, gives up messages that are not settled, and tells all tasks to
    /// end, without waiting for them.
    pub(super) fn abort(&self) {
        self.close();
        self.shared.stopping.cancel();
        for inbox in self.inboxes() {
            inbox.hand_back_all();
        }
        // No task is left that could settle messages, so waiting senders must be told now.
        self.give_up_all();
        self.shared.tasks.close();
    }

    /// Stops the node abruptly, and waits until all tasks have ended.
    pub(super) async fn stop_tasks(&self) {
        self.abort();
        self.shared.tasks.wait().await;
    }
}
