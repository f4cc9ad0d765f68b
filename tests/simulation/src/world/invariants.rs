//! Checks the steps that the libraries report, against what their members have promised before.
//!
//! A vote that was not fsynced or a missing fence harms a job only if a rare second fault follows. The model would need
//! a great many seeds to see that.

use std::collections::BTreeMap;

use dchan_core::internal::environment::Step;

use crate::history::ProcessId;

#[derive(Default)]
pub(crate) struct Invariants {
    /// By machine and member. A clone of a copy on another machine has made no promises.
    members: BTreeMap<(usize, u64), Promises>,
    /// The highest token with which a leader has had a lease, by group and epoch. Founders that a recovery has left out
    /// may go on in their epoch.
    leases: BTreeMap<(u64, u64), u64>,
    /// The group in which each process has last had a lease.
    groups: BTreeMap<ProcessId, u64>,
    /// The fence of each process.
    fences: BTreeMap<ProcessId, u64>,
    /// The processes of each node.
    nodes: BTreeMap<u64, Vec<ProcessId>>,
}

/// What a member must still have after any crash.
#[derive(Default)]
struct Promises {
    term: u64,
    last: Option<(u64, u64)>,
}

impl Invariants {
    pub(super) fn on_node(&mut self, process: ProcessId, node: u64) {
        self.nodes.entry(node).or_default().push(process);
    }

    /// A node that shuts down opens no worker any more, so it may answer without a fence.
    pub(super) fn on_shutdown(&mut self, process: ProcessId) {
        self.nodes.retain(|_, processes| !processes.contains(&process));
    }

    /// Releases the members on a machine from their promises, because a fault has changed their files.
    pub(crate) fn on_files_changed(&mut self, machine: usize) {
        self.members.retain(|(at, _), _| *at != machine);
    }

    /// Like [`on_files_changed`](Self::on_files_changed), for a machine that takes part in a majority with older files.
    /// That elects earlier terms again.
    pub(crate) fn on_restored(&mut self, machine: usize) {
        self.on_files_changed(machine);
        self.leases.clear();
    }

    /// Returns the violation, if the step is one.
    pub(super) fn check(&mut self, process: ProcessId, step: Step) -> Option<String> {
        match step {
            Step::Voted { member, term } => {
                let promises = self.promises(process, member);
                promises.term = promises.term.max(term);
            }
            Step::Stored { member, entry } => {
                let promises = self.promises(process, member);
                promises.last = promises.last.max(Some(entry));
            }
            Step::Truncated { member, from } => {
                self.promises(process, member).last.take_if(|(_, index)| *index >= from);
            }
            Step::Opened { member, term, last } => {
                let promised = self.promises(process, member);
                if term < promised.term || last < promised.last {
                    return Some(format!(
                        "{step:?}, after the term {} and the entry {:?}",
                        promised.term, promised.last
                    ));
                }
            }
            Step::Leased { group, fence } => {
                self.groups.insert(process, group);
                return self.check_leader(step, group, fence);
            }
            Step::HandedOut { fence } => {
                let Some(&group) = self.groups.get(&process) else {
                    return Some(format!("{step:?}, before any lease"));
                };
                return self.check_leader(step, group, fence);
            }
            Step::Searched { node, fence } => {
                // A node may answer before its start has returned.
                let processes = self.nodes.get(&node)?;
                let is_fenced = |process: &ProcessId| self.fences.get(process) >= Some(&fence);
                let is_starting = |later: &ProcessId| {
                    processes.iter().all(|it| it < later && it.machine == later.machine)
                };
                if !processes
                    .iter()
                    .chain(self.fences.keys().filter(|it| is_starting(it)))
                    .any(is_fenced)
                {
                    return Some(format!("{step:?}, and that node has no such fence"));
                }
            }
            Step::Fenced { fence } => {
                let highest = self.fences.entry(process).or_default();
                *highest = fence.max(*highest);
            }
            Step::Began { fence } => {
                let highest = self.fences.entry(process).or_default();
                *highest = fence.max(*highest);
                if fence < *highest {
                    return Some(format!("{step:?}, behind the fence {highest}"));
                }
            }
        }
        None
    }

    /// Checks that a leader does not act once its successor has.
    fn check_leader(&mut self, step: Step, group: u64, fence: u64) -> Option<String> {
        let highest = self.leases.entry((group, fence >> 32)).or_default();
        *highest = fence.max(*highest);
        (fence < *highest).then(|| format!("{step:?}, after a leader with {highest}"))
    }

    fn promises(&mut self, process: ProcessId, member: u64) -> &mut Promises {
        self.members.entry((process.machine, member)).or_default()
    }
}
