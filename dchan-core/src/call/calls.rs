//! The call state of a node: outgoing calls that wait for an answer, and incoming calls that its servers are handling.
//!
//! Senders that travel in messages are tracked here too, because their notifications use the receiver for answers. A
//! *passed* sender is one in a message. Its process holds a *kept* sender of the same channel until the passed one has
//! arrived, so that a private channel does not end while its last sender travels (rule `passed-sender`).
//!
//! A process is named by its `Boot` id. It has one receiver for answers, and a second one for the answers of those node
//! services whose `SizeLimit` is `Large`.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Once,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use parking_lot::Mutex;
use serde::Serialize;
use tokio::time::{Instant, timeout_at};

use super::{
    answer::Answer,
    answer_lanes::{AnswerLane, AnswerLanes, LANES_OF_NODE},
    answers::AnswerReceiver,
    envelope::{Response, Status, answer_receiver},
    given_up::GivenUp,
    running::Running,
    server_queues::ServerQueues,
    stream::{Orphan, Streams},
    waiting::{Waiting, WaitingCalls},
};
use crate::{
    Boot, NodeId, ReceiverId,
    channel::Keeper,
    config::SizeLimit,
    inbox::Inbox,
    lane::Volume,
    peers::Peers,
    router::{Choice, Outgoing, Router, Unassigned},
    wire::Flags,
};

/// The capacity of the receiver for answers. Answers are taken as soon as they arrive, so this limits the answers in
/// flight. One node gets at most half of it, and so each of its lanes 4 MiB.
const ANSWER_CAPACITY: Volume = Volume { messages: 100_000, bytes: 128 << 20 };
/// The capacity of the receiver for [large](SizeLimit::Large) answers, to which a node has only one lane.
const LARGE_ANSWER_CAPACITY: Volume = Volume { messages: 64 * 1024, bytes: 8 << 20 };

/// The calls of a node.
pub(crate) struct Calls {
    pub(super) peers: Arc<Peers>,
    /// The number of the next request or kept sender. Each retry or hedge of a call has a number of its own.
    next_id: AtomicU64,
    pub(super) waiting: Arc<WaitingCalls>,
    pub(super) running: Arc<Running>,
    pub(super) streams: Streams,
    pub(crate) queues: ServerQueues,
    pub(crate) given_up: Arc<GivenUp>,
    pub(super) lanes: Arc<AnswerLanes>,
    /// The routers to the answer receivers of other processes. Each has one lane.
    routers: Mutex<BTreeMap<(Boot, AnswerLane), Arc<Router>>>,
    /// The node is stopping, so no more routers are created. Changed while `routers` is locked.
    is_closed: AtomicBool,
    /// Completed once the receiver for answers is open.
    listening: Once,
    /// Completed once the receiver for [large](SizeLimit::Large) answers is open.
    listening_for_large: Once,
    /// The kept senders by their numbers, one for each passed sender that is in transit.
    kept: Mutex<BTreeMap<u64, KeptSender>>,
}

/// A sender that is kept alive because another sender of its channel is in transit in a message.
struct KeptSender {
    sender: Arc<dyn Send + Sync>,
    /// Whether the message, with the sender in it, can still be redelivered because its outcome is not yet known. Its
    /// next receiver would decode the sender again, so one arrival is not enough.
    may_come_again: bool,
    /// Whether the passed sender has arrived in the receiving process.
    has_arrived: bool,
}

/// The state of a passed sender at the time when its message is settled.
pub(crate) enum Transfer {
    /// The passed sender has arrived. This is the kept sender, which the caller must drop while it holds no lock.
    Arrived(Arc<dyn Send + Sync>),
    /// No arrival has been reported, so a sender is still kept.
    Unconfirmed,
    /// The kept sender has already been released.
    Over,
}

/// How long a response waits for room in its lane. It is given up in any case when the lane is.
#[derive(Clone, Copy)]
pub(super) enum Wait {
    /// Until this deadline, or until the process is [lost](Peers::has_lost).
    Until(Instant),
    /// Until the process is [presumed gone](Peers::may_live).
    WhileItMayLive,
    /// Until the process is lost. One that is only presumed gone may come back and resume its lanes, and nothing would
    /// show it that the response is missing. A stream has no deadline that would then end its wait.
    UntilLost,
}

impl Calls {
    pub(crate) fn new(peers: Arc<Peers>) -> Arc<Self> {
        // Start at a random number, so that a server cannot confuse the requests of this process with those of an
        // earlier process of the same node. The shift leaves room for counting up. 0 is never used, because in a
        // `Keeper` it means that no sender is kept.
        let first_id = 1 + (peers.shared.unique_number() >> 8);

        Arc::new(Self {
            next_id: AtomicU64::new(first_id),
            peers,
            waiting: Arc::default(),
            running: Arc::default(),
            streams: Streams::default(),
            queues: ServerQueues::default(),
            given_up: Arc::default(),
            lanes: Arc::default(),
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

            let waiting = self.waiting.clone();
            let timers = shared.timers.clone();
            let running = self.running.clone();
            let peers = self.peers.clone();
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

    /// Creates the inbox for the answers with this limit, and starts draining it.
    fn open_receiver(self: &Arc<Self>, limit: SizeLimit) {
        let shared = &self.peers.shared;
        let Some((name, id)) = answer_receiver(shared.me.boot, limit) else {
            return;
        };

        let max_message = limit.bytes(shared.config.limits.message);
        let (capacity, lanes_of_node) = match limit {
            SizeLimit::Configured => (ANSWER_CAPACITY, LANES_OF_NODE as u64),
            SizeLimit::Large => (LARGE_ANSWER_CAPACITY, 1),
        };
        let inbox = Inbox::new(id, name, capacity, max_message, true, Arc::default());
        inbox.with(|core| core.keep_half_free(lanes_of_node));

        shared.inboxes.lock().insert(id, inbox.clone());
        AnswerReceiver::start(&inbox, self);
    }

    /// Returns the routers to the answer receivers of other processes.
    pub(crate) fn routers(&self) -> Vec<Arc<Router>> {
        self.routers.lock().values().cloned().collect()
    }

    /// Ends the calls of this process without an answer because the node is stopping, and closes the routers for
    /// answers to other processes. Returns the kept senders. The caller must drop them while it holds no lock, because
    /// they may hold the last reference to the node.
    #[must_use]
    pub(crate) fn close(&self) -> impl Drop + use<> {
        self.waiting.clear();
        self.streams.close();
        let kept = std::mem::take(&mut *self.kept.lock());

        // The flag is set under the lock, so a new router is either closed here or never created.
        let routers = self.routers.lock();
        self.is_closed.store(true, Ordering::Relaxed);
        for router in routers.values() {
            router.close();
        }
        drop(routers);

        kept.into_values().map(|kept| kept.sender).collect::<Vec<_>>()
    }

    /// The numbers of calls that wait for an answer, and of handlers that run here.
    #[cfg(test)]
    pub(crate) fn count(&self) -> (usize, usize) {
        let (inlets, outlets) = self.streams.count();
        (self.waiting.count().max(inlets), self.running.count().max(outlets))
    }

    /// Returns the number of senders kept for senders in transit that are not known to have arrived.
    #[cfg(test)]
    pub(crate) fn kept(&self) -> usize {
        self.kept.lock().len()
    }

    // ---- calls of this process ----

    /// Registers a new request, whose answer can then arrive until `deadline`. The caller sends the request.
    pub(super) fn register(&self, deadline: Instant) -> Waiting {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        self.waiting.add(id, deadline)
    }

    /// Handles a response other than an item, from a process on the node `from`, which may be this one. An answer goes to
    /// the call that waits for it. A [notification](Status) stops the handler of a cancelled call, grants credit to a
    /// stream, releases a kept sender, or reports a lost sender to a receiver.
    pub(super) fn on_response(self: &Arc<Self>, from: NodeId, id: u64, response: Answer) {
        match response.status() {
            Status::Answered | Status::AnsweredErr | Status::WrongKind => {
                self.waiting.answer(id, response);
            }
            Status::Panicked
            | Status::Unencodable
            | Status::TooLarge { .. }
            | Status::Ended { .. }
            | Status::Failed
            | Status::Unread { .. }
            | Status::Interrupted => match self.streams.inlet(id) {
                Some(inlet) => inlet.on_end(from, id, response),
                None => self.waiting.answer(id, response),
            },
            Status::Began { server } => match self.streams.inlet(id) {
                Some(inlet) => inlet.on_handler_began(from, id),
                None => self.streams.orphans.cancel(self, Orphan { node: from, server, id }),
            },
            // Items are many, and go straight to their inlets.
            Status::Item { .. } | Status::Bundle { .. } => {}
            Status::Credit { limit } => {
                if let Some(outlet) = self.streams.outlet((from, id)) {
                    outlet.on_credit(limit);
                }
            }
            Status::Cancelled => {
                // In this order, a stream that is beginning finds either the early cancellation or this.
                self.running.cancel((from, id));
                if let Some(outlet) = self.streams.outlet((from, id)) {
                    outlet.on_cancelled();
                }
            }
            Status::SenderArrived => self.on_sender_arrived(id),
            Status::SenderLost => self.on_sender_lost(from, id),
        }
    }

    /// Tells a server to stop the handler of the call `id`, or not to start it, because the caller no longer waits.
    /// Does not block. `process` is the server's process on the node `server`.
    pub(super) fn cancel(self: &Arc<Self>, server: NodeId, process: Boot, id: u64) {
        if self.try_notify(server, process, id, Status::Cancelled) {
            return;
        }

        // A call can be dropped anywhere, even while its runtime shuts down, so any waiting is left to a task of the
        // node.
        let calls = self.clone();
        self.peers.shared.spawn_until_stopped(async move {
            calls.notify(server, process, id, Status::Cancelled, Wait::UntilLost).await;
        });
    }

    /// Sends a notification to a process on `node`, which may be this one. Returns `false` if the common lane has no room
    /// for it, so that it must be [sent in line](Self::notify).
    pub(super) fn try_notify(
        self: &Arc<Self>,
        node: NodeId,
        process: Boot,
        id: u64,
        status: Status,
    ) -> bool {
        if process == self.peers.shared.me.boot {
            self.on_response(node, id, Answer::Local(status, None));
            return true;
        }

        let Some(router) = self.router_to(node, process, AnswerLane::COMMON) else {
            return true;
        };
        let response = Response::<()> { id, status, body: None };
        router.assign(&mut Outgoing::new(response, Flags::default(), None)) != Err(Unassigned::Full)
    }

    /// Puts the items that streams have gathered into their lanes, in case the task for that is stuck on a blocked thread.
    pub(crate) fn send_bundles(self: &Arc<Self>) {
        self.streams.bundles.send_all(self);
    }

    /// Writes the notifications for a process to its connection, without waiting for this task to yield.
    pub(super) fn send_notifications(&self, node: NodeId, process: Boot) {
        if process != self.peers.shared.me.boot
            && let Some(router) = self.router_to(node, process, AnswerLane::COMMON)
        {
            router.send_waiting();
        }
    }

    /// Sends a notification to another process, as soon as the common lane has room, unless `wait` ends before.
    pub(super) async fn notify(
        &self,
        node: NodeId,
        process: Boot,
        id: u64,
        status: Status,
        wait: Wait,
    ) {
        let response = Response::<()> { id, status, body: None };
        let _gone = self.tell(node, process, AnswerLane::COMMON, response, wait).await;
    }

    // ---- senders in messages ----

    /// Keeps a sender alive while another sender of its private channel is in transit in a message, so that the channel
    /// stays open (rule `passed-sender`). Returns the number of the kept sender.
    pub(crate) fn keep_sender(self: &Arc<Self>, sender: Arc<dyn Send + Sync>) -> u64 {
        // The arrival is reported to the receiver for answers.
        self.listen();

        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let kept = KeptSender { sender, may_come_again: false, has_arrived: false };
        self.kept.lock().insert(id, kept);
        id
    }

    /// Keeps the sender `id` until the outcome of the message is known, even if the passed sender arrives earlier.
    pub(crate) fn keep_until_outcome(&self, id: u64) {
        if let Some(kept) = self.kept.lock().get_mut(&id) {
            kept.may_come_again = true;
        }
    }

    /// Records that the passed sender has arrived. Drops the kept sender, unless the message can still be redelivered.
    pub(crate) fn on_sender_arrived(&self, id: u64) {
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
    pub(crate) fn on_message_settled(&self, id: u64) -> Transfer {
        let mut kept = self.kept.lock();
        let Some(known) = kept.get_mut(&id) else {
            return Transfer::Over;
        };
        known.may_come_again = false;

        let arrived = if known.has_arrived { kept.remove(&id) } else { None };
        match arrived {
            Some(arrived) => Transfer::Arrived(arrived.sender),
            None => Transfer::Unconfirmed,
        }
    }

    /// Removes a [kept](Self::keep_sender) sender and returns it, if it still exists. The caller must drop it while it
    /// holds no lock.
    pub(crate) fn release_sender(&self, id: u64) -> Option<Arc<dyn Send + Sync>> {
        let kept = self.kept.lock().remove(&id);
        kept.map(|kept| kept.sender)
    }

    /// Notifies a process that the sender which it passed in a message has arrived.
    pub(crate) async fn report_arrival(&self, Keeper { node, process, number: id }: Keeper) {
        if process == self.peers.shared.me.boot {
            self.on_sender_arrived(id);
        } else {
            self.notify(node, process, id, Status::SenderArrived, Wait::WhileItMayLive)
                .await;
        }
    }

    /// Notifies the receiver of a private channel, which is on `node`, that a sender passed on by this process is lost.
    /// Returns once the receiver has been notified or its process is considered gone.
    pub(crate) async fn report_loss(&self, receiver: ReceiverId, node: NodeId) {
        let me = &self.peers.shared.me;
        let process = receiver.boot;
        if process == me.boot {
            self.on_sender_lost(me.id, receiver.counter);
            return;
        }

        let response =
            Response::<()> { id: receiver.counter, status: Status::SenderLost, body: None };
        let told = self
            .tell(node, process, AnswerLane::COMMON, response, Wait::WhileItMayLive)
            .await;
        if told.is_err() {
            return;
        }

        // The notification is only in its lane so far. It must arrive before the caller drops the kept sender.
        if let Some(router) = self.router_to(node, process, AnswerLane::COMMON) {
            tokio::select! {
                biased;
                () = router.flush() => {}
                () = router.wait_until_no_lane_is_left() => {}
            }
        }
    }

    /// Notifies the receiver number `counter` in this process that a sender of its channel is lost: the node `from`
    /// passed it on in a message, and it did not arrive.
    fn on_sender_lost(&self, from: NodeId, counter: u64) {
        let shared = &self.peers.shared;
        if let Some(inbox) = shared.inbox(&ReceiverId { boot: shared.me.boot, counter }) {
            inbox.with(|core| core.on_one_sender_lost(from));
        }
    }

    // ---- responses to other processes ----

    /// Sends a response to the answer receiver of a process. If that receiver has no capacity, waits as long as
    /// `wait` says. Returns [`Unassigned::Faulty`] if the response cannot be encoded, and [`Unassigned::Closed`] if the
    /// wait was abandoned.
    pub(super) async fn tell<T: Serialize + Send + 'static>(
        &self,
        node: NodeId,
        process: Boot,
        lane: AnswerLane,
        response: Response<T>,
        wait: Wait,
    ) -> Result<(), Unassigned> {
        let router = self.router_to(node, process, lane).ok_or(Unassigned::Closed)?;
        let mut message = Outgoing::new(response, Flags::default(), None);

        match router.assign(&mut message) {
            // Boxed, because few answers have to wait, and this future would enlarge that of every call being handled.
            Err(Unassigned::Full) => {
                Box::pin(self.tell_in_line(&router, &mut message, node, process, wait)).await
            }
            assigned => assigned,
        }
    }

    /// Waits until the answer receiver of a process has capacity for a response, and sends it. Gives up under the same
    /// conditions as [`tell`](Self::tell).
    pub(super) async fn tell_in_line(
        &self,
        router: &Arc<Router>,
        message: &mut Outgoing,
        node: NodeId,
        process: Boot,
        wait: Wait,
    ) -> Result<(), Unassigned> {
        tokio::select! {
            biased;
            assigned = router.assign_in_line(message) => assigned,
            () = router.wait_until_no_lane_is_left() => Err(Unassigned::Closed),
            () = self.wait_until_gone(node, process, wait) => Err(Unassigned::Closed),
        }
    }

    /// Waits until a response to a process is to be given up.
    async fn wait_until_gone(&self, node: NodeId, process: Boot, wait: Wait) {
        match wait {
            Wait::WhileItMayLive => self.peers.wait_until_presumed_gone(node, process).await,
            Wait::UntilLost => self.peers.wait_until_lost(node, process).await,
            Wait::Until(deadline) => {
                let _late = timeout_at(deadline, self.peers.wait_until_lost(node, process)).await;
            }
        }
    }

    /// Returns the router of a lane to the answer receiver of a process. Creates one if there is none with a lane.
    /// Returns `None` instead of creating one if the node is stopping, because the shutdown would wait for its lane in
    /// vain.
    pub(super) fn router_to(
        &self,
        node: NodeId,
        process: Boot,
        lane: AnswerLane,
    ) -> Option<Arc<Router>> {
        let mut routers = self.routers.lock();
        if let Some(router) = routers.get(&(process, lane))
            && router.has_lanes()
        {
            return Some(router.clone());
        }
        if self.is_closed.load(Ordering::Relaxed) {
            return None;
        }

        // A router without a lane leads to a process that is considered gone. Only this step removes such routers.
        let (in_use, gone): (BTreeMap<_, _>, BTreeMap<_, _>) = std::mem::take(&mut *routers)
            .into_iter()
            .partition(|(_, router)| router.has_lanes());
        *routers = in_use;

        let (name, receiver) = answer_receiver(process, lane.limit)?;
        let router = Router::with_choice(name, Choice::for_service(lane.limit), self.peers.clone());
        router.connect(receiver, node);
        routers.insert((process, lane), router.clone());
        drop(routers);

        for (_, router) in gone {
            router.close();
            router.abandon_backlog();
        }
        Some(router)
    }
}
