//! What the tasks of a member and its handles share.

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

pub(crate) struct Engine {
    pub(super) node: Node,
    pub(super) timing: Timing,
    pub(super) timers: Timers,
    log: QuietLog,
    pub(super) state_type: StateType,
    pub(crate) clock: Arc<Clock>,
    pub(crate) status: watch::Sender<Status>,
    /// What the supervisor has published last.
    pub(super) report: Mutex<Report>,
    pub(super) running: Mutex<Option<Arc<Running>>>,
    /// The state of the running copy, or of the last one.
    pub(super) applied: Mutex<Arc<Mutex<Applied>>>,
    orders: mpsc::Sender<(Order, Reply)>,
    /// The term that [`lead`](Self::lead) has not returned yet.
    offered: Mutex<Option<Arc<Leadership>>>,
    on_offer: Notify,
    /// Held during an attempt to found the group.
    pub(super) founding: Arc<tokio::sync::Mutex<()>>,
    is_leaving: AtomicBool,
    /// Cancelled when the supervisor has ended.
    pub(crate) closed: CancellationToken,
}

/// What the supervisor is asked to do. It does one thing at a time, and finishes it even if nobody waits any more.
#[derive(Debug)]
pub(crate) enum Order {
    Bind(Bind),
    /// Creates the first copy of a group, if this node's promise is still for that group.
    Begin {
        group: GroupId,
        voters: BTreeMap<MemberId, Host>,
    },
    /// Creates the copy of a first voter, whom another member has addressed.
    Adopt {
        group: GroupId,
        member: MemberId,
    },
    Invite(GroupId),
    Dismiss {
        group: GroupId,
        since: LogId,
    },
    /// Stores that a group exists.
    Learn(GroupId),
}

/// The way to the sender of an order. An error is the reason why it was refused.
pub(crate) type Reply = oneshot::Sender<Result<(), String>>;

impl Engine {
    pub(super) fn new(
        node: &Node,
        timing: Timing,
        state_type: StateType,
    ) -> (Arc<Self>, mpsc::Receiver<(Order, Reply)>) {
        let (orders, received) = mpsc::channel(MAX_ORDERS);
        let report = Report {
            version: state_type.version,
            standing: Standing::Unread,
            copy: CopyState::Unavailable,
            member: 0,
            fault: None,
        };
        let engine = Self {
            node: node.that_lets_stop(),
            timing,
            timers: Timers::default(),
            log: QuietLog::new(),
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

    /// Runs a future that calls openraft.
    pub(super) fn scope<F: Future>(
        &self,
        calls_raft: F,
    ) -> impl Future<Output = F::Output> + use<F> {
        runtime::scope(
            environment::unpredictable(),
            self.timers.clone(),
            self.log.around(calls_raft),
        )
    }

    pub(super) fn running(&self) -> Option<Arc<Running>> {
        self.running.lock().clone()
    }

    pub(crate) fn applied(&self) -> Arc<Mutex<Applied>> {
        self.applied.lock().clone()
    }

    /// Frees the state of a copy that has stopped.
    pub(super) fn forget_state(&self) {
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

    pub(crate) fn read_blobs(
        &self,
        blobs: Vec<u64>,
        max_bytes: usize,
    ) -> BoxFuture<'static, io::Result<Vec<Option<Bytes>>>> {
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
        outcome.await.map_err(|_| stopped())??;
        Ok(self.report())
    }

    pub(super) fn report(&self) -> Report {
        let mut report = self.report.lock().clone();
        if let Standing::Founding { is_blank, voters, .. } = &mut report.standing
            && let Some(running) = self.running()
        {
            *is_blank = running.store.is_blank();
            *voters = running.first_voters.clone();
        }
        report
    }

    pub(super) fn condition(&self, disk: &Disk) -> Condition {
        let version = self.state_type.version;
        let is_leaving = self.is_leaving() || disk.reads.hanging().is_some();
        Condition { version, free: disk.free(), reserve: disk.reserve(), is_leaving }
    }

    pub(super) fn epoch(&self) -> u32 {
        epoch_of(&self.node.view().borrow())
    }

    /// Returns the other nodes whose tags say that they have a copy in the present epoch, with the groups of those.
    pub(super) fn tagged(&self) -> Vec<(NodeId, GroupId)> {
        let view = self.node.view().borrow().clone();
        let tagged = view.nodes.iter().filter_map(|(node, entry)| {
            Some((*node, GroupId::parse(entry.tags.get(MEMBER_TAG)?)?))
        });
        let epoch = epoch_of(&view);
        tagged
            .filter(|(node, group)| *node != self.node.id() && group.epoch == epoch)
            .collect()
    }

    /// Changes the status, and wakes its readers if that has made a difference.
    pub(super) fn update_status(&self, change: impl FnOnce(&mut Status)) {
        self.status.send_if_modified(|status| {
            let before = status.clone();
            change(status);
            *status != before
        });
    }

    pub(super) fn offer(&self, term: Arc<Leadership>) {
        *self.offered.lock() = Some(term);
        self.on_offer.notify_waiters();
    }

    pub(crate) async fn lead(&self) -> Option<Arc<Leadership>> {
        loop {
            let on_offer = self.on_offer.notified();
            if let Some(term) = self.offered.lock().take().filter(|term| !term.has_ended()) {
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
            let is_succeeded = |status: &Status| {
                status.leader.is_some_and(|leader| leader != self.node.id())
                    || status.fault.is_some()
            };
            let _sender_lives = self.status.subscribe().wait_for(is_succeeded).await.is_ok();
        };
        let _is_late = timeout(within, self.closed.run_until_cancelled(handing_over)).await;
    }
}

fn empty_state(state_type: StateType) -> Arc<Mutex<Applied>> {
    Arc::new(Mutex::new(Applied::new(Header::default(), (state_type.new)())))
}
