//! Injects random faults while the program is active (a nemesis), and ends each of them in time.

mod disks;
mod failovers;
mod founders;
mod losses;
mod moves;

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use dchan::ShutdownError;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use self::losses::Losses;
use crate::{
    history::{Ending, Event, Fault},
    plan::{FaultKind, Focus, LeaderLease},
    program,
    random::{chance, pick},
    world::{Machine, Process, World},
};

/// How long a crash waits for the disk operation that it is meant to interrupt.
const FUSE_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a member of the replicated queues may take to write its watermark.
const WATERMARK_DELAY: Duration = Duration::from_secs(1);

/// How long the last writes of a process can take on a slow disk.
const SLOW_WRITES: Duration = Duration::from_secs(8);

struct Nemesis {
    world: Arc<World>,
    /// How many faults block each direction between two machines.
    blocked: Mutex<BTreeMap<(usize, usize), usize>>,
    /// Held while a fault destroys files of a founder, or a command reduces the number of founders.
    losses: tokio::sync::Mutex<Losses>,
    /// Held while disks are slow, or one is rolled back.
    slowing: tokio::sync::Mutex<()>,
    /// The number of changes of the founders that may still be in progress.
    open_commands: AtomicUsize,
    /// The number of changes of the founders that have succeeded.
    applied_commands: AtomicUsize,
}

/// Injects faults until the program's active time is over. Each fault is work of the simulator's process.
pub(crate) async fn inject(world: Arc<World>) {
    let (blocked, losses, open_commands, applied_commands) = Default::default();
    let nemesis = Arc::new(Nemesis {
        world: world.clone(),
        blocked,
        losses,
        slowing: tokio::sync::Mutex::default(),
        open_commands,
        applied_commands,
    });
    if world.plan.has_failovers {
        let failovers = async move { nemesis.fail_leaders().await };
        return world.simulator.spawn_work("the series of failovers".into(), failovers);
    }
    if let Some(mover) = world.plan.mover {
        let faults = async move { nemesis.disturb_move(mover).await };
        return world.simulator.spawn_work("the faults of the move".into(), faults);
    }
    while let Some(kind) = fastrand::choice(&world.plan.faults).copied() {
        let next = Instant::now() + world.plan.up_to(world.plan.fault_gap);
        if next >= world.calm_at() {
            return;
        }
        sleep_until(next).await;
        // Only the last machine is sure to come back as another node at the same address.
        let count = world.machines.len();
        let is_last = world.plan.focus == Some(Focus::Failover) && chance(0.4);
        let is_aimed = world.plan.focus == Some(Focus::Replicated) && chance(0.5);
        let leader = is_aimed.then(|| world.leading_machine()).flatten();
        let other = if is_last { count - 1 } else { fastrand::usize(..count) };
        let (nemesis, machine) = (nemesis.clone(), leader.unwrap_or(other));
        world.simulator.spawn_work(format!("the fault {kind:?}"), async move {
            nemesis.inject(kind, machine).await;
        });
    }
}

impl Nemesis {
    async fn inject(self: &Arc<Self>, kind: FaultKind, at: usize) {
        let machine = &self.world.machines[at];
        match kind {
            FaultKind::Partition | FaultKind::OneWay => self.partition(kind, at).await,
            FaultKind::HalfOpen | FaultKind::Cut | FaultKind::Flaky => self.disturb(kind, at).await,
            FaultKind::DiskFull => self.fill_disk(kind, machine, pick(&[0, 100_000])).await,
            FaultKind::DiskLow => {
                self.fill_disk(kind, machine, pick(&[400_000, 900_000, Machine::DISK_BYTES / 4]))
                    .await
            }
            FaultKind::DiskStall => self.stall_disk(machine).await,
            FaultKind::SlowDisk => self.slow_down(at).await,
            FaultKind::ReadsHang => self.hang_reads(machine).await,
            FaultKind::Rollback => self.roll_back(at).await,
            FaultKind::PowerLoss
                if self.world.plan.focus == Some(Focus::Replicated) && chance(0.4) =>
            {
                self.cut_power_after_vote().await
            }
            FaultKind::FounderChange => self.change_founders(at).await,
            FaultKind::LeaderCutOff => self.cut_off_leader().await,
            FaultKind::DiskLost | FaultKind::CopyDamage => self.lose_files(kind, at).await,
            FaultKind::Blackout => self.black_out().await,
            FaultKind::Disaster => self.lose_majority(at).await,
            FaultKind::ClockJump => {
                let fault = self.begin(kind, at, Vec::new());
                let millis = pick(&[300, 5000, 3_600_000]) * pick(&[-1, 1]);
                machine.clock_error.fetch_add(millis, Relaxed);
                self.world.history.record(None, Event::ClockJumped { millis });
                self.end(fault);
            }
            FaultKind::Suspend => {
                let fault = self.begin(kind, at, Vec::new());
                let millis = pick(&[300, 5000, 3_600_000]);
                self.world.machines.iter().for_each(|machine| machine.suspend(millis));
                self.end(fault);
            }
            _ => _ = self.strike(kind, machine).await,
        }
    }

    /// Injects a fault that stops or ends a process. Returns `None` if there is none, or another fault holds it.
    async fn strike(self: &Arc<Self>, kind: FaultKind, machine: &Machine) -> Option<()> {
        let _reserved = machine.reserved.try_lock().ok()?;
        let (process, plan) = (&self.world.process(machine.number)?, &self.world.plan);
        let fault = self.begin(kind, machine.number, Vec::new());
        match kind {
            FaultKind::Freeze => {
                process.set_frozen(true);
                self.last().await;
                process.set_frozen(false);
            }
            FaultKind::Shutdown => shut_down(process, !plan.are_failovers_planned).await,
            FaultKind::PowerLoss => self.cut_power(process).await,
            FaultKind::DiskLost => {
                self.cut_power(process).await;
                machine.disk.erase();
            }
            FaultKind::CopyDamage => {
                // Damage to the last writes before a power failure looks like writes that were never confirmed. So the
                // member first gets the time to record how far its log is.
                sleep(WATERMARK_DELAY).await;
                let has_run = process.node.lock().is_some();
                process.end(Ending::Killed);
                if has_run {
                    machine.disk.damage_copy(&machine.copy_dir());
                    self.world.watch.invariants.lock().on_files_changed(machine.number);
                }
            }
            _ => {
                let killed = process.clone();
                crash(process, move || killed.end(Ending::Killed)).await;
            }
        }
        self.end(fault);
        Some(())
    }

    /// Ends a process without any sign to its peers, and keeps its machine off the network for a while.
    async fn cut_power(self: &Arc<Self>, process: &Arc<Process>) {
        let directions = self.directions_of(process.machine.number);
        let (nemesis, victim, blocked) = (self.clone(), process.clone(), directions.clone());
        crash(process, move || {
            nemesis.block(&blocked);
            victim.end(Ending::PowerLost);
        })
        .await;
        process.machine.disk.lose_power();
        self.last().await;
        self.unblock(&directions);
    }

    /// Drops the traffic between a machine and some or all of the others, in both directions or in one.
    async fn partition(&self, kind: FaultKind, at: usize) {
        let share = pick(&[0.5, 1.0]);
        // A leader that is cut off from the founders alone still reaches workers.
        let is_of_founders = self.world.plan.focus == Some(Focus::Replicated) && chance(0.3);
        let is_peer = |peer: &usize| {
            if is_of_founders {
                *peer < self.world.plan.founders
            } else {
                chance(share)
            }
        };
        let peers: Vec<_> = self.others(at).filter(is_peer).collect();
        let (outward, inward) = match kind {
            FaultKind::OneWay => pick(&[(true, false), (false, true)]),
            _ => (true, true),
        };
        let both = |peer: &usize| [outward.then_some((at, *peer)), inward.then_some((*peer, at))];
        let directions: Vec<_> = peers.iter().flat_map(both).flatten().collect();
        let fault = self.begin(kind, at, peers);
        self.block(&directions);
        self.last().await;
        self.unblock(&directions);
        self.end(fault);
    }

    /// Breaks the connections between a machine and another one, which can reconnect at once.
    async fn disturb(&self, kind: FaultKind, at: usize) {
        let (world, peer) = (&self.world, pick(&self.others(at).collect::<Vec<_>>()));
        let (a, b) = (&world.machines[at].addr, &world.machines[peer].addr);
        let fault = self.begin(kind, at, vec![peer]);
        match kind {
            FaultKind::HalfOpen => world.network.half_open(a, b),
            FaultKind::Flaky => {
                world.set_path(at, peer, pick(&[40, 200]));
                self.last().await;
                world.set_path(at, peer, 0);
            }
            _ => world.network.cut(a, b),
        }
        self.end(fault);
    }

    /// Lets another program fill a disk until only `free` bytes are left.
    async fn fill_disk(&self, kind: FaultKind, machine: &Machine, free: u64) {
        if !self.world.plan.machines[machine.number].has_disk {
            return;
        }
        let fault = self.begin(kind, machine.number, Vec::new());
        machine.disk.leave_free(Some(free));
        self.last().await;
        machine.disk.leave_free(None);
        self.end(fault);
    }

    async fn stall_disk(&self, machine: &Machine) {
        if !self.world.plan.machines[machine.number].has_disk {
            return;
        }
        let fault = self.begin(FaultKind::DiskStall, machine.number, Vec::new());
        let end = self.draw_end().max(*machine.stalled_until.lock());
        *machine.stalled_until.lock() = end;
        sleep_until(end).await;
        self.end(fault);
    }

    /// Waits for the length of a fault.
    async fn last(&self) {
        sleep_until(self.draw_end()).await;
    }

    /// Returns the end of a fault that begins now. Its length is either well below `times.lane`, or may exceed it.
    fn draw_end(&self) -> Instant {
        let end = Instant::now() + self.world.plan.up_to(pick(&[500, 4000, 14_000]));
        end.min(self.world.calm_at())
    }

    fn block(&self, directions: &[(usize, usize)]) {
        for (from, to) in directions.iter().copied() {
            *self.blocked.lock().entry((from, to)).or_default() += 1;
            let machines = &self.world.machines;
            self.world.network.black_hole(&machines[from].addr, &machines[to].addr);
        }
    }

    /// Breaks the connections in these blocked directions half of the time, as a firewall does that rejects packets.
    fn maybe_reject(&self, directions: &[(usize, usize)]) {
        if self.world.plan.leader_lease == LeaderLease::OwnTimes || chance(0.5) {
            return;
        }

        let machines = &self.world.machines;
        for (from, to) in directions.iter().copied() {
            self.world.network.cut(&machines[from].addr, &machines[to].addr);
        }
    }

    fn unblock(&self, directions: &[(usize, usize)]) {
        let (mut blocked, network) = (self.blocked.lock(), &self.world.network);
        let addr = |at: usize| &self.world.machines[at].addr;
        for (from, to) in directions.iter().copied() {
            *blocked.entry((from, to)).or_default() -= 1;
            network.heal(addr(from), addr(to));
        }
        // Healing opens both directions, even if other faults block them.
        for ((from, to), _) in blocked.iter().filter(|(_, count)| **count > 0) {
            network.black_hole(addr(*from), addr(*to));
        }
    }

    /// Returns both directions between a machine and each of the others.
    fn directions_of(&self, at: usize) -> Vec<(usize, usize)> {
        self.others(at).flat_map(|peer| [(at, peer), (peer, at)]).collect()
    }

    fn others(&self, at: usize) -> impl Iterator<Item = usize> + use<> {
        (0..self.world.machines.len()).filter(move |other| *other != at)
    }

    fn begin(&self, kind: FaultKind, machine: usize, peers: Vec<usize>) -> u64 {
        let (history, fault) = (&self.world.history, Fault { kind, machine, peers });
        let number = history.next_number();
        history.record(None, Event::FaultBegan(number, fault));
        number
    }

    fn end(&self, fault: u64) {
        self.world.history.record(None, Event::FaultEnded(fault));
    }
}

/// Calls `end`, which must end the process, either now or in the middle of its next disk operations.
async fn crash(process: &Process, end: impl FnOnce() + Send + 'static) {
    let disk = &process.machine.disk;
    disk.set_fuse(fastrand::u32(..12), end);
    if chance(0.6) {
        // If the process does not use its disk in time, it ends without that.
        let _ = timeout(FUSE_TIMEOUT, process.ended()).await;
    }
    disk.blow_fuse();
}

/// Shuts a node down while its program is running, and then ends the process.
async fn shut_down(process: &Arc<Process>, may_be_hasty: bool) {
    let Some(node) = process.node.lock().take() else {
        return;
    };
    let within = Duration::from_millis(if may_be_hasty {
        pick(&[300, 10_000, 10_000])
    } else {
        10_000
    });
    process.record(Event::ShuttingDown(within));

    // A service stops its workers first, and goes on pushing while it finishes its requests.
    if chance(0.4) {
        let stopping = process.clone();
        let node = node.clone();
        let stop = async move {
            node.stop_workers();
            stopping.record(Event::WorkersStopped);
            sleep(Duration::from_millis(fastrand::u64(..500))).await;
        };
        process.run(stop).await;
    }

    let exiting = process.clone();
    let began = Instant::now();
    process.spawn(async move {
        let lost_before = program::count_lost(&node);
        let result = node.clone().shutdown_within(within).await;
        let lost = program::count_lost(&node);

        let (reported, is_complete) = match result {
            Ok(()) => (0, true),
            // The error also has the losses from before the shutdown.
            Err(ShutdownError::Astray { unknown, dropped }) => {
                (unknown + dropped, lost == lost_before)
            }
            Err(_) => (0, false),
        };
        exiting.record(Event::ShutDown { lost, reported });

        // Jobs and handlers are cut off after 80 % of the time.
        let is_clean = is_complete && began.elapsed() < within * 3 / 4;
        exiting.end(Ending::ShutDown { is_clean });
    });
    // A shutdown waits for the disk.
    let mut was_slow = false;
    let mut deadline = || {
        let machine = &process.machine;
        let disk = (*machine.stalled_until.lock()).max(*machine.reads_hang_until.lock());
        was_slow |= !machine.slowness.lock().is_zero() || began < *machine.slow_writes_end.lock();
        (began + within).max(disk) + if was_slow { SLOW_WRITES } else { Duration::from_secs(1) }
    };
    while timeout_at(deadline(), process.ended()).await.is_err() {
        if Instant::now() >= deadline() {
            process.record(Event::Unexpected(format!("the shutdown takes longer than {within:?}")));
            process.end(Ending::Killed);
        }
    }
}
