//! The end of a stream in its calling process, where the responses of its server arrive.
//!
//! Three parties share an inlet: the thread that delivers responses, the future that makes the stream's requests, and the
//! reader. A stream that is retried uses the same inlet for one request after the other.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Poll, Waker},
};

use bytes::Bytes;
use futures::task::AtomicWaker;
use parking_lot::Mutex;

use super::{
    buffer::{Buffer, Chunk, EncodedItem},
    bundle::Bundle,
    credit::{Account, Grant},
};
use crate::{
    CallError, NodeId,
    call::{
        Calls,
        answer::Answer,
        calls::Wait,
        envelope::{Response, Status},
    },
    codec,
    inbox::AnnouncedType,
    lane::Target,
    link::on_messages_for_task,
};

/// The caller's end of a stream.
pub(in crate::call) struct Inlet {
    pub(super) calls: Arc<Calls>,
    state: Mutex<State>,
    /// Whether the server has used all of its credit. The reader checks this for each item, without the lock.
    is_exhausted: AtomicBool,
    reader: AtomicWaker,
    /// Wakes the future that waits for the end of the request.
    requester: AtomicWaker,
}

struct State {
    /// The request whose responses are accepted. `None` between two requests, and once the last one has ended.
    request: Option<u64>,
    /// The node that has responded to the latest request.
    responder: Option<NodeId>,
    /// The server that gets the credit. It is set soon after the first response.
    server: Option<Target>,
    account: Account,
    buffer: Buffer,
    /// How the latest request has ended, until its future has taken that.
    end: Option<End>,
    /// A task waits for room to send credit, and then sends the latest limit.
    is_granting: bool,
}

/// How a request for a stream has ended.
pub(super) enum End {
    /// With this last response of its server.
    Response(Answer),
    Failed(CallError),
}

/// What a reader finds in an inlet.
pub(super) enum Next {
    Items(Chunk),
    /// The handler of this request runs.
    Waiting(u64),
    /// No handler is known to run: a request waits for a server, or has just ended.
    NoHandler,
}

/// Makes an inlet accept the responses to one request, until it is dropped.
pub(super) struct OpenInlet<'a> {
    inlet: &'a Inlet,
    id: u64,
}

impl Inlet {
    /// Creates the inlet of a stream whose requests grant `credit`.
    pub(super) fn new(calls: Arc<Calls>, credit: u64) -> Arc<Self> {
        let state = State {
            request: None,
            responder: None,
            server: None,
            account: Account::new(credit),
            buffer: Buffer::default(),
            end: None,
            is_granting: false,
        };
        Arc::new(Self {
            calls,
            state: Mutex::new(state),
            is_exhausted: AtomicBool::new(false),
            reader: AtomicWaker::new(),
            requester: AtomicWaker::new(),
        })
    }

    // ---- the requests ----

    /// Accepts the responses to the request `id`. No earlier request may have brought an item.
    pub(super) fn open(self: &Arc<Self>, id: u64) -> OpenInlet<'_> {
        let mut state = self.state.lock();
        state.request = Some(id);
        state.responder = None;
        state.server = None;
        state.end = None;
        drop(state);

        self.calls.streams.add_inlet(id, self.clone());
        OpenInlet { inlet: self, id }
    }

    /// Records the server whose handler has begun, and lets the reader take its items.
    pub(super) fn on_began(&self, server: Option<Target>) {
        self.state.lock().server = server;
        self.reader.wake();
    }

    /// Forgets all responses to a request that has timed out before they were noticed, and accepts no more. The reader has
    /// had none of its items, because it does not know their server yet.
    pub(super) fn discard(&self) {
        let mut state = self.state.lock();
        state.request = None;
        state.responder = None;
        state.account = Account::new(state.account.limit());
        self.is_exhausted.store(false, Relaxed);
        let unread = (std::mem::take(&mut state.buffer), state.end.take());

        // The values of a handler in this process are dropped without the lock.
        drop(state);
        drop(unread);
    }

    /// Polls for the end of the open request. No item is accepted after it.
    pub(super) fn poll_end(&self, cx: &Context<'_>) -> Poll<End> {
        self.requester.register(cx.waker());
        self.state.lock().end.take().map_or(Poll::Pending, Poll::Ready)
    }

    /// Whether a server has responded to the latest request.
    pub(super) fn has_response(&self) -> bool {
        self.state.lock().responder.is_some()
    }

    /// The number of items that have arrived.
    pub(super) fn count(&self) -> u64 {
        self.state.lock().account.count()
    }

    // ---- the responses ----

    /// Handles the response of the node `from` that says that the handler of the request `id` has begun.
    pub(in crate::call) fn on_handler_began(&self, from: NodeId, id: u64) {
        self.accept(from, id, |_| {});
    }

    /// Handles the last response to the request `id`.
    pub(in crate::call) fn on_end(&self, from: NodeId, id: u64, response: Answer) {
        self.accept(from, id, |state| state.finish(End::Response(response)));
        self.requester.wake();
    }

    /// Adds an item of a handler in this process, which would have `len` bytes if it were encoded. Returns whether the
    /// request is still open.
    pub(super) fn on_local_item(&self, id: u64, number: u64, item: Answer, len: u64) -> bool {
        let from = self.calls.peers.shared.me.id;
        self.on_items(from, id, |account, buffer| {
            let is_due = account.admit(number, len);
            if is_due {
                buffer.push(item, len);
            }
            is_due
        })
    }

    /// Has `store` count items and add them to the buffer. Ends the stream if that returns `false`, because an item was not
    /// due. Returns whether the request was open.
    fn on_items(
        &self,
        from: NodeId,
        id: u64,
        store: impl FnOnce(&mut Account, &mut Buffer) -> bool,
    ) -> bool {
        let mut is_broken = false;
        let is_open = self.accept(from, id, |state| {
            is_broken = !store(&mut state.account, &mut state.buffer);
            if is_broken {
                state.finish(End::Failed(CallError::StreamBroken));
            } else if state.account.room() == 0 {
                self.is_exhausted.store(true, Relaxed);
            }
        });

        if is_broken {
            self.requester.wake();
        }
        self.reader.wake();
        is_open
    }

    /// Applies a response to the state if it belongs to the open request, and returns whether it does. The first one
    /// ends the wait for a handler, whatever it says.
    fn accept(&self, from: NodeId, id: u64, apply: impl FnOnce(&mut State)) -> bool {
        let mut state = self.state.lock();
        let is_first = state.responder.is_none();
        if state.request != Some(id) || *state.responder.get_or_insert(from) != from {
            // A refused item is dropped with `apply`, and its `Drop` may be the application's.
            drop(state);
            return false;
        }
        apply(&mut state);
        drop(state);

        if is_first {
            let began = Status::Began { server: self.calls.peers.shared.me.boot };
            self.calls.waiting.answer(id, Answer::Local(began, None));
        }
        true
    }

    /// Ends the open request if its responses come from `node`.
    pub(super) fn on_lane_lost(&self, node: NodeId) {
        self.fail_if(CallError::ServerLost, |state| state.responder == Some(node));
    }

    /// Ends the open request.
    pub(super) fn fail(&self, error: CallError) {
        self.fail_if(error, |_| true);
    }

    /// Ends the request `id`, unless an item has arrived meanwhile.
    pub(super) fn fail_if_waiting(&self, id: u64, error: CallError) {
        self.fail_if(error, |state| state.request == Some(id) && state.buffer.is_empty());
    }

    fn fail_if(&self, error: CallError, condition: impl FnOnce(&State) -> bool) {
        let mut state = self.state.lock();
        if state.request.is_some() && condition(&state) {
            state.finish(End::Failed(error));
            drop(state);
            self.requester.wake();
        }
    }

    // ---- the reader ----

    /// Removes the next items, and has `waker` woken when there is news. Items are held back until their server is known,
    /// because reading them returns credit.
    pub(super) fn next(&self, waker: &Waker) -> Next {
        self.reader.register(waker);

        let mut state = self.state.lock();
        if state.server.is_none() {
            return Next::NoHandler;
        }
        match state.buffer.pop() {
            Some(chunk) => Next::Items(chunk),
            None => state.request.map_or(Next::NoHandler, Next::Waiting),
        }
    }

    /// Removes the next items of a stream whose last request has ended.
    pub(super) fn next_after_end(&self) -> Option<Chunk> {
        self.state.lock().buffer.pop()
    }

    /// Whether the handler of the latest request is known to have begun.
    pub(super) fn has_begun(&self) -> bool {
        self.state.lock().server.is_some()
    }

    #[inline]
    pub(super) fn is_exhausted(&self) -> bool {
        self.is_exhausted.load(Relaxed)
    }

    /// Raises the limit of the credit, and tells the server.
    pub(super) fn grant(self: &Arc<Self>, Grant { limit, is_urgent }: Grant) {
        let mut state = self.state.lock();
        state.account.raise_limit(limit);
        self.is_exhausted
            .store(state.account.room() == 0 && state.request.is_some(), Relaxed);
        let (Some(id), Some(server), false) = (state.request, state.server, state.is_granting)
        else {
            return;
        };
        drop(state);

        let process = server.receiver.boot;
        if !self.calls.try_notify(server.node, process, id, Status::Credit { limit }) {
            self.state.lock().is_granting = true;
            self.calls
                .peers
                .shared
                .spawn_until_stopped(self.clone().grant_in_line(server, id));
        } else if is_urgent {
            // The reader may not yield before its buffer is empty, and the handler would wait for that long.
            self.calls.send_notifications(server.node, process);
        }
    }

    /// Waits for room in the lane to the server, and sends the limit until the server has the latest one. One such task
    /// for each grant would let a server that takes none fill this node's memory.
    async fn grant_in_line(self: Arc<Self>, server: Target, id: u64) {
        let Target { node, receiver } = server;
        let mut sent = 0;
        while let Some(limit) = self.next_limit_above(sent) {
            self.calls
                .notify(node, receiver.boot, id, Status::Credit { limit }, Wait::UntilLost)
                .await;
            sent = limit;
        }
    }

    /// Returns the limit if it is higher than `sent`. Otherwise the calling task must end.
    fn next_limit_above(&self, sent: u64) -> Option<u64> {
        let mut state = self.state.lock();
        let limit = state.account.limit();
        state.is_granting = limit > sent;
        state.is_granting.then_some(limit)
    }
}

impl State {
    fn finish(&mut self, end: End) {
        self.request = None;
        self.end = Some(end);
    }
}

impl Drop for OpenInlet<'_> {
    fn drop(&mut self) {
        self.inlet.state.lock().request = None;
        self.inlet.calls.streams.remove_inlet(self.id);
    }
}

/// Passes the items in one frame to their inlets. Consecutive items of a stream share the search for its inlet, the lock
/// of that, and the waking of its reader.
pub(in crate::call) struct ItemArrivals<'a> {
    calls: &'a Calls,
    from: NodeId,
    announced_type: Option<&'a Arc<AnnouncedType>>,
    frame: &'a Bytes,
    /// The request that `items` belong to.
    id: u64,
    /// The items that are not passed on yet.
    items: Vec<EncodedItem<'a>>,
}

impl<'a> ItemArrivals<'a> {
    pub(in crate::call) fn new(
        calls: &'a Calls,
        from: NodeId,
        announced_type: Option<&'a Arc<AnnouncedType>>,
        frame: &'a Bytes,
    ) -> Self {
        Self { calls, from, announced_type, frame, id: 0, items: Vec::new() }
    }

    /// Adds the response `message`, which has the item `number` of the request `id`.
    #[inline]
    pub(in crate::call) fn add(&mut self, id: u64, number: u64, message: &'a [u8]) {
        if id != self.id {
            self.flush();
            self.id = id;
        }
        self.items.push(EncodedItem { number, message });
    }

    /// Passes on the response `message`, which has the items of the request `id` from the number `first` on.
    pub(in crate::call) fn add_bundle(&mut self, id: u64, first: u64, message: &[u8]) {
        self.flush();
        on_messages_for_task(id, 1);
        let Some(inlet) = self.calls.streams.inlet(id) else {
            return;
        };

        // This copies the items, so that they do not keep their frame in memory.
        let response: Option<Response<Bundle>> = match self.announced_type {
            Some(announced_type) => announced_type.decode_answer(message).ok(),
            None => codec::decode(message),
        };
        let bundle = response.and_then(|response| response.body);
        inlet.on_items(self.from, id, |account, buffer| {
            bundle.is_some_and(|bundle| buffer.admit_bundle(account, self.from, first, bundle))
        });
    }

    /// Passes the items that were added to their inlet, or drops them if their caller has left.
    pub(in crate::call) fn flush(&mut self) {
        if self.items.is_empty() {
            return;
        }

        on_messages_for_task(self.id, self.items.len() as u64);
        if let Some(inlet) = self.calls.streams.inlet(self.id) {
            inlet.on_items(self.from, self.id, |account, buffer| {
                buffer.admit(account, &self.items, self.frame, self.announced_type)
            });
        }
        self.items.clear();
    }
}
