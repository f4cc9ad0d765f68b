//! The state that the tasks of a member and its handles share, and the orders with which they ask the supervisor to
//! act.
//!
//! The *supervisor* is the task that creates, opens and removes this node's replica of the group. The
//! *birth* of a group is its founding, and its *first voters* are the founders of that moment. The *epoch* is a number
//! in the cluster's view, which each `dchan recover` raises.

use std::{
    collections::BTreeMap,
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use dchan_core::{Node, NodeId, Timers, internal::environment};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, mpsc, oneshot, watch},
    time::timeout,
};
use tokio_util::sync::CancellationToken;

use super::{leadership::Leadership, running::Running};
use crate::{
    group::{
        DiskSpeed,
        clock::Clock,
        config::Timing,
        disk::{Disk, checkpoint::Header},
        network::messages::{Bind, Condition, CopyState, Report, Standing},
        state_machine::StateType,
        status::Status,
        store::{applied::Applied, pinned::PinnedBlobs},
        types::{GroupId, Host, LogId, MEMBER_TAG, MemberId, epoch_of},
    },
    types::{QuietLog, runtime},
};

/// The number of orders that can wait for the supervisor.
const MAX_ORDERS: usize = 16;

/// The shared state of one node's member. It outlasts the replicas that the supervisor opens and closes.
pub(crate) struct Engine {
    pub(super) node: Node,
    pub(super) timing: Timing,
    pub(super) timers: Timers,
    quiet_log: QuietLog,
    pub(super) state_type: StateType,
    pub(crate) clock: Arc<Clock>,
    pub(crate) status: watch::Sender<Status>,
    /// What the supervisor has published last.
    pub(super) report: Mutex<Report>,
    /// The replica, while it runs. Only the supervisor sets this.
    pub(super) running: Mutex<Option<Arc<Running>>>,
    /// The state of the running replica, or of the last one.
    pub(super) applied: Mutex<Arc<Mutex<Applied>>>,
    orders: mpsc::Sender<(Order, Reply)>,
    /// The term that [`lead`](Self::lead) has not returned yet.
    offered: Mutex<Option<Arc<Leadership>>>,
    on_offer: Notify,
    /// Held during an attempt to found the group.
    pub(super) founding: Arc<tokio::sync::Mutex<()>>,
    /// Set when the node is about to shut down, and should not lead any more.
    is_leaving: AtomicBool,
    /// Cancelled when the supervisor has ended.
    pub(crate) closed: CancellationToken,
}

/// What the supervisor is asked to do. It does one thing at a time, and finishes it even if nobody waits any more.
#[derive(Debug)]
pub(crate) enum Order {
    /// Stores the promise to take part in no birth with a lower ballot.
    Bind(Bind),
    /// Creates the first replica of a group, if this node's promise is still for that group.
    Begin { group: GroupId, voters: BTreeMap<MemberId, Host> },
    /// Creates the replica of a first voter, whom another member has addressed.
    Adopt { group: GroupId, member: MemberId },
    /// Creates an empty replica for the leader to fill, in place of a replica that cannot be used.
    Invite(GroupId),
    /// Gives up the replica, because the committed configuration in the entry `since` does not need it.
    Dismiss { group: GroupId, since: LogId },
    /// Stores that a group exists.
    Learn(GroupId),
}

impl Order {
    /// Returns the group that the order is about.
    pub(super) fn group(&self) -> GroupId {
        match self {
            Self::Bind(Bind { group, .. })
            | Self::Begin { group, .. }
            | Self::Adopt { group, .. }
            | Self::Invite(group)
            | Self::Dismiss { group, .. }
            | Self::Learn(group) => *group,
        }
    }
}

/// Takes the outcome of an order back to its sender. An error is the reason why the order was not carried out.
pub(crate) type Reply = oneshot::Sender<Result<(), String>>;

impl Engine {
    /// Returns the engine, and the receiver of its orders for the supervisor.
    pub(super) fn new(
        node: &Node,
        timing: Timing,
        state_type: StateType,
    ) -> (Arc<Self>, mpsc::Receiver<(Order, Reply)>) {
        let (orders, received) = mpsc::channel(MAX_ORDERS);
        // This stands in until the supervisor publishes its first report. The id 0 is that of no member.
        let report = Report {
            standing: Standing::Unread,
            copy: CopyState::Unavailable,
            member: 0,
            fault: None,
        };
        let engine = Self {
            node: node.that_lets_stop(),
            timing,
            timers: Timers::default(),
            quiet_log: QuietLog::new(),
            state_type,
            clock: Arc::new(Clock::new()),
            status: watch::Sender::new(Status::default()),
            report: Mutex::new(report),
            running: Mutex::new(None),
            applied: Mutex::new(empty_state(state_type)),
            orders,
            offered: Mutex::new(None),
            on_offer: Notify::new(),
            founding: Arc::default(),
            is_leaving: AtomicBool::new(false),
            closed: CancellationToken::new(),
        };
        (Arc::new(engine), received)
    }

    /// Runs a future that calls openraft, with the seed, the timers and the log filter that openraft needs.
    pub(super) fn scope<F: Future>(
        &self,
        calls_raft: F,
    ) -> impl Future<Output = F::Output> + use<F> {
        let seed = environment::unpredictable();
        runtime::scope(seed, self.timers.clone(), self.quiet_log.around(calls_raft))
    }

    pub(super) fn running(&self) -> Option<Arc<Running>> {
        self.running.lock().clone()
    }

    pub(crate) fn applied(&self) -> Arc<Mutex<Applied>> {
        self.applied.lock().clone()
    }

    /// Frees the state of a replica that has stopped.
    pub(super) fn forget_state(&self) {
        // The old state may be large, so it is dropped only after the lock is released.
        let _previous = std::mem::replace(&mut *self.applied.lock(), empty_state(self.state_type));
    }

    pub(crate) fn read_blob(&self, blob: u64) -> io::Result<Option<Bytes>> {
        self.running().ok_or_else(Disk::stopped_error)?.store.read_blob(blob)
    }

    pub(crate) fn pin_blobs(&self) -> io::Result<PinnedBlobs> {
        PinnedBlobs::new(&self.running().ok_or_else(Disk::stopped_error)?.store)
    }

    pub(crate) fn recent_blob(&self, blob: u64) -> Option<Bytes> {
        self.running.lock().as_ref()?.store.recent.lock().get(blob)
    }

    pub(crate) fn shared_bytes(&self) -> u64 {
        let store = self.running.lock().as_ref().map(|running| running.store.clone());
        store.map_or(0, |store| store.shared_bytes())
    }

    pub(crate) fn read_blobs(
        &self,
        blobs: Vec<u64>,
        max_bytes: usize,
    ) -> BoxFuture<'static, io::Result<Vec<Option<Bytes>>>> {
        // The blocking task starts here, and not when the returned future is first polled.
        let reading = self.running().map(|running| {
            let store = running.store.clone();
            running.store.disk.run_reads(move || store.read_blobs(&blobs, max_bytes))
        });
        Box::pin(async move { reading.ok_or_else(Disk::stopped_error)?.await })
    }

    pub(crate) fn disk_speed(&self) -> DiskSpeed {
        let Some(running) = self.running() else {
            return DiskSpeed::default();
        };
        let disk = &running.store.disk;
        DiskSpeed { writes: disk.writes.histogram(), slowness: disk.slowness() }
    }

    /// Waits until the supervisor has carried out an order, and returns the report afterwards.
    pub(super) async fn order(&self, order: Order) -> Result<Report, String> {
        let (reply, outcome) = oneshot::channel();
        let stopped = || "the node has stopped".to_owned();
        self.orders.send((order, reply)).await.map_err(|_| stopped())?;

        outcome.await.unwrap_or_else(|_| Err(stopped()))?;
        Ok(self.report())
    }

    /// Returns what this node knows of the group, and has of it.
    pub(super) fn report(&self) -> Report {
        let mut report = self.report.lock().clone();

        // A replica gets its first entries without the supervisor, so these two fields come from the replica itself.
        if let Standing::Founding { is_blank, voters, .. } = &mut report.standing
            && let Some(running) = self.running()
        {
            *is_blank = running.store.is_blank();
            *voters = running.first_voters.clone();
        }
        report
    }

    /// Returns what this member tells its leader with each answer. `is_leaving` asks the leader not to hand over to
    /// this member.
    pub(super) fn condition(&self, disk: &Disk) -> Condition {
        // A member whose reads hang is as unfit to lead as one that is about to shut down.
        let is_leaving = self.is_leaving() || disk.reads.hanging().is_some();
        Condition { free: disk.free(), reserve: disk.reserve(), is_leaving }
    }

    pub(super) fn epoch(&self) -> u32 {
        epoch_of(&self.node.view().borrow())
    }

    /// Returns the other nodes whose tags say that they have a replica in the present epoch, each with its replica's group.
    pub(super) fn tagged_nodes(&self) -> Vec<(NodeId, GroupId)> {
        let view = self.node.view().borrow().clone();
        let epoch = epoch_of(&view);

        let mut tagged = Vec::new();
        for (node, entry) in view.nodes.iter() {
            let Some(group) = entry.tags.get(MEMBER_TAG).and_then(|tag| GroupId::parse(tag)) else {
                continue;
            };
            if *node != self.node.id() && group.epoch == epoch {
                tagged.push((*node, group));
            }
        }
        tagged
    }

    /// Changes the status, and wakes its readers if that has made a difference.
    pub(super) fn update_status(&self, change: impl FnOnce(&mut Status)) {
        self.status.send_if_modified(|status| {
            let before = status.clone();
            change(status);
            *status != before
        });
    }

    /// Passes a term that is open for writes to the user's next call of [`lead`](Self::lead).
    pub(super) fn offer(&self, term: Arc<Leadership>) {
        *self.offered.lock() = Some(term);
        self.on_offer.notify_waiters();
    }

    /// Waits for an offered term that has not ended. Returns `None` when the node closes.
    pub(crate) async fn lead(&self) -> Option<Arc<Leadership>> {
        loop {
            // This future exists before the check, so that it misses no offer that comes in between.
            let on_offer = self.on_offer.notified();
            let offered = self.offered.lock().take();
            if let Some(term) = offered
                && !term.has_ended()
            {
                return Some(term);
            }

            tokio::select! {
                biased;
                () = self.node.closing() => return None,
                () = on_offer => {}
            }
        }
    }

    pub(super) fn is_leaving(&self) -> bool {
        self.is_leaving.load(Relaxed)
    }

    /// Stops standing for election. If this member leads, hands over and waits up to `within` for the next leader.
    pub(crate) async fn step_down(&self, within: Duration) {
        self.is_leaving.store(true, Relaxed);
        let Some(running) = self.running() else {
            return;
        };
        running.allow_elections(false);
        let Some(term) = running.term.lock().clone() else {
            return;
        };

        let handing_over = async {
            let Some(successor) = term.successor(|_| true) else {
                return;
            };
            term.hand_over(successor).await;

            // A member with a fault does not hear of the next leader, so a fault ends the wait too.
            let is_done = |status: &Status| {
                let has_other_leader = status.leader.is_some_and(|leader| leader != self.node.id());
                has_other_leader || status.fault.is_some()
            };
            // The wait cannot fail, because `self` has the sender.
            let _sender_lives = self.status.subscribe().wait_for(is_done).await.is_ok();
        };
        // The node goes on with its shutdown whether or not the handover was in time.
        let _is_late = timeout(within, self.closed.run_until_cancelled(handing_over)).await;
    }
}

fn empty_state(state_type: StateType) -> Arc<Mutex<Applied>> {
    Arc::new(Mutex::new(Applied::new(Header::default(), (state_type.new)())))
}
