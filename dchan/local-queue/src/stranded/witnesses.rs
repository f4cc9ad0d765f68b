//! Chooses the witnesses, and calls their node service.

use std::time::Duration;

use dchan_core::{CallError, Node, NodeId};
use dchan_jobs::{QueueError, internal::QUEUES_TAG};
use futures::{StreamExt, stream::FuturesUnordered};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::{
    inventory::{AbsentNode, Inventory, StoreId},
    records::Records,
};
use crate::keepers::FOR_ALL;

/// The number of the service. Release 0.3 does not offer it.
pub(super) const INVENTORIES: u8 = 20;

const WITNESSES: usize = 3;
/// How long a witness may be silent before a request to it fails.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a request may take while the witness answers heartbeats.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a query waits for the next witness once one has answered.
const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(700);
/// The same once most witnesses have answered. They pass on what they know, so the last one rarely adds anything.
const MINORITY_TIMEOUT: Duration = Duration::from_millis(250);

/// A request to a witness. Fields may be added.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Request {
    /// The inventory of the calling node.
    pub(super) own: Option<Inventory>,
    /// All open queues of the calling node, including empty ones. No other node has them any more.
    pub(super) stores: Vec<StoreId>,
    /// What the calling node knows of absent nodes.
    pub(super) absent: Vec<AbsentNode>,
    pub(super) is_query: bool,
}

/// The answer of a witness. Fields may be added.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Answer {
    /// Empty unless the request is a query.
    pub(super) absent: Vec<AbsentNode>,
}

impl Request {
    pub(super) fn query() -> Self {
        Self { is_query: true, ..Self::default() }
    }
}

/// Returns the witnesses: the first founders in the view, followed by keepers if there are too few. These nodes run for
/// long, and others connect to them anyway.
pub(super) async fn choose(node: &Node) -> Vec<NodeId> {
    // A membership implementation without voting has no founders.
    let founders = node.founders().await.unwrap_or_default();
    let founders = founders.iter().filter(|founder| founder.listed);
    let mut chosen: Vec<_> = founders.map(|founder| founder.id).collect();
    chosen.sort_unstable();
    if chosen.len() < WITNESSES {
        let mut keepers = node.nodes_with(QUEUES_TAG, FOR_ALL);
        keepers.retain(|keeper| !chosen.contains(keeper));
        chosen.extend(keepers);
    }
    chosen.truncate(WITNESSES);
    chosen
}

pub(super) async fn ask(node: &Node, at: NodeId, request: Request) -> Result<Answer, CallError> {
    node.ask_live_node(at, INVENTORIES, request, SILENCE_TIMEOUT, ANSWER_TIMEOUT)
        .await
}

/// Sends a request to all witnesses, and merges their answers. Fails if none answers, unless all run release 0.3.
pub(super) async fn ask_all(node: &Node, request: Request) -> Result<Records, QueueError> {
    let calls = choose(node).await.into_iter().map(|at| ask(node, at, request.clone()));
    let mut calls: FuturesUnordered<_> = calls.collect();
    let (mut records, mut failure) = (Records::default(), None);
    while let Some(answer) = calls.next().await {
        match answer {
            Ok(answer) => {
                records.add_absent(answer.absent);
                failure = None;
                break;
            }
            Err(CallError::NoServer { .. }) => {}
            Err(error) => failure = Some(error),
        }
    }

    // One witness has answered by now, unless none is left. The second of the three makes a majority.
    let mut patience = STRAGGLER_TIMEOUT;
    while let Ok(Some(answer)) = timeout(patience, calls.next()).await {
        if let Ok(answer) = answer {
            records.add_absent(answer.absent);
            patience = MINORITY_TIMEOUT;
        }
    }

    let view = node.view().borrow().clone();
    records.follow(|node| view.nodes.contains_key(&node));
    failure.map_or(Ok(records), |error| Err(QueueError::NoAnswer(error)))
}
