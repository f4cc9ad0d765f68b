//! Memberships in one process, and a simulated network between them that can fail.

#![expect(clippy::disallowed_methods, reason = "no application shares this generator")]

use std::{
    collections::{HashMap, HashSet},
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;
use dchan_core::{
    Addr, Ask, Boot, Call, Change, Context, ErrorKind, Identify, Links, Me, Membership,
    MembershipError, Namespace, NodeId, PeerInfo, Question, ReceiverId, RequestError, Requests,
    Timers, View, internal::ADDRESS_CLAIM,
};
use dchan_test_support::Wait;
use imbl::OrdMap;
use tokio::{
    sync::{mpsc, oneshot, watch},
    task::JoinHandle,
    time::{Instant, timeout_at},
};

use crate::{
    DataDir, DataDirError, NewError, RaftConfig, RaftMembership, Writes,
    network::{Envelope, Request},
};

/// How long a test waits for a condition.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);
pub(crate) const WAIT: Wait = Wait::at_most(TIMEOUT).every(Duration::from_millis(10));

/// The id from which [`Net::send_raw`] sends.
pub(crate) const RAW_SENDER: NodeId = NodeId(666);

/// Delivers the requests of all nodes. Clones are the same network.
#[derive(Clone, Default)]
pub(crate) struct Net {
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    /// The running nodes, by the address at which each of them listens.
    nodes: HashMap<Addr, Endpoint>,
    /// For nodes that advertise another address than the one at which they listen.
    advertised: HashMap<Addr, Addr>,
    isolated: HashSet<Addr>,
    /// Both directions of each disconnected pair.
    disconnected: HashSet<(Addr, Addr)>,
    round_trip: Duration,
    /// How many requests each node has sent.
    sent: HashMap<Addr, u64>,
    /// How often each address was asked for its node.
    identified: HashMap<Addr, u64>,
    /// Whether requests for the summary of a log time out.
    loses_summaries: bool,
}

/// A running node as others reach it.
struct Endpoint {
    me: Me,
    questions: mpsc::Sender<Question>,
    view: watch::Receiver<Arc<View>>,
}

impl State {
    fn is_connected(&self, from: &Addr, to: &Addr) -> bool {
        let Self { isolated, disconnected, .. } = self;
        let is_disconnected = disconnected.contains(&(from.clone(), to.clone()));
        from == to || !(isolated.contains(from) || isolated.contains(to) || is_disconnected)
    }
}

impl Net {
    /// Lets the node that is started at a port later advertise the address of another port.
    pub(crate) fn advertise(&self, port: u16, advertised: u16) {
        self.state.lock().unwrap().advertised.insert(addr(port), addr(advertised));
    }

    /// Disconnects a node from all others.
    pub(crate) fn isolate(&self, node: &Node) {
        self.state.lock().unwrap().isolated.insert(node.addr.clone());
    }

    /// Disconnects two nodes from each other.
    pub(crate) fn disconnect(&self, one: &Node, other: &Node) {
        self.part(one.addr.port(), [other.addr.port()]);
    }

    /// Reconnects all nodes.
    pub(crate) fn heal(&self) {
        let mut state = self.state.lock().unwrap();
        state.isolated.clear();
        state.disconnected.clear();
    }

    /// Sets how long each request takes at least.
    pub(crate) fn set_round_trip(&self, round_trip: Duration) {
        self.state.lock().unwrap().round_trip = round_trip;
    }

    /// Lets all requests for the summary of a log time out, or not.
    pub(crate) fn lose_summaries(&self, are_lost: bool) {
        self.state.lock().unwrap().loses_summaries = are_lost;
    }

    /// How many requests a node has sent.
    pub(crate) fn sent_by(&self, node: &Node) -> u64 {
        self.state.lock().unwrap().sent.get(&node.addr).copied().unwrap_or(0)
    }

    /// How often the nodes have asked who is at this port.
    pub(crate) fn dials_to(&self, port: u16) -> u64 {
        self.state.lock().unwrap().identified.get(&addr(port)).copied().unwrap_or(0)
    }

    /// Disconnects the node at a port, which need not run yet, from those at other ports.
    pub(crate) fn part(&self, port: u16, others: impl IntoIterator<Item = u16>) {
        let both = |other| [(addr(port), addr(other)), (addr(other), addr(port))];
        self.state
            .lock()
            .unwrap()
            .disconnected
            .extend(others.into_iter().flat_map(both));
    }

    /// Sends any bytes to a node as a request. `None` if there is no response.
    pub(crate) async fn send_raw(&self, node: &Node, body: Vec<u8>) -> Option<Bytes> {
        let (reply, response) = oneshot::channel();
        let questions = self.state.lock().unwrap().nodes[&node.addr].questions.clone();
        let question = Question { from: RAW_SENDER, body: body.into(), reply };
        questions.send(question).await.unwrap();
        response.await.ok()
    }

    fn is_connected(&self, from: &Addr, to: &Addr) -> bool {
        self.state.lock().unwrap().is_connected(from, to)
    }

    /// Where the node listens that is reached at `at`. As in core, that is a connected node which advertises the
    /// address, if there is one. `to`: the only node that counts.
    fn listening_addr(&self, from: &Addr, at: &Addr, to: Option<NodeId>) -> Addr {
        let state = self.state.lock().unwrap();
        let advertising = state
            .nodes
            .iter()
            .filter(|(_, node)| node.me.addr == *at && to.is_none_or(|to| node.me.id == to));
        let mut others: Vec<_> = advertising.filter(|(listening, _)| *listening != from).collect();
        others.sort_by_key(|(_, node)| node.me.id);
        let mut others = others.into_iter().map(|(listening, _)| listening);
        others
            .find(|listening| state.is_connected(from, listening))
            .unwrap_or(at)
            .clone()
    }

    fn identify(&self, from: &Addr, call: Identify) {
        *self.state.lock().unwrap().identified.entry(call.at.clone()).or_default() += 1;
        let listening = self.listening_addr(from, &call.at, None);
        if !self.is_connected(from, &listening) {
            return time_out(call.deadline, call.reply);
        }
        let found = || {
            let state = self.state.lock().unwrap();
            let endpoint = state.nodes.get(&listening)?;
            let cluster = endpoint.view.borrow().cluster;
            let Me { id, boot, incarnation, addr, .. } = endpoint.me.clone();
            Some(PeerInfo { id, boot, incarnation, addr, cluster })
        };
        let _ = call.reply.send(found().ok_or_else(|| unreachable(&call.at)));
    }

    fn ask(&self, from: &Addr, id: NodeId, call: Ask) {
        *self.state.lock().unwrap().sent.entry(from.clone()).or_default() += 1;
        let Ask { to, at, body, deadline, reply } = call;
        let at = self.listening_addr(from, &at, Some(to));
        if !self.is_connected(from, &at) {
            return time_out(deadline, reply);
        }
        if to == ADDRESS_CLAIM {
            return self.claim(from, &at);
        }
        let (respond, response) = oneshot::channel();
        let loses_summaries = self.state.lock().unwrap().loses_summaries;
        if loses_summaries && matches!(Envelope::decode(&body).unwrap().request, Request::Summary) {
            return time_out(deadline, reply);
        }
        let question = Question { from: id, body, reply: respond };
        let asked = {
            let state = self.state.lock().unwrap();
            match state.nodes.get(&at) {
                Some(endpoint) if endpoint.me.id == to => {
                    endpoint.questions.try_send(question).map_err(|_| RequestError::Busy)
                }
                _ => Err(unreachable(&at)),
            }
        };
        if let Err(error) = asked {
            let _ = reply.send(Err(error));
            return;
        }
        let (net, from) = (self.clone(), from.clone());
        let round_trip = self.state.lock().unwrap().round_trip;
        tokio::spawn(async move {
            if !round_trip.is_zero() {
                tokio::time::sleep(round_trip).await;
            }
            let response = match timeout_at(deadline, response).await {
                Ok(Ok(response)) if net.is_connected(&from, &at) => Ok(response),
                Ok(Err(_)) => Err(RequestError::Broken),
                _ => {
                    tokio::time::sleep_until(deadline).await;
                    Err(RequestError::TimedOut)
                }
            };
            let _ = reply.send(response);
        });
    }

    /// Delivers an address claim. As in core, it is dropped if the node is busy.
    fn claim(&self, from: &Addr, at: &Addr) {
        let (body, reply) = (from.to_string().into(), oneshot::channel().0);
        if let Some(endpoint) = self.state.lock().unwrap().nodes.get(at) {
            let _busy = endpoint.questions.try_send(Question { from: ADDRESS_CLAIM, body, reply });
        }
    }

    /// Delivers the requests of the node `id`, which listens at `from`.
    async fn serve(self, from: Addr, id: NodeId, mut calls: mpsc::Receiver<Call>) {
        while let Some(call) = calls.recv().await {
            match call {
                Call::Identify(call) => self.identify(&from, call),
                Call::Ask(call) => self.ask(&from, id, call),
            }
        }
    }
}

/// Replies when the deadline has passed, as if all packets were lost.
fn time_out<T: Send + 'static>(deadline: Instant, reply: oneshot::Sender<Result<T, RequestError>>) {
    tokio::spawn(async move {
        tokio::time::sleep_until(deadline).await;
        let _ = reply.send(Err(RequestError::TimedOut));
    });
}

fn unreachable(at: &Addr) -> RequestError {
    RequestError::Unreachable {
        at: at.clone(),
        kind: ErrorKind::Unreachable,
        reason: "no node at this address".into(),
    }
}

pub(crate) fn addr(port: u16) -> Addr {
    format!("127.0.0.1:{port}").parse().unwrap()
}

/// The settings of a cluster with so many founders, whose ports begin with 1.
pub(crate) fn config(founders: u16) -> RaftConfig {
    let mut config = RaftConfig::new("test", (1..=founders).map(addr));
    config.seed = 7;
    config.writes = Writes::Inline;
    config
}

/// Opens a data directory, which the tasks of a killed node may hold for a while.
pub(crate) async fn open_when_free(path: &Path) -> DataDir {
    let open = || match DataDir::open(path) {
        Err(DataDirError::InUse { .. }) => None,
        opened => Some(opened.unwrap()),
    };
    let wait = Wait::at_most(Duration::from_secs(3600)).every(Duration::from_millis(10));
    wait.until("the directory is free", open).await
}

/// The membership of one node.
pub(crate) struct Node {
    /// Where it listens.
    pub(crate) addr: Addr,
    pub(crate) me: Me,
    pub(crate) raft: Arc<RaftMembership>,
    /// The result of starting the membership.
    pub(crate) started: JoinHandle<Result<(), MembershipError>>,
    /// What the node knows of its connections. It is empty unless a test fills it.
    pub(crate) links: watch::Sender<Links>,
    net: Net,
    served: JoinHandle<()>,
}

impl Node {
    /// Begins to start a node, and does not wait until it has started.
    pub(crate) async fn spawn(net: &Net, port: u16, path: &Path, config: RaftConfig) -> Self {
        let new = |dir| RaftMembership::new(dir, config);
        Self::spawn_with(net, port, path, new).await.unwrap()
    }

    /// Like [`spawn`](Self::spawn), with a membership that `new` makes.
    pub(crate) async fn spawn_with(
        net: &Net,
        port: u16,
        path: &Path,
        new: impl FnOnce(DataDir) -> Result<RaftMembership, NewError>,
    ) -> Result<Self, NewError> {
        let dir = open_when_free(path).await;
        let advertised = net.state.lock().unwrap().advertised.get(&addr(port)).cloned();
        let me = Me {
            id: dir.node_id(),
            boot: Boot(fastrand::u64(1..)),
            incarnation: dir.incarnation(),
            addr: advertised.unwrap_or_else(|| addr(port)),
            tags: OrdMap::new(),
        };
        let raft = Arc::new(new(dir)?);
        let (requests, calls) = Requests::channel(1024);
        let (asked, questions) = mpsc::channel(4096);
        let endpoint = Endpoint { me: me.clone(), questions: asked, view: raft.view() };
        net.state.lock().unwrap().nodes.insert(addr(port), endpoint);
        let served = tokio::spawn(net.clone().serve(addr(port), me.id, calls));
        let links = watch::Sender::new(Links::new());
        let timers = Timers::default();
        let context =
            Context { me: me.clone(), requests, questions, links: links.subscribe(), timers };
        let starting = raft.clone();
        let started = tokio::spawn(async move { starting.start(context).await });
        Ok(Self { addr: addr(port), me, raft, started, links, net: net.clone(), served })
    }

    pub(crate) fn id(&self) -> NodeId {
        self.me.id
    }

    pub(crate) fn view(&self) -> Arc<View> {
        self.raft.view().borrow().clone()
    }

    pub(crate) async fn wait_until_started(&mut self) {
        WAIT.soon("the node starts", &mut self.started).await.unwrap().expect("starts");
    }

    /// Waits until the node's view fulfils a condition, which `what` describes.
    pub(crate) async fn wait_for_view(&self, what: &str, is: impl Fn(&View) -> bool) -> Arc<View> {
        let mut view = self.raft.view();
        let seen = WAIT.try_soon(what, view.wait_for(|view| is(view))).await;
        let seen =
            seen.unwrap_or_else(|late| panic!("{late}: {} has {:#?}", self.addr, self.view()));
        seen.unwrap().clone()
    }

    /// A change that registers a receiver of this node. Each needs its own counter.
    pub(crate) fn receiver(&self, counter: u64) -> Change {
        Change::Receiver {
            namespace: Namespace::new("orders").unwrap(),
            id: ReceiverId { boot: self.me.boot, counter },
            node: self.id(),
        }
    }

    /// Ends the node without leaving the cluster.
    pub(crate) fn kill(self) {
        self.served.abort();
        self.started.abort();
        self.net.state.lock().unwrap().nodes.remove(&self.addr);
    }
}

/// A network, and the data directories of its nodes.
pub(crate) struct Cluster {
    pub(crate) net: Net,
    pub(crate) config: RaftConfig,
    dirs: tempfile::TempDir,
}

impl Cluster {
    pub(crate) fn new(config: RaftConfig) -> Self {
        let _ = tracing_subscriber::fmt()
            .with_env_filter(tracing_subscriber::EnvFilter::from_default_env())
            .with_test_writer()
            .try_init();
        Self { net: Net::default(), config, dirs: tempfile::tempdir().unwrap() }
    }

    /// Begins to start the node at this port, and does not wait until it has started.
    pub(crate) async fn spawn(&self, port: u16) -> Node {
        let mut config = self.config.clone();
        config.seed += u64::from(port);
        Node::spawn(&self.net, port, &self.path(port), config).await
    }

    /// Starts the node at this port.
    pub(crate) async fn start(&self, port: u16) -> Node {
        let mut node = self.spawn(port).await;
        node.wait_until_started().await;
        node
    }

    /// Starts a node that runs Raft without a vote, because only its own settings name it as a founder.
    pub(crate) async fn start_learner(&self, port: u16) -> Node {
        let mut config = self.config.clone();
        config.seed += u64::from(port);
        config.founders.push(addr(port));

        let mut node = Node::spawn(&self.net, port, &self.path(port), config).await;
        node.wait_until_started().await;
        node
    }

    /// Starts all founders, and waits until each has all of them in its view.
    pub(crate) async fn start_founders(&self) -> Vec<Node> {
        let mut nodes = Vec::new();
        for port in 1..=self.config.founders.len() as u16 {
            nodes.push(self.spawn(port).await);
        }
        for node in &mut nodes {
            node.wait_until_started().await;
        }
        let count = nodes.len();
        for node in &nodes {
            node.wait_for_view("all founders", |view| view.nodes.len() == count).await;
        }
        nodes
    }

    /// The data directory of the node at this port.
    pub(crate) fn path(&self, port: u16) -> PathBuf {
        self.dirs.path().join(port.to_string())
    }

    /// Removes the data directory of the node at this port.
    pub(crate) fn wipe(&self, port: u16) {
        std::fs::remove_dir_all(self.path(port)).unwrap();
    }
}

/// Waits until all nodes but `except` agree on a leader other than `except`, and returns its position among the nodes.
pub(crate) async fn leader(nodes: &[Node], except: Option<NodeId>) -> usize {
    let agreed = || {
        let others = nodes.iter().filter(|node| Some(node.id()) != except);
        let leaders: HashSet<_> = others.map(|node| node.view().leader).collect();
        if let [Some(leader)] = leaders.iter().copied().collect::<Vec<_>>()[..]
            && Some(leader) != except
            && let Some(at) = nodes.iter().position(|node| node.id() == leader)
        {
            return Ok(at);
        }
        Err(format!("{leaders:?}"))
    };
    WAIT.every(Duration::from_millis(5))
        .until("all agree on a leader", agreed)
        .await
}

pub(crate) fn receiver_count(view: &View) -> usize {
    view.receivers.len()
}
