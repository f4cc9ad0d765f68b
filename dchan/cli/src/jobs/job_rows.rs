//! Shows jobs as a table, or as JSON.

use dchan::{
    JobId, JobState, Namespace, Node, Priority,
    internal::{name_with_addr, node_name},
};
use dchan_core::{
    NodeEntry,
    internal::{TextForm, escape},
};
use dchan_jobs::internal::{ClientError, JobCause, JobTexts, JobView, WorkerSearch};
use serde::Serialize;

use super::{format_seconds, seconds_since};
use crate::{
    errors::queue_failure,
    escape::{Escaped, Excerpt, Name},
    exit::Failure,
    table::Table,
};

const HEAD: [&str; 12] = [
    "JOB", "STATE", "PRIORITY", "GROUP", "TOPIC", "BATCH", "ATTEMPTS", "AGE", "RUNTIME", "WORKER",
    "PAYLOAD", "REASON",
];

/// A job, in the table and in JSON. Times are in seconds.
#[derive(Serialize)]
pub(super) struct JobRow {
    #[serde(with = "dchan::hex_id")]
    id: JobId,
    queue: String,
    state: JobState,
    attempts: u32,
    age: u64,
    due_in: u64,
    reason: Option<String>,
    /// What kind of end `reason` describes.
    cause: Option<JobCause>,
    /// Why a worker cannot decode the job. This is kept out of `reason`, because `--reason` would not find it.
    #[serde(skip_serializing_if = "Option::is_none")]
    why_unreadable: Option<String>,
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
    #[serde(skip_serializing_if = "Option::is_none")]
    runtime: Option<u64>,
    #[serde(skip)]
    loan: Option<(JobId, u64)>,
    /// The name and the address of the node that runs the job.
    #[serde(skip_serializing_if = "Option::is_none")]
    worker: Option<String>,
    /// The part of the job that has the text of `--contains`.
    #[serde(skip_serializing_if = "Option::is_none")]
    matched: Option<String>,
    /// The job: a text as it is, and any other value as JSON.
    text: Option<String>,
}

impl JobRow {
    /// Makes a row whose text is the excerpt of the view, if that has one.
    pub(super) fn new(queue: &Namespace, view: JobView) -> Self {
        let loan = view.loan();
        let JobView { job, runtime, excerpt, .. } = view;
        let priority = match job.priority {
            Priority::Normal => None,
            priority => Some(priority.to_string()),
        };

        Self {
            id: job.id,
            queue: queue.as_str().into(),
            state: job.state,
            attempts: job.attempts,
            age: seconds_since(job.pushed_at),
            due_in: job.due_in.as_secs(),
            reason: job.reason,
            cause: job.cause,
            why_unreadable: None,
            unique: job.unique,
            priority,
            group: job.group,
            expires_in: job.expires_in.map(|time| time.as_secs()),
            topic: job.topic,
            batch: job.batch.map(|id| id.to_string()),
            after_batch: job.after_batch.map(|id| id.to_string()),
            loan,
            runtime: runtime.map(|time| time.as_secs()),
            worker: None,
            matched: None,
            text: excerpt,
        }
    }

    /// Notes that the excerpt is the part of the job that has the text of `--contains`.
    pub(super) fn mark_excerpt_as_match(&mut self) {
        self.matched.clone_from(&self.text);
    }

    /// Takes the next of the `texts` as that of this job.
    pub(super) async fn read_text(&mut self, texts: &mut JobTexts<'_>) -> Result<(), Failure> {
        self.text = match texts.read_next().await {
            Ok(text) => text,
            // A damaged job cannot be read. It is listed without its payload, and has its reason.
            Err(ClientError::Refused(_) | ClientError::TooLarge { .. })
                if self.state == JobState::Failed =>
            {
                None
            }
            Err(error) => return Err(queue_failure(error.into())),
        };
        Ok(())
    }

    /// Returns the length of the text in bytes. All other fields are short.
    pub(super) fn text_len(&self) -> usize {
        self.text.as_ref().map_or(0, String::len)
    }

    /// Returns the cells of this job's row in a [`JobTable`].
    fn cells(&self) -> [String; HEAD.len()] {
        let state = match self.state {
            JobState::Delayed if self.after_batch.is_some() => "after batch".into(),
            JobState::Delayed => format!("in {}", format_seconds(self.due_in)),
            state => format!("{state:?}").to_lowercase(),
        };
        let payload = match (&self.matched, &self.text) {
            // Its backslashes stay single, so that the part can be pasted into another search.
            (Some(part), _) => format!("'{}'", escape(part, TextForm::Line)),
            (None, Some(text)) => Excerpt(text.as_bytes()).to_string(),
            (None, None) => String::new(),
        };
        let if_missing = if self.state == JobState::Running { "unknown" } else { "" };

        [
            self.id.to_string(),
            state,
            Escaped(self.priority.as_deref().unwrap_or("normal")).to_string(),
            Name(self.group.as_deref().unwrap_or_default()).to_string(),
            Escaped(self.topic.as_deref().unwrap_or_default()).to_string(),
            self.batch.as_ref().or(self.after_batch.as_ref()).cloned().unwrap_or_default(),
            self.attempts.to_string(),
            format_seconds(self.age),
            self.runtime.map_or(if_missing.into(), format_seconds),
            Escaped(self.worker.as_deref().unwrap_or(if_missing)).to_string(),
            payload,
            Escaped(self.reason.as_deref().unwrap_or_default()).to_string(),
        ]
    }

    pub(super) fn is_unreadable(&self) -> bool {
        self.cause == Some(JobCause::Unreadable)
    }

    fn needs_column(&self, column: &str) -> bool {
        match column {
            "PRIORITY" | "GROUP" => self.priority.is_some() || self.group.is_some(),
            "TOPIC" => self.topic.is_some(),
            "BATCH" => self.batch.is_some() || self.after_batch.is_some(),
            "RUNTIME" | "WORKER" => self.state == JobState::Running,
            _ => true,
        }
    }
}

/// A table of jobs that can be printed in parts.
#[derive(Default)]
pub(super) struct JobTable {
    table: Table<{ HEAD.len() }>,
    is_shown: [bool; HEAD.len()],
}

impl JobTable {
    /// Returns the lines for further jobs. They begin with a head if they need a column that the earlier ones lack.
    pub(super) fn add(&mut self, jobs: &[JobRow]) -> String {
        let was_shown = self.is_shown;
        for (is_shown, column) in self.is_shown.iter_mut().zip(HEAD) {
            *is_shown |= jobs.iter().any(|job| job.needs_column(column));
        }

        let mut rows = Vec::new();
        if self.is_shown != was_shown {
            rows.push(HEAD.map(str::to_owned));
        }
        rows.extend(jobs.iter().map(JobRow::cells));
        self.table.add(&rows, self.is_shown)
    }
}

/// Gives the running jobs their workers. Without such jobs, no node is asked.
pub(super) async fn add_workers(search: &mut WorkerSearch<'_>, rows: &mut [JobRow]) {
    let loans: Vec<_> = rows.iter().filter_map(|row| row.loan).collect();
    let workers = search.find(&loans).await;
    for row in rows {
        row.worker = workers.get(&row.id).map(name_of_worker);
    }
}

pub(crate) fn name_of_worker(node: &NodeEntry) -> String {
    name_with_addr(node_name(node), node.addr.as_str())
}

/// Returns why no worker can read some jobs of a queue. The queue does not learn that, but the worker reports it to the overview.
pub(super) async fn why_unreadable(node: &Node, queue: &Namespace) -> Option<String> {
    // A trouble is a problem that `dchan top` would show. `on` names what it concerns, and `why` its cause.
    let troubles = node.overview().next().await.troubles;
    let channel = format!("channel/{}", queue.as_str());
    let trouble = troubles
        .into_iter()
        .find(|trouble| trouble.kind == "unreadable" && trouble.on.contains(&channel))?;
    Some(trouble.why)
}

/// Adds this explanation to the jobs that no worker can read.
pub(super) fn explain_unreadable(rows: &mut [JobRow], why: &str) {
    for row in rows.iter_mut().filter(|row| row.is_unreadable()) {
        row.why_unreadable = Some(why.into());
    }
}
