//! A queue's report for the cluster overview.

use std::{
    collections::HashMap,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use dchan_core::{JobId, internal::environment};
use parking_lot::Mutex;

use super::{
    home::Home,
    store::{Insertion, JobInfo, State, StoreError},
};
use crate::overview::report::{FailedJob, FailedReport, QueueReport, SeenQueue};

/// The maximum number of jobs that are scanned for failure reasons.
const MAX_SCANNED_JOBS: usize = 10_000;
/// How many failure reasons are shown.
const MAX_SHOWN_REASONS: usize = 10;
/// How many jobs are shown for each reason.
const MAX_SHOWN_PER_REASON: usize = 20;
/// How many running jobs are shown.
const MAX_SHOWN_RUNNING: usize = 100;

/// The counters of a queue since it was opened, and a cache of the excerpts in the last report.
#[derive(Default)]
pub(super) struct Seen {
    pushed: AtomicU64,
    done: AtomicU64,
    /// The error of the last push, if it failed.
    refusal: Mutex<Option<LastRefusal>>,
    texts: Mutex<HashMap<u128, String>>,
}

#[derive(Clone, PartialEq)]
struct LastRefusal {
    reason: String,
    /// The size of the job, if it was refused because the disk was full.
    needed: Option<usize>,
}

impl Seen {
    /// Records the result of a push of `len` bytes.
    pub(super) fn on_pushed(&self, len: usize, pushed: &Result<Insertion, StoreError>) {
        let refusal = match pushed {
            Ok(Insertion::New) => {
                self.pushed.fetch_add(1, Relaxed);
                None
            }
            Ok(Insertion::Known(_)) => None,
            // This is a problem of the job, not of the queue.
            Err(StoreError::TooLarge { .. }) => return,
            Err(error) => {
                let needed = matches!(error, StoreError::Full { .. }).then_some(len);
                Some(LastRefusal { reason: error.to_string(), needed })
            }
        };
        let mut last = self.refusal.lock();
        if *last != refusal {
            *last = refusal;
        }
    }

    pub(super) fn on_done(&self, jobs: usize) {
        self.done.fetch_add(jobs as u64, Relaxed);
    }
}

impl Home {
    /// Returns the queue's report for the cluster overview. Without `details`, it only has counts.
    pub(crate) fn see(&self, details: bool) -> SeenQueue {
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
        report.oldest = self.store.list(State::Waiting, None, 1).first().map(age);
        report.unreadable = self.setbacks.lock().unreadable();
        // A full disk is no longer a problem once it has room, even if no further push shows that.
        let refusal = self.seen.refusal.lock().clone();
        let lasts = |last: &LastRefusal| last.needed.is_none_or(|len| !self.store.has_room(len));
        report.refusal = refusal.filter(lasts).map(|last| last.reason);
        let running = self.store.list(State::Running, None, MAX_SHOWN_RUNNING);
        report.running = running.iter().map(|job| (JobId(job.id), texts.of(job.id))).collect();
        report.failed = by_reason(self.store.last_failed(MAX_SCANNED_JOBS), &mut texts);
        let delayed = self.store.list(State::Delayed, None, MAX_SCANNED_JOBS);
        report.retried = most_frequent(&delayed);
        *self.seen.texts.lock() = texts.now;
    }

    /// Returns the excerpt of a job, or the error if the job cannot be read.
    fn text(&self, job: u128) -> String {
        self.excerpt(JobId(job)).map_or_else(|error| error.to_string(), Option::unwrap_or_default)
    }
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

/// Groups failed jobs by their reason. The most frequent reasons come first.
fn by_reason(failed: Vec<JobInfo>, texts: &mut Texts<'_>) -> Vec<FailedReport> {
    let mut reasons = HashMap::<Box<str>, Vec<JobInfo>>::new();
    let mut counts = HashMap::<Box<str>, usize>::new();
    for mut job in failed {
        let reason = job.reason.take().unwrap_or_default();
        *counts.entry(reason.clone()).or_default() += 1;
        let jobs = reasons.entry(reason).or_default();
        if jobs.len() < MAX_SHOWN_PER_REASON {
            jobs.push(job);
        }
    }
    let mut reasons: Vec<_> =
        reasons.into_iter().map(|(reason, jobs)| (counts[&reason], reason, jobs)).collect();
    reasons.sort_by(|a, b| b.0.cmp(&a.0).then_with(|| a.1.cmp(&b.1)));
    reasons.truncate(MAX_SHOWN_REASONS);
    let job = |texts: &mut Texts<'_>, job: &JobInfo| FailedJob {
        id: JobId(job.id),
        text: texts.of(job.id),
        attempts: job.attempts,
        age: age(job),
    };
    let report = |(count, reason, jobs): (usize, Box<str>, Vec<JobInfo>)| FailedReport {
        reason: reason.into(),
        count,
        jobs: jobs.iter().map(|info| job(texts, info)).collect(),
    };
    reasons.into_iter().map(report).collect()
}

/// Returns the most frequent failure reason among these jobs, and the number of jobs that have it.
fn most_frequent(jobs: &[JobInfo]) -> Option<(String, usize)> {
    let mut counts = HashMap::<&str, usize>::new();
    for reason in jobs.iter().filter_map(|job| job.reason.as_deref()) {
        *counts.entry(reason).or_default() += 1;
    }
    let most = counts.into_iter().max_by_key(|(reason, count)| (*count, *reason))?;
    Some((most.0.into(), most.1))
}

/// Returns the time since a job was pushed, in seconds.
fn age(job: &JobInfo) -> f64 {
    environment::wall_clock().duration_since(job.pushed_at).unwrap_or_default().as_secs_f64()
}
