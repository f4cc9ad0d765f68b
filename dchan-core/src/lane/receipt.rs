//! The shared state behind a receipt: the outcome of one message, and the metadata that travels with it.

mod attached;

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

pub(crate) use self::attached::{detach_headers, take_headers};
use super::{Destination, Failure, Key, SettledKeys};
use crate::{Headers, NodeId, ReceiverId, wire::Flags};

/// The final outcome of one message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Taken,
    Unknown,
    Undecodable,
    NoReceiver,
    Failed,
}

/// The receiver that a message was routed to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Target {
    pub(crate) node: NodeId,
    pub(crate) receiver: ReceiverId,
}

/// The routing state that stays with a message when it moves to another lane.
#[derive(Debug, Default)]
struct Journey {
    /// The receiver that has the message, if it is a request.
    target: Option<Target>,
    destination: Destination,
}

/// A write-once cell for the outcome of one tracked message. One task can await it.
#[derive(Debug, Default)]
pub(crate) struct ReceiptCell {
    outcome: OnceLock<Outcome>,
    waker: AtomicWaker,
    /// The receiver may delay its acknowledgement of the message.
    is_patient: bool,
    /// The node is shutting down, so the current attempt is the last.
    is_last_attempt: AtomicBool,
    journey: Mutex<Journey>,
    /// Objects in the message that must learn its outcome.
    passed: OnceLock<Vec<Arc<dyn Passed>>>,
    /// The key of a job that blocks later jobs with the same key.
    key: OnceLock<(Key, Arc<SettledKeys>)>,
    /// The headers of the message, if the receipt was created with them. Otherwise `more_headers` has them: most messages
    /// with headers need nothing else of a receipt, and setting them later takes longer.
    headers: Headers,
    more_headers: OnceLock<Headers>,
    /// The internal header entries that the sending node attaches for the receiving node.
    node_entries: OnceLock<Mutex<Headers>>,
    /// The receipt exists only to carry the headers to a lane.
    is_for_headers: bool,
}

/// An object inside a message that must be notified of the message's outcome, such as a [`Sender`](crate::Sender).
pub(crate) trait Passed: fmt::Debug + Send + Sync {
    /// Called when a lane accepts the message, if other receivers may still get it after the first one. The object is
    /// then needed until the outcome. The caller may hold locks.
    fn may_come_again(&self);
    /// Called before the outcome if the message goes back to its [queue](crate::QueueSender), with the reason. The caller
    /// may hold locks.
    fn on_failure(&self, _why: &Failure) {}
    /// Called once with the outcome. The caller may hold locks.
    fn on_outcome(&self, outcome: Outcome);
}

/// The objects in a message that must learn its outcome. Boxed where it is passed on, as few messages have any.
#[derive(Debug)]
pub(crate) struct PassedObjects(pub(crate) Vec<Arc<dyn Passed>>);

impl ReceiptCell {
    /// Creates a receipt that allows a delayed acknowledgement: the outcome arrives with the receiver's next regular
    /// report.
    pub(crate) fn patient() -> Self {
        Self { is_patient: true, ..Self::default() }
    }

    /// The receipt of a request for the receivers of `destination`.
    pub(crate) fn of_call(destination: Destination) -> Self {
        let journey = Mutex::new(Journey { destination, ..Journey::default() });
        Self { journey, ..Self::patient() }
    }

    /// Which receivers may get the message.
    pub(crate) fn destination(&self) -> Destination {
        self.journey.lock().destination.clone()
    }

    /// Changes which receivers may get the message if the present one returns it.
    pub(crate) fn set_destination(&self, destination: Destination) {
        self.journey.lock().destination = destination;
    }

    /// Records that the next attempt is the last one, as the node stops. Returns whether it was recorded before.
    pub(crate) fn begin_last_attempt(&self) -> bool {
        self.is_last_attempt.swap(true, Ordering::Relaxed)
    }

    /// Records the first receiver of a request, unless another one has got the request since.
    pub(crate) fn on_sent(&self, to: Target) {
        self.journey.lock().target.get_or_insert(to);
    }

    /// Records the new receiver of a request that is given to another one.
    pub(crate) fn on_moved(&self, to: Target) {
        if self.is_patient {
            self.journey.lock().target = Some(to);
        }
    }

    /// The receiver that has the request, or had it last. `None` if none was recorded yet, even if the request was
    /// sent.
    pub(crate) fn target(&self) -> Option<Target> {
        self.journey.lock().target
    }

    /// Adds the flag that makes the receiver report at once that the message was taken, unless this receipt is
    /// [patient](Self::patient).
    pub(crate) fn flags(&self, flags: Flags) -> Flags {
        if self.is_patient { flags } else { flags.with(Flags::TRACKED) }
    }

    /// Sets the outcome, and notifies the [objects](Passed) in the message and the task that waits. Later outcomes are
    /// ignored.
    pub(crate) fn settle(&self, outcome: Outcome) {
        let _is_first = self.try_settle(outcome);
    }

    /// As [`settle`](Self::settle). Returns `false` if there was an outcome already.
    pub(crate) fn try_settle(&self, outcome: Outcome) -> bool {
        let is_first = self.outcome.set(outcome).is_ok();
        if is_first {
            self.passed.get().into_iter().flatten().for_each(|passed| passed.on_outcome(outcome));
            self.key.get().inspect(|(key, settled)| settled.push(*key));
        }
        self.waker.wake();
        is_first
    }

    /// Tells the [objects](Passed) in the message why it goes back to its queue. The outcome must follow.
    pub(crate) fn tell_failure(&self, why: &Failure) {
        self.passed.get().into_iter().flatten().for_each(|passed| passed.on_failure(why));
    }

    /// Sets the objects that [learn](Passed::on_outcome) the outcome. Only the first call has an effect. The caller
    /// must hold the lock under which the message is settled, so that the outcome cannot come first.
    pub(crate) fn hold_passed(&self, passed: Vec<Arc<dyn Passed>>) {
        let _once = self.passed.set(passed);
    }

    /// Arranges for `settled` to be notified of the outcome, because other jobs with the same key are waiting for it.
    pub(crate) fn hold_key(&self, key: Key, settled: &Arc<SettledKeys>) {
        let _once = self.key.set((key, settled.clone()));
    }

    /// Returns the key, if this job blocks later jobs with the same key.
    pub(crate) fn key(&self) -> Option<Key> {
        self.key.get().map(|(key, _)| *key)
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
