//! Sends the answers of one server to their callers (rule `call-answers`).

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use serde::Serialize;
use tokio::time::Instant;
use tracing::warn;

use super::{
    Calls,
    answer_lanes::{AnswerLane, LaneLease},
    calls::{Answer, AnswerValue},
    envelope::{Response, Status, size_limit_of},
    error::reason_of,
};
use crate::{
    Boot, Namespace, NodeId, ReceiverId,
    base::Erased,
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
    /// When the caller stops waiting. `None` if the handler runs to completion.
    pub(super) deadline: Option<Instant>,
}

/// Is told the size of an answer in bytes when that begins to wait.
type OnWaiting<'a> = &'a mut (dyn FnMut(u64) + Send);

/// Sends the answers of one server.
pub(super) struct Answerer {
    calls: Arc<Calls>,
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
            let make_answer = || {
                let value = body.map(|value| Box::new(value) as Box<dyn AnswerValue>);
                Answer::Local(status, value)
            };
            self.calls.waiting.answer(caller.id, make_answer);
            return;
        }

        // There is no router if this node is stopping.
        let Some(router) = self.calls.router_to(caller.node, caller.process, self.lane) else {
            return;
        };
        let response = Response { id: caller.id, status, body };
        let mut message = Outgoing::new(response, Flags::default(), None);

        let assigned = router.assign(&mut message);
        if matches!(assigned, Err(Unassigned::Full | Unassigned::Faulty)) {
            self.answer_later(caller, &router, Box::new(message), on_waiting).await;
        }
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
        let Caller { node, process, id, deadline } = caller;
        if message.fault.is_none() {
            // An error without a fault means that the caller no longer waits, or that this node is stopping.
            let _gone =
                self.calls.tell_in_line(router, &mut message, node, process, deadline).await;
        }
        let Some(fault) = message.fault.take() else {
            return;
        };
        drop(message);
        self.warn(node, &fault);

        let status = match fault {
            EncodeFault::TooLarge { len, max } => Status::TooLarge { len, max },
            EncodeFault::Encode(_) => Status::Unencodable,
        };
        let response = Response::<()> { id, status, body: None };
        let _gone = self.calls.tell(node, process, self.lane, response, deadline).await;
    }

    /// Logs why an answer cannot be sent, at most once in each [interval](WARNING_INTERVAL).
    fn warn(&self, caller: NodeId, fault: &EncodeFault) {
        let mut last_warning = self.last_warning.lock();
        if last_warning.is_some_and(|at| at.elapsed() < WARNING_INTERVAL) {
            return;
        }
        *last_warning = Some(Instant::now());
        drop(last_warning);

        let reason = reason_of(fault);
        warn!(namespace = %self.channel, peer = %caller, reason, "an answer cannot be sent, so its call fails");
    }
}
