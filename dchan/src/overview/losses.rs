//! Remembers the nodes that were removed from the view because they fell silent, for observers that start later.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Duration,
};

use dchan_core::{
    Addr, Node, NodeId, View,
    internal::{Outage, outages},
};
use dchan_report::internal::LossReport;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::SHOWS_TAG;
use crate::node_name::node_name;

/// How long a lost node is shown.
pub(super) const LOSS_RETENTION: Duration = Duration::from_secs(600);
/// A node that leaves the view is lost if it has been silent for this long, and has not shut down gracefully.
pub(super) const MIN_LOSS_SILENCE: Duration = Duration::from_secs(2);
const MAX_LOSSES: usize = 100;
/// So many channels of an absent node are remembered.
const MAX_CHANNELS: usize = 32;
const CHECK_PERIOD: Duration = Duration::from_secs(1);

/// The nodes that were lost recently, oldest first.
///
/// Only the leader notes them, because any other node may be the one that is cut off. With a membership that has no
/// leader, every ready node does.
#[derive(Default)]
pub(super) struct Losses(Mutex<VecDeque<Loss>>);

struct Loss {
    node: NodeId,
    addr: Addr,
    name: String,
    channels: Vec<String>,
    at: Instant,
}

impl Losses {
    /// Follows the view for as long as the node has one.
    pub(super) async fn watch(&self, node: &Node) {
        // A view without a leader counts too, because a custom membership may never have one.
        let leads = |view: &View| view.leader.is_none_or(|leader| leader == node.id());
        let mut views = node.view();
        loop {
            // A node that does not lead has work only while it remembers losses, which must expire.
            let until_work = views.wait_for(|view| leads(view) || !self.0.lock().is_empty());
            let Ok(before) = until_work.await.map(|view| view.clone()) else {
                return;
            };

            // A peer is forgotten soon after its removal, so its silence is read beforehand.
            let silent = outages(node);
            let was_ready = node.health().ready;
            sleep(CHECK_PERIOD).await;

            let after = views.borrow().clone();
            if was_ready && leads(&before) && leads(&after) {
                self.add_removed(&before, &after, &silent);
            }
            self.forget_old(&after);
        }
    }

    pub(super) fn report(&self) -> Vec<LossReport> {
        let losses = self.0.lock();
        losses
            .iter()
            .map(|loss| LossReport {
                node: loss.node,
                addr: loss.addr.to_string(),
                name: loss.name.clone(),
                channels: loss.channels.clone(),
                age: loss.at.elapsed().as_secs_f64(),
            })
            .collect()
    }

    /// Notes the silent nodes that were removed between two views. Nodes that only monitor the cluster do not count.
    fn add_removed(&self, before: &View, after: &View, silent: &BTreeMap<NodeId, Outage>) {
        let mut losses = self.0.lock();
        for (node, outage) in silent {
            if let Some(entry) = before.nodes.get(node)
                && !after.nodes.contains_key(node)
                && !entry.tags.contains_key(SHOWS_TAG)
                && !outage.has_left
                && outage.silent >= MIN_LOSS_SILENCE
            {
                if losses.len() == MAX_LOSSES {
                    losses.pop_front();
                }
                losses.push_back(Loss {
                    node: *node,
                    addr: entry.addr.clone(),
                    name: node_name(entry).into(),
                    channels: channels_of(before, *node),
                    at: Instant::now(),
                });
            }
        }
    }

    /// Forgets old losses, and nodes that are back or have a successor at their address.
    fn forget_old(&self, view: &View) {
        self.0.lock().retain(|loss| {
            let mut nodes = view.nodes.iter();
            let is_back = nodes.any(|(node, entry)| *node == loss.node || entry.addr == loss.addr);
            !is_back && loss.at.elapsed() < LOSS_RETENTION
        });
    }
}

/// Returns the channels and queues for which the view lists a receiver or a worker on a node.
pub(super) fn channels_of(view: &View, node: NodeId) -> Vec<String> {
    // The names of services and private channels begin with a control character.
    let all = view.receivers_on(node).map(|(channel, _)| channel.as_str());
    let names: BTreeSet<&str> = all.filter(|name| !name.starts_with(char::is_control)).collect();
    names.into_iter().take(MAX_CHANNELS).map(String::from).collect()
}
