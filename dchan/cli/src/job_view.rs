//! `dchan jobs NAME ID`: shows one job.

use std::collections::BTreeMap;

use dchan::{JobId, JobStatus, Namespace, Node, QueueError, internal::queue_client};
use dchan_jobs::internal::{JobCause, JobView, WorkerSearch};
use dchan_report::internal::Text;
use serde::Serialize;

use crate::{
    escape::{Escaped, Lines, to_json},
    jobs::{format_seconds, name_of_worker, seconds_since},
    table::table,
};

/// A job in JSON, with the names that a list of jobs has. Fields are never renamed or removed, as programs read them.
#[derive(Serialize)]
struct ShownJob {
    id: String,
    queue: String,
    state: JobStatus,
    /// `None` if the job is over.
    #[serde(flatten)]
    details: Option<Details>,
}

/// What the queue knows of a job that is not over. Times are in seconds.
#[derive(Serialize)]
struct Details {
    attempts: u32,
    max_attempts: Option<u32>,
    priority: String,
    group: Option<String>,
    unique: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    topic: Option<String>,
    /// The batch of which the job is a member.
    #[serde(skip_serializing_if = "Option::is_none")]
    batch: Option<String>,
    /// The batch for whose end the job waits.
    #[serde(skip_serializing_if = "Option::is_none")]
    after_batch: Option<String>,
    age: u64,
    due_in: u64,
    runtime: Option<u64>,
    /// The name and the address of the node that runs the job.
    #[serde(skip_serializing_if = "Option::is_none")]
    worker: Option<String>,
    failed_ago: Option<u64>,
    expires_in: Option<u64>,
    reason: Option<String>,
    /// What kind of end `reason` describes.
    cause: Option<JobCause>,
    headers: BTreeMap<String, String>,
    text: Option<String>,
}

/// Returns the text to print, or `None` if the queue does not know the id.
pub(crate) async fn show(
    node: &Node,
    queue: &Namespace,
    id: JobId,
    as_json: bool,
) -> Result<Option<String>, QueueError> {
    let client = queue_client(node);

    // The content is read before the state, so that a job that ends in between is shown as ended, and not as a job
    // without content.
    let content = client.read(queue, id).await?;
    let Some(found) = client.find(Some(queue.clone()), id).await?.pop() else {
        return Ok(None);
    };

    let loan = found.view.as_ref().and_then(JobView::loan);
    let mut details = found.view.map(Details::from);
    if let Some(details) = &mut details
        && let Some((headers, message)) = content
    {
        details.headers = headers.iter().map(|(key, value)| (key.into(), value.into())).collect();
        details.text =
            message.read::<Text>().ok().map(|text| String::from_utf8_lossy(&text).into());
    }

    if let Some(details) = &mut details
        && let Some(loan) = loan
    {
        let workers = WorkerSearch::new(node).find(&[loan]).await;
        details.worker = workers.get(&id).map(name_of_worker);
    }

    let job =
        ShownJob { id: id.to_string(), queue: queue.as_str().into(), state: found.status, details };
    let text = if as_json { to_json(&job) } else { job.to_text() };
    Ok(Some(text))
}

impl ShownJob {
    fn to_text(&self) -> String {
        let state = self.state.to_string();
        let mut rows = vec![row("job", &self.id), row("queue", &self.queue), row("state", &state)];
        let Some(details) = &self.details else {
            return table(&rows);
        };

        rows.extend(details.rows());
        let mut text = table(&rows);
        text += &section("content", details.text.as_deref().unwrap_or("(it cannot be shown)"));
        if let Some(reason) = &details.reason {
            text += &section("last error", reason);
        }
        text
    }
}

impl Details {
    /// Returns a row of the table for each detail that the job has.
    fn rows(&self) -> Vec<[String; 2]> {
        let limit = match self.max_attempts {
            Some(limit) => limit.to_string(),
            None => "unlimited".into(),
        };
        let mut rows = vec![
            row("attempts", &format!("{} of {limit}", self.attempts)),
            row("priority", &self.priority),
        ];
        if let Some(group) = &self.group {
            rows.push(row("group", group));
        }
        if let Some(key) = &self.unique {
            rows.push(row("unique key", key));
        }
        if let Some(topic) = &self.topic {
            rows.push(row("topic", topic));
        }
        if let Some(batch) = &self.batch {
            rows.push(row("batch", batch));
        }
        if let Some(batch) = &self.after_batch {
            rows.push(row("waits for", &format!("the end of batch {batch}")));
        }

        rows.push(row("pushed", &format!("{} ago", format_seconds(self.age))));
        if self.due_in > 0 {
            rows.push(row("due in", &format_seconds(self.due_in)));
        }
        if let Some(seconds) = self.runtime {
            rows.push(row("runtime", &format_seconds(seconds)));
        }
        if let Some(worker) = &self.worker {
            rows.push(row("worker", worker));
        }
        if let Some(seconds) = self.failed_ago {
            rows.push(row("failed", &format!("{} ago", format_seconds(seconds))));
        }
        if let Some(seconds) = self.expires_in {
            rows.push(row("expires in", &format_seconds(seconds)));
        }

        for (key, value) in &self.headers {
            rows.push(row("header", &format!("{key}={value}")));
        }
        rows
    }
}

impl From<JobView> for Details {
    fn from(JobView { job, max_attempts, runtime, failed_ago, .. }: JobView) -> Self {
        Self {
            attempts: job.attempts,
            max_attempts,
            priority: job.priority.to_string(),
            group: job.group,
            unique: job.unique,
            topic: job.topic,
            batch: job.batch.map(|id| id.to_string()),
            after_batch: job.after_batch.map(|id| id.to_string()),
            age: seconds_since(job.pushed_at),
            due_in: job.due_in.as_secs(),
            runtime: runtime.map(|time| time.as_secs()),
            worker: None,
            failed_ago: failed_ago.map(|time| time.as_secs()),
            expires_in: job.expires_in.map(|time| time.as_secs()),
            reason: job.reason,
            cause: job.cause,
            headers: BTreeMap::new(),
            text: None,
        }
    }
}

fn row(name: &str, value: &str) -> [String; 2] {
    [name.into(), Escaped(value).to_string()]
}

/// Formats a text under a title. Its lines are indented, so that none can pass for a row of the table or for a title.
fn section(title: &str, text: &str) -> String {
    let lines: String = text.lines().map(|line| format!("  {}\n", Lines(line))).collect();
    format!("\n{title}:\n{lines}")
}
