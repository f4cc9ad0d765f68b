//! Shows on the terminal how many messages or jobs a command has handled, and at what rate.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use dchan::overview::units::{short, time};
use dchan_core::internal::counted;
use dchan_jobs::internal::Scan;
use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use crate::{input::Source, status_line::StatusLine, stderr, terminal};

/// How often the line is updated.
const UPDATE_INTERVAL: Duration = Duration::from_millis(250);
/// The number of updates over which rates are averaged, which makes 10 s.
const RATE_SAMPLES: usize = 40;
/// The number of characters between the brackets of the bar.
const BAR_WIDTH: usize = 20;

/// Counts messages, and shows the count in a line on stderr if that is a terminal. Dropping this clears the line.
#[derive(Debug)]
pub(crate) struct Progress {
    counts: Arc<Counts>,
    /// `None` if no line is shown.
    shown: Option<Shown>,
}

/// The line, and the task that updates it.
#[derive(Debug)]
struct Shown {
    /// `None` once the line is cleared for good. An aborted task may still finish an update, which must not show it again.
    line: Arc<Mutex<Option<StatusLine>>>,
    _updates: AbortOnDropHandle<()>,
}

/// How many messages there were.
#[derive(Debug, Default)]
pub(crate) struct Counts {
    messages: AtomicU64,
    bytes: AtomicU64,
    /// The number of messages at which the bar is full. It is 0 if that is unknown, and then there is no bar.
    total_messages: AtomicU64,
}

/// What is counted: a noun in the singular, and the words that follow it.
#[derive(Clone, Copy, Debug)]
struct Unit(&'static str, &'static str);

const MESSAGES: Unit = Unit("message", "");

/// Computes the text of the line from samples of the counts.
#[derive(Debug)]
struct Meter {
    unit: Unit,
    /// How many bytes there are in all, if that is known.
    total_bytes: Option<u64>,
    /// The last [`RATE_SAMPLES`] samples, oldest first.
    recent: VecDeque<Sample>,
}

#[derive(Clone, Copy, Debug)]
struct Sample {
    at: Instant,
    messages: u64,
    bytes: u64,
}

impl Progress {
    /// Shows the count from now on, if stderr is a terminal. `may_show` must be `false` if other output could go to that
    /// terminal.
    pub(crate) fn new(may_show: bool) -> Self {
        if !may_show {
            return Self::hidden();
        }
        Self::hidden().shown_in(MESSAGES, StatusLine::Inline { is_shown: false }, None)
    }

    /// Shows how much of the input is sent, and how long the rest takes, unless messages are typed on the terminal.
    pub(crate) fn of_input(source: &Source) -> Self {
        if source.is_typed() {
            return Self::hidden();
        }
        Self::hidden().shown_in(MESSAGES, StatusLine::Inline { is_shown: false }, source.size())
    }

    /// Shows how many jobs are done, below what their commands write.
    #[cfg(unix)]
    pub(crate) fn of_jobs() -> Self {
        if !std::io::IsTerminal::is_terminal(&std::io::stdout()) {
            return Self::hidden();
        }
        Self::hidden().shown_in(Unit("job", " done"), StatusLine::Last { shown: None }, None)
    }

    /// Shows a bar for the jobs of a backup.
    pub(crate) fn of_backup() -> Self {
        Self::hidden().shown_in(Unit("job", ""), StatusLine::Inline { is_shown: false }, None)
    }

    /// Shows a bar for the members of a batch. Those that are `finished` already do not count towards the rate.
    pub(crate) fn of_batch(finished: u64, total: u64) -> Self {
        let progress = Self::hidden();
        progress.set(finished, total);
        progress.shown_in(Unit("job", " finished"), StatusLine::Inline { is_shown: false }, None)
    }

    /// Shows a bar for the jobs that a scan has looked at.
    pub(crate) fn of_scan(scan: &Scan<'_>) -> Self {
        let progress = Self::hidden();
        progress.follow(scan);
        progress.shown_in(Unit("job", " scanned"), StatusLine::Inline { is_shown: false }, None)
    }

    /// Counts without showing a line.
    pub(crate) fn hidden() -> Self {
        Self { counts: Arc::default(), shown: None }
    }

    /// Starts the task that updates `line`, if stderr can show such a line.
    fn shown_in(mut self, unit: Unit, line: StatusLine, total_bytes: Option<u64>) -> Self {
        if !terminal::understands_escapes(std::io::stderr()) {
            return self;
        }

        let line = Arc::new(Mutex::new(Some(line)));
        let meter = Meter { unit, total_bytes, recent: VecDeque::new() };
        let updates = tokio::spawn(show(self.counts.clone(), line.clone(), meter));
        self.shown = Some(Shown { line, _updates: AbortOnDropHandle::new(updates) });
        self
    }

    /// Sets the number of messages so far, and the number at which the bar is full.
    pub(crate) fn set(&self, messages: u64, total_messages: u64) {
        self.counts.messages.store(messages, Ordering::Relaxed);
        self.counts.total_messages.store(total_messages, Ordering::Relaxed);
    }

    /// Takes over the numbers of a scan.
    pub(crate) fn follow(&self, scan: &Scan<'_>) {
        self.set(scan.progress().scanned as u64, scan.progress().total as u64);
    }

    /// Counts messages, and their bytes.
    pub(crate) fn add(&self, messages: u64, bytes: u64) {
        self.counts.add(messages, bytes);
    }

    /// Returns the counts, for tasks that may outlive this `Progress`.
    #[cfg(unix)]
    pub(crate) fn counts(&self) -> Arc<Counts> {
        self.counts.clone()
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        let Some(shown) = self.shown.take() else {
            return;
        };
        let line = shown.line.lock().take();
        drop(shown);

        if let Some(mut line) = line {
            line.clear();
            // The process may end right after this, and must not leave the line on the terminal.
            stderr::flush();
        }
    }
}

impl Counts {
    pub(crate) fn add(&self, messages: u64, bytes: u64) {
        self.messages.fetch_add(messages, Ordering::Relaxed);
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }
}

/// Updates the line for ever.
async fn show(counts: Arc<Counts>, line: Arc<Mutex<Option<StatusLine>>>, mut meter: Meter) {
    let mut ticks = tokio::time::interval(UPDATE_INTERVAL);
    loop {
        ticks.tick().await;

        let messages = counts.messages.load(Ordering::Relaxed);
        let bytes = counts.bytes.load(Ordering::Relaxed);
        let total_messages = counts.total_messages.load(Ordering::Relaxed);

        let mut text = bar(messages, total_messages).unwrap_or_default();
        text += &meter.update(Sample { at: Instant::now(), messages, bytes });
        if let Some(line) = &mut *line.lock() {
            line.show(&text);
        }
    }
}

/// Draws the bar and its percentage. Returns `None` if `total` is 0.
pub(crate) fn bar(done: u64, total: u64) -> Option<String> {
    let percent = done.saturating_mul(100).checked_div(total)?.min(100);
    let filled = "#".repeat(percent as usize * BAR_WIDTH / 100);
    Some(format!("[{filled:<BAR_WIDTH$}] {percent:3}%  "))
}

impl Meter {
    /// Adds a sample, and returns the text for it.
    fn update(&mut self, now: Sample) -> String {
        self.recent.push_back(now);
        if self.recent.len() > RATE_SAMPLES {
            self.recent.pop_front();
        }

        // The first sample is also the oldest. The lower bound on the time makes its rates 0 instead of NaN.
        let oldest = self.recent[0];
        let seconds = (now.at - oldest.at).as_secs_f64().max(1e-9);
        let message_rate = now.messages.saturating_sub(oldest.messages) as f64 / seconds;
        let byte_rate = (now.bytes - oldest.bytes) as f64 / seconds;

        let Unit(noun, suffix) = self.unit;
        let mut text =
            format!("{}{suffix}, {}/s", counted(now.messages, noun), short(message_rate));
        if now.bytes > 0 {
            text += &format!(", {:.1} MB/s", byte_rate / 1e6);
        }
        if let Some(total_bytes) = self.total_bytes
            && byte_rate > 0.0
        {
            let seconds_left = total_bytes.saturating_sub(now.bytes) as f64 / byte_rate;
            text += &format!(", {} left", time(seconds_left));
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_left_follows_from_the_rate_of_the_last_seconds() {
        let start = Instant::now();
        let mut display =
            Meter { unit: MESSAGES, total_bytes: Some(40_000_000), recent: VecDeque::new() };
        let mut at = |seconds: u64, messages| {
            let at = start + Duration::from_secs(seconds);
            display.update(Sample { at, messages, bytes: messages * 1000 })
        };
        assert_eq!(at(0, 0), "0 messages, 0/s");
        assert_eq!(at(2, 8000), "8000 messages, 4k/s, 4.0 MB/s, 8 s left");
        assert_eq!(at(4, 10_000), "10000 messages, 2.5k/s, 2.5 MB/s, 12 s left");
        // What was long ago does not count.
        let last = (5..100).map(|second| at(second, 10_000 + second * 100)).last();
        assert_eq!(last.unwrap(), "19900 messages, 100/s, 0.1 MB/s, 3 min left");
    }

    #[test]
    fn jobs_have_no_size() {
        let mut display =
            Meter { unit: Unit("job", " done"), total_bytes: None, recent: VecDeque::new() };
        let start = Instant::now();
        display.update(Sample { at: start, messages: 0, bytes: 0 });
        let mut later = |seconds, messages| {
            let at = start + Duration::from_secs(seconds);
            display.update(Sample { at, messages, bytes: 0 })
        };
        assert_eq!([later(2, 1), later(4, 2)], ["1 job done, 0.5/s", "2 jobs done, 0.5/s"]);
    }
}
