//! The queues behind the lock of an outbox.

use std::{
    collections::VecDeque,
    sync::{Arc, Weak},
    task::Waker,
};

use super::{Backpressure, ReadyLane, pace::Pace};
use crate::{
    FrameBatch, LaneId,
    link::{
        fair_queue::FairQueue,
        flow::{FRAME, Flow},
    },
    wire::Control,
};

/// All that waits to be sent on one connection, and the state of its writer.
pub(super) struct Queues {
    pub(super) control: VecDeque<Control>,
    /// The size of the lists within the messages of `control`, in bytes. Their other fields are small.
    pub(super) control_bytes: usize,
    /// Incoming lanes whose new credit must be sent to their sending node.
    pub(super) credit_due: Vec<LaneId>,
    /// The credit of a lane in `credit_due` must not wait until something else is sent.
    pub(super) is_credit_urgent: bool,
    /// Complete frames: requests, answers, and final frames of closed lanes.
    pub(super) frames: FrameBatch,
    pub(super) ready: FairQueue<Arc<dyn ReadyLane>>,
    /// Lanes that were filled by a running task. They become ready when that task yields, as it may add more.
    pub(super) deferred: Vec<Arc<dyn ReadyLane>>,
    /// Lanes that take no messages until the connection has capacity again.
    pub(super) blocked_lanes: Vec<Weak<dyn ReadyLane>>,
    pub(super) flow: Flow,
    pub(super) pace: Pace,
    /// The writer waits for work. Whoever clears this flag must wake or drive the writer.
    pub(super) is_writer_asleep: bool,
    /// Wakes the writer task while `is_writer_asleep` is set.
    pub(super) waker: Option<Waker>,
    /// Nothing more is added, and the writer closes the connection when it has sent everything.
    pub(super) is_finishing: bool,
    /// The size of what this node queued when the connection began. The limits of the queues are higher by as much.
    pub(super) initial_size: QueueSize,
    /// The limits were exceeded and queued frames were discarded, so the connection must end.
    pub(super) has_overflowed: bool,
}

/// The size of the waiting control messages and complete frames. Messages in lanes, and due credit, do not count.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct QueueSize {
    pub(super) count: usize,
    pub(super) bytes: usize,
}

impl Queues {
    /// Creates empty queues, whose flow control window never exceeds `ceiling` bytes.
    pub(super) fn new(ceiling: u64) -> Self {
        Self {
            control: VecDeque::new(),
            control_bytes: 0,
            credit_due: Vec::new(),
            is_credit_urgent: false,
            frames: FrameBatch::new(),
            ready: FairQueue::new(),
            deferred: Vec::new(),
            blocked_lanes: Vec::new(),
            flow: Flow::new(ceiling),
            pace: Pace::default(),
            is_writer_asleep: false,
            waker: None,
            is_finishing: false,
            initial_size: QueueSize::default(),
            has_overflowed: false,
        }
    }

    /// Makes the deferred lanes ready, so that the writer sends from them. Called when the tasks of their senders have
    /// yielded to the runtime, or earlier if many lanes wait or the connection is closed.
    pub(super) fn release_deferred(&mut self) {
        for lane in self.deferred.drain(..) {
            self.ready.push(lane);
        }
    }

    /// Marks the writer as awake, without waking its task. Returns whether it was asleep, in which case the caller must
    /// drive it.
    #[inline]
    pub(super) fn take_over_writer(&mut self) -> bool {
        std::mem::take(&mut self.is_writer_asleep)
    }

    /// Queues credit for the lane.
    pub(super) fn send_credit(&mut self, lane: LaneId) {
        self.piggyback_credit(lane);
        self.is_credit_urgent = true;
    }

    /// Queues credit for the lane, which gives the writer no work by itself.
    pub(super) fn piggyback_credit(&mut self, lane: LaneId) {
        // A peer can make this node queue a lane often, so duplicates are removed before the list would grow.
        if self.credit_due.len() == self.credit_due.capacity() {
            self.credit_due.sort_unstable();
            self.credit_due.dedup();
            // With at least half of the list free, the next calls do not have to sort it again.
            self.credit_due.reserve(self.credit_due.len() + 1);
        }
        self.credit_due.push(lane);
    }

    /// Tells flow control if the connection is application-limited: no lane is ready, although the window allows
    /// another frame after the `pending` bytes that are about to be sent.
    pub(super) fn check_app_limited(&mut self, pending: u64) {
        if self.ready.is_empty() && self.flow.available(pending) >= FRAME {
            self.flow.on_app_limited();
        }
    }

    pub(super) fn size(&self) -> QueueSize {
        QueueSize {
            count: self.control.len() + self.frames.len(),
            bytes: self.control_bytes + self.frames.bytes(),
        }
    }

    /// The number of lanes that have something to send.
    pub(super) fn lanes(&self) -> usize {
        self.ready.len() + self.deferred.len()
    }

    /// Whether the writer has anything to do now: to send something, to notify blocked lanes, or to end the connection.
    /// Data that must wait until the peer confirms earlier data does not count.
    pub(super) fn has_work(&self, backpressure: &Backpressure) -> bool {
        !self.control.is_empty()
            || self.is_credit_urgent
            || !self.frames.is_empty()
            || self.ready.has_next(self.flow.available(0))
            || (self.is_finishing && self.ready.is_empty())
            || (!self.blocked_lanes.is_empty() && backpressure.has_capacity())
    }

    /// The number of lanes that wait for credit to be announced, if there is nothing else to send. Otherwise 0.
    pub(super) fn credit_due_alone(&self) -> usize {
        let is_alone = self.control.is_empty()
            && self.frames.is_empty()
            && !self.ready.has_next(self.flow.available(0));
        if is_alone { self.credit_due.len() } else { 0 }
    }

    /// Whether nothing waits to be sent, not even data that flow control holds back, so that a connection that is
    /// closing may end. Such a connection has no deferred lanes, because closing makes them ready.
    pub(super) fn is_idle(&self) -> bool {
        self.control.is_empty()
            && self.credit_due.is_empty()
            && self.frames.is_empty()
            && self.ready.is_empty()
    }
}
