//! Fair sharing of a receiver's credit: granting it to waiting lanes, and reclaiming it from others.
//!
//! A lane that is short of credit joins a queue. [`Window::balance`] *tops up* the lanes in that queue to their
//! *share*, which is the capacity divided by the number of lanes that want credit. If too little is free, it *reclaims*
//! credit: it asks other lanes to return what they have not used.
//!
//! # Words
//!
//! - A lane's `used` credit is all that it keeps from other lanes: its `unused` credit, and its *stored* messages,
//!   which have arrived and are not taken.
//! - Credit has two *units*, messages and bytes, and a lane needs both to send.
//! - A *large* message needs the credit for all its bytes before it is sent. If that is more than is free, the message
//!   is *oversize*. It is then granted beyond the capacity, but only while nothing is stored, and to one lane at a
//!   time.
//! - A *tick* passes whenever a waiting lane is served. Idleness is measured in ticks, as the window has no clock.

use super::{Account, AccountId, Grants, Window};
use crate::lane::Volume;

/// The fewest ticks of the window without a message after which a lane counts as idle.
const MIN_IDLE_TICKS: u64 = 8;

/// The result of topping up a waiting lane.
#[derive(PartialEq, Eq)]
enum TopUp {
    /// The lane can leave the queue.
    Served,
    /// The lane cannot send yet, and keeps its position in the queue.
    MustWait,
}

impl Window {
    /// Whether a lane uses at most half of its share in messages, or at most half in bytes.
    fn uses_at_most_half(&self, account: &Account) -> bool {
        let share = self.share();
        let used = account.used();
        used.messages * 2 <= share.messages || used.bytes * 2 <= share.bytes
    }

    /// Grants no lane more than half of the capacity. A frozen node returns no credit, and would hold up a new lane. At
    /// a worker, this limits only the unused slots of a lane, so its jobs can still fill all slots.
    pub(crate) fn keep_half_free(&mut self) {
        self.min_shares = 2;
    }

    /// Whether another lane waits for credit that this one has not used. One lane cannot be the cause of that in a window
    /// that [keeps half free](Self::keep_half_free).
    pub(crate) fn withholds_credit(&self, id: AccountId) -> bool {
        if self.min_shares > 1 {
            return false;
        }

        let has_unused =
            self.accounts.get(&id).is_some_and(|account| account.unused().messages > 0);
        has_unused && self.credit_waiters.iter().any(|waiter| *waiter != id)
    }

    /// Returns the fair share of each lane that wants credit.
    pub(super) fn share(&self) -> Volume {
        let lanes = self.wanting.max(self.min_shares);
        Volume::new(self.capacity.messages / lanes, self.capacity.bytes / lanes)
            .max(Volume::new(1, 1))
    }

    /// Returns the credit that no lane uses.
    pub(super) fn free_credit(&self) -> Volume {
        // An oversize message that is still arriving is not counted, because it may take long and must not block the
        // other lanes.
        let mut used = self.used;
        if let Some(account) = self.oversize.and_then(|id| self.accounts.get(&id)) {
            used.bytes = used.bytes.saturating_sub(account.large_message_bytes());
        }

        // Each lane can have one message, even if there are more lanes than the capacity allows (protocol rule 14).
        let lanes = self.accounts.len() as u64;
        let capacity = self.capacity.max(Volume::new(lanes, lanes));
        capacity.saturating_sub(used)
    }

    /// Queues a lane that wants credit, if it uses at most half of its share or lacks credit for a large message. For a
    /// worker, the test is whether the lane has few unused slots.
    pub(super) fn enqueue_if_short(&mut self, id: AccountId) {
        if self.is_worker {
            self.enqueue_if_short_of_slots(id);
            return;
        }

        let Some(account) = self.accounts.get(&id) else {
            return;
        };
        if self.uses_at_most_half(account) || account.is_short_of_bytes() {
            self.enqueue(id);
        }
    }

    /// Queues all lanes that want credit and use less than their share of the unit (messages or bytes) that was
    /// `returned`. For a worker, the test is whether a lane has few unused slots.
    pub(super) fn enqueue_for_returned(&mut self, returned: Volume) {
        if returned == Volume::default() {
            return;
        }

        if self.is_worker {
            let ids: Vec<AccountId> = self.accounts.keys().copied().collect();
            for id in ids {
                self.enqueue_if_short_of_slots(id);
            }
            return;
        }

        // The loop goes by index, because `enqueue` changes the accounts.
        let share = self.share();
        for index in 0..self.accounts.len() {
            let Some((&id, account)) = self.accounts.get_indexed(index) else {
                return;
            };
            let lacking = share.saturating_sub(account.used());
            let can_use_returned = lacking.min(returned) != Volume::default();
            if can_use_returned {
                self.enqueue(id);
            }
        }
    }

    /// Puts a lane into the queue for credit, unless it wants none, is there already, or was asked to return some.
    pub(super) fn enqueue(&mut self, id: AccountId) {
        if self.accounts.get(&id).is_some_and(Account::may_join_queue) {
            self.credit_waiters.push_back(id);
            self.change(id, |account| account.is_queued = true);
        }
    }

    /// Grants free credit to waiting lanes, in order. Returns the lanes that got some, and those whose senders must be
    /// asked to return some.
    pub(crate) fn balance(&mut self) -> Grants {
        if self.is_worker {
            return self.lend_slots();
        }

        let mut grants = Grants::default();
        while let Some(position) = self.serve(&mut grants) {
            let id = self.credit_waiters.remove(position).unwrap_or_default();
            self.change(id, |account| account.is_queued = false);

            // Each lane that is served is a tick of the clock by which the other lanes become idle.
            self.tick += 1;
            self.reclaim_one_idle(&mut grants);
        }
        grants
    }

    /// Grants credit to one waiting lane, usually the first, and returns the position of that lane in the queue.
    /// Returns `None` if there is too little credit to serve any lane.
    fn serve(&mut self, grants: &mut Grants) -> Option<usize> {
        let first = *self.credit_waiters.front()?;
        if self.top_up(first, grants) == TopUp::Served {
            return Some(0);
        }

        // The first lane must wait. The others wait behind it if a message that is stored or arriving will free
        // capacity, unless the first lane waits for the end of another lane's oversize message.
        let waits_for_oversize = self.oversize.is_some() && self.is_short_of_bytes(first);
        let will_free_capacity = self.stored > 0 || self.oversize.is_some();
        if will_free_capacity && !waits_for_oversize {
            return None;
        }

        let others = self.credit_waiters.iter().copied().skip(1);
        let out_of_turn: Vec<AccountId> = if waits_for_oversize {
            // An oversize message may take long to arrive, and must not hold up the lanes that need no such grant.
            others.filter(|id| !self.is_short_of_bytes(*id)).collect()
        } else {
            // No message will free capacity. A lane with insufficient credit cannot return what it has for a message
            // that it has already accepted, and the first lane may be waiting for exactly that (protocol rule 15).
            others
                .filter(|id| self.accounts.get(id).is_some_and(Account::has_insufficient_credit))
                .collect()
        };

        for id in out_of_turn {
            if self.top_up(id, grants) == TopUp::Served {
                return self.credit_waiters.iter().position(|waiter| *waiter == id);
            }
        }
        None
    }

    /// Whether a lane has unused credit that it should return if asked.
    pub(super) fn has_spare(&self, id: AccountId) -> bool {
        self.accounts
            .get(&id)
            .is_some_and(|account| account.to_spare(self.share()) != Volume::default())
    }

    /// Whether a lane is waiting for credit for a large message.
    fn is_short_of_bytes(&self, id: AccountId) -> bool {
        self.accounts.get(&id).is_some_and(Account::is_short_of_bytes)
    }

    /// Raises the limit of a lane towards its share, and as far as its large message needs. Reclaims credit from other
    /// lanes if too little is free.
    fn top_up(&mut self, id: AccountId, grants: &mut Grants) -> TopUp {
        let Some(account) = self.accounts.get(&id).filter(|account| account.can_use_credit())
        else {
            return TopUp::Served;
        };

        let free = self.free_credit();
        let lacking = self.share().saturating_sub(account.used());
        let messages = lacking.messages.min(free.messages);
        let missing_bytes = account.missing_bytes();

        let bytes = if missing_bytes <= free.bytes {
            lacking.bytes.max(missing_bytes).min(free.bytes)
        } else {
            // The lane's large message is oversize. It is granted alone, when the lane can send it and the buffer is
            // empty.
            if account.unused().messages + messages == 0 {
                // Idle lanes may hold all credit in messages, and no taken message would free any.
                self.reclaim_for(id, grants);
                return TopUp::MustWait;
            }
            if self.stored > 0 || self.oversize.is_some() {
                return TopUp::MustWait;
            }
            self.oversize = Some(id);
            missing_bytes
        };

        let grant = Volume::new(messages, bytes);
        let unused = account.unused() + grant;
        let has_stored_messages = !account.is_drained();
        if grant != Volume::default() {
            self.change(id, |account| account.grant(grant));
            grants.granted.push(id);
        }

        // If the lane gets less than half of what it lacks, the lanes above their share must return unused credit.
        if grant.messages * 2 < lacking.messages || grant.bytes * 2 < lacking.bytes {
            self.reclaim_for(id, grants);
        }

        // A lane with stored messages can leave the queue, as it is queued again when they are taken. Any other lane
        // must stay until it can send.
        let can_send = unused.messages > 0 && unused.bytes > 0;
        if can_send || has_stored_messages {
            TopUp::Served
        } else {
            TopUp::MustWait
        }
    }

    /// Asks the lanes with spare credit to return it, because the lane `waiter` cannot have its share. Does nothing if
    /// they were asked before, and nothing has changed since.
    fn reclaim_for(&mut self, waiter: AccountId, grants: &mut Grants) {
        if self.asked_all {
            return;
        }
        self.asked_all = true;

        let share = self.share();
        for (&id, account) in self.accounts.iter_mut() {
            let has_spare = account.to_spare(share) != Volume::default();
            if id != waiter && account.is_attached && has_spare && !account.reclaiming {
                account.reclaiming = true;
                grants.reclaim.push(id);
            }
        }
    }

    /// Checks one lane, in round-robin order, and adds it to the reclaim list if it was idle while other lanes were
    /// served.
    fn reclaim_one_idle(&mut self, grants: &mut Grants) {
        // Only another lane that wants credit would gain from it.
        if self.wanting < 2 {
            return;
        }

        // Each id has its turn. If its lane was removed, the lane with the next higher id is checked.
        let turn = self.tick % self.next_id.max(1);
        let (Ok(index) | Err(index)) = self.accounts.find_index(&turn);
        let Some((&id, account)) = self.accounts.get_indexed(index) else {
            return;
        };

        // The more lanes take turns, the more ticks pass between two messages of a busy lane.
        let idle_ticks = MIN_IDLE_TICKS + 2 * self.wanting;
        let is_silent = account.last_active + idle_ticks < self.tick;
        // `used` is the unused credit plus the stored messages.
        let has_nothing_stored = account.used() == account.unused();
        // A lane that is queued is short of credit, and one that was asked must not be asked twice.
        let is_idle = account.may_join_queue() && is_silent && has_nothing_stored;
        if is_idle && let Some(account) = self.accounts.get_mut(&id) {
            account.reclaiming = true;
            grants.reclaim.push(id);
        }
    }
}
