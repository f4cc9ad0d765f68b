//! Shows, cancels, runs or waits for one job.
//!
//! The functions reach the queue through `internal::unopened`, a handle that does not create it as opening would.

use dchan::{JobEnd, JobId, JobStatus, Namespace, Node, internal};
use dchan_jobs::internal::{Condition, Scan, Selection, ShortId};

use crate::{
    args::GivenId,
    errors::{client_failure, queue_failure, refusal},
    escape::Escaped,
    exit::Failure,
    job_view,
    progress::Progress,
    wait_report::report_while_waiting,
};

/// The error for an id that the queue does not know.
const UNKNOWN_JOB: &str =
    "no such job, or it has been over for so long that its outcome is forgotten";

pub(super) async fn show(
    node: &Node,
    queue: &Namespace,
    job: &GivenId,
    as_json: bool,
) -> Result<String, Failure> {
    let job = whole_id(node, queue, job).await?;
    let text = job_view::show(node, queue, job, as_json).await.map_err(queue_failure)?;
    text.ok_or_else(|| refusal(UNKNOWN_JOB))
}

pub(super) async fn cancel(
    node: &Node,
    queue: &Namespace,
    job: &GivenId,
) -> Result<String, Failure> {
    let job = whole_id(node, queue, job).await?;
    match internal::unopened(node, queue).cancel(job).await.map_err(queue_failure)? {
        JobStatus::Cancelled => Ok("cancelled\n".into()),
        JobStatus::Running => Ok("cancelled while running: its worker is told to stop it\n".into()),
        JobStatus::Done => Err(refusal("the job is done already")),
        JobStatus::Expired => Err(refusal("the job has expired already")),
        _ => Err(refusal(UNKNOWN_JOB)),
    }
}

pub(super) async fn run_now(
    node: &Node,
    queue: &Namespace,
    job: &GivenId,
) -> Result<String, Failure> {
    let job = whole_id(node, queue, job).await?;
    let was_delayed =
        internal::queue_client(node).run_now(queue, job).await.map_err(client_failure)?;
    if !was_delayed {
        return Err(refusal("no such job, or the job is not delayed, or waits for a batch"));
    }
    Ok("1 job made ready\n".into())
}

/// Waits for the end of a job. Fails unless the job is done.
pub(super) async fn wait(node: &Node, queue: &Namespace, job: JobId) -> Result<String, Failure> {
    let queue = internal::unopened(node, queue);
    let end =
        report_while_waiting(queue.outcome(job), || "waits for the end of the job".into()).await;

    match end.map_err(queue_failure)? {
        JobEnd::Done => Ok("done\n".into()),
        JobEnd::Failed(reason) => {
            Err(refusal(&format!("the job has failed: {}", Escaped(&reason))))
        }
        JobEnd::Cancelled => Err(refusal("the job was cancelled")),
        JobEnd::Expired => Err(refusal("the job has expired")),
        _ => Err(refusal(UNKNOWN_JOB)),
    }
}

async fn whole_id(node: &Node, queue: &Namespace, job: &GivenId) -> Result<JobId, Failure> {
    match job {
        GivenId::Whole(id) => Ok(*id),
        GivenId::Short(digits) => complete_id(node, queue, digits).await,
    }
}

/// Returns the id of the only job in the queue that has these first and last digits.
async fn complete_id(node: &Node, queue: &Namespace, id: &ShortId) -> Result<JobId, Failure> {
    let selection = Selection::new(queue.clone()).and(Condition::Id(id.clone()));
    let mut scan = Scan::new(internal::queue_client(node), selection).at_most(2);
    let progress = Progress::of_scan(&scan);

    let mut ids = Vec::new();
    while !scan.is_over() {
        let views = scan.list_next().await.map_err(client_failure)?;
        ids.extend(views.iter().map(|view| view.job.id));
        progress.follow(&scan);
    }

    match ids[..] {
        [id] => Ok(id),
        [] => {
            Err(refusal("no job in the queue has such an id: one that is over needs all 32 digits"))
        }
        [one, other, ..] => {
            Err(refusal(&format!("several jobs have such an id, such as {one} and {other}")))
        }
    }
}
