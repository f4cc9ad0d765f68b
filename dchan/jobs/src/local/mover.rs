//! Moves the jobs of one local queue (rule `move-pages`).
//!
//! Each page of jobs takes these steps in this order, and a crash may come between any two:
//!
//! 1. The founders commit the jobs, with a receipt for each, by which they recognise a repeat.
//! 2. The mover fsyncs its [`Progress`].
//! 3. The founders let the receipts expire.

use std::{collections::HashSet, io, sync::Arc, time::Duration};

use dchan_core::{
    JobId, LogLimit,
    internal::{environment, fs, quoted, retry::RetryPolicy},
};
use dchan_report::internal::{MoveReport, Obstacle};
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use super::{
    directory::LocalDir,
    progress::Progress,
    queue::{LocalQueue, OpenSegment},
    transfer::{Fate, Outgoing, Transfer},
};
use crate::{
    QueueStatus,
    client::ClientError,
    entry::{Background, Origin, Settings, millis},
    info::exported::ExportedJob,
    node::replicated::Replicated,
    options::retry::Retries,
};

/// The limits for the jobs that are read and sent together.
const MAX_PAGE_JOBS: usize = 1000;
const MAX_PAGE_BYTES: usize = 1 << 20;
/// The delay after an error.
pub(super) const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long errors must last before they are logged. At the start of a cluster, some founders are always late.
const WARNING_DELAY: Duration = Duration::from_secs(10);
/// How often a mover that has nothing left to send looks whether a pause has ended, or the directory is gone.
const WATCH_PERIOD: Duration = Duration::from_secs(2);
/// How long a receipt outlasts the move of its job. Another node may have the same job, after a failover of its push.
const RECEIPT_RETENTION: Duration = Duration::from_secs(600);
/// The same for a queue with copies. A node that is down may have taken its jobs over.
const RECEIPT_RETENTION_WITH_COPIES: Duration = Duration::from_hours(7 * 24);

/// The task for one directory. It ends when the directory is gone, or when the node stops.
pub(super) struct Mover {
    replicated: Arc<Replicated>,
    dir: LocalDir,
    report: MoveReport,
    /// Since when each step has failed.
    failing_since: Option<Instant>,
    /// Whether the present obstacle is logged.
    has_warned: bool,
    log: LogLimit,
}

/// A move that has begun.
struct Move {
    queue: Arc<LocalQueue>,
    /// What the file has, or is about to get.
    progress: Progress,
    /// The number of the queue's entries that have arrived or were refused.
    settled: usize,
    /// Why the first job was refused.
    refusal: Option<String>,
    /// What the jobs carry, because their new queue has other settings.
    retries: Retries,
}

/// What comes next in a local queue.
enum Page {
    Jobs(Vec<Outgoing>),
    /// A job whose record was damaged after the queue was opened.
    Unreadable {
        number: u64,
        id: JobId,
        error: io::Error,
    },
}

/// Why a step has not ended.
#[derive(Debug, thiserror::Error)]
enum StepError {
    #[error(transparent)]
    Founders(#[from] ClientError),
    #[error("cannot read or write its files: {0}")]
    Disk(#[from] io::Error),
    #[error("the node stops")]
    Stopping,
}

/// The node stops.
struct Stopping;

impl Mover {
    /// Begins to report the directory.
    pub(super) fn new(replicated: Arc<Replicated>, dir: LocalDir) -> Self {
        let report = MoveReport {
            queue: dir.name.as_str().into(),
            dir: dir.path.display().to_string(),
            ..MoveReport::default()
        };
        let this = Self {
            replicated,
            dir,
            report,
            failing_since: None,
            has_warned: false,
            log: LogLimit::default(),
        };
        this.publish();
        this
    }

    pub(super) async fn run(mut self) {
        match self.move_or_watch().await {
            Ok(()) => self.replicated.moves.forget(&self.report.dir),
            // A process that runs only for a moment is never seen in `dchan top`.
            Err(Stopping)
                if !self.has_warned && self.report.left != Some(0) && !self.dir.has_copies =>
            {
                warn!(queue = %self.dir.name, dir = %quoted(self.dir.path.display()), jobs = self.report.left, "jobs of a local queue stay on this disk: run a node with this data directory until they have moved");
            }
            Err(Stopping) => {}
        }
    }

    async fn move_or_watch(&mut self) -> Result<(), Stopping> {
        let queue = loop {
            let opened = self.open().await;
            if let Some(queue) = self.check(opened).await? {
                break queue;
            }
        };

        let obstacle = if let Some(damage) = queue.damage() {
            let obstacle = Obstacle::Damaged(damage.into());
            drop(queue);
            obstacle
        } else if self.dir.has_copies {
            let jobs = queue.entries().len();
            drop(queue);
            if jobs == 0 {
                return Ok(());
            }
            self.report.left = Some(jobs as u64);
            Obstacle::Copies
        } else {
            match self.move_jobs(queue).await? {
                Some(refusal) => Obstacle::Refused(refusal),
                None => return self.clean_up().await,
            }
        };

        self.warn_of(&obstacle);
        self.report.obstacle = Some(obstacle);
        self.publish();
        self.wait_until_removed().await
    }

    async fn open(&self) -> Result<LocalQueue, StepError> {
        let _turn = self.unless_stopping(self.replicated.moves.turn.lock()).await?;
        let dir = self.dir.clone();
        on_disk(move || LocalQueue::open(dir)).await
    }

    // ---- moving ----

    /// Moves all jobs that the founders take. Returns why they have refused the first of the others.
    async fn move_jobs(&mut self, queue: LocalQueue) -> Result<Option<String>, Stopping> {
        let jobs = queue.entries().len();
        self.report.left = Some(jobs as u64);
        self.publish();

        let queue = Arc::new(queue);
        let mut state = loop {
            let begun = self.begin(&queue).await;
            if let Some(state) = self.check(begun).await? {
                break state;
            }
        };

        while state.settled < jobs || !state.progress.receipts.is_empty() {
            let stepped = self.step(&mut state).await;
            self.check(stepped).await?;
        }

        let moved = jobs as u64 - self.report.left.unwrap_or_default();
        info!(queue = %self.dir.name, jobs = moved, "the jobs of a local queue have moved");
        Ok(state.refusal)
    }

    /// Creates the queue if there is none, and passes the pause on.
    async fn begin(&mut self, queue: &Arc<LocalQueue>) -> Result<Move, StepError> {
        let policy = queue.policy();

        // The founders fill in what a queue has not set, which would change one that has the defaults. A new queue gets
        // all of the policy, so that a local queue from another node cannot change that.
        let mut settings = Settings::default();
        if self.status().await?.is_none() {
            settings.attempts = Some(policy.attempts);
            settings.backoff = Some((policy.backoff.first, policy.backoff.longest));
        }
        let adopting = self.replicated.client().adopt(&self.dir.name, settings, queue.pause);
        self.unless_stopping(adopting).await??;

        let status = self.status().await?;
        self.report.has_paused =
            queue.pause.is_some() && status.as_ref().is_some_and(|status| status.is_paused);

        let mut progress = queue.progress.clone();
        let unmoved = queue.clone();
        progress.receipts.extend(on_disk(move || earlier_receipts(&unmoved)).await?);

        let retries = own_retries(&policy, status.as_ref());
        Ok(Move { queue: queue.clone(), progress, settled: 0, refusal: None, retries })
    }

    /// Moves one page.
    async fn step(&mut self, state: &mut Move) -> Result<(), StepError> {
        let replicated = self.replicated.clone();
        let _turn = self.unless_stopping(replicated.moves.turn.lock()).await?;

        // What has arrived before an error is written down too, so that an export leaves it out.
        let settled_before = state.settled;
        let sent = self.send_page(state).await;
        if state.settled > settled_before || !state.progress.receipts.is_empty() {
            self.commit(state).await?;
        }
        sent
    }

    async fn send_page(&mut self, state: &mut Move) -> Result<(), StepError> {
        let queue = state.queue.clone();
        let first = state.settled;
        let retries = state.retries.clone();
        let jobs = match on_disk(move || read_page(&queue, first, &retries)).await? {
            Page::Jobs(jobs) => jobs,
            Page::Unreadable { number, id, error } => {
                state.on_refused(number, id, &error.to_string());
                return Ok(());
            }
        };

        let transfer =
            Transfer { client: self.replicated.client(), queue: &self.dir.name, log: &self.log };
        let mut fates = Vec::new();
        let sent = self.unless_stopping(transfer.send(&jobs, &mut fates)).await;

        for (outgoing, fate) in jobs.iter().zip(fates) {
            match fate {
                Fate::Arrived => {
                    state.settled += 1;
                    state.progress.on_arrived(outgoing.number, outgoing.origin);
                    self.report.left = self.report.left.map(|left| left - 1);
                }
                Fate::Refused(reason) => {
                    state.on_refused(outgoing.number, outgoing.job.id, &reason)
                }
            }
        }
        Ok(sent??)
    }

    /// Writes down which jobs have moved, and only then releases their receipts.
    async fn commit(&self, state: &mut Move) -> Result<(), StepError> {
        let progress = state.progress.clone();
        let path = self.dir.path.clone();
        on_disk(move || progress.write(&path)).await?;

        let has_copies = state.queue.settings.copies.is_some_and(|copies| copies > 0);
        let retention = if has_copies {
            RECEIPT_RETENTION_WITH_COPIES
        } else {
            RECEIPT_RETENTION
        };
        for receipts in state.progress.receipts.chunks(MAX_PAGE_JOBS) {
            let releasing = self.replicated.client().release(
                &self.dir.name,
                receipts.to_vec(),
                millis(retention),
            );
            self.unless_stopping(releasing).await??;
        }
        state.progress.receipts.clear();
        Ok(())
    }

    /// Returns the status of the queue into which the jobs move, if it exists.
    async fn status(&self) -> Result<Option<QueueStatus>, StepError> {
        let client = self.replicated.client();
        if !self.unless_stopping(client.is_in_use()).await?? {
            return Ok(None);
        }
        Ok(self.unless_stopping(client.status(&self.dir.name)).await??)
    }

    // ---- ending ----

    /// Removes the directory once its pause has ended. Until then, it tells each later process whose pause that is.
    async fn clean_up(&mut self) -> Result<(), Stopping> {
        while self.report.has_paused {
            self.publish();
            self.pause(WATCH_PERIOD).await?;

            // Founders that do not answer are a problem of their own, and no obstacle to a move that is over.
            if let Ok(status) = self.status().await {
                self.report.has_paused = status.is_some_and(|status| status.is_paused);
            }
        }

        loop {
            let dir = self.dir.clone();
            let removed = on_disk(move || dir.remove()).await;
            if self.check(removed).await?.is_some() {
                return Ok(());
            }
        }
    }

    /// Waits until an operator has removed the directory.
    async fn wait_until_removed(&self) -> Result<(), Stopping> {
        loop {
            self.pause(WATCH_PERIOD).await?;
            let path = self.dir.path.clone();
            if let Ok(false) = on_disk(move || fs::try_exists(&path)).await {
                return Ok(());
            }
        }
    }

    // ---- reporting and waiting ----

    /// Reports the result of a step. After an error, it waits until the step can be repeated, and returns `None`.
    async fn check<T>(&mut self, result: Result<T, StepError>) -> Result<Option<T>, Stopping> {
        match result {
            Ok(value) => {
                self.failing_since = None;
                self.has_warned = false;
                self.report.obstacle = None;
                self.publish();
                Ok(Some(value))
            }
            Err(StepError::Stopping) => Err(Stopping),
            Err(error) => {
                let obstacle = Obstacle::Waiting(error.to_string());
                if self.failing_since.get_or_insert_with(Instant::now).elapsed() >= WARNING_DELAY {
                    self.warn_of(&obstacle);
                }
                self.report.obstacle = Some(obstacle);
                self.publish();

                self.pause(RETRY_DELAY).await?;
                Ok(None)
            }
        }
    }

    fn warn_of(&mut self, obstacle: &Obstacle) {
        if self.has_warned {
            return;
        }
        self.has_warned = true;

        let cause = match obstacle {
            Obstacle::Waiting(cause) | Obstacle::Refused(cause) | Obstacle::Damaged(cause) => cause,
            Obstacle::Copies => "they are copies, whose jobs may be finished",
        };
        warn!(queue = %self.dir.name, dir = %quoted(self.dir.path.display()), cause, "jobs of a local queue stay on this disk: `dchan top` names the way out");
    }

    fn publish(&self) {
        self.replicated.moves.publish(self.report.clone());
    }

    async fn pause(&self, time: Duration) -> Result<(), Stopping> {
        self.unless_stopping(sleep(time)).await.map_err(|_| Stopping)
    }

    /// Only waits are cut short by a shutdown. Work on the disk ends first, so that a later process does not meet it.
    async fn unless_stopping<T>(&self, future: impl Future<Output = T>) -> Result<T, StepError> {
        tokio::select! {
            biased;
            () = self.replicated.node.closing() => Err(StepError::Stopping),
            output = future => Ok(output),
        }
    }
}

impl Move {
    fn on_refused(&mut self, number: u64, id: JobId, reason: &str) {
        self.settled += 1;
        self.progress.on_refused(number);
        self.refusal.get_or_insert_with(|| format!("job {id}: {reason}"));
    }
}

/// Reads the jobs from the entry `first` on, up to the limits of a page, or to one that cannot be read. Blocks.
fn read_page(queue: &LocalQueue, first: usize, retries: &Retries) -> io::Result<Page> {
    let mut segment = OpenSegment::default();
    let mut page = Vec::new();
    let mut bytes = 0;

    for entry in queue.entries()[first..].iter().take(MAX_PAGE_JOBS) {
        let (job, headers, message) = match queue.read(entry, &mut segment) {
            Ok(read) => read,
            Err(_) if !page.is_empty() => break,
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                return Ok(Page::Unreadable { number: entry.number, id: entry.id, error });
            }
            Err(error) => return Err(error),
        };

        let job = ExportedJob::new(job, retries.clone(), Background::default(), headers, message);
        let outgoing = Outgoing::new(&queue.dir.name, entry.number, job, queue.is_own);
        bytes += outgoing.size();
        page.push(outgoing);
        if bytes >= MAX_PAGE_BYTES {
            break;
        }
    }
    Ok(Page::Jobs(page))
}

/// Returns the receipts that an earlier release has not released, of jobs that it has removed from the log. Blocks.
fn earlier_receipts(queue: &LocalQueue) -> io::Result<Vec<Origin>> {
    let mut receipts = queue.dir.earlier_receipts()?;
    if !receipts.is_empty() {
        let unmoved: HashSet<JobId> = queue.entries().iter().map(|entry| entry.id).collect();
        receipts.retain(|origin| !unmoved.contains(&origin.id));
    }
    Ok(receipts)
}

/// Returns those parts of a local queue's policy in which the queue that gets its jobs differs.
fn own_retries(policy: &RetryPolicy, queue: Option<&QueueStatus>) -> Retries {
    let backoff = (policy.backoff.first, policy.backoff.longest);
    let has_attempts = queue.is_some_and(|queue| queue.attempts == policy.attempts);
    let has_backoff = queue.is_some_and(|queue| queue.retry_after == (backoff.0..=backoff.1));
    Retries::new((!has_attempts).then_some(policy.attempts), (!has_backoff).then_some(backoff))
}

async fn on_disk<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, StepError> {
    Ok(environment::spawn_blocking(work).await.map_err(io::Error::from)??)
}
