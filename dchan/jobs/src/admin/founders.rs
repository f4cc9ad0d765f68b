//! Changes the founders so that the replicated queues can follow, and waits until they have.
//!
//! The founders are the voters of the cluster's membership. The queues have a Raft group of their own, with a replica on
//! each founder. They *move* after a change: the replica on a new founder catches up and gets its vote, and that of a
//! former founder loses it.

use std::{collections::BTreeSet, time::Duration};

use dchan_core::{
    Addr, CallError, Founder, FounderChange, MembershipError, Node, NodeId, internal::Erased,
};
use dchan_raft::internal::{Replica, ReplicaState};
use tokio::time::{Instant, sleep};

use crate::{
    client::{Client, ClientError},
    view::tags::QUEUES_TAG,
};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a founder that is starting may take to answer, or to report the present replicas.
const START_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the move of the queues is waited for while no replica catches up.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// See `Node::change_founders`.
pub fn change_founders<'a>(
    node: &'a Node,
    client: &'a Client,
    change: FounderChange,
) -> Erased<'a, Result<(), MembershipError>> {
    Erased::new(async move {
        // If most founders are silent, it is unknown whether there are queues. The change then waits for the founders, and
        // they are asked again after it.
        let is_in_use = client.is_in_use().await == Ok(true);
        if is_in_use {
            check(node, client, &change)
                .await
                .map_err(MembershipError::FoundersNotChanged)?;
        }

        // A membership without founders refuses the change itself.
        let founders = node.founders().await.unwrap_or_default();
        let before = founders.iter().map(|founder| founder.id).collect();
        node.change_founders(change.clone()).await?;

        // The first queue may have been opened during the change.
        if !is_in_use {
            match client.is_in_use().await {
                Ok(true) => {}
                Ok(false) => return Ok(()),
                Err(error) => return Err(MembershipError::QueuesNotMoved(error.to_string())),
            }
        }

        wait_for_move(node, client, &change, &before)
            .await
            .map_err(MembershipError::QueuesNotMoved)
    })
}

/// Returns why the queues could not follow the change.
async fn check(node: &Node, client: &Client, change: &FounderChange) -> Result<(), String> {
    let mut added = None;
    if let Some(addr) = &change.added {
        let id = find_new(node, client, addr)
            .await
            .map_err(|reason| cannot_keep(addr, &reason))?;
        added = Some((addr, id));
    }

    wait_for_majority(|| async { Ok(client.replicas().await?.all) }).await?;

    if let Some((addr, id)) = added
        && let Some(reason) = client.why_unfit(id).await.map_err(|error| error.to_string())?
    {
        return Err(cannot_keep(addr, &reason));
    }
    Ok(())
}

fn cannot_keep(addr: &Addr, reason: &str) -> String {
    format!("{addr} cannot keep the replicated queues: {reason}")
}

/// Returns the id of the node at this address once it is ready to keep a replica, or else the reason why it is not.
async fn find_new(node: &Node, client: &Client, addr: &Addr) -> Result<NodeId, String> {
    let deadline = Instant::now() + START_TIMEOUT;
    loop {
        match check_new(node, client, addr).await {
            Ok(id) => return Ok(id),
            Err(unfit) if unfit.is_final || Instant::now() >= deadline => return Err(unfit.reason),
            Err(_) => sleep(POLL_INTERVAL).await,
        }
    }
}

/// Asks for the replicas until most voters work. Just after a recovery, the leader can still report the lost voters.
async fn wait_for_majority<F>(mut ask: impl FnMut() -> F) -> Result<(), String>
where
    F: Future<Output = Result<Vec<Replica>, ClientError>>,
{
    let deadline = Instant::now() + START_TIMEOUT;
    loop {
        let replicas = ask().await.map_err(|error| error.to_string())?;
        if has_majority(&replicas) {
            return Ok(());
        }
        if Instant::now() >= deadline {
            let stall = describe_stall(&replicas);
            return Err(format!("the replicated queues have stopped, and cannot move: {stall}"));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns whether most voters have a working replica.
fn has_majority(replicas: &[Replica]) -> bool {
    let voters = replicas.iter().filter(|replica| replica.votes);
    let working = voters
        .clone()
        .filter(|replica| !matches!(replica.state, ReplicaState::Missing(_)));
    working.count() > voters.count() / 2
}

/// The reason why a node cannot keep a replica.
struct Unfit {
    reason: String,
    /// Whether waiting is of no use. If it is not set, the node may only be starting.
    is_final: bool,
}

/// Asks the node at this address once whether it can keep a replica, and returns its id if it can.
async fn check_new(node: &Node, client: &Client, addr: &Addr) -> Result<NodeId, Unfit> {
    let view = node.view().borrow().clone();
    let mut unfit =
        Unfit { reason: "no node of the cluster has this address".into(), is_final: false };

    // The view may still have an earlier node with the same address.
    let listed: Vec<_> = view.nodes.iter().filter(|(_, entry)| entry.addr == *addr).collect();
    for (id, entry) in &listed {
        unfit = match client.status_of(**id).await.map(|status| status.fault) {
            Ok(None) => return Ok(**id),
            Ok(Some(fault)) => Unfit { reason: fault, is_final: true },
            Err(CallError::NoServer { .. }) if !entry.tags.contains_key(QUEUES_TAG) => Unfit {
                reason: "it has no data directory, or its program has no queues".into(),
                is_final: true,
            },
            Err(CallError::NoServer { .. }) => {
                Unfit { reason: "it is down or starting".into(), is_final: false }
            }
            Err(error) => {
                Unfit { reason: format!("it does not answer ({error})"), is_final: false }
            }
        };
    }

    // With several nodes at the address, the reason may be that of the earlier one.
    if listed.len() > 1 {
        unfit.is_final = false;
    }
    Err(unfit)
}

/// Waits until the voters of the queues are the founders after `change`. Returns why they are not, if that stalls.
async fn wait_for_move(
    node: &Node,
    client: &Client,
    change: &FounderChange,
    before: &BTreeSet<NodeId>,
) -> Result<(), String> {
    let mut last_progress = Instant::now();
    loop {
        let founders = node.founders().await.map_err(|error| error.to_string())?;
        let replicas = client.replicas().await.map_err(|error| error.to_string())?.all;

        // This node, too, may learn of the change late, and must not take the former founders for the goal.
        let ids: BTreeSet<_> = founders.iter().map(|founder| founder.id).collect();
        let knows_change = ids != *before || fits_change(&founders, change);
        if knows_change && are_voters(&ids, &replicas) {
            return Ok(());
        }

        // A large replica may take any time to catch up.
        if replicas.iter().any(|replica| replica.state == ReplicaState::CatchingUp) {
            last_progress = Instant::now();
        } else if last_progress.elapsed() >= STALL_TIMEOUT {
            return Err(describe_stall(&replicas));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns whether the founders have the addresses that the change asks for.
fn fits_change(founders: &[Founder], change: &FounderChange) -> bool {
    let is_founder = |addr: &Addr| founders.iter().any(|founder| founder.addr == *addr);
    let has_added = change.added.iter().all(is_founder);
    // The address of a founder stays if its replacement has the same one.
    let lacks_removed = change.removed == change.added || !change.removed.iter().any(is_founder);
    has_added && lacks_removed
}

/// Returns whether the replicas of these founders vote, and no others.
fn are_voters(founders: &BTreeSet<NodeId>, replicas: &[Replica]) -> bool {
    let voters: BTreeSet<_> = replicas
        .iter()
        .filter(|replica| replica.votes)
        .map(|replica| replica.node)
        .collect();
    // Comparing nodes is not enough, because the lost replica of a founder has the same node as its new one.
    voters == *founders && replicas.iter().all(|replica| replica.votes == replica.is_founder)
}

/// Returns why the queues do not move: the first missing replica that they depend on, if there is one.
fn describe_stall(replicas: &[Replica]) -> String {
    for replica in replicas.iter().filter(|replica| replica.is_founder || replica.votes) {
        if let Some(addr) = &replica.addr
            && let ReplicaState::Missing(reason) = &replica.state
        {
            return format!("the copy on {addr} is missing ({reason})");
        }
    }

    format!("their voters have not changed for {STALL_TIMEOUT:?}")
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::*;

    /// Describes one voter that works, and so many that are down.
    fn survivor_and(lost: u64) -> Vec<Replica> {
        let voter = |number| Replica {
            node: NodeId(number),
            addr: Some(format!("n{number}:7000").parse().unwrap()),
            is_founder: true,
            votes: true,
            state: match number {
                0 => ReplicaState::InStep,
                _ => ReplicaState::Missing("it is down".into()),
            },
        };
        (0..=lost).map(voter).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn a_report_from_before_a_recovery_refuses_no_change() {
        let mut reports = [2, 2, 0].map(survivor_and).into_iter();
        assert_eq!(wait_for_majority(|| ready(Ok(reports.next().unwrap()))).await, Ok(()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_change_is_refused_while_half_of_the_voters_stay_down() {
        let refusal = wait_for_majority(|| ready(Ok(survivor_and(1)))).await.unwrap_err();
        assert!(refusal.ends_with("n1:7000 is missing (it is down)"), "{refusal}");
    }
}
