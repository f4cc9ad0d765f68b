//! The task that passes the messages of a process's receiver to the subscriptions that match them.

use std::{
    future::poll_fn,
    sync::Arc,
    task::{Context, Poll, ready},
};

use serde::de::DeserializeOwned;
use tokio::task::yield_now;

use super::{HEADER, Table, buffer::Received, message::ErasedMessage, table::Subscriber};
use crate::{
    Receiver, RecvError,
    channel::{Filter, Filtered},
    lane::{AccountId, Meta},
    summary::Recipients,
};

/// After how many messages and deliveries the dispatcher lets other tasks run, among them the readers.
const WORK_PER_TURN: usize = 4096;

pub(crate) struct Dispatcher {
    source: Box<dyn Source>,
    table: Arc<Table>,
    /// The subscribers of the current message.
    matches: Vec<Arc<Subscriber>>,
}

/// What the metadata of the current message has shown.
#[derive(Default)]
struct Seen {
    /// It has a mark, and is not the first message of its publisher.
    has_published_before: bool,
    /// It stands for messages that these subscriptions have missed.
    lost_for: Option<Recipients>,
    /// It has come in this lane, and no subscription matches it.
    unwanted_in: Option<AccountId>,
}

/// A receiver without its message type.
pub(crate) trait Source: Send {
    /// See [`Receiver::poll_filtered`].
    fn poll_next(&mut self, cx: &mut Context<'_>, filter: Filter<'_>) -> Poll<Next>;
}

type Next = Result<Option<Filtered<ErasedMessage>>, RecvError>;

impl Dispatcher {
    pub(crate) fn new(source: Box<dyn Source>, table: Arc<Table>) -> Self {
        Self { source, table, matches: Vec::new() }
    }

    /// Dispatches messages until the node stops.
    pub(crate) async fn run(mut self) {
        let mut work = 0;
        while let Some(deliveries) = poll_fn(|cx| self.poll_step(cx)).await {
            work += 1 + deliveries;
            if work >= WORK_PER_TURN {
                work = 0;
                yield_now().await;
            }
        }
    }

    /// Handles one message or gap, and returns the number of subscriptions that it concerned. Returns `None` when the
    /// node has stopped.
    fn poll_step(&mut self, cx: &mut Context<'_>) -> Poll<Option<usize>> {
        let mut seen = Seen::default();
        let mut filter = |meta: &Meta, lane: Option<AccountId>| {
            seen = Seen::of(meta, lane, &self.table, &mut self.matches);
            !self.matches.is_empty()
        };
        let Poll::Ready(next) = self.source.poll_next(cx, &mut filter) else {
            // The receiver may have dropped a stale broadcast that had matched.
            self.matches.clear();
            return Poll::Pending;
        };

        let (from, received, bytes) = match next {
            Ok(Some(Filtered { from, message, bytes })) => (from, message.map(Ok), bytes),
            Err(error @ RecvError::Undecodable { from }) => (from, Some(Err(error)), 0),
            Err(RecvError::Gap | RecvError::SenderLost { .. } | RecvError::TimedOut { .. }) => {
                self.matches.clear();
                self.table.owe_gap();
                return Poll::Ready(Some(0));
            }
            Ok(None) | Err(RecvError::NodeStopped) => return Poll::Ready(None),
        };

        let mut deliveries = self.matches.len();
        // A gap that is due need not precede a message that continues its lane.
        if self.table.inbox.missed.take_restart() {
            if seen.has_published_before {
                self.table.roster.lock().on_late_start(from);
            }
            deliveries += self.table.report_due_gap();
        }
        if let Some(recipients) = seen.lost_for {
            deliveries += self.table.report_gap_to(recipients);
        }
        if let Some(lane) = seen.unwanted_in {
            self.count_unwanted(lane, bytes);
        }
        if let Some(received) = received {
            self.deliver(&received, bytes);
        }
        self.matches.clear();
        Poll::Ready(Some(deliveries))
    }

    /// Counts a message without a subscriber towards the summary of its lane.
    fn count_unwanted(&self, lane: AccountId, bytes: usize) {
        let summaries = &self.table.summaries;
        let needs_summary = summaries.lock().on_unwanted(lane, bytes as u64);
        if needs_summary {
            summaries.changed.notify_one();
        }
    }

    /// Gives the current message to its subscribers.
    fn deliver(&self, received: &Received, bytes: usize) {
        for subscriber in &self.matches {
            let reader = subscriber.buffer.lock().push(received, bytes);
            if let Some(reader) = reader {
                reader.wake();
            }
        }
    }
}

impl Seen {
    /// Looks at a copy before it is decoded, and returns in `matches` the subscribers that get it.
    fn of(
        meta: &Meta,
        lane: Option<AccountId>,
        table: &Table,
        matches: &mut Vec<Arc<Subscriber>>,
    ) -> Self {
        matches.clear();
        let subject = meta.headers.get(HEADER);
        if let Some(subject) = subject {
            table.find(subject, matches);
        }
        let unwanted_in = lane.filter(|_| matches.is_empty());

        // This cannot wait until the copy is taken, because that may remove its lane.
        let note = meta.note.as_deref().copied();
        let recipients =
            lane.map_or(Recipients::ALL, |lane| table.summaries.lock().on_copy(lane, note));
        matches.retain(|subscriber| recipients.include(subscriber.ticket));

        // A retained broadcast, which has a time, may be from before this receiver.
        let is_late = meta.copy.is_some_and(|mark| mark.number > 1 && mark.time.is_none());
        Self {
            has_published_before: is_late && (subject.is_some() || note.is_some()),
            lost_for: matches!(recipients, Recipients::Lost(_)).then_some(recipients),
            unwanted_in,
        }
    }
}

impl Drop for Dispatcher {
    /// The task is dropped when the node or its runtime stops, and otherwise only when no subscription is left.
    fn drop(&mut self) {
        self.table.on_node_stopped();
    }
}

impl<T: DeserializeOwned + Send + Sync + 'static> Source for Receiver<T> {
    fn poll_next(&mut self, cx: &mut Context<'_>, filter: Filter<'_>) -> Poll<Next> {
        let Some(Filtered { from, message, bytes }) = ready!(self.poll_filtered(cx, filter))?
        else {
            return Poll::Ready(Ok(None));
        };
        let message = message.map(|message| Arc::new(message) as ErasedMessage);
        Poll::Ready(Ok(Some(Filtered { from, message, bytes })))
    }
}
