//! The node that applications use: a node of the core, together with its queues and its HTTP server.
//!
//! There are two kinds of queues. The *replicated* ones are kept by the founders (the Raft voters), with a replica on
//! each. A *local* queue is on the disk of one node.

#[cfg(feature = "queue")]
use std::sync::Arc;
use std::{fmt, ops::Deref, path::Path, time::Duration};

#[cfg(feature = "queue")]
use dchan_core::{Addr, FounderChange, JobId, MembershipError, Namespace, NodeId};
use dchan_core::{
    OpenClient, OpenReceiver, OpenSender, OpenServer, OpenSubjects, OpenWorker, ShutdownError,
    internal::{Erased, QueueHost},
};
#[cfg(feature = "queue")]
use dchan_jobs::{
    Backup, Batch, OpenJobs, OpenQueueError, QueueChange, QueueError, Topic,
    internal::{LocalQueues, Replicated, change_founders},
};
#[cfg(feature = "queue")]
use dchan_local_queue::{
    OpenQueue, QueueAt, StrandedJobs,
    internal::{
        Announcer, Queues, change_everywhere, forget_stranded_jobs, nodes_with_queues,
        replicate_everywhere, stranded_jobs,
    },
};
use serde::{Serialize, de::DeserializeOwned};
use tracing::warn;

use crate::overview::{Overview, ReportedQueues, offer};

/// How long the node that stores a local queue may be gone before this node takes over its jobs, as a multiple of
/// `times.lane`.
#[cfg(feature = "queue")]
const TAKEOVER_DELAY_FACTOR: u32 = 4;

/// A handle to a running node, which is this process's member of the cluster.
///
/// Start a node with [`Node::builder`]. Cloning the handle is cheap, and all clones refer to the same node.
///
/// - Channels and jobs: [`sender`](Self::sender), [`receiver`](Self::receiver) and [`worker`](Self::worker).
/// - Request/reply: [`serve`](Self::serve) and [`client`](Self::client).
/// - Publish and subscribe: [`subjects`](Self::subjects).
///
/// Further methods come from [`dchan_core::Node`], to which this type dereferences:
///
/// - Monitoring: [`health`](dchan_core::Node::health), [`metrics`](dchan_core::Node::metrics) and
///   [`ledger`](dchan_core::Node::ledger).
/// - Cluster information: [`view`](dchan_core::Node::view) and [`addr`](dchan_core::Node::addr).
///
/// # Stopping a node
///
/// Call [`shutdown`](Self::shutdown) for a graceful shutdown. If you instead drop all clones of the node and all
/// senders, receivers and workers that it opened, the node stops abruptly. Its connections break, and it remains in the
/// membership [`view`](dchan_core::Node::view) of other nodes until its lease (the time for which a node may be silent)
/// expires.
// This is a separate type so that `Node::builder` can be defined in this crate.
#[derive(Clone)]
pub struct Node {
    core: dchan_core::Node,
    /// This node's part in the replicated queues, the singletons and the backups.
    #[cfg(feature = "queue")]
    replicated: Arc<Replicated>,
    /// The local queues. The replicated ones know them only through the trait `LocalQueues`.
    #[cfg(feature = "queue")]
    local_queues: Arc<Queues>,
    /// Tells other nodes which jobs the local queues have, so that they can report them as stranded once this node is
    /// gone.
    #[cfg(feature = "queue")]
    announcer: Arc<Announcer>,
    /// The relays of outboxes, for which a test cluster waits.
    #[cfg(feature = "postgres")]
    relays: Arc<dchan_outbox::Relays>,
    #[cfg(feature = "http")]
    http: Option<crate::http::Server>,
}

impl Node {
    /// Wraps a core node and adds the features of this crate. `data_dir` is the directory for queues. `lane_timeout` is
    /// the node's `times.lane`: how long a peer may stay disconnected before the node gives up on it. `lasting_id` is
    /// the node's id if it stays the same after a restart.
    #[cfg_attr(not(feature = "queue"), expect(unused_variables, reason = "they are for queues"))]
    pub(crate) fn new(
        core: dchan_core::Node,
        data_dir: Option<&Path>,
        lane_timeout: Duration,
        lasting_id: Option<dchan_core::NodeId>,
    ) -> Self {
        #[cfg(feature = "opentelemetry")]
        crate::traces::enable();

        #[cfg(feature = "queue")]
        let replicated = Replicated::new(&core);
        #[cfg(feature = "queue")]
        let takeover_delay = lane_timeout * TAKEOVER_DELAY_FACTOR;
        #[cfg(feature = "queue")]
        let local_queues =
            Queues::new(&core, replicated.clone(), data_dir, takeover_delay, lasting_id);

        // `offer` starts the service from which `dchan top` and the dashboard get this node's report.
        let reported = ReportedQueues {
            #[cfg(feature = "queue")]
            replicated: replicated.clone(),
            #[cfg(feature = "queue")]
            local: local_queues.clone(),
        };
        if let Err(error) = offer(&core, reported) {
            warn!(%error, "other nodes cannot see what this one does");
        }

        Self {
            #[cfg(feature = "queue")]
            announcer: Announcer::start(local_queues.clone()),
            #[cfg(feature = "queue")]
            replicated,
            #[cfg(feature = "queue")]
            local_queues,
            #[cfg(feature = "postgres")]
            relays: Arc::default(),
            #[cfg(feature = "http")]
            http: None,
            core,
        }
    }

    /// Opens the sending end of a channel. Configure the returned [`OpenSender`], then await it.
    ///
    /// See [`dchan_core::Node::sender`] for the details.
    pub fn sender<T: Serialize + Send + 'static>(&self, name: &str) -> OpenSender<T> {
        self.core.sender(name)
    }

    /// Opens a receiving end of a channel. Configure the returned [`OpenReceiver`], then await it.
    ///
    /// See [`dchan_core::Node::receiver`] for the details.
    pub fn receiver<T: DeserializeOwned + Send + 'static>(&self, name: &str) -> OpenReceiver<T> {
        self.core.receiver(name)
    }

    /// Opens a worker, which takes the jobs of a queue or a channel, and reports how each has ended. Configure the
    /// returned [`OpenWorker`], then await it or run a handler with it.
    ///
    /// See [`dchan_core::Node::worker`] for the details.
    pub fn worker<T: DeserializeOwned + Send + 'static>(&self, name: &str) -> OpenWorker<T> {
        self.core.worker(name)
    }

    /// Opens a server, which answers the calls of a service with `handler`. Configure the returned [`OpenServer`], then
    /// await it.
    ///
    /// See [`dchan_core::Node::serve`] for the details.
    pub fn serve<Req, F, Fut>(&self, name: &str, handler: F) -> OpenServer<Req, F>
    where
        Req: DeserializeOwned + Send + 'static,
        F: Fn(Req) -> Fut + Send + Sync + 'static,
        Fut: Future<Output: Serialize + Send + 'static> + Send + 'static,
    {
        self.core.serve(name, handler)
    }

    /// Opens a client, which calls the servers of a service. Configure the returned [`OpenClient`], then await it.
    ///
    /// See [`dchan_core::Node::client`] for the details.
    pub fn client<Req, Resp>(&self, name: &str) -> OpenClient<Req, Resp>
    where
        Req: Serialize + Send + 'static,
        Resp: DeserializeOwned + Send + 'static,
    {
        self.core.client(name)
    }

    /// Opens a name of subjects, to publish and subscribe within it. Configure the returned [`OpenSubjects`], then await it.
    ///
    /// See [`dchan_core::Node::subjects`] for the details.
    pub fn subjects<T>(&self, name: &str) -> OpenSubjects<T> {
        self.core.subjects(name)
    }

    /// Attaches the HTTP server, which reports on this node from now on.
    #[cfg(feature = "http")]
    pub(crate) fn with_http(mut self, server: crate::http::Server) -> Self {
        // The server runs until the node stops, so none of its handles may keep the node running.
        let backend = crate::http::Backend {
            node: self.core.that_lets_stop(),
            #[cfg(feature = "queue")]
            replicated: Arc::downgrade(&self.replicated),
            #[cfg(feature = "queue")]
            local_queues: Arc::<Queues>::downgrade(&self.local_queues),
            #[cfg(feature = "queue")]
            known_queues: Default::default(),
            #[cfg(feature = "queue")]
            replica_probe: Default::default(),
        };
        server.attach(backend);

        self.http = Some(server);
        self
    }

    /// Returns the address of the node's [HTTP server](crate::Builder::http), or `None` if it has none.
    #[cfg(feature = "http")]
    pub fn http_addr(&self) -> Option<std::net::SocketAddr> {
        self.http.as_ref().map(crate::http::Server::addr)
    }

    #[cfg(feature = "queue")]
    pub(crate) fn replicated(&self) -> &Arc<Replicated> {
        &self.replicated
    }

    #[cfg(feature = "postgres")]
    pub(crate) fn relays(&self) -> &dchan_outbox::Relays {
        &self.relays
    }

    #[cfg(feature = "queue")]
    pub(crate) fn local_queues(&self) -> &Arc<Queues> {
        &self.local_queues
    }

    /// Opens a job queue. Configure the returned [`OpenJobs`], then await it.
    ///
    /// The cluster has one queue of each name. The founders (Raft voters) keep each job on their disks until a
    /// [worker](dchan_core::Node::worker) on the channel with the same name has completed it, so this node needs no disk.
    /// See [`ReplicatedQueue`](crate::ReplicatedQueue).
    ///
    /// All founders must have a [data directory](crate::Builder::data_dir), and must be running when the cluster's first
    /// queue is opened. After that, a majority of them is enough.
    ///
    /// The jobs of [local queues](Self::local_queue) with this name move into the queue, in the background. See
    /// [`replicate_queue`](Self::replicate_queue).
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let cluster = dchan::testing::Cluster::start(1).founders(1).await;
    /// # let node = cluster.node(0);
    /// let mails = node.jobs::<String>("mails").attempts(5).await?;
    /// mails.push("ann@example.org".into()).await?; // Ok: fsynced on a majority of the founders
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns an [`OpenQueueError`](crate::OpenQueueError) if the queue cannot be opened.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the queue may or may not have been created or changed.
    #[cfg(feature = "queue")]
    #[doc(alias = "durable")]
    #[doc(alias = "persistent")]
    #[doc(alias = "quorum")]
    pub fn jobs<T>(&self, name: &str) -> OpenJobs<T> {
        OpenJobs::new(self.core.clone(), self.replicated.clone(), self.erased_local_queues(), name)
    }

    /// This has no type parameter, so that applications do not compile the destructor of the local queues.
    #[cfg(feature = "queue")]
    #[inline(never)]
    fn erased_local_queues(&self) -> Arc<dyn LocalQueues> {
        self.local_queues.clone()
    }

    /// Opens a topic, whose events each become a job in all [queues](Self::jobs) that
    /// [subscribe](crate::OpenJobs::subscribe) to it.
    ///
    /// # Errors
    ///
    /// Fails unless the name has 1 to 255 bytes, no empty part between its dots, and neither `*` nor `>`.
    #[cfg(feature = "queue")]
    #[doc(alias = "exchange")]
    pub async fn topic<T>(&self, name: &str) -> Result<Topic<T>, OpenQueueError> {
        Topic::new(self.core.clone(), self.replicated.clone(), name)
    }

    /// Returns the batch with this id, to ask how far it is. Jobs join it with [`batch`](crate::ReplicatedPush::batch).
    #[cfg(feature = "queue")]
    pub fn batch(&self, id: JobId) -> Batch {
        Batch::new(self.core.clone(), self.replicated.clone(), id)
    }

    /// Returns a relay for the outbox in the PostgreSQL database at this URL. With it, inserting a row adds a job or an
    /// event if and only if the transaction commits. [`Outbox::schema`](crate::Outbox::schema) has the table.
    ///
    /// ```
    /// # fn example(node: dchan::Node) {
    /// tokio::spawn(node.outbox("postgres://shop@localhost/shop").run()); // in each instance of the service
    /// # }
    /// ```
    #[cfg(feature = "postgres")]
    #[doc(alias = "transaction")]
    pub fn outbox(&self, url: impl AsRef<str>) -> dchan_outbox::Outbox {
        dchan_outbox::Outbox::new(
            &self.core,
            self.replicated.clone(),
            self.relays.clone(),
            url.as_ref(),
        )
    }

    /// Returns a task that runs on one node of the cluster at a time. Each node that can do it calls
    /// [`run`](crate::Singleton::run) with the same name, which has 1 to 256 bytes.
    ///
    /// The founders grant its lease, so they need data directories. The task moves at once when its node shuts down, and
    /// within 15 s when that is killed or cut off, or 20 s if it also led the founders.
    ///
    /// ```
    /// # async fn reap(token: i64) -> std::io::Result<()> { Ok(()) }
    /// # async fn example(node: dchan::Node) -> Result<(), dchan::SingletonError> {
    /// node.singleton("reaper").run(async |lease| reap(lease.token()).await).await
    /// # }
    /// ```
    #[cfg(feature = "queue")]
    #[doc(alias = "leader election")]
    pub fn singleton(&self, name: &str) -> dchan_jobs::Singleton {
        dchan_jobs::Singleton::new(self.core.clone(), self.replicated.clone(), name)
    }

    /// Writes all [queues](Self::jobs) to a file, as of one moment, while work goes on: their jobs, settings, limits, pauses,
    /// schedules, subscriptions, batches and remembered ids. `dchan backup` does the same.
    /// Local queues and the outcomes of jobs are not in it.
    ///
    /// The file is replaced only by a whole backup, and on Unix only its owner can read it. If the leader changes, the backup
    /// begins anew, up to twice.
    ///
    /// # Errors
    ///
    /// Returns a [`BackupError`](crate::BackupError), also if the cluster has never had a queue.
    #[cfg(feature = "queue")]
    pub fn backup(&self, file: impl AsRef<Path>) -> Backup {
        Backup::write(self.core.clone(), self.replicated.clone(), file.as_ref().into())
    }

    /// Restores a [backup](Self::backup) into queues that are absent or empty. `dchan restore` does the same.
    ///
    /// The whole file is checked first. The queues refuse pushes until this returns. They and their schedules then stay paused
    /// until [`resume_restored`](Self::resume_restored).
    ///
    /// Delays and expiries end when they would have. Jobs that were done since the backup run again. A job that was running
    /// waits again, or has failed if that was its last attempt.
    ///
    /// # Errors
    ///
    /// Returns a [`BackupError`](crate::BackupError), which says whether anything was restored.
    ///
    /// # Cancel safety
    ///
    /// A restore that is dropped or has failed can be repeated with the same file. To give it up, delete its queues.
    #[cfg(feature = "queue")]
    pub fn restore(&self, file: impl AsRef<Path>) -> Backup {
        Backup::restore(self.core.clone(), self.replicated.clone(), file.as_ref().into())
    }

    /// Ends a [restore](Self::restore), and returns the number of its queues. Queues and schedules go on, unless they were
    /// paused in the backup. No missed tick is made up.
    ///
    /// # Errors
    ///
    /// Returns [`QueueError::Refused`], and resumes nothing, if the restore is unfinished. After
    /// [`QueueError::Unconfirmed`], some queues may be resumed, and another call resumes the rest.
    #[cfg(feature = "queue")]
    pub async fn resume_restored(&self) -> Result<usize, QueueError> {
        dchan_jobs::internal::resume_restored(self.replicated.client()).await
    }

    /// Opens a local queue, whose jobs are on one disk and are lost with it. Configure the returned [`OpenQueue`], then
    /// await it. Most applications want [`jobs`](Self::jobs) instead.
    ///
    /// The queue stores each job on disk until a [worker](dchan_core::Node::worker) on the channel with the same name
    /// has completed it. The queue's [settings](OpenQueue) persist across restarts, until a program sets different
    /// ones.
    ///
    /// The files are in the `queues` subdirectory of this node's [data directory](crate::Builder::data_dir). A node
    /// without a data directory, such as a short-lived process, sends its jobs to a
    /// [keeper](crate::Builder::keep_queues), which stores the queue for it.
    ///
    /// # Errors
    ///
    /// Returns an [`OpenQueueError`](crate::OpenQueueError) if the queue cannot be opened.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the queue may or may not have been opened. Later calls are not affected.
    #[cfg(feature = "queue")]
    pub fn local_queue<T>(&self, name: &str) -> OpenQueue<T> {
        OpenQueue::new(self.core.clone(), self.local_queues.clone(), name)
    }

    /// The former name of [`local_queue`](Self::local_queue), which hid that the jobs are on a single disk.
    #[cfg(feature = "queue")]
    #[deprecated(
        since = "0.7.0",
        note = "use `jobs` for the replicated queue, or `local_queue` for the same queue as before, on a single disk"
    )]
    pub fn queue<T>(&self, name: &str) -> OpenQueue<T> {
        self.local_queue(name)
    }

    /// Returns the ids of the nodes that may have queues on their disks.
    #[cfg(feature = "queue")]
    pub fn nodes_with_queues(&self) -> Vec<NodeId> {
        nodes_with_queues(&self.core)
    }

    /// Returns a handle for inspecting the queues on the disk of node `at`, which can be this node. They include
    /// the [replicated queues](crate::ReplicatedQueue) if that node leads them.
    #[cfg(feature = "queue")]
    pub fn queues_at(&self, at: NodeId) -> QueueAt {
        QueueAt::with_led(&self.local_queues, at)
    }

    /// Applies a change to the named queue on all nodes that may store it, concurrently. `dchan jobs` does the same.
    ///
    /// Returns one entry per node, with either the number of affected jobs or the reason why the node did not confirm
    /// the change. Nodes that have left the membership view are omitted, except that founders (Raft voters) are
    /// reported as errors if the change is not limited to a single job. Pausing a queue creates it on any
    /// [keeper](crate::Builder::keep_queues) that does not have it yet.
    ///
    /// A [replicated queue](crate::ReplicatedQueue) is changed once, and counts for the node that leads it. Founders
    /// that are down are then no error, and no keeper creates the queue. While the replicated queues have no leader, the
    /// entry of one of their nodes is an error.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, each node may or may not have applied the change.
    #[cfg(feature = "queue")]
    pub async fn change_queue(
        &self,
        name: &Namespace,
        change: QueueChange,
    ) -> Vec<(NodeId, Result<usize, QueueError>)> {
        change_everywhere(&self.core, self.replicated.client(), name, &change)
            .await
            .nodes
    }

    /// Adds, removes or replaces a founder (Raft voter), like [`dchan_core::Node::change_founders`], and waits until
    /// the [replicated queues](crate::ReplicatedQueue) have moved to the new founders. A removed founder can then be
    /// switched off.
    ///
    /// It waits for as long as the cluster has no leader, and for as long as a new copy takes, so apply a timeout.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`dchan_core::Node::change_founders`]. If the cluster has replicated queues, it also
    /// returns [`MembershipError::FoundersNotChanged`] if they have no leader, or if the new founder cannot keep them
    /// because it has no data directory or runs dchan 0.3 or earlier. It returns [`MembershipError::QueuesNotMoved`] if
    /// they lose their leader after the change, or if their move makes no progress for 30 s.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the change may or may not take effect. If it does, the queues move by themselves.
    #[cfg(feature = "queue")]
    pub async fn change_founders(&self, change: FounderChange) -> Result<(), MembershipError> {
        change_founders(&self.core, self.replicated.client(), change).await
    }

    /// Makes a name a [replicated queue](crate::ReplicatedQueue), moves the jobs that all nodes have under this name
    /// into it, and returns their number. `dchan jobs NAME --replicate` does the same.
    ///
    /// Jobs keep their ids, states, attempts, delays, keys and order. This waits for running jobs to end, for up to an
    /// hour. From then on, [keepers](crate::Builder::keep_queues) pass pushes on to the replicated queue. What a program
    /// pushes to the [`Queue`](crate::Queue) on its own disk stays there, until this is called again.
    ///
    /// # Errors
    ///
    /// Returns [`QueueError::Refused`] with the nodes that may still have jobs, for example because they are down or run
    /// release 0.3. The other nodes have moved theirs. It is safe to call this again.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the moves that have begun go on, even after a restart.
    #[cfg(feature = "queue")]
    pub async fn replicate_queue(&self, name: &Namespace) -> Result<usize, QueueError> {
        replicate_everywhere(&self.local_queues, name).await
    }

    /// Returns the jobs that are out of reach, because the nodes that store them have shut down or were lost.
    ///
    /// Up to three founders or keepers remember these jobs, in memory. They forget them when the node returns, when
    /// another node opens the queue's directory or takes over its copies, and on
    /// [`forget_stranded_jobs`](Self::forget_stranded_jobs).
    ///
    /// # Errors
    ///
    /// Returns [`QueueError::NoAnswer`] if none of those nodes answers.
    #[cfg(feature = "queue")]
    pub async fn stranded_jobs(&self) -> Result<Vec<StrandedJobs>, QueueError> {
        stranded_jobs(&self.core).await
    }

    /// Stops reporting the [stranded jobs](Self::stranded_jobs) of the node that had this address, and returns their
    /// number. `queue` limits this to one queue. No job is deleted: if the node returns with its disk, its jobs run.
    ///
    /// # Errors
    ///
    /// Returns [`QueueError::NoAnswer`] if no node has confirmed the change.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the jobs may or may not be forgotten.
    #[cfg(feature = "queue")]
    pub async fn forget_stranded_jobs(
        &self,
        addr: &Addr,
        queue: Option<&Namespace>,
    ) -> Result<usize, QueueError> {
        forget_stranded_jobs(&self.core, addr, queue).await
    }

    /// Returns an [`Overview`] for monitoring the whole cluster: its nodes, the waiting, running and failed work in its
    /// channels, and any problems.
    pub fn overview(&self) -> Overview {
        Overview::new(&self.core)
    }

    /// Returns the web dashboard as a tower `Service`, to mount in the application behind its own login. It needs no
    /// port of its own. See [`Dashboard`](crate::Dashboard).
    #[cfg(feature = "http")]
    pub fn dashboard(&self) -> crate::Dashboard {
        crate::Dashboard::new(&self.core)
    }

    /// Shuts the node down gracefully, within 10 s.
    ///
    /// Receivers return the messages that the application has not taken, and senders deliver the messages that they
    /// have accepted. The node then leaves the cluster, closes its connections and ends all of its tasks. Any remaining
    /// senders and receivers return errors from then on. The node also waits until its queues have fsynced their files,
    /// so a disk that hangs can delay it beyond that time.
    ///
    /// See [`dchan_core::Node::shutdown`] for how running jobs and handlers are treated. HTTP requests that have begun get
    /// the same time, and later ones are answered with 503.
    ///
    /// # Errors
    ///
    /// Returns a [`ShutdownError`] if accepted messages were dropped or have an unknown outcome, or if the node could
    /// not leave the cluster in time. The node has stopped in either case.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future stops the node abruptly.
    pub async fn shutdown(self) -> Result<(), ShutdownError> {
        self.shutdown_in(None).await
    }

    /// Shuts the node down gracefully like [`shutdown`](Self::shutdown), but within `time` instead of 10 s.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`shutdown`](Self::shutdown).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future stops the node abruptly.
    pub async fn shutdown_within(self, time: Duration) -> Result<(), ShutdownError> {
        self.shutdown_in(Some(time)).await
    }

    /// Stops the node within `time` or the default time, and closes its queues. Jobs that are already on other nodes
    /// stay there.
    fn shutdown_in(self, time: Option<Duration>) -> Erased<'static, Result<(), ShutdownError>> {
        Erased::new(async move {
            #[cfg(feature = "http")]
            let requests = self.http.as_ref().map(crate::http::Server::drain);
            let requests = Box::pin(async move {
                #[cfg(feature = "http")]
                if let Some(requests) = requests {
                    requests.await;
                }
            });

            #[cfg(feature = "queue")]
            let result = {
                // The local queues stop delivering jobs. The final calls are last exchanges with other nodes, which
                // the core runs as a part of its shutdown.
                self.local_queues.stop();
                let final_calls =
                    vec![self.announcer.final_calls(), self.replicated.begin_shutdown()];
                let result = QueueHost(&self.core).shutdown(time, requests, final_calls).await;

                // A local queue that is still being opened must be registered before it can be closed.
                self.local_queues.opened().await;
                self.replicated.closed().await;
                self.local_queues.closed().await;
                self.announcer.log_remaining_jobs();
                result
            };
            #[cfg(not(feature = "queue"))]
            let result = QueueHost(&self.core).shutdown(time, requests, Vec::new()).await;

            // The server stops last, so that it answers probes during the shutdown.
            #[cfg(feature = "http")]
            if let Some(server) = &self.http {
                server.stop().await;
            }
            result
        })
    }
}

impl Deref for Node {
    type Target = dchan_core::Node;

    fn deref(&self) -> &Self::Target {
        &self.core
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.core.fmt(f)
    }
}
