//! Decides when a founder may lose its files. Only a minority may be without them at a time, or the quorum is lost for
//! good. So the next founder waits, as the manual demands, until the overview shows all copies in step.

use std::{sync::Arc, time::Duration};

use dchan::{Founder, overview::CopyState};
use tokio::time::Instant;

use super::Nemesis;
use crate::{history::Event, plan::FaultKind};

/// For how long after a loss the overview may still show the lost copy as in step.
const NOTICE_DELAY: Duration = Duration::from_secs(4);

/// What has happened to the files of the founders so far.
#[derive(Default)]
pub(super) struct Losses {
    /// The machine whose files have suffered last, and when.
    last: Option<(usize, Instant)>,
    /// A majority was lost, or a command may yet leave too few founders.
    is_closed: bool,
}

impl Losses {
    /// Returns whether a majority may be lost, and notes that it is.
    pub(super) fn lose_majority(&mut self) -> bool {
        self.last.is_none() && !std::mem::replace(&mut self.is_closed, true)
    }

    /// Notes that the removal of a founder has an unknown outcome.
    pub(super) fn on_open_removal(&mut self) {
        self.is_closed = true;
    }
}

impl Nemesis {
    /// Replaces the disk of a machine, or damages its copy of the replicated queues, if the cluster can bear that.
    pub(super) async fn lose_files(self: &Arc<Self>, kind: FaultKind, at: usize) {
        let (plan, machine) = (&self.world.plan, &self.world.machines[at]);
        let has_changes = plan.faults.contains(&FaultKind::FounderChange);
        let may_be_founder = plan.machines[at].has_disk && (has_changes || at < plan.founders);
        if !may_be_founder {
            if kind == FaultKind::DiskLost && plan.machines[at].has_disk {
                self.strike(kind, machine).await;
            }
            return;
        }
        let Ok(mut losses) = self.losses.try_lock() else {
            return;
        };
        let has_copies = plan.channels.iter().any(|channel| channel.has_replicated);
        if losses.is_closed || (kind == FaultKind::CopyDamage && !has_copies) {
            return;
        }
        let is_only_victim = losses.last.is_none_or(|(victim, _)| victim == at);
        let is_noticed = losses.last.is_none_or(|(_, when)| when.elapsed() >= NOTICE_DELAY);
        let is_bearable = (!has_changes && plan.founders > 1 && is_only_victim)
            || (has_copies && is_noticed && self.verify_founders(at).await.is_some());
        if is_bearable && self.strike(kind, machine).await.is_some() {
            losses.last = Some((at, Instant::now()));
        }
    }

    /// Checks that there are at least three founders, and that each has its vote and its copy. Then puts them into the
    /// options of new processes, because a node without files relies on that list.
    async fn verify_founders(&self, at: usize) -> Option<()> {
        let (world, process) = (&self.world, self.world.process(at)?);
        let node = process.node.lock().clone()?;
        let look = async move { (node.overview().next().await.copies, node.founders().await.ok()) };
        let (copies, founders) = process.run(look).await?;
        let is_intact = |founder: &Founder| {
            let mut processes = (0..world.machines.len()).filter_map(|at| world.process(at));
            let copy = copies.iter().find(|copy| copy.node == founder.addr.as_str());
            copy.is_some_and(|copy| copy.state == CopyState::InStep && copy.founder && copy.votes)
                && processes
                    .any(|it| it.node.lock().as_ref().is_some_and(|it| it.id() == founder.id))
        };
        let founders = founders.filter(|all| all.len() >= 3 && all.len() == copies.len())?;
        if !founders.iter().all(is_intact) || Instant::now() >= world.calm_at() {
            return None;
        }
        let addrs: Vec<_> = founders.into_iter().map(|founder| founder.addr).collect();
        process.record(Event::Operated("in step", format!("{addrs:?}")));
        *world.founders.lock() = addrs;
        // A disk that they fill would be a second fault.
        world.machines.iter().for_each(|machine| machine.disk.erase_copies("damaged"));
        Some(())
    }
}
