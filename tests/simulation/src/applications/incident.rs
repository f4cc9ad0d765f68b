//! An operator changes selections while jobs are pushed, fail and are retried, and leaders die. No job that does not match
//! is changed, and each that has matched throughout is (`docs/incidents.md`).
//!
//! No attempt succeeds, so a job leaves the queue only through a selection. A job is *parked* while it has failed for good
//! or has a long delay.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use dchan::{Job, JobId, JobState, Node, QueueJob, ReplicatedQueue, internal::queue_client};
use dchan_jobs::internal::{Change, ClientError, Condition, Scan, Selection};
use futures::{StreamExt, stream};
use parking_lot::Mutex;
use tokio::time::sleep;

use super::{TIMEOUT, Verdict, on_client, patiently, supervise_with_failovers};
use crate::{
    program::describe,
    random::{chance, pick},
    world::World,
};

const QUEUE: &str = "hooks";
/// One page lists so many, at one moment.
const MAX_JOBS: usize = 200;
const ROUNDS: usize = 20;
const TEXTS: [&str; 3] = ["ann", "bob", "eve"];
const GROUPS: [&str; 2] = ["x", "y"];
const REASONS: [&str; 2] = ["red", "blue"];

struct Incident {
    node: Node,
    queue: ReplicatedQueue<String>,
    /// The id of a job [follows from](id_of) its position.
    jobs: Mutex<Vec<Model>>,
}

/// What the application knows of a job.
#[derive(Clone, Debug, Default)]
struct Model {
    text: &'static str,
    group: &'static str,
    /// The reason of its last attempt, unless it is known to have been retried since.
    reason: Option<&'static str>,
    attempts: usize,
    /// Counts the beginnings and the ends of retries by its id, so it is odd during one.
    retry_steps: usize,
    is_confirmed: bool,
}

pub(super) async fn play(world: Arc<World>) -> Verdict {
    supervise_with_failovers(&world);
    on_client(&world, |node| async move {
        // A change then takes several pages.
        queue_client(&node).shorten_bundles(pick(&[1, 3, 16]));

        let backoff = Duration::from_millis(10)..=Duration::from_millis(200);
        let open = || node.jobs(QUEUE).attempts(3).retry_after(backoff.clone()).into_future();
        let queue = patiently(open).await;
        let incident = Incident { node, queue, jobs: Mutex::default() };

        let busy = async { futures::join!(incident.push(), incident.work(), incident.retry()) };
        tokio::select! {
            biased;
            verdict = incident.operate() => verdict,
            _ = busy => Err("the application has ended".into()),
        }
    })
    .await
}

impl Incident {
    async fn push(&self) {
        for position in 0..MAX_JOBS {
            let text = pick(&TEXTS);
            let group = pick(&GROUPS);
            self.jobs.lock().push(Model { text, group, ..Model::default() });

            let delay = if chance(0.3) { 2 * TIMEOUT } else { Duration::ZERO };
            let id = id_of(position);
            let push = || self.queue.push(text.into()).id(id).remember(TIMEOUT).group(group);
            patiently(|| push().after(delay).into_future()).await;
            self.jobs.lock()[position].is_confirmed = true;
            pause(150).await;
        }
    }

    async fn work(&self) {
        let worker = patiently(|| self.node.worker::<String>(QUEUE).at_once(3).into_future()).await;
        let jobs = stream::unfold(worker, |mut worker| async move {
            Some((worker.recv().await.ok()??, worker))
        });
        jobs.for_each_concurrent(None, |job| self.fail(job)).await;
    }

    async fn fail(&self, job: Job<String>) {
        pause(100).await;

        let reason = pick(&REASONS);
        let model = &mut self.jobs.lock()[position_of(job.id())];
        model.attempts += 1;
        model.reason = Some(reason);
        job.fail(reason);
    }

    /// Retries single jobs, which makes them lose their reasons.
    async fn retry(&self) {
        loop {
            pause(100).await;
            let pushed = self.jobs.lock().len();
            let position = fastrand::usize(..pushed);
            let before = self.jobs.lock()[position].clone();
            if before.reason.is_none() {
                continue;
            }

            self.jobs.lock()[position].retry_steps += 1;
            let is_retried = patiently(|| self.queue.retry(id_of(position))).await;

            let model = &mut self.jobs.lock()[position];
            model.retry_steps += 1;
            if is_retried && model.attempts == before.attempts {
                model.reason = None;
            }
        }
    }

    async fn operate(&self) -> Verdict {
        for _ in 0..ROUNDS {
            pause(1500).await;
            let change = pick(&[
                Change::Retry,
                Change::RunNow,
                Change::Discard,
                Change::Discard,
                Change::Cancel,
            ]);
            let selection = self.draw_selection(change);
            let verdict = self.change_and_check(&selection, change).await;
            verdict.map_err(|error| format!("{change:?} of {selection:?}: {error}"))?;
        }
        Ok(())
    }

    fn draw_selection(&self, change: Change) -> Selection {
        let mut conditions = Vec::new();
        if chance(0.7) {
            conditions.push(Condition::Contains(pick(&TEXTS).into()));
        }
        if chance(0.4) {
            conditions.push(Condition::Group(pick(&GROUPS).into()));
        }
        // A running job that is cancelled still ends its attempt, so the model would have a later reason.
        if change != Change::Cancel && chance(0.6) {
            conditions.push(Condition::Reason(pick(&REASONS).into()));
        } else if change == Change::RunNow {
            // It is refused for a mix of scheduled and retrying jobs, and only the scheduled ones are parked.
            conditions.push(Condition::Scheduled);
        }
        Selection { queue: self.queue.name().clone(), conditions }
    }

    async fn change_and_check(&self, selection: &Selection, change: Change) -> Verdict {
        let models_before = self.jobs.lock().clone();
        let before = self.list().await;

        let mut scan = Scan::new(queue_client(&self.node), selection.clone());
        let mut first_late = usize::MAX;
        while !scan.is_over() {
            scan.change_next(change).await.map_err(|error| describe(&error))?;
            first_late = first_late.min(self.jobs.lock().len());
            pause(200).await;
        }

        let confirmed = self.jobs.lock().iter().filter(|job| job.is_confirmed).count();
        let after = self.list().await;
        let models = self.jobs.lock().clone();
        let removes = matches!(change, Change::Discard | Change::Cancel);

        let mut removed = 0;
        for (position, model) in models.iter().enumerate().take(confirmed) {
            let is_gone = !after.contains_key(&position);
            if position >= first_late && is_gone {
                return Err(format!("job {position} was pushed later, and is gone"));
            }
            let (Some(listed), Some(earlier)) =
                (before.get(&position), models_before.get(position))
            else {
                continue;
            };

            let matches = model.matches(selection, model.reason);
            removed += usize::from(is_gone);
            if is_gone && !(removes && matches) {
                return Err(format!("job {position} does not match, and is gone: {model:?}"));
            }
            if change == Change::Cancel && matches && !is_gone {
                return Err(format!("job {position} matches, and has stayed"));
            }

            // Nothing but the selection changes a parked job that nobody retries.
            let is_left_alone =
                model.retry_steps == earlier.retry_steps && model.retry_steps % 2 == 0;
            if is_parked(listed) && is_left_alone {
                check_parked(selection, change, listed, after.get(&position), earlier, model)
                    .map_err(|error| format!("job {position} {error}: {listed:?}, {model:?}"))?;
            }
        }

        // The jobs whose pushes overlap with the beginning or the end are not counted here.
        let uncertain = first_late + 2 - models_before.len();
        let changed = scan.progress().changed;
        if removes && !(removed..=removed + uncertain).contains(&changed) {
            return Err(format!("it reports {changed} jobs, but {removed} are gone"));
        }
        Ok(())
    }

    /// Lists all jobs by their positions.
    async fn list(&self) -> BTreeMap<usize, QueueJob> {
        patiently(|| self.try_list()).await
    }

    /// Its selection has no condition, so a mistake in matching does not affect it.
    async fn try_list(&self) -> Result<BTreeMap<usize, QueueJob>, ClientError> {
        let all = Selection::new(self.queue.name().clone());
        let mut scan = Scan::new(queue_client(&self.node), all);
        let mut jobs = BTreeMap::new();
        while !scan.is_over() {
            for view in scan.list_next().await? {
                jobs.insert(position_of(view.job.id), view.job);
            }
        }
        Ok(jobs)
    }
}

impl Model {
    fn matches(&self, selection: &Selection, reason: Option<&str>) -> bool {
        selection.conditions.iter().all(|condition| match condition {
            Condition::Contains(text) => self.text == text,
            Condition::Group(name) => self.group == name,
            Condition::Reason(text) => reason == Some(text),
            Condition::Scheduled => reason.is_none(),
            other => unreachable!("{other:?} is never drawn"),
        })
    }
}

/// Checks that a parked job has changed if it matches, and only then.
fn check_parked(
    selection: &Selection,
    change: Change,
    before: &QueueJob,
    after: Option<&QueueJob>,
    earlier: &Model,
    model: &Model,
) -> Verdict {
    let is_for_state = match change {
        Change::Retry => before.state == JobState::Failed,
        Change::RunNow => before.state == JobState::Delayed,
        Change::Discard | Change::Cancel => true,
    };
    let must_change = is_for_state && model.matches(selection, before.reason.as_deref());

    // A job that is parked in both lists can have used all its attempts in between.
    let is_still_parked = after.is_some_and(is_parked);
    if must_change && is_still_parked && model.attempts == earlier.attempts {
        return Err("matches, and has not changed".into());
    }
    if !must_change && !is_still_parked {
        return Err("does not match, and has changed".into());
    }
    Ok(())
}

/// The list shows a last attempt that is running as failed too, but with a reason of its own.
fn is_parked(job: &QueueJob) -> bool {
    let has_own_reason = job.reason.as_deref().is_some_and(|reason| REASONS.contains(&reason));
    (job.state == JobState::Failed && has_own_reason) || job.due_in > TIMEOUT
}

/// The ids begin with 1, because the nil id is refused.
fn id_of(position: usize) -> JobId {
    JobId(position as u128 + 1)
}

fn position_of(id: JobId) -> usize {
    id.0 as usize - 1
}

async fn pause(most_millis: u64) {
    sleep(Duration::from_millis(fastrand::u64(1..=most_millis))).await;
}
