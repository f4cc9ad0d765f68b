//! One process on a machine: its tasks, its view of the disk and the wall clock, and its end.

use std::{
    any::Any,
    collections::BTreeMap,
    sync::{Arc, OnceLock, atomic::Ordering::Relaxed},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use dchan::Node;
use dchan_core::internal::environment::{Environment, FileSystem, Step};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::{
    sync::{oneshot, watch},
    time::Instant,
};

use super::{
    Machine, Watch,
    disk::{Mount, OnUnlink},
    scheduler::{Life, Scheduler},
};
use crate::{
    history::{Disposal, Ending, Event, History, ProcessId},
    log,
};

/// The wall clock at the start of a run, in milliseconds since 1970.
pub(crate) const WALL_CLOCK_START: u64 = 1_800_000_000_000;

pub(crate) struct Process {
    pub(crate) id: ProcessId,
    pub(crate) machine: Arc<Machine>,
    history: Arc<History>,
    watch: Arc<Watch>,
    /// `None` in real time.
    scheduler: Option<Arc<Scheduler>>,
    life: Arc<Life>,
    mount: Mount,
    schemas: OnceLock<Box<dyn Any + Send + Sync>>,
    /// The node, from its start until it begins to stop.
    pub(crate) node: Mutex<Option<Node>>,
    /// The descriptions of the tasks that must end once the faults have ended.
    work: Mutex<BTreeMap<u64, String>>,
    has_ended: watch::Sender<bool>,
}

impl Process {
    pub(super) fn new(
        id: ProcessId,
        machine: Arc<Machine>,
        history: Arc<History>,
        watch: Arc<Watch>,
        scheduler: Option<Arc<Scheduler>>,
    ) -> Arc<Self> {
        let life = Arc::<Life>::default();
        let mount = machine.disk.mount(life.clone(), watch_copy(id, &machine, history.clone()));
        let (schemas, node, work, has_ended) = Default::default();
        Arc::new(Self {
            id,
            machine,
            history,
            watch,
            scheduler,
            life,
            mount,
            schemas,
            node,
            work,
            has_ended,
        })
    }

    /// Records an event, unless the process is dead and only its destructors are running.
    pub(crate) fn record(&self, event: Event) {
        match &event {
            Event::Started(node) => self.watch.invariants.lock().on_node(self.id, node.0),
            Event::ShuttingDown(_) => self.watch.invariants.lock().on_shutdown(self.id),
            _ => {}
        }
        if self.is_alive() {
            self.history.record(Some(self.id), event);
        }
    }

    pub(crate) fn is_alive(&self) -> bool {
        !self.life.is_dead()
    }

    /// Starts a task that may run for as long as the process lives.
    pub(crate) fn spawn(self: &Arc<Self>, task: impl Future<Output = ()> + Send + 'static) {
        tokio::spawn(self.clone().adopt(Box::pin(task)));
    }

    /// Runs a task in this process, and returns its result. Returns `None` if the process ends first.
    pub(crate) async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        task: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let (finished, result) = oneshot::channel();
        self.spawn(async move { drop(finished.send(task.await)) });
        result.await.ok()
    }

    /// Starts a task that must end once the faults have ended. `what` names it if it does not.
    pub(crate) fn spawn_work(
        self: &Arc<Self>,
        what: String,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        self.spawn_boxed_work(what, Box::pin(task));
    }

    /// Returns the description of some work that has not ended.
    pub(crate) fn unfinished_work(&self) -> Option<String> {
        self.work.lock().values().next_back().cloned()
    }

    pub(crate) fn set_frozen(&self, is_frozen: bool) {
        self.scheduler
            .iter()
            .for_each(|scheduler| scheduler.set_frozen(&self.life, is_frozen));
    }

    /// Ends the process at once. Nothing that it still writes, sends or records has an effect.
    pub(crate) fn end(self: &Arc<Self>, ending: Ending) {
        self.record(Event::Ended(ending));
        self.stop();
    }

    /// Like [`end`](Self::end), without an entry in the history.
    pub(crate) fn stop(self: &Arc<Self>) {
        self.life.end();
        // Dropping the node may spawn tasks and use the disk, so it must happen within the process.
        let node = self.node.lock().take();
        self.spawn(async move { drop(node) });
        self.scheduler.iter().for_each(|scheduler| scheduler.reap(&self.life));
        self.has_ended.send_replace(true);
    }

    pub(crate) async fn ended(&self) {
        // The sender is in `self`, so this cannot fail.
        let _ = self.has_ended.subscribe().wait_for(|has_ended| *has_ended).await;
    }

    fn spawn_boxed_work(self: &Arc<Self>, what: String, task: BoxFuture<'static, ()>) {
        let (this, number) = (self.clone(), self.history.next_number());
        self.work.lock().insert(number, what);
        self.spawn(async move {
            task.await;
            this.work.lock().remove(&number);
        });
    }
}

/// Records when a process renames or removes its copy of the replicated queues (`docs/internals/files.md`).
fn watch_copy(id: ProcessId, machine: &Machine, history: Arc<History>) -> Arc<OnUnlink> {
    let copy = machine.copy_dir().join("copy");
    Arc::new(move |path, new_name| {
        let disposal = match new_name.and_then(|name| name.split_once('-')) {
            Some(("damaged", _)) => Disposal::SetAsideAsDamaged,
            Some(("superseded", _)) => Disposal::SetAsideAsSuperseded,
            Some(("diverged", _)) => Disposal::SetAsideAsDiverged,
            Some(("foreign", _)) => Disposal::SetAsideAsForeign,
            _ => Disposal::Deleted,
        };
        if copy.starts_with(path) {
            history.record(Some(id), Event::CopyGivenUp(disposal));
        }
    })
}

impl Environment for Process {
    fn adopt(self: Arc<Self>, mut task: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        let Some(scheduler) = self.scheduler.clone() else {
            return task;
        };
        if log::is_enabled() {
            task = log::record_in(self.clone(), task);
        }
        scheduler.adopt(self.life.clone(), self, task)
    }

    fn wall_clock(&self) -> SystemTime {
        let start = WALL_CLOCK_START.saturating_add_signed(self.machine.clock_error.load(Relaxed));
        UNIX_EPOCH + Duration::from_millis(start) + self.history.now()
    }

    fn time_suspended(&self) -> Duration {
        let clock = *self.machine.boot_clock.lock();
        clock.lead + self.history.now() * clock.drift / 1_000_000
    }

    fn file_system(&self) -> &dyn FileSystem {
        &self.mount
    }

    fn disk_latency(&self) -> Duration {
        let stall = self.machine.stalled_until.lock().saturating_duration_since(Instant::now());
        stall
            + *self.machine.slowness.lock()
            + Duration::from_millis(fastrand::u64(0..=self.machine.disk_latency))
    }

    fn read_latency(&self) -> Duration {
        let hang = self.machine.reads_hang_until.lock().saturating_duration_since(Instant::now());
        hang + Duration::from_millis(fastrand::u64(0..=self.machine.disk_latency.min(5)))
    }

    fn observe(&self, step: Step) {
        if !self.is_alive() {
            return;
        }
        let violation = self.watch.invariants.lock().check(self.id, step);
        if let Some(violation) = violation {
            self.record(Event::Unexpected(violation));
        }
        if matches!(step, Step::Voted { .. }) {
            self.watch.voter.send_replace(Some(self.id));
        }
    }

    fn schemas(&self) -> &OnceLock<Box<dyn Any + Send + Sync>> {
        &self.schemas
    }
}
