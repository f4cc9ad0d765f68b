//! The history of a run: everything that the program and the faults did and saw, in order.

mod batch;
mod claim;
mod event;
mod outbox;
mod refresh;
mod stream;
mod subject;
mod task;
mod topic;

use std::{
    fmt,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::Instant;

pub(crate) use self::{
    batch::*, claim::*, event::*, outbox::*, refresh::*, stream::*, subject::*, task::*, topic::*,
};

/// Collects the entries of a run.
pub(crate) struct History {
    pub(crate) start: Instant,
    entries: Mutex<Vec<Entry>>,
    next_number: AtomicU64,
}

/// One line of a history.
#[derive(Debug)]
pub(crate) struct Entry {
    /// The time since the run began.
    pub(crate) at: Duration,
    /// The process that the event happened in. `None` for the simulator itself.
    pub(crate) process: Option<ProcessId>,
    pub(crate) event: Event,
}

impl History {
    pub(crate) fn new() -> Self {
        Self { start: Instant::now(), entries: Mutex::default(), next_number: AtomicU64::new(1) }
    }

    pub(crate) fn now(&self) -> Duration {
        self.start.elapsed()
    }

    /// Appends an event. The start of an operation is recorded before it, and its result after it, so that the order
    /// of the entries also holds across threads.
    pub(crate) fn record(&self, process: Option<ProcessId>, event: Event) {
        let mut entries = self.entries.lock();
        entries.push(Entry { at: self.now(), process, event });
    }

    /// Returns a number that is unique in the run.
    pub(crate) fn next_number(&self) -> u64 {
        self.next_number.fetch_add(1, Relaxed)
    }

    pub(crate) fn take(&self) -> Vec<Entry> {
        std::mem::take(&mut self.entries.lock())
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let process = self.process.map(|process| format!("{process:?}")).unwrap_or_default();
        write!(f, "{:8.3} {process:5} ", self.at.as_secs_f64())?;
        match &self.event {
            Event::Logged(line) => write!(f, "    {line}"),
            event => write!(f, "{event:?}"),
        }
    }
}
