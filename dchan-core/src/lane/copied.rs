//! Tracks where the broadcast copies are among the messages of a lane.

use super::Volume;

/// The position of the most recent run of broadcast copies in a lane. A run is a sequence of copies without another
/// message between them.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Copied {
    /// The number of the first copy in that run.
    start: u64,
    /// The total that the lane had accepted, up to and including the last copy.
    end: Volume,
}

impl Copied {
    /// Records that the last accepted message is a copy. `accepted` is the lane's total including that message.
    pub(crate) fn on_copy(&mut self, accepted: Volume) {
        // The run begins behind the last other message, so `start` stays if this copy continues a run.
        self.start = self.end_of_others(accepted.messages.saturating_sub(1));
        self.end = accepted;
    }

    /// Returns the total that the lane had accepted, up to and including the last copy.
    pub(crate) fn end(&self) -> Volume {
        self.end
    }

    /// Returns the number that follows the last message other than a copy, in a lane that has `accepted` messages.
    pub(crate) fn end_of_others(&self, accepted: u64) -> u64 {
        if accepted > self.end.messages {
            // The newest message is no copy.
            accepted
        } else {
            // A lane that stops returns its unsent messages, so `accepted` may have fallen below the start of the run.
            self.start.min(accepted)
        }
    }
}
