//! Passes the parts of a stream to a node's children, as they arrive.
//!
//! A *stream* is the bytes of one channel's broadcasts, cut into *parts* of one frame each. The *log* has the parts
//! that this node still keeps, up to its *head*. A *child* is a node that gets them from this one, through its
//! *outbox*, the send queue of a connection.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak, atomic::Ordering::Relaxed},
};

use parking_lot::Mutex;

use crate::{
    Frame, FrameBatch, LaneId, NodeId,
    id::ConnectionNumber,
    link::{Outbox, Polled, ReadyLane},
    metrics::StreamCounters,
    tree::StreamLog,
};

/// The log of a stream on its origin or on a follower, and the children that read it.
#[derive(Debug)]
pub(super) struct Feeder {
    me: Weak<Feeder>,
    state: Mutex<State>,
    /// Counts the relayed bytes. `None` on the origin, which relays nothing.
    counters: Option<Arc<StreamCounters>>,
}

#[derive(Debug)]
struct State {
    log: StreamLog,
    children: BTreeMap<NodeId, Child>,
}

/// A node that has subscribed to the stream here.
#[derive(Debug)]
struct Child {
    outbox: Weak<Outbox>,
    connection: ConnectionNumber,
    /// The offset that the child gets next. `None` once it has unsubscribed.
    next: Option<u64>,
    /// The outbox has a [`Feed`] for the child. There is at most one, however often the child subscribes.
    is_queued: bool,
}

/// Stands in the outbox of a child like a lane, so that the stream shares the connection fairly with the lanes.
struct Feed {
    feeder: Weak<Feeder>,
    child: NodeId,
}

impl Feeder {
    pub(super) fn new(log: StreamLog, counters: Option<Arc<StreamCounters>>) -> Arc<Self> {
        let state = Mutex::new(State { log, children: BTreeMap::new() });
        Arc::new_cyclic(|me| Self { me: me.clone(), state, counters })
    }

    /// Calls `change` with the log, and then queues the children for which it has new parts.
    pub(super) fn with_log<R>(&self, change: impl FnOnce(&mut StreamLog) -> R) -> R {
        let mut state = self.state.lock();
        let before = state.log.head();
        let result = change(&mut state.log);
        if state.log.head() != before {
            self.queue_children(&mut state);
        }
        result
    }

    /// Sends the stream to a node from the offset `from` on, or from the oldest part if that is later.
    pub(super) fn subscribe(&self, node: NodeId, outbox: &Arc<Outbox>, from: u64) {
        let connection = outbox.connection;
        let outbox = Arc::downgrade(outbox);

        // The feed of an earlier subscription in the same connection may still be queued, and then serves this one.
        let mut state = self.state.lock();
        let earlier = state.children.get(&node);
        let is_queued =
            earlier.is_some_and(|child| child.outbox.ptr_eq(&outbox) && child.is_queued);

        let child = Child { outbox, connection, next: Some(from), is_queued };
        state.children.insert(node, child);
        self.queue_children(&mut state);
    }

    /// Sends no more parts to a node, unless it has subscribed in another connection.
    pub(super) fn unsubscribe(&self, node: NodeId, connection: ConnectionNumber) {
        let mut state = self.state.lock();
        if let Some(child) = state.children.get_mut(&node)
            && child.connection == connection
        {
            child.next = None;
        }
    }

    /// Queues a feed for each child that lacks parts. Forgets the children that have unsubscribed or lost their
    /// connection.
    fn queue_children(&self, State { log, children }: &mut State) {
        children.retain(|node, child| {
            let Some(outbox) = child.outbox.upgrade() else {
                return false;
            };

            let lacks_parts = child.next.is_some_and(|next| next < log.head());
            if lacks_parts && !child.is_queued {
                child.is_queued = true;
                outbox.ready(Arc::new(Feed { feeder: self.me.clone(), child: *node }));
            }

            // A child that has unsubscribed is kept while its feed is queued, so that it cannot get a second one.
            child.next.is_some() || child.is_queued
        });
    }
}

impl ReadyLane for Feed {
    fn poll(&self, connection: ConnectionNumber, batch: &mut FrameBatch, budget: usize) -> Polled {
        let Some(feeder) = self.feeder.upgrade() else {
            return Polled::default();
        };
        let State { log, children } = &mut *feeder.state.lock();
        let Some(child) =
            children.get_mut(&self.child).filter(|child| child.connection == connection)
        else {
            return Polled::default();
        };

        // No part ends after `u64::MAX`, so a child that has unsubscribed gets none.
        let before = batch.bytes();
        let mut more = false;
        for part in log.parts_from(child.next.unwrap_or(u64::MAX)) {
            if batch.bytes() >= budget {
                more = true;
                break;
            }
            batch.push(Frame::new(LaneId::STREAMS, part.payload().clone()));
            child.next = Some(part.end());
        }
        child.is_queued = more;

        if let Some(counters) = &feeder.counters {
            counters.relayed.fetch_add((batch.bytes() - before) as u64, Relaxed);
        }
        Polled { more, ..Polled::default() }
    }

    /// A feed is never blocked by a full connection, because the stream's window bounds it.
    fn on_unblocked(self: Arc<Self>) {}
}
