//! Lists the first jobs in each state.

use dchan::{JobState, Namespace, Node, QueueError, QueueJob, QueueStatus, internal};
use dchan_jobs::internal::{JobView, WorkerSearch};
use dchan_report::internal::Text;
use tracing::info;

use super::{
    job_rows::{JobRow, JobTable, add_workers, explain_unreadable, why_unreadable},
    near_miss, queue_rows,
};
use crate::{
    args::JobsArgs,
    errors::queue_failure,
    escape::{Escaped, to_json},
    exit::Failure,
    log::TARGET,
    stop::Stop,
};

/// Lists the jobs of a queue. As text, the list follows the queue's job counts.
pub(super) async fn show(
    node: &Node,
    mut queue: QueueStatus,
    args: &JobsArgs,
    stop: &Stop,
) -> Result<String, Failure> {
    if let Some(group) = &args.group {
        // The group's counts are shown in place of the queue's. `unopened` is a handle that does not create the queue.
        let counts = internal::unopened(node, &queue.name).group(group).counts().await;
        queue.jobs = counts.map_err(queue_failure)?;
        queue.sought = 0;
    }

    let mut rows = job_rows(node, &queue, args).await.map_err(queue_failure)?;
    let has_empty_group = args.group.is_some() && rows.is_empty() && args.count > 0;
    if has_empty_group && let Some(selection) = args.selection() {
        near_miss::report(internal::queue_client(node), &selection, stop).await;
    }

    let why_unreadable = why_unreadable(node, &queue.name, &rows).await;
    add_workers(&mut WorkerSearch::new(node), &mut rows).await;

    if args.json {
        if let Some(why) = &why_unreadable {
            explain_unreadable(&mut rows, why);
        }
        return Ok(to_json(&rows));
    }
    let mut text = queue_rows::show(node, &[queue], false).await?;
    if !rows.is_empty() {
        text.push('\n');
        text += &JobTable::default().add(&rows);
    }

    if let Some(why) = &why_unreadable {
        text += &format!("\nWhy no worker can read them: {}\n", Escaped(why));
    }
    Ok(text)
}

/// Lists the jobs of a queue with their payloads.
async fn job_rows(
    node: &Node,
    queue: &QueueStatus,
    args: &JobsArgs,
) -> Result<Vec<JobRow>, QueueError> {
    let name = &queue.name;
    let states = match args.state {
        Some(state) => vec![state.into()],
        None => vec![JobState::Failed, JobState::Running, JobState::Delayed, JobState::Waiting],
    };

    let mut rows = Vec::new();
    for state in states {
        let jobs = jobs_in_state(node, name, state, args).await?;
        let total = count_in(queue, state);
        if !jobs.is_empty() && jobs.len() == args.count && total > args.count {
            let state = format!("{state:?}").to_lowercase();
            info!(target: TARGET, "--count limits the list to {} of {total} {state} jobs", args.count);
        }

        for job in jobs {
            let text = payload(node, name, &job, args.json).await?;
            let view = view_if_running(node, name, &job).await?;
            rows.push(JobRow::new(name, job, text, view.as_ref()));
        }
    }
    Ok(rows)
}

/// Fetches up to `--count` jobs in one state, page by page.
async fn jobs_in_state(
    node: &Node,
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
            None => {
                let after = after.map(|job| job.number);
                internal::queue_client(node).jobs(name, state, after, most).await?
            }
        };
        if page.is_empty() {
            break;
        }
        jobs.extend(page);
    }
    Ok(jobs)
}

fn count_in(queue: &QueueStatus, state: JobState) -> usize {
    let counts = queue.jobs;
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
    queue: &Namespace,
    job: &QueueJob,
) -> Result<Option<JobView>, QueueError> {
    if job.state != JobState::Running {
        return Ok(None);
    }

    let mut found = internal::queue_client(node).find(Some(queue.clone()), job.id).await?;
    Ok(found.pop().and_then(|found| found.view))
}

/// Reads the payload of a job as text: the whole for JSON, and its beginning for a table.
pub(super) async fn payload(
    node: &Node,
    queue: &Namespace,
    job: &QueueJob,
    as_json: bool,
) -> Result<Option<String>, QueueError> {
    let read = if as_json {
        read_payload(node, queue, job).await
    } else {
        internal::queue_client(node)
            .excerpt(queue, job.id)
            .await
            .map_err(QueueError::from)
    };

    match read {
        // A damaged job cannot be read. It is listed without its payload, and has its reason.
        Err(QueueError::Refused(_)) if job.state == JobState::Failed => Ok(None),
        read => read,
    }
}

/// Reads the whole payload of a job as text. Returns `None` if the job is gone, or cannot be shown as text.
async fn read_payload(
    node: &Node,
    queue: &Namespace,
    job: &QueueJob,
) -> Result<Option<String>, QueueError> {
    let Some((_headers, message)) = internal::queue_client(node).read(queue, job.id).await? else {
        return Ok(None);
    };
    let text = message.read::<Text>().ok();
    Ok(text.map(|text| String::from_utf8_lossy(&text).into_owned()))
}
