//! In-process lanes. They pass values without network or encoding, but have the same semantics as remote lanes.

mod account;
mod handle;
mod types;

use std::{
    collections::VecDeque,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
};

use parking_lot::{Mutex, MutexGuard};

pub(super) use self::account::TrackedMessage;
use self::{account::Account, handle::Handle, types::LocalTypes};
use super::{
    LocalItem, Route, Router, admission::Claim, keys::KeySlot, selection::Outgoing, values::Payload,
};
use crate::{
    NodeId, ReceiverId,
    id::JobOrigin,
    inbox::{AckUrgency, Body, Core, Inbox, LocalSender, Stream},
    lane::{Content, Copied, Encoding, Ledger, Message, Meta, Outcome, Returned, SlotId},
    peers::Ahead,
    wire::{Flags, NackReason, ReceiverKind},
};

/// The lane from all senders of a channel to a receiver in the same process.
pub(crate) struct LocalLane {
    inbox: Arc<Inbox>,
    slot: SlotId,
    /// The origin from which the ids of its jobs are derived.
    job_origin: JobOrigin,
    router: Weak<Router>,
    /// Messages of credit that permits hold.
    reserved: AtomicU64,
    stopped: AtomicBool,
    kind: ReceiverKind,
    /// Lock it with [`account`](Self::account).
    account: Mutex<Account>,
    /// How many plain messages were put into the inbox without the lock of the account. Changed under the lock of the
    /// inbox.
    appended: AtomicU64,
    /// How many calls in it are not answered.
    pub(super) open_calls: AtomicUsize,
    pub(super) ahead: Ahead,
    /// Changed under the lock of the inbox.
    copied: Mutex<Copied>,
    types: LocalTypes,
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
    /// Opens a lane. `None` if the receiver accepts no new ones. The caller holds the lock of the router's state, and
    /// calls [`run_deferred_effects`](Self::run_deferred_effects) once that is free.
    pub(super) fn open(inbox: Arc<Inbox>, router: Weak<Router>, node: NodeId) -> Option<Arc<Self>> {
        let mut opened = None;
        let lane = Arc::new_cyclic(|me: &Weak<Self>| {
            let sender: Arc<dyn LocalSender> = Arc::new(Handle(me.clone()));
            // Notifications are deferred until the lane exists, as the handle would ignore them before.
            let mut job_origin = JobOrigin::default();
            let kind = inbox.with_deferred_effects(|core| {
                opened = core.open_local(node, sender);
                if let Some(slot) = opened {
                    job_origin = JobOrigin::new(inbox.id.boot, &[inbox.id.counter, slot]);
                    core.set_job_origin(slot, job_origin);
                }
                core.kind()
            });
            Self {
                job_origin,
                kind,
                inbox,
                slot: opened.unwrap_or_default(),
                router,
                reserved: AtomicU64::new(0),
                stopped: AtomicBool::new(opened.is_none()),
                account: Mutex::default(),
                appended: AtomicU64::new(0),
                open_calls: AtomicUsize::new(0),
                ahead: Ahead::default(),
                copied: Mutex::default(),
                types: LocalTypes::default(),
            }
        });
        opened.map(|_| lane)
    }

    /// Sends the notifications that the inbox has deferred while the router's state was locked.
    pub(super) fn run_deferred_effects(&self) {
        self.inbox.with(|_| ());
    }

    /// Locks the account, and brings it up to date.
    fn account(&self) -> MutexGuard<'_, Account> {
        let mut account = self.account.lock();
        account.catch_up(self.appended.load(Ordering::Acquire));
        account
    }

    /// The receiver that the lane leads to.
    pub(super) fn receiver(&self) -> ReceiverId {
        self.inbox.id
    }

    /// Whether neither the receiver has begun to close nor the router has ended the lane. An open lane may lack credit.
    pub(super) fn is_open(&self) -> bool {
        !self.stopped.load(Ordering::Acquire)
    }

    /// How many messages the lane may accept now, besides those for which permits hold credit.
    pub(super) fn credit(&self) -> u64 {
        self.inbox.with_deferred_effects(|core| self.free(core))
    }

    /// Whether the lane may accept a message now. If not, requests credit from its receiver.
    pub(super) fn admit_or_ask(&self) -> bool {
        let admits = self.credit() > 0;
        if !admits {
            self.inbox.with(|core| core.request_local_credit(self.slot));
        }
        admits
    }

    /// The credit that no permit has reserved, or 0 if the lane is closed.
    #[inline]
    fn free(&self, core: &Core) -> u64 {
        if !self.is_open() {
            return 0;
        }
        core.local_credit(self.slot)
            .saturating_sub(self.reserved.load(Ordering::Acquire))
    }

    /// Whether the lane may accept a message that only this receiver may get. If not, requests credit. The caller holds
    /// the lock of the router's state, and calls [`run_deferred_effects`](Self::run_deferred_effects) once that is free.
    pub(super) fn may_put_ahead_or_ask(&self) -> bool {
        self.inbox
            .with_deferred_effects(|core| self.may_claim_in(core, Claim::OneAhead))
    }

    /// Whether a sender may use credit of the lane now, according to its claim. If the lane has none, requests some.
    pub(super) fn may_claim_or_ask(&self, claim: Claim) -> bool {
        self.inbox.with(|core| self.may_claim_in(core, claim))
    }

    /// Whether a sender may use credit of the lane now, according to its claim. If the lane has none, requests some.
    /// `core`: the state of the inbox, which is locked.
    fn may_claim_in(&self, core: &mut Core, claim: Claim) -> bool {
        let free = self.free(core);
        match claim {
            Claim::FirstInLine if free == 0 => {
                // The receiver may have some that it would grant with more, or later.
                core.request_local_credit(self.slot);
                self.free(core) > 0
            }
            Claim::FirstInLine => true,
            Claim::OneAhead => {
                let admits = free > 0 || (self.is_open() && !core.is_local_overdrawn(self.slot));
                if !admits {
                    core.request_local_credit(self.slot);
                }
                admits
            }
            Claim::Beyond(_) if free == 0 => {
                core.request_local_credit_if_idle(self.slot);
                false
            }
            Claim::Beyond(others) => free > others,
        }
    }

    /// Reserves one message of credit for a permit. If the lane has none, requests some. Returns `false` if there is
    /// none for this claim.
    pub(super) fn reserve(&self, claim: Claim) -> bool {
        self.inbox.with(|core| {
            let admits = self.may_claim_in(core, claim);
            self.reserved.fetch_add(admits.into(), Ordering::AcqRel);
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
    /// message if there is no credit, if the receiver accepts no more messages, or if the `slot` of its key has another
    /// lane.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn put(
        &self,
        message: &mut Outgoing,
        bytes: u32,
        credit: CreditSource,
        slot: Option<KeySlot<'_>>,
    ) -> Option<()> {
        let address = std::ptr::from_ref(self).addr();
        self.inbox.with(
            #[cfg_attr(not(debug_assertions), inline(always))]
            |core| {
                let admits = match credit {
                    _ if slot.is_some_and(|slot| !slot.is_in(address)) => false,
                    CreditSource::Lane(Claim::Beyond(others)) if self.free(core) > others => true,
                    CreditSource::Lane(claim) => self.may_claim_in(core, claim),
                    CreditSource::Permit => {
                        self.unreserve();
                        self.is_open()
                    }
                };
                if !admits || !core.takes_local(self.slot) {
                    return None;
                }
                let Outgoing { value, flags, meta, .. } = message;
                let flags = meta.as_ref().map_or(*flags, |meta| meta.flags(*flags));
                let meta = if meta.is_some() {
                    meta.take().map(Box::new)
                } else {
                    None
                };
                self.append(core, value, LocalItem { value: (), bytes, flags, meta });
                if let Some(slot) = slot {
                    let mut account = self.account();
                    account.hold_key(slot.key());
                    slot.on_accepted(account.next);
                }
                Some(())
            },
        )
    }

    /// Puts a value into the inbox, which accepts it, and counts it. `core`: the state of the inbox, which is locked.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn append(&self, core: &mut Core, value: &mut dyn Payload, item: LocalItem<()>) {
        let receipt = item.meta.as_ref().and_then(|meta| meta.receipt.as_ref());
        if receipt.is_none() && !self.leads_to_worker() {
            self.appended
                .store(self.appended.load(Ordering::Relaxed) + 1, Ordering::Release);
        } else {
            let mut account = self.account();
            account.ledger.accepted += 1;
            account.add(self.leads_to_worker(), Outcome::NoReceiver, receipt);
        }
        core.put_local(
            self.slot,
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

    /// Puts a message from the backlog into the inbox. Returns it if the receiver accepts no more messages. The caller
    /// has checked that there is [`credit`](Self::credit), holds the lock of the router's state, and wakes the receiver
    /// with [`run_deferred_effects`](Self::run_deferred_effects) once that is free.
    pub(super) fn adopt(&self, message: Message) -> Result<(), Box<Message>> {
        self.inbox.with_deferred_effects(|core| self.adopt_in(core, message))
    }

    /// As [`adopt`](Self::adopt). `core`: the state of the inbox, which is locked.
    fn adopt_in(&self, core: &mut Core, mut message: Message) -> Result<(), Box<Message>> {
        if !core.takes_local(self.slot) {
            return Err(Box::new(message));
        }
        let mut account = self.account();
        let (outcome, receipt) = (message.outcome_if_dropped(), message.meta.receipt.as_ref());
        account.add(self.leads_to_worker(), outcome, receipt);
        if let Some(key) = message.meta.key.take_if(|_| !self.leads_to_worker()) {
            account.hold_key(key);
        }
        drop(account);
        message.content.prepend_schema();
        let (bytes, announced_type) = (message.size(), self.describe(core, &message.content));
        let mut body = Some(into_body(message));
        core.put_local(self.slot, bytes, announced_type, |_, _| body.take());
        Ok(())
    }

    /// Ends the lane: it accepts no more messages, and is removed when all are settled.
    pub(super) fn stop_sending(self: &Arc<Self>) {
        self.stopped.store(true, Ordering::Release);
        self.inbox.with(|core| core.finish_local(self.slot));
        self.forget_if_settled();
    }

    /// Removes the lane from the router if it accepts no more messages and all are settled.
    fn forget_if_settled(self: &Arc<Self>) {
        // Checked under the lock of the inbox, so that a message counts which a sender began to put in while the lane
        // was open.
        let settled = self
            .inbox
            .with_deferred_effects(|_| !self.is_open() && self.account().ledger.in_flight == 0);
        if settled && let Some(router) = self.router.upgrade() {
            router.remove_local(self, Vec::new());
        }
    }

    /// How many messages the lane has accepted, and how many had which outcome. Those that the receiver has taken of
    /// its current batch may still count as in flight: see [`sync`](Self::sync).
    pub(super) fn ledger(&self) -> Ledger {
        self.account().ledger
    }

    /// Closes the account of a lane that was removed, and returns its last ledger. Jobs without an outcome end as
    /// unknown. `returned`: how many messages the receiver has returned.
    pub(super) fn end(&self, returned: u64) -> Ledger {
        let mut account = self.account();
        account.lose_jobs().for_each(|message| message.settle_receipt());
        let Account { ledger, tracked, .. } = &mut *account;
        tracked.clear();
        ledger.rerouted += returned;
        ledger.in_flight = 0;
        std::mem::take(ledger)
    }

    /// Closes the account of the lane as the node stops: what its receiver settles later does not count. Returns the
    /// last ledger, and the messages whose receipts the caller must settle.
    pub(super) fn give_up(&self) -> (Ledger, VecDeque<TrackedMessage>) {
        let mut account = self.account();
        let lost = account.lose_jobs();
        let Account { ledger, tracked, .. } = &mut *account;
        let unknown =
            tracked.iter().filter(|message| message.outcome == Outcome::Unknown).count() as u64;
        ledger.unknown += unknown;
        ledger.dropped.no_receiver += std::mem::take(&mut ledger.in_flight) - unknown;
        tracked.extend(lost);
        (std::mem::take(ledger), std::mem::take(tracked))
    }

    /// Settles what the receiver has taken of its current batch.
    pub(super) fn sync(&self) {
        self.inbox.record_taken(AckUrgency::Now);
    }

    /// How many messages the lane has accepted since it was opened.
    pub(super) fn accepted(&self) -> u64 {
        self.account().next
    }

    /// Returns a number below which all messages are settled, and how many messages are not settled.
    pub(super) fn settled_and_open(&self) -> (u64, u64) {
        let account = self.account();
        let settled = match account.jobs.first_key_value() {
            Some((oldest, _)) => *oldest,
            None if self.leads_to_worker() => account.next,
            None => account.settled,
        };
        (settled, account.ledger.in_flight)
    }

    /// The number of messages that the receiver holds at most.
    pub(super) fn slots(&self) -> u64 {
        self.inbox.read(|core| core.slots())
    }

    /// Calls `look` with what [`settled_and_open`](Self::settled_and_open) returns, while no message can get into the
    /// lane.
    pub(super) fn look_at_settled<R>(&self, look: impl FnOnce(u64, u64) -> R) -> R {
        self.inbox.with_deferred_effects(|_| {
            let (settled, open) = self.settled_and_open();
            look(settled, open)
        })
    }

    // ---- lanes to workers, which settle jobs individually ----

    /// Whether the receiver is a worker, whose messages are settled one by one.
    pub(super) fn leads_to_worker(&self) -> bool {
        self.kind == ReceiverKind::Worker
    }

    /// Returns unused slots to the worker if other lanes are waiting for some, and cancels this lane's request for
    /// more. The caller has checked that no waiting message of this node may go to this worker. The result is whether
    /// other lanes are waiting.
    pub(super) fn return_unneeded_places(&self) -> bool {
        let reserved = self.reserved.load(Ordering::Acquire);
        self.leads_to_worker()
            && self.inbox.with(|core| core.return_local_places(self.slot, reserved))
    }

    /// Records the final outcome of a job, which no other worker gets, and settles its receipt.
    fn finish_job(&self, number: u64, outcome: Outcome) {
        let mut account = self.account();
        let Some(receipt) = account.settle_job(number) else {
            return;
        };
        match outcome {
            Outcome::Taken => account.ledger.taken += 1,
            Outcome::Undecodable => account.ledger.dropped.decode += 1,
            Outcome::Failed | Outcome::Unknown | Outcome::NoReceiver => {
                account.ledger.dropped.failed += 1;
            }
        }
        drop(account);
        receipt.inspect(|receipt| receipt.settle(outcome));
    }

    /// Removes the job `number`, which its worker has returned unfinished, and returns it for another receiver. `why`:
    /// the reason that the worker gave. `value`: the content of the job. Empty if the job was given up before.
    pub(super) fn take_back_job(&self, number: u64, why: NackReason, value: Body) -> Vec<Returned> {
        let mut account = self.account();
        if account.settle_job(number).is_none() {
            return Vec::new();
        }
        account.ledger.rerouted += 1;
        drop(account);
        let mut jobs = into_messages(value);
        for job in jobs.iter_mut().filter(|_| !self.inbox.namespace.is_service()) {
            // The worker has seen this id, so later attempts must have the same.
            job.meta.job.get_or_insert(self.job_origin.job(number));
        }
        jobs.into_iter().map(|job| Returned::nacked(job, why.clone())).collect()
    }

    // ---- copies of broadcasts ----

    /// Returns the kind of receiver.
    pub(super) fn kind(&self) -> ReceiverKind {
        self.kind
    }

    /// Whether the receiver has buffer capacity for a copy that it may miss. Requests credit if the lane has none,
    /// because other lanes may hold all of it unused. For the lock, see [`admit_copy_or_ask`](Self::admit_copy_or_ask).
    pub(super) fn admit_missable_or_ask(&self) -> bool {
        self.inbox.with_deferred_effects(|core| {
            if self.free(core) == 0 {
                core.request_local_credit(self.slot);
            }
            self.free(core) > 0 || (self.is_open() && core.has_room())
        })
    }

    /// Whether the lane may accept a copy, which may go ahead of the credit once the copy before it is covered. If not,
    /// requests credit. The caller holds the lock of the router's state, and calls
    /// [`run_deferred_effects`](Self::run_deferred_effects) once that is free.
    pub(super) fn admit_copy_or_ask(&self) -> bool {
        self.inbox.with_deferred_effects(|core| {
            let is_covered = core.covers_local(self.slot, self.copied.lock().end());
            let admits = self.free(core) > 0 || is_covered;
            if !admits {
                core.request_local_credit(self.slot);
            }
            admits
        })
    }

    /// Puts a copy into the inbox, and counts it. Returns it if the receiver accepts no more messages. For the lock,
    /// see [`admit_copy_or_ask`](Self::admit_copy_or_ask).
    pub(super) fn put_copy(
        &self,
        value: &mut dyn Payload,
        item: LocalItem<()>,
    ) -> Result<(), LocalItem<()>> {
        self.inbox.with_deferred_effects(|core| {
            if !self.is_open() || !core.takes_local(self.slot) {
                return Err(item);
            }
            self.append(core, value, item);
            self.copied.lock().on_copy(core.local_received(self.slot));
            Ok(())
        })
    }

    /// As [`put_copy`](Self::put_copy), for the kept broadcast.
    pub(super) fn put_kept(&self, copy: Message) -> Result<(), Box<Message>> {
        self.inbox.with_deferred_effects(|core| {
            self.adopt_in(core, copy)?;
            self.copied.lock().on_copy(core.local_received(self.slot));
            Ok(())
        })
    }

    /// Returns the number that follows the last message other than a broadcast copy.
    pub(super) fn end_of_others(&self) -> u64 {
        self.inbox
            .read(|core| self.copied.lock().end_of_others(core.local_received(self.slot).messages))
    }

    /// Tells the receiver that it has missed the broadcasts of `stream` between its last one and the number `next`.
    /// Returns
    /// `false`, and does nothing, while messages are unsettled: the receiver must have counted its last one.
    pub(super) fn tell_missed(&self, stream: Stream, next: u64) -> bool {
        let is_settled = self.ledger().in_flight == 0;
        if is_settled {
            self.inbox.missed.record(stream, next);
        }
        is_settled
    }
}

/// Converts a message to the form in which an inbox stores it.
fn into_body(Message { flags, content, meta }: Message) -> Body {
    let flags = if content.needs_schemas() {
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
            let is_described = flags.has(Flags::DESCRIBED);
            let encoding = if is_described {
                Encoding::SelfDescribing
            } else {
                Encoding::Unknown
            };
            let (flags, meta) = (flags.without(Flags::DESCRIBED), Meta::from_boxed(meta));
            let mut message = Message::encoded(flags, pieces, encoding, meta);
            message.content.detach_schema();
            vec![message]
        }
        Body::Records(records) => {
            let (encoding, meta) = (|| Encoding::Unknown, Meta::default);
            records
                .map(|it| Message::encoded(it.flags, vec![it.body], encoding(), meta()))
                .collect()
        }
    }
}
