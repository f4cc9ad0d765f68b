//! A lane of either kind, as the router sees it.
//!
//! Most methods lock the lane or its inbox for a moment, so the caller must hold neither of these locks.

use std::{sync::Arc, time::Duration};

use super::LocalLane;
use crate::{
    ReceiverId,
    lane::{Ledger, Target},
    link::AlertGuard,
    peers::{Ahead, OutLane, OutLaneState, Shared, stop_lane},
    wire::ReceiverKind,
};

/// A lane to a receiver.
#[derive(Clone)]
pub(crate) enum Route {
    /// The receiver is in another process.
    Remote(Arc<OutLane>),
    /// The receiver is in this process.
    Local(Arc<LocalLane>),
}

/// How far the receiver of a lane has got with its messages.
#[derive(Clone, Copy)]
pub(super) struct Progress {
    /// All messages with a lower number are settled.
    pub(super) settled: u64,
    /// How many messages are not settled.
    pub(super) unsettled: u64,
}

impl Progress {
    /// The progress of a lane to another process.
    pub(super) fn of(out: &OutLaneState) -> Self {
        Self { settled: out.lane.settled(), unsettled: out.lane.unsettled() }
    }

    /// Whether none of the messages with a number below `end` is in flight in the lane any more.
    pub(super) fn has_reached(self, end: u64) -> bool {
        // Unsent messages may have left the lane, so that `settled` never gets to `end`.
        self.unsettled == 0 || self.settled >= end
    }
}

impl Route {
    // ---- identity ----

    /// The receiver that the lane leads to.
    pub(super) fn receiver(&self) -> ReceiverId {
        match self {
            Self::Remote(lane) => lane.receiver,
            Self::Local(lane) => lane.receiver(),
        }
    }

    /// The receiver that the lane leads to, and its node. `shared` is the state of this node.
    #[inline]
    pub(super) fn target(&self, shared: &Shared) -> Target {
        let node = match self {
            Self::Remote(lane) => lane.node,
            Self::Local(_) => shared.me.id,
        };
        Target { node, receiver: self.receiver() }
    }

    /// Whether both are the same lane.
    pub(super) fn is(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Remote(lane), Self::Remote(other)) => Arc::ptr_eq(lane, other),
            (Self::Local(lane), Self::Local(other)) => Arc::ptr_eq(lane, other),
            _ => false,
        }
    }

    /// The address of the lane in memory. It identifies the lane for as long as the lane exists.
    #[inline]
    pub(super) fn address(&self) -> usize {
        match self {
            Self::Remote(lane) => std::ptr::from_ref(&**lane).addr(),
            Self::Local(lane) => std::ptr::from_ref(&**lane).addr(),
        }
    }

    // ---- the receiver ----

    /// Returns the kind of receiver, or `None` until it has responded.
    pub(super) fn kind(&self) -> Option<ReceiverKind> {
        match self {
            Self::Remote(lane) => lane.kind(),
            Self::Local(lane) => Some(lane.kind()),
        }
    }

    /// Whether the receiver is known to be a worker. `false` until it has responded.
    pub(super) fn leads_to_worker(&self) -> bool {
        self.kind() == Some(ReceiverKind::Worker)
    }

    /// Whether the receiver has ever responded, so that its kind is known.
    pub(super) fn has_ever_answered(&self) -> bool {
        self.kind().is_some()
    }

    /// Whether the receiver has answered in the current connection, and its node is not silent.
    pub(super) fn is_answered(&self) -> bool {
        match self {
            Self::Remote(lane) => lane.read(|out| out.is_answered()),
            Self::Local(lane) => lane.is_open(),
        }
    }

    /// Whether a dial of the receiver's node has failed, and there was no connection since.
    pub(super) fn is_unreachable(&self) -> bool {
        matches!(self, Self::Remote(lane) if lane.is_unreachable())
    }

    /// Has the silence of the receiver's node noticed soon, for as long as the result lives.
    pub(super) fn keep_alert(&self) -> Option<AlertGuard> {
        match self {
            Self::Remote(lane) => Some(lane.peer()?.keep_alert()),
            Self::Local(_) => None,
        }
    }

    /// See [`OutLane::is_out_of_reach`].
    pub(super) fn is_out_of_reach(&self) -> bool {
        matches!(self, Self::Remote(lane) if lane.is_out_of_reach())
    }

    /// As [`is_answered`](Self::is_answered), and requests an answer. An idle lane does not attach itself to a new
    /// connection, so its receiver would never answer in that one.
    pub(super) fn is_answered_or_ask(&self) -> bool {
        if let Self::Remote(lane) = self
            && !lane.read(|out| out.lane.is_attached())
        {
            lane.update(|out| out.lane.request_credit());
        }
        self.is_answered()
    }

    /// Whether the lane leads to the receiver of subjects, which would drop a message or a job.
    pub(super) fn takes_only_broadcasts(&self) -> bool {
        self.receiver().takes_only_broadcasts()
    }

    /// The round trip to the receiver, which is zero within this process. A node that has not answered is the farthest.
    pub(super) fn distance(&self) -> Duration {
        match self {
            Self::Local(_) => Duration::ZERO,
            Self::Remote(lane) => {
                lane.peer().and_then(|peer| peer.round_trip()).unwrap_or(Duration::MAX)
            }
        }
    }

    // ---- credit and messages ----

    /// How many messages the lane may accept now. This is also 0 if the lane has credit, but lacks memory or capacity
    /// in its connection.
    pub(super) fn credit(&self) -> u64 {
        match self {
            Self::Remote(lane) => lane.read(|out| out.admission().unwrap_or(0)),
            Self::Local(lane) => lane.credit(),
        }
    }

    /// The lane's state for broadcasts, and for the messages that may go ahead of its credit.
    pub(super) fn ahead(&self) -> &Ahead {
        match self {
            Self::Remote(lane) => &lane.ahead,
            Self::Local(lane) => &lane.ahead,
        }
    }

    /// How many messages the lane has accepted, without those that left it unsent. The next message gets this number.
    pub(super) fn accepted(&self) -> u64 {
        match self {
            Self::Remote(lane) => lane.read(|out| out.lane.accepted().messages),
            Self::Local(lane) => lane.accepted(),
        }
    }

    /// How far the receiver has got with the lane's messages.
    pub(super) fn progress(&self) -> Progress {
        match self {
            Self::Remote(lane) => lane.read(Progress::of),
            Self::Local(lane) => lane.progress(),
        }
    }

    /// How many of the lane's messages were taken, dropped or lost, or are on their way.
    pub(super) fn ledger(&self) -> Ledger {
        match self {
            Self::Remote(lane) => lane.read(|out| out.lane.ledger()),
            Self::Local(lane) => lane.ledger(),
        }
    }

    /// Asks a receiver of another process to acknowledge the messages accepted so far as soon as it takes them, instead
    /// of with a later heartbeat. Does nothing in a lane within this process.
    pub(super) fn request_prompt_ack(&self) {
        if let Self::Remote(lane) = self {
            lane.update(|out| out.lane.request_flush());
        }
    }

    /// Sends the notifications that an inbox in this process has deferred while the router's state was locked.
    pub(super) fn run_deferred_effects(&self) {
        if let Self::Local(lane) = self {
            lane.run_deferred_effects();
        }
    }

    // ---- the end of the lane ----

    /// Whether the lane accepts new messages, because neither side has begun to close it. It may lack credit.
    pub(super) fn is_open(&self) -> bool {
        match self {
            Self::Remote(lane) => lane.read(|out| out.lane.is_open()),
            Self::Local(lane) => lane.is_open(),
        }
    }

    /// Stops the lane: it accepts no more messages, and ends when those that were sent are settled. Unsent ones are
    /// rerouted to other receivers.
    pub(super) fn stop(&self) {
        match self {
            Self::Remote(lane) => stop_lane(lane),
            Self::Local(lane) => lane.stop_sending(),
        }
    }
}
