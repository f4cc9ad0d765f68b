//! Disaster recovery: rewrites the data directory of a survivor so that it is the only voter of its cluster.
//!
//! A recovery begins a new *epoch*: it raises the upper half of the log index, the term and the view's version, so that
//! all three exceed whatever the lost founders have used. The *group* is the second Raft group, which replicates the
//! queues, and is recovered too.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::SystemTime,
};

use dchan_core::{
    Addr, ClusterId, NodeId, Version,
    internal::{Erased, fs},
};
use openraft::{
    BasicNode, EntryPayload, Membership, storage::RaftLogStorage,
    vote::leader_id_std::CommittedLeaderId,
};

use super::{DataDir, DataDirError, ReplicatedState, Store, files};
use crate::{
    Writes,
    group::{GroupRecovery, SurvivingQueues},
    telemetry::Telemetry,
    types::{Epoch, LogId, SnapshotMeta, StoredMembership, Vote, decode, encode},
};

/// The recovery of a cluster that has lost a majority of its founders for good.
///
/// It makes one stopped founder, the *survivor*, the only founder of the same cluster. The survivor keeps its identity,
/// its queues and all changes of the membership view that reached its disk. Once it is started, running nodes follow
/// it, and add their missing receivers to the view again. Add new founders afterwards.
///
/// The survivor's copy of the replicated queues becomes the only one, with every entry that reached its disk. Other
/// nodes set theirs aside.
///
/// A former founder that meets a node of the recovered cluster gives up its vote and joins. But former founders that
/// meet only each other are still a majority of the old cluster, and run it beside the recovered one. Make sure that
/// they stay down.
///
/// The directory is locked while this value exists. The methods block their thread while they use the disk.
#[derive(Debug)]
pub struct Recovery {
    store: Store,
    /// The state after the survivor's whole log.
    state: ReplicatedState,
    survivor: Survivor,
    /// The epoch that the recovery begins.
    epoch: Epoch,
    /// The recovery of the replicated queues.
    group: GroupRecovery,
}

/// What the data directory of a survivor contains. Among several survivors, recover the one with the highest
/// `last_term`, and among those the one with the highest `last_index`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Survivor {
    /// The id of the node.
    pub node: NodeId,
    /// The address at which the node last ran.
    pub addr: Addr,
    /// The id of the cluster.
    pub cluster: ClusterId,
    /// The founders according to the node's log, sorted by address. A former founder is not among them itself.
    pub founders: Vec<Addr>,
    /// The Raft term of the last log entry.
    pub last_term: u64,
    /// The index of the last log entry.
    pub last_index: u64,
    /// The number of nodes in the membership view.
    pub nodes: usize,
    /// The number of receivers, workers and servers in the membership view.
    pub receivers: usize,
    /// The node's copy of the replicated queues. The copies of other survivors may go further.
    pub queues: SurvivingQueues,
    /// When that copy got its last change, by the wall clock of the node. `None` if it has had none, or is not intact.
    pub queues_changed_at: Option<SystemTime>,
}

/// The reason why a data directory was not recovered.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RecoveryError {
    /// The path is not the data directory of a node.
    #[error("{0} is not the data directory of a node")]
    NotADataDir(PathBuf),
    /// The node has never been a founder, so it has no copy of the cluster's log.
    #[error("{0} has no Raft log: use the data directory of a founder")]
    NoLog(PathBuf),
    /// The directory is in use or damaged, or cannot be read or written. If writing has failed, repeat the recovery.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
}

impl Recovery {
    /// Locks and reads the data directory of a stopped founder. Its log and its vote do not change yet.
    ///
    /// # Errors
    ///
    /// Fails if the directory is in use or damaged, or has no Raft log.
    pub async fn open(path: impl AsRef<Path>) -> Result<Self, RecoveryError> {
        Self::read(path.as_ref(), |path| DataDir::open(path)).await
    }

    /// Returns what the data directory of a stopped founder contains. It writes nothing, so the directory may be
    /// read-only.
    ///
    /// # Errors
    ///
    /// Fails as [`open`](Self::open) does.
    pub async fn inspect(path: impl AsRef<Path>) -> Result<Survivor, RecoveryError> {
        Ok(Self::read(path.as_ref(), DataDir::open_to_read).await?.survivor)
    }

    /// Opens the directory with `open`, replays its log, and chooses the new epoch.
    fn read(
        path: &Path,
        open: fn(&Path) -> Result<DataDir, DataDirError>,
    ) -> Erased<'_, Result<Self, RecoveryError>> {
        Erased::new(async move {
            // Opening a directory without an identity would make it a new node.
            let has_identity = match fs::try_exists(&path.join(files::IDENTITY)) {
                Err(error) if error.kind() == io::ErrorKind::NotADirectory => false,
                found => found.map_err(DataDirError::io(path))?,
            };
            if !has_identity {
                return Err(RecoveryError::NotADataDir(path.into()));
            }

            let store = Store::on_disk(Arc::new(open(path)?), Writes::Inline)?;
            let no_log = || RecoveryError::NoLog(path.into());
            let cluster = store.cluster().id.ok_or_else(no_log)?;
            let addr = store.recorded_addr().ok_or_else(no_log)?;
            let (state, meta) = replay(&store, cluster).await.map_err(DataDirError::io(path))?;
            let last = meta.last_log_id.ok_or_else(no_log)?;

            // The new epoch must exceed every term, index and version that the survivor has seen, and every epoch that
            // it has been told of.
            let node = store.dir().node_id();
            let term = store.vote().map_or(0, |vote| vote.leader_id.term);
            let highest_number = term.max(last.index).max(state.view.version.0);
            let latest_epoch = Epoch::of(highest_number).max(store.recorded_epoch());
            let epoch = latest_epoch.next(node);

            let group = GroupRecovery::open(path).map_err(DataDirError::io(path))?;
            let survivor = Survivor {
                node,
                addr,
                cluster,
                founders: sorted_voter_addrs(&meta.last_membership),
                last_term: last.leader_id.term,
                last_index: last.index,
                nodes: state.view.nodes.len(),
                receivers: state.view.receivers.len(),
                queues: group.found.clone(),
                queues_changed_at: group.changed_at,
            };
            Ok(Self { store, state, survivor, epoch, group })
        })
    }

    /// Returns what the directory contains.
    pub fn survivor(&self) -> &Survivor {
        &self.survivor
    }

    /// Makes the survivor the only founder, and fsyncs that. This cannot be undone.
    ///
    /// # Errors
    ///
    /// Fails if the directory cannot be written. It is safe to repeat the recovery then, and after a crash.
    pub async fn run(mut self) -> Result<(), RecoveryError> {
        let path = self.store.dir().path().to_owned();
        Ok(self.write().await.map_err(DataDirError::io(&path))?)
    }

    /// Replaces the log with a snapshot at the beginning of the new epoch. Every node with an older log gets this
    /// snapshot from the leader, and so loses its old entries.
    fn write(&mut self) -> Erased<'_, io::Result<()>> {
        Erased::new(async move {
            let Survivor { node, addr, founders, .. } = &self.survivor;

            // The replicated queues go first. Their copy does not run until the membership is in the new epoch too, so
            // the recovery can be repeated after a crash in between.
            self.group.run(self.epoch.number(), *node, addr)?;

            let first = self.epoch.first_number();
            let last = LogId { leader_id: CommittedLeaderId { term: first }, index: first };
            let voters = Membership::from(BTreeMap::from([(node.0, BasicNode::new(addr))]));
            let last_membership = StoredMembership::new(Some(last), voters);
            self.state.view.version = Version(first);
            let data = encode(&self.state).map_err(io::Error::other)?;

            // The leader tells the former founders of the recovery if they return.
            self.store.record_voters(founders.clone()).await?;
            // The vote must not be older than the snapshot, whose atomic write is the commit point.
            self.store.save_vote(&Vote::new(first, node.0)).await?;
            let meta = SnapshotMeta { last_log_id: Some(last), last_membership };
            self.store.snapshots().save(meta, data).await?;
            self.store.purge(last).await
        })
    }
}

/// Returns the addresses of the voters, without those that are not valid.
fn sorted_voter_addrs(members: &StoredMembership) -> Vec<Addr> {
    let mut addrs = Vec::new();
    for voter in members.voter_ids() {
        if let Some(node) = members.get_node(&voter)
            && let Ok(addr) = node.addr.parse::<Addr>()
        {
            addrs.push(addr);
        }
    }
    addrs.sort();
    addrs
}

/// Builds the replicated state from the snapshot and the whole log. That includes the entries that this node does not
/// know to be committed, because a lost leader may have acknowledged them.
async fn replay(store: &Store, cluster: ClusterId) -> io::Result<(ReplicatedState, SnapshotMeta)> {
    let (mut state, mut meta) = match store.snapshots().load().await? {
        Some(found) => (decode(&found.snapshot).map_err(io::Error::other)?, found.meta),
        None => {
            let last_membership = StoredMembership::default();
            (ReplicatedState::new(cluster), SnapshotMeta { last_log_id: None, last_membership })
        }
    };

    let contents = store.inner.contents.lock();
    let telemetry = Telemetry::default();
    let next = meta.last_log_id.map_or(0, |last| last.index + 1);
    for entry in contents.log.range(next..).map(|(_, sized)| &sized.entry) {
        meta.last_log_id = Some(entry.log_id);
        match &entry.payload {
            EntryPayload::Blank => {}
            EntryPayload::Normal(command) => state.apply(command, &telemetry),
            EntryPayload::Membership(members) => {
                meta.last_membership = StoredMembership::new(Some(entry.log_id), members.clone());
            }
        }
    }
    Ok((state, meta))
}
