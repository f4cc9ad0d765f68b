use std::time::Duration;

use tokio::time::Instant;

use crate::{Msg, Point};

/// Makes messages until the time is up: a few at least.
pub(super) struct Source {
    size: usize,
    next: u64,
    first: u64,
    began: Instant,
    lasts: Duration,
}

impl Source {
    pub(super) fn new(point: &Point) -> Self {
        Self::numbered(point, 0)
    }

    /// Whose first message has that number.
    pub(super) fn numbered(point: &Point, first: u64) -> Self {
        let lasts = Duration::from_secs_f64(point.secs);
        Self { size: point.size, next: first, first, began: Instant::now(), lasts }
    }

    /// What ends a run of the messages that it has made.
    pub(super) fn end(&self) -> Msg {
        Msg::end(self.next - self.first)
    }
}

impl Iterator for Source {
    type Item = Msg;

    #[inline]
    fn next(&mut self) -> Option<Msg> {
        let id = self.next;
        // A look at the clock takes as long as a message does.
        if id.is_multiple_of(32) && id > self.first && self.began.elapsed() >= self.lasts {
            return None;
        }
        self.next += 1;

        // The body is filled and not copied. On some processors, a copy is many times slower for some pairs of addresses,
        // which would burden a contender by chance.
        Some(Msg { id, body: vec![b'x'; self.size] })
    }
}
