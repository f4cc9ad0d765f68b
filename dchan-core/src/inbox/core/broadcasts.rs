//! Passes what the lanes say about their broadcasts on to [`MissedBroadcasts`], and wakes the receiver for a gap.

use super::{Core, InLane, State};
use crate::{
    inbox::{MissedBroadcasts, Source, StreamEnd},
    lane::AccountId,
    wire::NextBroadcast,
};

impl InLane {
    /// Whether the lane has the last messages before a gap, or may get them with its next connection.
    fn may_be_ending(&self) -> bool {
        let is_remote = matches!(self.source, Source::Remote { .. });
        self.ended || self.stream_end.is_lost || (is_remote && !self.inbound.has_connection())
    }
}

impl Core {
    /// Handles the next broadcast that a lane can have. The receiver has taken its earlier copies.
    pub(crate) fn on_next_broadcast(
        &mut self,
        account: AccountId,
        stream: u64,
        next: NextBroadcast,
    ) {
        if let Some(lane) = self.lanes.get(&account) {
            let stream = (lane.source.node(), stream);
            self.track_broadcasts(|missed| missed.on_told(account, stream, next));
        }
    }

    /// Records that a lane ends because the receiver is missing from its sender's view, so that another may follow.
    pub(crate) fn expect_new_lane(&mut self, account: AccountId) {
        // A receiver that closes has left the view itself.
        if self.state == State::Open
            && let Some(lane) = self.lanes.get_mut(&account)
        {
            lane.stream_end = StreamEnd { is_lost: true, may_resume: true };
        }
    }

    /// Records that the view has the receiver again, after it had lost it.
    pub(crate) fn on_listed_again(&mut self) {
        self.track_broadcasts(MissedBroadcasts::on_listed_again);
    }

    /// Records the end of a lane whose messages are all taken, and which was removed.
    pub(super) fn end_broadcasts(&mut self, account: AccountId, end: StreamEnd) {
        self.track_broadcasts(|missed| missed.on_lane_removed(account, end));
    }

    fn track_broadcasts(&mut self, track: impl FnOnce(&MissedBroadcasts)) {
        if !self.is_worker
            && let Some(inbox) = self.inbox.upgrade()
        {
            track(&inbox.missed);
            if inbox.missed.is_returning() && !self.lanes.values().any(InLane::may_be_ending) {
                inbox.missed.on_caught_up();
            }

            if inbox.missed.has_gap() {
                self.wake();
            }
        }
    }
}
