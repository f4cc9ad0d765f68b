//! Rate limiting for log lines that peers can trigger, and error formatting for those lines.

use std::{
    collections::BTreeMap,
    error::Error,
    fmt::{self, Write},
    mem,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::{
    base::secrets::without_quoted_value,
    text::{TextForm, escape, shortened},
};

/// The target of the lines about a worker's failures. `dchan work` turns it off, because it has lines of its own.
pub(crate) const WORKER_TARGET: &str = "dchan::worker";

/// A rate limiter for log lines that peers, unknown hosts or unstable connections can trigger.
///
/// It allows a fixed number of lines of each kind per interval. Suppressed lines are counted, and the next permitted
/// line of that kind reports the count.
///
/// ```
/// # let (peer, error) = ("10.0.0.1:9", "noise");
/// let limit = dchan_core::LogLimit::default();
/// if let Some(held) = limit.pass("handshake") {
///     tracing::warn!(peer, error, suppressed = held.lines(), "no handshake");
/// }
/// ```
///
/// Kinds are constants in the code and never come from a peer, so their number is bounded.
#[derive(Debug)]
pub struct LogLimit {
    lines: u32,
    interval: Duration,
    kinds: Mutex<BTreeMap<&'static str, KindCounts>>,
}

/// Permission to write a log line, with the number of lines that were suppressed before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Held {
    lines: u64,
}

/// The counts of one kind of log line.
#[derive(Debug)]
struct KindCounts {
    /// When the current interval began.
    since: Instant,
    /// The number of lines that were permitted in the current interval.
    written: u32,
    /// The number of suppressed lines that have not been reported yet, from any interval.
    suppressed: u64,
}

impl Default for LogLimit {
    /// Creates a limiter that allows 5 lines of each kind per minute.
    fn default() -> Self {
        Self::new(5, Duration::from_secs(60))
    }
}

impl LogLimit {
    /// Creates a limiter that allows `lines` lines of each kind per `interval`. The interval starts with its first
    /// line.
    pub const fn new(lines: u32, interval: Duration) -> Self {
        Self { lines, interval, kinds: Mutex::new(BTreeMap::new()) }
    }

    /// Returns `Some` if a line of this kind may be written now. Otherwise counts the line as suppressed and returns
    /// `None`.
    pub fn pass(&self, kind: &'static str) -> Option<Held> {
        let now = Instant::now();
        let mut kinds = self.kinds.lock();
        let initial = KindCounts { since: now, written: 0, suppressed: 0 };
        let counts = kinds.entry(kind).or_insert(initial);

        if now.duration_since(counts.since) >= self.interval {
            counts.since = now;
            counts.written = 0;
        }

        if counts.written >= self.lines {
            counts.suppressed += 1;
            return None;
        }

        counts.written += 1;
        let suppressed = mem::take(&mut counts.suppressed);
        Some(Held { lines: suppressed })
    }

    /// Returns and resets the counts of suppressed lines for each kind whose interval has ended.
    ///
    /// Call this periodically to log the end of a flood even if no further line follows.
    pub fn overdue(&self) -> Vec<(&'static str, u64)> {
        let now = Instant::now();
        self.take_suppressed_if(|counts| now.duration_since(counts.since) >= self.interval)
    }

    /// Like [`overdue`](Self::overdue), but also for intervals that have not ended. Call this before the process exits.
    pub fn take_suppressed(&self) -> Vec<(&'static str, u64)> {
        self.take_suppressed_if(|_| true)
    }

    /// Returns and resets the count of suppressed lines for each kind that has any, and for which `is_due` holds.
    fn take_suppressed_if(&self, is_due: impl Fn(&KindCounts) -> bool) -> Vec<(&'static str, u64)> {
        let mut kinds = self.kinds.lock();

        let mut taken = Vec::new();
        for (kind, counts) in kinds.iter_mut() {
            if counts.suppressed > 0 && is_due(counts) {
                let suppressed = mem::take(&mut counts.suppressed);
                taken.push((*kind, suppressed));
            }
        }
        taken
    }

    /// Whether there are suppressed lines that were not reported yet.
    pub(crate) fn has_suppressed(&self) -> bool {
        self.kinds.lock().values().any(|counts| counts.suppressed > 0)
    }
}

impl Held {
    /// Returns the number of suppressed lines of this kind that have not been reported yet.
    ///
    /// The result is `None` instead of 0, so that the field is omitted from the log line.
    pub fn lines(self) -> Option<u64> {
        (self.lines > 0).then_some(self.lines)
    }
}

/// Displays an error and its sources in one line of limited length, with control characters escaped: parts of it may
/// come from a peer. A value that serde has quoted is left out.
pub(crate) struct ErrorChain<'a>(pub(crate) &'a (dyn Error + 'a));

impl ErrorChain<'_> {
    const MAX_CHARS: usize = 500;
}

impl fmt::Display for ErrorChain<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = self.0.to_string();
        let mut source = self.0.source();
        while let Some(error) = source {
            write!(text, ": {error}")?;
            source = error.source();
        }

        let text = shortened(&without_quoted_value(&text), Self::MAX_CHARS);
        f.write_str(&escape(&text, TextForm::Line))
    }
}

/// Clamps the value of the setting `name` to `range`, and logs a warning if the value was out of range.
pub(crate) fn clamp_setting<T: Copy + Ord + std::fmt::Debug>(
    name: &str,
    value: T,
    range: std::ops::RangeInclusive<T>,
) -> T {
    let used = value.clamp(*range.start(), *range.end());
    if used != value {
        tracing::warn!("`{name}` is {value:?}, which is out of range: {used:?} is used instead");
    }
    used
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ErrorKind, TransportError};

    #[test]
    fn an_error_is_told_as_a_whole_and_in_one_line() {
        let at = "a:1".parse().unwrap();
        let error = TransportError::new(ErrorKind::Refused, "dial", &at);
        let error = error.because(std::io::Error::other("no\n2026 ERROR \u{1b}[2J"));
        let said = ErrorChain(&error).to_string();
        assert_eq!(said, "dial a:1: refused: no\\n2026 ERROR \\u{1b}[2J");
        let long = TransportError::new(ErrorKind::Broken, "dial", &at).because("x".repeat(10_000));
        let said = ErrorChain(&long).to_string();
        assert_eq!(said.strip_suffix('…').unwrap().len(), ErrorChain::MAX_CHARS);
    }

    const MINUTE: Duration = Duration::from_secs(60);

    #[tokio::test(start_paused = true)]
    async fn a_flood_leaves_few_lines_and_a_number() {
        let limit = LogLimit::new(3, MINUTE);
        let written = (0..1000).filter_map(|_| limit.pass("a")).collect::<Vec<_>>();
        assert_eq!(written, [Held { lines: 0 }; 3]);
        assert_eq!(written[0].lines(), None);
        assert!(limit.pass("b").is_some(), "kinds do not share");
        assert_eq!(limit.overdue(), [], "the interval is not over");
        tokio::time::advance(MINUTE).await;
        assert_eq!(limit.pass("a").and_then(Held::lines), Some(997));
        assert_eq!(limit.pass("a"), Some(Held { lines: 0 }), "told once");
    }

    #[tokio::test(start_paused = true)]
    async fn the_end_of_a_flood_is_told_once() {
        let limit = LogLimit::new(1, MINUTE);
        assert_eq!((0..8).filter_map(|_| limit.pass("a")).count(), 1);
        tokio::time::advance(MINUTE).await;
        assert_eq!(limit.overdue(), [("a", 7)]);
        assert_eq!(limit.overdue(), []);
        assert_eq!(limit.pass("a"), Some(Held { lines: 0 }));
    }
}
