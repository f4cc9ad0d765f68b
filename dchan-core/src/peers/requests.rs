//! Request/reply between two nodes, over the request lane. It carries the membership's traffic, call-backs and relays.

use std::{collections::HashMap, sync::Arc};

use bytes::{BufMut, Bytes, BytesMut};
use tokio::sync::{mpsc::error::TrySendError, oneshot};

use super::{Peer, call_back::CallBackRequest, relay::RelayRequest};
use crate::{
    Ask, Breach, ErrorKind, Frame, LaneId, Question, RequestError, Requests,
    lane::Epoch,
    link::{Outbox, ProtocolError},
    wire::CHUNK,
};

/// The length of the header of each part: the number of the request, and the kind of the part.
const HEADER: usize = 9;
const REQUEST: u8 = 1;
const RESPONSE: u8 = 2;
/// The peer has too many open requests.
const BUSY: u8 = 3;
/// There will be no answer.
const NO_ANSWER: u8 = 4;
/// The maximum number of request frames between two heartbeats on a connection that still counts as idle.
const MAX_IDLE_FRAMES: u32 = 8;
/// Set in the kind if more parts follow.
const MORE_PARTS: u8 = 0x80;

/// The open requests from and to one peer.
#[derive(Debug, Default)]
pub(crate) struct RequestTable {
    next: u64,
    /// Sent and not answered.
    open: HashMap<u64, oneshot::Sender<Result<Bytes, RequestError>>>,
    /// Waiting for a connection.
    waiting: Vec<Ask>,
    /// The parts of an incoming request or answer so far, with its number and kind.
    partial: Option<(u64, u8, BytesMut)>,
    /// The number of the peer's requests that are being answered.
    answering: usize,
    /// How many frames were sent or have arrived since the last heartbeat.
    recent: u32,
}

impl RequestTable {
    /// Whether a request waits for a connection, and its caller still waits for the answer.
    pub(super) fn has_waiting(&self) -> bool {
        self.waiting.iter().any(|ask| !ask.reply.is_closed())
    }

    /// Whether there were few requests since the last call, as from a node that only renews its lease. Raft sends ten
    /// per second.
    pub(super) fn is_calm(&mut self) -> bool {
        std::mem::take(&mut self.recent) <= MAX_IDLE_FRAMES
    }

    /// Fails all requests that were sent and not answered, as the connection is gone. Whether the peer has received
    /// them is unknown.
    pub(super) fn on_down(&mut self) {
        self.partial = None;
        for (_, reply) in self.open.drain() {
            let _gone = reply.send(Err(RequestError::Broken));
        }
    }

    /// Adds a part of an incoming request or answer. Returns the whole with the last part. `kind`: the byte in the
    /// header of the part, which also says whether more parts follow.
    pub(crate) fn reassemble(
        &mut self,
        id: u64,
        kind: u8,
        part: Bytes,
    ) -> Result<Option<Bytes>, ProtocolError> {
        let more = kind & MORE_PARTS != 0;
        let kind = kind & !MORE_PARTS;
        if !(REQUEST..=NO_ANSWER).contains(&kind) {
            let what = format!("a request frame of unknown kind {kind}: expected 1 to 4");
            return Err(ProtocolError::new(Breach::Undecodable, what));
        }
        let (begun, of, mut whole) = self.partial.take().unwrap_or((id, kind, BytesMut::new()));
        if (begun, of) != (id, kind) {
            let what = format!(
                "a part of kind {kind} of request {id}: expected more of kind {of} of request {begun}"
            );
            return Err(ProtocolError::new(Breach::Part, what));
        }
        let len = whole.len() + part.len();
        if len > Requests::MAX {
            let what =
                format!("a request or response of {len} bytes: expected at most {}", Requests::MAX);
            return Err(ProtocolError::new(Breach::TooLarge, what));
        }
        if !more && whole.is_empty() {
            return Ok(Some(part));
        }
        whole.extend_from_slice(&part);
        if more {
            self.partial = Some((id, kind, whole));
            return Ok(None);
        }
        Ok(Some(whole.freeze()))
    }

    /// Fails all requests that wait for a connection, as dialling has failed.
    pub(super) fn on_unreachable(&mut self, kind: ErrorKind, reason: &str) {
        for Ask { at, reply, .. } in self.waiting.drain(..) {
            let reason = reason.to_owned();
            let _gone = reply.send(Err(RequestError::Unreachable { at, kind, reason }));
        }
    }
}

impl Peer {
    /// Sends a request, now or as soon as there is a connection. The caller gets [`RequestError::Unreachable`] if a
    /// dial fails before that, and [`RequestError::Busy`] at once if too many requests to the peer have no answer yet.
    pub(super) fn send_request(self: &Arc<Self>, ask: Ask) {
        let most = self.shared.config.limits.questions;
        let mut requests = self.requests.lock();
        requests.open.retain(|_, reply| !reply.is_closed());
        requests.waiting.retain(|ask| !ask.reply.is_closed());
        if requests.open.len() + requests.waiting.len() >= most {
            let _gone = ask.reply.send(Err(RequestError::Busy));
            return;
        }
        requests.waiting.push(ask);
        drop(requests);
        self.send_waiting();
        if !self.is_up() {
            self.dial_if_wanted();
        }
    }

    /// Sends the requests that wait for a connection, if there is one now.
    pub(super) fn send_waiting(&self) {
        let mut requests = self.requests.lock();
        let Some(outbox) = self.outbox() else {
            return;
        };
        for ask in std::mem::take(&mut requests.waiting) {
            let id = requests.next;
            requests.next += 1;
            requests.open.insert(id, ask.reply);
            requests.recent += 1;
            outbox.frames(frames(id, REQUEST, &ask.body));
        }
    }

    /// Handles a part of a request or of a response. A complete request is answered, a complete response is returned to
    /// the caller.
    pub(super) fn on_request_frame(
        self: &Arc<Self>,
        epoch: Epoch,
        payload: Bytes,
    ) -> Result<(), ProtocolError> {
        let (Some(id), Some(&kind)) = (payload.get(..8), payload.get(8)) else {
            let what = format!("a request frame of {} bytes: expected {HEADER}", payload.len());
            return Err(ProtocolError::new(Breach::Undecodable, what));
        };
        let id = id.try_into().map(u64::from_le_bytes).unwrap_or_default();
        let mut requests = self.requests.lock();
        // Parts that arrive late from an older connection must not mix with those of this one.
        let Some(outbox) = self.outbox_of(epoch) else {
            return Ok(());
        };
        requests.recent += 1;
        let Some(body) = requests.reassemble(id, kind, payload.slice(HEADER..))? else {
            return Ok(());
        };
        let answer = match kind {
            REQUEST => {
                let busy = requests.answering >= self.shared.config.limits.questions;
                drop(requests);
                self.answer_request(outbox, id, body, busy);
                return Ok(());
            }
            RESPONSE => Ok(body),
            BUSY => Err(RequestError::Busy),
            _ => Err(RequestError::Broken),
        };
        if id >= requests.next {
            let what = format!("a response to request {id}, which was never sent");
            return Err(ProtocolError::new(Breach::Future, what));
        }
        if let Some(reply) = requests.open.remove(&id) {
            let _gone = reply.send(answer);
        }
        Ok(())
    }

    /// Answers a request: this node handles requests to dial and to relay, and the membership all others. Rejects it if
    /// `busy` is set or the queue of the membership is full.
    fn answer_request(self: &Arc<Self>, outbox: Arc<Outbox>, id: u64, body: Bytes, busy: bool) {
        let (reply, answer) = oneshot::channel();
        let refused = match (CallBackRequest::decode(&body), RelayRequest::decode(&body)) {
            _ if busy => true,
            (Some(request), _) => {
                self.on_call_back_request(request, reply);
                false
            }
            (_, Some(request)) => {
                self.on_relay_request(request, reply);
                false
            }
            (None, None) => {
                match self.shared.questions.try_send(Question { from: self.id, body, reply }) {
                    Ok(()) => false,
                    Err(TrySendError::Full(_) | TrySendError::Closed(_)) => true,
                }
            }
        };
        if refused {
            outbox.frames(frames(id, BUSY, &Bytes::new()));
            return;
        }
        self.requests.lock().answering += 1;
        let peer = self.clone();
        self.spawn(async move {
            let answer = tokio::select! {
                biased;
                answer = answer => answer.ok().filter(|answer| answer.len() <= Requests::MAX),
                () = peer.shared.stopping.cancelled() => None,
            };
            peer.requests.lock().answering -= 1;
            match answer {
                Some(answer) => outbox.frames(frames(id, RESPONSE, &answer)),
                None => outbox.frames(frames(id, NO_ANSWER, &Bytes::new())),
            }
        });
    }
}

/// Splits a request or an answer into frames.
fn frames(id: u64, kind: u8, body: &Bytes) -> Vec<Frame> {
    let parts = body.len().div_ceil(CHUNK).max(1);
    let part = |at: usize| {
        let bytes = &body[at * CHUNK..((at + 1) * CHUNK).min(body.len())];
        let mut payload = BytesMut::with_capacity(HEADER + bytes.len());
        payload.put_u64_le(id);
        payload.put_u8(if at + 1 < parts { kind | MORE_PARTS } else { kind });
        payload.put_slice(bytes);
        Frame::new(LaneId::REQUESTS, payload.freeze())
    };
    (0..parts).map(part).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{MemoryNetwork, NodeId, StaticMembership, link::Rank, node::tests::node as start};

    #[tokio::test(start_paused = true)]
    async fn what_an_older_connection_still_brings_is_no_part_of_a_question() {
        let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
        let node = start(&network, &list, "a:1").await;
        let peer = node.inner().peers.peer(NodeId(9), None);
        let part = |id, kind| frames(id, kind, &Bytes::from_static(b"a")).remove(0).payload;
        for attempt in [1, 2] {
            let rank = Rank { attempt, dialler: NodeId(9) };
            peer.establish(&node.inner().shared.hello(1), rank).unwrap();
        }
        peer.on_request_frame(1, part(7, REQUEST | MORE_PARTS)).unwrap();
        peer.on_request_frame(2, part(8, REQUEST)).unwrap();
        peer.on_request_frame(2, part(9, REQUEST | MORE_PARTS)).unwrap();
        peer.on_request_frame(2, part(10, REQUEST)).unwrap_err();
        node.shutdown().await.unwrap();
    }
}
