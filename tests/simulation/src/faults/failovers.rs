//! A series of faults that each cost the replicated queues their leader. The founders recover from one before the next
//! begins, so a run has many changes of the leader, and few causes for a repeated job or an exceeded limit.

use std::{sync::Arc, time::Duration};

use dchan::FounderChange;
use futures::future::join_all;
use tokio::time::{Instant, sleep};

use super::{Nemesis, founders::ELECTION_TIME};
use crate::{history::Event, plan::FaultKind, random::chance};

/// After this time without a leader, a client has given up its request.
const REQUEST_TIME: Duration = Duration::from_secs(12);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Nemesis {
    /// Returns when the program's active time is over.
    pub(super) async fn fail_leaders(self: &Arc<Self>) {
        let world = &self.world;
        loop {
            self.wait(world.plan.up_to(world.plan.fault_gap)).await;
            let Some(leader) = self.recovered_leader().await else {
                return;
            };
            let machine = &world.machines[leader];
            match fastrand::u8(..10) {
                0..3 => _ = self.strike(FaultKind::Shutdown, machine).await,
                _ if world.plan.are_failovers_planned => self.remove_leader(leader).await,
                3 => _ = self.strike(FaultKind::Freeze, machine).await,
                4..6 => self.stop_followers(leader).await,
                _ => {
                    self.isolate_leader(leader).await;
                    // It drops the entries that it could not commit. They must not be back after a restart.
                    if chance(0.5) && self.recovered_leader().await.is_some() {
                        self.strike(FaultKind::Kill, machine).await;
                    }
                }
            }
            self.recovered_leader().await;
        }
    }

    /// Waits until all machines with a disk have their nodes, and the leader has all replicas in step. Returns its machine,
    /// or `None` once faults must end.
    pub(super) async fn recovered_leader(&self) -> Option<usize> {
        let world = &self.world;
        let node = |at| world.process(at)?.node.lock().clone();
        let in_step = |at| Some(node(at)?.metrics().replica?.leader?.in_step);
        let is_missing = |at: usize| world.plan.machines[at].has_disk && node(at).is_none();
        while Instant::now() < world.calm_at() {
            if !(0..world.machines.len()).any(is_missing)
                && let Some(leader) = world.leading_machine()
                && in_step(leader) == Some(world.plan.founders)
            {
                return Some(leader);
            }
            sleep(POLL_INTERVAL).await;
        }
        None
    }

    /// Removes the leader from the founders, and adds it again.
    async fn remove_leader(&self, leader: usize) {
        let addr = &self.world.machines[leader].addr;
        let client = self.world.machines.len() - 1;
        if self.command(client, |_| FounderChange::remove(addr.clone())).await.is_some() {
            self.world
                .history
                .record(None, Event::Operated("removed the leader", addr.to_string()));
            self.command(client, |_| FounderChange::add(addr.clone())).await;
        }
    }

    /// Keeps the followers down until the leader's clients have given up. It may commit their requests afterwards.
    async fn stop_followers(&self, leader: usize) {
        let followers = (0..self.world.plan.founders).filter(|at| *at != leader);
        let stops = followers.map(|at| async move {
            let machine = &self.world.machines[at];
            let _reserved = machine.reserved.lock().await;
            let fault = self.begin(FaultKind::Kill, at, Vec::new());
            self.kill(machine);
            self.wait(REQUEST_TIME).await;
            self.end(fault);
        });
        join_all(stops).await;
    }

    /// Cuts the leader off, alone or with a client. No node reaches both sides, so none relays the news of its successor.
    async fn isolate_leader(&self, leader: usize) {
        let mut side = vec![leader];
        if chance(0.5) {
            side.push(self.world.machines.len() - 1);
        }
        let peers: Vec<_> = self.others(leader).filter(|peer| !side.contains(peer)).collect();
        let mut faults = vec![self.begin(FaultKind::LeaderCutOff, leader, Vec::new())];
        let mut directions = Vec::new();
        for at in side {
            faults.push(self.begin(FaultKind::Partition, at, peers.clone()));
            directions.extend(peers.iter().flat_map(|peer| [(at, *peer), (*peer, at)]));
        }
        self.block(&directions);
        self.maybe_reject(&directions);
        self.wait(ELECTION_TIME + self.world.plan.up_to(5000)).await;
        self.unblock(&directions);
        faults.into_iter().for_each(|fault| self.end(fault));
    }
}
