//! The receiver's half of credit-based flow control: divides the buffer capacity of one receiver among the lanes that
//! lead to it (see `docs/internals/protocol/lanes.md#credit`).
//!
//! Each attached lane has a little *standing* credit without asking for it, so that a light sender never waits for a
//! round trip. The lanes that want more have equal *shares* of the rest: see [`division`]. A lane is topped up when it
//! has used half of what it is entitled to. If there is not enough free credit, the window reclaims unused credit from
//! lanes that have more than that, and from lanes that are idle while others are busy. Waiting lanes are served in FIFO
//! order, so none starves.
//!
//! Each lane has an [`Account`]. The methods in this file record events in the accounts, and queue the lanes that are
//! short of credit. [`Window::balance`] grants and reclaims credit: by the rules in [`share`] for a plain receiver, by
//! those in [`worker`] for a worker, and also by those in [`server`] if that worker answers calls.
//!
//! # Words
//!
//! - A *plain* receiver is one that is not a worker. A worker's credit in messages is its *slots*.
//! - The *queue* is `credit_waiters`. It holds lanes, not messages.
//! - To *reclaim* credit is only to ask for it. It is free once the sender *returns* it, in a `Want` frame or, in this
//!   process, by `return_credit`. *Spare* credit is unused, and more than its lane is entitled to.
//! - A *permit* is credit for one message that a sender has reserved for later. It is not returned while the permit
//!   exists.
//! - A message is *stored* from its arrival until the application *takes* it. A worker takes a job in two steps: its
//!   bytes when the job begins, and its slot when the job is settled.
//! - A *large* message arrives in chunks, and needs the credit for all of them in advance. It is *oversize* if that is
//!   more than is free: see [`large`].

mod account;
mod division;
mod large;
mod permits;
mod server;
mod share;
mod worker;

use std::collections::VecDeque;

use litemap::LiteMap;

use self::{
    account::{Account, Reclaim},
    division::{Division, MAX_LARGE_STANDING, MAX_STANDING},
    large::LargeMessages,
    permits::Overdrafts,
    server::Server,
};
use super::{LaneFault, Volume};
use crate::{
    Frame,
    wire::{RECORD_HEADER, Want},
};

/// Identifies a lane, and its account, in a [`Window`].
pub(crate) type AccountId = u64;

/// The flow control window of one receiver.
///
/// A lane *uses* granted credit until the message sent with it is taken, or until it returns the credit. All lanes
/// together never use more than `max(capacity, lanes)` messages, and as many as the capacity more for [`permits`]. In bytes,
/// they may exceed the capacity by one chunk per lane, and by large messages of up to twice the size limit in all.
#[derive(Debug)]
#[cfg_attr(test, derive(Clone))]
pub(crate) struct Window {
    capacity: Volume,
    /// The credit in use by all lanes together.
    used: Volume,
    /// The complete messages that have arrived and are not taken.
    stored: Volume,
    /// The map is a sorted vector, because there are usually few lanes. A B-tree would allocate eleven entries in each
    /// of ten thousand receivers.
    accounts: LiteMap<AccountId, Account>,
    /// How many lanes are attached.
    attached: u64,
    /// The lanes that have a share. Most events concern only these, however many idle lanes there are.
    wanting: Vec<AccountId>,
    /// The lane that has its share only because it has attached lately: see [`Window::check_newcomer`].
    newcomer: Option<AccountId>,
    division: Division,
    /// The capacity is divided into at least this many shares.
    min_shares: u64,
    /// Lanes that wait for credit, in the order in which they are served.
    credit_waiters: VecDeque<AccountId>,
    large: LargeMessages,
    overdrafts: Overdrafts,
    /// Counts the shares that were topped up, or the requests of a server. Used as a clock to find idle lanes.
    tick: u64,
    /// All lanes above their share were asked to return credit. They would give the same answer, so they are not asked
    /// again before the shares change or some credit becomes free.
    asked_all: bool,
    next_id: AccountId,
    /// The size of the largest message that a sending node may request credit for.
    largest: u64,
    /// The receiver is a worker. It grants message credit only to lanes in which a message is waiting: see [`worker`].
    is_worker: bool,
    /// The receiver is that of subjects, which has many light senders, and takes each message as soon as it arrives.
    is_for_subjects: bool,
    /// Set if the worker answers calls.
    server: Option<Box<Server>>,
}

/// The default buffer capacity of a receiver. The byte limit bounds memory use. The message limit is high enough that
/// task scheduling does not limit the throughput of small messages.
pub(crate) const DEFAULT_CAPACITY: Volume = Volume { messages: 64 * 1024, bytes: 4 << 20 };
/// The upper bound on capacities and requests, in bytes. It prevents sums from overflowing.
const MAX_CAPACITY_BYTES: u64 = 1 << 40;
/// The largest capacity in messages. With more, the list of undecodable messages might not fit into a frame.
const MAX_CAPACITY_MESSAGES: u64 = 100_000;
/// The maximum number of messages in a frame.
const MAX_MESSAGES_IN_FRAME: u64 = (Frame::MAX / RECORD_HEADER) as u64;
/// A credit frame needs a byte for each message that may be unconfirmed, and less than 100 for the rest.
const _: () = assert!(MAX_CAPACITY_MESSAGES + MAX_MESSAGES_IN_FRAME + 100 <= Frame::MAX as u64);

/// The sending nodes to notify after credit was [distributed](Window::balance).
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Grants {
    /// Lanes that have more credit.
    pub(crate) granted: Vec<AccountId>,
    /// Lanes that are asked to return credit.
    pub(crate) reclaim: Vec<AccountId>,
}

impl Window {
    /// Creates a window without lanes. The capacity is clamped to the supported range.
    pub(crate) fn new(capacity: Volume) -> Self {
        Self {
            capacity: Volume::new(
                capacity.messages.clamp(1, MAX_CAPACITY_MESSAGES),
                capacity.bytes.clamp(1, MAX_CAPACITY_BYTES),
            ),
            used: Volume::default(),
            stored: Volume::default(),
            accounts: LiteMap::new(),
            attached: 0,
            wanting: Vec::new(),
            newcomer: None,
            division: Division::default(),
            min_shares: 1,
            credit_waiters: VecDeque::new(),
            large: LargeMessages::default(),
            overdrafts: Overdrafts::default(),
            tick: 0,
            asked_all: false,
            next_id: 0,
            largest: MAX_CAPACITY_BYTES,
            is_worker: false,
            is_for_subjects: false,
            server: None,
        }
    }

    /// Sets the size of the largest message that a sending node may request credit for, in bytes.
    #[must_use]
    pub(crate) fn largest(self, largest: u64) -> Self {
        Self { largest: largest.min(MAX_CAPACITY_BYTES), ..self }
    }

    /// Makes this the window of a receiver of subjects (rule `credit-subjects`). Call this before any lane is added.
    pub(crate) fn set_for_subjects(&mut self) {
        self.is_for_subjects = true;
    }

    pub(crate) fn is_for_subjects(&self) -> bool {
        self.is_for_subjects
    }

    /// Returns the receiver's buffer capacity.
    pub(crate) fn capacity(&self) -> Volume {
        self.capacity
    }

    /// Returns the complete messages that have arrived and are not taken.
    pub(crate) fn stored(&self) -> Volume {
        self.stored
    }

    /// Returns what has arrived in one lane and is not taken.
    pub(crate) fn untaken(&self, id: AccountId) -> Volume {
        self.accounts.get(&id).map(Account::untaken).unwrap_or_default()
    }

    /// Adds a lane, which gets no credit before [`attach`](Self::attach).
    pub(crate) fn add(&mut self) -> AccountId {
        let id = self.next_id;
        self.next_id += 1;
        self.accounts.insert(id, Account::default());
        id
    }

    /// Begins a lane, or resumes it in a new connection. Credit that it did not use in the last one is free for all
    /// lanes. It waits for its standing credit, and for a share if it is `wanting`.
    pub(crate) fn attach(&mut self, id: AccountId, wanting: bool) {
        self.detach(id);
        if self.change(id, |account| account.is_attached = true).is_none() {
            return;
        }

        self.attached += 1;
        self.divide();
        self.set_wanting(id, wanting);
        self.enqueue_if_short(id);
    }

    /// Frees the unused credit of a lane that is over, or whose connection is gone. Messages that have arrived still
    /// count, but the chunks of an incomplete large message do not, as they were discarded.
    pub(crate) fn detach(&mut self, id: AccountId) {
        if !self.accounts.get(&id).is_some_and(|account| account.is_attached) {
            self.set_wanting(id, false);
            return;
        }

        self.set_wanting(id, false);
        self.set_holder(id, false);
        self.large.remove(id);
        self.change(id, Account::detach);

        self.attached -= 1;
        self.divide();
        self.enqueue_all_short();
    }

    /// Removes a lane, and frees all capacity that it uses.
    pub(crate) fn remove(&mut self, id: AccountId) {
        self.detach(id);

        // The messages that nobody will take count as taken, which frees their credit.
        self.on_taken(id, self.untaken(id));

        self.accounts.remove(&id);
        self.credit_waiters.retain(|waiter| *waiter != id);
        self.asked_all = false;
    }

    /// Stops granting credit to a lane, or resumes that. The credit that it has can still be used and reclaimed.
    pub(crate) fn hold_back(&mut self, id: AccountId, is_held_back: bool) {
        self.change_share(id, |account| account.is_held_back = is_held_back);
        self.enqueue_if_short(id);
    }

    /// Counts the messages that end in an arrived frame, and the bytes of messages in it. Returns an error, and changes
    /// nothing, if the lane had no credit for them. In bytes, a lane may exceed its credit by up to a chunk.
    pub(crate) fn on_received(&mut self, id: AccountId, volume: Volume) -> Result<(), LaneFault> {
        let tick = self.tick;
        let counted = self.change(id, |account| account.on_received(volume, tick));
        let completed = counted.transpose()?.unwrap_or_default();
        if completed.messages == 0 {
            return Ok(());
        }

        // Once a large message has arrived, its bytes count like any others.
        self.large.remove(id);
        self.stored += completed;
        if self.is_filled_by_only_lane() {
            self.enqueue(id);
        }
        self.on_jobs_arrived(id);
        Ok(())
    }

    /// Records that a part of a large message of `bytes` has arrived. A lane announces such a message only if its credit
    /// does not cover it.
    pub(crate) fn on_large_part(&mut self, id: AccountId, bytes: u64) {
        if !self.large.contains(id) {
            self.large.add(id, bytes, false);
        }
    }

    /// Counts messages of a sender in this process. The sender has checked that there is credit for them. It may exceed
    /// the limit in bytes, with a message that had another receiver before.
    #[inline]
    pub(crate) fn on_received_local(&mut self, id: AccountId, volume: Volume) {
        let Some(account) = self.accounts.get_mut(&id) else {
            return;
        };

        // Within its limit, the lane only uses credit that was counted as used when it was granted.
        self.used += (account.received + volume).saturating_sub(account.reach());
        account.received += volume;
        account.last_active = self.tick;
        self.stored += volume;
        self.on_jobs_arrived(id);
    }

    /// Frees the capacity of taken messages, and queues the lanes that are short of credit.
    pub(crate) fn on_taken(&mut self, id: AccountId, volume: Volume) {
        let standing = self.division.standing;
        let for_others = self.change(id, |account| {
            // A lane without a share does not get more than its standing credit again, so other lanes may have that.
            let for_others = if account.has_share() {
                Volume::default()
            } else if account.can_use_credit() {
                volume.min(account.used().saturating_sub(standing))
            } else {
                volume
            };
            account.taken += volume;
            for_others
        });
        self.stored = self.stored.saturating_sub(volume);

        if !self.wanting.is_empty() {
            self.enqueue_for_returned(for_others.unwrap_or_default());
        }
        self.enqueue_if_short(id);
        self.renew_first(id);
    }

    /// Handles a `Want`: the sending node returns credit, requests some, or asks for an early report of taken messages.
    /// Returns an error if no correct node can have sent it.
    pub(crate) fn on_want(&mut self, id: AccountId, want: &Want) -> Result<(), LaneFault> {
        let Some(account) = self.accounts.get(&id) else {
            return Ok(());
        };
        account.check_want(want, self.largest)?;

        // A `Want` has the total that the lane has returned in this connection.
        let returned = Volume::new(want.returned_messages, want.returned_bytes);
        let newly_returned = returned.saturating_sub(account.returned);
        let was_asked = account.reclaim == Reclaim::Sent;
        // A lane that keeps the slots it was asked to return is about to use them, and must not be asked again at once.
        let returns_no_slot = self.is_worker && was_asked && newly_returned.messages == 0;

        self.change(id, |account| {
            account.returned = account.returned.max(returned);
            if was_asked {
                account.reclaim = Reclaim::None;
            }
            account.keeps_slots = returns_no_slot && account.unused().messages > 0;
            account.need_bytes = want.need_bytes;
            account.flush_below = account.flush_below.max(want.flush_below);
        });
        self.set_wanting(id, want.wanting);

        self.enqueue_for_returned(newly_returned);
        self.enqueue_if_short(id);
        Ok(())
    }

    /// Takes back the credit that a sender in this process has not used, except the `reserved` messages that permits
    /// hold. It keeps its share if it waits for credit (`wanting`), and otherwise its standing credit, unless a server has
    /// asked for that. Returns whether any credit was returned.
    pub(crate) fn return_credit(&mut self, id: AccountId, reserved: u64, wanting: bool) -> bool {
        let Division { standing, share, .. } = self.division;
        let is_worker = self.is_worker;
        let returned = self.change(id, |account| {
            let mut returned = account.unused().saturating_sub(Volume::for_permits(reserved));
            if wanting {
                returned = returned.min(account.to_spare(share));
            } else if !is_worker {
                returned = returned.min(account.to_spare(standing));
            } else if account.is_holder && !account.is_asked() {
                // The server would lend these slots to the same lane again, which would return them, without end.
                returned = returned.min(account.unused().saturating_sub(standing));
            }

            // A waiting job is about to use one slot and its bytes. If two lanes gave these up, the worker would move
            // them from one to the other without end.
            if wanting && is_worker {
                let other_slots = account.unused().messages.saturating_sub(1);
                returned.messages = returned.messages.min(other_slots);
                if returned.messages == 0 {
                    returned.bytes = 0;
                }
            }

            account.returned += returned;
            account.reclaim = Reclaim::None;
            account.was_ever_asked = true;
            returned
        });
        let Some(returned) = returned else {
            return false;
        };

        // If nothing was returned, `asked_all` stays set: otherwise the lane would be asked again at once.
        self.set_wanting(id, wanting);
        self.enqueue_for_returned(returned);
        self.enqueue_if_short(id);
        returned != Volume::default()
    }

    /// Called when a sender in this process has dropped a permit: queues the lanes that are short of messages, so that
    /// the sender can be asked again to return that credit.
    pub(crate) fn on_permit_released(&mut self) {
        self.asked_all = false;
        self.enqueue_for_returned(Volume::for_permits(1));
    }

    /// Records that a sender in this process waits for credit, and queues its lane if that is short of credit.
    pub(crate) fn request_credit(&mut self, id: AccountId) {
        self.set_wanting(id, true);

        // If none of the lane's messages are stored, permits hold all its credit, and no taken message would bring
        // more. So the lane is queued for the rest of its share, even if it uses more than half of that.
        if self.accounts.get(&id).is_some_and(Account::is_drained) || self.is_filled_by_only_lane()
        {
            self.enqueue(id);
        }
        self.enqueue_if_short(id);
    }

    /// Whether a lane wants no more than its standing credit.
    pub(crate) fn wants_no_credit(&self, id: AccountId) -> bool {
        self.accounts.get(&id).is_some_and(|account| !account.wanting)
    }

    /// Queues all lanes that want credit and are short of it. At a plain receiver, a lane is short if it is even one
    /// message below its share, because a sender may hold all its credit in permits and wait for more. At a worker,
    /// only lanes with few unused slots or too few bytes are queued.
    pub(crate) fn enqueue_all_short(&mut self) {
        // As if the whole capacity had just been returned.
        self.enqueue_for_returned(self.capacity);
    }

    /// How many messages a sender in this process may still send, including those that permits have reserved. 0 if its
    /// credit in bytes is used up.
    pub(crate) fn unused(&self, id: AccountId) -> u64 {
        let Some(account) = self.accounts.get(&id) else {
            return 0;
        };

        let unused = account.unused();
        if account.is_attached && unused.bytes > 0 {
            unused.messages
        } else {
            0
        }
    }

    /// Whether a local sender has sent a message ahead of its lane's credit, and no grant has covered it yet. A worker
    /// has at most one such lane. All its lanes count as overdrawn while it has that job.
    pub(crate) fn is_overdrawn(&self, id: AccountId) -> bool {
        if self.is_worker {
            return self.excess() > 0;
        }
        self.accounts.get(&id).is_some_and(|account| account.reach() != account.limit())
    }

    /// Whether the lane of a local sender has credit for everything that it sent up to the total `received`.
    pub(crate) fn covers(&self, id: AccountId, received: Volume) -> bool {
        self.accounts.get(&id).is_some_and(|account| {
            let limit = account.limit();
            received.messages <= limit.messages && received.bytes <= limit.bytes
        })
    }

    /// How much has arrived through a lane since its beginning.
    pub(crate) fn received(&self, id: AccountId) -> Volume {
        self.accounts.get(&id).map_or_else(Volume::default, |account| account.received)
    }

    /// Returns the number of slots that a worker has lent beyond those that it has. A sender in this process causes that,
    /// when it sends a job ahead of its credit, and so does a [`server`] itself.
    pub(crate) fn excess(&self) -> u64 {
        self.counted_use().messages.saturating_sub(self.capacity.messages)
    }

    /// Returns the number of jobs that must wait at a worker. A server begins any request for which it has a slot now, even
    /// if it has lent that to another lane.
    pub(crate) fn jobs_without_slot(&self) -> u64 {
        match self.server {
            Some(_) => self.stored.messages.saturating_sub(self.capacity.messages),
            None => self.excess(),
        }
    }

    /// Returns the credit in use that counts against the capacity, which is all but that of some [`large`] messages,
    /// the overdrafts for [`permits`], and the slots of a [`server`]'s late lanes.
    #[inline]
    fn counted_use(&self) -> Volume {
        let messages = self.overdrafts.messages + self.late_slots();
        self.used.saturating_sub(Volume::new(messages, self.large.uncounted_bytes()))
    }

    /// Returns the credit that no lane uses.
    fn free_credit(&self) -> Volume {
        // Each lane of a plain receiver can have one message, even if there are more lanes than the capacity allows
        // (rule `credit-shares`).
        let lanes = if self.is_worker { 0 } else { self.accounts.len() as u64 };
        self.capacity.max(Volume::new(lanes, lanes)).saturating_sub(self.counted_use())
    }

    /// Whether an oversize message may be granted now. The buffer must be empty, so that backpressure holds.
    fn admits_oversize(&self) -> bool {
        self.stored.bytes == 0 && self.large.admits_oversize(self.largest)
    }

    /// Grants credit to a lane, and notes the large message that it covers, if any.
    fn grant(&mut self, id: AccountId, grant: Volume, is_oversize: bool, grants: &mut Grants) {
        if let Some(account) = self.accounts.get(&id)
            && account.is_short_of_bytes()
        {
            self.large.add(id, account.large_message_bytes(), is_oversize);
        }

        self.change(id, |account| account.grant(grant));
        grants.granted.push(id);
    }

    /// Has the sender of a lane asked to return its unused credit.
    fn reclaim(&mut self, id: AccountId, grants: &mut Grants) {
        self.change(id, |account| {
            account.reclaim = Reclaim::Due;
            account.owing_heartbeats = 0;
        });
        grants.reclaim.push(id);
    }

    /// Records whether a lane wants more than its standing credit.
    fn set_wanting(&mut self, id: AccountId, wanting: bool) {
        self.change_share(id, |account| account.wanting = wanting);
    }

    /// Changes the account of a lane in a way that may give it a share or take that away, which changes all shares.
    fn change_share(&mut self, id: AccountId, change: impl FnOnce(&mut Account)) {
        let Some(account) = self.accounts.get_mut(&id) else {
            return;
        };
        let had_share = account.has_share();
        change(account);
        if account.has_share() == had_share {
            return;
        }

        account.last_active = self.tick;
        if had_share {
            self.wanting.retain(|other| *other != id);
            self.divide();
            // The shares of the other lanes have grown.
            self.enqueue_all_short();
        } else {
            self.wanting.push(id);
            self.divide();
        }
    }

    /// Divides the capacity again, after the lanes or their wishes have changed.
    fn divide(&mut self) {
        let lanes = match &self.server {
            Some(server) => server.holders,
            None => self.attached,
        };
        let shares = self.min_shares.max(self.wanting.len() as u64);

        // A program may count on filling a capacity that it has chosen, with permits or without ever waiting.
        let is_large = self.capacity.min(DEFAULT_CAPACITY) == DEFAULT_CAPACITY;
        let has_headroom = self.attached > 1 || (is_large && !self.is_worker);

        let takes_answers = self.min_shares > 1 && !self.is_worker;
        let max_standing = if takes_answers || self.is_for_subjects {
            MAX_LARGE_STANDING
        } else {
            MAX_STANDING
        };

        self.division = if self.is_worker && self.server.is_none() {
            Division::without_standing(self.capacity, shares)
        } else {
            Division::new(self.capacity, max_standing, lanes, shares, has_headroom)
        };
        // Each renewal costs frames, so the only caller of a server has as many standing slots as there may be.
        if self.server.is_some() && self.attached == 1 {
            self.division.standing = self.division.standing.max(self.capacity / 2);
        }
        self.asked_all = false;
    }

    /// Changes the account of a lane, and keeps the sum of what all lanes use up to date. Returns the result of
    /// `change`, or `None` if the lane does not exist.
    fn change<T>(&mut self, id: AccountId, change: impl FnOnce(&mut Account) -> T) -> Option<T> {
        let account = self.accounts.get_mut(&id)?;
        let before = account.used();
        let result = change(account);
        let after = account.used();

        self.used = (self.used + after).saturating_sub(before);
        // Some credit has become free, so it is worth asking the lanes again.
        if after.messages < before.messages || after.bytes < before.bytes {
            self.asked_all = false;

            let repaid = account.overdraft.min(before.messages.saturating_sub(after.messages));
            account.overdraft -= repaid;
            self.overdrafts.messages -= repaid;
        }
        Some(result)
    }

    /// Returns the credit in use by all lanes together.
    #[cfg(test)]
    pub(crate) fn used(&self) -> Volume {
        self.used
    }

    // ---- what the sending nodes are told ----

    /// Returns the credit that a lane was granted since its beginning, including what it has returned in this
    /// connection. The caller must send it together with an acknowledgement of the taken messages, because these count
    /// as acknowledged from now on.
    pub(crate) fn announce_limit(&mut self, id: AccountId) -> Volume {
        let Some(account) = self.accounts.get_mut(&id) else {
            return Volume::default();
        };
        account.acked = account.taken;
        account.granted
    }

    /// Fills up the standing credit of a lane to a receiver of subjects, because its limit is about to be announced anyway.
    /// A light sender then needs no frame for the renewal.
    pub(crate) fn renew_early(&mut self, id: AccountId) {
        if !self.is_for_subjects || self.has_credit_waiters() {
            return;
        }
        let Some(account) = self.accounts.get(&id) else {
            return;
        };

        let lacking = self.division.standing.saturating_sub(account.used());
        let is_free = lacking.min(self.free_credit()) == lacking;
        if is_free
            && account.can_use_credit()
            && !account.is_asked()
            && !account.is_short_of_bytes()
        {
            self.change(id, |account| account.grant(lacking));
        }
    }

    /// Returns how many `Reclaim`s the caller must send, behind the limit that it has just announced. If there are any,
    /// the limit may have grown, and must be announced again behind them.
    pub(crate) fn take_reclaims(&mut self, id: AccountId) -> usize {
        let Some(account) = self.accounts.get_mut(&id) else {
            return 0;
        };
        if account.reclaim != Reclaim::Due {
            return 0;
        }
        account.reclaim = Reclaim::Sent;
        let was_ever_asked = std::mem::replace(&mut account.was_ever_asked, true);
        if self.is_worker {
            self.bridge_with_slot(id);
            return 1;
        }

        self.bridge(id);
        // A sender goes on wanting its share if it has sent anything since the last `Reclaim`, however little. After two
        // in a row, a newcomer wants it only if it has run out of credit.
        if was_ever_asked { 1 } else { 2 }
    }

    /// Whether some taken messages have not been acknowledged to the sending node.
    pub(crate) fn has_unsent_ack(&self, id: AccountId) -> bool {
        self.accounts.get(&id).is_some_and(Account::has_unsent_ack)
    }

    /// Whether at least [`ACK_BATCH`](crate::lane::ACK_BATCH) messages or bytes were taken and not reported, so that
    /// the report does not wait for a heartbeat.
    pub(crate) fn has_full_ack_batch(&self, id: AccountId) -> bool {
        self.accounts.get(&id).is_some_and(Account::has_full_ack_batch)
    }

    /// Whether the sending node waits for a report of messages that were taken.
    pub(crate) fn is_ack_awaited(&self, id: AccountId) -> bool {
        self.accounts.get(&id).is_some_and(|account| {
            account.has_unsent_ack() && account.acked.messages < account.flush_below
        })
    }

    /// Returns the maximum number of messages that a correct sending node can send before it confirms an earlier
    /// report. Each frame confirms what the node knows, and the node is never granted more than the capacity beyond
    /// that.
    pub(crate) fn max_unconfirmed(&self) -> u64 {
        self.capacity.messages + MAX_MESSAGES_IN_FRAME
    }
}

/// For tests that search through states. Without the time for which lanes have been idle: short searches never reach
/// the limit for that.
#[cfg(test)]
impl std::hash::Hash for Window {
    /// Hashes all that decides how credit is granted, apart from the time for which lanes have been idle.
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        (self.used, self.stored, &self.wanting, &self.large, self.asked_all).hash(state);
        (&self.server, &self.credit_waiters, self.newcomer, &self.overdrafts).hash(state);
        for (id, account) in self.accounts.iter() {
            (id, account.is_attached, account.granted, account.returned).hash(state);
            (account.received, account.taken, account.partial_bytes).hash(state);
            (account.wanting, account.is_queued, account.reclaim).hash(state);
            (account.keeps_slots, account.need_bytes, account.acked).hash(state);
            (account.was_ever_asked, account.is_holder, account.is_held_back).hash(state);
            (account.flush_below, account.owing_heartbeats, account.overdraft).hash(state);
        }
    }
}

#[cfg(test)]
#[path = "window_tests.rs"]
mod tests;
