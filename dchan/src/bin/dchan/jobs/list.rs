//! Lists the first jobs in each state, of queues of any kind and release.

use dchan::{JobState, Namespace, Node, QueueError, QueueJob, internal};
use dchan_jobs::internal::{JobView, WorkerSearch};
use dchan_report::internal::Text;
use tracing::info;

use super::{
    errors::Errors,
    job_rows::{JobRow, JobTable, add_workers, explain_unreadable, why_unreadable},
    near_miss, queue_rows,
    queues::{FoundQueue, Queues},
};
use crate::{
    args::JobsArgs,
    escape::{Escaped, to_json},
    exit::Failure,
    job_control,
    log::TARGET,
    queue_store::QueueStore,
    stop::Stop,
};

/// Lists the jobs of the queues that were found. As text, the list follows the job counts of these queues.
pub(super) async fn show(
    mut queues: Queues<'_>,
    name: &Namespace,
    args: &JobsArgs,
    errors: &mut Errors,
    stop: &Stop,
) -> Result<String, Failure> {
    let node = queues.node;
    if let Some(group) = &args.group {
        // Only a replicated queue has groups. The group's counts are shown in place of the queue's.
        queues.stranded.clear();
        queues.found.retain(|queue| queue.status.is_replicated);
        for queue in &mut queues.found {
            // `unopened` is a handle that does not create the queue.
            let counts = internal::unopened(node, name).group(group).counts().await;
            queue.status.sought = 0;
            queue.status.jobs = counts.map_err(job_control::queue_failure)?;
        }
    }

    let mut rows = Vec::new();
    for queue in &queues.found {
        let answer = job_rows(node, queue, args).await;
        if let Some(listed) = queue.record(answer, errors) {
            rows.extend(listed);
        }
    }
    let has_empty_group =
        args.group.is_some() && rows.is_empty() && args.count > 0 && !queues.found.is_empty();
    if has_empty_group && let Some(selection) = args.selection() {
        near_miss::report(internal::queue_client(node), &selection, stop).await;
    }

    let why_unreadable = why_unreadable(node, name, &rows).await;
    add_workers(&mut WorkerSearch::new(node), &mut rows).await;

    if args.json {
        if let Some(why) = &why_unreadable {
            explain_unreadable(&mut rows, why);
        }
        return Ok(to_json(&rows));
    }
    let mut text = queue_rows::show(&queues, false, errors).await;
    if !rows.is_empty() {
        text.push('\n');
        text += &JobTable::default().add(&rows);
    }

    // The table keeps the stored reason, because `--reason` finds only that.
    if let Some(why) = &why_unreadable {
        text += &format!("\nWhy no worker can read them: {}\n", Escaped(why));
    }
    Ok(text)
}

/// Lists the jobs of one queue with their payloads.
async fn job_rows(
    node: &Node,
    queue: &FoundQueue,
    args: &JobsArgs,
) -> Result<Vec<JobRow>, QueueError> {
    let store = queue.store(node);
    let name = &queue.status.name;
    let states = match args.state {
        Some(state) => vec![state.into()],
        None => vec![JobState::Failed, JobState::Running, JobState::Delayed, JobState::Waiting],
    };

    let mut rows = Vec::new();
    for state in states {
        let jobs = jobs_in_state(node, &store, name, state, args).await?;
        let total = count_in(queue, state);
        if !jobs.is_empty() && jobs.len() == args.count && total > args.count {
            let state = format!("{state:?}").to_lowercase();
            info!(target: TARGET, "--count limits the list to {} of {total} {state} jobs", args.count);
        }

        for job in jobs {
            let text = payload(node, queue, &job, args.json).await?;
            let view = view_if_running(node, queue, &job).await?;
            rows.push(JobRow::new(queue, job, text, view.as_ref()));
        }
    }
    Ok(rows)
}

/// Fetches up to `--count` jobs in one state, page by page.
async fn jobs_in_state(
    node: &Node,
    store: &QueueStore<'_>,
    name: &Namespace,
    state: JobState,
    args: &JobsArgs,
) -> Result<Vec<QueueJob>, QueueError> {
    let mut jobs = Vec::new();
    while jobs.len() < args.count {
        let after = jobs.last();
        let most = args.count - jobs.len();
        let page = match &args.group {
            Some(group) => {
                internal::unopened(node, name).group(group).jobs(state, after, most).await?
            }
            None => store.jobs(name, state, after, most).await?,
        };
        if page.is_empty() {
            break;
        }
        jobs.extend(page);
    }
    Ok(jobs)
}

fn count_in(queue: &FoundQueue, state: JobState) -> usize {
    let counts = queue.status.jobs;
    match state {
        JobState::Waiting => counts.waiting,
        JobState::Delayed => counts.delayed,
        JobState::Running => counts.running,
        JobState::Failed => counts.failed,
        _ => 0,
    }
}

/// Returns what the leader knows of a running job, such as its runtime.
async fn view_if_running(
    node: &Node,
    queue: &FoundQueue,
    job: &QueueJob,
) -> Result<Option<JobView>, QueueError> {
    if job.state != JobState::Running || !queue.status.is_replicated {
        return Ok(None);
    }

    match internal::find_job(node, &queue.status.name, job.id).await {
        Ok(found) => Ok(found.and_then(|found| found.view)),
        // The leader is older than this request.
        Err(QueueError::Refused(_)) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Reads the payload of a job as text: the whole for JSON, and its beginning for a table.
pub(super) async fn payload(
    node: &Node,
    queue: &FoundQueue,
    job: &QueueJob,
    as_json: bool,
) -> Result<Option<String>, QueueError> {
    let store = queue.store(node);
    let name = &queue.status.name;
    let read = if as_json {
        read_payload(&store, name, job).await
    } else {
        store.excerpt(name, job.id).await
    };

    match read {
        // A damaged job cannot be read. It is listed without its payload, and has its reason.
        Err(QueueError::Refused(_)) if job.state == JobState::Failed => Ok(None),
        read => read,
    }
}

/// Reads the whole payload of a job as text. Returns `None` if the job is gone, or cannot be shown as text.
async fn read_payload(
    store: &QueueStore<'_>,
    name: &Namespace,
    job: &QueueJob,
) -> Result<Option<String>, QueueError> {
    let Some(message) = store.read(name, job.id).await? else {
        return Ok(None);
    };
    let text = message.read::<Text>().ok();
    Ok(text.map(|text| String::from_utf8_lossy(&text).into_owned()))
}
