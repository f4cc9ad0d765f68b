//! Shows jobs as a table, or as JSON.

use dchan::{JobState, Namespace, Node, Priority, QueueJob};
use serde::Serialize;

use super::{format_seconds, queues::FoundQueue, seconds_since};
use crate::{
    escape::{Escaped, Excerpt},
    table::table_of_columns,
};

/// The beginning of the reason that a queue gives for a job that no worker could read.
const UNREADABLE_REASON: &str = "no free worker can read it";

/// A job, in the table and in JSON. Times are in seconds.
#[derive(Serialize)]
pub(super) struct JobRow {
    id: String,
    queue: String,
    node: String,
    replicated: bool,
    state: JobState,
    attempts: u32,
    age: u64,
    due_in: u64,
    reason: Option<String>,
    unique: Option<String>,
    /// This and the next five fields are left out where they have their defaults.
    #[serde(skip_serializing_if = "Option::is_none")]
    priority: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    group: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_in: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    topic: Option<String>,
    /// The batch of which the job is a member.
    #[serde(skip_serializing_if = "Option::is_none")]
    batch: Option<String>,
    /// The batch for whose end the job waits.
    #[serde(skip_serializing_if = "Option::is_none")]
    after_batch: Option<String>,
    /// The job: a text as it is, and any other value as JSON.
    text: Option<String>,
}

impl JobRow {
    pub(super) fn new(queue: &FoundQueue, job: QueueJob, text: Option<String>) -> Self {
        let priority = match job.priority {
            Priority::Normal => None,
            priority => Some(priority.to_string()),
        };

        Self {
            id: job.id.to_string(),
            queue: queue.status.name.as_str().into(),
            node: queue.node.to_string(),
            replicated: queue.status.is_replicated,
            state: job.state,
            attempts: job.attempts,
            age: seconds_since(job.pushed_at),
            due_in: job.due_in.as_secs(),
            reason: job.reason,
            unique: job.unique,
            priority,
            group: job.group,
            expires_in: job.expires_in.map(|time| time.as_secs()),
            topic: job.topic,
            batch: job.batch.map(|id| id.to_string()),
            after_batch: job.after_batch.map(|id| id.to_string()),
            text,
        }
    }

    /// Returns the cells of this job's row in [`jobs_table`].
    fn cells(&self) -> [String; 10] {
        let state = match self.state {
            _ if self.after_batch.is_some() => "after batch".into(),
            JobState::Delayed => format!("in {}", format_seconds(self.due_in)),
            state => format!("{state:?}").to_lowercase(),
        };
        let payload = match &self.text {
            Some(text) => Excerpt(text.as_bytes()).to_string(),
            None => String::new(),
        };

        [
            self.id.clone(),
            state,
            Escaped(self.priority.as_deref().unwrap_or("normal")).to_string(),
            Escaped(self.group.as_deref().unwrap_or_default()).to_string(),
            Escaped(self.topic.as_deref().unwrap_or_default()).to_string(),
            self.batch.as_ref().or(self.after_batch.as_ref()).cloned().unwrap_or_default(),
            self.attempts.to_string(),
            format_seconds(self.age),
            payload,
            Escaped(self.reason.as_deref().unwrap_or_default()).to_string(),
        ]
    }
}

pub(super) fn jobs_table(jobs: &[JobRow]) -> String {
    let head = [
        "JOB", "STATE", "PRIORITY", "GROUP", "TOPIC", "BATCH", "ATTEMPTS", "AGE", "PAYLOAD",
        "REASON",
    ];
    let mut rows = vec![head.map(str::to_owned)];
    rows.extend(jobs.iter().map(JobRow::cells));

    let is_shown = head.map(|column| match column {
        "PRIORITY" | "GROUP" => {
            jobs.iter().any(|job| job.priority.is_some() || job.group.is_some())
        }
        "TOPIC" => jobs.iter().any(|job| job.topic.is_some()),
        "BATCH" => jobs.iter().any(|job| job.batch.is_some() || job.after_batch.is_some()),
        _ => true,
    });
    table_of_columns(&rows, is_shown)
}

/// Gives the jobs that no worker can read a more precise reason. The queue does not learn why a worker cannot read a job,
/// but the worker reports that to the overview.
pub(super) async fn explain_unreadable(node: &Node, queue: &Namespace, rows: &mut [JobRow]) {
    let vague_reasons: Vec<&mut String> = rows
        .iter_mut()
        .filter_map(|row| row.reason.as_mut())
        .filter(|reason| reason.starts_with(UNREADABLE_REASON))
        .collect();
    if vague_reasons.is_empty() {
        return;
    }

    // A trouble is a problem that `dchan top` would show. `on` names what it concerns, and `why` its cause.
    let troubles = node.overview().next().await.troubles;
    let channel = format!("channel/{}", queue.as_str());
    let trouble = troubles
        .iter()
        .find(|trouble| trouble.kind == "unreadable" && trouble.on.contains(&channel));
    let Some(trouble) = trouble else {
        return;
    };

    for reason in vague_reasons {
        reason.clone_from(&trouble.why);
    }
}
