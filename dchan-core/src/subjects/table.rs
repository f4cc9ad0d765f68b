//! The subscriptions of one process to one name and message type.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    task::Waker,
};

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::{Roster, SubscribeError, buffer::Buffer, index::Index};
use crate::{
    inbox::{Core, Inbox},
    pattern::{check_pattern, check_subject},
};

/// The subscriptions that a [`Dispatcher`](super::Dispatcher) serves.
pub(crate) struct Table {
    state: Mutex<State>,
    /// The publishers whose messages they must get. Locked before `state`.
    pub(crate) roster: Mutex<Roster>,
    /// Wakes the task that reports a gap if no message does.
    pub(crate) gap_became_due: Notify,
    /// The inbox of the dispatcher's receiver.
    pub(crate) inbox: Arc<Inbox>,
}

struct State {
    by_pattern: Index<Arc<Subscriber>>,
    /// The same subscribers. Unlike that of the index, this order is the same in each run of a simulation.
    all: Vec<Arc<Subscriber>>,
    has_node_stopped: bool,
}

/// What the table and the dispatcher know of a subscription.
pub(super) struct Subscriber {
    pub(super) pattern: Arc<str>,
    pub(super) buffer: Mutex<Buffer>,
    /// Where the subscriber is in `all` and in the list of its pattern, so that it is removed without a search. The lock
    /// of the table guards both.
    position_in_all: AtomicUsize,
    position_in_pattern: AtomicUsize,
}

impl Table {
    pub(crate) fn new(inbox: Arc<Inbox>, roster: Roster) -> Self {
        let state = State { by_pattern: Index::new(), all: Vec::new(), has_node_stopped: false };
        Self {
            state: Mutex::new(state),
            roster: Mutex::new(roster),
            gap_became_due: Notify::new(),
            inbox,
        }
    }

    pub(super) fn add(&self, pattern: &str) -> Result<Arc<Subscriber>, SubscribeError> {
        check_pattern(pattern).map_err(|reason| SubscribeError::Pattern { reason })?;
        let subscriber = Arc::new(Subscriber {
            pattern: pattern.into(),
            buffer: Mutex::new(Buffer::new()),
            position_in_all: AtomicUsize::new(0),
            position_in_pattern: AtomicUsize::new(0),
        });

        let mut state = self.state.lock();
        if state.has_node_stopped {
            return Err(SubscribeError::NodeStopped);
        }

        subscriber.position_in_all.store(state.all.len(), Relaxed);
        state.all.push(subscriber.clone());

        let list = state.by_pattern.list_mut(&subscriber.pattern);
        subscriber.position_in_pattern.store(list.len(), Relaxed);
        list.push(subscriber.clone());
        Ok(subscriber)
    }

    pub(super) fn remove(&self, subscriber: &Subscriber) {
        let mut state = self.state.lock();
        remove_from_list(&mut state.all, subscriber, |listed| &listed.position_in_all);
        state.by_pattern.remove_from(&subscriber.pattern, |list| {
            remove_from_list(list, subscriber, |listed| &listed.position_in_pattern);
        });
    }

    /// Returns in `found` the subscribers of a subject. An invalid subject, as a plain sender may set it, has none.
    pub(super) fn find(&self, subject: &str, found: &mut Vec<Arc<Subscriber>>) {
        self.state.lock().by_pattern.find(subject, found);
        if !found.is_empty() && check_subject(subject).is_err() {
            found.clear();
        }
    }

    /// Records that all subscriptions are due a gap (rule `subject-gaps`).
    pub(crate) fn owe_gap(&self) {
        self.roster.lock().owe_gap();
        self.gap_became_due.notify_one();
    }

    /// Tells all subscriptions of a gap if one is due, and returns how many it has told.
    pub(crate) fn report_due_gap(&self) -> usize {
        // The roster stays locked, so that the dispatcher finds no gap due only once all subscriptions have it.
        let mut roster = self.roster.lock();
        if !roster.take_gap() {
            return 0;
        }
        self.change_buffers(Buffer::push_gap)
    }

    /// Ends all subscriptions behind the messages that they have, and refuses new ones.
    pub(super) fn on_node_stopped(&self) {
        self.report_due_gap();
        self.state.lock().has_node_stopped = true;
        self.change_buffers(Buffer::on_node_stopped);
    }

    /// Changes the buffers of all subscriptions, wakes their readers, and returns their number.
    fn change_buffers(&self, change: fn(&mut Buffer) -> Option<Waker>) -> usize {
        // The table is not locked meanwhile, because the readers that wake up may subscribe and unsubscribe.
        let all = self.state.lock().all.clone();
        for subscriber in &all {
            let reader = change(&mut subscriber.buffer.lock());
            if let Some(reader) = reader {
                reader.wake();
            }
        }
        all.len()
    }

    /// Whether half of the receiver's capacity holds messages that the dispatcher has not seen.
    pub(super) fn is_dispatcher_behind(&self) -> bool {
        self.inbox.read(Core::is_half_full)
    }
}

/// Removes a subscriber, and moves the last one to its place. `position_of` returns where one is in this list.
fn remove_from_list(
    list: &mut Vec<Arc<Subscriber>>,
    subscriber: &Subscriber,
    position_of: fn(&Subscriber) -> &AtomicUsize,
) {
    let position = position_of(subscriber).load(Relaxed);
    list.swap_remove(position);
    if let Some(moved) = list.get(position) {
        position_of(moved).store(position, Relaxed);
    }

    if list.len() < list.capacity() / 8 {
        list.shrink_to(2 * list.len());
    }
}
