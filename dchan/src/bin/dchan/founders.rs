//! `dchan founders`: lists and changes the Raft voters.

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
    node::{NO_LEADER, has_quorum, shut_down, start_built, viewer},
    output::write_to_stdout,
    stderr,
    stop::Stop,
    table::table,
};

/// How often a change checks whether there is a leader again.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Runs `dchan founders`, which ends with the list of founders after any change.
pub(crate) async fn run(args: FoundersArgs, stop: Stop) -> Result<Exit, Failure> {
    let (change, within) = (args.change()?, args.within);
    // Beyond this, the addition could overflow.
    let deadline = Instant::now() + within.min(Duration::from_secs(u32::MAX.into()));
    let builder = viewer(&args.node)?.raft(|raft| {
        raft.start_without_quorum_after = raft.start_without_quorum_after.min(Some(within / 2));
    });
    let started = timeout_at(deadline, start_built(builder, &args.node, &stop)).await;
    let node = started.map_err(|_| {
        Failure::new(Exit::Start, anyhow!("no founder responded within {within:?}"))
    })??;
    let done = async {
        if let Some(change) = change.clone() {
            make_change(&node, change, deadline, within).await?;
        }
        let (founders, has_leader) = list(&node).await?;
        Ok::<_, Failure>((founders, has_leader, copies(&node, has_leader).await))
    };
    let done = stop.unless_requested(done).await;
    shut_down(node).await;
    let (founders, has_leader, copies) = done??;
    write_to_stdout(rows(&founders) + &copies_table(copies.as_deref().unwrap_or_default()), &stop)
        .await?;
    if change.is_some() {
        stderr::print(&advice(&founders));
    } else if !has_leader {
        return Err(Failure::new(Exit::NotAllTaken, anyhow!(NO_LEADER)));
    } else if let Err(error) = copies {
        return Err(Failure::new(Exit::NotAllTaken, error));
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
            return Err(Failure::new(Exit::NotAllTaken, error));
        }
        sleep(POLL_INTERVAL).await;
    }
    let reason = match timeout_at(deadline, node.change_founders(change.clone())).await {
        Ok(Ok(())) => return Ok(()),
        Ok(Err(error @ MembershipError::FoundersNotChanged(_))) => {
            return Err(Failure::new(Exit::NotAllTaken, error));
        }
        Ok(Err(error @ MembershipError::QueuesNotMoved(_))) => return Err(not_moved(&error)),
        Err(_) if is_moving(node, &change).await => {
            return Err(not_moved(&MembershipError::QueuesNotMoved(format!(
                "{within:?} have passed"
            ))));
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

/// Returns whether the founders have changed, so that only the replicated queues can have been waited for.
async fn is_moving(node: &Node, change: &FounderChange) -> bool {
    let Ok(founders) = node.founders().await else {
        return false;
    };
    let has = |addr: &Addr| founders.iter().any(|founder| founder.addr == *addr);
    let is_made = change.added.iter().all(has) && !change.removed.iter().any(has);
    is_made && internal::has_replicated_queues(node).await != Ok(false)
}

fn not_moved(error: &MembershipError) -> Failure {
    let error = anyhow!(
        "{error}. Keep any former founder running until `dchan founders` succeeds and no longer names it"
    );
    Failure::new(Exit::NoAnswer, error)
}

/// Returns the copies of the replicated queues. If the cluster has no leader, they are not waited for.
async fn copies(node: &Node, has_leader: bool) -> Result<Vec<CopyRow>, QueueError> {
    let copies = if has_leader {
        internal::copies(node).await?
    } else {
        None
    };
    Ok(copies.map(|(_, copies)| copies).unwrap_or_default())
}

/// The copies of the replicated queues as a table, after an empty line. It is empty if there are none.
pub(crate) fn copies_table(copies: &[CopyRow]) -> String {
    if copies.is_empty() {
        return String::new();
    }
    let mut rows = vec![["COPY OF THE QUEUES", "STATE", ""].map(str::to_owned)];
    rows.extend(copies.iter().map(|copy| {
        let note = match copy {
            CopyRow { state: CopyState::Missing, reason, .. } => reason,
            CopyRow { founder: false, .. } => "former founder, still needed",
            CopyRow { votes: false, .. } => "no vote yet",
            CopyRow { leads: true, .. } => "leads them",
            _ => "",
        };
        [Escaped(&copy.node).to_string(), copy.state.to_string(), Escaped(note).to_string()]
    }));
    format!("\n{}", table(&rows))
}

/// Returns the founders, and whether they have a leader. Without one the view is outdated, so the founders are asked.
async fn list(node: &Node) -> Result<(Vec<Founder>, bool), Failure> {
    let founders = node.founders().await;
    let mut founders = founders.map_err(|error| Failure::new(Exit::NotAllTaken, error))?;
    if has_quorum(node) {
        return Ok((founders, true));
    }
    let nodes = node.overview().next().await.nodes;
    for founder in &mut founders {
        founder.leads = false;
        founder.listed = nodes
            .iter()
            .any(|row| row.name == founder.addr.as_str() && row.votes && row.silent == 0.0);
    }
    Ok((founders, false))
}

/// The founders as a table.
fn rows(founders: &[Founder]) -> String {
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
