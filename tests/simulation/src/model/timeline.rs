//! When which faults were at work, and what they can excuse.

use std::{collections::BTreeMap, ops::Range, time::Duration};

use crate::{
    history::{Ending, Entry, Event, Fault, ProcessId},
    plan::{Clock, FaultKind, Plan},
};

/// How long two nodes may need to reconnect after a fault: a handshake that was under way has to time out, and the
/// next one follows after a backoff. A node that was removed from the view also rejoins in this time.
pub(super) const RECOVERY: Duration = Duration::from_secs(3);
/// How long an acknowledgement or a change of the view may take to arrive if no fault interferes.
pub(super) const TRANSIT: Duration = Duration::from_secs(1);
/// How late a timeout may fire.
pub(super) const TIMER_SLACK: Duration = Duration::from_millis(10);
pub(super) const FOREVER: Duration = Duration::from_secs(1 << 40);

type Period = Range<Duration>;

pub(super) struct Timeline {
    faults: Vec<(Period, Fault)>,
    endings: BTreeMap<ProcessId, (Duration, Ending)>,
    /// When each process has started its node.
    starts: BTreeMap<ProcessId, Duration>,
    boots: BTreeMap<ProcessId, Duration>,
    /// The time that each graceful shutdown was given.
    shutdowns: BTreeMap<ProcessId, Period>,
    /// The period whose changes to replicated queues a recovery may have undone.
    rewound: Option<Period>,
    lane: Duration,
    clock: Clock,
}

impl Timeline {
    pub(super) fn of(plan: &Plan, history: &[Entry]) -> Self {
        let (mut faults, mut endings, mut starts) =
            (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        let mut boots = BTreeMap::new();
        let mut shutdowns = BTreeMap::new();
        for Entry { at, process, event } in history {
            match (event, process) {
                (Event::FaultBegan(id, fault), _) => {
                    faults.insert(*id, (*at..FOREVER, fault.clone()));
                }
                (Event::FaultEnded(id), _) => {
                    faults.entry(*id).and_modify(|(period, _)| period.end = *at);
                }
                (Event::Ended(ending), Some(process)) => {
                    endings.insert(*process, (*at, *ending));
                }
                (Event::ShuttingDown(within), Some(process)) => {
                    shutdowns.insert(*process, *at..*at + *within);
                }
                (Event::Booted, Some(process)) => _ = boots.insert(*process, *at),
                (Event::Started(_), Some(process)) => _ = starts.insert(*process, *at),
                _ => {}
            }
        }
        let mut timeline = Self {
            starts,
            boots,
            shutdowns,
            rewound: None,
            faults: faults.into_values().collect(),
            endings,
            lane: plan.lane(),
            clock: plan.clock,
        };
        timeline.rewound = timeline.find_rewound();
        timeline
    }

    /// The survivor of a disaster has all that was committed before its last second without faults.
    fn find_rewound(&self) -> Option<Period> {
        let (disaster, _) =
            self.faults.iter().find(|(_, fault)| fault.kind == FaultKind::Disaster)?;
        let ends =
            (0..).map_while(|back| disaster.start.checked_sub(TRANSIT * back + TRANSIT / 100));
        let mut seconds = ends.map(|end| end.saturating_sub(TRANSIT)..end);
        let calm = seconds.find(|second| self.is_calm(second.clone()));
        Some(calm.map_or(Duration::ZERO, |second| second.start)..disaster.end)
    }

    /// Whether a recovery may have undone what happened to a replicated queue in the period.
    pub(super) fn may_rewind(&self, period: &Period) -> bool {
        self.rewound.as_ref().is_some_and(|rewound| meet(rewound, period))
    }

    /// Whether one process of the machine has had its node during the whole period, and for some time before.
    pub(super) fn is_up(&self, machine: usize, period: Period) -> bool {
        let mut own = self.starts.iter().filter(|(process, _)| process.machine == machine);
        own.any(|(process, started)| {
            (process.run == 0 || *started + RECOVERY <= period.start)
                && period.end < self.end_of(*process)
        })
    }

    /// Like [`is_up`](Self::is_up), even if the node has only just started.
    pub(super) fn is_running(&self, machine: usize, period: &Period) -> bool {
        let mut own = self.starts.iter().filter(|(process, _)| process.machine == machine);
        own.any(|(process, started)| *started <= period.start && period.end < self.end_of(*process))
    }

    /// Whether a process of the machine has ended before the period, and the next one has started only after it.
    pub(super) fn is_down(&self, machine: usize, period: &Period) -> bool {
        let mut ended = self
            .endings
            .iter()
            .filter(|(process, (at, _))| process.machine == machine && *at < period.start);
        ended.any(|(process, _)| {
            let next = ProcessId { machine, run: process.run + 1 };
            self.boots.get(&next).is_none_or(|boot| *boot > period.end)
        })
    }

    /// Whether promises about time can be checked.
    pub(super) fn is_timed(&self) -> bool {
        self.clock == Clock::Virtual
    }

    pub(super) fn ending(&self, process: ProcessId) -> Option<(Duration, Ending)> {
        self.endings.get(&process).copied()
    }

    /// Returns when a process has ended, or [`FOREVER`].
    pub(super) fn end_of(&self, process: ProcessId) -> Duration {
        self.ending(process).map_or(FOREVER, |(at, _)| at)
    }

    /// Whether a fault of this kind was at work in the period, on this machine or on any.
    pub(super) fn has_fault(
        &self,
        kind: FaultKind,
        machine: Option<usize>,
        period: Period,
    ) -> bool {
        self.faults.iter().any(|(own, fault)| {
            fault.kind == kind && machine.is_none_or(|at| at == fault.machine) && meet(own, &period)
        })
    }

    /// Returns the faults that were at work in the period, each with its own period.
    pub(super) fn faults_in(&self, period: Period) -> impl Iterator<Item = &(Period, Fault)> {
        self.faults.iter().filter(move |(own, _)| meet(own, &period))
    }

    /// Returns the processes that have ended in the period.
    pub(super) fn endings_in(&self, period: Period) -> impl Iterator<Item = ProcessId> {
        let ended = self.endings.iter().filter(move |(_, (at, _))| period.contains(at));
        ended.map(|(process, _)| *process)
    }

    /// Whether the disk of this machine, or of any, was slow in the period.
    pub(super) fn has_slow_disk(&self, machine: Option<usize>, period: Period) -> bool {
        self.faults.iter().any(|(own, fault)| {
            is_slowness(fault.kind)
                && machine.is_none_or(|at| at == fault.machine)
                && meet(own, &period)
        })
    }

    /// Whether every promise about time holds in this period: no fault is at work, the nodes have recovered from the
    /// last one, and no node waits for a process that has ended.
    pub(super) fn is_calm(&self, period: Period) -> bool {
        self.is_calm_but_for(period, |_, _| false)
    }

    /// Like [`is_calm`](Self::is_calm), but ignores the ends of the processes for which `is_ignored` returns `true`.
    pub(super) fn is_calm_but_for(
        &self,
        period: Period,
        is_ignored: impl Fn(ProcessId, Ending) -> bool,
    ) -> bool {
        self.is_free_of(period, |fault| disturbs(fault.kind), is_ignored)
    }

    /// Like [`is_calm`](Self::is_calm), but ignores these faults of one machine, and the ends of its processes.
    pub(super) fn is_calm_apart_from(
        &self,
        period: Period,
        machine: usize,
        kinds: &[FaultKind],
    ) -> bool {
        let is_ignored = |fault: &Fault| fault.machine == machine && kinds.contains(&fault.kind);
        let counts = |fault: &Fault| disturbs(fault.kind) && !is_ignored(fault);
        self.is_free_of(period, counts, |process, _| process.machine == machine)
    }

    /// Whether nothing disturbs the period but that processes end.
    pub(super) fn has_only_shutdowns(&self, period: Period) -> bool {
        self.is_free_of(
            period,
            |it| disturbs(it.kind) && it.kind != FaultKind::Shutdown,
            |_, _| true,
        )
    }

    /// Whether nothing disturbs the period but changes of the founders, and the shutdowns of processes for which
    /// `is_graceful` returns `true`.
    pub(super) fn has_only_planned_changes(
        &self,
        period: Period,
        is_graceful: impl Fn(ProcessId) -> bool,
    ) -> bool {
        let is_planned = |kind| matches!(kind, FaultKind::Shutdown | FaultKind::FounderChange);
        self.is_free_of(
            period,
            |it| disturbs(it.kind) && !is_planned(it.kind),
            |process, _| is_graceful(process),
        )
    }

    /// Whether a process has ended so soon after its own start, or that of `other`, that the two had only just met.
    pub(super) fn ends_on_meeting(&self, process: ProcessId, other: ProcessId) -> bool {
        let met = self.starts.get(&process).max(self.starts.get(&other));
        met.is_some_and(|met| (*met..*met + TRANSIT).contains(&self.end_of(process)))
    }

    /// Whether a process has had too little time for its shutdown to wait for an election.
    pub(super) fn is_hasty(&self, process: ProcessId) -> bool {
        self.shutdowns
            .get(&process)
            .is_some_and(|given| given.end - given.start < RECOVERY)
    }

    /// Returns until when the shutdown of a process has waited for its jobs at least, or [`FOREVER`] without one.
    pub(super) fn end_of_grace(&self, process: ProcessId) -> Duration {
        let given = self.shutdowns.get(&process);
        given.map_or(FOREVER, |given| given.start + (given.end - given.start) * 4 / 5)
    }

    /// Returns when a machine was frozen.
    pub(super) fn freezes(&self, machine: usize) -> Vec<Period> {
        let is_own = |fault: &Fault| fault.kind == FaultKind::Freeze && fault.machine == machine;
        let own = self.faults.iter().filter(|(_, fault)| is_own(fault));
        own.map(|(period, _)| period.clone()).collect()
    }

    fn is_free_of(
        &self,
        period: Period,
        counts: impl Fn(&Fault) -> bool,
        is_ignored: impl Fn(ProcessId, Ending) -> bool,
    ) -> bool {
        let mut faults = self.faults.iter().filter(|(_, fault)| counts(fault));
        let mut endings = self.endings.iter().filter(|(id, (_, how))| !is_ignored(**id, *how));
        self.is_timed()
            && !faults.any(|(own, _)| meet(&(own.start..own.end + 2 * RECOVERY), &period))
            && !endings.any(|(_, (at, _))| meet(&(*at..*at + self.lane + RECOVERY), &period))
    }

    /// Whether `sender` may have given up on `consumer` without learning what that did with a message in the period.
    /// This takes either the end of the consumer's process, or an outage of about `times.lane`.
    pub(super) fn may_lose(&self, sender: ProcessId, consumer: ProcessId, period: Period) -> bool {
        // A shutdown that runs out of time gives up on the jobs that are still running.
        let is_cut_off =
            matches!(self.ending(consumer), Some((_, Ending::ShutDown { is_clean: false })));
        if is_cut_off
            && self.has_fault(FaultKind::Shutdown, Some(consumer.machine), period.end..period.end)
        {
            return true;
        }
        if sender == consumer {
            return false;
        }
        let period = period.start..period.end + TRANSIT;
        let mut outages = self.outages(sender.machine, consumer.machine);
        if let Some(death) = self.death_of(consumer, &outages) {
            // The sender has given up on the process by the end of this.
            outages.push(death..death + self.lane + RECOVERY);
        }
        let is_long = |outage: &Period| outage.end - outage.start >= self.lane;
        merged(outages).iter().any(|outage| is_long(outage) && meet(outage, &period))
    }

    /// Whether a leader of replicated queues may have given up on the workers of a machine in the period. That takes an
    /// outage as long as `patience`. With `has_spare`, it does not count that one founder alone is cut off from
    /// the others, because another one leads then.
    pub(super) fn may_cut_off(
        &self,
        plan: &Plan,
        worker: usize,
        has_spare: bool,
        patience: Duration,
        period: &Period,
    ) -> bool {
        let separates = |(own, fault): &&(Period, Fault)| {
            let has_disk = |at: &usize| plan.machines[*at].has_disk;
            let mut founders = (0..plan.founders).filter(|at| *at != fault.machine);
            let is_deposed = is_whole(fault.kind)
                || (fault.kind == FaultKind::Partition
                    && founders.all(|at| fault.peers.contains(&at)));
            let is_alone = || {
                let others = 0..plan.founders;
                self.is_calm_apart_from(own.clone(), fault.machine, &[fault.kind])
                    && others
                        .filter(|at| *at != fault.machine)
                        .all(|at| self.is_up(at, own.clone()))
            };
            match fault.machine == worker {
                true => is_whole(fault.kind) || fault.peers.iter().any(has_disk),
                false if !has_disk(&fault.machine) => false,
                false if is_deposed && has_spare && is_alone() => false,
                false => is_whole(fault.kind) || fault.peers.contains(&worker),
            }
        };
        let outages = self
            .faults
            .iter()
            .filter(separates)
            .map(|(own, _)| own.start..own.end + RECOVERY);
        let is_long = |outage: &Period| outage.end - outage.start >= patience;
        merged(outages.collect())
            .iter()
            .any(|outage| is_long(outage) && meet(outage, period))
    }

    /// Whether any fault kept frames from passing between two machines in the period.
    pub(super) fn is_separated(&self, a: usize, b: usize, period: Period) -> bool {
        self.outages(a, b).iter().any(|outage| meet(outage, &period))
    }

    /// Whether a process was cut off from `observer` from at least `lease` before that has started, and until its own end.
    /// The observer may then never have seen it in the view.
    pub(super) fn may_end_unseen(
        &self,
        process: ProcessId,
        observer: ProcessId,
        lease: Duration,
    ) -> bool {
        let Some(started) = self.starts.get(&observer) else {
            return false;
        };
        let outages = merged(self.outages(process.machine, observer.machine));
        outages.iter().any(|outage| {
            outage.start + lease <= *started && outage.contains(&self.end_of(process))
        })
    }

    /// Returns when a process has ended without being able to tell a peer, given the outages between the two.
    fn death_of(&self, process: ProcessId, outages: &[Period]) -> Option<Duration> {
        let (at, ending) = self.ending(process)?;
        let goodbye = at.saturating_sub(self.lane)..at;
        let was_heard = !outages.iter().any(|outage| meet(outage, &goodbye));
        (ending != Ending::ShutDown { is_clean: true } || !was_heard).then_some(at)
    }

    /// Returns the periods in which two machines may have had no working connection.
    fn outages(&self, a: usize, b: usize) -> Vec<Period> {
        let separates = |Fault { kind, machine, peers }: &Fault| {
            let other = if *machine == a { b } else { a };
            (*machine == a || *machine == b) && (is_whole(*kind) || peers.contains(&other))
        };
        let faults = self.faults.iter().filter(|(_, fault)| separates(fault));
        faults.map(|(period, _)| period.start..period.end + RECOVERY).collect()
    }
}

/// Whether a fault delays anything, other than by ending a process, or by partitions that are faults of their own.
fn disturbs(kind: FaultKind) -> bool {
    !matches!(kind, FaultKind::Kill | FaultKind::ClockJump | FaultKind::LeaderCutOff)
}

/// Whether a fault only makes a disk slow.
fn is_slowness(kind: FaultKind) -> bool {
    matches!(kind, FaultKind::DiskStall | FaultKind::SlowDisk | FaultKind::ReadsHang)
}

/// Whether a fault cuts its machine off from all others.
fn is_whole(kind: FaultKind) -> bool {
    matches!(kind, FaultKind::Freeze | FaultKind::PowerLoss | FaultKind::DiskLost)
}

/// Whether two periods overlap or touch.
pub(super) fn meet(a: &Period, b: &Period) -> bool {
    a.start <= b.end && b.start <= a.end
}

fn merged(mut periods: Vec<Period>) -> Vec<Period> {
    periods.sort_by_key(|period| period.start);
    periods.dedup_by(|next, last| {
        let is_joined = meet(last, next);
        if is_joined {
            last.end = last.end.max(next.end);
        }
        is_joined
    });
    periods
}
