//! The faults of founders that are slow or half broken.

use std::{sync::Arc, time::Duration};

use dchan::ReplicatedQueue;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use super::Nemesis;
use crate::{
    history::{Ending, Event},
    plan::FaultKind,
    random::{chance, pick},
    world::{Machine, Process},
};

/// How long the founders of a plan may take to notice that their leader is dead, and to agree who stands for election.
const DETECTION_TIME: Duration = Duration::from_secs(5);
/// How long a leader whose disk alone is slow may go on leading.
const HANDOVER_TIME: Duration = Duration::from_secs(15);
/// The time that a founder has to register after its start.
const START_TIME: Duration = Duration::from_secs(3);

/// A queue whose changes show whether the founders commit, and the process that has opened it.
struct Probe(Arc<Process>, ReplicatedQueue<()>);

impl Nemesis {
    /// Makes each write slow on one founder, on two or on all. If the plan has no other faults, this also checks how soon
    /// the queues go on.
    pub(super) async fn slow_down(&self, at: usize) {
        let world = &self.world;
        let Ok(_one_at_a_time) = self.slowing.try_lock() else {
            return;
        };
        let is_alone = world.plan.faults == [FaultKind::SlowDisk] && world.plan.founders == 3;
        let probe = if is_alone { self.open_probe().await } else { None };
        let time = Duration::from_millis(pick(&[300, 1000, 2000]));
        let count = pick(&[1, 1, 2, 3]).min(world.plan.founders);
        let slow: Vec<_> = (0..count).map(|next| (at + next) % world.plan.founders).collect();
        let faults: Vec<_> =
            slow.iter().map(|at| self.begin(FaultKind::SlowDisk, *at, Vec::new())).collect();
        for at in &slow {
            *world.machines[*at].slowness.lock() = time;
        }
        match probe.zip(world.leading_machine()) {
            Some((probe, leader)) => self.check_progress(&probe, leader, &slow, time).await,
            None => self.last().await,
        }
        for at in &slow {
            *world.machines[*at].slowness.lock() = Duration::ZERO;
            *world.machines[*at].slow_writes_end.lock() = Instant::now() + time;
        }
        // The last slow write may only just have begun.
        sleep(time).await;
        faults.into_iter().for_each(|fault| self.end(fault));
    }

    /// Returns `None` unless all nodes are ready, and the queues have a leader with all replicas.
    async fn open_probe(&self) -> Option<Probe> {
        let world = &self.world;
        sleep(START_TIME).await;
        let nodes = (0..world.machines.len()).map(|at| world.process(at)?.node.lock().clone());
        let nodes: Vec<_> = nodes.collect::<Option<_>>()?;
        let leader = nodes[world.leading_machine()?].metrics().replica?.leader?;
        if leader.in_step < world.plan.founders || Instant::now() >= world.calm_at() {
            return None;
        }
        let process = world.process(world.machines.len() - 1)?;
        let node = nodes.last()?.clone();
        let queue = process.run(async move { node.jobs("probe").await }).await?.ok()?;
        Some(Probe(process, queue))
    }

    async fn check_progress(&self, probe: &Probe, leader: usize, slow: &[usize], time: Duration) {
        let world = &self.world;
        let is_leader_alone = slow == [leader];
        let violation = if chance(0.5) {
            let _reserved = world.machines[leader].reserved.lock().await;
            probe.commit_until(Instant::now() + world.plan.up_to(2000)).await;
            let fault = self.begin(FaultKind::Kill, leader, Vec::new());
            self.kill(&world.machines[leader]);
            let limit = DETECTION_TIME + time * 6;
            let has_failed = timeout(limit, probe.commit()).await.is_err();
            self.end(fault);
            has_failed
                .then(|| format!("nothing is committed for {limit:?} after the kill of the leader"))
        } else {
            probe.commit_until(Instant::now() + HANDOVER_TIME).await;
            let has_stayed = world.leading_machine() == Some(leader);
            let what = if has_stayed {
                "still leads"
            } else {
                "has stopped leading"
            };
            (has_stayed == is_leader_alone).then(|| format!("n{leader} {what}"))
        };
        world.history.record(
            None,
            match violation {
                Some(what) => {
                    Event::Unexpected(format!("{what}, with writes of {time:?} on {slow:?}"))
                }
                None => Event::Operated("went on", format!("with writes of {time:?} on {slow:?}")),
            },
        );
    }

    pub(super) async fn hang_reads(&self, machine: &Machine) {
        if !self.world.plan.machines[machine.number].has_disk {
            return;
        }
        let fault = self.begin(FaultKind::ReadsHang, machine.number, Vec::new());
        let end = self.draw_end().max(*machine.reads_hang_until.lock());
        *machine.reads_hang_until.lock() = end;
        sleep_until(end).await;
        self.end(fault);
    }

    /// Puts a follower's replica back as it was a while ago. That is safe only while the leader stays.
    pub(super) async fn roll_back(&self, at: usize) {
        let world = &self.world;
        let machine = &world.machines[at % world.plan.founders];
        let Ok(_one_at_a_time) = self.slowing.try_lock() else {
            return;
        };
        let Some(Probe(..)) = self.open_probe().await else {
            return;
        };
        let backup = machine.disk.back_up(&machine.copy_dir());
        self.last().await;
        let _reserved = machine.reserved.lock().await;
        if world.leading_machine().is_none_or(|leader| leader == machine.number) {
            return;
        }
        let fault = self.begin(FaultKind::Rollback, machine.number, Vec::new());
        self.kill(machine);
        machine.disk.restore(backup);
        world.watch.invariants.lock().on_files_changed(machine.number);
        self.end(fault);
    }

    /// Cuts the power of the next member that votes, before it can write anything else.
    pub(super) async fn cut_power_after_vote(self: &Arc<Self>) {
        let world = &self.world;
        let mut voter = world.watch.voter.subscribe();
        let Ok(Ok(())) = timeout_at(world.calm_at(), voter.changed()).await else {
            return;
        };
        let voter = *voter.borrow();
        let Some(process) = voter.and_then(|voter| world.process(voter.machine)) else {
            return;
        };
        let Ok(_reserved) = process.machine.reserved.try_lock() else {
            return;
        };
        let fault = self.begin(FaultKind::PowerLoss, process.machine.number, Vec::new());
        let directions = self.directions_of(process.machine.number);
        self.block(&directions);
        process.end(Ending::PowerLost);
        process.machine.disk.lose_power();
        self.last().await;
        self.unblock(&directions);
        self.end(fault);
    }
}

impl Probe {
    /// Returns once a change is committed.
    async fn commit(&self) {
        let queue = self.1.clone();
        self.0.run(async move { while queue.resume().await.is_err() {} }).await;
    }

    async fn commit_until(&self, end: Instant) {
        while timeout_at(end, self.commit()).await.is_ok() && Instant::now() < end {
            sleep(Duration::from_millis(100)).await;
        }
    }
}
