//! Sends the answers of one server to their callers (protocol rule 34).

use std::sync::Arc;

use serde::Serialize;
use tokio::time::Instant;

use super::{
    Calls,
    calls::{Answer, AnswerValue},
    envelope::{Response, Status, size_limit_of},
};
use crate::{
    Boot, NodeId, ReceiverId,
    config::SizeLimit,
    router::{Outgoing, Router, Unassigned},
    wire::Flags,
};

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
    limit: SizeLimit,
}

impl Answerer {
    pub(super) fn new(calls: Arc<Calls>, server: ReceiverId) -> Self {
        Self { calls, limit: size_limit_of(server) }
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
            self.calls.waiting.answer(caller.id, make_answer, None);
            return;
        }

        // There is no router if this node is stopping.
        let Some(router) = self.calls.router_to(caller.node, caller.process, self.limit) else {
            return;
        };
        let response = Response { id: caller.id, status, body };
        let mut message = Outgoing::new(response, Flags::default(), None);

        let assigned = router.assign(&mut message);
        if matches!(assigned, Err(Unassigned::Full | Unassigned::Faulty)) {
            // Boxed, because few answers get here, and this future would enlarge that of every call being handled.
            Box::pin(self.answer_later(caller, &router, Box::new(message), on_waiting)).await;
        }
    }

    /// Sends an answer that `router` has refused, or else the reason, unless the call is cancelled first.
    async fn answer_later(
        &self,
        caller: Caller,
        router: &Arc<Router>,
        mut message: Box<Outgoing>,
        on_waiting: OnWaiting<'_>,
    ) {
        let Some(mut running) = self.calls.running.begin((caller.node, caller.id), None) else {
            return;
        };

        // An answer that cannot be sent is dropped, and only the error waits.
        let bytes = router.measure(&mut message).unwrap_or(0);
        on_waiting(bytes);

        tokio::select! {
            biased;
            _ = &mut running.cancelled => {}
            () = self.send_or_report(caller, router, message) => {}
        }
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
        if message.fault.is_none() {
            return;
        }
        drop(message);

        let response = Response::<()> { id, status: Status::Unencodable, body: None };
        let _gone = self.calls.tell(node, process, self.limit, response, deadline).await;
    }
}
