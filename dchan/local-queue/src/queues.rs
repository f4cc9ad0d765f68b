//! The registry of a node's queues, which opens, monitors, deletes and closes them.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use dchan_core::{
    Namespace, Node, NodeId, OpenError,
    internal::{Erased, QueueHost, environment, fs},
};
use dchan_jobs::{
    OpenQueueError, QueueStatus,
    internal::{QUEUES_TAG, Replicated},
};
use parking_lot::Mutex;
use tokio::{
    runtime::Handle,
    sync::{Notify, watch},
    task::JoinHandle,
    time::{Instant, sleep},
};
use tracing::{debug, error, info, warn};

use crate::{
    answer,
    copies::{history::Runs, kept::KeptCopies},
    faults::{DirState, Faults},
    feeder::Feeder,
    home::{Home, Pause},
    keepers::{FOR_ALL, Keepers, recent::RecentPushes},
    moving::ReplicatedNames,
    offload::{Offload, joined},
    open::{Settings, dir_of, name_of},
    pauses,
    queue::Backend,
    store::Store,
    targets,
};

/// The maximum number of queues on a node. Each queue has open files, and any node can cause one to
/// be created.
pub(crate) const MAX_QUEUES: usize = 1000;
/// How often the fault metrics are updated.
const FAULT_PERIOD: Duration = Duration::from_secs(1);
/// Copies that failed to open are retried after this many fault periods.
const REOPEN_COPIES_PERIODS: u32 = 30;

/// The queues of a node. Each queue is opened once, and shared by all its users.
pub struct Queues {
    /// Does not keep the node running.
    node: Node,
    /// The directory for queues. `None` if the node has no disk.
    dir: Option<PathBuf>,
    /// The node's id, if it stays the same after a restart.
    lasting_id: Option<NodeId>,
    runtime: Handle,
    open: Mutex<BTreeMap<Namespace, Arc<Home>>>,
    faults: Mutex<Faults>,
    /// For work on the directory of all queues.
    offload: Offload,
    /// Held while a queue is opened or deleted, because a directory can only be opened once.
    opening: tokio::sync::Mutex<()>,
    /// The queue that is being created. It is listed already, so that a pause of all queues with
    /// its name does not miss it.
    creating: Mutex<Option<Namespace>>,
    /// The copies of other nodes' jobs.
    copies: Option<KeptCopies>,
    /// The node's part in the replicated queues, into which jobs move. The node creates and closes it.
    replicated: Arc<Replicated>,
    /// The names that this node knows to be replicated queues.
    pub replicated_names: ReplicatedNames,
    /// The recent pushes of other nodes.
    pub(crate) recent: Arc<RecentPushes>,
    /// Wakes the [`Announcer`](super::Announcer) when a queue is opened or gets a job.
    pub(crate) news: Arc<Notify>,
    /// Whether the node is still opening the queues on its disk, and so does not know all of them
    /// yet.
    is_starting: watch::Sender<bool>,
    is_watching_faults: AtomicBool,
    is_stopping: AtomicBool,
}

impl Queues {
    /// Creates the registry. Call it in the node's runtime. `takeover_delay` is how long a home may
    /// be gone before this node takes over its jobs.
    pub fn new(
        node: &Node,
        replicated: Arc<Replicated>,
        data_dir: Option<&Path>,
        takeover_delay: Duration,
        lasting_id: Option<NodeId>,
    ) -> Arc<Self> {
        let this = Arc::new(Self {
            node: node.that_lets_stop(),
            dir: data_dir.map(|dir| dir.join("queues")),
            lasting_id,
            runtime: Handle::current(),
            open: Mutex::default(),
            faults: Mutex::default(),
            offload: Offload::default(),
            opening: tokio::sync::Mutex::default(),
            creating: Mutex::default(),
            copies: data_dir.map(|dir| KeptCopies::new(dir, takeover_delay)),
            replicated,
            replicated_names: ReplicatedNames::load(data_dir),
            recent: Arc::default(),
            news: Arc::default(),
            is_starting: watch::Sender::new(false),
            is_watching_faults: false.into(),
            is_stopping: false.into(),
        });
        if data_dir.is_some() {
            this.offer_moves();
        }
        this
    }

    // ---- opening ----

    /// Opens a queue on this node's disk or, if the node has no disk, on keepers.
    pub(crate) fn open(
        self: &Arc<Self>,
        name: Namespace,
        settings: Settings,
    ) -> Erased<'_, Result<Backend, OpenQueueError>> {
        Erased::new(async move {
            if self.dir.is_none() {
                return Ok(Backend::Elsewhere(Arc::new(Keepers::new(
                    self.node.clone(),
                    name,
                    settings,
                ))));
            }
            loop {
                let home = self.open_here(name.clone(), settings.clone()).await?;
                home.is_used_here.store(true, Ordering::SeqCst);
                // This waits for any deletion that started before the flag was set.
                self.opened().await;
                if !home.is_deleted() {
                    home.mark_as_own().await;
                    return Ok(Backend::Here(home));
                }
            }
        })
    }

    /// Opens a queue on this node's disk unless it is already open, and applies the settings.
    pub async fn open_here(
        self: &Arc<Self>,
        name: Namespace,
        settings: Settings,
    ) -> Result<Arc<Home>, OpenQueueError> {
        if let Some(home) = self.find(&name) {
            home.set(&settings).await;
            return Ok(home);
        }
        // This runs in its own task. Otherwise a cancelled caller would leave the directory locked
        // by an unregistered queue.
        let this = self.clone();
        let opening = self.spawn(async move { this.open_by_task(name, settings).await });
        opening.await.map_err(|_| OpenQueueError::Node(OpenError::NodeStopped))?
    }

    /// Like [`open_here`](Self::open_here), but returns a recent error again instead of rereading a
    /// broken queue for every push.
    pub(crate) async fn open_for_push(
        self: &Arc<Self>,
        name: &Namespace,
        settings: &Settings,
    ) -> Result<Arc<Home>, String> {
        self.check_closed(name).await;
        if let Some(reason) = self.faults.lock().recent_reason(name) {
            return Err(reason);
        }
        self.open_here(name.clone(), settings.clone())
            .await
            .map_err(|error| describe(&error))
    }

    async fn open_by_task(
        self: &Arc<Self>,
        name: Namespace,
        settings: Settings,
    ) -> Result<Arc<Home>, OpenQueueError> {
        let dir = self.dir_of(&name)?;
        let _opening = self.opening.lock().await;
        if let Some(home) = self.find(&name) {
            home.set(&settings).await;
            return Ok(home);
        }
        answer::offer(self)?;
        self.watch_faults();
        let began = Instant::now();
        let opened = self.start_queue(&name, dir, settings).await;
        let has_news = match &opened {
            Ok(home) => {
                self.open.lock().insert(name.clone(), home.clone());
                self.news.notify_one();
                self.resume_move(home);
                self.faults.lock().on_opened(&name)
            }
            Err(OpenQueueError::Node(_)) => false,
            Err(error) => {
                let took = began.elapsed();
                let dir = self.dir_state(&name).await;
                self.faults.lock().on_failed(name, dir, describe(error), took);
                true
            }
        };
        *self.creating.lock() = None;
        if has_news {
            self.publish_faults();
        }
        opened
    }

    /// Opens the files of a queue, and starts its tasks.
    async fn start_queue(
        &self,
        name: &Namespace,
        dir: PathBuf,
        settings: Settings,
    ) -> Result<Arc<Home>, OpenQueueError> {
        if self.open.lock().len() >= MAX_QUEUES {
            return Err(OpenQueueError::TooMany { most: MAX_QUEUES });
        }
        let sender = QueueHost(&self.node).lender(name.as_str())?;
        let mut pause = None;
        if !self.is_on_disk(name).await {
            *self.creating.lock() = Some(name.clone());
            pause = pauses::of_new_queue(&self.node, self.replicated.client(), name).await;
        }
        let (node, opened, recent) = (self.node.clone(), name.clone(), self.recent.clone());
        let (limit, lasting_id, news) = (sender.max_message(), self.lasting_id, self.news.clone());
        let opening = environment::spawn_blocking(move || {
            let home = Home::open(node, opened, dir, limit, recent, lasting_id, news)?;
            home.set_blocking(&settings);
            if pause.is_some() {
                home.set_paused(pause);
            }
            Ok::<_, OpenQueueError>(Arc::new(home))
        });
        let home = opening.await.map_err(io::Error::from).map_err(crate::open::io_error)??;
        self.spawn(home.clone().recover(self.node.clone()));
        self.spawn(home.clone().keep_copies());
        if home.pause() == Some(Pause::WithReplicated) {
            let (node, replicated) = (self.node.clone(), self.replicated.clone());
            self.spawn(pauses::resume_with_replicated(node, replicated, home.clone()));
        }
        self.spawn(Feeder::new(home.clone(), sender).run());
        QueueHost(&self.node).count_jobs(name.clone(), while_open(&home, Home::counts));
        QueueHost(&self.node).report_activity(name.clone(), while_open(&home, Home::activity));
        Ok(home)
    }

    /// Starts acting as a keeper. Opens all queues on this node's disk, so that their jobs are
    /// delivered even if no program opens them.
    pub async fn keep_all(self: &Arc<Self>) {
        self.is_starting.send_replace(true);
        if let Err(error) = answer::offer(self) {
            warn!(target: targets::QUEUES, %error, "cannot keep queues for other nodes");
        }
        if let Some(copies) = &self.copies {
            let faults = copies.open_all().await;
            self.faults.lock().of_copies = faults;
            self.spawn(self.clone().watch_homes());
        }
        if let Some(dir) = self.dir.clone() {
            let cleaning = environment::spawn_blocking(move || Store::finish_deletions(&dir));
            if let Ok(Err(error)) = cleaning.await {
                warn!(target: targets::QUEUES, %error, "cannot remove what is left of a deleted queue");
            }
        }
        if let Some(dir) = self.dir.clone() {
            for name in list(dir).await.iter().filter_map(|dir| name_of(dir)) {
                self.reopen(name).await;
            }
        }
        self.publish_faults();
        self.watch_faults();
        self.is_starting.send_replace(false);
        self.follow_replicated_names();
    }

    /// Opens a queue in the background. An error is recorded as the queue's fault.
    async fn reopen(self: &Arc<Self>, name: Namespace) {
        if let Err(error) = self.open_here(name.clone(), Settings::default()).await {
            debug!(target: targets::QUEUES, queue = %name, %error, "the queue did not open");
        }
    }

    /// Reconciles a queue with the copies on `holder`, and recreates the queue if its directory is
    /// gone. A queue that makes copies reconciles itself when it is opened.
    pub(crate) async fn reconcile(
        self: &Arc<Self>,
        name: Namespace,
        holder: NodeId,
        copies: usize,
    ) -> Result<(), String> {
        match self.find(&name) {
            Some(home) if home.settings().copies() > 0 => Ok(()),
            Some(home) => home.agree_with(holder).await.map_err(|error| error.to_string()),
            None if self.is_on_disk(&name).await => Err("the queue is not open".into()),
            None => self.open_for_push(&name, &Settings::with_copies(copies)).await.map(drop),
        }
    }

    /// Returns the runs of a queue that was deleted here, unless the queue exists again.
    pub(crate) async fn tombstone(&self, name: &Namespace) -> Option<Runs> {
        let dir = self.dir_of(name).ok()?;
        self.offload
            .read(move || if fs::exists(&dir) { None } else { Runs::of_deleted(&dir) })
            .await
    }

    /// Returns whether this node has a directory for the queue.
    pub(crate) async fn is_on_disk(&self, name: &Namespace) -> bool {
        !matches!(self.dir_state(name).await, DirState::Missing)
    }

    async fn dir_state(&self, name: &Namespace) -> DirState {
        let Ok(dir) = self.dir_of(name) else {
            return DirState::Missing;
        };
        self.offload.read(move || DirState::read(&dir)).await
    }

    // ---- faults ----

    /// If the queue has failed to open, looks whether it was salvaged or removed since.
    async fn check_closed(&self, name: &Namespace) {
        if self.faults.lock().reason(name).is_some() {
            let dir = self.dir_state(name).await;
            self.faults.lock().on_checked(name, dir);
        }
    }

    /// Starts the task that updates the fault metrics and reports suppressed log lines, unless it
    /// is running. On a keeper, the task also retries queues that failed to open.
    fn watch_faults(self: &Arc<Self>) {
        if self.is_watching_faults.swap(true, Ordering::SeqCst) {
            return;
        }
        let this = self.clone();
        self.spawn(async move {
            for period in (0..REOPEN_COPIES_PERIODS).rev().cycle() {
                tokio::select! {
                    biased;
                    () = this.node.closing() => return,
                    () = sleep(FAULT_PERIOD) => {}
                }
                let closed = this.faults.lock().closed();
                for name in closed {
                    this.check_closed(&name).await;
                }
                let (due, has_closed_copies) = {
                    let faults = this.faults.lock();
                    (faults.due(), !faults.of_copies.is_empty())
                };
                for name in due.into_iter().filter(|_| this.is_keeper()) {
                    this.reopen(name).await;
                }
                if let Some(copies) = this.copies().filter(|_| has_closed_copies && period == 0) {
                    let faults = copies.open_all().await;
                    this.faults.lock().of_copies = faults;
                }
                this.publish_faults();
                this.all().iter().for_each(|home| home.log_suppressed());
            }
        });
    }

    fn publish_faults(&self) {
        let fault = |home: &Arc<Home>| Some((home.name.clone(), home.store.fault()?.to_string()));
        let damaged = self.all().iter().filter_map(fault).collect();
        let stuck = |home: &Arc<Home>| Some((home.name.clone(), home.departure.fault()?));
        let stuck = self.all().iter().filter_map(stuck).collect();
        self.faults.lock().publish(&self.node, damaged, stuck);
    }

    // ---- inspecting ----

    /// Waits until the node has opened the queues that were on its disk at startup.
    pub(crate) async fn started(&self) {
        // The sender is in `self`, so this cannot fail.
        let _ = self.is_starting.subscribe().wait_for(|is_starting| !is_starting).await;
    }

    /// Waits until no queue is being opened or deleted.
    pub async fn opened(&self) {
        drop(self.opening.lock().await);
    }

    /// Returns all open queues.
    pub fn all(&self) -> Vec<Arc<Home>> {
        self.open.lock().values().cloned().collect()
    }

    /// Returns the status of all queues, including queues that failed to open.
    pub(crate) fn status(&self) -> Vec<QueueStatus> {
        let creating = self.creating.lock().clone();
        let mut all: Vec<_> = self.all().iter().map(|home| home.status()).collect();
        all.extend(self.faults.lock().status());
        let creating = creating.filter(|name| all.iter().all(|queue| queue.name != *name));
        all.extend(creating.map(QueueStatus::empty));
        all
    }

    /// Returns the queue with this name if it is open.
    pub fn find(&self, name: &Namespace) -> Option<Arc<Home>> {
        self.open.lock().get(name).cloned()
    }

    /// Like [`find`](Self::find), but returns an error for a queue that failed to open.
    pub(crate) fn find_intact(&self, name: &Namespace) -> Result<Option<Arc<Home>>, String> {
        let reason = self.faults.lock().reason(name);
        reason.map_or_else(|| Ok(self.find(name)), Err)
    }

    /// Returns whether this node keeps queues for other nodes.
    pub(crate) fn is_keeper(&self) -> bool {
        self.node.nodes_with(QUEUES_TAG, FOR_ALL).contains(&self.node.id())
    }

    pub(crate) fn dir_of(&self, name: &Namespace) -> Result<PathBuf, OpenQueueError> {
        let Some(queues) = &self.dir else {
            return Err(OpenQueueError::Store("this node has no data directory".into(), None));
        };
        Ok(queues.join(dir_of(name).ok_or(OpenQueueError::TooLong)?))
    }

    pub(crate) fn spawn<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        self.runtime.spawn(environment::task(task))
    }

    pub(crate) fn node(&self) -> &Node {
        &self.node
    }

    pub(crate) fn runtime(&self) -> &Handle {
        &self.runtime
    }

    pub(crate) fn replicated(&self) -> &Arc<Replicated> {
        &self.replicated
    }

    /// Returns the copies of other nodes' jobs, or `None` if this node has no disk.
    pub fn copies(&self) -> Option<&KeptCopies> {
        self.copies.as_ref()
    }

    // ---- deleting and closing ----

    /// Deletes a queue with its jobs, and returns the number of deleted jobs.
    pub(crate) async fn delete(self: &Arc<Self>, name: Namespace) -> Result<usize, String> {
        // This runs in its own task, so that it completes even if the caller is cancelled.
        let this = self.clone();
        let deleting = self.spawn(async move { this.delete_by_task(name).await });
        deleting.await.map_err(|error| error.to_string())?
    }

    async fn delete_by_task(&self, name: Namespace) -> Result<usize, String> {
        let _opening = self.opening.lock().await;
        let Some(home) = self.find_intact(&name)? else {
            return Ok(0);
        };
        if home.is_used_here.load(Ordering::SeqCst) {
            return Err("its program has opened the queue: discard the jobs instead".into());
        }
        home.check_unheld(None)?;
        if home.counts().running > 0 {
            return Err(
                "workers have jobs of the queue: pause it, and wait until they are done".into()
            );
        }
        let emptied = home.clone();
        let jobs = environment::spawn_blocking(move || emptied.discard_all(None)).await;
        let jobs = jobs.map_err(|error| error.to_string())?;
        let dropped = home.drop_copies().await;
        dropped.map_err(|why| {
            format!("its {jobs} jobs are discarded, but the queue stays, as {why}")
        })?;
        self.close_for_deletion(&home).await;
        delete_files(home).await?;
        info!(target: targets::QUEUES, queue = %name, jobs, "queue deleted");
        Ok(jobs)
    }

    /// Deletes a queue whose jobs have moved, unless it has others, or this node's program uses it.
    pub(crate) async fn delete_emptied(self: &Arc<Self>, home: &Arc<Home>) -> Result<(), String> {
        let opening = self.opening.lock().await;
        if home.is_deleted() || home.is_used_here.load(Ordering::SeqCst) || home.has_jobs() {
            return Ok(());
        }
        self.close_for_deletion(home).await;
        if !home.has_jobs() {
            return delete_files(home.clone()).await;
        }
        // A job has come while the store was closing.
        drop(opening);
        self.reopen(home.name.clone()).await;
        Ok(())
    }

    async fn close_for_deletion(&self, home: &Arc<Home>) {
        self.open.lock().remove(&home.name);
        home.close_for_deletion();
        home.closed().await;
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::SeqCst)
    }

    /// Stops delivering jobs, because the node is shutting down. The outcomes of running jobs are
    /// still recorded.
    pub fn stop(&self) {
        self.is_stopping.store(true, Ordering::SeqCst);
        self.all().iter().for_each(|home| home.stop());
    }

    /// Waits until all queues are closed. Call it after the node has stopped and
    /// [`opened`](Self::opened) has returned, because it misses a queue that is still being opened.
    pub async fn closed(&self) {
        for home in self.all() {
            home.closed().await;
        }
        if let Some(copies) = &self.copies {
            copies.close().await;
        }
    }
}

/// Deletes the directory of a closed queue.
async fn delete_files(home: Arc<Home>) -> Result<(), String> {
    let deleting = environment::spawn_blocking(move || {
        let buried = home.copies.history.bury(home.store.next_number());
        buried.map_err(|error| format!("cannot write down that the queue is deleted: {error}"))?;
        Store::delete(&home.dir).map_err(|error| error.to_string())
    });
    deleting.await.map_err(|error| error.to_string())?
}

/// Returns a function that reads metrics from a queue until the queue is closed or deleted.
fn while_open<T>(home: &Arc<Home>, read: fn(&Home) -> T) -> impl Fn() -> Option<T> + use<T> {
    let home = Arc::downgrade(home);
    move || home.upgrade().filter(|home| !home.is_deleted()).map(|home| read(&home))
}

/// Formats an error together with its cause.
pub(crate) fn describe(error: &OpenQueueError) -> String {
    match error {
        OpenQueueError::Store(text, Some(cause)) => format!("{text}: {cause}"),
        error => error.to_string(),
    }
}

/// Returns the [`entries`] of a directory without blocking.
pub(crate) async fn list(dir: PathBuf) -> BTreeSet<String> {
    joined(environment::spawn_reading(move || entries(&dir))).await
}

/// Returns the sorted names in a directory. The result is empty if the directory does not exist.
/// Other errors are logged. Blocks.
pub(crate) fn entries(dir: &Path) -> BTreeSet<String> {
    let names = fs::names(dir).map(BTreeSet::from_iter);
    names.unwrap_or_else(|error: io::Error| {
        if error.kind() != io::ErrorKind::NotFound {
            error!(target: targets::QUEUES, path = ?dir, %error, "cannot list the queues on the disk");
        }
        BTreeSet::new()
    })
}
