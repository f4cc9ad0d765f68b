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
    Headers, Receiver, RecvError,
    channel::{Filter, Filtered},
    lane::CopyMark,
};

/// After how many messages and deliveries the dispatcher lets other tasks run, among them the readers.
const WORK_PER_TURN: usize = 4096;

pub(crate) struct Dispatcher {
    source: Box<dyn Source>,
    table: Arc<Table>,
    /// The subscribers of the current message.
    matches: Vec<Arc<Subscriber>>,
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
        let mut has_published_before = false;
        let mut filter = |headers: &Headers, mark: Option<CopyMark>| {
            self.matches.clear();
            if let Some(subject) = headers.get(HEADER) {
                self.table.find(subject, &mut self.matches);
                // A retained broadcast, which has a time, may be from before this receiver.
                has_published_before =
                    mark.is_some_and(|mark| mark.number > 1 && mark.time.is_none());
            }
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
            if has_published_before {
                self.table.roster.lock().on_late_start(from);
            }
            deliveries += self.table.report_due_gap();
        }
        if let Some(received) = received {
            self.deliver(&received, bytes);
        }
        self.matches.clear();
        Poll::Ready(Some(deliveries))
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
