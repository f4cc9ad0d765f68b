//! A new queue inherits the cluster-wide pause of its name, from the queues on disks or from the replicated one.

use std::{sync::Arc, time::Duration};

use dchan_core::{CallError, Namespace, Node, NodeId, internal::environment};
use dchan_jobs::{
    OpenQueueError,
    internal::{Client, ClientError, LocalQueues, Replicated},
};
use futures::future::{BoxFuture, join, join_all};
use tokio::time::{sleep, timeout};
use tracing::{debug, info, warn};

use crate::{
    at::nodes_with_queues,
    home::{Home, Pause},
    queues::Queues,
    service::{Answer, BETWEEN_KEEPERS, Request, Timeouts, ask_only},
    targets,
};

/// How long a new queue waits for other nodes to report whether it is paused.
const QUERY_TIMEOUTS: Timeouts =
    Timeouts { silence: Duration::from_secs(1), total: Duration::from_secs(2) };
/// How often a queue that is paused with the replicated one asks whether that is resumed.
const RESUME_CHECK_PERIOD: Duration = Duration::from_secs(1);

/// Returns the pause with which a new queue on this node's disk starts.
pub(crate) async fn of_new_queue(node: &Node, client: &Client, name: &Namespace) -> Option<Pause> {
    let others = nodes_with_queues(node).into_iter().filter(|at| *at != node.id());
    let replicated = timeout(QUERY_TIMEOUTS.total, is_replicated_paused(client, name));
    match join(is_paused_at(node, client, others, name), replicated).await {
        (_, Ok(Ok(true))) => Some(Pause::WithReplicated),
        (true, _) => Some(Pause::Everywhere),
        (false, Ok(Ok(false))) => None,
        (false, Ok(Err(_)) | Err(_)) => {
            info!(target: targets::PAUSES, queue = %name, "the founders do not say whether a new queue is paused");
            None
        }
    }
}

impl LocalQueues for Queues {
    fn is_paused<'a>(&'a self, name: &'a Namespace) -> BoxFuture<'a, bool> {
        let client = self.replicated().client();
        Box::pin(is_paused_at(self.node(), client, nodes_with_queues(self.node()), name))
    }

    fn hand_over(self: Arc<Self>, name: &Namespace) -> BoxFuture<'_, Result<(), OpenQueueError>> {
        Box::pin(async move { self.begin_move(name).await })
    }
}

/// Ends a [`Pause::WithReplicated`] once the replicated queue is resumed or deleted.
pub(crate) async fn resume_with_replicated(
    node: Node,
    replicated: Arc<Replicated>,
    home: Arc<Home>,
) {
    let is_resumed = async {
        while home.pause() == Some(Pause::WithReplicated) && !home.is_deleted() {
            match is_replicated_paused(replicated.client(), &home.name).await {
                Ok(false) => return !home.is_deleted(),
                Ok(true) => {}
                Err(error) => {
                    debug!(target: targets::PAUSES, queue = %home.name, %error, "the queue stays paused until the founders answer")
                }
            }
            sleep(RESUME_CHECK_PERIOD).await;
        }
        false
    };
    let is_resumed = tokio::select! {
        biased;
        () = node.closing() => false,
        is_resumed = is_resumed => is_resumed,
    };
    if !is_resumed {
        return;
    }
    let queue = home.name.clone();
    let resuming = environment::spawn_blocking(move || {
        home.change_pause(|now| now.filter(|pause| *pause != Pause::WithReplicated))
    });
    if let Err(error) = resuming.await.unwrap_or_else(|error| Err(error.into())) {
        warn!(target: targets::PAUSES, %queue, %error, "cannot write down that the queue is resumed: after a restart it asks the founders again");
    }
}

async fn is_replicated_paused(client: &Client, name: &Namespace) -> Result<bool, ClientError> {
    Ok(client.is_in_use().await? && client.status(name).await?.is_some_and(|queue| queue.is_paused))
}

/// Returns whether one of these nodes reports a cluster-wide pause of its own queue. One such answer is enough, because a
/// pause is sent to every keeper.
async fn is_paused_at(
    node: &Node,
    client: &Client,
    nodes: impl IntoIterator<Item = NodeId>,
    name: &Namespace,
) -> bool {
    let ask = async |at| match ask_for_status(node, client, at).await {
        Ok(Answer::Status(queues)) => {
            queues.iter().any(|queue| queue.name == *name && queue.is_paused_everywhere)
        }
        Ok(_) | Err(CallError::NoServer { .. }) => false,
        Err(error) => {
            info!(target: targets::PAUSES, queue = %name, peer = %at, %error, "a node does not say whether a new queue is paused");
            false
        }
    };
    join_all(nodes.into_iter().map(ask)).await.contains(&true)
}

/// Asks a node for its queues, without waiting for a founder that is known to be silent.
async fn ask_for_status(node: &Node, client: &Client, at: NodeId) -> Result<Answer, CallError> {
    tokio::select! {
        biased;
        answer = ask_only(node, at, BETWEEN_KEEPERS, Request::Status, QUERY_TIMEOUTS) => answer,
        error = client.wait_until_silent(at) => Err(error),
    }
}
