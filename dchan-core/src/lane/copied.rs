use super::Volume;

/// Where the last copies of broadcasts are among the messages of a lane.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Copied {
    /// The number of the first copy after the last other message.
    start: u64,
    /// How much the lane had accepted with the last copy.
    end: Volume,
}

impl Copied {
    /// Records that the last message is a copy. `accepted`: how much the lane has accepted with it.
    pub(crate) fn on_copy(&mut self, accepted: Volume) {
        self.start = self.end_of_others(accepted.messages.saturating_sub(1));
        self.end = accepted;
    }

    /// How much the lane had accepted with the last copy.
    pub(crate) fn end(&self) -> Volume {
        self.end
    }

    /// The number of the message after the last one that is no copy, in a lane with so many messages.
    pub(crate) fn end_of_others(&self, accepted: u64) -> u64 {
        if accepted > self.end.messages { accepted } else { self.start.min(accepted) }
    }
}
