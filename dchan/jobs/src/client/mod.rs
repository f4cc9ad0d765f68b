//! The client of the replicated queues, which every node has. It knows no types of jobs.
//!
//! A *command* changes a queue. It goes through the `session`, which makes it take effect once. A *query* changes nothing,
//! so it goes straight to `leader_search`, which repeats any request until a leader has answered.
//!
//! A *bundle* is the commands that the session sends in one request. A job above `PART_LEN` is *large*: its first
//! *parts* are uploaded before its push.

mod batches;
mod combiner;
mod deletion;
mod doubts;
mod ends;
mod inspect;
mod large_push;
mod leader_search;
pub(crate) mod list;
pub(crate) mod ordered;
mod orphans;
pub(crate) mod scan;
mod session;
pub(crate) mod texts;
mod topics;
mod window;

use std::{future::ready, sync::Arc};

use bytes::Bytes;
use dchan_core::{
    Headers, JobCounts, JobId, LogLimit, Namespace, Node, StoredMessage,
    internal::{Erased, FencedOutcome, QueueHost, environment},
};
use futures::{
    FutureExt, StreamExt, TryStreamExt,
    future::{Either, join3},
    stream,
};
use parking_lot::Mutex;
use tokio::{sync::Semaphore, time::Instant};
use tracing::warn;

use self::{
    combiner::{Combiner, EndOf, IsInEffect},
    doubts::Doubts,
    ends::EndWatcher,
    leader_search::{Attempts, LeaderSearch},
    list::Turn,
    session::Session,
};
use crate::{
    JobState, PushOutcome, QueueChange, QueueError, QueueJob, QueueStatus, ScheduleStatus,
    base::content::{self, PART_LEN},
    entry::{Cursor, JobNumber, Millis, Origin, Outcome, Recurring, Settings, Upload},
    error::SKIPPED,
    info::{
        listed::JobView,
        status::{JobEnd, JobStatus},
    },
    options::{
        doubtful::NEVER_DUE,
        limits::{Limits, Rate},
    },
    protocol::{
        Action, Answer, Command, ContentPart, LeaseRequest, MAX_SUBSCRIBERS, MAX_TEXT_LEN, Query,
        Request, check_name,
    },
    push::Push,
    state::{MAX_QUEUES, MAX_SCHEDULES, MAX_SUBSCRIPTIONS},
};

/// The number of parts of large jobs that a node has in flight.
const MAX_PARTS_IN_FLIGHT: usize = 4;

/// The warning for a handler that pushes a job with the id of its own job.
const OWN_ID: &str = "a push has added nothing, because it has the id of a job that this node is running. A new job \
    needs an id of its own, such as `Job::idempotency_key(&job).child(label)`";

/// Sends the commands and queries of one node to the leader.
pub struct Client {
    node: Node,
    search: Arc<LeaderSearch>,
    session: Arc<Session>,
    ends: Arc<EndWatcher>,
    end_queries: Combiner<EndOf>,
    opening_queries: Combiner<IsInEffect>,
    doubts: Doubts,
    /// Has a permit for each part of a large job that may be in flight.
    parts: Semaphore,
    /// Has one permit, so that all scans of this node together search one large job at a time.
    large_searches: Semaphore,
    /// The queue that has added the last large job. Its next one is uploaded without asking whether it has room.
    last_upload: Mutex<Option<Namespace>>,
    /// Limits the warnings about how queues are used.
    log: LogLimit,
}

/// Fails the callers that wait for a task of the client, now and later. A runtime that has ended starts no task, while
/// handles may still be used on another one.
struct CloseOnDrop {
    session: Arc<Session>,
    ends: Arc<EndWatcher>,
}

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        self.session.close();
        self.ends.close();
    }
}

/// The reason why a request has failed. Only after `Unconfirmed` may it have taken effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClientError {
    #[error("{0}")]
    NoQuorum(String),
    #[error("{0}")]
    Unconfirmed(String),
    /// The founders cannot keep replicated queues.
    #[error("{0}")]
    Unable(String),
    /// The founders lack memory or disk space.
    #[error("{0}")]
    Full(String),
    /// The queue has as many jobs as its bound allows.
    #[error("{0}")]
    AtBound(String),
    #[error("the job has {size} bytes: expected at most {limit}")]
    TooLarge { size: u64, limit: u64 },
    #[error("{0}")]
    Refused(String),
    /// The command was not sent, because its [list](list::as_list) has stopped.
    #[error("{SKIPPED}")]
    Skipped,
    /// Nothing has changed, because it is unclear [which delayed jobs](scan::Scan::check_run_now) are to run now.
    #[error(
        "the selection has jobs that wait for a retry, and jobs that are scheduled for later: add `retrying` or \
         `scheduled` to say which are to run now"
    )]
    MixedDelays,
}

impl Client {
    /// Creates the client, and starts the task that sends its combined queries, and stops the jobs which have gone on
    /// without their worker (`orphans`). Call it in the node's runtime.
    pub fn new(node: &Node) -> Self {
        let node = node.that_lets_stop();
        let search = Arc::new(LeaderSearch::new(node.clone()));
        let session = Session::new(search.clone());
        let ends = EndWatcher::new(search.clone());
        let (end_queries, asking_for_ends) = Combiner::new(search.clone());
        let (opening_queries, asking_for_openings) = Combiner::new(search.clone());

        // The task ends with the node, and is dropped with the runtime. Its guard closes the client in both cases.
        let guard = CloseOnDrop { session: session.clone(), ends: ends.clone() };
        let watching = orphans::run(node.clone(), search.clone());
        let closing_node = node.clone();
        tokio::spawn(environment::task(Box::pin(async move {
            let _guard = guard;
            tokio::select! {
                biased;
                () = closing_node.closing() => {}
                _ = join3(watching, asking_for_ends, asking_for_openings) => {}
            }
        })));

        Self {
            node,
            session,
            ends,
            end_queries,
            opening_queries,
            doubts: Doubts::default(),
            search,
            parts: Semaphore::new(MAX_PARTS_IN_FLIGHT),
            large_searches: Semaphore::new(1),
            last_upload: Mutex::default(),
            log: LogLimit::default(),
        }
    }

    /// Lets so few commands fill a bundle. The simulation then has several bundles in flight with few jobs.
    pub fn shorten_bundles(&self, commands: usize) {
        self.session.shorten_bundles(commands);
    }

    // ---- commands ----

    /// Creates a queue unless it exists, and changes the settings that are set.
    pub async fn open(&self, queue: &Namespace, settings: Settings) -> Result<(), ClientError> {
        self.ensure(queue, Action::Open(settings)).await
    }

    /// Changes the limits that are set. With `clears`, the others are removed.
    pub async fn limit(
        &self,
        queue: &Namespace,
        limits: Limits,
        clears: bool,
        group_rate: Option<Rate>,
    ) -> Result<(), ClientError> {
        self.ensure(queue, Action::Limit { limits, group_rate, clears }).await
    }

    /// Sets or removes the number of unfinished jobs at which a queue refuses pushes.
    pub(crate) async fn set_bound(
        &self,
        queue: &Namespace,
        bound: Option<u64>,
    ) -> Result<(), ClientError> {
        self.ensure(queue, Action::SetBound(bound)).await
    }

    /// Like [`configure`](Self::configure), but needs no commit if the command would change nothing (rule `queue-opening`).
    pub(crate) fn ensure<'a>(
        &'a self,
        queue: &'a Namespace,
        action: Action,
    ) -> Erased<'a, Result<(), ClientError>> {
        Erased::new(async move {
            if !self.doubts.has_any() {
                let question = IsInEffect(Command::new(queue.clone(), action.clone()));
                if self.opening_queries.ask(question).await? {
                    return Ok(());
                }
            }
            self.configure(queue, action).await
        })
    }

    /// Submits a command that creates a queue unless it exists, and sets some of its options.
    async fn configure(&self, queue: &Namespace, action: Action) -> Result<(), ClientError> {
        let submitting = async { self.submit(queue, action).await };
        self.doubts.watch(submitting).await.map(drop)
    }

    /// Adds a job. One of up to [`PART_LEN`] bytes joins the next bundle at once, so that its future is small.
    pub(crate) fn push_with<'a>(
        &'a self,
        queue: &'a Namespace,
        push: Push,
        headers: &Headers,
        message: StoredMessage,
        waits_for_room: bool,
    ) -> impl Future<Output = Result<Outcome, ClientError>> + use<'a> {
        let id = push.job.id;
        let size = (message.schema.len() + message.value.len()) as u64;

        if let Err(error) = self.check_push(&push, size) {
            return Either::Left(ready(Err(error)));
        }

        // This happens before the future is first polled, so that pushes keep the order of their calls.
        let content = content::encode(headers, &message);
        let is_large = content.len() > PART_LEN;
        let push = push.into_action(size, content);
        let submitted = if waits_for_room {
            Either::Right(self.submit_waiting(queue, push, is_large))
        } else {
            Either::Left(self.submit_push(queue, push, is_large))
        };

        // An async block would hold the inner future twice, and a bulk push has thousands of these.
        Either::Right(submitted.map(move |outcome| self.on_pushed(queue, id, size, outcome?)))
    }

    /// Submits a single push or publish, which waits if there is no room for it.
    fn submit_waiting<'a>(
        &'a self,
        queue: &'a Namespace,
        push: Action,
        is_large: bool,
    ) -> Erased<'a, Result<Outcome, ClientError>> {
        Erased::new(list::as_waiting_push(
            async move { self.submit_push(queue, push, is_large).await },
        ))
    }

    /// Submits a push at once, unless it or an earlier one of its list has parts to upload first.
    fn submit_push<'a>(
        &'a self,
        queue: &'a Namespace,
        push: Action,
        is_large: bool,
    ) -> impl Future<Output = Result<Outcome, ClientError>> + use<'a> {
        match Turn::take(is_large) {
            turn if is_large => Either::Right(Erased::new(large_push::run(
                self,
                queue,
                push,
                turn.unwrap_or_default(),
            ))),
            None => Either::Left(self.submit(queue, push)),
            Some(turn) => Either::Right(Erased::new(async move {
                turn.wait().await;
                let submitted = self.submit(queue, push);
                drop(turn);
                submitted.await
            })),
        }
    }

    /// Refuses a push that is invalid, or can only lose its job.
    fn check_push(&self, push: &Push, size: u64) -> Result<(), ClientError> {
        let Push { job, options, .. } = push;

        let limit = QueueHost(&self.node).max_message();
        if size > limit {
            return Err(ClientError::TooLarge { size, limit });
        }
        let len = job.unique.as_deref().map_or(0, str::len);
        if len > MAX_TEXT_LEN {
            let reason = format!("the unique key has {len} bytes: expected at most {MAX_TEXT_LEN}");
            return Err(ClientError::Refused(reason));
        }
        options.check(job).map_err(ClientError::Refused)?;
        push.check_doubtful().map_err(ClientError::Refused)
    }

    /// Turns the outcomes that mean a failed push into errors, and warns if a handler has pushed its own job.
    fn on_pushed(
        &self,
        queue: &Namespace,
        id: JobId,
        size: u64,
        outcome: Outcome,
    ) -> Result<Outcome, ClientError> {
        match outcome {
            Outcome::TooLarge { limit } => Err(ClientError::TooLarge { size, limit }),
            Outcome::Known { id: holder, state: Some(JobState::Running) } if holder == id => {
                let begun = QueueHost(&self.node).begun_fenced();
                if begun.iter().any(|job| job.id == id && job.queue == *queue) {
                    self.warn(queue, OWN_ID);
                }
                Ok(outcome)
            }
            Outcome::NeverDue => Err(ClientError::Refused(NEVER_DUE.into())),
            Outcome::BatchEnded => Err(ClientError::Refused(
                "the batch has ended, and takes no further jobs: push them to a new batch. A push counts as a repeat only \
                 while the queue has or remembers a job with its id"
                    .into(),
            )),
            Outcome::PartsMissing => Err(ClientError::NoQuorum(
                "the founders have dropped the first parts of the job, as its push came too late"
                    .into(),
            )),
            outcome => Ok(outcome),
        }
    }

    /// Logs a warning about how a queue is used, unless there have been many like it.
    pub fn warn(&self, queue: &Namespace, warning: &'static str) {
        if let Some(held) = self.log.pass(warning) {
            warn!(%queue, suppressed = held.lines(), "{warning}");
        }
    }

    /// Cancels a job, and returns its state afterwards.
    pub async fn cancel(&self, queue: &Namespace, job: JobId) -> Result<JobStatus, ClientError> {
        match self.submit(queue, Action::Cancel(job)).await? {
            Outcome::Status(status) => Ok(status),
            _ => Err(ClientError::unexpected()),
        }
    }

    /// Makes a delayed job ready, with the attempts and the expiry that it has. Returns whether there was such a job.
    pub async fn run_now(&self, queue: &Namespace, id: JobId) -> Result<bool, ClientError> {
        // A cluster that has never had a queue has no leader to ask.
        if !self.is_in_use().await? {
            return Ok(false);
        }
        self.change_one(queue, Action::RunNow(id)).await
    }

    /// Adds or replaces a schedule.
    pub(crate) async fn schedule(
        &self,
        queue: &Namespace,
        name: Box<str>,
        recurring: Recurring,
    ) -> Result<(), ClientError> {
        recurring.timing.check().map_err(ClientError::Refused)?;
        for warning in recurring.timing.warnings() {
            warn!(%queue, schedule = &*name, "{warning}");
        }

        match self.submit(queue, Action::Schedule(name, Box::new(recurring))).await? {
            Outcome::Changed { .. } => Ok(()),
            _ => Err(ClientError::unexpected()),
        }
    }

    /// Removes a schedule, and returns whether there was one.
    pub async fn unschedule(&self, queue: &Namespace, name: &str) -> Result<bool, ClientError> {
        self.change_one(queue, Action::Unschedule(name.into())).await
    }

    /// Pauses or resumes a schedule, and returns whether there is one.
    pub async fn set_schedule_paused(
        &self,
        queue: &Namespace,
        name: &str,
        is_paused: bool,
    ) -> Result<bool, ClientError> {
        self.change_one(queue, Action::SetSchedulePaused(name.into(), is_paused)).await
    }

    /// Adds the job of a schedule now. Returns `None` if there is no such schedule.
    pub async fn run_schedule(
        &self,
        queue: &Namespace,
        name: &str,
    ) -> Result<Option<PushOutcome>, ClientError> {
        let id = JobId(environment::unique_id());
        match self.submit(queue, Action::RunSchedule(name.into(), id)).await? {
            Outcome::Added => Ok(Some(PushOutcome::Added(id))),
            Outcome::Known { id, state } => Ok(Some(PushOutcome::Known { id, state })),
            // `Changed`, with no job, is the answer if the queue has no such schedule.
            Outcome::Changed { .. } | Outcome::NoQueue => Ok(None),
            _ => Err(ClientError::unexpected()),
        }
    }

    /// Submits the change of one job, schedule or subscription, and returns whether the queue has that.
    async fn change_one(&self, queue: &Namespace, action: Action) -> Result<bool, ClientError> {
        match self.submit(queue, action).await? {
            Outcome::Changed { jobs, .. } => Ok(jobs > 0),
            Outcome::NoQueue => Ok(false),
            _ => Err(ClientError::unexpected()),
        }
    }

    /// Applies a change, and returns the number of affected jobs, or `None` if there is no such replicated queue.
    pub fn change<'a>(
        &'a self,
        queue: &'a Namespace,
        change: QueueChange,
    ) -> Erased<'a, Result<Option<usize>, ClientError>> {
        Erased::new(async move {
            self.repeat_change(queue, &|cursor| Action::Change(change.clone(), cursor))
                .await
        })
    }

    /// Cancels all jobs of a group, and returns their number.
    pub async fn cancel_group(&self, queue: &Namespace, group: &str) -> Result<usize, ClientError> {
        let cancelled = self.repeat_change(queue, &|_| Action::CancelGroup(group.into())).await?;
        Ok(cancelled.unwrap_or(0))
    }

    /// Retries the failed jobs of a group, and returns their number.
    pub async fn retry_group(&self, queue: &Namespace, group: &str) -> Result<usize, ClientError> {
        let retried = self
            .repeat_change(queue, &|cursor| Action::RetryGroup(group.into(), cursor))
            .await?;
        Ok(retried.unwrap_or(0))
    }

    /// Applies a change that may take several entries. Returns the number of affected jobs, or `None` if there is no queue.
    ///
    /// While jobs remain, the leader answers with a cursor, from which `action` makes the next command.
    fn repeat_change<'a>(
        &'a self,
        queue: &'a Namespace,
        action: &'a (dyn Fn(Option<Cursor>) -> Action + Sync),
    ) -> Erased<'a, Result<Option<usize>, ClientError>> {
        Erased::new(async move {
            let mut total = 0;
            let mut cursor = None;
            loop {
                match self.submit(queue, action(cursor)).await {
                    Ok(Outcome::Changed { jobs, rest }) => {
                        total += jobs as usize;
                        cursor = rest;
                    }
                    Ok(Outcome::NoQueue) if cursor.is_none() => return Ok(None),
                    // The queue was deleted between two commands.
                    Ok(Outcome::NoQueue) => return Ok(Some(total)),
                    Ok(_) => return Err(ClientError::unexpected()),
                    Err(error) => return Err(error.after_changing(total)),
                }

                if cursor.is_none() {
                    return Ok(Some(total));
                }
            }
        })
    }

    /// Prepares a queue for the jobs of a local queue. It gets those of the `settings` that it lacks. A `pause` takes effect
    /// only the first time that the queue gets it.
    pub async fn adopt(
        &self,
        queue: &Namespace,
        settings: Settings,
        pause: Option<Origin>,
    ) -> Result<(), ClientError> {
        self.submit(queue, Action::Adopt(settings, pause)).await.map(drop)
    }

    /// Lets the receipts of moved jobs expire after the time `keep`. A receipt keeps a job from a local queue from
    /// being added twice, so call this once the jobs are gone from their disk.
    pub async fn release(
        &self,
        queue: &Namespace,
        jobs: Vec<Origin>,
        keep: Millis,
    ) -> Result<(), ClientError> {
        self.submit(queue, Action::Release(jobs, keep)).await.map(drop)
    }

    /// Acquires, renews or releases the lease of a singleton. Returns its token if the offer has the lease afterwards.
    pub(crate) async fn lease(&self, request: LeaseRequest) -> Result<Option<i64>, ClientError> {
        match self.ask(Request::Lease(request)).await? {
            Answer::Lease(token) => Ok(token),
            Answer::Full(reason) => Err(ClientError::Full(reason)),
            _ => Err(ClientError::unexpected()),
        }
    }

    /// Has the leader commit the last outcomes of this process's workers.
    pub(crate) async fn report(&self, outcomes: Vec<FencedOutcome>) -> Result<(), ClientError> {
        self.ask(Request::Outcomes(outcomes)).await.map(drop)
    }

    /// Adds a command to the next bundle at once, even before the future is polled. The outcomes that mean a refusal
    /// become errors. The future is small, so it needs no box.
    pub(crate) fn submit(
        &self,
        queue: &Namespace,
        action: Action,
    ) -> impl Future<Output = Result<Outcome, ClientError>> + use<> {
        // The leader would refuse the whole bundle for one invalid command.
        if let Err(reason) = action.check() {
            return Either::Left(ready(Err(ClientError::Refused(reason))));
        }

        let submitted = self.session.submit(queue.clone(), action);
        Either::Right(submitted.map(|outcome| check_limits(outcome?)))
    }

    /// Sends the first parts of a large job. They have no effect until its push follows.
    async fn upload(&self, upload: u64, content: Bytes) -> Result<Upload, ClientError> {
        let parts = (content.len() / PART_LEN) as u32;

        stream::iter(0..parts)
            .map(|index: u32| {
                let start = index as usize * PART_LEN;
                let content = content.slice(start..start + PART_LEN);
                self.send_part(Request::Part { upload, index, content })
            })
            .buffer_unordered(MAX_PARTS_IN_FLIGHT)
            .try_collect::<()>()
            .await?;

        Ok(Upload { id: upload, parts })
    }

    async fn send_part(&self, part: Request) -> Result<(), ClientError> {
        // The semaphore is never closed.
        let _permit = self.parts.acquire().await;
        if list::has_stopped() {
            return Err(ClientError::Skipped);
        }

        match self.ask(part).await? {
            Answer::Committed => Ok(()),
            Answer::Full(reason) => Err(ClientError::Full(reason)),
            _ => Err(ClientError::unexpected()),
        }
    }

    // ---- queries ----

    /// Returns the status of all replicated queues, in the order of their names.
    pub async fn queues(&self) -> Result<Vec<QueueStatus>, ClientError> {
        let mut all: Vec<QueueStatus> = Vec::new();
        // An empty page ends the list. The limit ends it even if the pages never do.
        while all.len() <= MAX_QUEUES {
            let after = all.last().map(|last| last.name.clone());
            match self.query(Query::Queues { after }).await? {
                Answer::Queues(page) if page.is_empty() => break,
                Answer::Queues(page) => all.extend(page),
                _ => return Err(ClientError::unexpected()),
            }
        }
        Ok(all)
    }

    /// Returns `None` if there is no such replicated queue.
    pub async fn status(&self, queue: &Namespace) -> Result<Option<QueueStatus>, ClientError> {
        match self.query(Query::Queue(queue.clone())).await? {
            Answer::Queues(mut found) => Ok(found.pop()),
            _ => Err(ClientError::unexpected()),
        }
    }

    /// Lists up to `most` jobs whose numbers follow `after`.
    pub async fn jobs(
        &self,
        queue: &Namespace,
        state: JobState,
        after: Option<u64>,
        most: usize,
    ) -> Result<Vec<QueueJob>, ClientError> {
        self.jobs_of(queue, None, state, after, most).await
    }

    /// Returns the number of unfinished jobs of a group in each state.
    pub async fn group_counts(
        &self,
        queue: &Namespace,
        group: &str,
    ) -> Result<JobCounts, ClientError> {
        check_name("group", group).map_err(ClientError::Refused)?;

        let query = Query::GroupCounts { queue: queue.clone(), group: group.into() };
        match self.query(query).await? {
            Answer::Counts(counts) => Ok(counts),
            _ => Err(ClientError::unexpected()),
        }
    }

    /// Like [`jobs`](Self::jobs), and with `group` only those of that group.
    pub async fn jobs_of(
        &self,
        queue: &Namespace,
        group: Option<&str>,
        state: JobState,
        after: Option<u64>,
        most: usize,
    ) -> Result<Vec<QueueJob>, ClientError> {
        let views = self.views_of(queue, group, state, after, most).await?;
        Ok(views.into_iter().map(|view| view.job).collect())
    }

    /// Like [`jobs_of`](Self::jobs_of), with what only the leader can tell about each job. They have no excerpts.
    pub async fn views_of(
        &self,
        queue: &Namespace,
        group: Option<&str>,
        state: JobState,
        after: Option<u64>,
        most: usize,
    ) -> Result<Vec<JobView>, ClientError> {
        if let Some(group) = group {
            check_name("group", group).map_err(ClientError::Refused)?;
        }

        let mut all: Vec<JobView> = Vec::new();
        while all.len() < most {
            // Each page continues after the last job so far, and asks only for as many as are missing.
            let after = all.last().map(|last| last.job.number).or(after);
            let most = most - all.len();
            let queue = queue.clone();
            let query = match group {
                Some(group) => Query::GroupJobs { queue, group: group.into(), state, after, most },
                None => Query::Jobs { queue, state, after, most },
            };

            match self.query(query).await? {
                Answer::Jobs(page) if page.is_empty() => break,
                Answer::Jobs(page) => all.extend(page),
                _ => return Err(ClientError::unexpected()),
            }
        }
        Ok(all)
    }

    /// Returns the state of a job, or how it has ended.
    pub async fn job_status(
        &self,
        queue: &Namespace,
        job: JobId,
    ) -> Result<JobStatus, ClientError> {
        match self.query(Query::Status { queue: queue.clone(), job }).await? {
            Answer::Status(status) => Ok(status),
            _ => Err(ClientError::unexpected()),
        }
    }

    /// Waits until a job has ended or has failed for good.
    pub fn outcome<'a>(
        &'a self,
        queue: &'a Namespace,
        job: JobId,
    ) -> Erased<'a, Result<JobEnd, ClientError>> {
        Erased::new(async move { self.ends.wait(queue.clone(), job).await })
    }

    /// Returns how a job has ended, or `None` if it has not. Concurrent calls share their requests.
    pub async fn end_of(
        &self,
        queue: &Namespace,
        job: JobId,
    ) -> Result<Option<JobEnd>, ClientError> {
        self.end_queries.ask(EndOf(queue.clone(), job)).await
    }

    /// Returns the schedules of a queue, in the order of their names.
    pub async fn schedules(&self, queue: &Namespace) -> Result<Vec<ScheduleStatus>, ClientError> {
        let mut all: Vec<ScheduleStatus> = Vec::new();
        // An empty page ends the list. The limit ends it even if the pages never do.
        while all.len() <= MAX_SCHEDULES {
            let after = all.last().map(|last| last.name.as_str().into());
            match self.query(Query::Schedules { queue: queue.clone(), after }).await? {
                Answer::Schedules(page) if page.is_empty() => break,
                Answer::Schedules(page) => all.extend(page),
                _ => return Err(ClientError::unexpected()),
            }
        }
        Ok(all)
    }

    /// Reads the content of a job. Returns `None` if the queue has no such job, or if it ends meanwhile.
    pub fn read<'a>(
        &'a self,
        queue: &'a Namespace,
        job: JobId,
    ) -> Erased<'a, Result<Option<(Headers, StoredMessage)>, ClientError>> {
        Erased::new(async move {
            match self.read_content(queue, job).await? {
                Some((_, content)) => decode_content(&content).map(Some),
                None => Ok(None),
            }
        })
    }

    /// Like [`read`](Self::read), but returns the job's number, and its content as it is stored.
    async fn read_content(
        &self,
        queue: &Namespace,
        job: JobId,
    ) -> Result<Option<(JobNumber, Bytes)>, ClientError> {
        let Some(first) = self.read_part(queue, job, 0).await? else {
            return Ok(None);
        };

        // A job within the limit may have two more parts: one for its remainder, and one for its headers.
        let limit = QueueHost(&self.node).max_message();
        if first.parts as u64 > limit / PART_LEN as u64 + 2 {
            return Err(ClientError::TooLarge {
                size: (first.parts as u64).saturating_mul(PART_LEN as u64),
                limit,
            });
        }

        let mut whole = Vec::from(first.content);
        for part in 1..first.parts {
            match self.read_part(queue, job, part).await? {
                Some(next) if next.job == first.job => whole.extend_from_slice(&next.content),
                // The job has ended, and a later one may have its id by now.
                _ => return Ok(None),
            }
        }
        Ok(Some((first.job, whole.into())))
    }

    async fn read_part(
        &self,
        queue: &Namespace,
        job: JobId,
        part: usize,
    ) -> Result<Option<ContentPart>, ClientError> {
        match self.query(Query::Read { queue: queue.clone(), job, part }).await? {
            Answer::Read(part) => Ok(part),
            _ => Err(ClientError::unexpected()),
        }
    }

    async fn query(&self, query: Query) -> Result<Answer, ClientError> {
        self.ask(Request::Query(query)).await
    }

    /// Sends a request for which it does not matter whether a failed attempt has taken effect.
    pub(crate) fn ask(&self, request: Request) -> Erased<'_, Result<Answer, ClientError>> {
        Erased::new(async move {
            let mut attempts = Attempts::since(Instant::now());
            self.search.ask(&Arc::new(request), &mut attempts).await
        })
    }
}

fn decode_content(content: &Bytes) -> Result<(Headers, StoredMessage), ClientError> {
    content::decode(content)
        .ok_or_else(|| ClientError::Refused("this version of dchan cannot read the job".into()))
}

/// Turns an outcome into an error if it says that the command exceeds what the cluster can do.
fn check_limits(outcome: Outcome) -> Result<Outcome, ClientError> {
    match outcome {
        Outcome::TooManySchedules => Err(ClientError::Refused(format!(
            "the cluster has {MAX_SCHEDULES} schedules already: use delayed jobs for single items"
        ))),
        Outcome::TooManySubscriptions => Err(ClientError::Refused(format!(
            "the cluster has {MAX_SUBSCRIPTIONS} subscriptions already: use patterns with `*` or `>`"
        ))),
        Outcome::UnknownTiming => Err(ClientError::Refused(
            "the leader of the founders cannot follow this cron expression or time zone: its program lacks the \
             feature `cron` of dchan, or has older time zones"
                .into(),
        )),
        Outcome::TooManyQueues => Err(ClientError::Refused(format!(
            "the cluster has {MAX_QUEUES} replicated queues already: use one for several kinds of jobs"
        ))),
        Outcome::TooManySubscribers => Err(ClientError::Refused(format!(
            "a topic cannot have more than {MAX_SUBSCRIBERS} queues as subscribers: unsubscribe some"
        ))),
        outcome => Ok(outcome),
    }
}

/// Splits off the first parts of a large job. The last part stays, and travels with the push. It has at least one byte.
fn split_first_parts(content: &mut Bytes) -> Bytes {
    let whole_parts = (content.len() - 1) / PART_LEN;
    content.split_to(whole_parts * PART_LEN)
}

impl ClientError {
    /// Returns the kind of the error, as the span of a push or a publish records it.
    pub(crate) fn kind(&self) -> &'static str {
        match self {
            Self::NoQuorum(_) => "NoQuorum",
            Self::Unconfirmed(_) => "Unconfirmed",
            Self::Full(_) => "Disk",
            Self::AtBound(_) => "Full",
            Self::TooLarge { .. } => "TooLarge",
            Self::Unable(_) | Self::Refused(_) | Self::Skipped | Self::MixedDelays => "Refused",
        }
    }

    /// Returns the error for a request that was not sent, because the node has stopped.
    fn node_stopped() -> Self {
        Self::NoQuorum("this node has stopped".into())
    }

    /// Returns the error for an answer of the wrong kind, after which nothing is known about the request.
    pub(crate) fn unexpected() -> Self {
        Self::Unconfirmed("the leader's answer does not fit the request".into())
    }

    /// Returns the error of a change that has ended with this one, after it has changed so many jobs. By itself, this
    /// error might say that nothing has changed.
    fn after_changing(self, jobs: usize) -> Self {
        if jobs == 0 {
            return self;
        }
        Self::Unconfirmed(format!("after {jobs} jobs, {self}"))
    }
}

impl From<ClientError> for QueueError {
    fn from(error: ClientError) -> Self {
        match error {
            ClientError::NoQuorum(reason) => Self::NoQuorum(reason),
            ClientError::Unconfirmed(reason) => Self::Unconfirmed(reason),
            error => Self::Refused(error.to_string()),
        }
    }
}
