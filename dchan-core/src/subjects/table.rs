//! The subscriptions of one process to one name and message type.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    task::Waker,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{sync::Notify, task::yield_now, time::sleep};

use super::{Roster, SubscribeError, buffer::Buffer, index::Index};
use crate::{
    base::environment::unique_id,
    inbox::{Core, Inbox, Interest, SharedSummaries},
    pattern::{check_pattern, check_subject, is_inbox},
    summary::{Recipients, Ticket, entry_of, inbox_prefix},
    wire::Entry,
};

/// The pause after an update grows by this for each publisher that has got it, because each costs a packet.
const PAUSE_PER_PUBLISHER: Duration = Duration::from_micros(200);
const MAX_PAUSE: Duration = Duration::from_millis(5);
/// Timers are no more exact than this.
const MIN_PAUSE: Duration = Duration::from_millis(1);

/// The subscriptions that a [`Dispatcher`](super::Dispatcher) serves.
pub(crate) struct Table {
    state: Mutex<State>,
    /// The publishers whose messages they must get. Locked before `state`.
    pub(crate) roster: Mutex<Roster>,
    /// Wakes the task that reports a gap if no message does.
    pub(crate) gap_became_due: Notify,
    /// The inbox of the dispatcher's receiver.
    pub(crate) inbox: Arc<Inbox>,
    pub(super) summaries: Arc<SharedSummaries>,
    /// All inboxes of this table begin with this, so that one entry of every summary covers them.
    inbox_prefix: String,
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
    pub(super) ticket: Ticket,
    /// Where the subscriber is in `all` and in the list of its pattern, so that it is removed without a search. The lock
    /// of the table guards both.
    position_in_all: AtomicUsize,
    position_in_pattern: AtomicUsize,
}

impl Table {
    /// Creates the table for the `inbox` of a receiver of subjects.
    pub(crate) fn new(inbox: Arc<Inbox>, roster: Roster) -> Arc<Self> {
        let Some(summaries) = inbox.read(Core::summaries) else {
            unreachable!("a receiver of subjects has summaries");
        };

        let state = State { by_pattern: Index::new(), all: Vec::new(), has_node_stopped: false };
        let table = Arc::new(Self {
            state: Mutex::new(state),
            roster: Mutex::new(roster),
            gap_became_due: Notify::new(),
            inbox,
            summaries,
            inbox_prefix: inbox_prefix(unique_id() as u32),
        });
        table.summaries.set_subscriptions(Arc::<Self>::downgrade(&table));
        table
    }

    // ---- subscribing ----

    /// Returns a new subject for an inbox.
    pub(super) fn unique_inbox(&self) -> String {
        format!("{}{:024x}", self.inbox_prefix, unique_id() & (u128::MAX >> 32))
    }

    fn is_own_inbox(&self, pattern: &str) -> bool {
        pattern.starts_with(&self.inbox_prefix) && is_inbox(pattern)
    }

    pub(super) fn add(&self, pattern: &str) -> Result<Arc<Subscriber>, SubscribeError> {
        check_pattern(pattern).map_err(|reason| SubscribeError::Pattern { reason })?;
        let pattern: Arc<str> = pattern.into();

        let State { by_pattern, all, has_node_stopped } = &mut *self.state.lock();
        if *has_node_stopped {
            return Err(SubscribeError::NodeStopped);
        }

        let list = by_pattern.list_mut(&pattern);
        let subscriber = Arc::new(Subscriber {
            ticket: self.draw_ticket(&pattern, list.first().map(|other| other.ticket)),
            pattern,
            buffer: Mutex::new(Buffer::new()),
            position_in_all: AtomicUsize::new(all.len()),
            position_in_pattern: AtomicUsize::new(list.len()),
        });
        all.push(subscriber.clone());
        list.push(subscriber.clone());
        Ok(subscriber)
    }

    /// Tells the summaries of a new subscription. `other` is the ticket of one that has the same pattern.
    fn draw_ticket(&self, pattern: &str, other: Option<Ticket>) -> Ticket {
        let mut summaries = self.summaries.lock();
        if self.is_own_inbox(pattern) {
            return summaries.share(Ticket::FROM_START);
        }
        if let Some(other) = other {
            return summaries.share(other);
        }

        let ticket = summaries.add(entry_of(pattern), || self.summaries.now());
        if summaries.due().next().is_some() {
            self.summaries.changed.notify_one();
        }
        ticket
    }

    pub(super) fn remove(&self, subscriber: &Subscriber) {
        let mut state = self.state.lock();
        remove_from_list(&mut state.all, subscriber, |listed| &listed.position_in_all);

        let mut was_last = false;
        state.by_pattern.remove_from(&subscriber.pattern, |list| {
            remove_from_list(list, subscriber, |listed| &listed.position_in_pattern);
            was_last = list.is_empty();
        });
        if was_last && !self.is_own_inbox(&subscriber.pattern) {
            let is_due = self.summaries.lock().remove(entry_of(&subscriber.pattern));
            if is_due {
                self.summaries.changed.notify_one();
            }
        }
    }

    // ---- summaries ----

    /// Sends the publishers their updates, in batches (rule `summary-updates`). Never returns.
    pub(crate) async fn send_updates(self: Arc<Self>) {
        loop {
            if self.summaries.lock().needs_entries() {
                self.make_whole_summary();
            }
            let publishers = self.inbox.with(Core::send_due_updates);

            let pause = (PAUSE_PER_PUBLISHER * publishers).min(MAX_PAUSE);
            if pause >= MIN_PAUSE {
                sleep(pause).await;
            } else {
                yield_now().await;
            }
            self.summaries.changed.notified().await;
        }
    }

    fn make_whole_summary(&self) {
        // The table stays locked to the end, so that each subscription is either in the summary or a change of it.
        let state = self.state.lock();

        let mut entries: Vec<Entry> = vec![entry_of(&self.inbox_prefix)];
        for subscriber in &state.all {
            let is_first = subscriber.position_in_pattern.load(Relaxed) == 0;
            if is_first && !self.is_own_inbox(&subscriber.pattern) {
                entries.push(entry_of(&subscriber.pattern));
            }
        }
        self.summaries.lock().set_entries(&entries);
    }

    // ---- dispatching ----

    /// Returns in `found` the subscribers of a subject. An invalid subject, as a plain sender may set it, has none.
    pub(super) fn find(&self, subject: &str, found: &mut Vec<Arc<Subscriber>>) {
        self.state
            .lock()
            .by_pattern
            .find(subject, &mut |list| found.extend_from_slice(list));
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
        self.change_buffers(Recipients::ALL, Buffer::push_gap)
    }

    /// Tells some subscriptions of a gap, and returns the number of all.
    pub(super) fn report_gap_to(&self, recipients: Recipients) -> usize {
        self.change_buffers(recipients, Buffer::push_gap)
    }

    /// Ends all subscriptions behind the messages that they have, and refuses new ones.
    pub(super) fn on_node_stopped(&self) {
        self.report_due_gap();
        self.state.lock().has_node_stopped = true;
        self.change_buffers(Recipients::ALL, Buffer::on_node_stopped);
    }

    /// Changes the buffers of some subscriptions, and wakes their readers. Returns the number of all subscriptions.
    fn change_buffers(
        &self,
        recipients: Recipients,
        change: fn(&mut Buffer) -> Option<Waker>,
    ) -> usize {
        // The table is not locked meanwhile, because the readers that wake up may subscribe and unsubscribe.
        let all = self.state.lock().all.clone();
        for subscriber in all.iter().filter(|subscriber| recipients.include(subscriber.ticket)) {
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

impl Interest for Table {
    fn wants(&self, subject: &str) -> bool {
        let mut is_wanted = false;
        self.state
            .lock()
            .by_pattern
            .find(subject, &mut |list| is_wanted |= !list.is_empty());
        is_wanted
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
