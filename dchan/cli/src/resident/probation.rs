//! Decides whether a resident command gets jobs or calls.
//!
//! A process must first run for some time, its *probation*, or answer for a task. The command is then *up*, and stays so
//! through restarts, until a process ends without any answer.

use std::time::Duration;

use dchan_report::internal::CommandReport;
use tokio::sync::watch;

use super::Origin;

/// The probation of the first process.
const FIRST_PROBATION: Duration = Duration::from_secs(1);
/// The range of the probation after a failed start.
const MIN_PROBATION: Duration = Duration::from_secs(2);
const MAX_PROBATION: Duration = Duration::from_secs(60);

/// Tells the worker or server, the probes and the overview whether the command is up.
#[derive(Debug)]
pub(super) struct Probation {
    is_up: watch::Sender<bool>,
    time: Duration,
    report: CommandReport,
}

impl Probation {
    /// Begins with a command that is not up.
    pub(super) fn new(origin: &Origin) -> Self {
        let (Origin::Channel(name) | Origin::Service(name) | Origin::Streams(name)) = origin;
        let report = CommandReport {
            name: name.as_str().into(),
            is_service: origin.is_service(),
            ..CommandReport::default()
        };

        CommandReport::set_current(Some(report.clone()));
        Self { is_up: watch::Sender::new(false), time: FIRST_PROBATION, report }
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<bool> {
        self.is_up.subscribe()
    }

    pub(super) fn is_up(&self) -> bool {
        *self.is_up.borrow()
    }

    /// How long a process must run until the command is up.
    pub(super) fn time(&self) -> Duration {
        self.time
    }

    /// Notes that a process has run for long enough.
    pub(super) fn pass(&mut self) {
        if !self.is_up() {
            CommandReport::set_current(None);
            self.is_up.send_replace(true);
        }
    }

    /// Notes that a process has answered, which shows that the command works.
    pub(super) fn acquit(&mut self) {
        self.report.failed_starts = 0;
        self.time = FIRST_PROBATION;
        self.pass();
    }

    /// Notes a failed start, which had lasted for `start_time`. Later processes must outlive that, because an import can
    /// fail after seconds.
    pub(super) fn fail(&mut self, reason: String, start_time: Duration) {
        let needed = start_time.saturating_mul(2).clamp(MIN_PROBATION, MAX_PROBATION);
        self.time = self.time.max(needed);
        self.report.failed_starts = self.report.failed_starts.saturating_add(1);
        self.report.last_failure = reason;

        CommandReport::set_current(Some(self.report.clone()));
        self.is_up.send_replace(false);
    }
}
