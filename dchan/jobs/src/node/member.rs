//! This node's replica of the replicated queues: answers clients, and leads when it is elected.
//!
//! The *group* is the Raft group of all queues. A cluster has none until a request first needs one: it is *unborn*, and
//! its founding is its *birth*. A *fault* is why this node cannot use its replica, such as a damaged file.

use std::{
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

use dchan_core::{
    Node, OpenError,
    internal::{NodeService, QueueHost, environment},
};
use dchan_raft::internal::{FoundError, Group, GroupConfig, Replica, ReplicaState, Status};
use tokio::{sync::watch, time::timeout};

use crate::{
    base::wall_clock::WallClock,
    leader::Leader,
    protocol::{Answer, Request, SERVICES},
    state::State,
    view::budget::{self, Budget, JOB_WITHIN_BASE, retained},
};

/// How long a leader that shuts down waits for its last commits, before it looks for a successor.
const PREPARE_TIMEOUT: Duration = Duration::from_millis(1500);
/// How long a node that shuts down waits for its successor as the leader.
const STEP_DOWN_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the request that has caused the birth of the group waits for its first leader.
const FIRST_ELECTION_TIMEOUT: Duration = Duration::from_secs(2);

/// The part of a node with a data directory. It is idle unless the node is or was a founder.
pub(crate) struct Member {
    pub(crate) node: Node,
    /// The directory with this replica, and with those that were set aside.
    pub(crate) dir: PathBuf,
    group: Group<State>,
    wall_clock: WallClock,
    /// The smallest budget of the founders.
    budget: watch::Receiver<Option<Budget>>,
    /// Set while this node leads.
    leader: watch::Sender<Option<Arc<Leader>>>,
    /// The node is shutting down, so it hands out no jobs even if it is elected.
    is_stopping: AtomicBool,
}

impl Member {
    /// Call it in the node's runtime.
    pub(crate) fn start(
        node: &Node,
        config: GroupConfig,
        wall_clock: WallClock,
    ) -> Result<Arc<Self>, OpenError> {
        let dir = config.dir.clone();
        let group = Group::start(node, config);
        let (smallest, budget) = watch::channel(None);

        let member = Arc::new(Self {
            node: node.that_lets_stop(),
            dir,
            group,
            wall_clock: wall_clock.clone(),
            budget,
            leader: watch::Sender::default(),
            is_stopping: AtomicBool::new(false),
        });
        tokio::spawn(environment::task(member.clone().watch_memory(smallest)));
        tokio::spawn(environment::task(member.clone().lead()));

        // The node keeps its services, so they must not keep the member alive.
        for service in SERVICES {
            let member = Arc::downgrade(&member);
            node.serve_nodes_to_the_end(service, move |request| {
                let member = member.upgrade();
                async move {
                    match member {
                        Some(member) => member.answer(request).await,
                        None => Answer::NotLeader { leader: None, reason: "it has stopped".into() },
                    }
                }
            })?;
        }

        let status = member.group.status();
        node.serve_nodes_to_the_end(NodeService::QueueStatus, move |()| {
            status_once_read(status.clone())
        })?;
        node.serve_nodes_to_the_end(NodeService::WallClock, move |()| {
            std::future::ready(wall_clock.now())
        })?;

        let weak_member = Arc::downgrade(&member);
        QueueHost(node).report_replica(move || weak_member.upgrade()?.metrics());

        Ok(member)
    }

    pub(crate) fn group(&self) -> &Group<State> {
        &self.group
    }

    /// Returns this node as the leader, if it leads.
    pub(crate) fn leader(&self) -> Option<Arc<Leader>> {
        self.leader.borrow().clone()
    }

    /// Prepares a graceful shutdown: commits the outcomes that have arrived, and hands the leadership over.
    pub(crate) async fn step_down(self: Arc<Self>) {
        self.is_stopping.store(true, SeqCst);
        let Some(leader) = self.leader() else {
            return self.group.step_down(STEP_DOWN_TIMEOUT).await;
        };

        // A sole founder has nobody to hand over to, but its next start needs these commits just as a successor does.
        let _is_late = timeout(PREPARE_TIMEOUT, leader.prepare_handover()).await;

        // A follower that has just stopped still counts as a successor, but only a majority could elect it.
        tokio::select! {
            biased;
            () = self.group.step_down(STEP_DOWN_TIMEOUT) => {}
            () = leader.wait_until_majority_disconnected() => {}
        }
    }

    /// Follows what the founders announce of their memory, and announces what this node retains, until it closes.
    async fn watch_memory(self: Arc<Self>, smallest: watch::Sender<Option<Budget>>) {
        tokio::select! {
            biased;
            () = budget::follow(self.node.clone(), smallest) => {}
            () = retained::announce(&self.node, &self.budget, || self.sample_memory()) => {}
        }
    }

    fn sample_memory(&self) -> retained::Sample {
        let contents = self.leader().map_or(0, |leader| leader.small_contents());
        self.group.read(|state| retained::Sample {
            peak: state.take_peak_memory() + contents,
            has_large_job: state.jobs().largest_len() > JOB_WITHIN_BASE,
        })
    }

    /// Leads in each term for which this node is elected, until it closes.
    async fn lead(self: Arc<Self>) {
        while let Some(term) = self.group.lead().await {
            let leader = Leader::new(
                self.node.clone(),
                self.group.clone(),
                term,
                self.wall_clock.clone(),
                self.budget.clone(),
            );

            // `step_down` sets the flag before it looks for a leader, so one of the two sees what the other has done.
            self.leader.send_replace(Some(leader.clone()));
            if self.is_stopping.load(SeqCst) {
                leader.stop_feeding();
            }

            leader.run().await;
            self.leader.send_replace(None);
        }
    }

    /// Answers a client's request if this node leads, and redirects the client otherwise.
    async fn answer(&self, request: Request) -> Answer {
        if let Err(reason) = request.check(QueueHost(&self.node).max_message()) {
            return Answer::Refused(reason);
        }

        // The first request that creates something founds the group. `found` first asks all founders and other nodes
        // with a data directory, and creates a group only if none of them knows one (rule `raft-birth`).
        if request.needs_raft_group() && self.is_unborn() {
            match self.group.found().await {
                // The birth may have waited long for a node, so the client may have no time left to ask again. The request
                // therefore waits here for the first election.
                Ok(()) => {
                    let _is_late = timeout(FIRST_ELECTION_TIMEOUT, self.elected()).await;
                }
                Err(FoundError::Unable(reason)) => return Answer::Unable(reason),
                Err(FoundError::Unanswered(reason)) => {
                    return Answer::NotLeader { leader: None, reason };
                }
            }
        }

        let Some(leader) = self.leader() else {
            return self.redirect();
        };
        if let Some(answer) = leader.answer(request).await {
            return answer;
        }

        // This node is elected, but cannot act as the leader.
        let reason = describe_missing_replicas(&self.group.status().borrow().copies)
            .unwrap_or_else(|| "no majority of the founders follows it".into());
        Answer::NotLeader { leader: None, reason }
    }

    /// Returns whether the cluster has no group, as far as this node knows. A node with a fault cannot tell.
    fn is_unborn(&self) -> bool {
        let receiver = self.group.status();
        let status = receiver.borrow();
        !status.is_known && status.fault.is_none()
    }

    /// Waits until this node leads, or knows that another one does.
    async fn elected(&self) {
        let mut own_leader = self.leader.subscribe();
        let mut status = self.group.status();
        tokio::select! {
            biased;
            _ = own_leader.wait_for(Option::is_some) => {}
            _ = status.wait_for(|status| status.leader.is_some_and(|leader| leader != self.node.id())) => {}
        }
    }

    /// Tells a client where to ask.
    fn redirect(&self) -> Answer {
        let Status { is_known, leader, fault, copies: replicas, .. } =
            self.group.status().borrow().clone();
        let reason = if let Some(fault) = fault {
            fault
        } else if let Some(missing) = describe_missing_replicas(&replicas) {
            missing
        } else if is_known {
            "it knows no leader, which a majority of the founders must elect".into()
        } else {
            "it knows no replicated queues".into()
        };

        // The status may name this node before its `Leader` has started, or after that has ended.
        let leader = leader.filter(|leader| *leader != self.node.id());
        Answer::NotLeader { leader, reason }
    }
}

/// Says which replicas an elected leader lacks while no majority follows it.
pub(crate) fn describe_missing_replicas(replicas: &[Replica]) -> Option<String> {
    let mut missing = Vec::new();
    for replica in replicas {
        if let ReplicaState::Missing(reason) = &replica.state
            && let Some(addr) = &replica.addr
        {
            missing.push(format!("{addr}: {reason}"));
        }
    }
    if missing.is_empty() {
        return None;
    }

    let missing = missing.join(", ");
    Some(format!("it is elected, and waits for a majority of the copies [{missing}]"))
}

/// Returns the status once the node has read its directory, or has failed to. An earlier status would deny that the
/// cluster has queues.
async fn status_once_read(mut receiver: watch::Receiver<Status>) -> Status {
    let is_stopped = receiver
        .wait_for(|status| status.has_read || status.fault.is_some())
        .await
        .is_err();

    let mut status = receiver.borrow().clone();
    if is_stopped {
        status.fault = Some("it has stopped before it has read its files".into());
    }

    status
}
