//! `dchan founders`: lists and changes the Raft voters.
//!
//! The founders also replicate the queues. The list ends with the state of each founder's replica of them, and a change
//! is complete only when the queues have moved to the new founders.

use std::time::Duration;

use anyhow::anyhow;
use dchan::{
    Addr, Founder, FounderChange, MembershipError, Node, QueueError, internal,
    overview::{CopyRow, CopyState},
};
use tokio::time::{Instant, sleep, timeout_at};

use crate::{
    args::FoundersArgs,
    escape::Escaped,
    exit::{Exit, Failure},
    node::{NO_LEADER, has_quorum, shut_down, start_built, viewer_builder},
    output::write_to_stdout,
    stderr,
    stop::{STOPPED_WITHOUT_ANSWER, Stop},
    table::table,
};

/// How often a change checks whether there is a leader again.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// What the command prints.
struct Listing {
    founders: Vec<Founder>,
    has_leader: bool,
    /// The replicas of the queues. The founders are listed even if these are unknown.
    replicas: Result<Vec<CopyRow>, QueueError>,
}

/// Runs `dchan founders`, which ends with the list of founders after any change.
pub(crate) async fn run(args: FoundersArgs, stop: Stop) -> Result<Exit, Failure> {
    let change = args.change()?;
    let within = args.within;
    // A longer time could overflow the addition.
    let deadline = Instant::now() + within.min(Duration::from_secs(u32::MAX.into()));

    // Without a quorum, the node must start well before the deadline, so that the command can report what is wrong.
    let builder = viewer_builder(&args.node)?.raft(|raft| {
        raft.start_without_quorum_after = raft.start_without_quorum_after.min(Some(within / 2));
    });
    let Ok(started) = timeout_at(deadline, start_built(builder, &args.node, &stop)).await else {
        return Err(Failure::new(Exit::Start, anyhow!("no founder responded within {within:?}")));
    };
    let node = started?;

    let changing_and_listing = async {
        if let Some(change) = change.clone() {
            make_change(&node, change, deadline, within).await?;
        }
        list(&node).await
    };
    let finished = stop.interrupt(changing_and_listing, STOPPED_WITHOUT_ANSWER).await;
    shut_down(node).await;

    let Listing { founders, has_leader, replicas } = finished??;
    let mut text = founders_table(&founders);
    if let Ok(replicas) = &replicas {
        text += &replicas_table(replicas);
    }
    write_to_stdout(text, &stop).await?;

    // A change that was made is a success, even if the list after it is incomplete.
    if change.is_some() {
        stderr::print(&advice(&founders));
        return Ok(Exit::Done);
    }
    if !has_leader {
        return Err(Failure::new(Exit::Incomplete, anyhow!(NO_LEADER)));
    }
    if let Err(error) = replicas {
        return Err(Failure::new(Exit::Incomplete, error));
    }
    Ok(Exit::Done)
}

/// Makes a change. It waits for a leader first, because only a change that was never sent is certain not to happen.
async fn make_change(
    node: &Node,
    change: FounderChange,
    deadline: Instant,
    within: Duration,
) -> Result<(), Failure> {
    while !has_quorum(node) {
        if Instant::now() >= deadline {
            let error = anyhow!("the founders are not changed: {NO_LEADER}");
            return Err(Failure::new(Exit::Incomplete, error));
        }
        sleep(POLL_INTERVAL).await;
    }

    // If it is unknown whether the change has happened, `reason` says why.
    let reason = match timeout_at(deadline, node.change_founders(change.clone())).await {
        Ok(Ok(())) => return Ok(()),
        Ok(Err(error @ MembershipError::FoundersNotChanged(_))) => {
            return Err(Failure::new(Exit::Incomplete, error));
        }
        Ok(Err(error @ MembershipError::QueuesNotMoved(_))) => return Err(not_moved(&error)),
        Err(_) if is_moving(node, &change).await => {
            let error = MembershipError::QueuesNotMoved(format!("{within:?} have passed"));
            return Err(not_moved(&error));
        }
        Ok(Err(MembershipError::Unknown(refusal))) => {
            format!("one attempt got no response, and the next was refused ({refusal})")
        }
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("the leader has not confirmed it within {within:?}"),
    };
    let error = anyhow!("the change may still happen: {reason}. Check with `dchan founders`");
    Err(Failure::new(Exit::NoAnswer, error))
}

/// Returns whether a change that has timed out was only waiting for the queues to move, because the founders
/// themselves have changed.
async fn is_moving(node: &Node, change: &FounderChange) -> bool {
    let Ok(founders) = node.founders().await else {
        return false;
    };

    let is_founder = |addr: &Addr| founders.iter().any(|founder| founder.addr == *addr);
    let is_made = change.added.iter().all(is_founder) && !change.removed.iter().any(is_founder);
    if !is_made {
        return false;
    }

    // If the question fails, the cluster may have queues.
    internal::has_replicated_queues(node).await.unwrap_or(true)
}

/// Returns the failure for a change whose founders are in place, but whose queues have not moved to them.
fn not_moved(error: &MembershipError) -> Failure {
    let error = anyhow!(
        "{error}. Keep any former founder running until `dchan founders` succeeds and no longer names it"
    );
    Failure::new(Exit::NoAnswer, error)
}

/// Returns the replicas of the queues. There are none if the cluster has never had a queue.
async fn replicas(node: &Node) -> Result<Vec<CopyRow>, QueueError> {
    match internal::replicas(node).await? {
        Some((_leader, replicas)) => Ok(replicas),
        None => Ok(Vec::new()),
    }
}

/// The replicas of the queues as a table, after an empty line. It is empty if there are none.
pub(crate) fn replicas_table(replicas: &[CopyRow]) -> String {
    if replicas.is_empty() {
        return String::new();
    }

    let mut rows = vec![["COPY OF THE QUEUES", "STATE", ""].map(str::to_owned)];
    rows.extend(replicas.iter().map(|replica| {
        let note = match replica {
            CopyRow { state: CopyState::Missing, reason, .. } => reason,
            CopyRow { founder: false, .. } => "former founder, still needed",
            CopyRow { votes: false, .. } => "no vote yet",
            CopyRow { leads: true, .. } => "leads them",
            _ => "",
        };
        [Escaped(&replica.node).to_string(), replica.state.to_string(), Escaped(note).to_string()]
    }));
    format!("\n{}", table(&rows))
}

/// Finds out who the founders are, and in what state they and their replicas are.
async fn list(node: &Node) -> Result<Listing, Failure> {
    let mut founders =
        node.founders().await.map_err(|error| Failure::new(Exit::Incomplete, error))?;
    if has_quorum(node) {
        let replicas = replicas(node).await;
        return Ok(Listing { founders, has_leader: true, replicas });
    }

    // Without a leader the view is outdated. The overview asks the nodes themselves, so it shows which founders respond.
    let nodes = node.overview().next().await.nodes;
    for founder in &mut founders {
        founder.leads = false;
        // `listed` normally means "in the view", and decides whether the table says "down". `silent` is the seconds
        // since the node last responded, and 0 while it responds.
        founder.listed = nodes
            .iter()
            .any(|row| row.name == founder.addr.as_str() && row.votes && row.silent == 0.0);
    }

    // The replicas are left out, because asking for them would wait for a leader.
    Ok(Listing { founders, has_leader: false, replicas: Ok(Vec::new()) })
}

fn founders_table(founders: &[Founder]) -> String {
    let mut rows = vec![["FOUNDER", "ID", ""].map(str::to_owned)];
    rows.extend(founders.iter().map(|founder| {
        let note = match founder {
            Founder { leads: true, .. } => "leader",
            Founder { listed: false, .. } => "down",
            _ => "",
        };
        [founder.addr.to_string(), founder.id.to_string(), note.into()]
    }));
    table(&rows)
}

/// Says which option to change after a change of the founders.
fn advice(founders: &[Founder]) -> String {
    let list: Vec<_> = founders.iter().map(|founder| founder.addr.as_str()).collect();
    format!(
        "Set --peers (DCHAN_PEERS) to {} on every node, including the founders. No restart is needed now, but a founder \
         that loses its disk and starts with the old list can found a second cluster.\n",
        list.join(",")
    )
}
