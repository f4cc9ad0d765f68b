//! The node that applications use: a node of the core, together with its queues and its HTTP server.

use std::{fmt, ops::Deref, time::Duration};
#[cfg(feature = "queue")]
use std::{path::Path, sync::Arc};

#[cfg(feature = "queue")]
use dchan_core::{FounderChange, JobId, MembershipError, Namespace, NodeId};
use dchan_core::{
    Items, OpenClient, OpenReceiver, OpenSender, OpenServer, OpenStreamClient, OpenStreamServer,
    OpenSubjects, OpenWorker, ShutdownError,
    internal::{Erased, QueueHost},
};
#[cfg(feature = "queue")]
use dchan_jobs::{
    Backup, Batch, OpenJobs, OpenQueueError, QueueChange, QueueError, QueueStatus, Topic,
    internal::{Replicated, Settings, change_founders},
};
use serde::{Serialize, de::DeserializeOwned};
use tracing::warn;

use crate::overview::{Overview, ReportedQueues, offer};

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
///
/// So that a return from `main` loses nothing, dropping the last clone blocks for up to a second, until sent messages and
/// the outcomes of jobs have arrived. This needs a multi-threaded runtime, and does not happen inside a task or during a
/// panic. Only `shutdown` returns an error if something was lost.
// This is a separate type so that `Node::builder` can be defined in this crate.
#[derive(Clone)]
pub struct Node {
    core: dchan_core::Node,
    /// This node's part in the queues, the singletons and the backups.
    #[cfg(feature = "queue")]
    replicated: Arc<Replicated>,
    /// The relays of outboxes, for which a test cluster waits.
    #[cfg(feature = "postgres")]
    relays: Arc<dchan_outbox::Relays>,
    #[cfg(feature = "http")]
    http: Option<crate::http::Server>,
}

impl Node {
    /// Wraps a core node and adds the features of this crate.
    pub(crate) fn new(core: dchan_core::Node) -> Self {
        #[cfg(feature = "opentelemetry")]
        crate::traces::enable();

        #[cfg(feature = "queue")]
        let replicated = Replicated::new(&core);

        // `offer` starts the service from which `dchan top` and the dashboard get this node's report.
        let reported = ReportedQueues {
            #[cfg(feature = "queue")]
            replicated: replicated.clone(),
        };
        if let Err(error) = offer(&core, reported) {
            warn!(%error, "other nodes cannot see what this one does");
        }

        Self {
            #[cfg(feature = "queue")]
            replicated,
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

    /// Opens a server, which answers each call of a service with the items that `handler` sends. Configure the returned
    /// [`OpenStreamServer`], then await it.
    ///
    /// See [`dchan_core::Node::serve_stream`] for the details.
    pub fn serve_stream<Req, T, F, Fut, E>(
        &self,
        name: &str,
        handler: F,
    ) -> OpenStreamServer<Req, T, F>
    where
        Req: DeserializeOwned + Send + 'static,
        T: Serialize + Send + 'static,
        F: Fn(Req, Items<T>) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<(), E>> + Send + 'static,
        E: std::fmt::Display + 'static,
    {
        self.core.serve_stream(name, handler)
    }

    /// Opens a client, which calls the servers of a service for streams. Configure the returned [`OpenStreamClient`], then
    /// await it.
    ///
    /// See [`dchan_core::Node::stream_client`] for the details.
    pub fn stream_client<Req, T>(&self, name: &str) -> OpenStreamClient<Req, T>
    where
        Req: Serialize + Send + 'static,
        T: DeserializeOwned + Send + 'static,
    {
        self.core.stream_client(name)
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

    /// Opens a job queue. Configure the returned [`OpenJobs`], then await it.
    ///
    /// The cluster has one queue of each name. The founders (Raft voters) keep each job on their disks until a
    /// [worker](dchan_core::Node::worker) on the channel with the same name has completed it, so this node needs no disk.
    /// See [`ReplicatedQueue`](crate::ReplicatedQueue).
    ///
    /// All founders must have a [data directory](crate::Builder::data_dir), and must be running when the cluster's first
    /// queue is opened. After that, a majority of them is enough.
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
        OpenJobs::new(self.core.clone(), self.replicated.clone(), name)
    }

    /// Lists all [queues](Self::jobs) with their status, in the order of their names. The list is empty if the cluster has
    /// never had a queue.
    ///
    /// # Errors
    ///
    /// Returns [`QueueError::NoQuorum`] if no leader of the queues answers.
    #[cfg(feature = "queue")]
    pub async fn queues(&self) -> Result<Vec<QueueStatus>, QueueError> {
        let client = self.replicated.client();
        Erased::new(async move {
            if !client.is_in_use().await? {
                return Ok(Vec::new());
            }
            Ok(client.queues().await?)
        })
        .await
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
    /// The outcomes of jobs are not in it.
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

    /// Applies a change to the [queue](Self::jobs) with this name, without opening it. Only a pause creates a queue that
    /// does not exist.
    ///
    /// Returns one entry: the leader of the queues with the number of affected jobs, or this node with the reason why
    /// the change is not confirmed.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the change may or may not be applied.
    #[cfg(feature = "queue")]
    pub async fn change_queue(
        &self,
        name: &Namespace,
        change: QueueChange,
    ) -> Vec<(NodeId, Result<usize, QueueError>)> {
        match self.change_at_leader(name, change).await {
            Ok((leader, jobs)) => vec![(leader, Ok(jobs))],
            Err(error) => vec![(self.id(), Err(error))],
        }
    }

    /// Returns the leader, and the number of affected jobs.
    #[cfg(feature = "queue")]
    fn change_at_leader<'a>(
        &'a self,
        name: &'a Namespace,
        change: QueueChange,
    ) -> Erased<'a, Result<(NodeId, usize), QueueError>> {
        Erased::new(async move {
            let client = self.replicated.client();
            if matches!(change, QueueChange::Pause) {
                client.open(name, Settings::default()).await?;
            } else if !client.is_in_use().await? {
                return Ok((self.id(), 0));
            }

            let leader = client.replicas().await?.leader;
            let jobs = client.change(name, change).await?;
            Ok((leader, jobs.unwrap_or(0)))
        })
    }

    /// Adds, removes or replaces a founder (Raft voter), like [`dchan_core::Node::change_founders`], and waits until
    /// the [queues](Self::jobs) have moved to the new founders. A removed founder can then be
    /// switched off.
    ///
    /// It waits for as long as the cluster has no leader, and for as long as a new copy takes, so apply a timeout.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`dchan_core::Node::change_founders`]. If the cluster has queues, it also
    /// returns [`MembershipError::FoundersNotChanged`] if they have no leader, or if the new founder cannot keep them
    /// because it has no data directory. It returns [`MembershipError::QueuesNotMoved`] if
    /// they lose their leader after the change, or if their move makes no progress for 30 s.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the change may or may not take effect. If it does, the queues move by themselves.
    #[cfg(feature = "queue")]
    pub async fn change_founders(&self, change: FounderChange) -> Result<(), MembershipError> {
        change_founders(&self.core, self.replicated.client(), change).await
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
    /// Returns a [`ShutdownError`] if accepted messages were dropped or have an unknown outcome, also before the shutdown,
    /// and no flush, receipt or dead letter has reported that. It also fails if the node could not leave the cluster in
    /// time. The node has stopped in either case.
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
                // The final calls are last exchanges with other nodes, which the core runs as a part of its shutdown.
                let final_calls = vec![self.replicated.begin_shutdown()];
                let result = QueueHost(&self.core).shutdown(time, requests, final_calls).await;
                self.replicated.closed().await;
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
