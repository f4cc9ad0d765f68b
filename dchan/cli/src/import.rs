//! `dchan push --import`: adds exported jobs to a queue, and says which of them are in no queue afterwards.
//!
//! A queue may remember the id of a job that was removed, and no command frees such an id. `--revive` therefore adds the
//! job under an id that is derived from its own, where a repeat of the import finds it.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use dchan::{JobEnd, JobId, Namespace, Node, PushOutcome, internal::queue_client};
use dchan_jobs::internal::{ClientError, ExportedJob, stop_list};
use futures::{FutureExt, future::join};
use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::warn;

use crate::{
    args::PushArgs,
    input::describe_excess,
    job_line,
    jobs::count_jobs,
    log::TARGET,
    push_session::{Counted, NotPushed, PushTarget, Pushing},
    stderr,
};

/// How long the id of an imported job stays taken after its end, unless `--remember` is given.
const REMEMBER_IMPORTED: Duration = Duration::from_hours(1);
/// The labels from which a revived job's id is derived. There are several, because a revived job can be discarded again.
/// They must never change, so that another release can repeat an import.
const REVIVAL_LABELS: [&str; 3] = ["dchan.revived.1", "dchan.revived.2", "dchan.revived.3"];

/// Imports the lines of an export, and counts what becomes of their jobs.
pub(crate) struct Importer {
    destination: Destination,
    /// The attempts of the jobs that have no number of their own.
    attempts: Option<u32>,
    revives: bool,
    /// With `--revive`: cancelled once the job that was read last has its place among the pushes.
    last_placed: Option<CancellationToken>,
    counts: BTreeMap<Imported, usize>,
}

/// What has become of an exported job.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Imported {
    Added,
    /// It was added under a new id.
    Revived,
    /// The queue has it already.
    Present,
    /// It is done, and its id is remembered.
    Done,
    /// It has left the queue without being done, and its id is remembered.
    Removed,
    /// Its id is remembered, but the leader has not said how it has ended.
    Ended,
    /// Another job has its unique key.
    KeyTaken,
}

impl Importer {
    pub(crate) fn new(node: &Node, args: &PushArgs) -> Self {
        let destination = Destination {
            node: node.clone(),
            queue: args.queue.clone(),
            remember: args.remember.unwrap_or(REMEMBER_IMPORTED),
        };
        Self {
            destination,
            attempts: args.attempts,
            revives: args.revive,
            last_placed: None,
            counts: BTreeMap::new(),
        }
    }
}

impl PushTarget for Importer {
    const VERB: &str = "pushed";
    const STORED: &str = "in the queue";

    type Outcome = Imported;

    fn push(&mut self, message: Bytes, _: Option<JobId>) -> Result<Pushing<Imported>, String> {
        let mut job =
            job_line::read(&message).map_err(|why| format!("is no exported job: {why}"))?;
        job.retries.attempts = job.retries.attempts.or(self.attempts);

        let destination = self.destination.clone();
        if !self.revives {
            return Ok(async move { destination.add(job).await }.boxed());
        }

        let placed = CancellationToken::new();
        let previous = self.last_placed.replace(placed.clone());
        Ok(destination.revive(job, previous, placed.drop_guard()).boxed())
    }

    fn describe_excess() -> String {
        describe_excess()
    }

    fn count(&mut self, imported: Imported) -> Counted {
        *self.counts.entry(imported).or_default() += 1;
        match imported {
            Imported::Added | Imported::Revived => Counted::Pushed,
            _ => Counted::Known,
        }
    }

    fn warn_of_empty_input(&self) {
        // An export that fails at once leaves the import at the other end of the pipe with an empty input.
        warn!(target: TARGET, "the input has no jobs: check that its export has succeeded");
    }

    fn explain_counts(&self) {
        for (imported, count) in &self.counts {
            let explanation = match imported {
                Imported::Added | Imported::Present => continue,
                Imported::Revived => "revived, each under a new id",
                Imported::Done => "in no queue: done already",
                Imported::Removed if self.revives => {
                    "in no queue: still being cancelled, or revived and removed too often. Repeat the import later, \
                     or change the ids in the input"
                }
                Imported::Removed => {
                    "in no queue: discarded, cancelled, replaced or expired, and the queue remembers the ids. To add \
                     such jobs, repeat the import with --revive. They then come behind those that are in the queue"
                }
                Imported::Ended => {
                    "in no queue: the queue remembers the ids, but has not said why. Repeat the import"
                }
                Imported::KeyTaken => {
                    "in no queue: other jobs have the same unique keys. Repeat the import when those are over, or \
                     set `unique` to null in the input"
                }
            };
            stderr::print(&format!("{} {explanation}\n", count_jobs(*count)));
        }
    }
}

/// The queue that gets the jobs.
#[derive(Clone)]
struct Destination {
    node: Node,
    queue: Namespace,
    remember: Duration,
}

impl Destination {
    /// Pushes a job. It takes its place among the pushes when the future is first polled.
    async fn add(&self, job: ExportedJob) -> Result<Imported, NotPushed> {
        let own_id = job.id;
        let importing = queue_client(&self.node).import(&self.queue, job, self.remember);
        let outcome = importing.await.map_err(|error| error.for_push(()))?;
        let PushOutcome::Known { id, state } = outcome else {
            return Ok(Imported::Added);
        };
        if id != own_id {
            return Ok(Imported::KeyTaken);
        }
        if state.is_some() {
            return Ok(Imported::Present);
        }

        Ok(match self.end_of(id).await {
            Ok(Some(JobEnd::Done)) => Imported::Done,
            // A cancelled job has not ended until its worker has stopped it.
            Ok(Some(JobEnd::Cancelled | JobEnd::Expired) | None) => Imported::Removed,
            Ok(Some(_)) | Err(_) => Imported::Ended,
        })
    }

    /// Pushes a job, under a new id if it was removed. Many jobs look up their ids at a time, and get the answers in any
    /// order. So each waits until the `previous` one has its place, and drops `turn` once it has its own.
    async fn revive(
        self,
        job: ExportedJob,
        previous: Option<CancellationToken>,
        turn: DropGuard,
    ) -> Result<Imported, NotPushed> {
        let chosen = self.choose_id(job.id).await;
        if let Some(previous) = previous {
            previous.cancelled().await;
        }

        if chosen.is_err() {
            stop_list();
        }
        let id = chosen.map_err(|error| error.for_push(()))?;
        let has_new_id = id != job.id;
        let adding = self.add(ExportedJob { id, ..job });
        let (imported, ()) = join(adding, async { drop(turn) }).await;

        match imported? {
            Imported::Added if has_new_id => Ok(Imported::Revived),
            imported => Ok(imported),
        }
    }

    /// Returns the id under which a job is in the queue or is done, or else the first of its ids that is free.
    async fn choose_id(&self, exported: JobId) -> Result<JobId, ClientError> {
        let mut ids = vec![exported];
        ids.extend(REVIVAL_LABELS.map(|label| exported.child(label)));

        // A free id does not end the search: the queue may have forgotten it since the job was revived under a later one.
        let mut first_free = None;
        for id in ids {
            match self.end_of(id).await? {
                Some(JobEnd::Cancelled | JobEnd::Expired) => {}
                Some(JobEnd::Unknown) => first_free = first_free.or(Some(id)),
                _ => return Ok(id),
            }
        }
        Ok(first_free.unwrap_or(exported))
    }

    async fn end_of(&self, id: JobId) -> Result<Option<JobEnd>, ClientError> {
        queue_client(&self.node).end_of(&self.queue, id).await
    }
}
