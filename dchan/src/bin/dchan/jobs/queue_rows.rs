//! Shows queues with their job counts and subscriptions.

use dchan::{JobCounts, Node, QueueError, StrandedJobs};
use futures::{StreamExt, stream};
use serde::Serialize;

use super::{
    errors::Errors,
    queues::{FoundQueue, Queues},
};
use crate::{
    escape::{Escaped, to_json},
    subscriptions::{self, SubscriptionRow},
    table::table,
};

/// How many queues are asked for their subscriptions at a time.
const MAX_QUERIES: usize = 16;

/// A queue and its job counts, in the table and in JSON. Fields are never renamed or removed, as programs read them.
#[derive(Serialize)]
struct QueueRow {
    queue: String,
    node: String,
    addr: String,
    paused: bool,
    /// The queue has only a part of its backup so far.
    restoring: bool,
    /// The node has left the cluster, and the counts are its last ones.
    out_of_reach: bool,
    /// The founders replicate the queue, and the node is its leader.
    replicated: bool,
    /// The limits in words, such as `4 at once`.
    #[serde(skip_serializing_if = "String::is_empty")]
    limits: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    at_most: Option<u64>,
    /// What a replicated queue takes on each founder, in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    memory: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    disk: Option<u64>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    subscriptions: Vec<SubscriptionRow>,
    /// How many of the running jobs a new leader has not found at a worker yet.
    #[serde(skip_serializing_if = "Option::is_none")]
    sought: Option<usize>,
    #[serde(flatten)]
    jobs: JobCounts,
}

/// Lists the queues that were found and those that are stranded, with their job counts and subscriptions.
pub(super) async fn show(queues: &Queues<'_>, as_json: bool, errors: &mut Errors) -> String {
    let mut rows: Vec<_> = queues.found.iter().map(QueueRow::from).collect();
    let listed = add_subscriptions(queues.node, &queues.found, &mut rows).await;
    errors.record_replicated(listed);

    rows.extend(queues.stranded.iter().map(QueueRow::from));
    rows.sort_by(|a, b| (&a.queue, &a.addr).cmp(&(&b.queue, &b.addr)));

    if as_json {
        to_json(&rows)
    } else if !rows.is_empty() {
        queues_table(&rows) + &subscriptions_table(&rows)
    } else if errors.is_complete() {
        "No node has a queue.\n".into()
    } else {
        // A node that has not answered may have a queue.
        String::new()
    }
}

/// Fills in the subscriptions of the queues that have any. `rows` has a row for each of `found`, in the same order.
async fn add_subscriptions(
    node: &Node,
    found: &[FoundQueue],
    rows: &mut [QueueRow],
) -> Result<(), QueueError> {
    let mut asking = Vec::new();
    for (queue, row) in found.iter().zip(rows) {
        if queue.status.subscriptions > 0 {
            asking.push(async move { (row, subscriptions::list(node, &queue.status.name).await) });
        }
    }

    let mut answers = stream::iter(asking).buffer_unordered(MAX_QUERIES);
    while let Some((row, answer)) = answers.next().await {
        row.subscriptions = answer?;
    }
    Ok(())
}

impl From<&FoundQueue> for QueueRow {
    fn from(found: &FoundQueue) -> Self {
        Self {
            queue: found.status.name.as_str().into(),
            node: found.node.to_string(),
            addr: found.addr.clone(),
            paused: found.status.is_paused,
            restoring: found.status.restore.is_some_and(|restore| !restore.is_whole),
            out_of_reach: false,
            replicated: found.status.is_replicated,
            limits: found.status.limits.clone(),
            at_most: found.status.at_most,
            memory: found.status.is_replicated.then_some(found.status.memory),
            disk: found.status.is_replicated.then_some(found.status.disk),
            subscriptions: Vec::new(),
            sought: Some(found.status.sought).filter(|jobs| *jobs > 0),
            jobs: found.status.jobs,
        }
    }
}

impl From<&StrandedJobs> for QueueRow {
    fn from(stranded: &StrandedJobs) -> Self {
        Self {
            queue: stranded.queue.as_str().into(),
            node: stranded.node.to_string(),
            addr: stranded.addr.to_string(),
            paused: false,
            restoring: false,
            out_of_reach: true,
            replicated: false,
            limits: String::new(),
            at_most: None,
            memory: None,
            disk: None,
            subscriptions: Vec::new(),
            sought: None,
            jobs: stranded.jobs,
        }
    }
}

impl QueueRow {
    /// Returns the cells of this queue's row in [`queues_table`].
    fn cells(&self) -> [String; 7] {
        let node = if self.replicated {
            "replicated"
        } else {
            self.addr.as_str()
        };

        let mut notes = Vec::new();
        if self.out_of_reach {
            notes.push("out of reach");
        } else if self.restoring {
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
            Escaped(&self.queue).to_string(),
            node.to_owned(),
            self.jobs.waiting.to_string(),
            self.jobs.delayed.to_string(),
            self.jobs.running.to_string(),
            self.jobs.failed.to_string(),
            Escaped(&notes.join(", ")).to_string(),
        ]
    }
}

fn queues_table(queues: &[QueueRow]) -> String {
    let head = ["QUEUE", "NODE", "WAITING", "DELAYED", "RUNNING", "FAILED", ""];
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
