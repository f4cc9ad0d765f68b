//! The faults that concern the founders as a group: all lose their power, a majority is lost, and an operator changes them.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use dchan::FounderChange;

use super::{Nemesis, crash};
use crate::{
    history::{Ending, Event},
    operator::{Founders, Outcome, draw_change, recover},
    plan::FaultKind,
    random::chance,
    world::Machine,
};

impl Nemesis {
    /// Cuts the power of all machines with a disk in the same instant, unless another fault holds them.
    pub(super) async fn black_out(self: &Arc<Self>) {
        let (world, plan) = (&self.world, &self.world.plan);
        let machines = world.machines.iter().filter(|it| plan.machines[it.number].has_disk);
        let held = machines.filter_map(|it| Some((it.number, it.reserved.try_lock().ok()?)));
        let (victims, _reserved): (Vec<_>, Vec<_>) = held.unzip();
        let processes: Vec<_> = victims.iter().filter_map(|at| world.process(*at)).collect();
        let Some(trigger) = fastrand::choice(&processes).cloned() else { return };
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
        if held.iter().any(Option::is_none) || !self.may_lose_founder(None) {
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

    /// Asks for a random change of the founders, through the node of a machine. A founder that has been removed may lose
    /// its copy of the replicated queues at once.
    pub(super) async fn change_founders(&self, at: usize) {
        let machines = &self.world.machines;
        let addrs: Vec<_> = machines.iter().map(|machine| machine.addr.clone()).collect();
        let Some(change) = self.command(at, |founders| draw_change(founders, &addrs)).await else {
            return;
        };
        let is_removed = |it: &&Arc<Machine>| {
            change.removed.as_ref() == Some(&it.addr) && change.added != change.removed
        };
        if let Some(removed) = machines.iter().find(is_removed)
            && self.open_commands.load(Relaxed) == 0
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
    async fn command(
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
        let fault = self.begin(FaultKind::FounderChange, at, Vec::new());
        self.open_commands.fetch_add(1, Relaxed);
        let (recording, sent) = (process.clone(), change.clone());
        let outcome = process.run(async move { Outcome::of(&recording, &node, sent).await }).await;
        if matches!(outcome, Some(Outcome::Changed | Outcome::Refused)) {
            self.open_commands.fetch_sub(1, Relaxed);
        }
        self.end(fault);
        (outcome == Some(Outcome::Changed)).then_some(change)
    }

    fn kill(&self, machine: &Machine) {
        self.world.process(machine.number).inspect(|process| process.end(Ending::Killed));
    }
}
