//! The shared state behind a receipt: the outcome of one message, and the parties that wait for it.
//!
//! A receipt goes with its message from lane to lane. Besides the receipts that the application asks for, dchan creates
//! them for its own needs: to cancel a request, to unblock the key of a job, to tell a queue the outcome of a job, and
//! to follow a message during a flush.

use std::{
    fmt,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    task::{Poll, Waker},
};

use futures::task::AtomicWaker;
use parking_lot::Mutex;

use super::{JobOutcome, JobOutcomes, Key, SettledKeys};
use crate::{JobId, NodeId, ReceiverId, base::retry::Failure, wire::Flags};

/// The final outcome of one message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// A receiver has handed the message to its application, or a worker has finished the job.
    Taken,
    /// The receiver was lost, and may or may not have taken the message.
    Unknown,
    /// The receiver could not decode the message.
    Undecodable,
    /// The message was dropped or withdrawn before any receiver took it.
    NoReceiver,
    /// A worker has refused the job, or its last attempt has failed.
    Failed,
}

/// The receiver that a message was routed to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Target {
    pub(crate) node: NodeId,
    pub(crate) receiver: ReceiverId,
}

/// A write-once cell for the outcome of one tracked message. One task can await it.
#[derive(Debug, Default)]
pub(crate) struct ReceiptCell {
    outcome: OnceLock<Outcome>,
    waker: AtomicWaker,
    /// The receiver may delay its acknowledgement of the message.
    allows_delayed_ack: bool,
    /// If no present receiver can decode the message, it does not wait for a new one.
    is_for_present_receivers: bool,
    /// The caller of a request has stopped waiting, so the request must not go to another receiver.
    is_withdrawn: AtomicBool,
    /// The application has been told that the message is lost, by its receipt or a dead letter.
    is_reported: AtomicBool,
    /// The receiver that has the message, if it is a request or the job of a queue.
    target: Mutex<Option<Target>>,
    /// Objects in the message that must learn its outcome.
    passed: OnceLock<Vec<Arc<dyn Passed>>>,
    /// The key that this job blocks, and where to release it.
    blocked_key: OnceLock<(Key, Arc<SettledKeys>)>,
    /// The id of a job from a durable queue, and where to report its outcome.
    queue: Option<(JobId, Arc<JobOutcomes>)>,
}

/// An object inside a message that must be notified of the message's outcome, such as a [`Sender`](crate::Sender).
pub(crate) trait Passed: fmt::Debug + Send + Sync {
    /// Called when a lane accepts the message, if other receivers may still get it after the first one. The object is
    /// then needed until the outcome. The caller may hold locks.
    fn may_come_again(&self);
    /// Called once with the outcome. The caller may hold locks.
    fn on_outcome(&self, outcome: Outcome);
}

/// The objects in a message that must learn its outcome. Boxed where it is passed on, as few messages have any.
#[derive(Debug)]
pub(crate) struct PassedObjects(pub(crate) Vec<Arc<dyn Passed>>);

impl ReceiptCell {
    /// Creates a receipt that allows a delayed acknowledgement: the outcome arrives with the receiver's next regular
    /// report.
    pub(crate) fn with_delayed_ack() -> Self {
        Self { allows_delayed_ack: true, ..Self::default() }
    }

    /// Creates the receipt of a message that is given up as soon as all present receivers have failed to decode it.
    pub(crate) fn for_present_receivers() -> Self {
        Self { is_for_present_receivers: true, ..Self::default() }
    }

    /// Creates the receipt of a job from a durable queue, which reads `outcomes`.
    pub(crate) fn of_queued_job(id: JobId, outcomes: Arc<JobOutcomes>) -> Self {
        Self { queue: Some((id, outcomes)), ..Self::with_delayed_ack() }
    }

    pub(crate) fn is_for_present_receivers(&self) -> bool {
        self.is_for_present_receivers
    }

    /// Records that the caller has stopped waiting. If its receiver returns the request, no other receiver gets it.
    pub(crate) fn withdraw(&self) {
        self.is_withdrawn.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_withdrawn(&self) -> bool {
        self.is_withdrawn.load(Ordering::Relaxed)
    }

    /// Records that the application is told of the loss of the message. Returns `false` if it was told before.
    pub(crate) fn mark_reported(&self) -> bool {
        !self.is_reported.swap(true, Ordering::Relaxed)
    }

    /// Records the first receiver of a request. Does nothing if the request has [moved](Self::on_moved) on meanwhile.
    pub(crate) fn on_sent(&self, to: Target) {
        self.target.lock().get_or_insert(to);
    }

    /// Records the receiver that a message from the router's backlog is given to.
    pub(crate) fn on_moved(&self, to: Target) {
        // Only requests and the jobs of queues need their targets, and all that can move allow a delayed acknowledgement.
        if self.allows_delayed_ack {
            *self.target.lock() = Some(to);
        }
    }

    /// The receiver that has the message, or had it last. `None` if none was recorded yet, even if the message was
    /// sent.
    pub(crate) fn target(&self) -> Option<Target> {
        *self.target.lock()
    }

    /// Adds the flag that makes the receiver report at once that the message was taken, unless this receipt allows a
    /// [delayed acknowledgement](Self::with_delayed_ack).
    pub(crate) fn flags(&self, flags: Flags) -> Flags {
        if self.allows_delayed_ack {
            flags
        } else {
            flags.with(Flags::TRACKED)
        }
    }

    /// Sets the outcome, and notifies the [objects](Passed) in the message and the task that waits. Later outcomes are
    /// ignored.
    pub(crate) fn settle(&self, outcome: Outcome) {
        let _is_first = self.try_settle(outcome);
    }

    /// As [`settle`](Self::settle). Returns `false` if there was an outcome already.
    pub(crate) fn try_settle(&self, outcome: Outcome) -> bool {
        self.finish(outcome, None)
    }

    /// Settles the message as failed. A queue also learns the `failure`.
    pub(crate) fn fail(&self, failure: Failure) {
        let _is_first = self.finish(Outcome::Failed, Some(failure));
    }

    /// Sets the outcome and notifies all that wait for it. Returns `false` if there was an outcome already.
    fn finish(&self, outcome: Outcome, failure: Option<Failure>) -> bool {
        let is_first = self.outcome.set(outcome).is_ok();
        if is_first {
            if let Some(objects) = self.passed.get() {
                for object in objects {
                    object.on_outcome(outcome);
                }
            }
            if let Some((key, settled_keys)) = self.blocked_key.get() {
                settled_keys.push(*key);
            }
            if let Some((id, outcomes)) = &self.queue {
                outcomes.add(*id, JobOutcome::new(outcome, failure));
            }
        }

        self.waker.wake();
        is_first
    }

    /// Tells the queue of the job, if there is one, that its worker is lost. The receipt stays open, because that worker
    /// may still finish the job.
    pub(crate) fn on_worker_lost(&self) {
        if let Some((id, outcomes)) = &self.queue {
            outcomes.add(*id, JobOutcome::Lost);
        }
    }

    /// Sets the objects that [learn](Passed::on_outcome) the outcome. Only the first call has an effect. The caller
    /// must hold the lock under which the message is settled, so that the outcome cannot come first.
    pub(crate) fn hold_passed(&self, passed: Vec<Arc<dyn Passed>>) {
        let _once = self.passed.set(passed);
    }

    /// Arranges for `settled` to be notified of the outcome, because other jobs with the same key are waiting for it.
    pub(crate) fn block_key(&self, key: Key, settled: &Arc<SettledKeys>) {
        self.blocked_key.get_or_init(|| (key, settled.clone()));
    }

    /// Whether later jobs with the same key wait for this one.
    pub(crate) fn blocks_key(&self) -> bool {
        self.blocked_key.get().is_some()
    }

    /// Returns the outcome, or registers `waker` to be called when there is one. This replaces the last waker, so only
    /// one task can wait.
    pub(crate) fn poll(&self, waker: &Waker) -> Poll<Outcome> {
        if let Some(outcome) = self.outcome() {
            return Poll::Ready(outcome);
        }

        self.waker.register(waker);
        // The outcome may have been set before the waker was registered.
        self.outcome().map_or(Poll::Pending, Poll::Ready)
    }

    /// The outcome, once the message is settled.
    pub(crate) fn outcome(&self) -> Option<Outcome> {
        self.outcome.get().copied()
    }
}

/// For tests that search through states.
#[cfg(test)]
impl std::hash::Hash for ReceiptCell {
    /// Hashes the outcome only, as the task that waits for it makes no difference.
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        self.outcome().map(|outcome| outcome as u8).hash(state);
    }
}

#[cfg(test)]
mod tests {
    use std::{
        sync::{
            Arc,
            atomic::{AtomicBool, Ordering},
        },
        task::Wake,
    };

    use super::*;

    #[derive(Default)]
    struct Woken(AtomicBool);

    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::SeqCst);
        }
    }

    #[test]
    fn the_first_outcome_wakes_and_stays() {
        let cell = ReceiptCell::default();
        let woken = Arc::<Woken>::default();
        let waker = Waker::from(woken.clone());
        assert_eq!(cell.poll(&waker), Poll::Pending);
        assert_eq!(cell.outcome(), None);
        cell.settle(Outcome::NoReceiver);
        assert!(woken.0.load(Ordering::SeqCst));
        cell.settle(Outcome::Taken);
        assert_eq!(cell.poll(&waker), Poll::Ready(Outcome::NoReceiver));
        assert_eq!(cell.outcome(), Some(Outcome::NoReceiver));
    }
}
