//! In-process lanes. They pass values without network or encoding, but have the same semantics as remote lanes.
//!
//! A local lane has no buffer: it puts each message straight into the receiver's inbox, which also keeps the lane's
//! credit. The lane itself keeps only the [`tally`] of its messages. The inbox reports back through a [`Handle`].
//!
//! # Locks
//!
//! The inbox is locked before the tally. When the inbox changes, it notifies its lanes, and these call their routers.
//! A method that runs under the lock of the router's state therefore *defers* these notifications, and its caller sends
//! them with [`LocalLane::run_deferred_effects`] once that lock is released.
//!
//! # Words
//!
//! - `core` is the state of the inbox, under its lock. `inbox.with` sends the notifications after its closure, and
//!   `inbox.with_deferred_effects` leaves them to the next `with`.
//! - A *permit* holds one message of credit for a later send. The inbox still counts that credit as the lane's, so the
//!   lane subtracts `reserved` from it.
//! - A `Claim` says which credit a sender may use: any, only what exceeds the needs of waiting messages, or even none,
//!   if its message may *overdraw* the lane by one.
//! - A *plain* receiver is one that is not a worker. A worker's credit in messages is its *slots*.
//! - A *batch* is a run of one lane's messages in the inbox, which the receiver takes out as a whole.
//! - A *copy* is what one receiver gets of a broadcast.

mod handle;
mod tally;

use std::{
    collections::VecDeque,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
};

use parking_lot::{Mutex, MutexGuard};

use self::{
    handle::Handle,
    tally::{Tally, TrackedMessage},
};
use super::{
    LocalItem, Route, Router, admission::Claim, keys::KeySlot, route::Progress,
    selection::Outgoing, values::Payload,
};
use crate::{
    NodeId, ReceiverId,
    base::retry::Failure,
    id::JobOrigin,
    inbox::{AckUrgency, AnnouncedType, Body, Core, Inbox, LocalSender, SharedSummaries},
    lane::{AccountId, Content, Copied, Encoding, Ledger, Message, Meta, Outcome, Returned},
    peers::{Ahead, ServerLoad, Slot},
    wire::{Flags, NackReason, NextBroadcast, ReceiverKind},
};

/// The lane from all senders of a channel to a receiver in the same process.
pub(crate) struct LocalLane {
    inbox: Arc<Inbox>,
    /// Identifies the lane in its inbox.
    id: AccountId,
    /// The origin from which the ids of its jobs are derived.
    job_origin: JobOrigin,
    router: Weak<Router>,
    /// Messages of credit that permits hold.
    reserved: AtomicU64,
    /// The receiver has begun to close, or the router has ended the lane.
    stopped: AtomicBool,
    kind: ReceiverKind,
    /// Lock it with [`tally`](Self::tally).
    tally: Mutex<Tally>,
    /// How many messages were put into the inbox without the lock of the tally, which counts them later. These are
    /// the messages without a receipt for a plain receiver. Changed under the lock of the inbox.
    appended: AtomicU64,
    /// How many calls in the lane are not answered.
    pub(super) open_calls: AtomicUsize,
    /// Whose turn it is among the messages that may overdraw the lane, and which broadcast the lane had last.
    pub(super) ahead: Ahead,
    /// Where the last copies of broadcasts are in the lane. Changed under the lock of the inbox.
    copied: Mutex<Copied>,
    /// The type of all messages that were encoded for another process, and then rerouted here with their schema.
    described_type: OnceLock<Arc<AnnouncedType>>,
}

/// Which credit a message uses.
#[derive(Clone, Copy)]
pub(super) enum CreditSource {
    /// Free credit of the lane.
    Lane(Claim),
    /// Credit that a permit has reserved. It is used up even if the message is refused.
    Permit,
}

impl LocalLane {
    /// Opens a lane. Returns `None` if the receiver accepts no new lanes. Defers the notifications of the inbox.
    pub(super) fn open(inbox: Arc<Inbox>, router: Weak<Router>, node: NodeId) -> Option<Arc<Self>> {
        let mut opened = None;
        let lane = Arc::new_cyclic(|me: &Weak<Self>| {
            let handle: Arc<dyn LocalSender> = Arc::new(Handle(me.clone()));

            // The notifications must also wait until the lane exists, because the handle would ignore them before.
            let mut job_origin = JobOrigin::default();
            let kind = inbox.with_deferred_effects(|core| {
                opened = core.open_local(node, handle);
                if let Some(id) = opened {
                    job_origin = JobOrigin::new(inbox.id.boot, &[inbox.id.counter, id]);
                    core.set_job_origin(id, job_origin);
                }
                core.kind()
            });

            // `new_cyclic` cannot fail, so a lane is built even if the inbox has refused it.
            Self {
                job_origin,
                kind,
                inbox,
                id: opened.unwrap_or_default(),
                router,
                reserved: AtomicU64::new(0),
                stopped: AtomicBool::new(opened.is_none()),
                tally: Mutex::default(),
                appended: AtomicU64::new(0),
                open_calls: AtomicUsize::new(0),
                ahead: Ahead::default(),
                copied: Mutex::default(),
                described_type: OnceLock::new(),
            }
        });
        opened.is_some().then_some(lane)
    }

    /// Sends the notifications that the inbox has deferred while the router's state was locked. An empty `with` does
    /// just that.
    pub(super) fn run_deferred_effects(&self) {
        self.inbox.with(|_| ());
    }

    /// Locks the tally, and brings it up to date.
    fn tally(&self) -> MutexGuard<'_, Tally> {
        let mut tally = self.tally.lock();
        tally.catch_up(self.appended.load(Ordering::Acquire));
        tally
    }

    /// The receiver that the lane leads to.
    pub(super) fn receiver(&self) -> ReceiverId {
        self.inbox.id
    }

    /// Returns the kind of receiver.
    pub(super) fn kind(&self) -> ReceiverKind {
        self.kind
    }

    /// Whether neither the receiver has begun to close nor the router has ended the lane. An open lane may lack credit.
    pub(super) fn is_open(&self) -> bool {
        !self.stopped.load(Ordering::Acquire)
    }

    /// How many messages the lane may accept now, besides those for which permits hold credit.
    pub(super) fn credit(&self) -> u64 {
        self.inbox.with_deferred_effects(|core| self.credit_in(core))
    }

    /// Returns the load of the lane's server, which needs no report within a process. Requests nothing.
    pub(super) fn server_load(&self) -> ServerLoad {
        self.inbox.read(|core| {
            let busy = core.busy_slots();
            let slot = if self.credit_in(core) > 0 {
                Slot::Lent
            } else if self.is_open() && busy < core.slots() {
                Slot::Expected
            } else {
                Slot::Missing
            };
            ServerLoad { busy, slot }
        })
    }

    /// Whether the lane may accept a message now. If not, requests credit from its receiver.
    pub(super) fn admit_or_ask(&self) -> bool {
        let admits = self.credit() > 0;
        if !admits {
            self.inbox.with(|core| core.request_local_credit(self.id));
        }
        admits
    }

    /// The credit that no permit has reserved, or 0 if the lane is closed.
    #[inline]
    fn credit_in(&self, core: &Core) -> u64 {
        if !self.is_open() {
            return 0;
        }
        core.local_credit(self.id).saturating_sub(self.reserved.load(Ordering::Acquire))
    }

    /// Whether the lane may accept a message that only this receiver may get. If not, requests credit. Defers the
    /// notifications of the inbox.
    pub(super) fn may_put_ahead_or_ask(&self) -> bool {
        self.inbox
            .with_deferred_effects(|core| self.may_claim_in(core, Claim::OneAhead))
    }

    /// Whether a sender may use credit of the lane now, according to its claim. If the lane has none, requests some.
    pub(super) fn may_claim_or_ask(&self, claim: Claim) -> bool {
        self.inbox.with(|core| self.may_claim_in(core, claim))
    }

    /// As [`may_claim_or_ask`](Self::may_claim_or_ask), for a caller that has locked the inbox, whose state is `core`.
    fn may_claim_in(&self, core: &mut Core, claim: Claim) -> bool {
        let credit = self.credit_in(core);
        match claim {
            Claim::FirstInLine if credit == 0 => {
                // The inbox is in this process, so it may grant the request at once.
                core.request_local_credit(self.id);
                self.credit_in(core) > 0
            }
            Claim::FirstInLine => true,
            Claim::OneAhead => {
                let admits = credit > 0 || (self.is_open() && !core.is_local_overdrawn(self.id));
                if !admits {
                    core.request_local_credit(self.id);
                }
                admits
            }
            Claim::Beyond(others) if credit == 0 => {
                // The inbox may grant the request at once. If not, this sender moves on to another lane.
                core.request_local_credit_if_idle(self.id);
                self.credit_in(core) > others
            }
            Claim::Beyond(others) => credit > others,
        }
    }

    /// Reserves one message of credit for a permit. If the lane has none, requests some. Returns `false` if there is
    /// none for this claim.
    pub(super) fn try_reserve(&self, claim: Claim) -> bool {
        self.inbox.with(|core| {
            let admits = self.may_claim_in(core, claim);
            if admits {
                self.reserved.fetch_add(1, Ordering::AcqRel);
            }
            admits
        })
    }

    /// Releases the credit of a permit that is dropped or about to be used.
    fn unreserve(&self) {
        self.reserved.fetch_sub(1, Ordering::AcqRel);
    }

    /// Releases the credit of a permit that is dropped, and offers it to messages that wait.
    pub(super) fn release(self: &Arc<Self>, router: &Router) {
        self.unreserve();
        router.on_lane_changed(&Route::Local(self.clone()));
        self.inbox.with(Core::on_local_permit_released);
    }

    /// Puts a message of `bytes` bytes into the inbox, and counts it in the same step. Returns `None` and leaves the
    /// message if there is no credit, if the receiver accepts no more messages, or if the hash slot of its key has
    /// another lane.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn put(
        &self,
        message: &mut Outgoing,
        bytes: u32,
        credit: CreditSource,
        key_slot: Option<KeySlot<'_>>,
    ) -> Option<()> {
        let address = std::ptr::from_ref(self).addr();
        self.inbox.with(
            #[cfg_attr(not(debug_assertions), inline(always))]
            |core| {
                if key_slot.is_some_and(|key_slot| !key_slot.is_in(address)) {
                    return None;
                }
                let admits = match credit {
                    // The common case is decided here, without the call of `may_claim_in`.
                    CreditSource::Lane(Claim::Beyond(others)) if self.credit_in(core) > others => {
                        true
                    }
                    CreditSource::Lane(claim) => self.may_claim_in(core, claim),
                    CreditSource::Permit => {
                        self.unreserve();
                        self.is_open()
                    }
                };
                if !admits || !core.takes_local(self.id) {
                    return None;
                }

                let Outgoing { value, flags, meta, .. } = message;
                let flags = meta.as_ref().map_or(*flags, |meta| meta.flags(*flags));
                // Most messages have no metadata, and the check spares them the move of a large `None`.
                let meta = if meta.is_some() {
                    meta.take().map(Box::new)
                } else {
                    None
                };
                self.append(core, value, LocalItem { value: (), bytes, flags, meta });

                if let Some(key_slot) = key_slot {
                    let mut tally = self.tally();
                    // The key is needed if the message is returned. The hash slot stays here until the message is
                    // settled.
                    tally.hold_key(key_slot.key());
                    key_slot.on_accepted(tally.next);
                }
                Some(())
            },
        )
    }

    /// Moves a value into the inbox, and counts it as accepted. `item` has everything of the message but the value, and
    /// `core` is the state of the inbox, which is locked.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn append(&self, core: &mut Core, value: &mut dyn Payload, item: LocalItem<()>) {
        let receipt = item.meta.as_ref().and_then(|meta| meta.receipt.as_ref());
        if receipt.is_none() && !self.leads_to_worker() {
            // The lock of the inbox guards this counter, so the message needs neither a second lock nor an atomic
            // addition.
            let appended = self.appended.load(Ordering::Relaxed);
            self.appended.store(appended + 1, Ordering::Release);
        } else {
            let mut tally = self.tally();
            tally.ledger.accepted += 1;
            // `NoReceiver` is the outcome in case this receiver never takes the message.
            tally.add(self.leads_to_worker(), Outcome::NoReceiver, receipt);
        }

        // The value joins the `last` batch if that has this lane's values of the same type. Otherwise it begins a new
        // batch, in the `spare` queue if possible. A value has no type to announce.
        core.put_local(
            self.id,
            item.bytes.into(),
            None,
            #[cfg_attr(not(debug_assertions), inline(always))]
            |last, spare| {
                let last = match last {
                    Some(Body::Values(queue)) => Some(&mut **queue),
                    _ => None,
                };
                value.enqueue(item, last, spare).map(Body::Values)
            },
        );
    }

    /// Puts a message from the backlog into the inbox. Returns the message if the receiver accepts no more. The caller
    /// has checked that there is [`credit`](Self::credit). Defers the notifications of the inbox.
    pub(super) fn adopt(&self, message: Message) -> Result<(), Box<Message>> {
        self.inbox.with_deferred_effects(|core| self.adopt_in(core, message))
    }

    /// As [`adopt`](Self::adopt), for a caller that has locked the inbox, whose state is `core`.
    fn adopt_in(&self, core: &mut Core, mut message: Message) -> Result<(), Box<Message>> {
        if !core.takes_local(self.id) {
            return Err(Box::new(message));
        }

        let mut tally = self.tally();
        tally.add(
            self.leads_to_worker(),
            message.outcome_if_dropped(),
            message.meta.receipt.as_ref(),
        );
        if !self.leads_to_worker()
            && let Some(key) = message.meta.key.take()
        {
            tally.hold_key(key);
        }
        drop(tally);

        // A message that was encoded for another process is checked against the receiver's type, as it would be there.
        message.content.prepend_schema();
        let bytes = message.size();
        let announced_type = self.type_of(&message.content);

        // The message begins a batch of its own, instead of joining the last one.
        let mut body = Some(into_body(message));
        core.put_local(self.id, bytes, announced_type, |_, _| body.take());
        Ok(())
    }

    /// The type by which the receiver decodes a message. `None` for a value, which needs no description.
    fn type_of(&self, content: &Content) -> Option<Arc<AnnouncedType>> {
        let Content::Encoded { encoding, .. } = content else {
            return None;
        };

        // The upgrade succeeds, because the router is the caller.
        let this_node = self.router.upgrade()?.node();
        if *encoding != Encoding::SelfDescribing {
            return Some(Arc::new(AnnouncedType::unknown(this_node)));
        }
        let described = self
            .described_type
            .get_or_init(|| Arc::new(AnnouncedType::in_messages(this_node)));
        Some(described.clone())
    }

    /// Ends the lane: it accepts no more messages, and is removed when all are settled.
    pub(super) fn stop_sending(self: &Arc<Self>) {
        self.stopped.store(true, Ordering::Release);
        self.inbox.with(|core| core.finish_local(self.id));
        self.forget_if_settled();
    }

    /// Removes the lane from the router if it accepts no more messages and all are settled.
    fn forget_if_settled(self: &Arc<Self>) {
        // The check holds the lock of the inbox, because a sender that has found the lane open may still be putting a
        // message in.
        let is_settled = self
            .inbox
            .with_deferred_effects(|_| !self.is_open() && self.tally().ledger.in_flight == 0);
        if is_settled && let Some(router) = self.router.upgrade() {
            router.remove_local(self, Vec::new());
        }
    }

    /// How many messages the lane has accepted, and how many had which outcome. Those that the receiver has taken of
    /// its current batch may still count as in flight: see [`sync`](Self::sync).
    pub(super) fn ledger(&self) -> Ledger {
        self.tally().ledger
    }

    /// Closes the tally of a lane that was removed, and returns its last ledger. Jobs without an outcome end as
    /// unknown. `returned` is the number of messages that the receiver has returned.
    pub(super) fn end(&self, returned: u64) -> Ledger {
        let mut tally = self.tally();
        for job in tally.lose_jobs() {
            job.settle_receipt();
        }

        // All other messages in flight were returned, and take their receipts with them.
        let Tally { ledger, tracked, .. } = &mut *tally;
        tracked.clear();
        ledger.rerouted += returned;
        ledger.in_flight = 0;
        std::mem::take(ledger)
    }

    /// Closes the tally of the lane as the node stops: what its receiver settles later does not count. Returns the
    /// last ledger, and the messages whose receipts the caller must settle.
    pub(super) fn give_up(&self) -> (Ledger, VecDeque<TrackedMessage>) {
        let mut tally = self.tally();
        let lost_jobs = tally.lose_jobs();
        let Tally { ledger, tracked, .. } = &mut *tally;

        // A message that an earlier receiver may have taken ends as unknown. All others have had no receiver.
        let unknown =
            tracked.iter().filter(|message| message.outcome == Outcome::Unknown).count() as u64;
        ledger.unknown += unknown;
        ledger.dropped.no_receiver += ledger.in_flight - unknown;
        ledger.in_flight = 0;

        tracked.extend(lost_jobs);
        (std::mem::take(ledger), std::mem::take(tracked))
    }

    /// Settles what the receiver has taken of its current batch.
    pub(super) fn sync(&self) {
        self.inbox.record_taken(AckUrgency::Now);
    }

    /// How many messages the lane has accepted since it was opened.
    pub(super) fn accepted(&self) -> u64 {
        self.tally().next
    }

    /// How far the receiver has got with the lane's messages.
    pub(super) fn progress(&self) -> Progress {
        let tally = self.tally();
        let settled = match tally.jobs.first_key_value() {
            // A worker settles in any order, so only the jobs before its oldest open one are known to be settled.
            Some((oldest, _)) => *oldest,
            None if self.leads_to_worker() => tally.next,
            None => tally.settled,
        };
        Progress { settled, unsettled: tally.ledger.in_flight }
    }

    /// The number of messages that the receiver holds at most. For a worker, these are all its slots, not only those of
    /// this lane.
    pub(super) fn slots(&self) -> u64 {
        self.inbox.read(|core| core.slots())
    }

    /// Calls `read` with the lane's [progress](Self::progress), while no message can get into the lane.
    pub(super) fn with_progress<R>(&self, read: impl FnOnce(Progress) -> R) -> R {
        self.inbox.with_deferred_effects(|_| read(self.progress()))
    }

    /// Removes the oldest message, which the plain receiver could not decode, and returns it for the router. `value` is
    /// its content. It is returned as the error if the message was given up before.
    fn take_back_skipped(&self, value: Body) -> Result<Vec<Returned>, Body> {
        let mut tally = self.tally();
        if tally.ledger.in_flight == 0 {
            return Err(value);
        }

        let mut returned = Vec::new();
        for mut message in into_messages(value) {
            tally.remove_skipped(&mut message);
            returned.push(Returned::skipped(message, self.receiver()));
        }
        Ok(returned)
    }

    /// `None` unless the receiver is one of subjects.
    pub(super) fn summaries(&self) -> Option<Arc<SharedSummaries>> {
        self.inbox.read(Core::summaries)
    }

    // ---- lanes to workers, which settle jobs individually ----

    /// Whether the receiver is a worker, whose messages are settled one by one.
    pub(super) fn leads_to_worker(&self) -> bool {
        self.kind == ReceiverKind::Worker
    }

    /// Returns unused slots to the worker if other lanes are waiting for some, and cancels this lane's request for
    /// more. The caller has checked that no waiting message of this node may go to this worker.
    pub(super) fn return_unneeded_slots(&self) {
        if self.leads_to_worker() {
            let reserved = self.reserved.load(Ordering::Acquire);
            self.inbox.with(|core| core.return_local_slots(self.id, reserved));
        }
    }

    /// Records the final outcome of a job, which no other worker gets, and settles its receipt. A queue also learns the
    /// `failure`.
    fn finish_job(&self, number: u64, outcome: Outcome, failure: Option<Failure>) {
        let mut tally = self.tally();
        let Some(job) = tally.remove_job(number) else {
            return;
        };
        match outcome {
            Outcome::Taken => tally.ledger.taken += 1,
            Outcome::Undecodable => tally.ledger.dropped.decode += 1,
            Outcome::Failed | Outcome::Unknown | Outcome::NoReceiver => {
                tally.ledger.dropped.failed += 1;
            }
        }
        drop(tally);

        match (job.receipt, failure) {
            (Some(receipt), Some(failure)) => receipt.fail(failure),
            (Some(receipt), None) => receipt.settle(outcome),
            (None, _) => {}
        }
    }

    /// Removes the job `number`, which its worker has returned unfinished for the reason `why`, and returns it for
    /// another receiver. `value` is the content of the job. It is returned as the error if the job was given up before.
    pub(super) fn take_back_job(
        &self,
        number: u64,
        why: NackReason,
        value: Body,
    ) -> Result<Vec<Returned>, Body> {
        let mut tally = self.tally();
        let was_open = tally.remove_job(number).is_some();
        if !was_open {
            return Err(value);
        }
        tally.ledger.rerouted += 1;
        drop(tally);

        let mut jobs = into_messages(value);
        if !self.inbox.namespace.is_service() {
            // The worker has seen the id that this lane derives for the job, so later attempts must have the same id.
            for job in &mut jobs {
                job.meta.job.get_or_insert(self.job_origin.job(number));
            }
        }
        Ok(jobs.into_iter().map(|job| Returned::nacked(job, why.clone())).collect())
    }

    // ---- copies of broadcasts ----

    /// Whether the receiver has buffer capacity for a copy that it may miss. Requests credit if the lane has none,
    /// because other lanes may hold all of it unused. Defers the notifications of the inbox.
    pub(super) fn admit_missable_or_ask(&self) -> bool {
        self.inbox.with_deferred_effects(|core| {
            if self.credit_in(core) == 0 {
                core.request_local_credit(self.id);
            }
            self.credit_in(core) > 0 || (self.is_open() && core.has_capacity())
        })
    }

    /// Whether the lane may accept a copy, which may go ahead of the credit once the copy before it is covered. If not,
    /// requests credit. Defers the notifications of the inbox.
    pub(super) fn admit_copy_or_ask(&self) -> bool {
        self.inbox.with_deferred_effects(|core| {
            let is_covered = core.covers_local(self.id, self.copied.lock().end());
            let admits = self.credit_in(core) > 0 || is_covered;
            if !admits {
                core.request_local_credit(self.id);
            }
            admits
        })
    }

    /// Puts a copy into the inbox, and counts it. Returns the item if the receiver accepts no more messages. Defers the
    /// notifications of the inbox.
    pub(super) fn put_copy(
        &self,
        value: &mut dyn Payload,
        item: LocalItem<()>,
    ) -> Result<(), LocalItem<()>> {
        self.inbox.with_deferred_effects(|core| {
            if !self.is_open() || !core.takes_local(self.id) {
                return Err(item);
            }

            self.append(core, value, item);
            self.copied.lock().on_copy(core.local_received(self.id));
            Ok(())
        })
    }

    /// As [`put_copy`](Self::put_copy), for the retained broadcast or the copy for a tap.
    pub(super) fn adopt_copy(&self, copy: Message) -> Result<(), Box<Message>> {
        self.inbox.with_deferred_effects(|core| {
            self.adopt_in(core, copy)?;
            self.copied.lock().on_copy(core.local_received(self.id));
            Ok(())
        })
    }

    /// Returns the number that follows the last message other than a broadcast copy.
    pub(super) fn end_of_others(&self) -> u64 {
        self.inbox.read(|core| {
            let accepted = core.local_received(self.id).messages;
            self.copied.lock().end_of_others(accepted)
        })
    }

    /// Whether the lane has unsettled messages, all of which are copies.
    pub(super) fn awaits_only_copies(&self) -> bool {
        let end_of_others = self.end_of_others();
        let progress = self.progress();
        progress.unsettled > 0 && progress.has_reached(end_of_others)
    }

    /// Tells the receiver that the next broadcast of `stream` which it can get is `next`. Does nothing, and returns
    /// `false`, while copies are unsettled, because the receiver must first have counted them. Defers the notifications of the
    /// inbox.
    pub(super) fn tell_next_broadcast(&self, stream: u64, next: NextBroadcast) -> bool {
        self.inbox.with_deferred_effects(|core| {
            let end_of_copies = self.copied.lock().end().messages;
            let are_settled = self.progress().has_reached(end_of_copies);
            if are_settled {
                core.on_next_broadcast(self.id, stream, next);
            }
            are_settled
        })
    }

    /// Tells the receiver that a sender of this `node` is lost. Its messages are in the inbox already.
    pub(super) fn on_sender_lost(&self, node: NodeId) {
        self.inbox.with(|core| core.on_one_sender_lost(node));
    }

    /// Tells the receiver that the lane ends because the view has lost it. Defers the notifications of the inbox.
    pub(super) fn mark_unlisted(&self) {
        self.inbox.with_deferred_effects(|core| core.expect_new_lane(self.id));
    }
}

/// Converts a message to the form in which an inbox stores it.
fn into_body(Message { flags, content, meta }: Message) -> Body {
    let flags = if content.begins_with_schema() {
        flags.with(Flags::DESCRIBED)
    } else {
        flags
    };

    match content {
        Content::Encoded { pieces, .. } => Body::Single { flags, pieces, meta: meta.into_boxed() },
        Content::Value(value) => Body::Values(value.into_queue(flags, meta.into_boxed())),
    }
}

/// Converts messages from an inbox to a form that any lane can accept.
fn into_messages(body: Body) -> Vec<Message> {
    match body {
        Body::Values(queue) => queue.into_messages(),
        Body::Single { flags, pieces, meta } => {
            let encoding = if flags.has(Flags::DESCRIBED) {
                Encoding::SelfDescribing
            } else {
                Encoding::Unknown
            };
            let flags = flags.without(Flags::DESCRIBED);
            vec![Message::encoded(flags, pieces, encoding, Meta::from_boxed(meta))]
        }
        Body::Records(records) => records
            .map(|record| {
                let pieces = vec![record.body];
                Message::encoded(record.flags, pieces, Encoding::Unknown, Meta::default())
            })
            .collect(),
    }
}
