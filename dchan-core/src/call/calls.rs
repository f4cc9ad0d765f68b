//! The call state of a node: outgoing calls that wait for an answer, and incoming calls that its servers are handling.

use std::{
    any::Any,
    collections::BTreeMap,
    sync::{
        Arc, Once,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Serialize, de::DeserializeOwned};
use tokio::time::{Instant, sleep_until};

use super::{
    answers::AnswerReceiver,
    envelope::{EncodedResponse, Response, Status, answer_receiver},
    running::Running,
    waiting::{RejectsType, UnverifiedType, Waiting, WaitingCalls},
};
use crate::{
    Boot, Namespace, NodeId, ReceiverId,
    channel::{self, HostNode, Keeper},
    config::SizeLimit,
    inbox::{AnnouncedType, Inbox, log_difference},
    lane::{Encodable, Volume},
    peers::Peers,
    router::{Choice, Outgoing, Router, Unassigned},
    wire::Flags,
};

/// The capacity of the receiver for answers. Answers are taken as soon as they arrive, so this limits the answers in
/// flight. One node gets at most half of it.
const ANSWER_CAPACITY: Volume = Volume { messages: 64 * 1024, bytes: 8 << 20 };

/// The calls of a node.
pub(crate) struct Calls {
    pub(super) peers: Arc<Peers>,
    next: AtomicU64,
    pub(super) waiting: Arc<WaitingCalls>,
    pub(super) running: Arc<Running>,
    /// The routers to the answer receivers of other processes.
    routers: Mutex<BTreeMap<(Boot, SizeLimit), Arc<Router>>>,
    /// The node is stopping, so no more routers are created. Changed while `routers` is locked.
    is_closed: AtomicBool,
    /// Completed once the receiver for answers is open.
    listening: Once,
    /// The same for the receiver of [large](SizeLimit::Large) answers.
    listening_for_large: Once,
    /// One kept sender for each sender in transit in a message, until the latter has arrived (protocol rule 38).
    kept: Mutex<BTreeMap<u64, KeptSender>>,
}

/// A sender that is kept alive because another sender of its channel is in transit in a message.
struct KeptSender {
    sender: Arc<dyn Send + Sync>,
    /// Whether the message, with the sender in it, can still be redelivered because its outcome is not yet known.
    may_come_again: bool,
    has_arrived: bool,
}

/// The answer to a call.
pub(super) enum Answer {
    Encoded(Status, Bytes),
    /// A whole response, whose type was announced.
    Announced(Status, Bytes, Arc<AnnouncedType>),
    /// The answer of a server in this process, which is not encoded.
    Here(Status, Option<Box<dyn AnswerValue>>),
}

/// A type-erased answer. The client may expect a different type.
pub(super) trait AnswerValue: Encodable + Send {
    fn into_any(self: Box<Self>) -> Box<dyn Any + Send>;
    /// Returns whether the answer has the type `other`.
    fn is(&self, other: std::any::TypeId) -> bool;
}

impl<T: Serialize + Send + 'static> AnswerValue for T {
    fn into_any(self: Box<Self>) -> Box<dyn Any + Send> {
        self
    }

    fn is(&self, other: std::any::TypeId) -> bool {
        other == std::any::TypeId::of::<T>()
    }
}

impl Calls {
    pub(crate) fn new(peers: Arc<Peers>) -> Arc<Self> {
        Arc::new(Self {
            // Start at a random number, so that a server cannot confuse the requests of this process with those of an
            // earlier process of the same node.
            next: AtomicU64::new(1 + (peers.shared.random().u64(..) >> 8)),
            peers,
            waiting: Arc::default(),
            running: Arc::default(),
            routers: Mutex::default(),
            is_closed: AtomicBool::new(false),
            listening: Once::new(),
            listening_for_large: Once::new(),
            kept: Mutex::default(),
        })
    }

    /// Opens this process's receiver for answers, and starts enforcing the timeouts of its calls. Clients, servers and
    /// senders in messages need both. Only the first call has an effect.
    pub(crate) fn listen(self: &Arc<Self>) {
        let shared = &self.peers.shared;
        // Other threads must wait here, because an answer can arrive as soon as they have sent a request.
        self.listening.call_once(|| {
            self.open_receiver(SizeLimit::Configured);
            let (waiting, timers) = (self.waiting.clone(), shared.timers.clone());
            let (running, peers) = (self.running.clone(), self.peers.clone());
            shared.spawn_until_stopped(async move {
                tokio::join!(waiting.watch(&timers), running.watch_callers(&peers));
            });
        });
    }

    /// Opens the receiver for the answers of services with this limit. Call it in addition to [`listen`](Self::listen).
    pub(crate) fn listen_for(self: &Arc<Self>, limit: SizeLimit) {
        if limit == SizeLimit::Large {
            self.listening_for_large.call_once(|| self.open_receiver(limit));
        }
    }

    fn open_receiver(self: &Arc<Self>, limit: SizeLimit) {
        let shared = &self.peers.shared;
        let Some((name, id)) = answer_receiver(shared.me.boot, limit) else {
            return;
        };
        let max_message = limit.bytes(shared.config.limits.message);
        let inbox = Inbox::new(id, name, ANSWER_CAPACITY, max_message, false, Arc::default());
        inbox.with(|core| core.keep_half_free());
        shared.inboxes.lock().insert(id, inbox.clone());
        AnswerReceiver::start(&inbox, self);
    }

    /// The routers to the answer receivers of other processes.
    pub(crate) fn routers(&self) -> Vec<Arc<Router>> {
        self.routers.lock().values().cloned().collect()
    }

    /// Ends the calls of this process without an answer because the node is stopping, and closes the routers for
    /// answers to other processes. Returns the kept senders. The caller must drop them while it holds no lock, because
    /// they may hold the last reference to the node.
    #[must_use]
    pub(crate) fn close(&self) -> impl Drop + use<> {
        self.waiting.clear();
        let kept = std::mem::take(&mut *self.kept.lock());
        let routers = self.routers.lock();
        self.is_closed.store(true, Ordering::Relaxed);
        routers.values().for_each(|router| router.close());
        drop(routers);
        kept.into_values().map(|kept| kept.sender).collect::<Vec<_>>()
    }

    /// The numbers of calls that wait for an answer, and of handlers that run here.
    #[cfg(test)]
    pub(crate) fn count(&self) -> (usize, usize) {
        (self.waiting.count(), self.running.count())
    }

    /// Returns the number of senders kept for senders in transit that are not known to have arrived.
    #[cfg(test)]
    pub(crate) fn kept(&self) -> usize {
        self.kept.lock().len()
    }

    // ---- calls of this process ----

    /// Registers a new call, whose answer can then arrive until `deadline`. The caller sends the request. `rejects`
    /// checks whether the type of an answer is incompatible with the client's.
    pub(super) fn wait(&self, deadline: Instant, rejects: RejectsType) -> Waiting {
        self.waiting.add(self.next.fetch_add(1, Ordering::Relaxed), deadline, rejects)
    }

    /// Handles a response from another process on the node `from`. An answer goes to the call that waits for it. A
    /// [notification](Status) stops the handler of a cancelled call, releases a kept sender, or reports a lost sender
    /// to a receiver. `unverified` is the type of an answer, unless that is known to be compatible.
    pub(super) fn on_response(
        &self,
        from: NodeId,
        response: EncodedResponse,
        unverified: Option<UnverifiedType<'_>>,
    ) {
        let EncodedResponse { id, status, body, announced_type } = response;
        match status {
            Status::Cancelled => return self.running.cancel((from, id)),
            Status::SenderArrived => return self.on_arrival(id),
            Status::SenderLost => return self.on_sender_lost(from, id),
            Status::Answered | Status::Panicked | Status::Unencodable => {}
        }
        let answer = || match announced_type {
            Some(announced_type) => Answer::Announced(status, body, announced_type),
            None => Answer::Encoded(status, body),
        };
        self.waiting.answer(id, answer, unverified);
    }

    /// Tells a server to stop the handler of the call `id`, or not to start it, because the caller no longer waits.
    /// Does not block. `process` is the server's process on the node `server`.
    pub(super) fn cancel(self: &Arc<Self>, server: NodeId, process: Boot, id: u64) {
        if process == self.peers.shared.me.boot {
            return self.running.cancel((server, id));
        }
        let Some(router) = self.router_to(server, process, SizeLimit::Configured) else {
            return;
        };
        let response = Response::<()> { id, status: Status::Cancelled, body: None };
        let mut message = Outgoing::new(response, Flags::default(), None);
        // A call can be dropped anywhere, even while its runtime shuts down, so any waiting is left to a task of the
        // node.
        if router.assign(&mut message) == Err(Unassigned::Full) {
            let calls = self.clone();
            self.peers.shared.spawn_until_stopped(async move {
                let _gone = calls.tell_in_line(&router, &mut message, server, process, None).await;
            });
        }
    }

    // ---- senders in messages ----

    /// Keeps a sender alive while another sender of its private channel is in transit in a message, so that the channel
    /// stays open (protocol rule 38). Returns the number of the kept sender.
    pub(crate) fn keep(self: &Arc<Self>, sender: Arc<dyn Send + Sync>) -> u64 {
        self.listen();
        let id = self.next.fetch_add(1, Ordering::Relaxed);
        let kept = KeptSender { sender, may_come_again: false, has_arrived: false };
        self.kept.lock().insert(id, kept);
        id
    }

    /// Keeps the sender `id` until the outcome of the message is known, even if the passed sender arrives earlier.
    pub(crate) fn keep_until_outcome(&self, id: u64) {
        self.kept
            .lock()
            .get_mut(&id)
            .into_iter()
            .for_each(|kept| kept.may_come_again = true);
    }

    /// Records that the passed sender has arrived. Drops the kept sender, unless the message can still be redelivered.
    pub(crate) fn on_arrival(&self, id: u64) {
        let mut kept = self.kept.lock();
        let Some(known) = kept.get_mut(&id) else {
            return;
        };
        known.has_arrived = true;
        let arrived = if known.may_come_again { None } else { kept.remove(&id) };
        // Drop the sender only after releasing the lock.
        drop(kept);
        drop(arrived);
    }

    /// Records that the message is settled and will not be redelivered.
    ///
    /// If the passed sender has arrived, returns the kept sender, which the caller must drop while it holds no lock.
    /// Returns `Err(true)` if the passed sender has not arrived and a sender is still kept, and `Err(false)` if none is
    /// kept any more.
    pub(crate) fn on_outcome(&self, id: u64) -> Result<Arc<dyn Send + Sync>, bool> {
        let mut kept = self.kept.lock();
        let Some(known) = kept.get_mut(&id) else {
            return Err(false);
        };
        known.may_come_again = false;
        let arrived = if known.has_arrived { kept.remove(&id) } else { None };
        arrived.map(|kept| kept.sender).ok_or(true)
    }

    /// Removes a [kept](Self::keep) sender and returns it, if it still exists. The caller must drop it while it holds
    /// no lock.
    pub(crate) fn release(&self, id: u64) -> Option<Arc<dyn Send + Sync>> {
        let kept = self.kept.lock().remove(&id);
        kept.map(|kept| kept.sender)
    }

    /// Notifies a process that the sender which it passed in a message has arrived.
    pub(crate) async fn report_arrival(&self, Keeper { node, process, number: id }: Keeper) {
        if process == self.peers.shared.me.boot {
            self.on_arrival(id);
        } else {
            let response = Response::<()> { id, status: Status::SenderArrived, body: None };
            // An error means that the process is gone, and keeps nothing.
            let _gone = self.tell(node, process, SizeLimit::Configured, response, None).await;
        }
    }

    /// Notifies the receiver of a private channel, which is on `node`, that a sender passed on by this process is lost.
    /// Returns once the receiver has been notified or its process is considered gone.
    pub(crate) async fn report_loss(&self, receiver: ReceiverId, node: NodeId) {
        let (me, process) = (&self.peers.shared.me, receiver.boot);
        if process == me.boot {
            return self.on_sender_lost(me.id, receiver.counter);
        }
        let response =
            Response::<()> { id: receiver.counter, status: Status::SenderLost, body: None };
        if self.tell(node, process, SizeLimit::Configured, response, None).await.is_ok()
            && let Some(router) = self.router_to(node, process, SizeLimit::Configured)
        {
            tokio::select! {
                biased;
                () = router.flush() => {}
                () = router.without_lanes() => {}
            }
        }
    }

    /// Notifies the receiver number `counter` in this process that a sender of its channel is lost: the node `from`
    /// passed it on in a message, and it did not arrive.
    fn on_sender_lost(&self, from: NodeId, counter: u64) {
        let shared = &self.peers.shared;
        if let Some(inbox) = shared.inbox(&ReceiverId { boot: shared.me.boot, counter }) {
            inbox.with(|core| core.on_passed_sender_lost(from));
        }
    }

    // ---- calls of other processes ----

    /// Sends the answer to a call or, if that cannot be encoded, an error. Gives up at the `deadline` of the call, if
    /// it has one, or when the caller's process counts as gone.
    pub(super) async fn answer<T: Serialize + Send + 'static>(
        &self,
        caller: NodeId,
        process: Boot,
        limit: SizeLimit,
        response: Response<T>,
        deadline: Option<Instant>,
    ) {
        let Response { id, status, body: response_body } = response;
        if process == self.peers.shared.me.boot {
            let body = |body: T| Box::new(body) as Box<dyn AnswerValue>;
            let answer = || Answer::Here(status, response_body.map(body));
            return self.waiting.answer(id, answer, None);
        }
        let response = Response { id, status, body: response_body };
        let told = self.tell(caller, process, limit, response, deadline).await;
        if told == Err(Unassigned::Faulty) {
            let response = Response::<()> { id, status: Status::Unencodable, body: None };
            let _gone = self.tell(caller, process, limit, response, deadline).await;
        }
    }

    /// Sends a response to the answer receiver of a process. If that receiver has no capacity, waits until `deadline`,
    /// if there is one, or until the process is considered gone. Returns [`Unassigned::Faulty`] if the response cannot
    /// be encoded, and [`Unassigned::Closed`] if the wait was abandoned.
    async fn tell<T: Serialize + Send + 'static>(
        &self,
        node: NodeId,
        process: Boot,
        limit: SizeLimit,
        response: Response<T>,
        deadline: Option<Instant>,
    ) -> Result<(), Unassigned> {
        let router = self.router_to(node, process, limit).ok_or(Unassigned::Closed)?;
        let mut message = Outgoing::new(response, Flags::default(), None);
        match router.assign(&mut message) {
            // Boxed, because few answers have to wait, and this future would enlarge that of every call being handled.
            Err(Unassigned::Full) => {
                Box::pin(self.tell_in_line(&router, &mut message, node, process, deadline)).await
            }
            assigned => assigned,
        }
    }

    /// Waits until the answer receiver of a process has capacity for a response, and sends it. Gives up under the same
    /// conditions as [`tell`](Self::tell).
    async fn tell_in_line(
        &self,
        router: &Arc<Router>,
        message: &mut Outgoing,
        node: NodeId,
        process: Boot,
        deadline: Option<Instant>,
    ) -> Result<(), Unassigned> {
        tokio::select! {
            biased;
            assigned = router.assign_in_line(message) => assigned,
            () = router.without_lanes() => Err(Unassigned::Closed),
            () = self.not_awaited(node, process, deadline) => Err(Unassigned::Closed),
        }
    }

    /// Waits until a process no longer waits for a response: at `deadline`, or when the process is
    /// [lost](Peers::has_lost). Without a deadline, it is enough that the process is [presumed gone](Peers::may_live).
    async fn not_awaited(&self, node: NodeId, process: Boot, deadline: Option<Instant>) {
        let Some(deadline) = deadline else {
            return self.peers.presumed_gone(node, process).await;
        };
        tokio::select! {
            biased;
            () = sleep_until(deadline) => {}
            () = self.peers.lost(node, process) => {}
        }
    }

    /// Returns the router to the answer receiver of a process. If there is no such router with a lane, creates one and
    /// removes all routers without a lane, whose processes are considered gone. Returns `None` instead of creating
    /// one if the node is stopping, because the shutdown would wait for its lane in vain.
    fn router_to(&self, node: NodeId, process: Boot, limit: SizeLimit) -> Option<Arc<Router>> {
        let mut routers = self.routers.lock();
        if let Some(router) = routers.get(&(process, limit)).filter(|router| router.has_lanes()) {
            return Some(router.clone());
        }
        if self.is_closed.load(Ordering::Relaxed) {
            return None;
        }
        let (kept, gone): (BTreeMap<_, _>, BTreeMap<_, _>) = std::mem::take(&mut *routers)
            .into_iter()
            .partition(|(_, router)| router.has_lanes());
        *routers = kept;
        let (name, receiver) = answer_receiver(process, limit)?;
        let router = Router::with_choice(name, Choice::for_service(limit), self.peers.clone());
        router.connect(receiver, node);
        routers.insert((process, limit), router.clone());
        drop(routers);
        for (_, router) in gone {
            router.close();
            router.abandon_backlog();
        }
        Some(router)
    }
}

impl Answer {
    /// Decodes the answer. The value is `None` if the response has only a status, or if its type is incompatible with
    /// the client's. `service` is the channel to name in the log in that case. `host` opens the senders in the answer.
    pub(super) fn read<T: DeserializeOwned + 'static>(
        self,
        service: &Namespace,
        host: &Arc<dyn HostNode>,
    ) -> (Status, Option<T>) {
        match self {
            Self::Encoded(status, body) => {
                let mut answer = None::<Option<T>>;
                channel::decode(&mut answer, &body, host);
                (status, answer.flatten())
            }
            Self::Announced(status, response, announced_type) => {
                let matching = host.field_matching();
                let decode =
                    || announced_type.decode_answer::<Response<T>>(&response, service, matching);
                let read = channel::decode_by(host, decode);
                let why = |why| log_difference(service, host.process().0, &why);
                (status, read.map_err(why).ok().and_then(|response| response.body))
            }
            Self::Here(status, None) => (status, None),
            Self::Here(status, Some(value)) if value.is(std::any::TypeId::of::<T>()) => {
                (status, value.into_any().downcast().ok().map(|value| *value))
            }
            Self::Here(status, Some(value)) => {
                (status, channel::convert_answer(&*value, service, host))
            }
        }
    }
}
