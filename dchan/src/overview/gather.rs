//! Collects the reports of all nodes (scatter-gather), and remembers nodes that have stopped responding.
//!
//! For each snapshot, the observing node sends one *question* to the overview service of every node in the view. A node
//! is *silent* if it has not answered the last one. It is *lost* if it fell silent without a graceful shutdown, and was
//! then removed from the view.

use std::{
    collections::{BTreeMap, BTreeSet},
    pin::pin,
    time::Duration,
};

use dchan_core::{CallError, Founder, Node, NodeEntry, NodeId, View, internal::outages};
use dchan_report::internal::Report;
use futures::{StreamExt, stream::FuturesUnordered};
use tokio::{
    sync::Semaphore,
    time::{Instant, timeout, timeout_at},
};

use super::{
    losses::{LOSS_RETENTION, MIN_LOSS_SILENCE, channels_of},
    service::ask,
};
use crate::node_name::node_name;

/// How long a node may take to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// The wait for further reports ends when none has arrived for this long.
const IDLE_TIMEOUT: Duration = Duration::from_millis(700);
/// The least time for each node, which exceeds the two timeouts in a large cluster. The first question to a node needs a
/// connection, and hundreds of handshakes hold each other up.
const ANSWER_TIME_PER_NODE: Duration = Duration::from_millis(8);
const IDLE_TIME_PER_NODE: Duration = Duration::from_millis(3);

/// So many nodes are asked at a time. A thousand dials at once would all be slow, and for each slow dial the founders
/// are asked to have the other node dial back.
const QUESTION_SLOTS: usize = 128;
/// A question keeps its slot for this time at most. Nodes that hang then delay the others by less than
/// [`IDLE_TIME_PER_NODE`] each.
const MAX_SLOT_TIME: Duration = Duration::from_millis(350);

/// What is known of the nodes of a cluster.
#[derive(Debug, Default)]
pub(super) struct Known {
    pub(super) nodes: BTreeMap<NodeId, KnownNode>,
    /// By address. These outlast their nodes, because a problem stays on display for a moment after its node is forgotten.
    receivers_of_silent: BTreeMap<String, SilentReceivers>,
}

/// The channels that a silent node received from, when it was last in the view.
#[derive(Debug)]
struct SilentReceivers {
    channels: Vec<String>,
    seen: Instant,
}

/// What is known of a node.
#[derive(Debug)]
pub(super) struct KnownNode {
    pub(super) addr: String,
    /// Empty if the node has no name.
    pub(super) name: String,
    /// The node's last report. `None` if the node has never answered, or runs without the service.
    pub(super) report: Option<Report>,
    /// When the node last answered or, if it never has, when it was first asked.
    heard: Instant,
    /// The node has not answered the last question.
    pub(super) is_silent: bool,
    /// When the node was last in the view, it had been silent for [`MIN_LOSS_SILENCE`] without a graceful shutdown.
    seems_failed: bool,
}

impl KnownNode {
    fn new(entry: &NodeEntry, now: Instant) -> Self {
        let addr = entry.addr.to_string();
        Self {
            addr,
            name: String::new(),
            report: None,
            heard: now,
            is_silent: true,
            seems_failed: false,
        }
    }

    #[cfg(test)]
    pub(super) fn answering(report: Report) -> Self {
        let (addr, report, heard) = (String::new(), Some(report), Instant::now());
        Self { addr, name: String::new(), report, heard, is_silent: false, seems_failed: false }
    }

    /// Returns for how many seconds the node has not answered, or 0 if it has answered the last question.
    pub(super) fn silence(&self) -> f64 {
        if self.is_silent {
            self.heard.elapsed().as_secs_f64()
        } else {
            0.0
        }
    }

    fn on_heard(&mut self) {
        self.heard = Instant::now();
        self.is_silent = false;
    }
}

impl Known {
    /// Asks all nodes of the view, and waits for their answers for as long as some come.
    pub(super) async fn update(&mut self, node: &Node, view: &View) {
        let now = Instant::now();
        self.follow_view(view, now);

        let within = ANSWER_TIMEOUT.max(ANSWER_TIME_PER_NODE * view.nodes.len() as u32);
        let slots = Semaphore::new(QUESTION_SLOTS);
        let ask = async |id| (id, in_turn(&slots, ask(node, id, within)).await);
        let mut answers: FuturesUnordered<_> = view.nodes.keys().map(|id| ask(*id)).collect();
        let mut without_service = Vec::new();

        // The loop ends when all nodes have answered, or when one of the two timeouts expires.
        loop {
            let idle = IDLE_TIMEOUT.max(IDLE_TIME_PER_NODE * answers.len() as u32);
            let next = timeout_at(now + within, timeout(idle, answers.next()));
            let Ok(Ok(Some((id, answer)))) = next.await else {
                break;
            };

            match answer {
                Ok(report) => {
                    if let Some(known) = self.nodes.get_mut(&id) {
                        known.report = Some(report);
                        known.on_heard();
                    }
                }
                Err(CallError::NoServer { .. } | CallError::ServerLost) => without_service.push(id),
                // The node stays marked as silent.
                Err(_) => {}
            }
        }

        self.mark_running(node, &without_service);
        self.mark_failed(node, view);
        self.note_receivers_of_silent(view);
    }

    /// Forgets the removed nodes that another node reports as lost. They then appear as the problem `lost` instead of
    /// as a silent row, just as for an observer that has started after the loss. A founder stays, because the cluster
    /// still needs it.
    pub(super) fn forget_lost(&mut self, view: &View, founders: &[Founder]) {
        let answering = self.nodes.values().filter(|known| !known.is_silent);
        let losses = answering.flat_map(|known| &known.report).flat_map(|report| &report.losses);
        let lost: BTreeSet<_> = losses.map(|loss| loss.addr.clone()).collect();

        self.nodes.retain(|id, known| {
            view.nodes.contains_key(id)
                || founders.iter().any(|founder| founder.id == *id)
                || !lost.contains(&known.addr)
        });
    }

    /// Returns whether the silent or lost node at `addr` has received from a channel or a queue.
    pub(super) fn had_receiver(&self, addr: &str, channel: &str) -> bool {
        let silent = self.receivers_of_silent.get(addr).into_iter();
        let reports = self.nodes.values().flat_map(|known| &known.report);
        let lost = reports.flat_map(|report| &report.losses).filter(|loss| loss.addr == addr);

        let mut channels = silent
            .flat_map(|receivers| &receivers.channels)
            .chain(lost.flat_map(|loss| &loss.channels));
        channels.any(|name| name == channel)
    }

    fn note_receivers_of_silent(&mut self, view: &View) {
        self.receivers_of_silent
            .retain(|_, receivers| receivers.seen.elapsed() < LOSS_RETENTION);

        for (id, known) in &self.nodes {
            if known.is_silent && view.nodes.contains_key(id) {
                let receivers =
                    SilentReceivers { channels: channels_of(view, *id), seen: Instant::now() };
                self.receivers_of_silent.insert(known.addr.clone(), receivers);
            }
        }
    }

    /// Tells nodes that have failed from those that are shutting down, which also miss a question or two.
    fn mark_failed(&mut self, node: &Node, view: &View) {
        let outages = outages(node);
        for (id, known) in self.nodes.iter_mut().filter(|(id, _)| view.nodes.contains_key(*id)) {
            let has_left = outages.get(id).is_some_and(|outage| outage.has_left);
            known.seems_failed = !has_left && known.silence() >= MIN_LOSS_SILENCE.as_secs_f64();
        }
    }

    /// Marks nodes as answering, without a report, if they run but do not have the service, because they have
    /// restarted and wait for a leader. Unlike a node that is gone, they have a connection.
    fn mark_running(&mut self, node: &Node, without_service: &[NodeId]) {
        if without_service.is_empty() {
            return;
        }

        let peers = node.metrics().peers;
        for id in without_service {
            let is_connected = peers.get(id).is_some_and(|peer| peer.up && !peer.suspect);
            if is_connected && let Some(known) = self.nodes.get_mut(id) {
                known.report = None;
                known.on_heard();
            }
        }
    }

    /// Updates the set of nodes from the view. Nodes that shut down gracefully are forgotten.
    fn follow_view(&mut self, view: &View, now: Instant) {
        for (id, entry) in &view.nodes {
            let known = self.nodes.entry(*id).or_insert_with(|| KnownNode::new(entry, now));
            // A node with a data directory keeps its id when it restarts under another name.
            known.name = node_name(entry).into();
        }

        self.nodes.retain(|id, known| {
            if view.nodes.contains_key(id) {
                return true;
            }

            // A failed node stays on display after its removal, until another node takes over its address.
            let is_lost = known.seems_failed && now - known.heard < LOSS_RETENTION;
            is_lost && !view.nodes.values().any(|entry| entry.addr.as_str() == known.addr)
        });

        // Each node counts as silent until it answers the coming question.
        for known in self.nodes.values_mut() {
            known.is_silent = true;
        }
    }
}

/// Begins a question once one of the `slots` is free.
async fn in_turn<T>(slots: &Semaphore, question: impl Future<Output = T>) -> T {
    // The semaphore is never closed, so this cannot fail.
    let slot = slots.acquire().await;
    let mut question = pin!(question);
    if let Ok(answer) = timeout(MAX_SLOT_TIME, &mut question).await {
        return answer;
    }

    drop(slot);
    question.await
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn slow_nodes_are_asked_in_turn_and_all_before_the_idle_timeout() {
        let start = Instant::now();
        let slots = Semaphore::new(QUESTION_SLOTS);
        let questions = (0..1000).map(|_| {
            in_turn(&slots, async {
                let began = start.elapsed();
                tokio::time::sleep(ANSWER_TIMEOUT).await;
                began
            })
        });

        let began = join_all(questions).await;
        assert_eq!(began.iter().filter(|time| time.is_zero()).count(), QUESTION_SLOTS);
        assert!(began.iter().all(|time| *time < IDLE_TIME_PER_NODE * 1000));
    }
}
