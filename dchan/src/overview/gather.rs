//! Collects the reports of all nodes (scatter-gather), and remembers nodes that have stopped responding.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use dchan_core::{CallError, Founder, Node, NodeEntry, NodeId, View, internal::outages};
use dchan_report::internal::Report;
use futures::{StreamExt, stream::FuturesUnordered};
use tokio::time::{Instant, timeout, timeout_at};

use super::{
    losses::{LOSS_RETENTION, MIN_LOSS_SILENCE},
    service::ask,
};

/// How long a node may take to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// The wait for further reports ends when none has arrived for this long.
const IDLE_TIMEOUT: Duration = Duration::from_millis(700);

/// What is known of the nodes of a cluster.
#[derive(Debug, Default)]
pub(super) struct Known {
    pub(super) nodes: BTreeMap<NodeId, KnownNode>,
}

/// What is known of a node.
#[derive(Debug)]
pub(super) struct KnownNode {
    pub(super) addr: String,
    /// What it has said last. `None` if it has never answered, or runs but cannot.
    pub(super) report: Option<Report>,
    /// When it was heard last or, if it never was, when it was asked first.
    heard: Instant,
    /// It has not answered the last question.
    pub(super) is_silent: bool,
    /// It was silent for a while when it was last in the view, and had not said goodbye.
    is_missed: bool,
}

impl KnownNode {
    fn new(entry: &NodeEntry, now: Instant) -> Self {
        let addr = entry.addr.to_string();
        Self { addr, report: None, heard: now, is_silent: true, is_missed: false }
    }

    #[cfg(test)]
    pub(super) fn answering(report: Report) -> Self {
        let (addr, report, heard) = (String::new(), Some(report), Instant::now());
        Self { addr, report, heard, is_silent: false, is_missed: false }
    }

    /// For how many seconds it has not answered.
    pub(super) fn silence(&self) -> f64 {
        if self.is_silent {
            self.heard.elapsed().as_secs_f64()
        } else {
            0.0
        }
    }

    fn on_heard(&mut self) {
        (self.heard, self.is_silent) = (Instant::now(), false);
    }
}

impl Known {
    /// Asks all nodes of the view, and waits for their answers for as long as some come.
    pub(super) async fn update(&mut self, node: &Node, view: &View) {
        let now = Instant::now();
        self.follow(view, now);
        let ask = async |id| (id, ask(node, id, ANSWER_TIMEOUT).await);
        let mut answers: FuturesUnordered<_> = view.nodes.keys().map(|id| ask(*id)).collect();
        let mut without_service = Vec::new();
        while let Ok(Ok(Some((id, answer)))) =
            timeout_at(now + ANSWER_TIMEOUT, timeout(IDLE_TIMEOUT, answers.next())).await
        {
            match answer {
                Ok(report) => {
                    if let Some(known) = self.nodes.get_mut(&id) {
                        known.report = Some(report);
                        known.on_heard();
                    }
                }
                Err(CallError::NoServer { .. } | CallError::ServerLost) => without_service.push(id),
                Err(_) => {}
            }
        }
        self.find_running(node, &without_service);
        self.find_missed(node, view);
    }

    /// Forgets the removed nodes that another node reports as lost, so that they are shown as to a new observer. A
    /// founder stays, because the cluster still needs it.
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

    /// Tells nodes that have failed from those that are shutting down, which also miss a question or two.
    fn find_missed(&mut self, node: &Node, view: &View) {
        let outages = outages(node);
        for (id, known) in self.nodes.iter_mut().filter(|(id, _)| view.nodes.contains_key(*id)) {
            let has_left = outages.get(id).is_some_and(|outage| outage.has_left);
            known.is_missed = !has_left && known.silence() >= MIN_LOSS_SILENCE.as_secs_f64();
        }
    }

    /// Finds the nodes that run but do not have the service: those of earlier versions, and those that have restarted
    /// and wait for a leader. Unlike a node that is gone, they have a connection.
    fn find_running(&mut self, node: &Node, without_service: &[NodeId]) {
        if without_service.is_empty() {
            return;
        }
        let peers = node.metrics().peers;
        let is_heard = |id: &&NodeId| peers.get(id).is_some_and(|peer| peer.up && !peer.suspect);
        for id in without_service.iter().filter(is_heard) {
            if let Some(known) = self.nodes.get_mut(id) {
                known.report = None;
                known.on_heard();
            }
        }
    }

    /// Updates the set of nodes from the view. Nodes that shut down gracefully are forgotten.
    fn follow(&mut self, view: &View, now: Instant) {
        for (id, entry) in &view.nodes {
            self.nodes.entry(*id).or_insert_with(|| KnownNode::new(entry, now));
        }
        self.nodes.retain(|id, known| {
            let has_successor =
                || view.nodes.values().any(|entry| entry.addr.as_str() == known.addr);
            let is_lost = known.is_missed && now - known.heard < LOSS_RETENTION;
            view.nodes.contains_key(id) || is_lost && !has_successor()
        });
        for known in self.nodes.values_mut() {
            known.is_silent = true;
        }
    }
}
