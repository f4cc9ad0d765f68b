//! This node's copy of the replicated queues: answers clients, and leads when it is elected.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

use dchan_core::{
    Node, OpenError,
    internal::{QueueHost, environment},
};
use dchan_raft::internal::{FoundError, Group, GroupConfig, Replica, ReplicaState, Status};
use tokio::{sync::watch, time::timeout};

use crate::{
    base::wall_clock::WallClock,
    leader::Leader,
    protocol::{Answer, Request, SERVICES, STATUS, WALL_CLOCK},
    state::State,
    view::budget::{self, Budget},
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
        let (group, (leader, is_stopping)) = (Group::start(node, config), Default::default());
        let (smallest, budget) = watch::channel(None);
        tokio::spawn(environment::task(budget::follow(node.that_lets_stop(), smallest)));

        let member = Arc::new(Self {
            node: node.that_lets_stop(),
            group,
            wall_clock: wall_clock.clone(),
            budget,
            leader,
            is_stopping,
        });
        tokio::spawn(environment::task(member.clone().lead()));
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
        node.serve_nodes_to_the_end(STATUS, move |()| once_read(status.clone()))?;
        node.serve_nodes_to_the_end(WALL_CLOCK, move |()| std::future::ready(wall_clock.now()))?;
        let known = Arc::downgrade(&member);
        QueueHost(node).report_replica(move || known.upgrade()?.metrics());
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
        if let Some(leader) = self.leader() {
            // A sole founder has no handover, and needs the same for its next start.
            let _is_late = timeout(PREPARE_TIMEOUT, leader.prepare_handover()).await;
        }
        self.group.step_down(STEP_DOWN_TIMEOUT).await;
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
            self.leader.send_replace(Some(leader.clone()));
            if self.is_stopping.load(SeqCst) {
                leader.stop_feeding();
            }
            leader.run().await;
            self.leader.send_replace(None);
        }
    }

    async fn answer(&self, request: Request) -> Answer {
        if let Err(reason) = request.check(QueueHost(&self.node).max_message()) {
            return Answer::Refused(reason);
        }
        let is_unborn = |status: &Status| !status.is_known && status.fault.is_none();
        if request.needs_group() && is_unborn(&self.group.status().borrow()) {
            match self.group.found().await {
                // The client may have little time left, after a long wait for a node that had to answer.
                Ok(()) => drop(timeout(FIRST_ELECTION_TIMEOUT, self.elected()).await),
                Err(FoundError::Unable(reason)) => return Answer::Unable(reason),
                Err(FoundError::Unanswered(reason)) => {
                    return Answer::NotLeader { leader: None, reason };
                }
            }
        }
        let Some(leader) = self.leader() else {
            return self.redirect();
        };
        leader.answer(request).await.unwrap_or_else(|| {
            let reason = wait_for_copies(&self.group.status().borrow().copies)
                .unwrap_or_else(|| "no majority of the founders follows it".into());
            Answer::NotLeader { leader: None, reason }
        })
    }

    /// Waits until this node leads, or knows that another one does.
    async fn elected(&self) {
        let (mut own, mut status) = (self.leader.subscribe(), self.group.status());
        let is_other =
            |status: &Status| status.leader.is_some_and(|leader| leader != self.node.id());
        tokio::select! {
            biased;
            _ = own.wait_for(Option::is_some) => {}
            _ = status.wait_for(is_other) => {}
        }
    }

    /// Tells a client where to ask.
    fn redirect(&self) -> Answer {
        let Status { is_known, leader, fault, copies, .. } = self.group.status().borrow().clone();
        let reason = fault.or_else(|| wait_for_copies(&copies)).unwrap_or_else(|| match is_known {
            true => "it knows no leader, which a majority of the founders must elect".into(),
            false => "it knows no replicated queues".into(),
        });
        Answer::NotLeader { leader: leader.filter(|leader| *leader != self.node.id()), reason }
    }
}

/// Says which copies an elected leader lacks while no majority follows it.
pub(crate) fn wait_for_copies(copies: &[Replica]) -> Option<String> {
    let missing = copies.iter().filter_map(|copy| match (&copy.state, &copy.addr) {
        (ReplicaState::Missing(reason), Some(addr)) => Some(format!("{addr}: {reason}")),
        _ => None,
    });
    let missing = missing.collect::<Vec<_>>().join(", ");
    (!missing.is_empty())
        .then(|| format!("it is elected, and waits for a majority of the copies [{missing}]"))
}

/// Returns the status once the node has read its directory, or has failed to. An earlier one would deny that the cluster
/// has queues.
async fn once_read(mut status: watch::Receiver<Status>) -> Status {
    let is_stopped = status.wait_for(|it| it.has_read || it.fault.is_some()).await.is_err();
    let mut status = status.borrow().clone();
    if is_stopped {
        status.fault = Some("it has stopped before it has read its files".into());
    }

    status
}
