//! The notifications of senders, which are queued under the lock of an inbox and sent after its release.

use std::sync::Arc;

use super::{Batch, Body, LocalSender, Upstream};
use crate::{
    LaneId,
    id::ConnectionNumber,
    wire::{Closed, Credit, NackReason, ReceiverKind, Report, Resumed},
};

/// The notifications that are sent once the lock is free, in their order.
#[derive(Default)]
pub(super) struct Effects {
    queued: Vec<Effect>,
    /// A thread is sending notifications. Other threads leave theirs to it, so that they keep their order.
    is_running: bool,
}

/// A call to a sender, made once the lock is free. See [`Upstream`] and [`LocalSender`].
pub(crate) enum Effect {
    Kind(Arc<dyn Upstream>, ConnectionNumber, LaneId, ReceiverKind),
    Resumed(Arc<dyn Upstream>, ConnectionNumber, Resumed),
    Credit(Arc<dyn Upstream>, ConnectionNumber, Credit),
    SendCredit(Arc<dyn Upstream>, ConnectionNumber, LaneId),
    PiggybackCredit(Arc<dyn Upstream>, ConnectionNumber, LaneId),
    Stop(Arc<dyn Upstream>, ConnectionNumber, LaneId),
    Closed(Arc<dyn Upstream>, ConnectionNumber, Closed),
    Granted(Arc<dyn LocalSender>),
    StopLocal(Arc<dyn LocalSender>),
    Returned(Arc<dyn LocalSender>, Vec<Batch>),
    Taken(Arc<dyn LocalSender>, u64),
    Skipped(Arc<dyn LocalSender>, Body),
    Report(Arc<dyn Upstream>, ConnectionNumber, Report),
    JobSettled {
        sender: Arc<dyn LocalSender>,
        number: u64,
        nack: Option<NackReason>,
        /// The message, which its sender gets back if the job was not finished.
        value: Option<Body>,
    },
}

impl Effects {
    #[inline]
    pub(super) fn push(&mut self, effect: Effect) {
        self.queued.push(effect);
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.queued.is_empty()
    }

    /// Removes the effects that the caller must run. Returns none if another thread is running effects, because that
    /// thread will run these too.
    ///
    /// A caller that gets effects is the running thread from then on. It must call this again with `is_running_thread`,
    /// until it gets none.
    pub(super) fn take(&mut self, is_running_thread: bool) -> Vec<Effect> {
        if self.is_running && !is_running_thread {
            return Vec::new();
        }

        self.is_running = !self.queued.is_empty();
        std::mem::take(&mut self.queued)
    }
}

impl Effect {
    /// Notifies the sender that this is for. The lock of the inbox must be free.
    pub(crate) fn run(self) {
        match self {
            Self::Kind(upstream, connection, lane, kind) => upstream.kind(connection, lane, kind),
            Self::Resumed(upstream, connection, resumed) => upstream.resumed(connection, resumed),
            Self::Credit(upstream, connection, credit) => upstream.credit(connection, credit),
            Self::SendCredit(upstream, connection, lane) => upstream.send_credit(connection, lane),
            Self::PiggybackCredit(upstream, connection, lane) => {
                upstream.piggyback_credit(connection, lane)
            }
            Self::Stop(upstream, connection, lane) => upstream.stop(connection, lane),
            Self::Closed(upstream, connection, closed) => upstream.closed(connection, closed),
            Self::Granted(sender) => sender.granted(),
            Self::StopLocal(sender) => sender.stop(),
            Self::Returned(sender, batches) => sender.returned(batches),
            Self::Taken(sender, count) => sender.taken(count),
            Self::Skipped(sender, message) => sender.skipped(message),
            Self::Report(upstream, connection, report) => upstream.report(connection, report),
            Self::JobSettled { sender, number, nack, value } => {
                sender.job_settled(number, nack, value);
            }
        }
    }
}
