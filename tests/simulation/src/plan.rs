//! What a seed decides before its run begins: the machines, the channels, and which features and faults are on.
//!
//! Each seed switches a random part of the features and faults off (swarm testing). With all of them on, the frequent
//! ones would hide the rare combinations.

use std::{collections::BTreeSet, time::Duration};

use dchan::{Config, MemoryNetwork, raft::RaftConfig};

use crate::light_senders;
use crate::random::{chance, pick};

/// Declares an enum without fields, and the list `ALL` of its variants.
macro_rules! switches {
    ($(#[$doc:meta])* $name:ident { $($(#[$variant_doc:meta])* $variant:ident,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub(crate) enum $name { $($(#[$variant_doc])* $variant,)* }

        impl $name {
            pub(crate) const ALL: &[Self] = &[$(Self::$variant,)*];
        }
    };
}

switches! {
    /// A part of the API that the program may use.
    Feature {
        Receivers,
        Workers,
        AtLeastOnce,
        /// Workers fail, refuse and hand back jobs.
        FailingJobs,
        /// Some jobs crash the process of their worker.
        PoisonJobs,
        DeadLetters,
        Keys,
        /// A sender sends many large messages with one key at once.
        Floods,
        Tags,
        Picks,
        Headers,
        Broadcasts,
        KeepLast,
        MayMiss,
        /// Every broadcast passes through a chain of the receiving nodes.
        Trees,
        /// Receivers open and close about 70 times a second.
        Churn,
        Taps,
        SettleOnNext,
        Replicated,
        JobIds,
        UniqueJobs,
        Delays,
        Pauses,
        /// The program retries and discards jobs, and deletes queues.
        QueueChanges,
        Calls,
        PrivateChannels,
        Subscriptions,
        /// Ends use the previous version of the message type.
        ChangedTypes,
        ManyTypes,
        LargeMessages,
        LowLimits,
        /// At the end, the program provokes problems that the overview must show.
        Troubles,
    }
}

switches! {
    /// A kind of [`Fault`](crate::history::Fault).
    FaultKind {
        Kill,
        Shutdown,
        Freeze,
        PowerLoss,
        Partition,
        OneWay,
        HalfOpen,
        Cut,
        Flaky,
        DiskFull,
        /// The disk has no more free space than the reserve of its queues.
        DiskLow,
        DiskStall,
        /// Each write takes from 0.3 to 2 s, on one founder or on all.
        SlowDisk,
        /// Reads do not complete for a while.
        ReadsHang,
        /// A follower's replica of the queues is put back as it was some seconds ago.
        Rollback,
        DiskLost,
        ClockJump,
        /// An operator adds, removes or replaces a random founder.
        FounderChange,
        /// The leader of the replicated queues is cut off from the other founders, and still reaches workers and clients.
        LeaderCutOff,
        /// All machines with a disk lose their power at once.
        Blackout,
        /// A founder's copy of the replicated queues is removed or damaged.
        CopyDamage,
        /// A majority of the founders is lost, and an operator recovers the cluster.
        Disaster,
        /// All machines sleep at once, as on one laptop. Their boot clocks and wall clocks go on, and tokio's does not.
        Suspend,
    }
}

/// The maximum size of a message, in bytes.
pub(crate) const MAX_MESSAGE_BYTES: usize = 150_000;
/// The same in plans in which replicated jobs are so large that they are stored in parts.
pub(crate) const MAX_PARTED_BYTES: usize = 700_000;
const SMALLEST_SEGMENT: u64 = 16 << 10;
/// From this size of the log files on, the reserve of a founder's disk covers the largest entry, as the default does.
pub(crate) const FULL_SIZE_SEGMENT: u64 = 512 << 10;
/// The first and the longest delay before a failed job is retried.
pub(crate) const BACKOFF: (Duration, Duration) =
    (Duration::from_millis(100), Duration::from_millis(800));

/// The number of machines with nodes in a plan for the operator, and of the further machines for commands.
pub(crate) const NODES: usize = 6;
pub(crate) const CLIENTS: usize = 2;

/// The fixed choices of one run.
#[derive(Debug)]
pub(crate) struct Plan {
    pub(crate) clock: Clock,
    pub(crate) focus: Option<Focus>,
    /// How long the program starts new work and faults happen. After that, all work must end.
    pub(crate) active: Duration,
    features: BTreeSet<Feature>,
    pub(crate) faults: Vec<FaultKind>,
    /// The faults come one at a time, and each costs the replicated queues their leader.
    pub(crate) has_failovers: bool,
    /// These changes of the leader are all planned: it shuts down in good time, or is removed from the founders.
    pub(crate) are_failovers_planned: bool,
    /// The longest time between two faults, in milliseconds.
    pub(crate) fault_gap: u64,
    /// The longest one-way latency between two machines, in milliseconds.
    pub(crate) latency: u64,
    /// `limits.message`.
    pub(crate) max_message: usize,
    /// The size of the log files of replicated queues, in bytes.
    pub(crate) segment: u64,
    lane: Duration,
    /// How far the wall clock of each machine is ahead at the start, in milliseconds. Empty if all are right.
    clock_errors: Vec<i64>,
    /// The boot clock of each machine. Empty if all are the same as tokio's clock.
    boot_clocks: Vec<BootClock>,
    /// The first `founders` machines are the founders.
    pub(crate) founders: usize,
    pub(crate) machines: Vec<MachinePlan>,
    pub(crate) channels: Vec<ChannelPlan>,
    pub(crate) tasks: Option<TaskPlan>,
    /// The founders have little memory, which a runaway producer fills. Another queue has a bound.
    pub(crate) has_overload: bool,
    pub(crate) has_topics: bool,
    pub(crate) has_batches: bool,
    pub(crate) has_subjects: bool,
    /// A process that is no founder may end right after it has flushed its subjects.
    pub(crate) has_exits: bool,
    /// All subscribers want one subject, and it gets so many messages in a row that publishers stop filtering.
    pub(crate) has_news: bool,
    /// The program has streams. Its calls also pick the least busy server and read from quorums, and the writers of its
    /// private channels panic.
    pub(crate) has_streams: bool,
    /// The machine whose disk begins with a local queue.
    pub(crate) mover: Option<usize>,
    /// Every second machine declares that it is behind a proxy, so nobody takes its closed port for a kill.
    pub(crate) has_proxies: bool,
    pub(crate) leader_lease: LeaderLease,
}

/// How the clock of a machine that counts suspends differs from tokio's clock, which all machines share.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct BootClock {
    /// How far it is ahead at the start.
    pub(crate) lead: Duration,
    /// How much faster it runs, in parts per million.
    pub(crate) drift: u32,
}

/// The lease on which the leaders of the replicated queues rely.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LeaderLease {
    /// That of the times for a longer round trip.
    OwnTimes,
    /// That of the default times.
    Short,
    /// Every second process has other times, and thus the long lease. A restart changes from one lease to the other.
    Mixed,
}

/// The names of a plan with subjects.
pub(crate) mod subjects {
    /// Each process keeps this name open.
    pub(crate) const STEADY: &str = "events";
    pub(crate) const CHANGING: &str = "notices";
}

/// The recorded local queue of a plan with a move.
pub(crate) mod moves {
    pub(crate) const QUEUE: &str = "numbers";
    /// The jobs have the ids from 1 to this number, in that order. They are too many to move in one page.
    pub(crate) const JOBS: u128 = 1200;
}

/// The queue and the rows of a plan with an outbox.
pub(crate) mod outbox {
    pub(crate) const QUEUE: &str = "relayed";
    pub(crate) const BOUND: u64 = 5;
    pub(crate) const ROWS: usize = 30;

    /// Whether a row has the one unique key, which the first row takes.
    pub(crate) fn has_key(row: usize) -> bool {
        row.is_multiple_of(7)
    }
}

/// The queues, topics and patterns of a plan with topics.
pub(crate) mod topics {
    /// It subscribes to the first pattern for the whole run.
    pub(crate) const STEADY: &str = "audit";
    pub(crate) const CHANGING: &str = "stock";
    /// Its subscriptions change too, and some of them may miss.
    pub(crate) const BOUNDED: &str = "stats";
    pub(crate) const BOUND: usize = 4;
    pub(crate) const QUEUES: [&str; 3] = [STEADY, CHANGING, BOUNDED];

    pub(crate) const TOPICS: [&str; 3] = ["order.paid", "order.paid.late", "fee.paid"];
    /// Each pattern, with the topics that it matches.
    pub(crate) const PATTERNS: [(&str, [&str; 2]); 2] =
        [("order.>", ["order.paid", "order.paid.late"]), ("*.paid", ["order.paid", "fee.paid"])];
}

/// The queues of a plan with batches.
pub(crate) mod batches {
    pub(crate) const MEMBERS: &str = "members";
    pub(crate) const FOLLOW_UPS: &str = "follow-ups";

    /// Whether the follow-up of the batch with this number is pushed with `even_if_incomplete`.
    pub(crate) fn may_be_incomplete(batch: u64) -> bool {
        // The remainder by 6 is the number of its members.
        (batch / 6).is_multiple_of(3)
    }
}

/// The queues and the limits of a plan with overload.
pub(crate) mod overload {
    pub(crate) const RUNAWAY: &str = "runaway";
    pub(crate) const BOUNDED: &str = "bounded";
    pub(crate) const BOUND: usize = 4;
    /// This leaves 1 MB for the queues.
    pub(crate) const MAX_MEMORY: u64 = 8_000_000;
    /// The length of the unique key of each job of the runaway producer. The founders hold it twice.
    pub(crate) const KEY_LEN: usize = 4000;
}

/// The limits of the queue of *tasks*, which has handlers, priorities, groups and schedules.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TaskPlan {
    pub(crate) at_once: Option<u32>,
    pub(crate) per_group: Option<u32>,
    /// The number of tasks in each [`PERIOD`](Self::PERIOD).
    pub(crate) rate: Option<u32>,
    /// How long a handler may run.
    pub(crate) time_limit: Duration,
    /// The number of tasks for each group in each [`PERIOD`](Self::PERIOD).
    pub(crate) group_rate: Option<u32>,
    /// The run also has a singleton, tasks with their own attempts or times, paused schedules and cancelled groups.
    pub(crate) is_extended: bool,
}

impl TaskPlan {
    pub(crate) const QUEUE: &str = "tasks";
    pub(crate) const GROUPS: [&str; 2] = ["x", "y"];
    pub(crate) const PERIOD: Duration = Duration::from_secs(1);
    pub(crate) const TICK: Duration = Duration::from_millis(1300);
    /// A cron expression, and the time between its ticks.
    pub(crate) const CRON: (&str, Duration) = ("*/2 * * * * *", Duration::from_secs(2));
    /// The interval of the schedule without overlap. Its jobs and their backoffs often take longer.
    pub(crate) const SERIAL_TICK: Duration = Duration::from_millis(700);

    fn draw() -> Self {
        Self {
            is_extended: chance(0.6),
            group_rate: chance(0.2).then_some(3),
            at_once: pick(&[None, None, Some(1), Some(2), Some(3)]),
            per_group: pick(&[None, Some(1), Some(1), Some(2)]),
            rate: pick(&[None, None, None, Some(8), Some(2), Some(1)]),
            time_limit: Duration::from_secs(2),
        }
    }

    /// Draws limits that a new leader finds in use: a handler that hangs outlasts an election.
    fn for_failovers() -> Self {
        Self {
            at_once: pick(&[None, Some(1), Some(2)]),
            rate: pick(&[None, Some(2)]),
            time_limit: Duration::from_secs(5),
            ..Self::draw()
        }
    }
}

/// The kind of time that a run takes place in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Clock {
    /// One thread, simulated disks, and time that passes only while all tasks wait.
    Virtual,
    /// Several threads and real files. The model then checks no promise about time.
    Real,
}

/// A promise that the model can check only under conditions that random plans rarely meet. The plan's faults and
/// channels are then made for that promise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Focus {
    /// Rare kills hold up jobs and broadcasts only briefly. Consumers are prompt.
    Failover,
    /// Receivers that open all the time do not hold up broadcasts.
    Churn,
    /// Receivers with little capacity and many senders do not hold up broadcasts.
    Contention,
    /// The jobs of a local queue move once and in order. The program does little else, and the faults aim at the move.
    Move,
    /// Replicated queues survive whatever happens to the founders. The program uses little else.
    Replicated,
    /// Streams end truthfully. The program has only these, calls and private channels, and the disks have no faults.
    Streams,
    /// Subscriptions get their messages in time, and few gaps. The program has only subjects, and the clocks differ.
    Subjects,
    /// No command and no old setting destroys or splits the cluster. The [`operator`](crate::operator) replaces the
    /// program and the faults.
    Operator,
    /// A restored majority is noticed. The scenario of [`restores`](crate::restores) replaces the program and the faults.
    Restores,
    /// An application behaves badly. The scenario of [`applications`](crate::applications) replaces the program and the
    /// faults.
    Application(Application),
    /// Many nodes take turns at an idle one. The scenario of [`light_senders`] replaces the program and the faults.
    LightSenders,
}

impl Focus {
    fn draw() -> Option<Self> {
        match fastrand::u8(..100) {
            0..16 => Some(Self::Failover),
            16..19 => Some(Self::Churn),
            19..24 => Some(Self::Move),
            24..28 => Some(Self::Contention),
            28..34 => Some(Self::Operator),
            34..40 => Some(Self::Replicated),
            _ => None,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Application {
    Poison(Layout),
    List,
    LargeJobs,
    Incident,
}

/// Where the workers of an application run. The founders are on the first machines, and a client is on the last.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Layout {
    pub(crate) founders: usize,
    /// The number of workers that have a process of their own. With 0, the founders are the workers.
    separate_workers: usize,
    pub(crate) slots: usize,
}

impl Application {
    /// Consecutive seeds go through these, which behave badly.
    pub(crate) const ALL: [Self; 10] = [
        Self::Poison(Layout { founders: 1, separate_workers: 0, slots: 8 }),
        Self::Poison(Layout { founders: 3, separate_workers: 1, slots: 64 }),
        Self::List,
        Self::LargeJobs,
        Self::Poison(Layout { founders: 3, separate_workers: 0, slots: 8 }),
        Self::Poison(Layout { founders: 1, separate_workers: 0, slots: 64 }),
        Self::Poison(Layout { founders: 3, separate_workers: 0, slots: 64 }),
        Self::Poison(Layout { founders: 3, separate_workers: 1, slots: 8 }),
        Self::Poison(Layout { founders: 3, separate_workers: 3, slots: 8 }),
        Self::Poison(Layout { founders: 3, separate_workers: 3, slots: 64 }),
    ];
}

impl Layout {
    /// Returns the machines that have a worker.
    pub(crate) fn workers(self) -> std::ops::Range<usize> {
        match self.separate_workers {
            0 => 0..self.founders,
            workers => self.founders..self.founders + workers,
        }
    }
}

#[derive(Debug)]
pub(crate) struct MachinePlan {
    pub(crate) has_disk: bool,
}

/// How the program uses one channel, and the queue with the same name.
#[derive(Debug)]
pub(crate) struct ChannelPlan {
    pub(crate) name: &'static str,
    pub(crate) has_receivers: bool,
    pub(crate) has_workers: bool,
    /// Besides the steady workers, others open and close all the time.
    pub(crate) has_changing_workers: bool,
    pub(crate) has_sends: bool,
    pub(crate) has_broadcasts: bool,
    /// The first `publishers` machines each have a sender with `keep_last`. Only these broadcast.
    pub(crate) publishers: usize,
    /// There is a replicated queue with this name.
    pub(crate) has_replicated: bool,
    pub(crate) has_pauses: bool,
    pub(crate) is_keyed: bool,
    pub(crate) attempts: Option<u8>,
    /// The replicated queue has the default number of attempts at first, and gets `attempts` from this time on.
    pub(crate) attempts_from: Option<Duration>,
    pub(crate) dead_letters: Option<&'static str>,
    /// Every process always has a consumer, and no consumer stalls. Any delay is then the library's.
    pub(crate) is_prompt: bool,
}

impl Plan {
    pub(crate) fn has_extended_tasks(&self) -> bool {
        self.tasks.is_some_and(|tasks| tasks.is_extended)
    }

    /// Whether the founders are the same during the whole run.
    pub(crate) fn has_fixed_founders(&self) -> bool {
        !self
            .faults
            .iter()
            .any(|kind| matches!(kind, FaultKind::FounderChange | FaultKind::Disaster))
    }

    /// Draws a plan from the thread's random numbers. Unless a focus is given, that is drawn too.
    pub(crate) fn draw(clock: Clock, focus: Option<Focus>) -> Self {
        let share = if clock == Clock::Real {
            0.9
        } else {
            pick(&[0.4, 0.6, 0.8])
        };
        let features: BTreeSet<_> =
            Feature::ALL.iter().copied().filter(|_| chance(share)).collect();
        let share = pick(&[0.0, 0.1, 0.25, 0.5, 0.9]);
        // Only the model of subjects allows for the time of a suspend.
        let kinds = FaultKind::ALL.iter().copied().filter(|kind| *kind != FaultKind::Suspend);
        let mut faults: Vec<_> = kinds.filter(|_| chance(share)).collect();
        // Only the model of replicated queues knows what a recovery may lose.
        // A rollback loses jobs if any other fault meets it.
        faults.retain(|kind| !matches!(kind, FaultKind::Disaster | FaultKind::Rollback));
        faults.extend(chance(0.3).then_some(FaultKind::Kill));
        let founders = pick(&[1, 3, 3]);
        let machines = (0..fastrand::usize(3..=5)).map(|at| MachinePlan::draw(at, founders));
        let names = [("a", "a.dead"), ("b", "b.dead"), ("c", "c.dead")];
        let channels = names[..fastrand::usize(1..=3)].iter();
        let mut plan = Self {
            clock,
            focus: None,
            active: Duration::from_secs(fastrand::u64(6..=20)),
            faults,
            has_failovers: false,
            are_failovers_planned: false,
            fault_gap: pick(&[1500, 4000, 12_000]),
            latency: pick(&[1, 5, 30]),
            max_message: MAX_MESSAGE_BYTES,
            segment: pick(&[SMALLEST_SEGMENT, 64 << 10, FULL_SIZE_SEGMENT]),
            lane: Duration::from_secs(if clock == Clock::Real { 300 } else { 8 }),
            clock_errors: Vec::new(),
            boot_clocks: Vec::new(),
            founders,
            machines: machines.collect(),
            channels: channels.map(|names| ChannelPlan::draw(*names, &features)).collect(),
            tasks: None,
            has_overload: false,
            has_topics: false,
            has_batches: false,
            has_subjects: clock == Clock::Real,
            has_exits: false,
            has_news: false,
            has_streams: clock == Clock::Real,
            mover: None,
            has_proxies: false,
            leader_lease: LeaderLease::OwnTimes,
            features,
        };
        if clock == Clock::Real {
            plan.fit_real_time();
        } else if let Some(focus) = focus.or_else(Focus::draw) {
            plan.focus_on(focus);
        }
        plan
    }

    fn fit_real_time(&mut self) {
        self.features.remove(&Feature::PoisonJobs);
        self.faults = vec![FaultKind::Cut, FaultKind::Flaky];
        (self.active, self.fault_gap, self.latency) = (Duration::from_secs(2), 20_000, 0);
    }

    fn focus_on(&mut self, focus: Focus) {
        self.focus = Some(focus);
        if focus == Focus::Replicated {
            return self.focus_on_replicated();
        }
        self.features.remove(&Feature::PoisonJobs);
        // The last machine has no disk, so it has a new node id after each start.
        self.machines.truncate(self.machines.len().max(self.founders + 1) - 1);
        self.machines.push(MachinePlan { has_disk: false });
        let first = &mut self.channels[0];
        first.publishers = 0;
        first.has_pauses = false;
        match focus {
            Focus::Failover => {
                (self.faults, self.fault_gap) = (vec![FaultKind::Kill], 8000);
                self.features.insert(Feature::AtLeastOnce);
                let is_of_jobs = chance(0.6);
                (first.has_receivers, first.has_broadcasts) = (!is_of_jobs, !is_of_jobs);
                first.has_workers |= is_of_jobs;
                first.has_sends |= is_of_jobs;
                first.has_changing_workers = chance(0.5);
                self.channels.iter_mut().for_each(|channel| channel.is_prompt = true);
            }
            Focus::Churn => {
                // Small buffers would limit the bandwidth, and the copies for so many receivers would exceed that.
                self.features.remove(&Feature::LowLimits);
                (self.faults, self.latency) = (Vec::new(), 30);
                self.active = Duration::from_secs(7);
                (first.has_receivers, first.has_broadcasts) = (true, true);
                (first.has_sends, first.is_prompt) = (false, true);
            }
            Focus::Contention => {
                self.features.retain(|it| !matches!(it, Feature::LowLimits | Feature::Churn));
                (self.faults, self.active) = (Vec::new(), Duration::from_secs(7));
                (first.has_receivers, first.has_broadcasts, first.is_prompt) = (true, true, true);
            }
            Focus::Move => self.focus_on_move(),
            Focus::Replicated => {}
            Focus::Streams => self.focus_on_streams(),
            Focus::Subjects => self.focus_on_subjects(),
            Focus::Application(application) => self.focus_on_application(application),
            Focus::LightSenders => self.focus_on_light_senders(),
            Focus::Restores => {
                let machine = |_| MachinePlan { has_disk: true };
                self.founders = 3;
                self.machines = (0..self.founders).map(machine).collect();
                self.channels.clear();
                self.faults.clear();
            }
            Focus::Operator => {
                let machine = |at| MachinePlan { has_disk: at < NODES };
                self.machines = (0..NODES + CLIENTS).map(machine).collect();
                self.channels.clear();
                self.faults.clear();
            }
        }
    }

    fn focus_on_replicated(&mut self) {
        use FaultKind::*;
        use Feature::*;
        let features = [FailingJobs, PoisonJobs, Floods, Headers, JobIds, UniqueJobs, Delays];
        let others = [Pauses, QueueChanges, ChangedTypes, LargeMessages, LowLimits];
        self.features = features.into_iter().chain(others).filter(|_| chance(0.7)).collect();
        self.features.insert(Replicated);
        self.founders = pick(&[1, 3, 3, 3, 3, 3]);
        let of_processes = [Kill, Kill, Shutdown, Shutdown, Freeze, Freeze, PowerLoss, Blackout];
        let of_network = [Partition, Partition, LeaderCutOff, OneWay, HalfOpen, Cut, Flaky];
        let of_machines = [DiskFull, DiskLow, DiskStall, SlowDisk, ReadsHang, ClockJump];
        let share = pick(&[0.15, 0.3, 0.7]);
        let faults = of_processes.into_iter().chain(of_network).chain(of_machines);
        self.faults = faults.filter(|_| chance(share)).collect();
        (self.active, self.fault_gap) =
            (Duration::from_secs(fastrand::u64(10..=30)), pick(&[1500, 4000, 12_000]));
        match fastrand::u8(..14) {
            0..3 => {
                self.faults.extend([FounderChange, FounderChange]);
                self.faults.push(pick(&[Partition, Partition, CopyDamage, DiskLost]));
            }
            3..6 => self.faults.extend([CopyDamage, pick(&[CopyDamage, DiskLost])]),
            6 => {
                // The model can tell what the survivor must have only after a time without faults.
                self.faults.truncate(2);
                self.faults.push(Disaster);
                (self.founders, self.fault_gap) = (3, 12_000);
            }
            7 => self.faults.extend([pick(&[Kill, Shutdown, Freeze, Blackout]), PowerLoss]),
            8..10 => {
                // The fault checks how soon the queues go on, so nothing else may hold them up.
                self.features.retain(|it| !matches!(it, PoisonJobs | Floods | LargeMessages));
                self.faults = vec![pick(&[SlowDisk, SlowDisk, SlowDisk, Rollback])];
                self.founders = 3;
                self.fault_gap = 4000;
                self.active = Duration::from_secs(30);
            }
            10..13 => {
                self.features
                    .retain(|it| !matches!(it, PoisonJobs | Floods | LargeMessages | Pauses));
                self.faults = vec![Kill, Shutdown, Freeze, LeaderCutOff];
                self.has_failovers = true;
                self.founders = 3;
                self.fault_gap = 5000;
                self.active = Duration::from_secs(40);
                // No outage lasts as long as a node's lease, so each worker must keep its jobs.
                self.lane = self.active * 2;
            }
            _ => {
                // Leaders change, and little else happens that would excuse a repeat.
                self.features.retain(|it| !matches!(it, PoisonJobs | Pauses));
                self.faults = vec![pick(&[
                    Partition,
                    LeaderCutOff,
                    LeaderCutOff,
                    Shutdown,
                    Shutdown,
                    Freeze,
                ])];
                (self.founders, self.fault_gap) = (3, 12_000);
            }
        }
        let has_spares = self.faults.contains(&FounderChange);
        let count = if has_spares { 5 } else { self.founders + pick(&[1, 2]) };
        let machine =
            |at| MachinePlan { has_disk: at < self.founders || (has_spares && at < count - 1) };
        self.machines = (0..count).map(machine).collect();
        let names = &[("a", "a.dead"), ("b", "b.dead")][..pick(&[1, 1, 2])];
        self.channels = names
            .iter()
            .map(|names| ChannelPlan::replicated(*names, &self.features))
            .collect();
        self.max_message = pick(&[MAX_MESSAGE_BYTES, MAX_PARTED_BYTES]);
        self.clock_errors = draw_clock_errors(count);
        self.tasks = if self.has_failovers {
            Some(TaskPlan::for_failovers())
        } else {
            chance(0.5).then(TaskPlan::draw)
        };
        self.has_overload = chance(0.3);
        if self.has_failovers && chance(0.4) {
            self.plan_failovers();
        }
        // A recovery could undo the setting.
        if !self.faults.contains(&Disaster) && chance(0.3) {
            self.channels[0].attempts = pick(&[Some(1), Some(1), Some(2)]);
            self.channels[0].attempts_from = Some(self.active.mul_f64(fastrand::f64() * 0.6));
        }
        self.has_topics = chance(0.4);
        self.has_batches = chance(0.4);
    }

    /// Turns a series of failovers into one of handovers, which no job may fail of.
    fn plan_failovers(&mut self) {
        self.are_failovers_planned = true;
        self.faults = vec![FaultKind::Shutdown, FaultKind::FounderChange];
        self.features.insert(Feature::FailingJobs);
        self.channels[0].attempts = pick(&[Some(1), Some(1), Some(2)]);
    }

    fn focus_on_move(&mut self) {
        // One machine has a disk though it is no founder, and the last one has none.
        let spare = self.founders;
        self.machines = (0..spare + 2).map(|at| MachinePlan { has_disk: at <= spare }).collect();
        self.mover = Some(pick(&[0, spare]));
        self.features.clear();
        self.channels.clear();

        use FaultKind::*;
        self.faults = vec![Kill, Kill, Kill, PowerLoss, PowerLoss, Shutdown, DiskFull, Partition];
        self.active = Duration::from_secs(40);

        // On a fast network, the move would be over before the first fault.
        self.latency = 30;
        self.fault_gap = pick(&[300, 1000]);
    }

    fn focus_on_streams(&mut self) {
        use FaultKind::*;
        use Feature::*;
        self.has_streams = true;
        self.channels.clear();
        self.features.retain(|it| {
            matches!(it, Calls | PrivateChannels | ChangedTypes | LargeMessages | LowLimits)
        });

        // Most promises about time hold only without faults, and those about a deploy only without others.
        let all = [Kill, Shutdown, Freeze, PowerLoss, Partition, OneWay, HalfOpen, Cut, Flaky];
        self.faults = match fastrand::u8(..8) {
            0..2 => Vec::new(),
            2 => vec![Shutdown],
            3 => vec![pick(&all)],
            _ => all.into_iter().filter(|_| chance(0.5)).collect(),
        };
    }

    fn focus_on_subjects(&mut self) {
        use FaultKind::*;
        self.has_subjects = true;
        self.has_exits = chance(0.3);
        self.channels.clear();
        self.features.retain(|it| matches!(it, Feature::Trees | Feature::LowLimits));
        self.has_news = !self.has(Feature::LowLimits) && chance(0.25);

        let count = self.founders + fastrand::usize(2..=3);
        let machine = |at| MachinePlan { has_disk: at < self.founders };
        self.machines = (0..count).map(machine).collect();
        if chance(0.5) {
            self.boot_clocks = (0..count).map(|_| BootClock::draw()).collect();
        }

        // Only runs with few faults show a miss without a cause, or a gap too many.
        let all =
            [Kill, Shutdown, Freeze, PowerLoss, Partition, OneWay, HalfOpen, Cut, Flaky, Suspend];
        self.faults = match fastrand::u8(..8) {
            0 => Vec::new(),
            1 => vec![Shutdown],
            2..5 => vec![pick(&all)],
            _ => all.into_iter().filter(|_| chance(0.5)).collect(),
        };
    }

    fn focus_on_application(&mut self, application: Application) {
        self.founders = 3;
        let mut client = self.founders;
        if let Application::Poison(layout) = application {
            self.founders = layout.founders;
            client = layout.workers().end;
        }

        let has_disks = (0..=client).map(|at| at < self.founders);
        self.machines = has_disks.map(|has_disk| MachinePlan { has_disk }).collect();
        self.has_overload = application == Application::LargeJobs;
        self.features.clear();
        self.channels.clear();
        self.faults.clear();
    }

    fn focus_on_light_senders(&mut self) {
        let count = light_senders::FIRST_LIGHT + fastrand::usize(5..=40);
        let machine = |at| MachinePlan { has_disk: at == 0 };
        self.founders = 1;
        self.machines = (0..count).map(machine).collect();
        self.features.clear();
        self.channels.clear();
        self.faults.clear();
    }

    /// Draws the longest time that a write and its fsync take on a machine, in milliseconds.
    pub(crate) fn draw_disk_latency(&self) -> u64 {
        // A slow commit could not be told from a further round trip.
        if self.focus == Some(Focus::LightSenders) {
            1
        } else {
            pick(&[1, 5, 40])
        }
    }

    /// A recovery could undo the jobs of rows that are deleted already.
    pub(crate) fn has_outbox(&self) -> bool {
        self.has_topics && !self.faults.contains(&FaultKind::Disaster)
    }

    /// Returns how few commands fill a bundle, in the runs with the lowest limits. Only full bundles are sent ahead.
    pub(crate) fn bundle_len(&self) -> Option<usize> {
        (self.segment == SMALLEST_SEGMENT).then_some(2)
    }

    pub(crate) fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    /// Returns `true` with this probability if the feature is on, and `false` otherwise.
    pub(crate) fn uses(&self, feature: Feature, probability: f64) -> bool {
        self.has(feature) && chance(probability)
    }

    /// Returns a random pause of up to `millis`.
    pub(crate) fn up_to(&self, millis: u64) -> Duration {
        self.scaled(fastrand::u64(0..=millis))
    }

    /// Returns a time of `millis`. Real time is precious, so its times are much shorter.
    pub(crate) fn scaled(&self, millis: u64) -> Duration {
        let time = Duration::from_millis(millis);
        if self.clock == Clock::Real { time / 40 } else { time }
    }

    pub(crate) fn channel(&self, name: &str) -> Option<&ChannelPlan> {
        self.channels.iter().find(|channel| channel.name == name)
    }

    /// Returns how far the wall clock of a machine is ahead at the start, in milliseconds.
    pub(crate) fn clock_error(&self, machine: usize) -> i64 {
        self.clock_errors.get(machine).copied().unwrap_or(0)
    }

    pub(crate) fn boot_clock(&self, machine: usize) -> BootClock {
        self.boot_clocks.get(machine).copied().unwrap_or_default()
    }

    pub(crate) fn has_skewed_clocks(&self) -> bool {
        self.clock_errors.iter().any(|error| *error != 0)
    }

    /// Returns how many bytes a connection can have in flight.
    pub(crate) fn network_buffer(&self) -> usize {
        if self.has(Feature::LowLimits) {
            16 << 10
        } else {
            MemoryNetwork::BUFFER
        }
    }

    /// Returns how much longer a job can take to its worker if it is large, or shares the connection with a large message.
    pub(crate) fn transfer_time(&self) -> Duration {
        let bytes = if self.has(Feature::LargeMessages) {
            MAX_MESSAGE_BYTES
        } else {
            0
        };
        Duration::from_millis(self.latency * (bytes / self.network_buffer()) as u64)
    }

    /// Returns `times.lane`. In virtual time it is mostly short, so that faults outlast it. In real time it is long, so that
    /// a busy machine does not.
    pub(crate) fn lane(&self) -> Duration {
        self.lane
    }

    /// Returns how long a silent node stays in the membership view.
    pub(crate) fn lease(&self) -> Duration {
        self.lane() * 5 / 8
    }

    /// Returns `limits.retained`.
    pub(crate) fn retained(&self) -> u64 {
        if self.has(Feature::LowLimits) {
            64 << 10
        } else {
            512 << 10
        }
    }

    pub(crate) fn configure(&self, machine: usize, config: &mut Config) {
        let seconds = Duration::from_secs;
        config.broadcasts.eager = self.has(Feature::Trees);
        config.broadcasts.relay = machine != 3;
        config.times.lane = self.lane();
        config.times.redial.1 = Duration::from_millis(500);
        config.limits.message = self.max_message as u64;
        config.limits.retained = self.retained();
        if self.clock == Clock::Virtual {
            (config.times.silence, config.times.handshake) = (seconds(2), seconds(2));
        }
        if self.has(Feature::LowLimits) {
            config.limits.link = 256 << 10;
            config.limits.handshakes = 4;
        }
    }

    /// Configures the process with this number among those of its machine.
    pub(crate) fn configure_raft(&self, machine: usize, run: usize, config: &mut RaftConfig) {
        match self.leader_lease {
            LeaderLease::OwnTimes => {
                config.times = dchan::raft::Times::for_round_trip(Duration::from_millis(150));
            }
            // Only the default times have the short lease.
            LeaderLease::Mixed if (machine + run) % 2 == 1 => {
                config.times.election_min += Duration::from_millis(1);
            }
            LeaderLease::Short | LeaderLease::Mixed => {}
        }
        config.times.removal_after = self.lease();

        if self.has(Feature::LowLimits) {
            let limits = &mut config.limits;
            (limits.log_entries, limits.kept_entries, limits.snapshot_chunk) = (30, 5, 1 << 10);
            limits.waiting = 4;
        }
    }
}

/// Draws how far the wall clock of each machine is ahead, in milliseconds.
fn draw_clock_errors(machines: usize) -> Vec<i64> {
    match fastrand::u8(..3) {
        0 => Vec::new(),
        1 => (0..machines).map(|_| pick(&[-3_600_000, 0, 3_600_000])).collect(),
        // These clocks agree on the time of day, so each leader follows its own.
        _ => (0..machines).map(|_| pick(&[-12_000, 0, 12_000])).collect(),
    }
}

impl BootClock {
    fn draw() -> Self {
        // NTP changes the rate of a clock by at most 500 parts per million.
        Self { lead: Duration::from_secs(pick(&[0, 2, 3600])), drift: pick(&[0, 0, 50, 500]) }
    }
}

impl MachinePlan {
    fn draw(at: usize, founders: usize) -> Self {
        Self { has_disk: at < founders || chance(0.3) }
    }
}

impl ChannelPlan {
    fn draw((name, dead): (&'static str, &'static str), features: &BTreeSet<Feature>) -> Self {
        let uses = |feature, probability| features.contains(&feature) && chance(probability);
        let has_replicated = uses(Feature::Replicated, 0.6);
        let has_workers = has_replicated || uses(Feature::Workers, 0.6);
        let has_receivers = !has_workers || uses(Feature::Receivers, 0.4);
        let publishers = if has_receivers && uses(Feature::KeepLast, 0.4) {
            pick(&[1, 1, 2])
        } else {
            0
        };
        let has_broadcasts = publishers == 0 && has_receivers && uses(Feature::Broadcasts, 0.8);
        let has_other_traffic = has_replicated || has_broadcasts || publishers > 0;
        Self {
            name,
            has_receivers,
            has_workers,
            has_changing_workers: true,
            has_sends: !has_other_traffic || chance(0.6),
            has_broadcasts,
            publishers,
            has_replicated,
            has_pauses: has_replicated && uses(Feature::Pauses, 0.6),
            is_keyed: uses(Feature::Keys, 0.6),
            attempts: pick(&[None, Some(1), Some(2), Some(2), Some(4)]),
            attempts_from: None,
            dead_letters: (has_workers && uses(Feature::DeadLetters, 0.8)).then_some(dead),
            is_prompt: chance(0.4),
        }
    }

    /// Draws a channel that has only a replicated queue and its workers.
    fn replicated(names: (&'static str, &'static str), features: &BTreeSet<Feature>) -> Self {
        Self {
            has_receivers: false,
            has_workers: true,
            has_sends: false,
            has_replicated: true,
            has_pauses: features.contains(&Feature::Pauses) && chance(0.5),
            ..Self::draw(names, features)
        }
    }

    /// Returns how often a job may be started.
    pub(crate) fn max_attempts(&self) -> usize {
        self.attempts.map_or(15, usize::from)
    }
}
