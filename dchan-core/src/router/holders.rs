//! Counts the senders that hold a router, so that the node can retire it after the last one. Touches nothing else.

/// The senders of a router, and whether its retirement has begun.
#[derive(Default)]
pub(super) struct Holders {
    count: usize,
    /// A task waits until all messages are settled. It then removes the router if no sender holds it.
    is_retiring: bool,
    /// The last sender was released, and the node has yet to announce that to receivers without a lane.
    is_unannounced: bool,
}

impl Holders {
    pub(super) fn add(&mut self) {
        self.count += 1;
    }

    pub(super) fn count(&self) -> usize {
        self.count
    }

    /// Removes a sender. Returns whether that begins the retirement.
    pub(super) fn remove(&mut self) -> bool {
        self.count -= 1;
        self.is_unannounced = self.count == 0;

        let starts_retiring = self.count == 0 && !self.is_retiring;
        if starts_retiring {
            self.is_retiring = true;
        }
        starts_retiring
    }

    /// Returns `true` once after the removal of the last sender.
    pub(super) fn take_unannounced(&mut self) -> bool {
        std::mem::take(&mut self.is_unannounced)
    }

    /// Calls the retirement off if there is a sender again. Returns whether it goes on.
    pub(super) fn confirm_retirement(&mut self) -> bool {
        self.is_retiring = self.count == 0;
        self.is_retiring
    }
}
