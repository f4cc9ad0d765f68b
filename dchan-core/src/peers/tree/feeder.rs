//! Passes the parts of a stream to a node's children, as they arrive.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak, atomic::Ordering::Relaxed},
};

use parking_lot::Mutex;

use crate::{
    Frame, FrameBatch, LaneId, NodeId,
    lane::Epoch,
    link::{Outbox, Polled, ReadyLane},
    metrics::StreamCounters,
    tree::StreamLog,
};

/// The log of a stream on its origin or on a follower, and the children that read it.
#[derive(Debug)]
pub(super) struct Feeder {
    me: Weak<Feeder>,
    state: Mutex<State>,
    /// `None` on the origin, which relays nothing.
    counters: Option<Arc<StreamCounters>>,
}

#[derive(Debug)]
struct State {
    log: StreamLog,
    children: BTreeMap<NodeId, Child>,
}

#[derive(Debug)]
struct Child {
    outbox: Weak<Outbox>,
    epoch: Epoch,
    /// The offset that the child gets next. `None` once it has unsubscribed.
    next: Option<u64>,
    /// The outbox has a [`Feed`] for the child. There is at most one, however often the child subscribes.
    is_queued: bool,
}

/// Takes the turns of one child in its connection, like a lane.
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
        let (mut state, epoch) = (self.state.lock(), outbox.epoch);
        let outbox = Arc::downgrade(outbox);
        let is_queued = state
            .children
            .get(&node)
            .is_some_and(|it| it.outbox.ptr_eq(&outbox) && it.is_queued);
        state
            .children
            .insert(node, Child { outbox, epoch, next: Some(from), is_queued });
        self.queue_children(&mut state);
    }

    pub(super) fn unsubscribe(&self, node: NodeId, epoch: Epoch) {
        if let Some(child) =
            self.state.lock().children.get_mut(&node).filter(|it| it.epoch == epoch)
        {
            child.next = None;
        }
    }

    /// Also forgets the children that are gone.
    fn queue_children(&self, State { log, children }: &mut State) {
        children.retain(|node, child| {
            let Some(outbox) = child.outbox.upgrade() else {
                return false;
            };
            if child.next.is_some_and(|next| next < log.head()) && !child.is_queued {
                child.is_queued = true;
                outbox.ready(Arc::new(Feed { feeder: self.me.clone(), child: *node }));
            }
            child.next.is_some() || child.is_queued
        });
    }
}

impl ReadyLane for Feed {
    fn poll(&self, epoch: Epoch, batch: &mut FrameBatch, budget: usize) -> Polled {
        let Some(feeder) = self.feeder.upgrade() else {
            return Polled::default();
        };
        let State { log, children } = &mut *feeder.state.lock();
        let Some(child) = children.get_mut(&self.child).filter(|it| it.epoch == epoch) else {
            return Polled::default();
        };
        let (before, mut more) = (batch.bytes(), false);
        for part in log.parts_from(child.next.unwrap_or(u64::MAX)) {
            more = batch.bytes() >= budget;
            if more {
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

    /// A feed never waits for the connection's backlog, because the stream's window bounds it.
    fn on_room(self: Arc<Self>) {}
}
