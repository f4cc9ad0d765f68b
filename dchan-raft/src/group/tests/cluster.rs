//! Members on numbered machines, a membership that the test controls, and a model of what has been committed.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use dchan_core::{
    Addr, Change, ClusterId, Context, Founder, Incarnation, Membership, MembershipError,
    MemoryNetwork, Node, NodeEntry, NodeId, NodeOptions, Version, View,
};
use dchan_test_support::Wait;
use parking_lot::Mutex;
use tokio::{
    sync::{RwLock, watch},
    time::{Instant, sleep, timeout},
};

use super::{
    machine::{Machine, Process},
    toy::{Command, Toy, payload},
};
use crate::group::{FoundError, Group, GroupConfig, ReplicaState, Status, Term};

pub(super) const WAIT: Wait = Wait::at_most(secs(60)).every(Duration::from_millis(20));
pub(super) const DIR: &str = "/replicated";
pub(super) const SEGMENT: u64 = 4 << 10;

pub(super) const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

pub(super) fn addr(number: u64) -> Addr {
    format!("n{number}:1").parse().unwrap()
}

pub(super) struct Cluster {
    pub(super) network: MemoryNetwork,
    pub(super) list: Arc<List>,
    pub(super) machines: BTreeMap<u64, Machine>,
    pub(super) members: BTreeMap<u64, Member>,
    pub(super) segment: u64,
    /// The machines that rely on the long lease, because they have other times than the default ones.
    pub(super) with_long_lease: BTreeSet<u64>,
    /// The length of the payload of each key that is committed and not removed.
    pub(super) model: BTreeMap<u32, usize>,
    pub(super) added: u64,
    starts: u64,
}

pub(super) struct Member {
    pub(super) process: Arc<Process>,
    pub(super) node: Node,
    pub(super) group: Group<Toy>,
    /// The last term that `lead` has returned.
    pub(super) term: Arc<Mutex<Option<Term<Toy>>>>,
}

/// The view and the founders, which all nodes share. A killed node stays in the view.
#[derive(Debug)]
pub(super) struct List {
    pub(super) view: watch::Sender<Arc<View>>,
    founders: Mutex<Vec<u64>>,
    /// A writer holds up all who ask for the founders, as each round of a leader does.
    pub(super) gate: RwLock<()>,
}

impl Cluster {
    /// Returns a cluster of nine machines that run nothing, of which the first `founders` are the founders.
    pub(super) fn new(founders: u64, seed: u64) -> Self {
        fastrand::seed(seed);
        let _ = tracing_subscriber::fmt()
            .with_env_filter(tracing_subscriber::EnvFilter::from_default_env())
            .with_test_writer()
            .try_init();
        Self {
            network: MemoryNetwork::new(seed),
            list: List::new(founders),
            machines: (1..=9).map(|number| (number, Machine::new())).collect(),
            members: BTreeMap::new(),
            segment: SEGMENT,
            with_long_lease: BTreeSet::new(),
            model: BTreeMap::new(),
            added: 0,
            starts: 0,
        }
    }

    /// Starts founders, and commits ten keys.
    pub(super) async fn running(founders: u64) -> Self {
        let mut cluster = Self::new(founders, 1);
        cluster.start_all(1..=founders).await;
        cluster.add(0..10, 100).await;
        cluster.check().await;
        cluster
    }

    pub(super) async fn start_all(&mut self, numbers: impl IntoIterator<Item = u64>) {
        for number in numbers {
            self.start(number).await;
        }
    }

    pub(super) async fn start(&mut self, number: u64) {
        let (process, node) = self.start_node(number, true).await;
        let mut config = GroupConfig { segment: self.segment, ..GroupConfig::new(DIR.into()) };
        if self.with_long_lease.contains(&number) {
            // Only the default times have the short lease.
            config.times.election_min += Duration::from_millis(1);
        }

        let (group, term) =
            (process.enter(|| Group::start(&node, config)), Arc::new(Mutex::new(None)));
        let member =
            Member { process: process.clone(), node, group: group.clone(), term: term.clone() };
        tokio::spawn(process.run(async move {
            while let Some(next) = group.lead().await {
                *term.lock() = Some(next);
            }
        }));
        assert!(self.members.insert(number, member).is_none());
    }

    /// Starts a node without a member.
    pub(super) async fn start_node(&mut self, number: u64, has_dir: bool) -> (Arc<Process>, Node) {
        self.starts += 1;
        let process = self.machines[&number].process();
        let mut options = NodeOptions::new(addr(number));
        (options.id, options.incarnation) = (NodeId(number), Incarnation(self.starts));
        options.config.seed = fastrand::u64(..);
        options.config.limits.message = 16 << 10;
        options
            .tags
            .extend(has_dir.then(|| ("dchan.queues".to_owned(), "1".to_owned())));
        let start = Node::start(options, self.network.transport(&addr(number)), self.list.clone());
        (process.clone(), process.run(start).await.unwrap())
    }

    /// Ends a process at once. What it has written stays in the cache of its machine.
    pub(super) async fn kill(&mut self, number: u64) {
        let member = self.members.remove(&number).unwrap();
        self.machines[&number].process();
        member.node.abort();
        WAIT.soon("the member ends", member.group.closed()).await;
        sleep(Duration::from_millis(5)).await;
    }

    pub(super) async fn lose_power(&mut self, number: u64) {
        self.machines[&number].state().lose_power();
        self.kill(number).await;
    }

    /// Restarts a member with an empty disk.
    pub(super) async fn wipe(&mut self, number: u64) {
        self.kill(number).await;
        self.machines[&number].set_files(BTreeMap::new());
        self.start(number).await;
    }

    /// Restarts the members whose power has failed.
    pub(super) async fn revive(&mut self) {
        let dead = self.members.iter().filter(|(_, member)| member.process.is_dead());
        for number in dead.map(|(number, _)| *number).collect::<Vec<_>>() {
            self.kill(number).await;
            self.start(number).await;
        }
    }

    pub(super) fn set_founders(&self, founders: &[u64]) {
        *self.list.founders.lock() = founders.to_vec();
        self.list.change(&[]);
    }

    pub(super) fn isolate(&self, number: u64) {
        let others = self.machines.keys().filter(|other| **other != number);
        others.for_each(|other| self.network.partition(&addr(number), &addr(*other)));
    }

    pub(super) async fn found(&self, number: u64) -> Result<(), FoundError> {
        let member = &self.members[&number];
        member.process.clone().run(member.group.found()).await
    }

    pub(super) fn status(&self, number: u64) -> Status {
        self.members[&number].group.status().borrow().clone()
    }

    /// Waits until a member has a fault that contains `text`.
    pub(super) async fn fault(&self, number: u64, text: &str) {
        let has_it = || match self.status(number).fault {
            Some(fault) if fault.contains(text) => Ok(()),
            other => Err(format!("{other:?}")),
        };
        WAIT.until(text, has_it).await;
    }

    /// Returns the member that has a lease. There is never more than one.
    pub(super) fn leading(&self) -> Option<(u64, Term<Toy>)> {
        let terms = self
            .members
            .iter()
            .filter_map(|(number, member)| Some((*number, member.term.lock().clone()?)));
        let mut leading = terms.filter(|(_, term)| term.has_lease());
        let first = leading.next();
        assert!(leading.next().is_none(), "two members have a lease");
        first
    }

    pub(super) async fn leader(&self) -> (u64, Term<Toy>) {
        WAIT.until("a member leads", || self.leading()).await
    }

    /// Returns the running members that do not lead.
    pub(super) async fn followers(&self) -> Vec<u64> {
        let (leader, _) = self.leader().await;
        self.members.keys().copied().filter(|number| *number != leader).collect()
    }

    /// Asserts that nobody leads for some time.
    pub(super) async fn assert_no_leader(&self) {
        sleep(secs(1)).await;
        let leads = Wait::at_most(secs(15)).every(Duration::from_millis(100));
        assert!(leads.try_until("a leader", || self.leading()).await.is_err(), "a member leads");
    }

    /// Commits keys with payloads of `len` bytes, each in an entry.
    pub(super) async fn add(&mut self, keys: Range<u32>, len: usize) {
        for key in keys {
            self.commit(Command { add: vec![key], remove: vec![] }, len).await;
        }
    }

    pub(super) async fn remove(&mut self, keys: impl IntoIterator<Item = u32>) {
        self.commit(Command { add: vec![], remove: keys.into_iter().collect() }, 0)
            .await;
    }

    /// Commits a command, with all repetitions, restarts and the birth that this takes. Returns the entry's time.
    pub(super) async fn commit(&mut self, command: Command, len: usize) -> Duration {
        let deadline = Instant::now() + secs(60);
        let time = loop {
            self.revive().await;
            if let Some(time) = self.try_commit(&command, len).await {
                break time;
            }
            assert!(Instant::now() < deadline, "nothing is committed: {}", self.describe());
            let first = self
                .list
                .founders
                .lock()
                .iter()
                .copied()
                .find(|it| self.members.contains_key(it));
            if let Some(first) = first
                && let Err(FoundError::Unable(reason)) = self.found(first).await
            {
                panic!("{reason}");
            }
            sleep(Duration::from_millis(20)).await;
        };
        self.added +=
            command.add.iter().filter(|key| self.model.insert(**key, len).is_none()).count() as u64;
        self.model.retain(|key, _| !command.remove.contains(key));
        time
    }

    /// Makes one attempt, and leaves the model as it is.
    pub(super) async fn try_commit(&self, command: &Command, len: usize) -> Option<Duration> {
        let (leader, term) = self.leading()?;
        let payloads = command.add.iter().map(|key| payload(*key, len)).collect();
        let commit = self.members[&leader]
            .process
            .clone()
            .run(term.commit(command.encode(), payloads));
        timeout(secs(2), commit).await.ok()?.ok()
    }

    /// Waits until the founders are the only members, and each of them has exactly what was committed.
    pub(super) async fn check(&mut self) {
        let deadline = Instant::now() + secs(60);
        while let Err(lack) = self.compare() {
            assert!(Instant::now() < deadline, "{lack}: {}", self.describe());
            self.revive().await;
            sleep(Duration::from_millis(50)).await;
        }
    }

    fn compare(&self) -> Result<(), String> {
        let founders: BTreeSet<_> = self.list.founders.lock().iter().copied().collect();
        let replicas = self.status(self.leading().ok_or("nobody leads")?.0).copies;
        let ready = replicas.iter().filter(|replica| {
            replica.is_founder && replica.votes && replica.state == ReplicaState::InStep
        });
        if replicas.len() != founders.len()
            || ready.map(|replica| replica.node.0).collect::<BTreeSet<_>>() != founders
        {
            return Err("the voters are not the founders".into());
        }
        founders.iter().try_for_each(|founder| self.compare_member(*founder))
    }

    /// Compares a member with the model. A blob that can be read must never differ.
    pub(super) fn compare_member(&self, number: u64) -> Result<(), String> {
        let Member { process, group, .. } = &self.members[&number];
        let toy = group.read(Toy::clone);
        if toy.added != self.added || !toy.blobs.keys().eq(self.model.keys()) {
            return Err(format!(
                "{number} has added {} keys of {}, and has {} of {}",
                toy.added,
                self.added,
                toy.blobs.len(),
                self.model.len()
            ));
        }
        toy.blobs.iter().try_for_each(|(key, blob)| {
            let bytes = process
                .enter(|| group.read_blob(*blob))
                .map_err(|error| format!("{number}: {error}"))?;
            assert!(bytes == Some(payload(*key, self.model[key])), "the key {key} of {number}");
            Ok(())
        })
    }

    /// Asserts that no replica was set aside.
    pub(super) fn assert_none_set_aside(&self) {
        for (number, machine) in &self.machines {
            for name in ["damaged-1", "diverged-1", "foreign-1"] {
                assert!(!machine.has(&format!("{DIR}/{name}")), "{number} has {name}");
            }
        }
    }

    fn describe(&self) -> String {
        self.members
            .keys()
            .map(|number| format!("\n{number}: {:?}", self.status(*number)))
            .collect()
    }
}

impl List {
    pub(super) fn new(founders: u64) -> Arc<Self> {
        let view = watch::Sender::new(Arc::new(View::of_cluster(ClusterId(1))));
        Arc::new(Self {
            view,
            founders: Mutex::new((1..=founders).collect()),
            gate: RwLock::default(),
        })
    }

    pub(super) fn change(&self, changes: &[Change]) -> Version {
        self.view.send_modify(|view| Arc::make_mut(view).apply(changes));
        self.view.borrow().version
    }

    pub(super) fn remove(&self, number: u64) {
        self.change(&[Change::NodeGone { id: NodeId(number), incarnation: Incarnation(u64::MAX) }]);
    }

    pub(super) fn set_epoch(&self, epoch: u32) {
        self.view
            .send_modify(|view| Arc::make_mut(view).version = Version(u64::from(epoch) << 32));
    }
}

#[async_trait]
impl Membership for List {
    async fn start(&self, context: Context) -> Result<(), MembershipError> {
        let me = context.me;
        let entry =
            NodeEntry { addr: me.addr, boot: me.boot, incarnation: me.incarnation, tags: me.tags };
        self.change(&[Change::Node { id: me.id, entry }]);
        Ok(())
    }

    async fn apply(&self, changes: Vec<Change>) -> Result<Version, MembershipError> {
        Ok(self.change(&changes))
    }

    fn view(&self) -> watch::Receiver<Arc<View>> {
        self.view.subscribe()
    }

    async fn founders(&self) -> Result<Vec<Founder>, MembershipError> {
        let _open = self.gate.read().await;
        let view = self.view.borrow().clone();
        let of = |number: &u64| {
            Founder::new(
                NodeId(*number),
                addr(*number),
                false,
                view.nodes.contains_key(&NodeId(*number)),
            )
        };
        Ok(self.founders.lock().iter().map(of).collect())
    }

    async fn leave(&self, _: Duration) -> Result<(), MembershipError> {
        Ok(())
    }
}
