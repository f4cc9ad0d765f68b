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
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::current::CurrentConnection;
use crate::{
    Ask, Breach, ErrorKind, Frame, LaneId, RequestError, Requests,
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

/// The open requests from and to one peer. It touches only the outbox of the current connection, and does not know what
/// a request means.
pub(super) struct PeerRequests {
    current: Arc<CurrentConnection>,
    /// How many requests may be without an answer, in each direction.
    limit: usize,
    table: Mutex<RequestTable>,
}

/// Answers one request of the peer, in the connection that has brought it.
pub(super) struct Responder {
    outbox: Arc<Outbox>,
    id: u64,
}

impl PeerRequests {
    pub(super) fn new(current: Arc<CurrentConnection>, limit: usize) -> Self {
        Self { current, limit, table: Mutex::default() }
    }

    /// Adds a request to those that [wait](Self::send_waiting). If too many have no answer yet, fails it with
    /// [`RequestError::Busy`] and returns `false`.
    #[must_use]
    pub(super) fn push(&self, ask: Ask) -> bool {
        let mut table = self.table.lock();
        let unanswered = table.prune();
        if unanswered >= self.limit {
            let _gone = ask.reply.send(Err(RequestError::Busy));
            return false;
        }
        table.waiting.push(ask);
        true
    }

    /// Sends the requests that wait for a connection, if there is one now.
    pub(super) fn send_waiting(&self) {
        // The outbox is read under the lock. If it is replaced afterwards, the requests are open by then, and fail.
        let mut table = self.table.lock();
        if let Some(outbox) = self.current.outbox() {
            table.send_waiting(&outbox);
        }
    }

    /// Whether a request waits for a connection, and its caller still waits for the answer.
    pub(super) fn has_waiting(&self) -> bool {
        self.table.lock().waiting.iter().any(|ask| !ask.reply.is_closed())
    }

    /// Fails all requests that wait for a connection, as dialling has failed.
    pub(super) fn on_unreachable(&self, kind: ErrorKind, reason: &str) {
        let mut table = self.table.lock();
        for Ask { at, reply, .. } in table.waiting.drain(..) {
            let reason = reason.to_owned();
            let _gone = reply.send(Err(RequestError::Unreachable { at, kind, reason }));
        }
    }

    /// Replaces the outbox of the current connection, and fails the requests that were sent in the old one. Both happen
    /// under the lock, so that no request is sent in the new connection and then failed with the old one.
    pub(super) fn replace_outbox(&self, outbox: Option<Arc<Outbox>>) {
        let mut table = self.table.lock();
        self.current.set_outbox(outbox);
        table.on_down();
    }

    /// Handles a part of a request or of a response. A complete response goes to its caller. A complete request is
    /// returned to be answered, unless too many are being answered already.
    pub(super) fn on_frame(
        &self,
        connection: ConnectionNumber,
        payload: &Bytes,
    ) -> Result<Option<(Bytes, Responder)>, ProtocolError> {
        let Some(&[id @ .., kind]) = payload.first_chunk::<HEADER>() else {
            let what = format!("a request frame of {} bytes: expected {HEADER}", payload.len());
            return Err(ProtocolError::new(Breach::Undecodable, what));
        };
        let id = u64::from_le_bytes(id);

        let mut table = self.table.lock();
        // Parts that arrive late from an older connection must not mix with those of this one.
        let Some(outbox) = self.current.outbox_of(connection) else {
            return Ok(None);
        };
        table.count_frame();
        let Some(body) = table.reassemble(id, kind, payload.slice(HEADER..))? else {
            return Ok(None);
        };

        // This was the last part, so `kind` is without `MORE_PARTS`.
        if kind != REQUEST {
            return table.on_answer(id, kind, body).map(|()| None);
        }
        let is_busy = table.answering >= self.limit;
        drop(table);

        let responder = Responder { outbox, id };
        if is_busy {
            responder.refuse();
            return Ok(None);
        }
        Ok(Some((body, responder)))
    }

    /// Counts a request of the peer against the limit, until its answer is [finished](Self::finish_answer).
    pub(super) fn begin_answer(&self) {
        self.table.lock().answering += 1;
    }

    /// Sends the answer to a request of the peer, or says that there will be none.
    pub(super) fn finish_answer(&self, responder: Responder, answer: Option<Bytes>) {
        // The peer would take an answer above the limit for a protocol violation.
        let answer = answer.filter(|answer| answer.len() <= Requests::MAX);
        self.table.lock().answering -= 1;

        let Responder { outbox, id } = responder;
        match answer {
            Some(answer) => outbox.frames(frames(id, RESPONSE, &answer)),
            None => outbox.frames(frames(id, NO_ANSWER, &[])),
        }
    }

    /// Returns how busy the request lane has been since the last call, in frames. Each heartbeat decides by this
    /// whether the connection is idle.
    pub(super) fn take_recent_frames(&self) -> u32 {
        std::mem::take(&mut self.table.lock().recent_frames)
    }
}

impl Responder {
    /// Tells the peer that this node has too many open requests.
    pub(super) fn refuse(self) {
        self.outbox.frames(frames(self.id, BUSY, &[]));
    }
}

/// What is under the lock of [`PeerRequests`].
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
    /// Counts a frame of the request lane.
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
    fn on_down(&mut self) {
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
    use crate::{
        MemoryNetwork, NodeId, StaticMembership,
        link::{Endpoint, Rank},
        node::tests::node as start,
    };

    const FIRST: ConnectionNumber = ConnectionNumber(1);
    const SECOND: ConnectionNumber = ConnectionNumber(2);

    #[tokio::test(start_paused = true)]
    async fn what_an_older_connection_still_brings_is_no_part_of_a_question() {
        let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
        let node = start(&network, &list, "a:1").await;
        let peer = node.inner().peers.peer(NodeId(9), None);
        let part = |id, kind| frames(id, kind, &Bytes::from_static(b"a")).remove(0);
        for attempt in [1, 2] {
            let rank = Rank { attempt, dialler: NodeId(9) };
            peer.establish(&node.inner().shared.hello(1), rank).unwrap();
        }
        peer.on_frame(FIRST, part(7, REQUEST | MORE_PARTS)).unwrap();
        peer.on_frame(SECOND, part(8, REQUEST)).unwrap();
        peer.on_frame(SECOND, part(9, REQUEST | MORE_PARTS)).unwrap();
        peer.on_frame(SECOND, part(10, REQUEST)).unwrap_err();
        node.shutdown().await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn the_count_of_frames_does_not_overflow() {
        let requests = PeerRequests::new(Arc::default(), 1);
        requests.replace_outbox(Some(Arc::new(Outbox::new(FIRST, 1 << 20))));

        requests.table.lock().recent_frames = u32::MAX;
        let part = frames(7, REQUEST | MORE_PARTS, b"a").remove(0).payload;
        requests.on_frame(FIRST, &part).unwrap();
        assert_eq!(requests.take_recent_frames(), u32::MAX);
    }
}
