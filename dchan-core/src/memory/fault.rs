//! The random faults of the in-memory network: delays, and connections that break.

use std::{ops::Range, time::Duration};

/// The random faults of a [`MemoryNetwork`](super::MemoryNetwork), derived from the network's seed. The default has no
/// faults.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Faults {
    /// The range of the random latency of each frame and each connection attempt.
    ///
    /// Frames of one lane stay in order. An empty range means a fixed latency equal to its start.
    pub delay: Range<Duration>,
    /// The average number of frames after which a connection breaks and loses its frames in flight. 0 disables this
    /// fault.
    pub cut_every: u64,
}

impl Faults {
    /// Draws the delay of one frame or dial.
    pub(super) fn draw_delay(&self, rng: &mut fastrand::Rng) -> Duration {
        let span = self.delay.end.saturating_sub(self.delay.start);
        let nanos = u64::try_from(span.as_nanos()).unwrap_or(u64::MAX);
        if nanos == 0 {
            return self.delay.start;
        }
        self.delay.start + Duration::from_nanos(rng.u64(..nanos))
    }

    /// Draws whether the connection is cut at this frame.
    pub(super) fn draw_cut(&self, rng: &mut fastrand::Rng) -> bool {
        self.cut_every > 0 && rng.u64(..self.cut_every) == 0
    }
}
