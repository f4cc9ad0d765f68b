//! Sends the answers of one server to their callers (rule `call-answers`).

use std::{sync::Arc, time::Duration};

use futures::FutureExt;
use parking_lot::Mutex;
use serde::Serialize;
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::warn;

use super::{
    Calls,
    answer::{Answer, AnswerValue},
    answer_lanes::{AnswerLane, LaneLease},
    calls::Wait,
    envelope::{Response, Status, size_limit_of},
    error::reason_of,
};
use crate::{
    Boot, Namespace, NodeId, ReceiverId,
    base::Erased,
    inbox::{Core, Inbox},
    lane::EncodeFault,
    router::{Outgoing, Router, Unassigned},
    wire::Flags,
};

/// The largest answer that may use the common lane while its own is being opened. Larger ones could hold up others.
const MAX_BYTES_IN_COMMON_LANE: u64 = 1024;

/// The shortest time between two warnings about the answers of one server.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// A call that waits for its answer.
#[derive(Clone, Copy)]
pub(super) struct Caller {
    pub(super) node: NodeId,
    pub(super) process: Boot,
    /// The number of the call in that process.
    pub(super) id: u64,
    /// How long its answer may wait for room.
    pub(super) wait: Wait,
}

/// Is told the size of an answer in bytes when that begins to wait.
type OnWaiting<'a> = &'a mut (dyn FnMut(u64) + Send);

/// Sends the answers of one server.
pub(super) struct Answerer {
    pub(super) calls: Arc<Calls>,
    lane: AnswerLane,
    /// `None` for a node service, which uses the common lane.
    _lease: Option<LaneLease>,
    /// The channel of the requests.
    channel: Namespace,
    last_warning: Mutex<Option<Instant>>,
}

impl Answerer {
    /// Creates the answerer of a server, whose requests arrive on `channel`.
    pub(super) fn new(calls: Arc<Calls>, server: ReceiverId, channel: &Namespace) -> Self {
        let is_node_service = channel.is_unlisted();
        let lease = if is_node_service {
            None
        } else {
            Some(calls.lanes.lease())
        };
        let lane = match &lease {
            Some(lease) => lease.lane,
            None => AnswerLane::common(size_limit_of(server)),
        };
        Self {
            calls,
            lane,
            _lease: lease,
            channel: channel.clone(),
            last_warning: Mutex::default(),
        }
    }

    /// Returns the router of this server's lane to a calling process, which begins to open that lane. `None` if this node
    /// is stopping.
    pub(super) fn router_to(&self, node: NodeId, process: Boot) -> Option<Arc<Router>> {
        self.calls.router_to(node, process, self.lane)
    }

    /// Opens this server's lane to each process as soon as that has opened its lane of requests to the worker `server`. Goes
    /// on until the result is dropped.
    pub(super) fn open_lanes_early(self: &Arc<Self>, server: ReceiverId) -> DropGuard {
        let closing = CancellationToken::new();
        let shared = &self.calls.peers.shared;
        if let Some(inbox) = shared.inbox(&server) {
            let opening = closing.clone().run_until_cancelled_owned(self.clone().open_lanes(inbox));
            shared.spawn_until_stopped(opening.map(drop));
        }
        closing.drop_guard()
    }

    async fn open_lanes(self: Arc<Self>, requests: Arc<Inbox>) {
        loop {
            for node in requests.read(Core::remote_senders) {
                if let Some(process) = self.calls.peers.process_of(node) {
                    self.router_to(node, process);
                }
            }
            requests.lane_opened.notified().await;
        }
    }

    /// Sends the answer to a call or, if that cannot be encoded, an error. Calls `on_waiting` once before it waits for
    /// room. Gives up when the call is cancelled or its deadline has passed, or when the caller counts as gone.
    pub(super) async fn answer<T: Serialize + Send + 'static>(
        &self,
        caller: Caller,
        status: Status,
        body: Option<T>,
        on_waiting: OnWaiting<'_>,
    ) {
        // A caller in this process gets the value itself, without encoding.
        if caller.process == self.calls.peers.shared.me.boot {
            let value = body.map(|value| Box::new(value) as Box<dyn AnswerValue>);
            self.calls.on_response(caller.node, caller.id, Answer::Local(status, value));
            return;
        }

        let Some(router) = self.router_to(caller.node, caller.process) else {
            return;
        };
        let response = Response { id: caller.id, status, body };
        let mut message = Outgoing::new(response, Flags::default(), None);

        let assigned = router.assign(&mut message);
        if matches!(assigned, Err(Unassigned::Full | Unassigned::Faulty)) {
            self.answer_later(caller, &router, Box::new(message), on_waiting).await;
        }
    }

    /// Like [`answer`](Self::answer), for a failure, which may have a `reason`. This is not compiled for each server.
    pub(super) fn answer_failure<'a>(
        &'a self,
        caller: Caller,
        status: Status,
        reason: Option<String>,
        on_waiting: OnWaiting<'a>,
    ) -> Erased<'a, ()> {
        Erased::new(self.answer(caller, status, reason, on_waiting))
    }

    /// Sends an answer that `router` has refused, or else the reason, unless the call is cancelled first.
    ///
    /// The future is boxed, because few answers get here, and it would enlarge that of every call being handled.
    fn answer_later<'a>(
        &'a self,
        caller: Caller,
        router: &'a Arc<Router>,
        mut message: Box<Outgoing>,
        on_waiting: OnWaiting<'a>,
    ) -> Erased<'a, ()> {
        Erased::new(async move {
            let Some(mut running) = self.calls.running.begin((caller.node, caller.id), None) else {
                return;
            };

            // An answer that cannot be sent is dropped, and only the error waits.
            let bytes = router.measure(&mut message).unwrap_or(0);
            let is_small = message.fault.is_none() && bytes <= MAX_BYTES_IN_COMMON_LANE;
            if is_small && router.is_opening() && self.try_common_lane(caller, &mut message) {
                return;
            }
            on_waiting(bytes);

            tokio::select! {
                biased;
                _ = &mut running.cancelled => {}
                () = self.send_or_report(caller, router, message) => {}
            }
        })
    }

    /// Puts an answer into the common lane if that has room, which saves the round trip that opens the server's own
    /// lane. Returns whether it has. The attempt opens the common lane, for the first answers of other servers.
    fn try_common_lane(&self, caller: Caller, message: &mut Outgoing) -> bool {
        let common = AnswerLane::common(self.lane.limit);
        let router = self.calls.router_to(caller.node, caller.process, common);
        router.is_some_and(|router| router.assign(message).is_ok())
    }

    /// Waits for room and sends an answer. If it has a fault, or turns out to have one, sends an error instead.
    async fn send_or_report(
        &self,
        caller: Caller,
        router: &Arc<Router>,
        mut message: Box<Outgoing>,
    ) {
        let Caller { node, process, id, wait } = caller;
        if message.fault.is_none() {
            // An error without a fault means that the caller no longer waits, or that this node is stopping.
            let _gone = self.calls.tell_in_line(router, &mut message, node, process, wait).await;
        }
        let Some(fault) = message.fault.take() else {
            return;
        };
        drop(message);

        let status = self.on_fault(node, &fault);
        let response = Response::<()> { id, status, body: None };
        let _gone = self.calls.tell(node, process, self.lane, response, wait).await;
    }

    /// Logs why an answer or an item cannot be sent, and returns the status that tells its caller.
    pub(super) fn on_fault(&self, caller: NodeId, fault: &EncodeFault) -> Status {
        if self.may_warn() {
            let reason = reason_of(fault);
            warn!(namespace = %self.channel, peer = %caller, reason, "an answer cannot be sent, so its call fails");
        }

        match *fault {
            EncodeFault::TooLarge { len, max } => Status::TooLarge { len, max },
            EncodeFault::Encode(_) => Status::Unencodable,
        }
    }

    /// Logs that the application has more items for a stream that its caller takes for whole.
    pub(super) fn warn_of_late_item(&self, caller: NodeId) {
        if self.may_warn() {
            warn!(namespace = %self.channel, peer = %caller, "an item is refused, because the handler of its stream has returned: the handler must wait for the tasks that have its `Items`");
        }
    }

    /// Allows one warning in each [interval](WARNING_INTERVAL).
    fn may_warn(&self) -> bool {
        let mut last_warning = self.last_warning.lock();
        let is_due = last_warning.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL);
        if is_due {
            *last_warning = Some(Instant::now());
        }
        is_due
    }
}
