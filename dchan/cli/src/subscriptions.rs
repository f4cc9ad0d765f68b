//! The subscriptions of queues to topics, as `dchan jobs` changes and lists them.

use anyhow::anyhow;
use dchan::{Namespace, Node, OpenQueueError, QueueError, internal};
use serde::Serialize;

use crate::{
    errors::change_failure,
    escape::{Escaped, Quoted},
    exit::{Exit, Failure},
};

/// The head of the table of subscriptions.
pub(crate) const HEAD: [&str; 4] = ["QUEUE", "SUBSCRIPTION", "MAY MISS", "MISSED"];

/// A subscription, in the table and in JSON. Fields are never renamed or removed, as programs read them.
#[derive(Serialize)]
pub(crate) struct SubscriptionRow {
    pattern: String,
    may_miss: bool,
    missed: u64,
}

impl SubscriptionRow {
    /// Returns the cells below [`HEAD`].
    pub(crate) fn cells(&self, queue: &str) -> [String; 4] {
        let may_miss = if self.may_miss { "yes" } else { "no" };
        [
            Escaped(queue).to_string(),
            Escaped(&self.pattern).to_string(),
            may_miss.into(),
            self.missed.to_string(),
        ]
    }
}

pub(crate) async fn list(
    node: &Node,
    queue: &Namespace,
) -> Result<Vec<SubscriptionRow>, QueueError> {
    let mut rows = Vec::new();
    for status in internal::unopened(node, queue).subscriptions().await? {
        rows.push(SubscriptionRow {
            pattern: status.pattern,
            may_miss: status.may_miss,
            missed: status.missed,
        });
    }
    Ok(rows)
}

/// Runs `--subscribe`. It creates the queue if necessary, because a consumer's queue may never get a push.
pub(crate) async fn subscribe(
    node: &Node,
    queue: &Namespace,
    pattern: &str,
    may_miss: bool,
) -> Result<String, Failure> {
    // No job is pushed, so the type of the jobs does not matter.
    let mut opening = node.jobs::<()>(queue.as_str()).subscribe(pattern);
    if may_miss {
        opening = opening.may_miss();
    }

    let Err(error) = opening.await else {
        return Ok("subscribed\n".into());
    };
    let (exit, text) = match error {
        // The error's own text speaks of creating the queue, which may exist already.
        OpenQueueError::NotReplicable(why) => {
            (Exit::Incomplete, format!("cannot subscribe: {why}"))
        }
        OpenQueueError::Limit(why) => (Exit::Incomplete, why),
        error => (Exit::Broken, error.to_string()),
    };
    Err(Failure::new(exit, anyhow!("{}", Escaped(&text))))
}

/// Runs `--unsubscribe`.
pub(crate) async fn unsubscribe(
    node: &Node,
    queue: &Namespace,
    pattern: &str,
) -> Result<String, Failure> {
    let queue = internal::unopened(node, queue);
    let existed = queue.unsubscribe(pattern).await.map_err(change_failure)?;
    if !existed {
        let error =
            anyhow!("the queue has no subscription {}: `dchan jobs` lists them", Quoted(pattern));
        return Err(Failure::new(Exit::Incomplete, error));
    }
    Ok("unsubscribed\n".into())
}
