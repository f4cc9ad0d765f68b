//! The calls of a node: those that wait for an answer, and those that its servers process.

use std::{
    any::Any,
    collections::HashMap,
    sync::{
        Arc, Once,
        atomic::{AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Serialize, de::DeserializeOwned};
use tokio::time::{Instant, sleep_until};

use super::{
    answers::AnswerReceiver,
    envelope::{EncodedResponse, Response, Status, answers_of},
    running::Running,
    waiting::{RejectsType, UnverifiedType, Waiting, WaitingCalls},
};
use crate::{
    Boot, Namespace, NodeId, ReceiverId,
    channel::{self, HostNode, Keeper},
    inbox::{AnnouncedType, Inbox, log_difference},
    lane::{Encodable, Volume},
    peers::Peers,
    router::{Outgoing, Router, Unassigned},
    wire::Flags,
};

/// The capacity for answers that have arrived. They are taken at once, so it limits those on their way.
const ANSWERS: Volume = Volume { messages: 64 * 1024, bytes: 4 << 20 };

/// The calls of a node.
pub(crate) struct Calls {
    pub(super) peers: Arc<Peers>,
    next: AtomicU64,
    pub(super) waiting: Arc<WaitingCalls>,
    pub(super) running: Arc<Running>,
    /// The routers to the answer receivers of other processes.
    routers: Mutex<HashMap<Boot, Arc<Router>>>,
    /// The receiver for answers is open.
    listening: Once,
    /// A sender for each one that was sent in a message, until that has arrived (protocol rule 38).
    kept: Mutex<HashMap<u64, KeptSender>>,
}

/// A sender that is kept because another one of its channel was sent in a message.
struct KeptSender {
    sender: Arc<dyn Send + Sync>,
    /// The message may come to another receiver, with the sender in it, until its outcome is known.
    may_come_again: bool,
    has_arrived: bool,
}

/// The answer to a call.
pub(super) enum Answer {
    Encoded(Status, Bytes),
    /// A whole response, whose type was announced.
    Announced(Status, Bytes, Arc<AnnouncedType>),
    /// Of a server in this process, not encoded.
    Here(Status, Option<Box<dyn AnswerValue>>),
}

/// An answer of unknown type: the client may expect another one.
pub(super) trait AnswerValue: Encodable + Send {
    fn into_any(self: Box<Self>) -> Box<dyn Any + Send>;
    /// Whether the answer has that type.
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
            // Begins at random: a server must not take requests of an earlier process of this node for those of this
            // one.
            next: AtomicU64::new(1 + (peers.shared.random().u64(..) >> 8)),
            peers,
            waiting: Arc::default(),
            running: Arc::default(),
            routers: Mutex::default(),
            listening: Once::new(),
            kept: Mutex::default(),
        })
    }

    /// Opens the receiver for answers to this process, and starts to watch the time limits of its calls. Clients,
    /// servers and senders in messages need both. Does nothing if that was done before.
    pub(crate) fn listen(self: &Arc<Self>) {
        let shared = &self.peers.shared;
        let Some((name, id)) = answers_of(shared.me.boot) else { return };
        // Other threads wait: an answer may come as soon as they have sent a request.
        self.listening.call_once(|| {
            let inbox =
                Inbox::new(id, name, ANSWERS, shared.config.limits.message, false, Arc::default());
            shared.inboxes.lock().insert(id, inbox.clone());
            AnswerReceiver::start(&inbox, self);
            let (waiting, timers) = (self.waiting.clone(), shared.timers.clone());
            let (running, peers) = (self.running.clone(), self.peers.clone());
            shared.spawn_until_stopped(async move {
                tokio::join!(waiting.watch(&timers), running.watch_callers(&peers));
            });
        });
    }

    /// The routers to the answer receivers of other processes.
    pub(crate) fn routers(&self) -> Vec<Arc<Router>> {
        self.routers.lock().values().cloned().collect()
    }

    /// Ends the calls of this process without an answer, as the node stops, and closes the routers for answers to other
    /// processes. Returns the kept senders, for the caller to drop when it holds no lock: they may be the last that
    /// keeps the node.
    #[must_use]
    pub(crate) fn close(&self) -> impl Drop + use<> {
        self.waiting.clear();
        let kept = std::mem::take(&mut *self.kept.lock());
        self.routers().iter().for_each(|router| router.close());
        kept.into_values().map(|kept| kept.sender).collect::<Vec<_>>()
    }

    /// The numbers of calls that wait for an answer, and of handlers that run here.
    #[cfg(test)]
    pub(crate) fn count(&self) -> (usize, usize) {
        (self.waiting.count(), self.running.count())
    }

    /// How many senders are kept because another one of the same channel was sent in a message, and is not known to
    /// have arrived.
    #[cfg(test)]
    pub(crate) fn kept(&self) -> usize {
        self.kept.lock().len()
    }

    // ---- calls of this process ----

    /// Registers a new call, whose answer can then arrive until `deadline`. The caller sends the request. `rejects`:
    /// whether an answer has another type than the client expects.
    pub(super) fn wait(&self, deadline: Instant, rejects: RejectsType) -> Waiting {
        self.waiting.add(self.next.fetch_add(1, Ordering::Relaxed), deadline, rejects)
    }

    /// Handles a message from another process, on the node `from`. An answer goes to the call that waits for it. A
    /// [notification](Status) stops the handler of a cancelled call, releases a kept sender, or tells a receiver that a
    /// sender is lost. `unverified`: the type of an answer, if that is not known to fit.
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

    /// Tells a server to stop the handler of the call `id`, or not to begin it, as its caller does not wait any more.
    /// Returns at once. `process`: that of the server, on the node `server`.
    pub(super) fn cancel(self: &Arc<Self>, server: NodeId, process: Boot, id: u64) {
        if process == self.peers.shared.me.boot {
            return self.running.cancel((server, id));
        }
        let Some(router) = self.router_to(server, process) else { return };
        let response = Response::<()> { id, status: Status::Cancelled, body: None };
        let mut message = Outgoing::new(response, Flags::default(), None);
        // A call may be dropped anywhere, even while its runtime ends: only a task of the node may wait.
        if router.assign(&mut message) == Err(Unassigned::Full) {
            let calls = self.clone();
            self.peers.shared.spawn_until_stopped(async move {
                let _gone = calls.tell_in_line(&router, &mut message, server, process, None).await;
            });
        }
    }

    // ---- senders in messages ----

    /// Keeps a sender while another one of its private channel is on its way in a message, so that the channel stays
    /// open (protocol rule 38). Returns the number of the kept one.
    pub(crate) fn keep(self: &Arc<Self>, sender: Arc<dyn Send + Sync>) -> u64 {
        self.listen();
        let id = self.next.fetch_add(1, Ordering::Relaxed);
        let kept = KeptSender { sender, may_come_again: false, has_arrived: false };
        self.kept.lock().insert(id, kept);
        id
    }

    /// Keeps the sender with the number `id` until the outcome of its message is known, even if the sent one arrives
    /// before.
    pub(crate) fn keep_until_outcome(&self, id: u64) {
        self.kept.lock().get_mut(&id).into_iter().for_each(|kept| kept.may_come_again = true);
    }

    /// Records that the sent sender has arrived. Drops the kept one, unless the message may come again.
    pub(crate) fn on_arrival(&self, id: u64) {
        let mut kept = self.kept.lock();
        let Some(known) = kept.get_mut(&id) else { return };
        known.has_arrived = true;
        let arrived = if known.may_come_again { None } else { kept.remove(&id) };
        // Dropped after the lock is free.
        drop(kept);
        drop(arrived);
    }

    /// Records that the message has its outcome, and comes to no other receiver. Returns the kept sender if the sent
    /// one has arrived, for the caller to drop: not under a lock. `Err(true)`: the sent one has not arrived, and the
    /// other is still kept. `Err(false)`: none is kept any more.
    pub(crate) fn on_outcome(&self, id: u64) -> Result<Arc<dyn Send + Sync>, bool> {
        let mut kept = self.kept.lock();
        let Some(known) = kept.get_mut(&id) else { return Err(false) };
        known.may_come_again = false;
        let arrived = if known.has_arrived { kept.remove(&id) } else { None };
        arrived.map(|kept| kept.sender).ok_or(true)
    }

    /// Removes a [kept](Self::keep) sender, and returns it if it was still there, for the caller to drop: not under a
    /// lock.
    pub(crate) fn release(&self, id: u64) -> Option<Arc<dyn Send + Sync>> {
        let kept = self.kept.lock().remove(&id);
        kept.map(|kept| kept.sender)
    }

    /// Tells a process that a sender has arrived which it had sent in a message.
    pub(crate) async fn report_arrival(&self, Keeper { node, process, number: id }: Keeper) {
        if process == self.peers.shared.me.boot {
            self.on_arrival(id);
        } else {
            let response = Response::<()> { id, status: Status::SenderArrived, body: None };
            // An error means that the process is gone, and keeps nothing.
            let _gone = self.tell(node, process, response, None).await;
        }
    }

    /// Tells the receiver of a private channel, which is at `node`, that a sender is lost which this process has passed
    /// on. Returns when the receiver knows that, or when its process counts as gone.
    pub(crate) async fn report_loss(&self, receiver: ReceiverId, node: NodeId) {
        let (me, process) = (&self.peers.shared.me, receiver.boot);
        if process == me.boot {
            return self.on_sender_lost(me.id, receiver.counter);
        }
        let response =
            Response::<()> { id: receiver.counter, status: Status::SenderLost, body: None };
        if self.tell(node, process, response, None).await.is_ok()
            && let Some(router) = self.router_to(node, process)
        {
            tokio::select! {
                () = router.flush() => {}
                () = router.without_lanes() => {}
            }
        }
    }

    /// Tells the receiver with the number `counter` in this process that a sender of its channel is lost: the node
    /// `from` has passed it on in a message, and it has not arrived.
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
        let told = self.tell(caller, process, response, deadline).await;
        if told == Err(Unassigned::Faulty) {
            let response = Response::<()> { id, status: Status::Unencodable, body: None };
            let _gone = self.tell(caller, process, response, deadline).await;
        }
    }

    /// Sends a response to the answer receiver of a process. If that has no room, waits for it until `deadline`, if
    /// there is one, or until the process counts as gone. Returns [`Unassigned::Faulty`] if the response cannot be
    /// encoded, and [`Unassigned::Closed`] if it was given up.
    async fn tell<T: Serialize + Send + 'static>(
        &self,
        node: NodeId,
        process: Boot,
        response: Response<T>,
        deadline: Option<Instant>,
    ) -> Result<(), Unassigned> {
        let router = self.router_to(node, process).ok_or(Unassigned::Closed)?;
        let mut message = Outgoing::new(response, Flags::default(), None);
        match router.assign(&mut message) {
            // In a box, as few answers have to wait, and each call that is handled has room for this.
            Err(Unassigned::Full) => {
                Box::pin(self.tell_in_line(&router, &mut message, node, process, deadline)).await
            }
            assigned => assigned,
        }
    }

    /// Waits until the answer receiver of a process has room for a response, and sends it. Gives up as
    /// [`tell`](Self::tell).
    async fn tell_in_line<T: Serialize + Send + 'static>(
        &self,
        router: &Arc<Router>,
        message: &mut Outgoing<Response<T>>,
        node: NodeId,
        process: Boot,
        deadline: Option<Instant>,
    ) -> Result<(), Unassigned> {
        tokio::select! {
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
            () = sleep_until(deadline) => {}
            () = self.peers.lost(node, process) => {}
        }
    }

    /// Returns the router to the answer receiver of a process. Creates one if there is none with a lane, and then
    /// removes the other routers without a lane: their processes count as gone. Never `None`: see [`answers_of`].
    fn router_to(&self, node: NodeId, process: Boot) -> Option<Arc<Router>> {
        let mut routers = self.routers.lock();
        if let Some(router) = routers.get(&process).filter(|router| router.has_lanes()) {
            return Some(router.clone());
        }
        let gone: Vec<_> = routers.extract_if(|_, router| !router.has_lanes()).collect();
        let (name, receiver) = answers_of(process)?;
        let router = Router::new(name, self.peers.clone());
        router.connect(receiver, node);
        routers.insert(process, router.clone());
        drop(routers);
        for (_, router) in gone {
            router.close();
            router.drop_requeued();
        }
        Some(router)
    }
}

impl Answer {
    /// Decodes the answer. `None` if there is only a status, or if the answer has another type than the client expects.
    /// `service`: the channel that the log names then. `host` opens the senders in the answer.
    pub(super) fn read<T: DeserializeOwned + 'static>(
        self,
        service: &Namespace,
        host: &Arc<dyn HostNode>,
    ) -> (Status, Option<T>) {
        match self {
            Self::Encoded(status, body) => {
                (status, channel::decode::<Option<T>>(&body, host).unwrap_or_default())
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
