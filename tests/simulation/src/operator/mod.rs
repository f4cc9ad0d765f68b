//! The scenario of an operator who changes the founders while some are down, makes mistakes, leaves old options in
//! place, and recovers the cluster (`docs/runbooks.md`). Each round checks its promises itself.

mod command;
mod disaster;
mod fleet;

use std::{sync::Arc, time::Duration};

use dchan::{
    ClusterId, FounderChange,
    overview::{CopyRow, CopyState},
};
use futures::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use self::{
    command::explains,
    fleet::{Fleet, Running},
};
pub(crate) use self::{
    command::{Founders, Outcome, draw_change},
    disaster::recover,
};
use crate::{
    plan::{CLIENTS, NODES},
    random::{chance, pick},
    world::World,
};

const ROUNDS: usize = 5;
/// How long anything may take that has to happen.
const TIMEOUT: Duration = Duration::from_secs(60);
/// How long the operator waits for a node before correcting its options.
const PATIENCE: Duration = Duration::from_secs(8);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

type Verdict<T = ()> = Result<T, String>;

struct Operator {
    fleet: Arc<Fleet>,
    cluster: Option<ClusterId>,
    /// The right list of founders.
    founders: Founders,
    /// The machine that has lost its disk in the last round.
    emptied: Option<usize>,
}

/// Plays the whole run. The error is the first promise that it breaks.
pub(crate) async fn play(world: Arc<World>) -> Verdict {
    let founders = world.machines[..world.plan.founders]
        .iter()
        .map(|first| first.addr.clone())
        .collect();
    let mut operator = Operator {
        fleet: Fleet::start(world.clone(), &founders),
        cluster: None,
        founders,
        emptied: None,
    };
    operator.play().await
}

impl Operator {
    async fn play(&mut self) -> Verdict {
        let (_, first) = until(|| self.fleet.running(0).ok_or("n0 has not started".into())).await?;
        self.cluster = first.view().borrow().cluster;
        drop(first);
        for _ in 0..ROUNDS {
            self.wait_until_healthy().await?;
            if self.founders.len() > 1 && chance(0.2) {
                self.recover_from_disaster().await?;
            } else {
                self.change_founders().await?;
            }
        }
        self.wait_until_healthy().await
    }

    /// Takes some nodes down, but no majority of the founders. Gives commands, checks the cluster while the nodes are
    /// still down, and then lets them return.
    async fn change_founders(&mut self) -> Verdict {
        let (fleet, victims) = (self.fleet.clone(), self.draw_victims());
        let (mut held, mut wiped) = (Vec::new(), None);
        for at in victims.iter().copied() {
            if chance(0.3) {
                fleet.cut_off(at, 0..NODES + CLIENTS);
                continue;
            }
            let reserved = fleet.world.machines[at].reserved.lock().await;
            fleet.kill(at);
            if wiped.is_none() && chance(0.5) {
                fleet.wipe(at);
                wiped = Some(at);
            }
            held.extend((wiped != Some(at) || chance(0.5)).then_some(reserved));
        }
        sleep(fleet.world.plan.up_to(pick(&[100, 8000]))).await;
        let commands = join_all((0..pick(&[1, 1, CLIENTS])).map(|number| self.command(number)));
        let crash = async {
            sleep(fleet.world.plan.up_to(1500)).await;
            chance(0.4).then(|| fleet.kill(fastrand::usize(..NODES)));
        };
        let (commands, ()) = tokio::join!(commands, crash);
        let commands = commands.into_iter().collect::<Verdict<Vec<_>>>()?;
        if commands.iter().any(|(_, outcome)| *outcome == Outcome::Unknown) {
            // The leader may still be working on the last attempt.
            sleep(dchan::raft::Times::default().request).await;
        }
        let after = self.settled_founders(&victims).await?;
        if !explains(&self.founders, &commands, &after) {
            return Err(format!("{commands:?} have turned {:?} into {after:?}", self.founders));
        }
        self.adopt(after);
        drop(held);
        fleet.heal();
        self.emptied = wiped;
        let Some(wiped) = wiped else {
            return Ok(());
        };
        if chance(0.5) {
            // No founder can then tell it of its mistake.
            fleet.cut_off(wiped, 0..NODES);
        }
        self.look_for_second_cluster(wiped).await
    }

    fn draw_victims(&self) -> Vec<usize> {
        let mut machines: Vec<usize> = (0..NODES).collect();
        // The first machine is a likely victim, because only it can found a cluster alone.
        fastrand::shuffle(&mut machines[usize::from(chance(0.5))..]);
        let (founders, others): (Vec<_>, Vec<_>) =
            machines.into_iter().partition(|at| self.is_founder(*at));
        let minority = (founders.len() - 1) / 2;
        let founders = founders.into_iter().take(minority).filter(|_| chance(0.8));
        founders.chain(others.into_iter().filter(|_| chance(0.2))).collect()
    }

    fn is_founder(&self, at: usize) -> bool {
        self.founders.contains(self.fleet.addr(at))
    }

    /// Takes note of new founders. The operator updates the options of few nodes.
    fn adopt(&mut self, founders: Founders) {
        (0..NODES)
            .filter(|_| chance(0.15))
            .for_each(|at| self.fleet.set_options(at, &founders));
        self.founders = founders;
    }

    /// Gives a random command through a new client.
    async fn command(&self, number: usize) -> Verdict<(FounderChange, Outcome)> {
        let machines: Vec<_> = (0..NODES).map(|at| self.fleet.addr(at).clone()).collect();
        let change = draw_change(&self.founders, &machines);
        let (process, node) = self.client(number).await?;
        let (recording, sent) = (process.clone(), change.clone());
        let outcome = process.run(async move { Outcome::of(&recording, &node, sent).await }).await;
        self.fleet.kill(NODES + number);
        Ok((change, outcome.ok_or("a client has ended")?))
    }

    /// Starts a client with the right list, which must join the right cluster.
    async fn client(&self, number: usize) -> Verdict<Running> {
        let client = self.fleet.client(number, &self.founders, TIMEOUT).await;
        let client = client.ok_or("the cluster is lost: a client cannot join")?;
        self.check_cluster(&client).map(|()| client)
    }

    fn check_cluster(&self, (_, node): &Running) -> Verdict {
        let is_right = node.view().borrow().cluster == self.cluster;
        is_right
            .then_some(())
            .ok_or_else(|| format!("{} is in a second cluster", node.addr()))
    }

    /// Returns the founders once no change is in progress. Fails if the cluster has no quorum without the `victims`.
    async fn settled_founders(&self, victims: &[usize]) -> Verdict<Founders> {
        // The list of before the commands may be outdated, so the client gets one node that is still running.
        let member = (0..NODES).find(|at| !victims.contains(at)).ok_or("all nodes are down")?;
        let client = self.fleet.client(0, &[self.fleet.addr(member).clone()].into(), TIMEOUT).await;
        let client = client.ok_or("a command has cost the quorum")?;
        let (process, node) = client;
        let settled = process.run(async move {
            loop {
                let founders = node.founders().await.unwrap_or_default();
                // This changes nothing, but is confirmed only after earlier changes are complete.
                if let Some(leader) = founders.iter().find(|founder| founder.leads)
                    && let again = FounderChange::replace(leader.addr.clone(), leader.addr.clone())
                    && node.change_founders(again).await.is_ok()
                {
                    return node.founders().await.unwrap_or_default();
                }
                sleep(POLL_INTERVAL).await;
            }
        });
        let founders =
            timeout(TIMEOUT, settled).await.ok().flatten().ok_or("a change never ends")?;
        self.fleet.kill(NODES);
        Ok(founders.into_iter().map(|founder| founder.addr).collect())
    }

    /// Starts clients with the right list while a node returns empty with its old options. Some reach only that node.
    async fn look_for_second_cluster(&self, wiped: usize) -> Verdict {
        let has_grown = chance(0.5) && self.grow_second_cluster(wiped).await;
        for _ in 0..3 {
            if chance(0.5) {
                self.fleet.cut_off(NODES, (0..NODES).filter(|at| *at != wiped));
            }
            let client = self.fleet.client(0, &self.founders, Duration::from_secs(3)).await;
            client.iter().try_for_each(|client| self.check_cluster(client))?;
            self.fleet.kill(NODES);
            self.fleet.heal();
        }
        self.fleet.kill(NODES + 1);
        let is_second =
            self.fleet.running(wiped).is_some_and(|node| self.check_cluster(&node).is_err());
        // Only a lone founder reports a fault.
        if !is_second || has_grown || !self.is_founder(wiped) {
            return Ok(());
        }
        self.fleet.note("second cluster", wiped);
        let has_fault = |(_, node): Running| node.health().to_string().contains("second cluster");
        let is_reported = || self.fleet.running(wiped).is_some_and(has_fault).then_some(());
        until(|| is_reported().ok_or("a second cluster reports no fault".into())).await
    }

    /// Changes the founders through a client with an old list, if that leads it to a second cluster. Returns whether
    /// they may have changed.
    async fn grow_second_cluster(&self, wiped: usize) -> bool {
        let (first, added) = (self.fleet.addr(wiped).clone(), self.fleet.addr(NODES + 1).clone());
        let client = self.fleet.client(1, &[first.clone()].into(), Duration::from_secs(3)).await;
        let Some((process, node)) = client.filter(|it| self.check_cluster(it).is_err()) else {
            return false;
        };
        self.fleet.note("second cluster changed", wiped);
        let change = if chance(0.5) {
            FounderChange::add(added)
        } else {
            FounderChange::replace(first, added)
        };
        let (recording, change) = (process.clone(), change.without_data_dir());
        let outcome =
            process.run(async move { Outcome::of(&recording, &node, change).await }).await;
        outcome != Some(Outcome::Refused)
    }

    /// Waits until all nodes are ready and agree on the founders, all of which vote and have their copies. If the node that
    /// has lost its disk has not got into the cluster with its old options, it is emptied again, and gets the right list.
    async fn wait_until_healthy(&self) -> Verdict {
        let is_member =
            |at| self.fleet.running(at).is_some_and(|node| self.check_cluster(&node).is_ok());
        let deadline = Instant::now() + PATIENCE;
        while let Some(at) = self.emptied.filter(|at| !is_member(*at)) {
            if Instant::now() >= deadline {
                self.fleet.note("options corrected", at);
                self.fleet.set_options(at, &self.founders);
                self.fleet.wipe(at);
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
        let deadline = Instant::now() + TIMEOUT;
        for at in 0..NODES {
            while let Err(unhealthy) = self.check_health(at).await {
                if Instant::now() >= deadline {
                    return Err(format!("n{at} {unhealthy}"));
                }
                sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    async fn check_health(&self, at: usize) -> Verdict {
        let running = self.fleet.running(at).ok_or("has not started")?;
        self.check_cluster(&running)?;
        let (process, node) = running;
        let (health, founders) = (node.health(), node.founders().await.unwrap_or_default());
        let is_running = |id| {
            (0..NODES)
                .filter_map(|at| self.fleet.running(at))
                .any(|(_, node)| node.id() == id)
        };
        let all_vote = founders.iter().all(|founder| founder.listed && is_running(founder.id));
        if !health.ready
            || !all_vote
            || !founders.iter().map(|founder| &founder.addr).eq(&self.founders)
        {
            return Err(format!(
                "is {health}, with the founders {founders:?} instead of {:?}",
                self.founders
            ));
        }
        if at + 1 < NODES {
            return Ok(());
        }
        // An emptied founder gets its vote before its copy of the replicated queues.
        let copies = process.run(async move { node.overview().next().await.copies }).await;
        let is_behind =
            |copy: &&CopyRow| copy.founder && !(copy.votes && copy.state == CopyState::InStep);
        let copies = copies.ok_or("has ended")?;
        copies
            .iter()
            .find(is_behind)
            .map_or(Ok(()), |copy| Err(format!("shows the copy {copy:?}")))
    }
}

/// Waits until `check` succeeds, or returns its last error.
async fn until<T>(check: impl Fn() -> Verdict<T>) -> Verdict<T> {
    let deadline = Instant::now() + TIMEOUT;
    while check().is_err() && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
    }
    check()
}
