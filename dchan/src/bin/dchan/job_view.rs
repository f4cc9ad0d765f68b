//! `dchan jobs NAME ID`: shows one job of a replicated queue.

use std::collections::BTreeMap;

use dchan::{
    JobId, JobStatus, Namespace, Node, QueueError,
    internal::{self, JobView},
};
use dchan_report::internal::Text;
use serde::Serialize;

use crate::{
    escape::{Escaped, Lines},
    jobs::{age, json, time},
    table::table,
};

/// A job in JSON, with the names that a list of jobs has. Fields are never renamed or removed, as programs read them.
#[derive(Serialize)]
struct Shown {
    id: String,
    queue: String,
    state: JobStatus,
    /// `None` if the job is over.
    #[serde(flatten)]
    details: Option<Details>,
}

/// Times are in seconds.
#[derive(Serialize)]
struct Details {
    attempts: u32,
    max_attempts: Option<u32>,
    priority: String,
    group: Option<String>,
    unique: Option<String>,
    age: u64,
    due_in: u64,
    runtime: Option<u64>,
    failed_ago: Option<u64>,
    expires_in: Option<u64>,
    reason: Option<String>,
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
    // In this order, a job that ends in between is shown as ended.
    let content = internal::read_job(node, queue, id).await?;
    let Some(found) = internal::find_job(node, queue, id).await? else {
        return Ok(None);
    };
    let mut details = found.view.map(Details::from);
    if let Some((details, (headers, message))) = details.as_mut().zip(content) {
        details.headers = headers.iter().map(|(key, value)| (key.into(), value.into())).collect();
        details.text =
            message.read::<Text>().ok().map(|text| String::from_utf8_lossy(&text).into());
    }
    let shown =
        Shown { id: id.to_string(), queue: queue.as_str().into(), state: found.status, details };
    Ok(Some(if as_json { json(&shown) } else { shown.to_text() }))
}

impl Shown {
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
    fn rows(&self) -> impl Iterator<Item = [String; 2]> {
        let most = self.max_attempts.map_or("unlimited".into(), |most| most.to_string());
        let ago = |seconds| format!("{} ago", time(seconds));
        let facts = [
            ("attempts", Some(format!("{} of {most}", self.attempts))),
            ("priority", Some(self.priority.clone())),
            ("group", self.group.clone()),
            ("unique key", self.unique.clone()),
            ("pushed", Some(ago(self.age))),
            ("due in", (self.due_in > 0).then(|| time(self.due_in))),
            ("runtime", self.runtime.map(time)),
            ("failed", self.failed_ago.map(ago)),
            ("expires in", self.expires_in.map(time)),
        ];
        let headers =
            self.headers.iter().map(|(key, value)| row("header", &format!("{key}={value}")));
        facts
            .into_iter()
            .filter_map(|(name, value)| Some(row(name, &value?)))
            .chain(headers)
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
            age: age(job.pushed_at),
            due_in: job.due_in.as_secs(),
            runtime: runtime.map(|time| time.as_secs()),
            failed_ago: failed_ago.map(|time| time.as_secs()),
            expires_in: job.expires_in.map(|time| time.as_secs()),
            reason: job.reason,
            headers: BTreeMap::new(),
            text: None,
        }
    }
}

fn row(name: &str, value: &str) -> [String; 2] {
    [name.into(), Escaped(value).to_string()]
}

/// The lines are indented, so that none can pass for a fact or a title.
fn section(title: &str, text: &str) -> String {
    let lines: String = text.lines().map(|line| format!("  {}\n", Lines(line))).collect();
    format!("\n{title}:\n{lines}")
}
