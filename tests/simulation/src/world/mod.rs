//! The simulated world: machines with disks and clocks, the processes on them, and the network between them.

mod disk;
mod invariants;
mod process;
mod scheduler;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use dchan::{Addr, Builder, JobId, Lease, MemoryNetwork, Node};
use dchan_core::Faults;
use parking_lot::Mutex;
use tokio::{
    sync::{mpsc, watch},
    time::Instant,
};

pub(crate) use self::{
    disk::Backup,
    process::{Process, WALL_CLOCK_START},
    scheduler::Scheduler,
};
use self::{disk::Disk, invariants::Invariants};
use crate::{
    history::{Event, History, ProcessId},
    plan::{BootClock, Plan, moves, overload},
    random::pick,
};

/// The directory of a local queue that release 0.8 has written, relative to this package.
const RECORDED_QUEUE: &str = "../stored/directories/0.8.0/local/numbers/node/queues/numbers";

pub(crate) struct World {
    pub(crate) plan: Arc<Plan>,
    pub(crate) history: Arc<History>,
    pub(crate) network: MemoryNetwork,
    pub(crate) machines: Vec<Arc<Machine>>,
    /// The process that injects the faults and ends the run. It has a machine of its own, outside the cluster.
    pub(crate) simulator: Arc<Process>,
    /// The list of founders that new processes start with.
    pub(crate) founders: Mutex<Vec<Addr>>,
    /// The queue and the id of each push to a replicated queue, so that any process can ask for any job.
    pub(crate) replicated_jobs: Mutex<Vec<(&'static str, JobId)>>,
    /// The tasks whose pushes have succeeded.
    pub(crate) tasks: Mutex<Vec<JobId>>,
    /// The numbers of all batches, each with the process of a producer that has not finished.
    pub(crate) batches: Mutex<BTreeMap<u64, Option<Arc<Process>>>>,
    /// The numbers of the stories whose queues may still exist.
    pub(crate) stories: Mutex<BTreeSet<u64>>,
    /// The numbers of the streams for which a handler has begun.
    pub(crate) begun_streams: Mutex<BTreeSet<u64>>,
    /// The sessions of subjects, each with its name and the way to ask it for a publish to a subject.
    pub(crate) publishers: Mutex<Vec<(&'static str, mpsc::Sender<String>)>>,
    /// All leases of the singleton so far.
    pub(crate) leases: Mutex<Vec<Lease>>,
    /// A job of the local queue has been seen in the replicated one.
    pub(crate) has_moved_jobs: AtomicBool,
    /// A process has set the limits of the queue of tasks.
    pub(crate) has_task_limits: AtomicBool,
    /// The size of all replicated jobs together.
    pub(crate) replicated_bytes: AtomicUsize,
    pub(crate) watch: Arc<Watch>,
    scheduler: Option<Arc<Scheduler>>,
    /// The latest process of each machine.
    processes: Mutex<Vec<Option<Arc<Process>>>>,
}

/// What the steps of all processes are reported to.
#[derive(Default)]
pub(crate) struct Watch {
    pub(crate) invariants: Mutex<Invariants>,
    /// The process that has voted last in an election of the replicated queues.
    pub(crate) voter: watch::Sender<Option<ProcessId>>,
}

pub(crate) struct Machine {
    pub(crate) number: usize,
    pub(crate) addr: Addr,
    pub(crate) data_dir: PathBuf,
    /// In real time, processes use the real disk instead.
    pub(crate) disk: Disk,
    /// The longest time that a write and its fsync take, in milliseconds.
    disk_latency: u64,
    /// Until then, no write completes.
    pub(crate) stalled_until: Mutex<Instant>,
    /// How much longer each write takes.
    pub(crate) slowness: Mutex<Duration>,
    /// Until then, a write may go on that has begun while the disk was slow.
    pub(crate) slow_writes_end: Mutex<Instant>,
    /// Until then, no read completes that needs a thread.
    pub(crate) reads_hang_until: Mutex<Instant>,
    /// How far the wall clock is ahead, in milliseconds.
    pub(crate) clock_error: AtomicI64,
    boot_clock: Mutex<BootClock>,
    /// Held while a fault keeps the machine from starting a process, or needs its process to itself.
    pub(crate) reserved: tokio::sync::Mutex<()>,
    runs: AtomicUsize,
}

impl World {
    /// Creates a world in which no process runs yet. The data directories are in `root`.
    pub(crate) fn new(plan: Plan, scheduler: Option<Arc<Scheduler>>, root: &Path) -> Arc<Self> {
        let (count, history) = (plan.machines.len(), Arc::new(History::new()));
        let buffer = plan.network_buffer();
        let outside = ProcessId { machine: count, run: 0 };
        let watch = Arc::<Watch>::default();
        let simulator = Process::new(
            outside,
            Machine::new(count, root, &plan),
            history.clone(),
            watch.clone(),
            scheduler.clone(),
        );
        let machines: Vec<_> = (0..count).map(|number| Machine::new(number, root, &plan)).collect();
        for machine in &machines {
            machine.clock_error.store(plan.clock_error(machine.number), Relaxed);
        }
        if let Some(mover) = plan.mover {
            machines[mover].add_local_queue();
        }
        let world = Self {
            founders: Mutex::new(
                machines[..plan.founders].iter().map(|it| it.addr.clone()).collect(),
            ),
            replicated_jobs: Mutex::default(),
            tasks: Mutex::default(),
            batches: Mutex::default(),
            stories: Mutex::default(),
            begun_streams: Mutex::default(),
            publishers: Mutex::default(),
            leases: Mutex::default(),
            has_moved_jobs: AtomicBool::new(false),
            has_task_limits: AtomicBool::new(false),
            replicated_bytes: AtomicUsize::new(0),
            plan: Arc::new(plan),
            history,
            network: MemoryNetwork::with_buffer(fastrand::u64(..), buffer),
            machines,
            simulator,
            watch,
            scheduler,
            processes: Mutex::new(vec![None; count]),
        };
        for a in 0..count {
            (0..a).for_each(|b| world.set_path(a, b, 0));
        }
        Arc::new(world)
    }

    /// Returns when the program stops starting new work, and all faults end.
    pub(crate) fn calm_at(&self) -> Instant {
        self.history.start + self.plan.active
    }

    /// Gives the path between two machines a new latency, and breaks its connections about once in `cut_every` frames
    /// unless that is 0. Paths differ, so that news can arrive through a third node before they arrive directly.
    pub(crate) fn set_path(&self, a: usize, b: usize, cut_every: u64) {
        let longest = Duration::from_millis(self.plan.latency) / pick(&[1, 1, 10]);
        let faults = Faults { delay: longest / 2..longest, cut_every };
        self.network
            .set_faults_between(&self.machines[a].addr, &self.machines[b].addr, faults);
    }

    /// Creates the next process of a machine.
    pub(crate) fn boot(&self, machine: &Arc<Machine>) -> Arc<Process> {
        let id = ProcessId { machine: machine.number, run: machine.runs.fetch_add(1, Relaxed) };
        let process = Process::new(
            id,
            machine.clone(),
            self.history.clone(),
            self.watch.clone(),
            self.scheduler.clone(),
        );
        process.record(Event::Booted);
        self.processes.lock()[machine.number] = Some(process.clone());
        process
    }

    /// Returns the process that is running on a machine.
    pub(crate) fn process(&self, machine: usize) -> Option<Arc<Process>> {
        self.processes.lock()[machine].clone().filter(|process| process.is_alive())
    }

    /// Returns the machine whose node leads the replicated queues.
    pub(crate) fn leading_machine(&self) -> Option<usize> {
        let leads = |process: Arc<Process>| {
            let node = process.node.lock().clone();
            node.and_then(|node| node.metrics().replica?.leader).is_some()
        };
        (0..self.machines.len()).find(|at| self.process(*at).is_some_and(leads))
    }

    /// Records for each disk when it begins and ends to be so full that the replicated queues may refuse jobs.
    pub(crate) async fn watch_space(self: Arc<Self>) {
        // The reserve also has two checkpoints, which are much smaller than this.
        let checkpoints = if self.plan.has_overload { 2 << 20 } else { 512 << 10 };
        let reserve = 3 * self.plan.segment + checkpoints;
        let mut are_low = vec![false; self.machines.len()];
        loop {
            tokio::time::sleep(Duration::from_millis(250)).await;

            // Large queues are refused once the room beyond the reserve is a seventh of all jobs.
            let jobs = Machine::DISK_BYTES.min(self.replicated_bytes.load(Relaxed) as u64);
            for (machine, was_low) in self.machines.iter().zip(&mut are_low) {
                let is_low = machine.disk.take_least_free() < reserve + jobs / 7;
                if std::mem::replace(was_low, is_low) != is_low {
                    self.history.record(None, Event::LowOnSpace(machine.number, is_low));
                }
            }
        }
    }

    pub(crate) fn enlarge_disks(&self) {
        self.machines
            .iter()
            .for_each(|machine| machine.disk.resize(4 * Machine::DISK_BYTES));
    }

    /// Returns the builder for the node of a machine.
    pub(crate) fn builder(&self, machine: &Machine) -> Builder {
        let (plan, own) = (&self.plan, &self.plan.machines[machine.number]);
        let run = machine.runs.load(Relaxed);
        let mut builder = Node::builder(&machine.addr)
            .transport(self.network.transport(&machine.addr))
            .founders(self.founders.lock().clone())
            .replica_segment(plan.segment)
            .max_memory(plan.has_overload.then_some(overload::MAX_MEMORY))
            .join_unless_founder()
            .config(|config| plan.configure(machine.number, config))
            .raft(|config| plan.configure_raft(machine.number, run, config));
        if own.has_disk {
            builder = builder.data_dir(&machine.data_dir);
        }
        if plan.has_proxies && machine.number.is_multiple_of(2) {
            builder = builder.proxied();
        }
        builder
    }
}

impl Machine {
    /// The size of a disk. It is small, so that jobs can fill it.
    pub(crate) const DISK_BYTES: u64 = 8 << 20;

    fn new(number: usize, root: &Path, plan: &Plan) -> Arc<Self> {
        Arc::new(Self {
            number,
            addr: format!("n{number}:7001").parse().expect("a valid address"),
            data_dir: root.join(format!("n{number}")),
            disk: Disk::new(Self::DISK_BYTES),
            disk_latency: plan.draw_disk_latency(),
            stalled_until: Mutex::new(Instant::now()),
            slowness: Mutex::default(),
            slow_writes_end: Mutex::new(Instant::now()),
            reads_hang_until: Mutex::new(Instant::now()),
            clock_error: AtomicI64::new(0),
            boot_clock: Mutex::new(plan.boot_clock(number)),
            reserved: tokio::sync::Mutex::default(),
            runs: AtomicUsize::new(0),
        })
    }

    /// Lets time pass that tokio's clock does not count.
    pub(crate) fn suspend(&self, millis: u32) {
        self.boot_clock.lock().lead += Duration::from_millis(millis.into());
        self.clock_error.fetch_add(millis.into(), Relaxed);
    }

    /// Returns the directory of the node's copy of the replicated queues.
    pub(crate) fn copy_dir(&self) -> PathBuf {
        self.data_dir.join("replicated")
    }

    /// Whether the local queue of a plan with a move is still on the disk.
    pub(crate) fn has_local_queue(&self) -> bool {
        self.disk.has(&self.local_queue_dir())
    }

    /// Puts the files of the recorded local queue on the disk.
    fn add_local_queue(&self) {
        let recorded = Path::new(env!("CARGO_MANIFEST_DIR")).join(RECORDED_QUEUE);
        for entry in std::fs::read_dir(recorded).expect("the recorded local queue") {
            let entry = entry.expect("a recorded file");
            let bytes = std::fs::read(entry.path()).expect("a readable file");
            self.disk.add_file(self.local_queue_dir().join(entry.file_name()), bytes);
        }
    }

    fn local_queue_dir(&self) -> PathBuf {
        self.data_dir.join("queues").join(moves::QUEUE)
    }
}
