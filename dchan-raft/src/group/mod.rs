//! A second Raft group, which replicates a [`StateMachine`]: the queues of `dchan-jobs`. The first group keeps the
//! cluster's membership, and its voters are the *founders*. The leader of the second group changes its voters until
//! they are on those same nodes.
//!
//! A node's replica of the group takes part in Raft as a *member*. A [`Group`] is a node's handle to
//! the group, and a [`Term`] is the handle through which the leader commits entries. Both only add the type of the
//! state. Everything behind them is compiled once, in this crate.

mod clock;
mod config;
mod disk;
#[cfg(feature = "fuzzing")]
pub(crate) mod fuzzing;
mod latency;
mod member;
mod network;
mod offline;
mod seq_map;
mod state_machine;
mod status;
mod store;
#[cfg(test)]
mod tests;
mod types;

use std::{any::Any, io, marker::PhantomData, sync::Arc, time::Duration};

use bytes::Bytes;
use dchan_core::Node;
use futures::future::BoxFuture;
use tokio::sync::watch;

pub(crate) use self::offline::GroupRecovery;
pub use self::{
    config::GroupConfig,
    disk::home::DIR_NAME,
    offline::{StoppedReplica, SurvivingQueues},
    seq_map::SeqMap,
    state_machine::{Annotate, Blobs, Frozen, StateMachine},
    status::{Deposed, DiskSpeed, FoundError, Replica, ReplicaState, Status},
    store::pinned::PinnedBlobs,
    types::{MAX_ENTRY, MEMBER_TAG},
};
use self::{
    member::{birth, engine::Engine, leadership::Leadership, server, supervisor},
    state_machine::StateType,
};

/// This node's part in the group. Every node with a data directory has one, which is idle until a group needs it.
///
/// Clones refer to the same member. It does not keep the node running, and ends when the node closes.
pub struct Group<S> {
    engine: Arc<Engine>,
    state: PhantomData<fn() -> S>,
}

impl<S> Clone for Group<S> {
    fn clone(&self) -> Self {
        Self { engine: self.engine.clone(), state: PhantomData }
    }
}

impl<S: StateMachine> Group<S> {
    /// Offers the group's services, and opens an existing replica in the background. Call it in the node's runtime.
    /// Problems with the files are reported as [`Status::fault`].
    pub fn start(node: &Node, config: GroupConfig) -> Self {
        let engine = start(node, &config, StateType::of::<S>());
        Self { engine, state: PhantomData }
    }

    /// Makes sure that the cluster has a group, and founds one if it has none. Any founder may call this at any time,
    /// also concurrently with others. It returns within a few seconds, and need not wait for an election.
    pub async fn found(&self) -> Result<(), FoundError> {
        found(&self.engine).await
    }

    /// Returns what this member knows. It changes when the leader, the members or the fault change.
    pub fn status(&self) -> watch::Receiver<Status> {
        self.engine.status.subscribe()
    }

    /// Waits until this member leads, has applied all entries of earlier terms, and may take writes. Each term is
    /// returned at most once. Returns `None` when the node closes.
    pub async fn lead(&self) -> Option<Term<S>> {
        let leadership = self.engine.lead().await?;
        Some(Term { leadership, state: PhantomData })
    }

    /// Reads the state as this member has applied it. `read` runs under the state's lock.
    ///
    /// Outside a term, the state can go back or be empty, because the replica is opened again or replaced.
    pub fn read<R>(&self, read: impl FnOnce(&S) -> R) -> R {
        let shared = self.engine.applied();
        let applied = shared.lock();
        read(applied.state.typed())
    }

    /// Like [`read`](Self::read), but `change` may set this member's [marks](Annotate::Marks). It never gets a
    /// `&mut S`, because only an entry may change what the members must agree on.
    pub fn annotate<R>(&self, change: impl FnOnce(&mut S::Marks<'_>) -> R) -> R
    where
        S: Annotate,
    {
        let shared = self.engine.applied();
        let mut applied = shared.lock();
        let mut marks = applied.state.typed_mut::<S>().marks();
        change(&mut marks)
    }

    /// Reads a blob and verifies its checksum. Returns `None` if it has been released. Blocks.
    ///
    /// After an error, the member does not lead. If the blob is damaged, the member replaces its replica by itself.
    pub fn read_blob(&self, blob: u64) -> io::Result<Option<Bytes>> {
        self.engine.read_blob(blob)
    }

    /// Keeps all present blobs readable. Call it within [`read`](Self::read), so that they match the state.
    pub fn pin_blobs(&self) -> io::Result<PinnedBlobs> {
        self.engine.pin_blobs()
    }

    /// Returns the bytes that this member's disk saves because blobs share payloads.
    pub fn shared_bytes(&self) -> u64 {
        self.engine.shared_bytes()
    }

    /// Returns a blob if it is one of the latest, which are in memory.
    pub fn recent_blob(&self, blob: u64) -> Option<Bytes> {
        self.engine.recent_blob(blob)
    }

    /// Like [`read_blob`](Self::read_blob), on a thread that may block. Reads the first of the blobs, and more of them
    /// while the reads are quick and have returned less than `max_bytes`. A leader hands over if a read hangs.
    pub fn read_blobs(
        &self,
        blobs: Vec<u64>,
        max_bytes: usize,
    ) -> BoxFuture<'static, io::Result<Vec<Option<Bytes>>>> {
        self.engine.read_blobs(blobs, max_bytes)
    }

    /// Returns how fast this member's disk is.
    pub fn disk_speed(&self) -> DiskSpeed {
        self.engine.disk_speed()
    }

    /// Returns the time of the group: a monotonic clock that goes on across leaders and restarts, whatever the wall
    /// clocks of the members say.
    pub fn now(&self) -> Duration {
        Duration::from_micros(self.engine.clock.now())
    }

    /// Moves the time of the group forward, for test clusters. The other members follow the leader.
    pub fn skip(&self, time: Duration) {
        let clock = &self.engine.clock;
        let later = clock.now().saturating_add(time.as_micros() as u64);
        clock.raise(later);
    }

    /// Hands the leadership to another voter if this member leads, and avoids leading again, because the node is about
    /// to shut down. Returns within `within`. A sole voter goes on leading.
    pub async fn step_down(&self, within: Duration) {
        step_down(&self.engine, within).await
    }

    /// Waits until the member's tasks have ended and its files are closed. Call it after the node has closed.
    pub async fn closed(&self) {
        self.engine.closed.cancelled().await
    }
}

/// One term in which this member leads. Clones refer to the same term.
pub struct Term<S> {
    leadership: Arc<Leadership>,
    state: PhantomData<fn() -> S>,
}

impl<S> Clone for Term<S> {
    fn clone(&self) -> Self {
        Self { leadership: self.leadership.clone(), state: PhantomData }
    }
}

impl<S: StateMachine> Term<S> {
    /// Returns the fencing token, which exceeds that of every earlier leader, also across recoveries.
    pub fn fence(&self) -> u64 {
        self.leadership.fence()
    }

    /// Appends an entry, and returns its output once it is committed and applied here. Waits for as long as the term
    /// lasts. The entry takes effect in this term or never. Call it for one entry at a time.
    ///
    /// # Panics
    ///
    /// Panics if the entry is much larger than [`MAX_ENTRY`].
    pub async fn commit(&self, command: Bytes, payloads: Vec<Bytes>) -> Result<S::Output, Deposed> {
        let untyped = commit(&self.leadership, command, payloads).await?;
        let output = untyped.downcast().expect("the output has the type of its group");
        Ok(*output)
    }

    /// Appends an entry of at most [`MAX_ENTRY`] bytes behind any that is on its way, and returns once both are
    /// committed. That needs no write of this member if the other voters are a majority, so it serves a leader whose
    /// disk hangs. The entry may not be applied here yet, and its output is dropped. After an error, it may or may not
    /// take effect.
    pub async fn commit_out_of_turn(&self, command: Bytes) -> Result<(), Deposed> {
        commit_out_of_turn(&self.leadership, command).await
    }

    /// Returns whether a majority has answered so recently that no other leader can have been elected. It is cheap.
    pub fn has_lease(&self) -> bool {
        self.leadership.has_lease()
    }

    /// Returns whether a majority has answered lately, so that commits can be expected to succeed. This outlasts the lease,
    /// and guarantees nothing. It is cheap.
    pub fn has_majority(&self) -> bool {
        self.leadership.has_majority()
    }

    /// Returns the node of the last leader that this member has followed.
    pub fn predecessor(&self) -> Option<dchan_core::NodeId> {
        self.leadership.predecessor
    }

    /// Confirms with a majority that this member still leads, so that a following read sees every entry whose
    /// [`commit`](Self::commit) has returned on any member. It waits for no disk, and fails within about a second
    /// otherwise. The term need not have ended then.
    pub async fn confirm(&self) -> Result<(), Deposed> {
        confirm(&self.leadership).await
    }

    /// Returns why entries must not bring new payloads, if the disks are too full. The text names the nodes. It is
    /// cheap.
    pub fn lack_of_room(&self) -> Option<String> {
        self.leadership.lack_of_space()
    }

    /// Returns how many more bytes a majority of the disks can take before they [lack space](Self::lack_of_room), if
    /// the system tells. It is cheap.
    pub fn spare_space(&self) -> Option<u64> {
        self.leadership.spare_space()
    }

    /// Waits until this member is about to hand the leadership over, and then runs `prepare`. The term lasts until
    /// `prepare` has returned, or for a few seconds.
    pub async fn before_handover(&self, prepare: impl Future<Output = ()>) {
        // The handover waits until this receiver is dropped, so it must live until `prepare` has returned.
        let mut notice = self.leadership.notice.subscribe();
        let is_handing_over = notice.wait_for(|is_given| *is_given).await.is_ok();
        if is_handing_over {
            prepare.await;
        }
    }

    /// Waits until the term has ended for this member, for whatever reason.
    pub async fn ended(&self) {
        self.leadership.ended.cancelled().await
    }
}

// The futures that call openraft are boxed in functions without type parameters. Otherwise each crate that awaits them
// would compile them again.

fn start(node: &Node, config: &GroupConfig, state_type: StateType) -> Arc<Engine> {
    let engine = supervisor::start(node, config, state_type);
    server::serve(&engine);
    engine
}

fn found(engine: &Arc<Engine>) -> BoxFuture<'_, Result<(), FoundError>> {
    Box::pin(birth::found(engine))
}

fn step_down(engine: &Engine, within: Duration) -> BoxFuture<'_, ()> {
    Box::pin(engine.step_down(within))
}

fn commit(
    term: &Leadership,
    command: Bytes,
    payloads: Vec<Bytes>,
) -> BoxFuture<'_, Result<Box<dyn Any + Send>, Deposed>> {
    Box::pin(term.commit(command, payloads))
}

fn commit_out_of_turn(term: &Leadership, command: Bytes) -> BoxFuture<'_, Result<(), Deposed>> {
    Box::pin(term.commit_out_of_turn(command))
}

fn confirm(term: &Leadership) -> BoxFuture<'_, Result<(), Deposed>> {
    Box::pin(term.confirm())
}
