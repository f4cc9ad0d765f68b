//! The queues behind the lock of an outbox.

use std::{
    collections::VecDeque,
    sync::{Arc, Weak},
    task::Waker,
};

use super::{Backlog, ReadyLane};
use crate::{
    FrameBatch, LaneId,
    link::{
        fair_queue::FairQueue,
        flow::{FRAME, Flow},
    },
    wire::Control,
};

pub(super) struct Queues {
    pub(super) control: VecDeque<Control>,
    /// The size of the lists in `control`, in bytes.
    pub(super) listed: usize,
    /// Incoming lanes whose new credit must be sent to their sending node.
    pub(super) credit_due: Vec<LaneId>,
    /// Complete frames: requests, answers, and final frames of closed lanes.
    pub(super) frames: FrameBatch,
    pub(super) ready: FairQueue<Arc<dyn ReadyLane>>,
    /// Lanes that were filled by a running task. They become ready when that task yields, as it may add more.
    pub(super) opening: Vec<Arc<dyn ReadyLane>>,
    /// Lanes that take no messages until the backlog is smaller.
    pub(super) blocked_lanes: Vec<Weak<dyn ReadyLane>>,
    pub(super) flow: Flow,
    pub(super) asleep: bool,
    /// Wakes the writer task while `asleep` is set.
    pub(super) waker: Option<Waker>,
    pub(super) finishing: bool,
    /// An addition to the queue limits, as a count and in bytes. It covers the frames and control messages that this
    /// node queued when the connection began.
    pub(super) unasked: (usize, usize),
    pub(super) overflow: bool,
}

impl Queues {
    /// Empty queues. `ceiling`: the most bytes of data that may be in flight.
    pub(super) fn new(ceiling: u64) -> Self {
        Self {
            control: VecDeque::new(),
            listed: 0,
            credit_due: Vec::new(),
            frames: FrameBatch::new(),
            ready: FairQueue::new(),
            opening: Vec::new(),
            blocked_lanes: Vec::new(),
            flow: Flow::new(ceiling),
            asleep: false,
            waker: None,
            finishing: false,
            unasked: (0, 0),
            overflow: false,
        }
    }

    /// Makes the lanes in `opening` ready, so that the writer sends from them. Called when the tasks of their senders
    /// have yielded to the runtime, or earlier if many lanes wait or the connection is closed.
    pub(super) fn open(&mut self) {
        let Self { opening, ready, .. } = self;
        opening.drain(..).for_each(|lane| ready.push(lane));
    }

    /// Queues credit for the lane. Removes duplicates before the list would grow, as a peer can make this node queue a
    /// lane often.
    pub(super) fn send_credit(&mut self, lane: LaneId) {
        if self.credit_due.len() == self.credit_due.capacity() {
            self.credit_due.sort_unstable();
            self.credit_due.dedup();
            self.credit_due.reserve(self.credit_due.len() + 1);
        }
        self.credit_due.push(lane);
    }

    /// Reports to flow control if the connection is application-limited. `more` is the number of bytes about to be
    /// sent.
    pub(super) fn note_idle(&mut self, more: u64) {
        if self.ready.is_empty() && self.flow.available(more) >= FRAME {
            self.flow.on_idle();
        }
    }

    /// The number of control messages and complete frames that wait, and the bytes of their lists and payloads.
    /// Messages in lanes, and credit that is due, do not count.
    pub(super) fn waiting(&self) -> (usize, usize) {
        (self.control.len() + self.frames.len(), self.listed + self.frames.bytes())
    }

    /// The number of lanes that have something to send.
    pub(super) fn lanes(&self) -> usize {
        self.ready.len() + self.opening.len()
    }

    /// Whether the writer has anything to do now: to send something, to notify blocked lanes, or to end the connection.
    /// Data that must wait until the peer confirms earlier data does not count.
    pub(super) fn has_work(&self, backlog: &Backlog) -> bool {
        !self.control.is_empty()
            || !self.credit_due.is_empty()
            || !self.frames.is_empty()
            || self.ready.has_next(self.flow.available(0))
            || self.finishing && self.ready.is_empty()
            || !self.blocked_lanes.is_empty() && backlog.has_room()
    }

    /// The number of lanes that wait for credit to be announced, if there is nothing else to send. Otherwise 0.
    pub(super) fn credit_due_alone(&self) -> usize {
        let alone = self.control.is_empty()
            && self.frames.is_empty()
            && !self.ready.has_next(self.flow.available(0));
        if alone { self.credit_due.len() } else { 0 }
    }

    /// Whether nothing waits to be sent, not even data that flow control holds back, so that a connection that is closing
    /// may end. It has no lanes in `opening` then: closing makes them ready.
    pub(super) fn is_idle(&self) -> bool {
        self.control.is_empty()
            && self.credit_due.is_empty()
            && self.frames.is_empty()
            && self.ready.is_empty()
    }
}
