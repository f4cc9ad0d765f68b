//! The task that passes the messages of a process's receiver to the subscriptions that match them.

use std::{
    collections::BTreeSet,
    future::poll_fn,
    sync::Arc,
    task::{Context, Poll, ready},
};

use futures::{StreamExt, stream::BoxStream};
use serde::de::DeserializeOwned;
use tokio::task::yield_now;

use super::{HEADER, Table, buffer::Received, message::ErasedMessage, table::Subscriber};
use crate::{
    Headers, NodeId, Receiver, RecvError,
    channel::{Filter, Filtered},
};

/// After how many messages and deliveries the dispatcher lets other tasks run, among them the readers.
const WORK_PER_TURN: usize = 4096;

pub(crate) struct Dispatcher {
    source: Box<dyn Source>,
    table: Arc<Table>,
    unconfirmed: Unconfirmed,
    /// The subscribers of the current message.
    matches: Vec<Arc<Subscriber>>,
}

/// A receiver without its message type.
pub(crate) trait Source: Send {
    /// See [`Receiver::poll_filtered`]. Returns the message with the node that has sent it.
    fn poll_next(&mut self, cx: &mut Context<'_>, filter: Filter<'_>) -> Poll<Next>;
}

type Next = Result<Option<Filtered<(NodeId, ErasedMessage)>>, RecvError>;

/// The publishers that have not confirmed that they know this process's receiver (protocol rule 89).
pub(crate) struct Unconfirmed {
    pub(crate) nodes: BTreeSet<NodeId>,
    /// Yields each of these nodes when it has confirmed, or has left the view.
    pub(crate) resolved: BoxStream<'static, NodeId>,
}

impl Dispatcher {
    pub(crate) fn new(
        source: Box<dyn Source>,
        table: Arc<Table>,
        unconfirmed: Unconfirmed,
    ) -> Self {
        Self { source, table, unconfirmed, matches: Vec::new() }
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
        if !self.unconfirmed.nodes.is_empty()
            && let Poll::Ready(Some(node)) = self.unconfirmed.resolved.poll_next_unpin(cx)
        {
            return Poll::Ready(Some(self.on_heard(node)));
        }

        let mut filter = |headers: &Headers| {
            self.matches.clear();
            if let Some(subject) = headers.get(HEADER) {
                self.table.find(subject, &mut self.matches);
            }
            !self.matches.is_empty()
        };
        let Poll::Ready(next) = self.source.poll_next(cx, &mut filter) else {
            // The receiver may have dropped a stale broadcast that had matched.
            self.matches.clear();
            return Poll::Pending;
        };

        let deliveries = match next {
            Ok(Some(Filtered::Accepted { message: (from, message), bytes })) => {
                self.on_heard(from) + self.deliver(&Ok(message), bytes)
            }
            Ok(Some(Filtered::Rejected)) => 0,
            Err(error @ RecvError::Undecodable { from }) => {
                self.on_heard(from) + self.deliver(&Err(error), 0)
            }
            Err(RecvError::Gap | RecvError::SenderLost { .. } | RecvError::TimedOut { .. }) => {
                self.table.report_gap()
            }
            Ok(None) | Err(RecvError::NodeStopped) => return Poll::Ready(None),
        };
        self.matches.clear();
        Poll::Ready(Some(deliveries))
    }

    /// Reports a gap if the node had not confirmed: it may have published without knowing this process. Returns the
    /// number of subscriptions that are told.
    fn on_heard(&mut self, node: NodeId) -> usize {
        let was_unconfirmed = self.unconfirmed.nodes.remove(&node);
        if was_unconfirmed { self.table.report_gap() } else { 0 }
    }

    /// Gives the current message to its subscribers, and returns their number.
    fn deliver(&self, received: &Received, bytes: usize) -> usize {
        for subscriber in &self.matches {
            let reader = subscriber.buffer.lock().push(received, bytes);
            if let Some(reader) = reader {
                reader.wake();
            }
        }
        self.matches.len()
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
        let next = match ready!(self.poll_filtered(cx, filter))? {
            Some(Filtered::Accepted { message, bytes }) => {
                let from = message.from;
                let message: ErasedMessage = Arc::new(message);
                Some(Filtered::Accepted { message: (from, message), bytes })
            }
            Some(Filtered::Rejected) => Some(Filtered::Rejected),
            None => None,
        };
        Poll::Ready(Ok(next))
    }
}
