//! Shows queues with their job counts and subscriptions.

use dchan::{JobCounts, Node, NodeId, QueueError, QueueStatus, internal};
use futures::{StreamExt, stream};
use serde::Serialize;

use crate::{
    errors::queue_failure,
    escape::{Escaped, Name, to_json},
    exit::Failure,
    subscriptions::{self, SubscriptionRow},
    table::table,
};

/// How many queues are asked for their subscriptions at a time.
const MAX_QUERIES: usize = 16;

/// A queue and its job counts, in the table and in JSON. Fields are never renamed or removed, as programs read them.
#[derive(Serialize)]
struct QueueRow {
    queue: String,
    /// The id and the address of the founder that leads the queues. Only JSON has them.
    node: String,
    addr: String,
    paused: bool,
    /// The queue has only a part of its backup so far.
    restoring: bool,
    /// The limits in words, such as `4 at once`.
    #[serde(skip_serializing_if = "String::is_empty")]
    limits: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    at_most: Option<u64>,
    /// The most attempts of a job that has no number of its own.
    attempts: u32,
    /// What the queue takes on each founder, in bytes.
    memory: u64,
    disk: u64,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    subscriptions: Vec<SubscriptionRow>,
    /// How many of the running jobs a new leader has not found at a worker yet.
    #[serde(skip_serializing_if = "Option::is_none")]
    sought: Option<usize>,
    #[serde(flatten)]
    jobs: JobCounts,
}

/// Lists queues with their job counts and subscriptions.
pub(super) async fn show(
    node: &Node,
    queues: &[QueueStatus],
    as_json: bool,
) -> Result<String, Failure> {
    let mut rows: Vec<_> = queues.iter().map(QueueRow::from).collect();
    add_subscriptions(node, queues, &mut rows).await.map_err(queue_failure)?;
    rows.sort_by(|a, b| a.queue.cmp(&b.queue));

    if as_json {
        add_leader(node, &mut rows).await.map_err(queue_failure)?;
        return Ok(to_json(&rows));
    }
    if rows.is_empty() {
        return Ok("There is no queue.\n".into());
    }
    Ok(queues_table(&rows) + &subscriptions_table(&rows))
}

/// Fills in the subscriptions of the queues that have any. `rows` has a row for each of `queues`, in the same order.
async fn add_subscriptions(
    node: &Node,
    queues: &[QueueStatus],
    rows: &mut [QueueRow],
) -> Result<(), QueueError> {
    let mut asking = Vec::new();
    for (queue, row) in queues.iter().zip(rows) {
        if queue.subscriptions > 0 {
            asking.push(async move { (row, subscriptions::list(node, &queue.name).await) });
        }
    }

    let mut answers = stream::iter(asking).buffer_unordered(MAX_QUERIES);
    while let Some((row, answer)) = answers.next().await {
        row.subscriptions = answer?;
    }
    Ok(())
}

/// Fills in the leader of the queues.
async fn add_leader(node: &Node, rows: &mut [QueueRow]) -> Result<(), QueueError> {
    let Some((leader, _replicas)) = internal::replicas(node).await? else {
        return Ok(());
    };

    let addr = addr_of(node, leader);
    for row in rows {
        row.node = leader.to_string();
        row.addr.clone_from(&addr);
    }
    Ok(())
}

/// Returns the address of a node, or its id if it is not in the view.
fn addr_of(node: &Node, id: NodeId) -> String {
    match node.view().borrow().nodes.get(&id) {
        Some(entry) => entry.addr.to_string(),
        None => id.to_string(),
    }
}

impl From<&QueueStatus> for QueueRow {
    fn from(queue: &QueueStatus) -> Self {
        Self {
            queue: queue.name.as_str().into(),
            node: String::new(),
            addr: String::new(),
            paused: queue.is_paused,
            restoring: queue.restore.is_some_and(|restore| !restore.is_whole),
            limits: queue.limits.clone(),
            at_most: queue.at_most,
            attempts: queue.attempts,
            memory: queue.memory,
            disk: queue.disk,
            subscriptions: Vec::new(),
            sought: Some(queue.sought).filter(|jobs| *jobs > 0),
            jobs: queue.jobs,
        }
    }
}

impl QueueRow {
    /// Returns the cells of this queue's row in [`queues_table`].
    fn cells(&self) -> [String; 6] {
        let mut notes = Vec::new();
        if self.restoring {
            notes.push("restore unfinished");
        } else if self.paused {
            notes.push("paused");
        }
        let sought = self.sought.map(|jobs| format!("{jobs} of the running may be waiting"));
        notes.extend(sought.as_deref());
        if !self.limits.is_empty() {
            notes.push(self.limits.as_str());
        }

        [
            Name(&self.queue).to_string(),
            self.jobs.waiting.to_string(),
            self.jobs.delayed.to_string(),
            self.jobs.running.to_string(),
            self.jobs.failed.to_string(),
            Escaped(&notes.join(", ")).to_string(),
        ]
    }
}

fn queues_table(queues: &[QueueRow]) -> String {
    let head = ["QUEUE", "WAITING", "DELAYED", "RUNNING", "FAILED", ""];
    let mut rows = vec![head.map(str::to_owned)];
    rows.extend(queues.iter().map(QueueRow::cells));
    table(&rows)
}

/// Returns the table of subscriptions after an empty line, or nothing if no queue has any.
fn subscriptions_table(queues: &[QueueRow]) -> String {
    if queues.iter().all(|queue| queue.subscriptions.is_empty()) {
        return String::new();
    }

    let mut rows = vec![subscriptions::HEAD.map(str::to_owned)];
    for queue in queues {
        rows.extend(queue.subscriptions.iter().map(|row| row.cells(&queue.queue)));
    }
    format!("\n{}", table(&rows))
}
