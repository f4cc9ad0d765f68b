//! The faults that concern the founders as a group: their leader is cut off, all lose their power, a majority is lost, and
//! an operator changes them.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use dchan::{Addr, FounderChange};
use tokio::time::{Instant, sleep_until};

use super::{Nemesis, crash};
use crate::{
    history::{Effect, Ending, Event, Seats},
    operator::{Founders, Outcome, draw_change, recover},
    plan::{FaultKind, Focus},
    random::chance,
    world::Machine,
};

/// After this time without a leader, the other founders have usually elected a new one.
pub(super) const ELECTION_TIME: Duration = Duration::from_millis(2300);

impl Nemesis {
    /// Cuts the leader of the replicated queues off from the machines with a disk, until they have replaced it. It may
    /// also lose the other machines for a while, so that its last jobs reach them after the question of its successor.
    pub(super) async fn cut_off_leader(&self) {
        let Some(at) = self.world.leading_machine() else {
            return;
        };
        let has_disk = |peer: &usize| self.world.plan.machines[*peer].has_disk;
        let (founders, clients): (Vec<_>, Vec<_>) = self.others(at).partition(has_disk);
        let mut phases = Vec::new();
        if chance(0.6) {
            phases.push((clients, Duration::ZERO, 1200));
            phases.push((self.others(at).collect(), ELECTION_TIME, 1000));
        }
        phases.push((founders, ELECTION_TIME, 5000));
        let fault = self.begin(FaultKind::LeaderCutOff, at, Vec::new());
        let heal = |(partition, directions): (u64, Vec<_>)| {
            self.unblock(&directions);
            self.end(partition);
        };
        let mut current = None;
        for (peers, least, further_millis) in phases {
            let directions: Vec<_> =
                peers.iter().flat_map(|peer| [(at, *peer), (*peer, at)]).collect();
            let partition = self.begin(FaultKind::Partition, at, peers);
            self.block(&directions);
            self.maybe_reject(&directions);
            current.replace((partition, directions)).map(heal);
            self.wait(least + self.world.plan.up_to(further_millis)).await;
        }
        current.map(heal);
        self.end(fault);
    }

    /// Cuts the power of all machines with a disk in the same instant, unless another fault holds them.
    pub(super) async fn black_out(self: &Arc<Self>) {
        let (world, plan) = (&self.world, &self.world.plan);
        let machines = world.machines.iter().filter(|it| plan.machines[it.number].has_disk);
        let held = machines.filter_map(|it| Some((it.number, it.reserved.try_lock().ok()?)));
        let (victims, _reserved): (Vec<_>, Vec<_>) = held.unzip();
        let processes: Vec<_> = victims.iter().filter_map(|at| world.process(*at)).collect();
        let Some(trigger) = fastrand::choice(&processes).cloned() else {
            return;
        };
        let mut faults = vec![self.begin(FaultKind::Blackout, trigger.machine.number, Vec::new())];
        faults.extend(victims.iter().map(|at| self.begin(FaultKind::PowerLoss, *at, Vec::new())));
        let directions: Vec<_> = victims.iter().flat_map(|at| self.directions_of(*at)).collect();
        let (nemesis, blocked) = (self.clone(), directions.clone());
        crash(&trigger, move || {
            nemesis.block(&blocked);
            processes.iter().for_each(|process| process.end(Ending::PowerLost));
        })
        .await;
        victims.iter().for_each(|at| world.machines[*at].disk.lose_power());
        self.last().await;
        self.unblock(&directions);
        faults.into_iter().for_each(|fault| self.end(fault));
    }

    /// Destroys two of the three founders, and recovers the cluster from the third. One of the two returns with its old
    /// files. The operator then makes both founders again.
    pub(super) async fn lose_majority(&self, at: usize) {
        let world = &self.world;
        let [survivor, wiped, outdated] = [0, 1, 2].map(|next| &world.machines[(at + next) % 3]);
        let held = [survivor, wiped, outdated].map(|machine| machine.reserved.try_lock().ok());
        let may_lose = || self.losses.try_lock().is_ok_and(|mut losses| losses.lose_majority());
        if held.iter().any(Option::is_none) || !may_lose() {
            return;
        }
        let fault = self.begin(FaultKind::Disaster, survivor.number, Vec::new());
        [wiped, outdated].into_iter().for_each(|machine| self.kill(machine));
        wiped.disk.erase();
        self.last().await;
        self.kill(survivor);
        if let Err(why) = recover(world, survivor).await {
            world.history.record(Some(world.simulator.id), Event::Unexpected(why));
        }
        *world.founders.lock() = vec![survivor.addr.clone()];
        drop(held);
        self.end(fault);
        for added in [outdated, wiped] {
            self.last().await;
            self.command(survivor.number, |_| FounderChange::add(added.addr.clone())).await;
        }
    }

    /// Asks for a random change of the founders, often while a partition begins.
    pub(super) async fn change_founders(&self, at: usize) {
        if self.world.plan.focus != Some(Focus::Replicated) || chance(0.6) {
            return self.give_random_command(at).await;
        }
        let partition = async {
            self.wait(self.world.plan.up_to(1000)).await;
            self.partition(FaultKind::Partition, fastrand::usize(..self.world.machines.len()))
                .await;
        };
        let command = async {
            self.wait(self.world.plan.up_to(1000)).await;
            self.give_random_command(at).await;
        };
        futures::join!(partition, command);
    }

    /// Gives the command through the node of a machine. A founder that has been removed may lose its copy of the
    /// replicated queues at once, unless a concurrent command may have added it again.
    async fn give_random_command(&self, at: usize) {
        let machines = &self.world.machines;
        let addrs: Vec<_> = machines.iter().map(|machine| machine.addr.clone()).collect();
        let earlier = self.applied_commands.load(Relaxed);
        let Some(change) = self.command(at, |founders| draw_change(founders, &addrs)).await else {
            return;
        };
        let is_removed = |it: &&Arc<Machine>| {
            change.removed.as_ref() == Some(&it.addr) && change.added != change.removed
        };
        if let Some(removed) = machines.iter().find(is_removed)
            && self.open_commands.load(Relaxed) == 0
            && self.applied_commands.load(Relaxed) == earlier + 1
            && chance(0.5)
            && let Ok(_reserved) = removed.reserved.try_lock()
        {
            let fault = self.begin(FaultKind::CopyDamage, removed.number, Vec::new());
            self.kill(removed);
            removed.disk.erase_dir(&removed.copy_dir());
            self.end(fault);
        }
    }

    /// Gives a command that depends on the present founders. Returns it if it has succeeded.
    pub(super) async fn command(
        &self,
        at: usize,
        draw: impl FnOnce(&Founders) -> FounderChange,
    ) -> Option<FounderChange> {
        let process = self.world.process(at)?;
        let node = process.node.lock().clone()?;
        let asked = node.clone();
        let founders =
            process.run(async move { asked.founders().await.unwrap_or_default() }).await?;
        let change = draw(&founders.into_iter().map(|founder| founder.addr).collect());
        let losses = if change.added.is_none() {
            Some(self.losses.try_lock().ok()?)
        } else {
            None
        };
        let since = self.world.history.now();
        let fault = self.begin(FaultKind::FounderChange, at, Vec::new());
        self.open_commands.fetch_add(1, Relaxed);
        let (recording, sent) = (process.clone(), change.clone());
        let outcome = process.run(async move { Outcome::of(&recording, &node, sent).await }).await;
        let effect = match outcome {
            Some(Outcome::Changed) => Effect::Applied,
            Some(Outcome::Refused) => Effect::None,
            Some(Outcome::Unknown) | None => Effect::Unknown,
        };
        self.applied_commands.fetch_add(usize::from(effect == Effect::Applied), Relaxed);
        if effect != Effect::Unknown {
            self.open_commands.fetch_sub(1, Relaxed);
        } else if let Some(mut losses) = losses {
            losses.on_open_removal();
        }
        self.world
            .history
            .record(None, Event::Commanded(since, self.seats(&change), effect));
        self.end(fault);
        (effect == Effect::Applied).then_some(change)
    }

    fn seats(&self, change: &FounderChange) -> Seats {
        let machine_of = |addr: &Option<Addr>| {
            self.world
                .machines
                .iter()
                .position(|machine| Some(&machine.addr) == addr.as_ref())
        };
        Seats { added: machine_of(&change.added), removed: machine_of(&change.removed) }
    }

    /// Waits for this long, or until the faults must end.
    pub(super) async fn wait(&self, time: Duration) {
        sleep_until((Instant::now() + time).min(self.world.calm_at())).await;
    }

    pub(super) fn kill(&self, machine: &Machine) {
        self.world
            .process(machine.number)
            .inspect(|process| process.end(Ending::Killed));
    }
}
