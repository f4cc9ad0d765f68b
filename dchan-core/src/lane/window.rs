//! The receiver's half of credit-based flow control: divides the buffer capacity of one receiver among the lanes that
//! lead to it (protocol rules 13 to 16).
//!
//! Each lane that wants credit has a fair share of `capacity / lanes that want credit`, and at least one message. A
//! lane is topped up to its share when it has used half of it, or at the next heartbeat. If there is not enough free
//! credit, the window reclaims unused credit from lanes above their share, and from lanes that are idle while others
//! are busy. Waiting lanes are served in FIFO order, so none starves.
//!
//! Each lane has an [`Account`]. The methods in this file record events in the accounts, and queue the lanes that are
//! short of credit. Only [`Window::balance`] grants and reclaims credit: by the rules in [`share`] for a plain
//! receiver, and by those in [`worker`] for a worker.
//!
//! # Words
//!
//! - A *plain* receiver is one that is not a worker. A worker's credit in messages is its *slots*.
//! - The *queue* is `credit_waiters`. It holds lanes, not messages.
//! - To *reclaim* credit is only to ask for it. It is free once the sender *returns* it, in a `Want` frame or, in this
//!   process, by `return_credit`. *Spare* credit is unused, and above the share of a lane that still wants credit.
//! - A *permit* is credit for one message that a sender has reserved for later. It is not returned while the permit
//!   exists.
//! - A message is *stored* from its arrival until the application *takes* it. A worker takes a job in two steps: its
//!   bytes when the job begins, and its slot when the job is settled.
//! - A *large* message arrives in chunks, and needs the credit for all of them in advance. It is *oversize* if that is
//!   more than is free.

mod account;
mod share;
mod worker;

use std::collections::VecDeque;

use litemap::LiteMap;

use self::account::Account;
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
/// together never use more than `max(capacity, lanes)` messages. In bytes, they may exceed the capacity by one chunk
/// per lane, and by one message that is larger than the free capacity.
#[derive(Debug)]
#[cfg_attr(test, derive(Clone))]
pub(crate) struct Window {
    capacity: Volume,
    /// The credit in use by all lanes together.
    used: Volume,
    /// The bytes that have arrived and are not taken.
    stored: u64,
    /// The map is a sorted vector, because there are usually few lanes. A B-tree would allocate eleven entries in each
    /// of ten thousand receivers.
    accounts: LiteMap<AccountId, Account>,
    /// How many lanes want credit.
    wanting: u64,
    /// The capacity is divided into at least this many shares.
    min_shares: u64,
    /// Lanes that wait for credit, in the order in which they are served.
    credit_waiters: VecDeque<AccountId>,
    /// The lane that was granted credit for an *oversize* message, which is larger than the free capacity, until that
    /// message has arrived.
    oversize: Option<AccountId>,
    /// Counts how many waiting lanes were served. Used as a clock to find idle lanes.
    tick: u64,
    /// All lanes above their share were asked to return credit. They would give the same answer, so they are not asked
    /// again before the shares change or some credit becomes free.
    asked_all: bool,
    /// A lane that was asked for credit has kept some that it can spare. The request may have overtaken that credit, so
    /// it is repeated at the next heartbeat.
    has_kept_spare: bool,
    next_id: AccountId,
    /// The size of the largest message that a sending node may request credit for.
    largest: u64,
    /// The receiver is a worker. It grants message credit only to lanes in which a message is waiting: see [`worker`].
    is_worker: bool,
}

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
            stored: 0,
            accounts: LiteMap::new(),
            wanting: 0,
            min_shares: 1,
            credit_waiters: VecDeque::new(),
            oversize: None,
            tick: 0,
            asked_all: false,
            has_kept_spare: false,
            next_id: 0,
            largest: MAX_CAPACITY_BYTES,
            is_worker: false,
        }
    }

    /// Sets the size of the largest message that a sending node may request credit for, in bytes.
    #[must_use]
    pub(crate) fn largest(self, largest: u64) -> Self {
        Self { largest: largest.min(MAX_CAPACITY_BYTES), ..self }
    }

    /// Returns the receiver's buffer capacity.
    pub(crate) fn capacity(&self) -> Volume {
        self.capacity
    }

    /// Adds a lane, which gets no credit before [`attach`](Self::attach).
    pub(crate) fn add(&mut self) -> AccountId {
        let id = self.next_id;
        self.next_id += 1;
        self.accounts.insert(id, Account::default());
        id
    }

    /// Begins a lane, or resumes it in a new connection. Credit that it did not use in the last one is free for all
    /// lanes, and it waits for new credit if it is `wanting`.
    pub(crate) fn attach(&mut self, id: AccountId, wanting: bool) {
        self.detach(id);
        self.change(id, |account| account.is_attached = true);
        self.set_wanting(id, wanting);
        self.enqueue_if_short(id);
    }

    /// Frees the unused credit of a lane that is over, or whose connection is gone. Messages that have arrived still
    /// count, but the chunks of an incomplete large message do not, as they were discarded.
    pub(crate) fn detach(&mut self, id: AccountId) {
        self.set_wanting(id, false);
        self.forget_oversize(id);

        let discarded = self.change(id, Account::detach).unwrap_or(0);
        self.stored -= discarded;
        self.enqueue_all_short();
    }

    /// Removes a lane, and frees all capacity that it uses.
    pub(crate) fn remove(&mut self, id: AccountId) {
        self.detach(id);

        // The messages that nobody will take count as taken, which frees their credit.
        let untaken = self.change(id, Account::take_all).unwrap_or(0);
        self.stored -= untaken;

        self.accounts.remove(&id);
        self.drop_stale_waiters();
    }

    /// Counts the messages that end in an arrived frame, and the bytes of messages in it. Returns an error, and changes
    /// nothing, if the lane had no credit for them. In bytes, a lane may exceed its credit by up to a chunk.
    pub(crate) fn on_received(&mut self, id: AccountId, volume: Volume) -> Result<(), LaneFault> {
        let tick = self.tick;
        let counted = self.change(id, |account| account.on_received(volume, tick));
        if let Some(Err(fault)) = counted {
            return Err(fault);
        }
        self.stored += volume.bytes;

        // Once an oversize message has arrived, its bytes count like any others.
        if let Some(account) = self.accounts.get(&id)
            && account.received.bytes >= account.need_bytes
        {
            self.forget_oversize(id);
        }

        self.on_jobs_arrived(id);
        Ok(())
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
        self.stored += volume.bytes;
        self.on_jobs_arrived(id);
    }

    /// Frees the capacity of taken messages, and queues the lanes that are short of credit.
    pub(crate) fn on_taken(&mut self, id: AccountId, volume: Volume) {
        self.change(id, |account| account.taken += volume);
        self.stored = self.stored.saturating_sub(volume.bytes);

        if self.accounts.get(&id).is_some_and(|account| account.wanting) {
            self.enqueue_if_short(id);
        } else {
            // The lane does not want this credit again, so other lanes may get it.
            self.enqueue_for_returned(volume);
        }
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
        let was_asked = account.reclaiming;
        // A lane that keeps the slots it was asked to return is about to use them, and must not be asked again at once.
        let returns_no_slot = self.is_worker && was_asked && newly_returned.messages == 0;

        self.change(id, |account| {
            account.returned = account.returned.max(returned);
            account.reclaiming = false;
            account.keeps_slots = returns_no_slot && account.unused().messages > 0;
            account.need_bytes = want.need_bytes;
            account.flush_below = account.flush_below.max(want.flush_below);
        });
        self.set_wanting(id, want.wanting);
        if was_asked && !self.is_worker && self.has_spare(id) {
            self.has_kept_spare = true;
        }

        self.enqueue_for_returned(newly_returned);
        self.enqueue_if_short(id);
        Ok(())
    }

    /// Takes back the credit that a sender in this process has not used, except the `reserved` messages that permits
    /// hold. If the sender waits for credit (`wanting`), it keeps its share. Returns whether any credit was returned.
    pub(crate) fn return_credit(&mut self, id: AccountId, reserved: u64, wanting: bool) -> bool {
        let share = self.share();
        let is_worker = self.is_worker;
        let returned = self.change(id, |account| {
            let mut returned = account.unused().saturating_sub(Volume::for_permits(reserved));
            if wanting {
                returned = returned.min(account.to_spare(share));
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
            account.reclaiming = false;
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
        if self.accounts.get(&id).is_some_and(Account::is_drained) {
            self.enqueue(id);
        }
        self.enqueue_if_short(id);
    }

    /// Whether a lane wants no credit.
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

    /// Returns the number of jobs that a worker holds in excess of its slots. These jobs must wait. A sender in this
    /// process causes that, when it sends a job ahead of its credit.
    pub(crate) fn excess(&self) -> u64 {
        self.used.messages.saturating_sub(self.capacity.messages)
    }

    /// Records whether a lane wants credit, which changes the shares of all lanes.
    fn set_wanting(&mut self, id: AccountId, wanting: bool) {
        let Some(account) = self.accounts.get_mut(&id) else {
            return;
        };
        if account.wanting == wanting {
            return;
        }

        account.wanting = wanting;
        account.last_active = self.tick;
        self.asked_all = false;

        if wanting {
            self.wanting += 1;
        } else {
            self.wanting -= 1;
            // The shares of the other lanes have grown.
            self.enqueue_all_short();
        }
    }

    /// Ends the lane's grant for a message larger than the free capacity, if it has one: the message has arrived, or
    /// never will.
    fn forget_oversize(&mut self, id: AccountId) {
        if self.oversize == Some(id) {
            self.oversize = None;
        }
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
        }
        Some(result)
    }

    /// Removes lanes that no longer exist from the queue for credit. Lanes above their share may be asked for credit
    /// again from now on.
    fn drop_stale_waiters(&mut self) {
        self.asked_all = false;
        let accounts = &self.accounts;
        self.credit_waiters.retain(|id| accounts.contains_key(id));
    }

    /// Returns the credit in use by all lanes together.
    #[cfg(test)]
    pub(crate) fn used(&self) -> Volume {
        self.used
    }

    // ---- delayed acknowledgements ----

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
        (self.used, self.stored, self.wanting, self.oversize, self.asked_all).hash(state);
        (self.has_kept_spare, &self.credit_waiters).hash(state);
        for (id, account) in self.accounts.iter() {
            (id, account.is_attached, account.granted, account.returned).hash(state);
            (account.received, account.taken, account.partial_bytes).hash(state);
            (account.wanting, account.is_queued, account.reclaiming).hash(state);
            (account.keeps_slots, account.need_bytes, account.acked).hash(state);
            account.flush_below.hash(state);
        }
    }
}

#[cfg(test)]
#[path = "window_tests.rs"]
mod tests;
