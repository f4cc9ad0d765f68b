//! The settings of a node, and the steps of its start.

mod addrs;
#[cfg(feature = "http")]
mod http;
mod own_addr;
mod role;
#[cfg_attr(not(feature = "raft"), allow(dead_code, reason = "only Raft founds clusters"))]
mod shared_name;

use std::{path::PathBuf, sync::Arc};

use dchan_core::{
    Addr, Config, Incarnation, Membership, NodeId, NodeOptions, Transport,
    internal::{Erased, PROXIED_TAG},
};
#[cfg(feature = "queue")]
use dchan_jobs::internal::{MEMORY_TAG, MaxMemory, QUEUES_TAG, WallClock, move_local_queues};

use self::{addrs::CheckedAddrs, shared_name::OwnName};
#[cfg(any(feature = "grpc", feature = "quic"))]
use crate::transport_choice::{BuiltInTransport, TransportSecurity};
use crate::{
    Node, StartError,
    node_name::{NAME_TAG, check_node_name, default_name},
    prebound::{Prebound, PreboundTransport},
    transport_choice::TransportChoice,
};

/// Configures and starts a [`Node`]. Created by [`Node::builder`] or [`Node::builder_for`].
///
/// # Founders
///
/// Founders are the Raft voters of a cluster, and the nodes that bootstrap it. Start all of them with the same list of
/// [`founders`](Self::founders), and spell each address the same way everywhere. A new cluster forms once all founders
/// are running. After that, it only needs a quorum (a majority of the founders).
///
/// - By default, a node is a founder. The list can include or omit the node's own address. Without a list, the node
///   bootstraps a single-node cluster.
/// - With [`join`](Self::join), the node joins the cluster of the listed founders as a non-voting member.
/// - With [`join_unless_founder`](Self::join_unless_founder), the node is a founder if its address is in the list, and
///   a non-voting member otherwise.
///
/// A node that restarts with an existing [`data_dir`](Self::data_dir) rejoins its previous cluster, regardless of these
/// settings. Each start logs its role and the reason, at the level `info` and with the target `dchan::role`.
///
/// A founder that has run alone with its data directory may be started with a longer list. It then waits until a second
/// founder has joined with a data directory, and gives each of them a vote. If the list names only the founders of another
/// cluster, its start fails.
///
/// Each founder needs a host name or an IP address of its own. A new one fails with [`StartError::SharedName`] if its name
/// also leads to another founder.
#[derive(Debug)]
#[must_use = "a node starts with `start`"]
pub struct Builder {
    /// `None` until the node has found its own address.
    listen: Option<String>,
    advertise: Option<String>,
    founders: Vec<String>,
    join_mode: JoinMode,
    /// `None` if no built-in transport is enabled and no custom one was set.
    transport: Option<TransportChoice>,
    #[cfg(any(feature = "grpc", feature = "quic"))]
    security: TransportSecurity,
    data_dir: Option<PathBuf>,
    name: Option<String>,
    tags: Vec<(String, String)>,
    #[cfg(feature = "queue")]
    max_memory: MaxMemory,
    #[cfg(feature = "queue")]
    replica_segment: Option<u64>,
    #[cfg(feature = "http")]
    http: http::HttpSettings,
    config: Config,
    #[cfg(feature = "raft")]
    raft: dchan_raft::RaftConfig,
    #[cfg(feature = "raft")]
    start_status: Option<tokio::sync::watch::Sender<dchan_raft::StartStatus>>,
    /// A custom membership, which takes the place of Raft.
    membership: Option<Arc<dyn Membership>>,
}

/// Whether a node joins an existing cluster instead of being one of its founders.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum JoinMode {
    Never,
    Always,
    UnlessFounder,
}

impl Node {
    /// Returns a [`Builder`] for a node that listens on `host:port`. With port 0, the operating system assigns a free
    /// port.
    pub fn builder(listen: impl ToString) -> Builder {
        Builder::new(listen.to_string())
    }

    /// Returns a [`Builder`] for a node that joins these founders, and listens at the IP address from which this
    /// machine reaches them.
    ///
    /// The port is a free one, or that of [`advertise`](Builder::advertise). Since the address is not known beforehand,
    /// the node needs a certificate for any host.
    ///
    /// With [`join_unless_founder`](Builder::join_unless_founder), the node first looks for itself in the list. If the
    /// host of one founder resolves to an address of this machine, the node is that founder. Only one process on each
    /// machine may do that, and it needs a [`data_dir`](Builder::data_dir).
    ///
    /// ```no_run
    /// # #[cfg(all(feature = "grpc", feature = "raft"))]
    /// # async fn start() -> Result<(), Box<dyn std::error::Error>> {
    /// use dchan::{Node, tls::Tls};
    ///
    /// let builder = Node::builder_for(["10.0.0.1:7001", "10.0.0.2:7001", "10.0.0.3:7001"]);
    /// let node = builder.tls(Tls::from_identity_file("identity.pem")?).start().await?;
    /// # Ok(()) }
    /// ```
    pub fn builder_for(founders: impl IntoIterator<Item = impl ToString>) -> Builder {
        let builder = Builder { listen: None, ..Builder::new(String::new()) };
        builder.founders(founders).join()
    }
}

impl Builder {
    fn new(listen: String) -> Self {
        Self {
            listen: Some(listen),
            advertise: None,
            founders: Vec::new(),
            join_mode: JoinMode::Never,
            transport: TransportChoice::default_choice(),
            #[cfg(any(feature = "grpc", feature = "quic"))]
            security: TransportSecurity::default(),
            data_dir: None,
            name: None,
            tags: Vec::new(),
            #[cfg(feature = "queue")]
            max_memory: MaxMemory::Detected,
            #[cfg(feature = "queue")]
            replica_segment: None,
            #[cfg(feature = "http")]
            http: http::HttpSettings::default(),
            config: Config::default(),
            // `raft_membership` fills in the name of the cluster and the founders.
            #[cfg(feature = "raft")]
            raft: dchan_raft::RaftConfig::new("", []),
            #[cfg(feature = "raft")]
            start_status: None,
            membership: None,
        }
    }

    /// Sets the name of the cluster, which must be 1 to 255 bytes long. The default is `dchan`.
    ///
    /// The node refuses connections from nodes with a different cluster name.
    pub fn cluster(mut self, name: impl Into<String>) -> Self {
        self.config.cluster_name = name.into();
        self
    }

    /// Sets the addresses of the cluster's founders (Raft voters), each as `host:port`.
    ///
    /// A cluster has at most 15 founders, including this node if it is one. See [Founders](Self#founders).
    /// [`peers`](Self::peers) is an alias of this method.
    pub fn founders(mut self, founders: impl IntoIterator<Item = impl ToString>) -> Self {
        self.founders = founders.into_iter().map(|founder| founder.to_string()).collect();
        self
    }

    /// Sets the addresses of the cluster's founders. This is an alias of [`founders`](Self::founders).
    pub fn peers(self, peers: impl IntoIterator<Item = impl ToString>) -> Self {
        self.founders(peers)
    }

    /// Makes the node join the cluster of the [`founders`](Self::founders) as a non-voting member.
    ///
    /// The list of founders must not contain this node.
    pub fn join(mut self) -> Self {
        self.join_mode = JoinMode::Always;
        self
    }

    /// Makes the node a founder if it is listed in [`founders`](Self::founders), and a non-voting member otherwise.
    ///
    /// This lets you start all nodes with the same list.
    ///
    /// The node looks for its advertised address in the list. The comparison ignores case and treats `localhost` as
    /// `127.0.0.1`, but does not resolve other host names. If such a name turns out to refer to this node,
    /// [`start`](Self::start) returns an error that explains the problem.
    pub fn join_unless_founder(mut self) -> Self {
        self.join_mode = JoinMode::UnlessFounder;
        self
    }

    /// Sets the address, as `host:port`, that other nodes use to reach this node. The default is the listen address.
    ///
    /// You must set it if the node is [behind a proxy](Self::proxied) or listens on a wildcard address such as `0.0.0.0`.
    pub fn advertise(mut self, addr: impl ToString) -> Self {
        self.advertise = Some(addr.to_string());
        self
    }

    /// Declares that the advertised address belongs to a proxy or a tunnel.
    ///
    /// Other nodes then take a refused connection for silence, and never for the end of this process. So calls, streams
    /// and jobs outlast a restart of the proxy. In return, the jobs of this node wait for 30 s after it is killed. Nodes of
    /// 0.7 and earlier ignore this.
    pub fn proxied(self) -> Self {
        self.tag(PROXIED_TAG, "1")
    }

    fn is_proxied(&self) -> bool {
        self.tags.iter().any(|(key, _)| key == PROXIED_TAG)
    }

    /// Sets the directory that stores the node's identity, its Raft log and its queues.
    ///
    /// The node creates the directory if necessary, and locks it while running. Only the jobs of [queues](Node::jobs)
    /// are written to disk; other messages are not.
    ///
    /// By default there is no data directory. The node then keeps all state in memory and has a new identity after each
    /// start.
    pub fn data_dir(mut self, path: impl Into<PathBuf>) -> Self {
        self.data_dir = Some(path.into());
        self
    }

    /// Sets the memory that this process may use as a founder, in bytes. `None` lifts the limit, and one below 1 MB is
    /// ignored with a warning.
    ///
    /// The founders refuse pushes with [`PushError::Disk`](crate::PushError::Disk) before the one with the smallest limit
    /// would exceed it, and those to the large queues first. The jobs get somewhat more than half of it.
    ///
    /// The default is the memory of the machine, or on Linux the limit of the process's container if that is lower.
    /// If your program needs much memory itself, subtract that and set the rest here.
    #[cfg(feature = "queue")]
    pub fn max_memory(mut self, bytes: impl Into<Option<u64>>) -> Self {
        self.max_memory = bytes.into().map_or(MaxMemory::Unlimited, MaxMemory::Bytes);
        self
    }

    /// Sets the size of the log files of the queues, in bytes, so that tests reach compaction with few jobs.
    #[cfg(feature = "queue")]
    #[doc(hidden)]
    pub fn replica_segment(mut self, bytes: u64) -> Self {
        self.replica_segment = Some(bytes);
        self
    }

    /// Sets the name that the dashboard, `dchan top` and `dchan list` show beside the node's address. It has 1 to 255
    /// bytes and no control characters, and need not be unique.
    ///
    /// The default is the name of the host and that of the program, such as `web-2/shop`.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.name = Some(name.into());
        self
    }

    /// Adds a tag (a key-value label) to the node. All nodes can read it in their membership [`View`](crate::View).
    pub fn tag(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.tags.push((key.into(), value.into()));
        self
    }

    /// Selects the gRPC transport, which is the default.
    ///
    /// All channels between two nodes share one stream. All nodes of a cluster must use the same transport.
    #[cfg(feature = "grpc")]
    pub fn grpc(mut self) -> Self {
        self.transport = Some(TransportChoice::BuiltIn(BuiltInTransport::Grpc));
        self
    }

    /// Selects the QUIC transport.
    ///
    /// Two nodes share one connection, in which each channel has its own stream. A channel therefore does not wait for
    /// packets that another channel has lost (no head-of-line blocking). All nodes of a cluster must use the same
    /// transport.
    ///
    /// ```no_run
    /// # #[cfg(feature = "raft")]
    /// # async fn start() -> Result<(), Box<dyn std::error::Error>> {
    /// use dchan::{Node, tls::Tls};
    ///
    /// let tls = Tls::from_files("certs/ca.pem", "certs/10.0.0.1.pem", "certs/10.0.0.1.key")?;
    /// let node = Node::builder("10.0.0.1:7001").quic().tls(tls).start().await?;
    /// # Ok(()) }
    /// ```
    #[cfg(feature = "quic")]
    pub fn quic(mut self) -> Self {
        self.transport = Some(TransportChoice::BuiltIn(BuiltInTransport::Quic));
        self
    }

    /// Enables mutual TLS with the given certificates.
    ///
    /// The node encrypts its connections, and accepts a peer only if the peer's certificate was issued by the same
    /// certificate authority (CA) and is valid for the host that the peer advertises, or for any host of this
    /// cluster. `dchan certs` creates both kinds.
    ///
    /// Without certificates, a node is restricted to loopback addresses, unless you call [`insecure`](Self::insecure).
    #[cfg(any(feature = "grpc", feature = "quic"))]
    pub fn tls(mut self, tls: dchan_core::tls::Tls) -> Self {
        self.security.tls = Some(tls);
        self
    }

    /// Allows non-loopback addresses without TLS certificates.
    ///
    /// Peers are then not authenticated: any machine that can reach the node can read and send any message. This option
    /// has no effect if the node has certificates.
    #[cfg(any(feature = "grpc", feature = "quic"))]
    pub fn insecure(mut self) -> Self {
        self.security.insecure = true;
        self
    }

    /// Modifies the node's limits and timeouts. See [`Config`].
    ///
    /// ```
    /// let builder = dchan::Node::builder("127.0.0.1:0").config(|c| c.limits.message = 1 << 20);
    /// ```
    pub fn config(mut self, change: impl FnOnce(&mut Config)) -> Self {
        change(&mut self.config);
        self
    }

    /// Modifies the limits and timeouts of Raft.
    ///
    /// Set the cluster name and the founders with [`cluster`](Self::cluster) and [`founders`](Self::founders) instead;
    /// they override the values set here.
    #[cfg(feature = "raft")]
    pub fn raft(mut self, change: impl FnOnce(&mut dchan_raft::RaftConfig)) -> Self {
        change(&mut self.raft);
        self
    }

    /// Scales the Raft timeouts to the longest round-trip time between founders.
    ///
    /// If that time exceeds 75 ms, set it on all nodes. Leader elections and Raft requests then take proportionally
    /// longer. This method sets `raft.times` to the result of
    /// [`Times::for_round_trip`](dchan_raft::Times::for_round_trip).
    #[cfg(feature = "raft")]
    pub fn round_trip(mut self, longest: std::time::Duration) -> Self {
        self.raft.times = dchan_raft::Times::for_round_trip(longest);
        self
    }

    /// Publishes the progress of [`start`](Self::start) on `status`, so that a program can show why the node is still
    /// waiting. Has no effect with a custom [`membership`](Self::membership).
    ///
    /// ```no_run
    /// # async fn start() -> Result<(), dchan::StartError> {
    /// use dchan::{Node, raft::StartStatus};
    ///
    /// let (sender, mut status) = tokio::sync::watch::channel(StartStatus::default());
    /// tokio::spawn(async move {
    ///     while status.changed().await.is_ok() {
    ///         println!("{}", *status.borrow_and_update()); // "founders are missing: 127.0.0.1:7002 (…)"
    ///     }
    /// });
    /// let builder = Node::builder("127.0.0.1:7001").founders(["127.0.0.1:7002"]);
    /// let node = builder.report_start(sender).start().await?;
    /// # Ok(()) }
    /// ```
    #[cfg(feature = "raft")]
    pub fn report_start(
        mut self,
        status: tokio::sync::watch::Sender<dchan_raft::StartStatus>,
    ) -> Self {
        self.start_status = Some(status);
        self
    }

    /// Uses a custom transport instead of a built-in one.
    ///
    /// A custom transport is responsible for its own certificates and for restricting addresses. The node fails to
    /// start if you also call `tls`.
    pub fn transport(mut self, transport: Arc<dyn Transport>) -> Self {
        self.transport = Some(TransportChoice::Custom(transport));
        self
    }

    /// Uses a custom membership instead of Raft.
    ///
    /// The node then has a random id, and uses `data_dir` only for queues. `founders` and `join` are validated but
    /// otherwise ignored.
    pub fn membership(mut self, membership: Arc<dyn Membership>) -> Self {
        self.membership = Some(membership);
        self
    }

    /// Starts the node, and returns it once it is a member of the cluster.
    ///
    /// A founder of a new cluster waits until all other founders are running. A node that joins waits until a founder
    /// answers, and one with another transport never does. These waits have no timeout. The node logs their reason with
    /// `tracing`, so install a subscriber first, or read the reason with `report_start`.
    ///
    /// # Errors
    ///
    /// Returns a [`StartError`] if the configuration is invalid, or if the node cannot open its data directory, listen
    /// or join the cluster. No part of the node keeps running after an error.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future stops everything that it has started.
    pub async fn start(self) -> Result<Node, StartError> {
        self.listen_and_start().await
    }

    /// Checks the settings, opens the node's ports, and starts the node.
    fn listen_and_start(mut self) -> Erased<'static, Result<Node, StartError>> {
        Erased::new(async move {
            self.config.check()?;
            self.add_name_tag()?;
            self.find_listen_addr().await?;
            let addrs = self.check_addrs()?;
            #[cfg(feature = "queue")]
            self.add_queue_tags();
            #[cfg(feature = "http")]
            let http = self.http_server()?;
            let transport = self.take_transport()?;

            // The port is opened before the node exists, because the list of founders needs its number. `_slot` holds
            // the listener between attempts to start, and so has to live until the start is over.
            let Prebound { transport, slot: _slot, local } =
                PreboundTransport::listen(transport, &addrs.listen).await?;

            let starting = self.start_listening(addrs, transport, local);
            #[cfg(feature = "http")]
            let starting = http.serve_from_start(starting);
            starting.await
        })
    }

    fn add_name_tag(&mut self) -> Result<(), StartError> {
        if let Some(name) = self.name.take().or_else(default_name) {
            check_node_name(&name)?;
            self.tags.push((NAME_TAG.into(), name));
        }
        Ok(())
    }

    /// Adds the tags from which other nodes learn that this node has a disk for queues, and how much memory.
    #[cfg(feature = "queue")]
    fn add_queue_tags(&mut self) {
        if self.data_dir.is_none() {
            return;
        }

        self.tags.push((QUEUES_TAG.into(), "1".into()));
        if let Some(limit) = self.max_memory.tag() {
            self.tags.push((MEMORY_TAG.into(), limit));
        }
    }

    /// Starts the node on a transport that is already listening on `local`.
    async fn start_listening(
        mut self,
        addrs: CheckedAddrs,
        transport: Arc<PreboundTransport>,
        local: Addr,
    ) -> Result<Node, StartError> {
        // The listen address may have port 0, so the port comes from the listener.
        let me = addrs.advertise.clone().unwrap_or_else(|| addrs.listen.with_port(local.port()));
        let own_name = self.own_name(&addrs, &me, transport.clone());
        let mut founders = addrs.founders.clone();
        if !addrs.joins {
            // A founder may have left its own address out of the list.
            founders.insert(0, me.clone());
        }

        #[cfg_attr(
            not(feature = "raft"),
            allow(clippy::never_loop, reason = "only Raft starts again")
        )]
        let (core, is_returning) = loop {
            let (identity, membership) =
                self.take_membership(founders.clone(), own_name.as_ref())?;

            // A custom membership gives no identity, and has no roles.
            let is_returning = identity.is_some() && has_cluster(&*membership);
            if identity.is_some() && !is_returning {
                role::log_new(self.join_mode, &addrs, &me);
            }

            let mut options = NodeOptions::new(addrs.listen.clone());
            if let Some((id, incarnation)) = identity {
                options.id = id;
                options.incarnation = incarnation;
            }
            options.advertise = Some(me.clone());
            options.tags = self.tags.iter().cloned().collect();
            options.config = self.config.clone();

            match dchan_core::Node::start(options, transport.clone(), membership).await {
                // The other founders were started from older files, so the Raft membership has erased its log. The
                // next attempt takes their log.
                #[cfg(feature = "raft")]
                Err(dchan_core::StartError::Membership(error))
                    if identity.is_some() && dchan_raft::internal::is_log_erased(&error) =>
                {
                    wait_until_unlocked(self.data_dir.as_deref()).await;
                }
                Err(error) => {
                    let refusal = own_name.and_then(|name| name.refusal());
                    return Err(refusal.unwrap_or_else(|| error.into()));
                }
                Ok(core) => break (core, is_returning),
            }
        };

        if is_returning {
            role::log_returned(&core).await;
        }
        if let Some(name) = own_name {
            name.watch(&core);
        }

        let node = Node::new(core);
        #[cfg(feature = "queue")]
        if let Some(data_dir) = &self.data_dir {
            // This only prepares the node: it has a replica of the queues whenever it is a founder.
            node.replicated().keep(self.replica_config(data_dir), WallClock::System);
            move_local_queues(node.replicated(), data_dir);
        }
        Ok(node)
    }

    /// Returns the settings for this node's replica of the queues.
    #[cfg(feature = "queue")]
    fn replica_config(&self, data_dir: &std::path::Path) -> dchan_raft::internal::GroupConfig {
        let dir = data_dir.join(dchan_raft::internal::DIR_NAME);
        let mut config = dchan_raft::internal::GroupConfig::new(dir);
        config.segment = self.replica_segment.unwrap_or(config.segment);
        #[cfg(feature = "raft")]
        config.times.clone_from(&self.raft.times);
        config
    }

    /// Returns the custom transport, or builds a built-in one with the builder's certificates. Fails if there is no
    /// transport, or if certificates were set together with a custom transport.
    fn take_transport(&mut self) -> Result<Arc<dyn Transport>, StartError> {
        match self.transport.take() {
            None => Err(StartError::NoTransport),
            #[cfg(any(feature = "grpc", feature = "quic"))]
            Some(TransportChoice::Custom(_)) if self.security.tls.is_some() => {
                Err(StartError::TlsOfOwn)
            }
            Some(TransportChoice::Custom(transport)) => Ok(transport),
            #[cfg(any(feature = "grpc", feature = "quic"))]
            Some(TransportChoice::BuiltIn(built_in)) => {
                let security = std::mem::take(&mut self.security);
                Ok(built_in.build(security))
            }
        }
    }

    /// Returns the custom membership, or creates the Raft membership, which also provides the node's identity.
    fn take_membership(
        &mut self,
        founders: Vec<Addr>,
        own_name: Option<&Arc<OwnName>>,
    ) -> Result<NodeMembership, StartError> {
        if let Some(membership) = self.membership.take() {
            return Ok((None, membership));
        }
        self.raft_membership(founders, own_name)
    }

    /// Opens the data directory and creates the Raft membership.
    #[cfg(feature = "raft")]
    fn raft_membership(
        &mut self,
        founders: Vec<Addr>,
        own_name: Option<&Arc<OwnName>>,
    ) -> Result<NodeMembership, StartError> {
        use dchan_raft::{DataDir, RaftMembership, internal::check_before_start};

        let mut config = self.raft.clone();
        config.cluster.clone_from(&self.config.cluster_name);
        config.founders = founders;

        let dir = match &self.data_dir {
            Some(path) => DataDir::open(path)?,
            None => DataDir::in_memory(),
        };
        let identity = (dir.node_id(), dir.incarnation());

        let status = self.start_status.clone().unwrap_or_default();
        let membership = RaftMembership::new(dir, config)?.report_start(status);

        // The name matters only to a founder that has yet to found its cluster.
        if let Some(name) = own_name
            && !has_cluster(&membership)
        {
            let (id, _) = identity;
            check_before_start(&membership, Erased::new(name.clone().check(id)));
        }
        Ok((Some(identity), Arc::new(membership)))
    }

    /// Always fails, because the `raft` feature is disabled.
    #[cfg(not(feature = "raft"))]
    fn raft_membership(
        &mut self,
        _founders: Vec<Addr>,
        _own_name: Option<&Arc<OwnName>>,
    ) -> Result<NodeMembership, StartError> {
        Err(StartError::NoMembership)
    }
}

/// A membership, and the identity that it gives the node. A custom membership gives none.
type NodeMembership = (Option<(NodeId, Incarnation)>, Arc<dyn Membership>);

/// Returns whether a membership that has not started yet has found a cluster in its data directory.
fn has_cluster(membership: &dyn Membership) -> bool {
    membership.view().borrow().cluster.is_some()
}

/// Waits a while for the last tasks of a failed start to let go of the data directory. The next start reports any error.
#[cfg(feature = "raft")]
async fn wait_until_unlocked(dir: Option<&std::path::Path>) {
    use dchan_raft::{DataDir, DataDirError};

    const CHECKS: usize = 250;
    const CHECK_PERIOD: std::time::Duration = std::time::Duration::from_millis(20);

    for _ in 0..CHECKS {
        if !matches!(dir.map(DataDir::open), Some(Err(DataDirError::InUse { .. }))) {
            return;
        }
        tokio::time::sleep(CHECK_PERIOD).await;
    }
}

#[cfg(test)]
mod tests;
