//! A queue's report for the cluster overview.

use std::{
    collections::HashMap,
    io,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use dchan_core::JobId;
use dchan_jobs::internal::{
    FAILURES_PER_PAGE, Failure, FailurePage, Listed, MAX_SHOWN_RUNNING, ReasonCache,
};
use dchan_report::internal::{QueueReport, SeenQueue};
use parking_lot::Mutex;
use tokio::{sync::Notify, time::Instant};

use crate::{
    home::Home,
    store::{Insertion, State, Store, StoreError},
    stranded::StoreId,
};

/// The disk is reported as hanging when pushes are pending, and none has ended for this long.
const HANG_TIME: Duration = Duration::from_secs(10);

/// The counters of a queue since it was opened, and a cache of the excerpts in the last report.
pub(crate) struct Seen {
    pub(crate) store: StoreId,
    /// Notified when the queue gets a job.
    news: Arc<Notify>,
    pushed: AtomicU64,
    done: AtomicU64,
    /// The error of the last push, if it failed.
    refusal: Mutex<Option<LastRefusal>>,
    /// The number of pushes that wait for the disk, and when the first began or the last ended.
    pending: Mutex<(usize, Instant)>,
    texts: Mutex<HashMap<u128, String>>,
    reasons: ReasonCache,
    retry_reasons: ReasonCache,
}

/// Counts a push as pending until it is dropped.
pub(crate) struct PendingPush<'a>(&'a Seen);

#[derive(Clone, PartialEq)]
struct LastRefusal {
    reason: String,
    /// The size of the job, if it was refused because the disk was full.
    needed: Option<usize>,
}

impl Seen {
    /// `dir` is the directory of the queue. Blocks.
    pub(crate) fn new(dir: &Path, news: Arc<Notify>) -> Self {
        let (pushed, done, refusal, texts, reasons, retry_reasons) = Default::default();
        let pending = Mutex::new((0, Instant::now()));
        Self {
            store: StoreId::of(dir),
            news,
            pushed,
            done,
            refusal,
            pending,
            texts,
            reasons,
            retry_reasons,
        }
    }

    pub(crate) fn begin_push(&self) -> PendingPush<'_> {
        let mut pending = self.pending.lock();
        *pending = (pending.0 + 1, if pending.0 == 0 { Instant::now() } else { pending.1 });
        PendingPush(self)
    }

    /// Records the result of a push of `len` bytes.
    pub(crate) fn on_pushed(&self, len: usize, pushed: &Result<Insertion, StoreError>) {
        let refusal = match pushed {
            Ok(Insertion::New) => {
                self.pushed.fetch_add(1, Relaxed);
                self.news.notify_one();
                None
            }
            Ok(Insertion::Known(_)) => None,
            // This is a problem of the job, not of the queue.
            Err(StoreError::TooLarge { .. }) => return,
            Err(error) => {
                // Free space does not show whether a quota or a limit of the file size still applies.
                let lacks_space = |cause: &io::Error| cause.kind() == io::ErrorKind::StorageFull;
                let needed = matches!(error, StoreError::Full { cause, .. } if lacks_space(cause))
                    .then_some(len);
                Some(LastRefusal { reason: error.to_string(), needed })
            }
        };
        let mut last = self.refusal.lock();
        if *last != refusal {
            *last = refusal;
        }
    }

    pub(crate) fn on_done(&self, jobs: usize) {
        self.done.fetch_add(jobs as u64, Relaxed);
    }

    /// Returns why the queue accepts no jobs. `has_room` tells whether the disk has room for so many bytes.
    fn refusal(&self, has_room: impl Fn(usize) -> bool) -> Option<String> {
        let (pending, since) = *self.pending.lock();
        if pending > 0 && since.elapsed() >= HANG_TIME {
            return Some(format!(
                "its disk has not completed a write for {} s",
                since.elapsed().as_secs()
            ));
        }
        // A full disk is no longer a problem once it has room, even if no further push shows that.
        let last = self.refusal.lock().clone()?;
        last.needed.is_none_or(|len| !has_room(len)).then_some(last.reason)
    }
}

impl Drop for PendingPush<'_> {
    fn drop(&mut self) {
        let mut pending = self.0.pending.lock();
        *pending = (pending.0 - 1, Instant::now());
    }
}

impl Home {
    /// Returns the queue's report for the cluster overview. Without `details`, it only has counts.
    /// With them, it blocks.
    pub fn see(&self, details: bool) -> SeenQueue {
        let mut report = QueueReport {
            name: self.name.as_str().into(),
            counts: self.counts(),
            is_paused: self.is_paused(),
            ..QueueReport::default()
        };
        if details {
            self.add_details(&mut report);
        }
        let (pushed, done) = (self.seen.pushed.load(Relaxed), self.seen.done.load(Relaxed));
        SeenQueue { report, pushed, done }
    }

    fn add_details(&self, report: &mut QueueReport) {
        let mut texts =
            Texts { home: self, before: self.seen.texts.lock().clone(), now: HashMap::new() };
        report.unreadable = self.redeliveries.lock().unreadable();
        report.refusal = self.seen.refusal(|len| self.store.has_room(len));
        report.has_copies = self.settings().copies() > 0;

        let store = self.store.clone();
        self.seen
            .retry_reasons
            .add_retried(report, move |first| delayed_page(&store, first));

        let store = self.store.clone();
        let failed = self.seen.reasons.rows(
            report,
            self.store.failure_version(),
            move |first| store.failure_page(first),
            |failure| self.store.describe_failure(failure).map(Into::into),
        );
        let listed = Listed {
            oldest: self.store.longest_wait(),
            running: self.jobs(State::Running, None, MAX_SHOWN_RUNNING),
            failed,
        };
        listed.add_to(report, |job| texts.of(job.id.0));
        *self.seen.texts.lock() = texts.now;
    }

    /// Returns the excerpt of a job, or the error if the job cannot be read.
    fn text(&self, job: u128) -> String {
        self.excerpt(JobId(job))
            .map_or_else(|error| error.to_string(), Option::unwrap_or_default)
    }
}

/// Returns the reasons of the delayed jobs from the number `first` on.
fn delayed_page(store: &Store, first: u64) -> FailurePage {
    let mut page = Vec::new();
    for job in store.list(State::Delayed, first.checked_sub(1), FAILURES_PER_PAGE) {
        let reason = job.reason.as_deref().unwrap_or_default();
        page.push((Failure { at: 0, number: job.number }, reason.into()));
    }
    page
}

/// A cache of job excerpts, so that a job is only read from disk once while it is shown.
struct Texts<'a> {
    home: &'a Home,
    before: HashMap<u128, String>,
    now: HashMap<u128, String>,
}

impl Texts<'_> {
    fn of(&mut self, job: u128) -> String {
        let text = self.before.remove(&job).unwrap_or_else(|| self.home.text(job));
        self.now.insert(job, text.clone());
        text
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_quota_and_a_hanging_disk_are_reported_although_there_is_room() {
        let dir = tempfile::tempdir().unwrap();
        let seen = Seen::new(dir.path(), Arc::default());
        let is_refusing = || seen.refusal(|_| true).is_some();
        for (kind, lasts) in
            [(io::ErrorKind::StorageFull, false), (io::ErrorKind::QuotaExceeded, true)]
        {
            let full = StoreError::Full { path: "q".into(), cause: Arc::new(kind.into()) };
            seen.on_pushed(1, &Err(full));
            assert_eq!(is_refusing(), lasts, "{kind}");
        }
        seen.on_pushed(1, &Ok(Insertion::New));
        advance(HANG_TIME).await;
        let (first, _second) = (seen.begin_push(), seen.begin_push());
        assert!(!is_refusing());
        advance(HANG_TIME).await;
        assert!(is_refusing());
        drop(first);
        assert!(!is_refusing(), "the disk is only slow");
    }
}
