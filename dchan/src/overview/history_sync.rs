//! Spreads the history of the replicated queues among their founders (anti-entropy), so that it outlasts its leader.
//!
//! Each founder asks all others, because one that has just restarted may be the leader already.

use std::{sync::Arc, time::Duration};

use dchan_core::{Node, NodeEntry, NodeId, View, internal::NodeService};
use dchan_raft::internal::MEMBER_TAG;
use futures::future::join_all;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};
use tracing::debug;

use super::{
    history::{Log, MAX_LAG},
    recorder::Recorder,
};

/// How often a founder asks. After a failover, the history lacks the jobs of about this time.
const SYNC_INTERVAL: Duration = Duration::from_secs(10);
const ANSWER_TIMEOUT: Duration = MAX_LAG.saturating_sub(SYNC_INTERVAL);

/// Asks for a log that was written for longer than the caller's.
#[derive(Serialize, Deserialize)]
struct Question {
    written_for: Duration,
}

/// Offers and fetches the history whenever this node has a copy of the queues. Runs until the node stops.
pub(super) async fn run(node: &Node, recorder: &Arc<Mutex<Recorder>>) {
    let has_copy = |view: &Arc<View>| view.nodes.get(&node.id()).is_some_and(is_member);
    let mut views = node.view();
    let mut is_offered = false;
    loop {
        let Ok(view) = views.wait_for(has_copy).await.map(|view| view.clone()) else {
            return;
        };
        if !is_offered {
            offer(node, recorder);
            is_offered = true;
        }

        let mut fetches = Vec::new();
        for (id, entry) in &view.nodes {
            if *id != node.id() && is_member(entry) {
                fetches.push(fetch(node, *id, recorder));
            }
        }
        join_all(fetches).await;

        sleep(SYNC_INTERVAL).await;
    }
}

fn is_member(entry: &NodeEntry) -> bool {
    entry.tags.contains_key(MEMBER_TAG)
}

/// Starts the service, which runs until the node stops.
fn offer(node: &Node, recorder: &Arc<Mutex<Recorder>>) {
    let me = node.that_lets_stop();
    let recorder = recorder.clone();
    let offered = node.serve_nodes(NodeService::QueueHistory, move |Question { written_for }| {
        let mut recorder = recorder.lock();
        recorder.record_history(Instant::now(), &me.metrics());
        std::future::ready(recorder.history.log_if_longer(written_for))
    });

    if let Err(error) = offered {
        debug!(%error, "cannot offer the history of the queues");
    }
}

async fn fetch(node: &Node, from: NodeId, recorder: &Mutex<Recorder>) {
    let question = Question { written_for: recorder.lock().history.written_for() };
    match node
        .ask_node::<_, Option<Log>>(from, NodeService::QueueHistory, question, ANSWER_TIMEOUT)
        .await
    {
        Ok(Some(log)) => recorder.lock().history.adopt(Instant::now(), log),
        Ok(None) => {}
        // The founder has just started, or is down, which is reported as a problem of its own.
        Err(error) => debug!(%from, %error, "cannot fetch the history of the queues"),
    }
}
