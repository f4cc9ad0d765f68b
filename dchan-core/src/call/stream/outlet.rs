//! The end of a stream at its server, which sends the items as far as their credit goes.
//!
//! An item gets its number and enters the lane under the outlet's lock, so tasks can share an outlet, and no item follows
//! the end. Responses of the caller never need that lock, because its holder may be writing to a connection.

use std::{
    pin::pin,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    task::coop::consume_budget,
    time::{Instant, sleep},
};
use tokio_util::sync::CancellationToken;

use super::{
    ItemError,
    bundle::{Appender, MAX_BUNDLED_ITEM_BYTES, OpenBundle},
    credit::Account,
    inlet::Inlet,
    pace::Pace,
};
use crate::{
    base::Erased,
    call::{
        answer::{Answer, AnswerValue},
        answerer::{Answerer, Caller},
        envelope::Status,
    },
    codec::{EncodeError, schema::SentSchema},
    lane::{Encodable, EncodeFault},
    router::{LinePosition, Outgoing, Router, Unassigned, is_encoding},
    timers::in_runtime,
};

/// The response with an item, without its type.
pub(super) trait ItemMessage: Send {
    /// Gives the item its number in the stream, and returns the message for a lane.
    fn numbered(&mut self, number: u64) -> &mut Outgoing;
    /// The item, unless it was moved out.
    fn value(&self) -> Option<&dyn Encodable>;
    /// Encodes the item alone, and returns its shape. `schema` is that of its type.
    fn encode(&self, to: Appender<'_>, schema: &SentSchema) -> Result<u64, EncodeError>;
    /// Moves the item out, for a caller in this process.
    fn take_item(&mut self) -> Option<Box<dyn AnswerValue>>;
}

/// The server's end of a stream.
pub(in crate::call) struct Outlet {
    answerer: Arc<Answerer>,
    pub(super) caller: Caller,
    path: Path,
    /// How long an item may wait for credit.
    unread_within: Duration,
    state: Mutex<State>,
    /// The highest limit that the caller has granted.
    limit: AtomicU64,
    /// Notified when `limit` has risen.
    credited: Notify,
    /// Why no more items are taken. The first reason stays.
    end: OnceLock<End>,
    /// Cancelled once `end` is set.
    ended: CancellationToken,
    /// Whether the caller was told that the stream is whole.
    is_whole: AtomicBool,
}

struct State {
    account: Account,
    pace: Pace,
    /// The latest items, which are counted and not yet in the lane.
    bundle: Option<OpenBundle>,
    /// How many bytes of the items' schema were in bundles.
    schema_sent: usize,
    /// Since when items have been waiting for credit, and the limit at that time.
    starved: Option<(Instant, u64)>,
}

/// The way of the items to their caller. It never changes, because two lanes would have no order.
enum Path {
    Local(Arc<Inlet>),
    Remote(Arc<Router>),
    /// The caller was gone, or this node was stopping, before the stream began.
    None,
}

/// Why a stream takes no more items.
#[derive(Clone)]
pub(super) struct End {
    /// What the handler is told.
    error: ItemError,
    /// What the caller is told. `None` if it has left.
    pub(super) status: Option<Status>,
}

impl End {
    const CANCELLED: Self = Self { error: ItemError::CallerLeft, status: None };
    const LANE_LOST: Self =
        Self { error: ItemError::CallerLeft, status: Some(Status::Interrupted) };
    const OVER: Self = Self { error: ItemError::Ended, status: Some(Status::Interrupted) };
}

/// Why an item was not sent.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Refusal {
    NoCredit,
    LaneFull,
    Ended,
}

impl Outlet {
    /// Creates the outlet of a stream whose request has granted `credit`.
    pub(super) fn new(
        answerer: Arc<Answerer>,
        caller: Caller,
        credit: u64,
        unread_within: Duration,
    ) -> Arc<Self> {
        let calls = &answerer.calls;
        let path = if caller.process == calls.peers.shared.me.boot {
            calls.streams.inlet(caller.id).map_or(Path::None, Path::Local)
        } else {
            answerer.router_to(caller.node, caller.process).map_or(Path::None, Path::Remote)
        };

        Arc::new(Self {
            answerer,
            caller,
            path,
            unread_within,
            state: Mutex::new(State {
                account: Account::new(credit),
                pace: Pace::new(),
                bundle: None,
                schema_sent: 0,
                starved: None,
            }),
            limit: AtomicU64::new(credit),
            credited: Notify::new(),
            end: OnceLock::new(),
            ended: CancellationToken::new(),
            is_whole: AtomicBool::new(false),
        })
    }

    // ---- the beginning ----

    /// Tells the caller that the handler begins, with the response `began`. Returns `false` if that has to wait.
    pub(super) fn try_announce(&self, began: &mut Outgoing) -> bool {
        match &self.path {
            Path::Local(inlet) => inlet.on_handler_began(self.caller.node, self.caller.id),
            Path::Remote(router) => {
                // A short stream then takes one write, and wakes its caller once.
                router.expect_more();
                return router.assign(began) != Err(Unassigned::Full);
            }
            Path::None => self.end_with(End::OVER),
        }
        true
    }

    /// Waits for room, and sends the response that [`try_announce`](Self::try_announce) could not. Items may overtake it.
    pub(super) async fn announce_in_line(&self, began: &mut Outgoing) {
        if let Path::Remote(router) = &self.path {
            // The next item, or the end, finds a closed router too.
            let _closed = router.assign_in_line(began).await;
        }
    }

    // ---- the items ----

    /// Sends an item if that needs no wait. Returns whether it has.
    #[inline]
    pub(super) fn try_send(&self, item: &mut dyn ItemMessage) -> bool {
        self.send(item, LinePosition::Outside).is_ok()
    }

    /// Sends an item that [`try_send`](Self::try_send) has refused, as soon as there is room for it.
    pub(super) fn send_later<'a>(
        &'a self,
        item: &'a mut dyn ItemMessage,
    ) -> Erased<'a, Result<(), ItemError>> {
        Erased::new(async move {
            loop {
                self.ready().await?;

                let mut sent = self.send(item, LinePosition::Outside);
                if sent == Err(Refusal::LaneFull) {
                    sent = self.send_in_line(item).await;
                }
                if sent.is_ok() {
                    return Ok(());
                }
            }
        })
    }

    /// Waits until the lane has room, and then tries to send an item.
    async fn send_in_line(&self, item: &mut dyn ItemMessage) -> Result<(), Refusal> {
        let Path::Remote(router) = &self.path else {
            return Err(Refusal::Ended);
        };
        let sending = router.attempt_in_line(|| match self.send(item, LinePosition::First) {
            Err(Refusal::LaneFull) => None,
            sent => Some(sent),
        });

        match self.ended.run_until_cancelled(sending).await {
            Some(Some(sent)) => sent,
            Some(None) | None => Err(self.refuse(End::OVER)),
        }
    }

    fn send(&self, item: &mut dyn ItemMessage, position: LinePosition) -> Result<(), Refusal> {
        // This thread may hold the lock already.
        if is_encoding() {
            return Err(self.on_fault(&EncodeFault::Encode(EncodeError::WithinAnother)));
        }

        let mut state = self.state.lock();
        if self.end.get().is_some() {
            return Err(Refusal::Ended);
        }
        if self.update_room(&mut state) == 0 {
            return Err(Refusal::NoCredit);
        }

        let number = state.account.count();
        let sent = match &self.path {
            Path::Remote(router) => self.send_remote(router, &mut state, item, position),
            Path::Local(inlet) => self.send_local(inlet, item, number),
            Path::None => Err(Unassigned::Closed),
        };

        match sent {
            Ok(len) => {
                state.account.add(len);
                if let Path::Remote(router) = &self.path
                    && state.pace.on_item()
                {
                    self.send_bundle(&mut state);
                    drop(state);
                    router.send_waiting();
                }
                Ok(())
            }
            Err(Unassigned::Full) => Err(Refusal::LaneFull),
            Err(Unassigned::Closed | Unassigned::Faulty) => {
                match item.numbered(number).fault.take() {
                    Some(fault) => Err(self.on_fault(&fault)),
                    None => Err(self.refuse(End::OVER)),
                }
            }
        }
    }

    /// Adds an item to the bundle, or else puts it into the lane. Returns the size of its encoding.
    #[inline]
    fn send_remote(
        &self,
        router: &Router,
        state: &mut State,
        item: &mut dyn ItemMessage,
        position: LinePosition,
    ) -> Result<u64, Unassigned> {
        let number = state.account.count();
        if state.bundle.is_none() && state.pace.is_bursting() {
            self.begin_bundle(router, state, item);
        }

        if let Some(bundle) = &mut state.bundle {
            let added = bundle.add(item);
            if added.is_none() {
                state.pace.end_burst();
            }
            if (added.is_none() || bundle.is_full()) && !self.send_bundle(state) {
                return Err(Unassigned::Closed);
            }
            if let Some(len) = added {
                return Ok(len);
            }
        }

        let len = router.assign_counted(item.numbered(number), position)?;
        if len > MAX_BUNDLED_ITEM_BYTES as u64 {
            // An attempt to bundle the next one would only encode it twice.
            state.pace.end_burst();
        }
        Ok(len)
    }

    fn begin_bundle(&self, router: &Router, state: &mut State, item: &dyn ItemMessage) {
        state.bundle = OpenBundle::begin(router, item, state.account.count());
        if state.bundle.is_none() {
            return state.pace.end_burst();
        }
        let calls = &self.answerer.calls;
        calls.streams.bundles.add(calls, (self.caller.node, self.caller.id));
    }

    /// Puts the open bundle into the lane, if there is one. Ends the stream and returns `false` if its items are lost.
    fn send_bundle(&self, state: &mut State) -> bool {
        let (Some(bundle), Path::Remote(router)) = (state.bundle.take(), &self.path) else {
            return true;
        };
        match bundle.send(router, self.caller.id, &mut state.schema_sent) {
            Ok(()) => return true,
            Err(Unassigned::Closed) => self.end_with(End::OVER),
            Err(Unassigned::Full | Unassigned::Faulty) => self.end_with(End::LANE_LOST),
        }
        false
    }

    /// Sends the open bundle. Returns `false` if another task has the lock.
    pub(super) fn try_send_bundle(&self) -> bool {
        let Some(mut state) = self.state.try_lock() else {
            return false;
        };
        self.send_bundle(&mut state);
        true
    }

    /// Passes an item to a caller in this process, and returns the size of its encoding. The limits are the same as for
    /// any other caller.
    fn send_local(
        &self,
        inlet: &Inlet,
        item: &mut dyn ItemMessage,
        number: u64,
    ) -> Result<u64, Unassigned> {
        let max = self.answerer.calls.peers.shared.config.limits.message;
        let len = item.numbered(number).measure(max).ok_or(Unassigned::Faulty)?.into();

        let item = Answer::Local(Status::Answered, item.take_item());
        if !inlet.on_local_item(self.caller.id, number, item, len) {
            self.on_cancelled();
            return Err(Unassigned::Closed);
        }
        Ok(len)
    }

    /// Ends the stream because of an item that cannot be sent. Leaving the item out would make a hole.
    #[cold]
    fn on_fault(&self, fault: &EncodeFault) -> Refusal {
        let status = self.answerer.on_fault(self.caller.node, fault);
        let error = match fault {
            &EncodeFault::TooLarge { len, max } => ItemError::TooLarge { len, max },
            EncodeFault::Encode(why) => ItemError::Unencodable { reason: why.to_string() },
        };
        self.refuse(End { error, status: Some(status) })
    }

    /// Records that the handler has had to wait.
    pub(super) fn on_handler_waits(&self) {
        // The handler's own task must not block behind another one that is encoding an item.
        if let Some(mut state) = self.state.try_lock() {
            state.pace.on_waited();
        }
    }

    // ---- credit ----

    /// Handles the caller's grant of a new limit.
    pub(in crate::call) fn on_credit(&self, limit: u64) {
        if self.limit.fetch_max(limit, Ordering::AcqRel) < limit {
            self.credited.notify_waiters();
        }
    }

    pub(super) fn room(&self) -> u64 {
        self.update_room(&mut self.state.lock())
    }

    #[inline]
    fn update_room(&self, state: &mut State) -> u64 {
        state.account.raise_limit(self.limit.load(Ordering::Acquire));
        state.account.room()
    }

    /// Waits until there is credit for an item. Ends the stream if the caller grants none for too long.
    pub(super) fn ready(&self) -> Erased<'_, Result<(), ItemError>> {
        Erased::new(async move {
            let runtime = &self.answerer.calls.peers.shared.runtime;
            in_runtime(runtime, pin!(self.wait_for_credit())).await;

            let Some(end) = self.end.get() else {
                return Ok(());
            };
            if self.is_whole.load(Ordering::Relaxed) {
                self.answerer.warn_of_late_item(self.caller.node);
            }
            // A handler that ignores the error in a loop must still yield, or it could not be cancelled.
            consume_budget().await;
            Err(end.error.clone())
        })
    }

    /// Waits until there is credit, or the stream has ended.
    async fn wait_for_credit(&self) {
        while self.end.get().is_none() {
            // Created before the check, so that no notification is missed.
            let credited = self.credited.notified();
            let Some(starved_for) = self.starved_for() else {
                return;
            };

            let within = self.unread_within;
            tokio::select! {
                biased;
                () = credited => {}
                () = self.ended.cancelled() => {}
                () = sleep(within.saturating_sub(starved_for)) => {
                    let status = Some(Status::Unread { within });
                    self.end_with(End { error: ItemError::Unread { within }, status });
                }
            }
        }
    }

    /// Returns for how long items have been waiting since the last grant, or `None` if there is credit. A grant that is too
    /// small for an item counts too, because it shows that the caller reads.
    fn starved_for(&self) -> Option<Duration> {
        let mut state = self.state.lock();
        if self.update_room(&mut state) > 0 {
            return None;
        }

        let limit = state.account.limit();
        state.starved.take_if(|(_, limit_then)| *limit_then != limit);
        let (since, _) = state.starved.get_or_insert_with(|| (Instant::now(), limit));
        Some(since.elapsed())
    }

    // ---- the end ----

    /// Ends the stream because its caller has left. A handler that never has to wait learns of it from its next item.
    pub(in crate::call) fn on_cancelled(&self) {
        self.end_with(End::CANCELLED);
    }

    /// Waits until no more items are taken.
    pub(super) fn wait_until_ended(&self) -> impl Future<Output = ()> {
        self.ended.cancelled()
    }

    /// Ends the stream once its lane is given up, as it is for a caller that is cut off but not known to be lost.
    pub(super) async fn watch_lane(&self) {
        let Path::Remote(router) = &self.path else {
            return;
        };

        // A wait for the router's changes would wake every stream of the lane at each of them.
        let shared = &self.answerer.calls.peers.shared;
        while router.has_lanes() {
            shared.timers.sleep(shared.config.times.silence).await;
        }
        self.end_with(End::LANE_LOST);
    }

    /// Refuses all further items, because the handler has ended. Returns the number of items that were sent, or else the
    /// reason for which the stream has ended before.
    pub(super) fn finish(&self) -> Result<u64, End> {
        // No item is being sent while this has the lock. Those that were accepted go ahead of any end.
        let mut state = self.state.lock();
        self.send_bundle(&mut state);

        let is_first = self.end.set(End::OVER).is_ok();
        self.ended.cancel();

        match self.end.get() {
            Some(end) if !is_first => Err(end.clone()),
            _ => Ok(state.account.count()),
        }
    }

    /// Records that the caller is told that the stream is whole, so that a later item is a mistake of the application.
    pub(super) fn on_whole(&self) {
        self.is_whole.store(true, Ordering::Relaxed);
    }

    fn refuse(&self, end: End) -> Refusal {
        self.end_with(end);
        Refusal::Ended
    }

    fn end_with(&self, end: End) {
        let _has_ended_before = self.end.set(end);
        self.ended.cancel();
    }
}
