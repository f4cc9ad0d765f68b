//! Sends a request to the leader, and repeats it until a leader has answered.
//!
//! The search begins with the last leader, and follows the redirects of the nodes that it asks. In one *round*, it asks
//! each node that may lead once. While a node is slow to answer or has no connection, it *probes* the others, in case
//! that node is frozen or gone.
//!
//! The nodes that may lead are the *founders* (the Raft voters) and the *members*, which the view shows with a replica of
//! the queues. A *process* is one run of a node's program, and is named by its `Boot`.

use std::{collections::BTreeMap, future::pending, sync::Arc, time::Duration};

use dchan_core::{
    Boot, CallError, Founder, MembershipError, Node, NodeId, internal::environment::in_order,
};
use futures::{StreamExt, stream::FuturesUnordered};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::ClientError;
use crate::{
    protocol::{Answer, Query, Request},
    view::tags::{QUEUES_TAG, has_members, members},
};

/// How long a request is repeated while no leader answers.
pub(super) const LEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a node may be silent before the others are asked. A repeat does no harm, so this is short.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(1);
/// After this time without an answer, the other nodes are asked whether they lead by now.
const FIRST_PROBE: Duration = Duration::from_millis(700);
/// The pause between two probes of one node grows by this time with each node of the cluster, as all may probe at once.
const PROBE_INTERVAL_PER_NODE: Duration = Duration::from_micros(500);
const MIN_PROBE_INTERVAL: Duration = Duration::from_millis(10);
const MAX_PROBE_INTERVAL: Duration = Duration::from_millis(150);
/// The pause after all nodes have been asked in vain.
const ROUND_PAUSE: Duration = Duration::from_millis(40);
/// How long a node that has not answered is skipped. During an election, the others still name it as their leader.
const AVOID_DURATION: Duration = Duration::from_secs(2);

/// Finds the leader for all requests of a node.
pub(super) struct LeaderSearch {
    node: Node,
    /// The node that has answered last.
    leader: Mutex<Option<NodeId>>,
    /// Held by the one request that probes for all requests of the node.
    probing: tokio::sync::Mutex<()>,
    /// A circuit breaker: when each process has last failed to answer. A restarted node is another process.
    failures: Mutex<BTreeMap<Boot, Instant>>,
}

/// The attempts of one request.
pub(super) struct Attempts {
    deadline: Instant,
    /// Whether an attempt without an answer may have taken effect, or still may.
    pub(super) may_have_run: bool,
    /// Why each node has not handled the request.
    reasons: BTreeMap<NodeId, String>,
}

impl Attempts {
    /// Begins a request that gives up if no leader has answered for some time after `since`.
    pub(super) fn since(since: Instant) -> Self {
        Self::until(since + LEADER_TIMEOUT)
    }

    /// Begins a request that gives up after the first round that ends at `deadline` or later.
    pub(super) fn until(deadline: Instant) -> Self {
        Self { deadline, may_have_run: false, reasons: BTreeMap::new() }
    }

    /// Returns the error for a request that gives up. If an earlier attempt may have run, the error must not say that
    /// nothing has changed.
    pub(super) fn final_error(&self, error: ClientError) -> ClientError {
        match error {
            ClientError::NoQuorum(reason)
            | ClientError::Unable(reason)
            | ClientError::Full(reason)
            | ClientError::Refused(reason)
                if self.may_have_run =>
            {
                ClientError::Unconfirmed(reason)
            }
            error => error,
        }
    }
}

impl LeaderSearch {
    pub(super) fn new(node: Node) -> Self {
        Self {
            node,
            leader: Mutex::default(),
            probing: Default::default(),
            failures: Mutex::default(),
        }
    }

    pub(super) fn node(&self) -> &Node {
        &self.node
    }

    /// Returns the leader's answer to a request that is safe to repeat.
    pub(super) async fn ask(
        &self,
        request: &Arc<Request>,
        attempts: &mut Attempts,
    ) -> Result<Answer, ClientError> {
        let mut likely_leader = *self.leader.lock();
        let mut asked = Vec::new();
        loop {
            let Some(at) = self.next_to_ask(likely_leader.take(), &asked).await? else {
                // The round is over, and has found no leader.
                if Instant::now() >= attempts.deadline {
                    return Err(self.no_leader(attempts).await);
                }
                asked.clear();
                sleep(ROUND_PAUSE).await;
                continue;
            };
            asked.push(at);

            // A failure counts against the process that is asked, even if the node restarts meanwhile.
            let process = self.process_of(at);
            let within = time_limit(request.weight() as u64);
            let answer = tokio::select! {
                biased;
                answer = self.send(at, request.clone(), within) => answer,
                successor = self.successor_of(at) => {
                    // The old leader may have committed the request before it fell silent.
                    attempts.may_have_run = true;

                    // The successor is asked next, even if it has been asked in this round or has failed lately.
                    asked.retain(|other| *other != successor);
                    self.failures.lock().retain(|process, _| Some(*process) != self.process_of(successor));
                    // This stands in for a redirect from the silent node. The reason of a redirect is never shown.
                    Ok(Answer::NotLeader { leader: Some(successor), reason: String::new() })
                }
            };

            let reason = match answer {
                Ok(Answer::NotLeader { leader, reason }) => {
                    likely_leader = leader;
                    if leader.is_some() {
                        "its last leader was another founder".into()
                    } else {
                        reason
                    }
                }
                Ok(Answer::Unconfirmed) => {
                    attempts.may_have_run = true;
                    "it cannot commit with a majority".into()
                }
                Ok(Answer::Unable(reason)) => return Err(ClientError::Unable(reason)),
                Ok(Answer::NotYet(reason)) => return Err(ClientError::NoQuorum(reason)),
                Ok(Answer::Refused(reason)) => return Err(ClientError::Refused(reason)),
                Ok(answer) => {
                    *self.leader.lock() = Some(at);
                    return Ok(answer);
                }
                Err(error) => {
                    attempts.may_have_run |= error.may_have_run();
                    self.on_failure(at, process, error)?
                }
            };
            attempts.reasons.insert(at, reason);
        }
    }

    /// Returns the node to ask next, or `None` if all that may lead have been `asked` in this round.
    async fn next_to_ask(
        &self,
        likely_leader: Option<NodeId>,
        asked: &[NodeId],
    ) -> Result<Option<NodeId>, ClientError> {
        if let Some(at) = likely_leader
            && !asked.contains(&at)
            && !self.is_avoided(at)
        {
            return Ok(Some(at));
        }

        let candidates = self.candidates().await?;
        Ok(candidates.into_iter().find(|at| !asked.contains(at)))
    }

    /// Waits until a node other than `old` proves that it leads. If `old` is frozen or killed, the election of its successor
    /// is over before a request to `old` fails.
    async fn successor_of(&self, old: NodeId) -> NodeId {
        let mut links = self.node.links();
        let disconnected = async {
            let found = links.wait_for(|links| links.get(&old).is_some_and(|link| !link.alive));
            // An error means that the node has stopped, which fails the request itself.
            let _has_stopped = in_order(found).await.is_err();
        };
        let _is_slow = timeout(FIRST_PROBE, disconnected).await;

        // The usual request is answered before this, and should not pay for the size of this future.
        Box::pin(self.probe_others(old)).await
    }

    /// Probes the members other than `old` until one leads, unless another request of this node finds the leader first.
    async fn probe_others(&self, old: NodeId) -> NodeId {
        let known = *self.leader.lock();
        let _probing = self.probing.lock().await;
        let found = *self.leader.lock();
        if let Some(successor) = found
            && found != known
            && successor != old
        {
            return successor;
        }

        let view = self.node.view().borrow().clone();
        let interval = (PROBE_INTERVAL_PER_NODE * view.nodes.len() as u32)
            .clamp(MIN_PROBE_INTERVAL, MAX_PROBE_INTERVAL);
        let others = members(&view).map(|(id, _)| *id).filter(|id| *id != old);
        let mut probes: FuturesUnordered<_> = others.map(|at| self.probe(at, interval)).collect();
        let Some(successor) = probes.next().await else {
            return pending().await;
        };

        *self.leader.lock() = Some(successor);
        successor
    }

    /// Asks a node again and again until it answers as the leader, which it does only with a majority.
    async fn probe(&self, at: NodeId, interval: Duration) -> NodeId {
        let probe = Arc::new(Request::Query(Query::Probe));
        while !matches!(self.send(at, probe.clone(), SILENCE_TIMEOUT).await, Ok(Answer::Leads)) {
            sleep(interval).await;
        }
        at
    }

    /// Sends a request once. For another node it is encoded, so only this one needs a copy.
    async fn send(
        &self,
        at: NodeId,
        request: Arc<Request>,
        within: Duration,
    ) -> Result<Answer, CallError> {
        let service = request.service();
        if at == self.node.id() {
            let request = Arc::unwrap_or_clone(request);
            self.node.ask_live_node(at, service, request, SILENCE_TIMEOUT, within).await
        } else {
            self.node.ask_live_node(at, service, request, SILENCE_TIMEOUT, within).await
        }
    }

    /// Returns why a node has not answered, or an error if asking others is of no use.
    fn on_failure(
        &self,
        at: NodeId,
        process: Option<Boot>,
        error: CallError,
    ) -> Result<String, ClientError> {
        let view = self.node.view().borrow().clone();
        match (error, view.nodes.get(&at)) {
            (CallError::NodeStopped { .. }, _) => Err(ClientError::node_stopped()),
            (error @ (CallError::WrongRequest | CallError::Unencodable { .. }), _) => {
                Err(ClientError::Refused(format!("node {at} cannot handle the request: {error}")))
            }
            (CallError::NoServer { .. }, None) => Ok("it is not in the view".into()),
            (CallError::NoServer { .. }, Some(entry)) if !entry.tags.contains_key(QUEUES_TAG) => {
                let reason = format!(
                    "the founder {} has no data directory, or its program has no queues: start it with a data directory \
                     (`dchan node --data DIR`, or `Builder::data_dir`)",
                    entry.addr
                );

                // Without any replica, this founder keeps the group from being founded. Otherwise another node may lead.
                if has_members(&self.node) {
                    Ok(reason)
                } else {
                    Err(ClientError::Unable(reason))
                }
            }
            (CallError::NoServer { .. }, Some(_)) => Ok("it is starting or stopping".into()),
            (error, _) => {
                // The node is down or out of reach, so all requests avoid it for a while.
                let mut failures = self.failures.lock();
                failures.retain(|_, since| since.elapsed() < AVOID_DURATION);
                if let Some(process) = process {
                    failures.insert(process, Instant::now());
                }
                Ok(error.to_string())
            }
        }
    }

    /// Returns the nodes that may lead. Former founders are among them until the group has moved to the new ones.
    async fn candidates(&self) -> Result<Vec<NodeId>, ClientError> {
        // The leader of the membership comes first. It is known to run, while any other founder may be frozen.
        let mut founders = self.founders().await?;
        founders.sort_by_key(|founder| !founder.leads);

        let mut all: Vec<_> = founders.iter().map(|founder| founder.id).collect();
        let view = self.node.view().borrow().clone();
        all.extend(members(&view).map(|(id, _)| *id));

        // If all have failed lately, asking them again is better than asking nobody.
        if !all.iter().all(|at| self.is_avoided(*at)) {
            all.retain(|at| !self.is_avoided(*at));
        }

        Ok(all)
    }

    async fn founders(&self) -> Result<Vec<Founder>, ClientError> {
        self.node.founders().await.map_err(|error| match error {
            MembershipError::NoFounders => ClientError::Unable(
                "the membership has no founders. In a test cluster, call `StartCluster::founders`"
                    .into(),
            ),
            error => ClientError::NoQuorum(error.to_string()),
        })
    }

    fn is_avoided(&self, at: NodeId) -> bool {
        let Some(process) = self.process_of(at) else {
            return false;
        };
        let failed_at = self.failures.lock().get(&process).copied();
        failed_at.is_some_and(|since| since.elapsed() < AVOID_DURATION)
    }

    fn process_of(&self, node: NodeId) -> Option<Boot> {
        self.node.view().borrow().nodes.get(&node).map(|entry| entry.boot)
    }

    /// Returns the error for a request that has found no leader, with what each node has answered.
    async fn no_leader(&self, attempts: &Attempts) -> ClientError {
        // The founders may well have a leader, which this node cannot reach until it is restarted.
        let health = self.node.health();
        if health.is_cut_off_for_good() {
            return ClientError::NoQuorum(format!("this node is {health}"));
        }

        let founders = self.founders().await.unwrap_or_default();
        let view = self.node.view().borrow().clone();
        let mut reasons = Vec::new();
        for (at, reason) in &attempts.reasons {
            // A founder that is down may have left the view, and a former founder is only in the view.
            let founder = founders.iter().find(|founder| founder.id == *at);
            let addr = match founder {
                Some(founder) => Some(&founder.addr),
                None => view.nodes.get(at).map(|entry| &entry.addr),
            };
            reasons.push(match addr {
                Some(addr) => format!("{addr}: {reason}"),
                None => format!("node {at}: {reason}"),
            });
        }

        ClientError::NoQuorum(format!(
            "no leader of the replicated queues has answered ({})",
            reasons.join("; ")
        ))
    }
}

/// Returns how long a node that answers heartbeats may take to store `bytes`: one minute, plus the transfer time at
/// 10 kB/s. After that, its disk is assumed to hang.
fn time_limit(bytes: u64) -> Duration {
    Duration::from_secs(60 + bytes / 10_000)
}
