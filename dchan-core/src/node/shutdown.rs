//! Graceful and abrupt shutdown of a node.
//!
//! A graceful shutdown passes three marks. From `Inner::is_stopping` on, workers take no new jobs. From
//! `Inner::closing` on, the node opens no channels and accepts no messages. At `Shared::stopping`, its tasks end. An
//! abrupt shutdown sets the last two marks at once.
//!
//! A message is *settled* once its outcome is final. To *give up* a lane is to end it without waiting for the other
//! node, so that the outcome of the messages which it has sent is unknown. A process is *lost* if it is known to have
//! ended. The *ledger* counts the accepted messages by outcome.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use futures::future::{BoxFuture, join, join_all};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::{info, warn};

use super::{Inner, Node, QueueHost};
use crate::{CallContext, Ledger, MembershipError, id::ConnectionNumber, timers::in_runtime};

/// The default timeout of a graceful shutdown.
const DEFAULT_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);

/// About 34 years. Longer durations would overflow an `Instant`.
const MAX_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1 << 30);

/// The error returned when a graceful shutdown was incomplete. The node has still stopped, and none of its tasks
/// remain.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ShutdownError {
    /// Some messages that this node had accepted were dropped or have an unknown outcome, during the shutdown or before it,
    /// and no flush, receipt or dead letter has reported that.
    #[error("{unknown} messages may have been taken or not, and {dropped} were dropped")]
    Astray {
        /// The number of messages whose receiver did not respond in time. They may or may not have been taken.
        unknown: u64,
        /// The number of messages that were dropped: they had no receiver, could not be decoded, or have failed.
        dropped: u64,
    },
    /// The node could not remove itself from the membership view. The other nodes remove it once they detect that it is
    /// gone.
    #[error("the node could not leave the cluster in time")]
    Membership(#[source] MembershipError),
}

/// The last calls of a node to an internal service of other nodes. They are made after its workers have finished.
pub struct FinalCalls {
    /// The share of the shutdown's time that the calls may take, from 0 to 1. They end at the latest when 85% of that
    /// time have passed.
    pub share: f64,
    /// Makes the calls.
    pub calls: BoxFuture<'static, ()>,
}

impl FinalCalls {
    /// Makes the calls, and abandons them when their share of `shutdown_time` is used up.
    async fn run(self, shutdown_time: Duration) {
        // Unlike `clamp`, this also turns NaN into 0. `mul_f64` would panic on it.
        let share = if self.share > 0.0 { self.share.min(1.0) } else { 0.0 };
        let _late = timeout(shutdown_time.mul_f64(share), self.calls).await;
    }
}

impl QueueHost<'_> {
    /// Like [`Node::shutdown_within`], with final calls, which run concurrently. `time` defaults to the timeout of
    /// [`Node::shutdown`]. `other_work` is awaited together with the running jobs and handlers.
    pub fn shutdown(
        self,
        time: Option<Duration>,
        other_work: BoxFuture<'static, ()>,
        final_calls: Vec<FinalCalls>,
    ) -> BoxFuture<'static, Result<(), ShutdownError>> {
        let time = time.unwrap_or(DEFAULT_SHUTDOWN_TIMEOUT);
        self.0.clone().shutdown_boxed(time, other_work, final_calls)
    }
}

impl Node {
    /// Shuts the node down gracefully, within 10 s.
    ///
    /// Receivers return the messages that the application has not taken, and senders deliver the messages that they
    /// have accepted. The node then leaves the membership view, closes its connections and ends all of its tasks. Any
    /// remaining senders and receivers return errors from then on.
    ///
    /// The node waits for running jobs and handlers for up to 80% of the timeout. A task that holds a
    /// [`Job`](crate::Job) should therefore settle it before calling this method. A job that is still running after
    /// that time runs again, and keeps its attempt unless that was its last. The shutdown begins by
    /// [stopping the workers](Self::stop_workers), so a long job can [learn of it](crate::Job::stopping) in time.
    ///
    /// Requests that quorum calls have [left for slow servers](crate::Answers#slow-servers) have the same time. Giving
    /// them up is no error, because their calls have returned. The node logs a warning with their number, and
    /// [counts](crate::Metrics::quorum_requests_given_up) them.
    ///
    /// A sender of a [private channel](Self::channel) that is still open when the wait for jobs and handlers ends is
    /// lost, and its receiver gets an error. The node does not wait for tasks that the application has spawned.
    ///
    /// If one of this node's handlers calls this method, the node waits only for the other handlers. The calling
    /// handler is cancelled with the node before this method returns, and sends no reply. A handler that must reply
    /// should spawn a task for the shutdown.
    ///
    /// # Errors
    ///
    /// Returns a [`ShutdownError`] if accepted messages were dropped or have an unknown outcome, or if the node could
    /// not leave the cluster in time. The node has stopped in either case.
    ///
    /// Losses count from the start of the node, except those that a [flush](crate::Sender::flush), a
    /// [receipt](crate::Receipt) or a [dead letter](crate::OpenSender::dead_letters) has reported. Copies of broadcasts
    /// count only if the shutdown loses them. Calls never count, nor do the messages that the receiver of a private
    /// channel has declined by closing.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future stops the node abruptly.
    pub async fn shutdown(self) -> Result<(), ShutdownError> {
        self.shutdown_within(DEFAULT_SHUTDOWN_TIMEOUT).await
    }

    /// Shuts the node down gracefully like [`shutdown`](Self::shutdown), but within `time` instead of 10 s.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`shutdown`](Self::shutdown).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future stops the node abruptly.
    pub async fn shutdown_within(self, time: Duration) -> Result<(), ShutdownError> {
        self.shutdown_boxed(time, Box::pin(async {}), Vec::new()).await
    }

    /// Boxes the future of [`shutdown_within`](Self::shutdown_within), so that it is compiled only in this crate. See
    /// [`start_boxed`](Self::start_boxed).
    fn shutdown_boxed(
        self,
        time: Duration,
        other_work: BoxFuture<'static, ()>,
        final_calls: Vec<FinalCalls>,
    ) -> BoxFuture<'static, Result<(), ShutdownError>> {
        let runtime = self.inner().shared.runtime.clone();
        let shutdown = Box::pin(self.shutdown_unboxed(time, other_work, final_calls));
        Box::pin(in_runtime(&runtime, shutdown))
    }

    /// Implements [`shutdown_within`](Self::shutdown_within). Only [`shutdown_boxed`](Self::shutdown_boxed) calls it.
    async fn shutdown_unboxed(
        self,
        time: Duration,
        other_work: BoxFuture<'static, ()>,
        final_calls: Vec<FinalCalls>,
    ) -> Result<(), ShutdownError> {
        let inner = self.inner().clone();

        // The caller may be one of this node's handlers. Waiting for it to finish would use up the whole timeout.
        let call = CallContext::current();
        if let Some(server) = call.and_then(|call| inner.shared.inbox(&call.server())) {
            server.with(|core| core.stop_within_job());
        }
        inner.is_stopping.store(true, Relaxed);

        // If this future is dropped, these guards first stop the node and then its membership.
        let leave_if_cancelled = LeaveWhenDropped::new(inner.clone());
        let _abort = AbortOnDrop(inner.clone());

        // A node that has stopped already, for example with its runtime, has no tasks that could finish any stage.
        let has_stopped = inner.shared.stopping.is_cancelled();
        let time = if has_stopped {
            Duration::ZERO
        } else {
            time.min(MAX_SHUTDOWN_TIMEOUT)
        };
        let deadlines = Deadlines::from_now(time);
        let given_up_before = inner.calls.given_up.count();

        // 1. Workers and servers finish what they have begun. The final calls need channels, which are still open.
        let _late = timeout_at(deadlines.finish_work, join(inner.finish_work(), other_work)).await;
        let _late = timeout_at(deadlines.finish_work, inner.finish_passing_senders()).await;
        inner.give_up_jobs();
        let final_calls = join_all(final_calls.into_iter().map(|calls| calls.run(time)));
        let _late = timeout_at(deadlines.settle, final_calls).await;

        // So do the requests that quorum calls have left for slow servers.
        let _late = timeout_at(deadlines.finish_work, inner.calls.queues.flush()).await;

        let preparing = inner.subjects.prepare_shutdown(inner.shared.config.times.suspect);
        let _late = timeout_at(deadlines.settle, preparing).await;

        // 2. Senders close, and receivers return the messages that the application has not taken.
        inner.termination.announce_open_senders();
        let before = inner.close_channels();
        inner.abandon_jobs_and_requests();

        // 3. Accepted messages are delivered or given up.
        let mut missable_copies = 0;
        let _late = timeout_at(deadlines.settle, inner.settle_all(&mut missable_copies)).await;
        inner.give_up_unsettled();

        // 4. The lanes are closed, and receivers without a lane learn of the senders.
        let _late = timeout_at(deadlines.settle, inner.end_lanes()).await;
        let _late = timeout_at(deadlines.settle, inner.termination.all_announced()).await;

        // 5. The node leaves the view, which needs its connections, and then closes them.
        let time_to_leave = deadlines.leave.saturating_duration_since(Instant::now());
        let left_view = inner.membership.leave(time_to_leave).await;
        leave_if_cancelled.disarm();
        inner.disconnect_peers(time / 10).await;
        inner.stop_tasks().await;

        // The warning about each server is limited to one a minute, and there will be no later one.
        let requests = inner.calls.given_up.count() - given_up_before;
        if requests > 0 {
            warn!(
                requests,
                "the node has stopped before all servers had the requests of its quorum calls"
            );
        }

        let after = inner.total_ledger();
        info!(node = %inner.shared.me.id, "node stopped");

        // Copies of broadcasts count only since the channels closed, because a receiver that crashes takes its own with it.
        // The ledger counts abandoned copies as unknown, but those for `may_miss` receivers are no loss.
        let unknown_copies = after.lost_copies.unknown - before.lost_copies.unknown;
        let mut lost = inner.take_unreported_losses();
        lost.unknown += unknown_copies.saturating_sub(missable_copies);
        lost.dropped += after.lost_copies.dropped - before.lost_copies.dropped;
        if !lost.is_empty() {
            return Err(ShutdownError::Astray { unknown: lost.unknown, dropped: lost.dropped });
        }
        left_view.map_err(ShutdownError::Membership)
    }

    /// Stops the node abruptly, as if its process had been killed. Used by the test clusters of the `dchan` crate.
    #[doc(hidden)]
    pub fn abort(&self) {
        self.inner().stop_writers();
        self.inner().abort();
    }
}

/// The deadlines for the stages of a graceful shutdown. The last 10% of its time are for closing the connections.
struct Deadlines {
    /// At 80%, so that a slow job leaves some time for settling accepted messages. Such a job is returned to its
    /// sender, which may run it again.
    finish_work: Instant,
    /// At 85%, for the final calls, for settling accepted messages, and for closing the lanes.
    settle: Instant,
    /// At 90%, for leaving the membership view.
    leave: Instant,
}

impl Deadlines {
    fn from_now(time: Duration) -> Self {
        let now = Instant::now();
        let twentieth = time / 20;
        Self {
            finish_work: now + twentieth * 16,
            settle: now + twentieth * 17,
            leave: now + twentieth * 18,
        }
    }
}

/// Stops the node abruptly when dropped, which happens when a shutdown completes or is cancelled.
struct AbortOnDrop(Arc<Inner>);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Stops the membership if the node's startup or shutdown is cancelled.
pub(super) struct LeaveWhenDropped(Option<Arc<Inner>>);

impl LeaveWhenDropped {
    pub(super) fn new(inner: Arc<Inner>) -> Self {
        Self(Some(inner))
    }

    /// Drops the guard without stopping the membership. Call this once the membership has started or stopped normally.
    pub(super) fn disarm(mut self) {
        self.0 = None;
    }
}

impl Drop for LeaveWhenDropped {
    fn drop(&mut self) {
        if let Some(inner) = self.0.take() {
            // Clones of the node can keep the membership alive. It would keep running and keep the data directory
            // locked.
            let membership = inner.membership.clone();
            inner.shared.spawn_untracked(async move {
                let _in_view = membership.leave(Duration::ZERO).await;
            });
        }
    }
}

impl Inner {
    /// Closes all senders, and makes all receivers return their untaken messages. Returns the node's ledger from before
    /// the messages were returned.
    fn close_channels(&self) -> Ledger {
        self.close();
        for router in self.all_routers() {
            if router.namespace.is_private() {
                router.on_senders_closed();
            }
        }

        let before = self.total_ledger();
        for inbox in self.inboxes() {
            inbox.hand_back_all();
        }
        before
    }

    /// Stops waiting for the outcomes of jobs from durable queues. The jobs are on disk, and stay with the workers that
    /// hold them. Also stops waiting for requests to the services of single nodes, whose calls have ended.
    fn abandon_jobs_and_requests(&self) {
        for router in self.all_routers() {
            let is_node_service = router.namespace.is_service() && router.namespace.is_unlisted();
            if router.choice.is_for_queue() || is_node_service {
                // This gives up the router's lanes to other processes, and drops the messages that wait for a lane.
                router.leave_jobs();
            }
        }
    }

    /// Closes all senders, and ends the calls that are waiting for a reply. No channel can be opened afterwards.
    fn close(&self) {
        // Channels are opened under one of these locks, so a new channel either sees the flag or is closed below.
        let routers = self.routers.lock();
        let inboxes = self.shared.inboxes.lock();
        for router in routers.values() {
            router.close();
        }
        let kept_senders = self.calls.close();
        self.closing.cancel();
        drop(routers);
        drop(inboxes);

        // A kept sender may hold the last reference to the node, so it is dropped after the locks are released.
        drop(kept_senders);

        // The cached clients refer to this state, and would keep it allocated forever.
        let clients = std::mem::take(&mut *self.node_clients.lock());
        drop(clients);
    }

    /// Waits until all accepted messages are settled. Drops messages that have no receiver, and gives up messages held
    /// by lost processes. Adds the number of abandoned broadcast copies for `may_miss` receivers to `missable`.
    async fn settle_all(&self, missable: &mut u64) {
        let settling = async {
            let routers = self.all_routers();
            join_all(routers.iter().map(|router| router.replay_to_all())).await;

            // Repeat, because a failed message becomes a dead letter on another channel.
            while self.has_in_flight() {
                for router in self.routers_with_answers() {
                    router.drain_or_drop().await;
                }
            }
        };

        // The last two branches never complete. They give up the messages that would keep `settling` waiting.
        tokio::select! {
            biased;
            () = settling => {}
            () = self.give_up_lost() => {}
            () = self.give_up_missable(missable) => {}
        }
    }

    /// Gives `may_miss` receivers `times.suspect` to take their broadcast copies, then stops waiting for them. Subscribers
    /// to subjects have until they are out of reach, as in a flush. Adds the number of copies that the node's ledger
    /// counts as unknown to `unknown`. Never returns.
    async fn give_up_missable(&self, unknown: &mut u64) {
        loop {
            sleep(self.shared.config.times.suspect).await;
            for router in self.all_routers() {
                router.abandon_local_copies();
                let abandoned = router.abandon_missable();
                // Internal channels, such as those of taps, are not part of the node's ledger.
                if !router.namespace.is_internal() {
                    *unknown += abandoned;
                }
            }
        }
    }

    /// Gives up the lanes to lost processes, including processes that are lost later. Never returns.
    async fn give_up_lost(&self) {
        loop {
            // Subscribe before checking the peers, so that no notification is missed.
            let lost = self.shared.process_lost.notified();
            let peers = self.peers.all();
            for peer in &peers {
                if peer.is_lost() {
                    peer.give_up();
                }
            }
            lost.await;
        }
    }

    /// Returns whether any accepted message is still unsettled.
    fn has_in_flight(&self) -> bool {
        self.routers_with_answers().iter().any(|router| router.ledger().in_flight > 0)
    }

    /// Gives up all lanes if any accepted message is still unsettled. The outcome of those messages is unknown.
    fn give_up_unsettled(&self) {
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
        for peer in &self.peers.all() {
            peer.give_up();
        }

        for router in &self.routers_with_answers() {
            router.give_up_local();
            router.abandon_backlog();
        }
    }

    /// Ends all lanes, and waits until the peers know how they ended. Gives up on peers that stay without a connection
    /// for `times.silence`.
    async fn end_lanes(&self) {
        for router in &self.routers_with_answers() {
            router.end_lanes();
        }

        let peers = self.peers.all();
        join_all(peers.iter().map(|peer| peer.wait_until_lanes_have_ended())).await;
    }

    /// Notifies all peers that this node is stopping, and waits up to `time` for their connections to close. Does not
    /// wait for peers that are presumed gone.
    async fn disconnect_peers(&self, time: Duration) {
        let deadline = Instant::now() + time;
        let mut peers = self.peers.all();
        peers.retain(|peer| !peer.is_presumed_gone());

        // Tell all peers before waiting for any, so that their connections close concurrently.
        let mut closing = Vec::new();
        for peer in peers {
            let connection = peer.finish();
            closing.push((connection, peer.watch_up()));
        }

        // If the peer connects again meanwhile, the new connection has another number, and is not waited for.
        for (connection, mut up) in closing {
            let closed = up
                .wait_for(|current| connection == ConnectionNumber::NONE || *current != connection);
            let _late = timeout_at(deadline, closed).await;
        }
    }

    /// Stops sending in all connections. Their tasks outlive an abort by a moment, in which they would hand back
    /// messages and jobs as no killed process can.
    pub(super) fn stop_writers(&self) {
        for peer in self.peers.all() {
            if let Some(outbox) = peer.outbox() {
                outbox.stop_writer();
            }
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

        // No task remains that could settle messages, so waiting senders must be notified now.
        self.give_up_all();
        self.shared.tasks.close();
    }

    /// Stops the node abruptly, and waits until all tasks have ended.
    pub(super) async fn stop_tasks(&self) {
        self.abort();
        self.shared.tasks.wait().await;
    }
}
