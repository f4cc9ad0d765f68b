//! Tells a receiver of subjects what its publisher's filter needs (rule `summary-reconnect`).

use super::{OutLane, OutLaneState, attachment::notice_frame};
use crate::{
    FrameBatch,
    id::ConnectionNumber,
    wire::{FilterState, Notice},
};

/// The receiver remembers each update until it is confirmed, and the first few dozen exactly.
const UPDATES_PER_CONFIRMATION: u64 = 32;

impl OutLane {
    /// Whether it is no use waiting for the receiver, because its node is silent or cannot be dialled.
    pub(crate) fn is_out_of_reach(&self) -> bool {
        let Some(peer) = self.peer() else {
            return true;
        };

        // A connection that has just broken may be back in a moment.
        let suspect = peer.shared.config.times.suspect;
        self.read(|out| out.attachment.suspended)
            || peer.has_failed()
            || peer.silence().is_some_and(|silence| silence >= suspect)
    }
}

impl OutLaneState {
    /// Whether the lane is in `connection`, so that the receiver learns the effect of an update from there on.
    pub(crate) fn is_in(&self, connection: ConnectionNumber) -> bool {
        self.attachment.connection == connection
    }

    /// Sets what the receiver is told in each connection. It is also sent in the current one if it has a new request, or
    /// confirms enough updates.
    pub(crate) fn set_filter_state(&mut self, state: FilterState) {
        let is_news = |before: FilterState| {
            let is_confirmation = before.sequence != state.sequence
                && state.sequence.is_multiple_of(UPDATES_PER_CONFIRMATION);
            before.request != state.request || is_confirmation
        };
        if self.filter.replace(state).is_none_or(is_news) {
            self.attachment.told_filter = false;
        }
    }

    /// Whether the lane has yet to tell its state. It then attaches itself even if it is idle, because the receiver
    /// sends no update before that.
    #[inline]
    pub(super) fn must_tell_filter(&self) -> bool {
        self.filter.is_some() && !self.attachment.told_filter
    }

    /// Appends the state to `batch`, unless the receiver has it. The lane must have sent its `Attach`.
    pub(super) fn push_filter_notice(&mut self, batch: &mut FrameBatch) {
        let Some(state) = self.filter.filter(|_| !self.attachment.told_filter) else {
            return;
        };

        self.attachment.told_filter = true;
        if !self.lane.has_ended()
            && let Some(notice) = notice_frame(self.lane.id, Notice::Filter(state))
        {
            batch.push(notice);
        }
    }
}
