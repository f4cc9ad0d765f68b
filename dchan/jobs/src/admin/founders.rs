//! Changes the founders so that the replicated queues can follow, and waits until they have.

use std::{collections::BTreeSet, time::Duration};

use dchan_core::{Addr, CallError, FounderChange, MembershipError, Node, NodeId, internal::Erased};
use dchan_raft::internal::{Replica, ReplicaState};
use tokio::time::{Instant, sleep};

use crate::{
    client::{Client, ClientError},
    view::tags::QUEUES_TAG,
};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a founder that is starting may take to answer, or to report the present copies.
const START_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the move of the queues is waited for while no copy catches up.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// See `Node::change_founders`.
pub fn change_founders<'a>(
    node: &'a Node,
    client: &'a Client,
    change: FounderChange,
) -> Erased<'a, Result<(), MembershipError>> {
    Erased::new(async move {
        // While most founders are silent, the change waits for them. They are asked again after it.
        let is_in_use = client.is_in_use().await == Ok(true);
        if is_in_use {
            check(node, client, &change)
                .await
                .map_err(MembershipError::FoundersNotChanged)?;
        }
        // A membership without founders refuses the change itself.
        let before = node.founders().await.unwrap_or_default().iter().map(|one| one.id).collect();
        node.change_founders(change.clone()).await?;
        // The first queue may have been opened during the change.
        let unknown = |error: ClientError| MembershipError::QueuesNotMoved(error.to_string());
        if is_in_use || client.is_in_use().await.map_err(unknown)? {
            wait_for_move(node, client, &change, &before)
                .await
                .map_err(MembershipError::QueuesNotMoved)?;
        }
        Ok(())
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

    wait_for_majority(|| async { Ok(client.copies().await?.all) }).await?;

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

/// Returns the id of the node at this address once it is ready to keep a copy, or else the reason why it is not.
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

/// Asks for the copies until most voters work. Just after a recovery, the leader can still report the lost ones.
async fn wait_for_majority<F>(mut ask: impl FnMut() -> F) -> Result<(), String>
where
    F: Future<Output = Result<Vec<Replica>, ClientError>>,
{
    let deadline = Instant::now() + START_TIMEOUT;
    loop {
        let copies = ask().await.map_err(|error| error.to_string())?;
        if has_majority(&copies) {
            return Ok(());
        }
        if Instant::now() >= deadline {
            let stall = describe_stall(&copies);
            return Err(format!("the replicated queues have stopped, and cannot move: {stall}"));
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn has_majority(copies: &[Replica]) -> bool {
    let voters = copies.iter().filter(|copy| copy.votes);
    let working = voters.clone().filter(|copy| !matches!(copy.state, ReplicaState::Missing(_)));
    working.count() > voters.count() / 2
}

/// The reason why a node cannot keep a copy.
struct Unfit {
    reason: String,
    /// Otherwise the node may only be starting.
    is_final: bool,
}

async fn check_new(node: &Node, client: &Client, addr: &Addr) -> Result<NodeId, Unfit> {
    let view = node.view().borrow().clone();
    let mut unfit =
        Unfit { reason: "no node of the cluster has this address".into(), is_final: false };
    // The view may still have an earlier node with the same address.
    let listed: Vec<_> = view.nodes.iter().filter(|(_, entry)| entry.addr == *addr).collect();
    for (id, entry) in &listed {
        let (reason, is_final) = match client.status_of(**id).await.map(|status| status.fault) {
            Ok(None) => return Ok(**id),
            Ok(Some(fault)) => (fault, true),
            Err(CallError::NoServer { .. }) if !entry.tags.contains_key(QUEUES_TAG) => {
                ("it has no data directory, or its program has no queues".into(), true)
            }
            Err(CallError::NoServer { .. }) => {
                ("it is down, or runs dchan 0.3 or earlier".into(), false)
            }
            Err(error) => (format!("it does not answer ({error})"), false),
        };
        unfit = Unfit { reason, is_final: is_final && listed.len() == 1 };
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
    let mut progress = Instant::now();
    loop {
        let founders = node.founders().await.map_err(|error| error.to_string())?;
        let copies = client.copies().await.map_err(|error| error.to_string())?.all;
        // This node, too, may learn of the change late.
        let has = |addr: &Addr| founders.iter().any(|founder| founder.addr == *addr);
        let ids: BTreeSet<_> = founders.iter().map(|founder| founder.id).collect();
        let is_current = ids != *before
            || change.added.iter().all(has)
                && (change.removed == change.added || !change.removed.iter().any(has));
        let voters = copies.iter().filter(|copy| copy.votes).map(|copy| copy.node);
        // The lost copy of a founder has the same node as its new one.
        let is_settled = copies.iter().all(|copy| copy.votes == copy.is_founder);
        if is_current && is_settled && voters.collect::<BTreeSet<_>>() == ids {
            return Ok(());
        }
        if copies.iter().any(|copy| copy.state == ReplicaState::CatchingUp) {
            progress = Instant::now();
        } else if progress.elapsed() >= STALL_TIMEOUT {
            return Err(describe_stall(&copies));
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn describe_stall(copies: &[Replica]) -> String {
    let missing =
        copies.iter().filter(|copy| copy.is_founder || copy.votes).find_map(|copy| {
            match (&copy.addr, &copy.state) {
                (Some(addr), ReplicaState::Missing(reason)) => {
                    Some(format!("the copy on {addr} is missing ({reason})"))
                }
                _ => None,
            }
        });
    missing.unwrap_or_else(|| format!("their voters have not changed for {STALL_TIMEOUT:?}"))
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
