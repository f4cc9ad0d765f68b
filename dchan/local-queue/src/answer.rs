//! The handlers for the [requests](super::service) of other nodes.

use std::{pin::pin, sync::Arc, task::Poll};

use dchan_core::{Namespace, OpenError, internal::environment};
use dchan_jobs::{JobState, PushOutcome, QueueChange, internal::ReasonChange};
use futures::{FutureExt, future::BoxFuture, poll};

use crate::{
    copies::kept::KeptCopies,
    home::{Home, Pause},
    keepers::recent::Turn,
    open::Settings,
    push::Refusal,
    queues::Queues,
    service::{Answer, BETWEEN_KEEPERS, OPERATIONS, Pushed, QUEUES, Request},
    store::StoreError,
};

/// The maximum number of jobs in one answer.
pub(crate) const MAX_LISTED: usize = 1000;

/// Starts serving the queue services to other nodes.
pub(crate) fn offer(queues: &Arc<Queues>) -> Result<(), OpenError> {
    // The fallback service is registered last.
    for service in [BETWEEN_KEEPERS, OPERATIONS, QUEUES] {
        let known = Arc::downgrade(queues);
        queues.node().serve_nodes(service, move |request| match known.upgrade() {
            Some(queues) => queues.answer(service, request),
            None => async { Answer::Refused("the node has stopped".into()) }.boxed(),
        })?;
    }
    Ok(())
}

impl Queues {
    /// Handles one request. This function is called in request order, but the returned futures run
    /// in any order.
    fn answer(self: Arc<Self>, service: u8, request: Request) -> BoxFuture<'static, Answer> {
        match request {
            Request::Push(job) => {
                let is_current = job.age.is_some();
                self.push_here(job).map(move |pushed| answer_push(pushed, is_current)).boxed()
            }
            request => async move {
                self.started().await;
                self.answer_all(service, request).await.unwrap_or_else(Answer::Refused)
            }
            .boxed(),
        }
    }

    pub(crate) async fn try_answer(
        self: &Arc<Self>,
        service: u8,
        request: Request,
    ) -> Result<Answer, String> {
        Ok(match request {
            Request::Push(job) => answer_push(self.push_here(job).await, true),
            Request::Status => {
                let mut all = self.status();
                all.retain(|queue| !queue.is_closed || service != QUEUES);
                Answer::Status(all)
            }
            Request::Jobs { queue, state, after, most } => {
                let list = |home: Arc<Home>| home.jobs(state, after, most.min(MAX_LISTED));
                Answer::Jobs(self.find_intact(&queue)?.map(list).unwrap_or_default())
            }
            Request::Change { queue, change } => Answer::Changed(self.change(queue, change).await?),
            Request::ChangeReason { queue, change } => {
                Answer::Changed(self.change_reason(&queue, change).await?)
            }
            Request::Read { queue, job } => {
                let read = self.read_job(&queue, move |home| home.read(job)).await?;
                Answer::Read(read.map(|(_, message)| (message.schema, message.value)))
            }
            Request::Excerpt { queue, job } => {
                Answer::Excerpt(self.read_job(&queue, move |home| home.excerpt(job)).await?)
            }
            Request::AllJobs { queue, after } => self.all_jobs(&queue, after)?,
            Request::ReadWhole { queue, job } => self.read_whole(&queue, job).await?,
            Request::Delete { queue } => Answer::Changed(self.delete(queue).await?),
            Request::Copy(copy) => Answer::Pushed(self.kept()?.add(copy).await),
            Request::Copies { queue, home, after } => self.kept()?.list(&queue, home, after).await,
            Request::Forget(forget) => Answer::Changed(self.kept()?.forget(forget).await),
            Request::ReadCopy { queue, home, job } => {
                Answer::Copy(self.kept()?.read(queue, home, job).await)
            }
            Request::Reconcile { queue, holder, copies, has_dropped_deleted } => {
                match self.tombstone(&queue).await.filter(|_| !has_dropped_deleted) {
                    Some(runs) => Answer::Deleted(runs),
                    None => {
                        self.reconcile(queue, holder, copies).await.map(|()| Answer::Changed(0))?
                    }
                }
            }
        })
    }

    /// Runs `read` off the runtime. Returns `None` if this node has no such queue.
    pub(crate) async fn read_job<T: Send + 'static>(
        &self,
        queue: &Namespace,
        read: impl FnOnce(&Home) -> Result<Option<T>, StoreError> + Send + 'static,
    ) -> Result<Option<T>, String> {
        let Some(home) = self.find_intact(queue)? else {
            return Ok(None);
        };
        home.read_off_runtime(read).await.map_err(|error| error.to_string())
    }

    fn kept(&self) -> Result<&KeptCopies, String> {
        self.copies().ok_or_else(|| "the node has no data directory".into())
    }

    /// Stores a job that another node has pushed. Jobs are stored in the order of the calls.
    pub fn push_here(
        self: &Arc<Self>,
        job: Pushed,
    ) -> impl Future<Output = Result<PushOutcome, Refusal>> + use<> {
        let (this, key, age) = (self.clone(), (job.queue().clone(), job.id), job.age);
        let is_repeat = age.is_some_and(|age| !age.is_zero());
        self.recent
            .run(key, is_repeat, self.runtime(), move |turn| this.push_in_turn(job, turn))
    }

    async fn push_in_turn(
        self: Arc<Self>,
        job: Pushed,
        mut turn: Turn,
    ) -> Result<PushOutcome, Refusal> {
        turn.wait().await;
        if self.replicated_names.contains(job.queue()) {
            return self.pass_on(job, turn).await;
        }
        let home = self.open_for_push(job.queue(), &job.settings).await.map_err(Refusal::Disk)?;
        let under_way = home.departure.begin_push();
        // A move that began during the opening has not waited for this push.
        if self.replicated_names.contains(job.queue()) {
            drop(under_way);
            return self.pass_on(job, turn).await;
        }
        // This lookup must follow the opening, which loads the recent pushes of the previous
        // process.
        let earlier = self.recent.find(&home.name, job.id, job.age.unwrap_or_default());
        let job = job.into_unstored();
        if let Some(earlier) = earlier {
            drop(turn);
            home.push_again(job).await?;
            return Ok(match earlier {
                PushOutcome::Known { id, .. } => home.known(id),
                added @ PushOutcome::Added(_) => added,
            });
        }
        let mut pushing = pin!(home.push(job));
        // The first poll fixes the job's position in the store's write order.
        let first = poll!(&mut pushing);
        drop(turn);
        let outcome = match first {
            Poll::Ready(pushed) => pushed?,
            Poll::Pending => pushing.await?,
        };
        if let PushOutcome::Added(id) = outcome {
            self.recent.add(&home.name, id);
        }
        Ok(outcome)
    }

    /// Applies a change to a queue. For a pause, a keeper creates the queue if necessary, because
    /// it may receive jobs for it at any time.
    async fn change(
        self: &Arc<Self>,
        queue: Namespace,
        change: QueueChange,
    ) -> Result<usize, String> {
        if change == QueueChange::Pause
            && self.is_keeper()
            && !self.replicated_names.contains(&queue)
        {
            let opened = self.open_here(queue.clone(), Settings::default()).await;
            opened.map_err(|error| error.to_string())?;
        }
        self.opened().await;
        let Some(home) = self.find_intact(&queue)? else {
            return Ok(0);
        };
        let changed = environment::spawn_blocking(move || home.change(&change)).await;
        changed.map_err(|error| error.to_string())?
    }

    async fn change_reason(
        self: &Arc<Self>,
        queue: &Namespace,
        change: ReasonChange,
    ) -> Result<usize, String> {
        self.opened().await;
        let Some(home) = self.find_intact(queue)? else {
            return Ok(0);
        };

        let changing = environment::spawn_blocking(move || {
            home.check_unheld(None)?;
            Ok(home.change_reason(&change))
        });
        changing.await.map_err(|error| error.to_string())?
    }
}

/// Builds the answer to a push. `is_current` means that the pushing node is newer than release 0.3.
pub(crate) fn answer_push(pushed: Result<PushOutcome, Refusal>, is_current: bool) -> Answer {
    match pushed {
        Ok(outcome) if is_current => Answer::Stored(outcome),
        // Only this refusal makes a node of any release try the next keeper.
        Err(Refusal::Unconfirmed(reason)) if StoreError::is_unconfirmed(&reason) => {
            Answer::Pushed(Err(Refusal::Disk(reason)))
        }
        Err(Refusal::Unconfirmed(reason)) if !is_current => {
            Answer::Pushed(Err(Refusal::NoKeeper(reason)))
        }
        pushed => Answer::Pushed(pushed.map(PushOutcome::id)),
    }
}

impl Home {
    /// Applies a change, and returns the number of affected jobs. Blocks.
    fn change(&self, change: &QueueChange) -> Result<usize, String> {
        match change {
            QueueChange::Pause | QueueChange::Resume => {}
            QueueChange::Retry(job) | QueueChange::Discard(job) => self.check_unheld(*job)?,
            _ => self.check_unheld(None)?,
        }
        Ok(match change {
            QueueChange::Retry(Some(job)) => self.retry(*job).into(),
            QueueChange::Retry(None) => self.store.restart_all(JobState::Failed),
            QueueChange::Discard(Some(job)) => self.discard(*job).into(),
            QueueChange::Discard(None) => self.discard_all(Some(JobState::Failed)),
            QueueChange::DiscardAll(state) => self.discard_all(*state),
            QueueChange::RetryReason(reason, newest)
            | QueueChange::DiscardReason(reason, newest) => {
                let Some(until) = self.store.failed_at(newest.0) else {
                    return Ok(0);
                };
                let discards = matches!(change, QueueChange::DiscardReason(..));
                self.change_reason(&ReasonChange {
                    discards,
                    reason: reason.clone(),
                    until,
                    most: usize::MAX,
                })
            }
            QueueChange::Pause | QueueChange::Resume => {
                let pause = (*change == QueueChange::Pause).then_some(Pause::Everywhere);
                self.try_set_paused(pause).map_err(|error| {
                    format!("the change holds only until the node is restarted, as it cannot be written down: {error}")
                })?;
                0
            }
            unknown => {
                return Err(format!("a local queue does not support the change {unknown:?}"));
            }
        })
    }
}
