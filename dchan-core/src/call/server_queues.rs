//! The FIFO queues in which the requests of `call_all` wait for servers that have no free slot.
//!
//! A server has a queue only while requests wait for it. A task of the node moves them into the server's lane, so a
//! request keeps its place when its caller has a quorum and leaves. Such a request is a *straggler*. No caller waits
//! for a straggler, so only a limit on their memory bounds them.
//!
//! Requests hold values of the application, and are never encoded or dropped under the lock of the queues.

use std::{
    collections::BTreeMap,
    future::pending,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use parking_lot::Mutex;
use tokio::{
    sync::oneshot,
    task::coop::consume_budget,
    time::{Instant, sleep_until, timeout_at},
};

use super::{
    Calls,
    attempt::{CallSettings, OpenRequest, withdraw},
    error::error_of,
};
use crate::{
    CallError, ReceiverId,
    changes::Changes,
    lane::{Destination, Outcome, ReceiptCell, Target},
    router::{OpenCall, Outgoing, PlaceForOne, Router, Unassigned},
};

/// The approximate memory of a queued request besides its message, in bytes.
const REQUEST_OVERHEAD: u64 = 640;
/// The stragglers of one server get one of this many shares of the memory, so a frozen server leaves room for others.
const MEMORY_SHARES: u64 = 4;

/// The address of a client's router, and a server. Together they identify a lane.
type QueueKey = (usize, ReceiverId);

fn key_of(router: &Arc<Router>, server: Target) -> QueueKey {
    (Arc::as_ptr(router).addr(), server.receiver)
}

/// The queues of a node.
#[derive(Default)]
pub(crate) struct ServerQueues {
    queues: Mutex<BTreeMap<QueueKey, Queue>>,
    /// The number of the next entry of any queue.
    next_number: AtomicU64,
    /// Notified when a queue's task has finished an entry.
    changes: Changes,
}

#[derive(Default)]
struct Queue {
    entries: BTreeMap<u64, Entry>,
    straggler_bytes: u64,
}

struct Entry {
    /// `None` while the queue's task has the request, and waits for a slot.
    request: Option<Box<QueuedRequest>>,
    bytes: u64,
    is_straggler: bool,
}

struct QueuedRequest {
    message: Box<Outgoing>,
    /// The place among the client's requests for any server.
    order: PlaceForOne,
    id: u64,
    settings: CallSettings,
    unsent: Unsent,
    result: oneshot::Sender<Result<OpenCall, CallError>>,
}

/// The receipt of a request that no lane has. Dropping it settles the request as given up.
struct Unsent(Option<Arc<ReceiptCell>>);

impl Drop for Unsent {
    fn drop(&mut self) {
        if let Some(receipt) = &self.0 {
            receipt.settle(Outcome::NoReceiver);
        }
    }
}

impl ServerQueues {
    /// Puts a request into the lane to `server`. Returns `Full` if it must wait, for a slot or behind other requests.
    pub(super) fn try_send(
        &self,
        call: &mut OpenRequest<'_>,
        message: &mut Outgoing,
        server: Target,
    ) -> Result<(), Unassigned> {
        let has_queue = self.queues.lock().contains_key(&key_of(call.router, server));
        if has_queue {
            return Err(Unassigned::Full);
        }

        let sent = call.router.assign_only(server.receiver, message)?;
        call.on_sent(sent);
        Ok(())
    }

    /// Queues a request, and waits until it is in the lane to `server`. The first poll fixes its place. `client` keeps
    /// the router of the service `name` open.
    pub(super) async fn enqueue(
        &self,
        call: &mut OpenRequest<'_>,
        mut message: Box<Outgoing>,
        server: Target,
        name: &str,
        client: Arc<dyn Send + Sync>,
    ) -> Result<(), CallError> {
        let router = call.router;
        let key = key_of(router, server);

        let encoded_bytes = router.measure(&mut message);
        let encoded_bytes = encoded_bytes.map_err(|why| error_of(name, why, &message))?;
        let bytes = encoded_bytes + size_of_val(&*message) as u64 + REQUEST_OVERHEAD;

        let (sender, result) = oneshot::channel();
        let request = Box::new(QueuedRequest {
            message,
            order: PlaceForOne::take(router, server.receiver),
            id: call.waiting.id,
            settings: call.settings.clone(),
            unsent: Unsent(Some(call.receipt.clone())),
            result: sender,
        });
        let number = self.next_number.fetch_add(1, Relaxed);
        let entry = Entry { request: Some(request), bytes, is_straggler: false };

        let is_new_queue = self.push(key, number, entry);
        if is_new_queue {
            let task = QueueTask {
                name: name.into(),
                calls: call.calls.clone(),
                router: router.clone(),
                server,
                key,
                has_ended: false,
                _client: client,
            };
            call.calls.peers.shared.spawn_until_stopped(task.run());
        }

        Place { call, key, number, result }.wait(name).await
    }

    /// Waits until the stragglers of the calls so far have been sent or given up.
    pub(crate) async fn flush(&self) {
        let end = self.next_number.load(Relaxed);
        self.changes.wait_until(|| !self.has_stragglers_before(end)).await;
    }

    fn has_stragglers_before(&self, end: u64) -> bool {
        let queues = self.queues.lock();
        let mut earlier = queues.values().flat_map(|queue| queue.entries.range(..end));
        earlier.any(|(_, entry)| entry.is_straggler)
    }

    /// Adds an entry. Returns whether that has created its queue, which then needs a task.
    fn push(&self, key: QueueKey, number: u64, entry: Entry) -> bool {
        let mut queues = self.queues.lock();
        let is_new = !queues.contains_key(&key);
        queues.entry(key).or_default().entries.insert(number, entry);
        is_new
    }

    /// Makes an entry a straggler, unless stragglers have used up their `limit` in bytes. Returns whether it has.
    fn try_keep(&self, key: QueueKey, number: u64, limit: u64) -> bool {
        let mut queues = self.queues.lock();
        let total: u64 = queues.values().map(|queue| queue.straggler_bytes).sum();
        let Some(queue) = queues.get_mut(&key) else {
            return false;
        };
        let Some(entry) = queue.entries.get_mut(&number) else {
            return false;
        };

        // As in a lane, one request may exceed the limit, so that none is too large.
        let has_room = total < limit && queue.straggler_bytes < limit / MEMORY_SHARES;
        if has_room {
            entry.is_straggler = true;
            queue.straggler_bytes += entry.bytes;
        }
        has_room
    }

    /// Takes a request out of its queue for its caller. Returns `None` if the queue's task has got to it.
    fn take_back(&self, key: QueueKey, number: u64) -> Option<Box<QueuedRequest>> {
        let mut queues = self.queues.lock();
        let entries = &mut queues.get_mut(&key)?.entries;
        let request = entries.get_mut(&number)?.request.take()?;
        entries.remove(&number);
        Some(request)
    }

    /// Takes the oldest request for the queue's task, and leaves its entry. Removes the queue if it is empty.
    fn begin_next(&self, key: QueueKey) -> Option<(u64, Box<QueuedRequest>)> {
        let mut queues = self.queues.lock();
        let Some((number, entry)) = queues.get_mut(&key)?.entries.iter_mut().next() else {
            queues.remove(&key);
            return None;
        };
        Some((*number, entry.request.take()?))
    }

    /// Removes the entry of a request that the queue's task has sent or given up.
    fn finish(&self, key: QueueKey, number: u64) {
        if let Some(queue) = self.queues.lock().get_mut(&key)
            && let Some(entry) = queue.entries.remove(&number)
            && entry.is_straggler
        {
            queue.straggler_bytes -= entry.bytes;
        }
        self.changes.on_change();
    }
}

/// A caller's hold on its queued request. Dropping it cancels the request, or leaves it as a straggler.
struct Place<'a, 'call> {
    call: &'a mut OpenRequest<'call>,
    key: QueueKey,
    number: u64,
    result: oneshot::Receiver<Result<OpenCall, CallError>>,
}

impl Place<'_, '_> {
    /// Waits until the request is in its lane, or has been given up.
    async fn wait(&mut self, name: &str) -> Result<(), CallError> {
        let settings = self.call.settings;
        let result = match timeout_at(settings.deadline, &mut self.result).await {
            Ok(result) => result,
            Err(_late) => {
                let request = self.call.calls.queues.take_back(self.key, self.number);
                if request.is_some() {
                    return Err(settings.busy(name));
                }
                // Only the task knows whether the request has left. It has the same deadline.
                (&mut self.result).await
            }
        };

        let sent = result.unwrap_or(Err(CallError::NodeStopped { may_have_run: false }))?;
        self.call.on_sent(sent);
        Ok(())
    }
}

impl Drop for Place<'_, '_> {
    fn drop(&mut self) {
        if self.result.is_terminated() {
            return;
        }

        // The call cancels a request that was sent before this point, and the task one that is sent after it.
        self.result.close();
        if let Ok(Ok(sent)) = self.result.try_recv() {
            self.call.on_sent(sent);
            return;
        }

        let calls = self.call.calls;
        let limit = calls.peers.shared.config.limits.retained;
        let is_kept =
            self.call.settings.may_finish() && calls.queues.try_keep(self.key, self.number, limit);
        if !is_kept {
            drop(calls.queues.take_back(self.key, self.number));
        }
    }
}

/// The task that empties one queue. If it is dropped before, as when its node stops, the requests are given up.
struct QueueTask {
    /// The name of the service.
    name: String,
    calls: Arc<Calls>,
    router: Arc<Router>,
    server: Target,
    key: QueueKey,
    /// The queue was emptied and removed, so the key may belong to a new one.
    has_ended: bool,
    _client: Arc<dyn Send + Sync>,
}

impl QueueTask {
    async fn run(mut self) {
        // This lasts as long as the queue, or the lane would return its slots to the server between two requests.
        let destination = Destination::Only(self.server.receiver);
        let _demand = self.router.keep_slots_for(&destination);

        while let Some((number, request)) = self.calls.queues.begin_next(self.key) {
            self.send(*request).await;
            self.calls.queues.finish(self.key, number);
            consume_budget().await;
        }
        self.has_ended = true;
    }

    /// Sends a request or gives it up, and tells its caller if that still waits.
    async fn send(&self, request: QueuedRequest) {
        let QueuedRequest { mut message, order, id, settings, mut unsent, mut result } = request;
        let cancelled = async {
            result.closed().await;
            if settings.may_finish() {
                pending::<()>().await;
            }
        };
        let assigned = tokio::select! {
            biased;
            () = cancelled => return,
            assigned = self.assign(&mut message, &settings, &order) => assigned,
        };

        // A lane settles the receipts of its requests itself.
        let sent_receipt = unsent.0.take_if(|_| assigned.is_ok());
        let has_caller = result.send(assigned).is_ok();
        if let Some(receipt) = sent_receipt
            && !has_caller
            && !settings.may_finish()
        {
            withdraw(&self.calls, &self.router, &receipt, self.server, id);
        }
    }

    /// Puts a request into the lane as soon as that has room, unless its deadline passes or the server is gone first.
    async fn assign(
        &self,
        message: &mut Outgoing,
        settings: &CallSettings,
        order: &PlaceForOne,
    ) -> Result<OpenCall, CallError> {
        if Instant::now() >= settings.deadline {
            return Err(settings.busy(&self.name));
        }

        let Target { node, receiver } = self.server;
        let assigned = tokio::select! {
            biased;
            assigned = self.router.assign_only_in_order(order, message) => assigned,
            () = sleep_until(settings.deadline) => return Err(settings.busy(&self.name)),
            () = self.calls.peers.wait_until_replaced_or_gone(node, receiver.boot) => Err(Unassigned::Full),
        };
        assigned.map_err(|why| error_of(&self.name, why, message))
    }
}

impl Drop for QueueTask {
    fn drop(&mut self) {
        if !self.has_ended {
            let queue = self.calls.queues.queues.lock().remove(&self.key);
            drop(queue);
            self.calls.queues.changes.on_change();
        }
    }
}
