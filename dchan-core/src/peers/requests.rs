//! Request/reply between two nodes, over the request lane. It carries the membership's traffic, call-backs, relays
//! and requests about senders.
//!
//! A request or a response travels in one or more *parts*, one in each frame. A request is never sent twice: it fails
//! if its connection ends.
//!
//! An `Ask` is a request of this node with the channel for its answer. A `Question` is a request of the peer, as the
//! membership gets it. The *outbox* is the send queue of a connection.

use std::{collections::BTreeMap, sync::Arc};

use bytes::{BufMut, Bytes, BytesMut};
use tokio::sync::oneshot;

use super::{Peer, SenderRequest, call_back::CallBackRequest, relay::RelayRequest};
use crate::{
    Ask, Breach, ErrorKind, Frame, LaneId, Question, RequestError, Requests,
    id::ConnectionNumber,
    link::{Outbox, ProtocolError},
    wire::CHUNK,
};

/// The length of the header of each part: the number of the request, and the kind of the part.
const HEADER: usize = 9;

// The kinds of parts. All but the first answer a request.
const REQUEST: u8 = 1;
const RESPONSE: u8 = 2;
/// The peer has too many open requests.
const BUSY: u8 = 3;
/// There will be no answer.
const NO_ANSWER: u8 = 4;
/// Set in the kind if more parts follow.
const MORE_PARTS: u8 = 0x80;

/// The open requests from and to one peer.
#[derive(Debug, Default)]
pub(crate) struct RequestTable {
    /// The number of this node's next request.
    next_id: u64,
    /// The requests that were sent and not answered, by their numbers.
    open: BTreeMap<u64, oneshot::Sender<Result<Bytes, RequestError>>>,
    /// The requests that wait for a connection.
    waiting: Vec<Ask>,
    /// The parts of different requests are not interleaved, so at most one is incomplete.
    partial: Option<Partial>,
    /// The number of the peer's requests that are being answered.
    answering: usize,
    /// How many requests were sent, and frames have arrived, since the count was last taken.
    recent_frames: u32,
}

/// An incoming request or response of which only some parts have arrived.
#[derive(Debug)]
struct Partial {
    id: u64,
    kind: u8,
    body: BytesMut,
}

impl RequestTable {
    /// Whether a request waits for a connection, and its caller still waits for the answer.
    pub(super) fn has_waiting(&self) -> bool {
        self.waiting.iter().any(|ask| !ask.reply.is_closed())
    }

    /// Returns how busy the request lane has been since the last call, in frames. Each heartbeat decides by this
    /// whether a connection without lanes is idle.
    pub(super) fn take_recent_frames(&mut self) -> u32 {
        std::mem::take(&mut self.recent_frames)
    }

    /// Counts a frame of the request lane. The count is not taken while the peer has lanes, which may be for years.
    fn count_frame(&mut self) {
        self.recent_frames = self.recent_frames.saturating_add(1);
    }

    /// Forgets the requests whose callers have stopped waiting, and returns the number of the others.
    fn prune(&mut self) -> usize {
        self.open.retain(|_, reply| !reply.is_closed());
        self.waiting.retain(|ask| !ask.reply.is_closed());
        self.open.len() + self.waiting.len()
    }

    /// Numbers the requests that wait for a connection, and queues them in its `outbox`.
    fn send_waiting(&mut self, outbox: &Outbox) {
        for ask in std::mem::take(&mut self.waiting) {
            let id = self.next_id;
            self.next_id += 1;
            self.open.insert(id, ask.reply);
            self.count_frame();
            outbox.frames(frames(id, REQUEST, &ask.body));
        }
    }

    /// Passes the complete answer to the request `id` to its caller, unless that has stopped waiting.
    fn on_answer(&mut self, id: u64, kind: u8, body: Bytes) -> Result<(), ProtocolError> {
        if id >= self.next_id {
            let what = format!("a response to request {id}, which was never sent");
            return Err(ProtocolError::new(Breach::Future, what));
        }

        let answer = match kind {
            RESPONSE => Ok(body),
            BUSY => Err(RequestError::Busy),
            // `NO_ANSWER`: `reassemble` has rejected unknown kinds.
            _ => Err(RequestError::Broken),
        };
        if let Some(reply) = self.open.remove(&id) {
            let _gone = reply.send(answer);
        }
        Ok(())
    }

    /// Fails all requests that were sent and not answered, as the connection is gone. Whether the peer has received
    /// them is unknown.
    pub(super) fn on_down(&mut self) {
        self.partial = None;
        for reply in std::mem::take(&mut self.open).into_values() {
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
        let is_last = kind & MORE_PARTS == 0;
        let kind = kind & !MORE_PARTS;
        if !(REQUEST..=NO_ANSWER).contains(&kind) {
            let what = format!("a request frame of unknown kind {kind}: expected 1 to 4");
            return Err(ProtocolError::new(Breach::Undecodable, what));
        }

        let mut partial =
            self.partial.take().unwrap_or(Partial { id, kind, body: BytesMut::new() });
        if partial.id != id || partial.kind != kind {
            let what = format!(
                "a part of kind {kind} of request {id}: expected more of kind {} of request {}",
                partial.kind, partial.id
            );
            return Err(ProtocolError::new(Breach::Part, what));
        }
        let len = partial.body.len() + part.len();
        if len > Requests::MAX {
            let what =
                format!("a request or response of {len} bytes: expected at most {}", Requests::MAX);
            return Err(ProtocolError::new(Breach::TooLarge, what));
        }

        // A body of a single part is not copied.
        if is_last && partial.body.is_empty() {
            return Ok(Some(part));
        }

        partial.body.extend_from_slice(&part);
        if is_last {
            return Ok(Some(partial.body.freeze()));
        }
        self.partial = Some(partial);
        Ok(None)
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
        let mut requests = self.requests.lock();
        let unanswered = requests.prune();
        if unanswered >= self.shared.config.limits.questions {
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
        // The outbox is read under the lock. If it is replaced afterwards, the requests are open by then, and fail.
        let mut requests = self.requests.lock();
        if let Some(outbox) = self.outbox() {
            requests.send_waiting(&outbox);
        }
    }

    /// Handles a part of a request or of a response. A complete request is answered, a complete response is returned to
    /// the caller.
    pub(super) fn on_request_frame(
        self: &Arc<Self>,
        connection: ConnectionNumber,
        payload: Bytes,
    ) -> Result<(), ProtocolError> {
        let Some(&[id @ .., kind]) = payload.first_chunk::<HEADER>() else {
            let what = format!("a request frame of {} bytes: expected {HEADER}", payload.len());
            return Err(ProtocolError::new(Breach::Undecodable, what));
        };
        let id = u64::from_le_bytes(id);

        let mut requests = self.requests.lock();
        // Parts that arrive late from an older connection must not mix with those of this one.
        let Some(outbox) = self.outbox_of(connection) else {
            return Ok(());
        };
        requests.count_frame();
        let Some(body) = requests.reassemble(id, kind, payload.slice(HEADER..))? else {
            return Ok(());
        };

        // This was the last part, so `kind` is without `MORE_PARTS`.
        if kind != REQUEST {
            return requests.on_answer(id, kind, body);
        }
        let is_busy = requests.answering >= self.shared.config.limits.questions;
        drop(requests);

        if is_busy {
            outbox.frames(frames(id, BUSY, &[]));
        } else {
            self.answer_request(outbox, id, body);
        }
        Ok(())
    }

    /// Answers a request in the connection that has brought it. This node handles requests to dial, to relay and
    /// about senders, and the membership all others. The request is rejected if the queue of the membership is full.
    fn answer_request(self: &Arc<Self>, outbox: Arc<Outbox>, id: u64, body: Bytes) {
        let (reply, answer) = oneshot::channel();
        if let Some(request) = CallBackRequest::decode(&body) {
            self.on_call_back_request(request, reply);
        } else if let Some(request) = RelayRequest::decode(&body) {
            self.on_relay_request(request, reply);
        } else if let Some(request) = SenderRequest::decode(&body) {
            self.on_sender_request(&request, reply);
        } else {
            let queued = self.shared.questions.try_send(Question { from: self.id, body, reply });
            if queued.is_err() {
                outbox.frames(frames(id, BUSY, &[]));
                return;
            }
        }

        self.requests.lock().answering += 1;
        let peer = self.clone();
        self.spawn(async move {
            // The peer would take an answer above the limit for a protocol violation.
            let answer = tokio::select! {
                biased;
                answer = answer => answer.ok().filter(|answer| answer.len() <= Requests::MAX),
                () = peer.shared.stopping.cancelled() => None,
            };
            peer.requests.lock().answering -= 1;

            match answer {
                Some(answer) => outbox.frames(frames(id, RESPONSE, &answer)),
                None => outbox.frames(frames(id, NO_ANSWER, &[])),
            }
        });
    }
}

/// Splits a request or an answer into frames. An empty body takes one frame too.
fn frames(id: u64, kind: u8, body: &[u8]) -> Vec<Frame> {
    let mut frames = Vec::with_capacity(body.len().div_ceil(CHUNK).max(1));
    let mut rest = body;
    loop {
        let (part, later) = rest.split_at(rest.len().min(CHUNK));
        rest = later;
        let is_last = rest.is_empty();

        let mut payload = BytesMut::with_capacity(HEADER + part.len());
        payload.put_u64_le(id);
        payload.put_u8(if is_last { kind } else { kind | MORE_PARTS });
        payload.put_slice(part);
        frames.push(Frame::new(LaneId::REQUESTS, payload.freeze()));

        if is_last {
            return frames;
        }
    }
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
        peer.on_request_frame(ConnectionNumber(1), part(7, REQUEST | MORE_PARTS))
            .unwrap();
        peer.on_request_frame(ConnectionNumber(2), part(8, REQUEST)).unwrap();
        peer.on_request_frame(ConnectionNumber(2), part(9, REQUEST | MORE_PARTS))
            .unwrap();
        peer.on_request_frame(ConnectionNumber(2), part(10, REQUEST)).unwrap_err();
        node.shutdown().await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn the_count_of_frames_does_not_overflow() {
        let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
        let node = start(&network, &list, "a:1").await;
        let peer = node.inner().peers.peer(NodeId(9), None);
        let rank = Rank { attempt: 1, dialler: NodeId(9) };
        peer.establish(&node.inner().shared.hello(1), rank).unwrap();

        peer.requests.lock().recent_frames = u32::MAX;
        let part = frames(7, REQUEST | MORE_PARTS, b"a").remove(0).payload;
        peer.on_request_frame(ConnectionNumber(1), part).unwrap();
        assert_eq!(peer.requests.lock().take_recent_frames(), u32::MAX);
        node.shutdown().await.unwrap();
    }
}
