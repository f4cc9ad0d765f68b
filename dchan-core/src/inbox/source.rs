//! The interfaces through which an inbox notifies the sending sides of its lanes, remote or local.

use std::sync::{Arc, Weak};

use futures::future::BoxFuture;
use rangemap::RangeSet;

use super::{Batch, Body, Inbox};
use crate::{
    LaneId, NodeId,
    id::ConnectionNumber,
    wire::{Closed, Credit, Flags, NackReason, ReceiverKind, Report, Resumed},
};

/// Sends control messages about a lane to its sending node. `connection` is the one that the lane is attached to. Where
/// a method takes the lane's last connection instead, the message may be sent on a newer connection, but never to
/// another process of that node.
pub(crate) trait Upstream: Send + Sync {
    /// Announces the kind of a lane's receiver.
    fn kind(&self, connection: ConnectionNumber, lane: LaneId, kind: ReceiverKind);
    /// Answers `Attach`.
    fn resumed(&self, connection: ConnectionNumber, resumed: Resumed);
    /// Reports taken messages of a lane that is about to be removed.
    fn credit(&self, connection: ConnectionNumber, credit: Credit);
    /// Reports taken messages and outcomes of jobs, and grants and reclaims credit, as soon as possible. All of this is
    /// read from the inbox when the frame is created.
    fn send_credit(&self, connection: ConnectionNumber, lane: LaneId);
    /// As [`send_credit`](Self::send_credit), but with the next frame to that node.
    fn piggyback_credit(&self, connection: ConnectionNumber, lane: LaneId);
    /// Asks the sending node to send no more messages. `connection`: the last connection of the lane.
    fn stop(&self, connection: ConnectionNumber, lane: LaneId);
    /// Reports the outcomes of jobs of a lane that is about to be removed.
    fn report(&self, connection: ConnectionNumber, report: Report);
    /// Reports the end of the lane, and keeps that until the sending node confirms it. `connection`: the last
    /// connection of the lane.
    fn closed(&self, connection: ConnectionNumber, closed: Closed);
    /// Reports jobs that are done, of a lane that was given up. Does nothing if the process that opened the lane is
    /// gone. `connection`: the last connection of the lane. Called with the lock of the inbox.
    fn done_late(&self, connection: ConnectionNumber, lane: LaneId, jobs: &RangeSet<u64>);
    /// Whether a job was reported by [`done_late`](Self::done_late), and the sending node's verdict on it is pending or
    /// has arrived. Called with the lock of the inbox.
    fn is_late(&self, lane: LaneId, job: u64) -> bool;
    /// Waits for the sending node's verdict on whether a late job counts, and connects to that node if necessary. After
    /// a timeout the job does not count, and is not reported again.
    fn counts_late(self: Arc<Self>, lane: LaneId, job: u64) -> BoxFuture<'static, bool>;
    /// Schedules [`Inbox::flush_acks`] for the next heartbeat. Returns `false` if there is no connection, and so no
    /// node to tell.
    fn flush_at_heartbeat(&self, inbox: &Weak<Inbox>) -> bool;
}

/// How soon a taken message must be acknowledged to its sending node (rule `lane-acks`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum AckUrgency {
    /// Together with many others, or with the next heartbeat.
    #[default]
    None,
    /// Once no other message waits: with the next frame to that node, or when the application asks for more.
    Soon,
    /// At once, as a task waits for it.
    Now,
}

impl From<Flags> for AckUrgency {
    fn from(flags: Flags) -> Self {
        if flags.has(Flags::TRACKED) {
            Self::Now
        } else if flags.has(Flags::AT_LEAST_ONCE) {
            // If this process died, the sending node would redeliver every message that is still unacknowledged.
            Self::Soon
        } else {
            Self::None
        }
    }
}

/// The sending side of a lane within this process, as the inbox sees it: no network and no encoding. Unless noted
/// otherwise, it is called without the lock of the inbox.
pub(crate) trait LocalSender: Send + Sync {
    /// Tells the sender that the credit of its lane has changed.
    fn granted(&self);
    /// Returns how much credit, in messages, the sender's permits hold. Called with the lock of the inbox.
    fn reserved(&self) -> u64;
    /// Whether messages wait for credit. Called with the lock of the inbox.
    fn is_waiting(&self) -> bool;
    /// Tells the sender that the lane accepts no more messages.
    fn stop(&self);
    /// The receiver has closed the lane, and returns the messages that it has not taken, oldest first.
    fn returned(&self, batches: Vec<Batch>);
    /// The receiver has taken the next `count` messages.
    fn taken(&self, count: u64);
    /// The receiver could not decode the next message, and returns it.
    fn skipped(&self, message: Body);
    /// A worker has finished job `number` of the lane, or returned it for the reason `nack`. With its `value`, a
    /// returned job may go to another worker; without, or if it could not be decoded, its outcome is final.
    fn job_settled(&self, number: u64, nack: Option<NackReason>, value: Option<Body>);
}

/// The sending side of a lane.
#[derive(Clone)]
pub(crate) enum Source {
    Remote { node: NodeId, lane: LaneId, upstream: Arc<dyn Upstream> },
    Local { node: NodeId, sender: Arc<dyn LocalSender> },
}

impl Source {
    /// The node that sends on the lane.
    pub(crate) fn node(&self) -> NodeId {
        match self {
            Self::Remote { node, .. } | Self::Local { node, .. } => *node,
        }
    }
}
