//! Fair sharing of a receiver's credit: granting it to waiting lanes, and reclaiming it from others
//! (rules `credit-shares` and `credit-reclaim`).
//!
//! A lane that is short of credit joins a queue. [`Window::balance`] *tops up* the lanes in that queue to what they are
//! *entitled* to: their standing credit, or their share if they want more. If too little is free, it *reclaims* credit:
//! it asks other lanes to return what they have not used.
//!
//! # Words
//!
//! - A lane's `used` credit is all that it keeps from other lanes: its `unused` credit, and its *stored* messages,
//!   which have arrived and are not taken.
//! - Credit has two *units*, messages and bytes, and a lane needs both to send.
//! - A *large* message needs the credit for all its bytes before it is sent. If that is more than is free, the message
//!   is *oversize*, and is granted [beyond the capacity](super::large).
//! - A *tick* passes whenever a share is topped up. Idleness is measured in ticks, as the window has no clock.

use super::{Account, AccountId, Grants, Reclaim, Window};
use crate::lane::{LEAST_CREDIT, Volume};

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
    /// Grants no node more than half of the capacity, if it has at most `lanes_of_node` lanes. A frozen node returns no
    /// credit, and would hold up a new lane. At a worker, this limits only the unused slots of a lane, so its jobs can
    /// still fill all slots.
    pub(crate) fn keep_half_free(&mut self, lanes_of_node: u64) {
        self.min_shares = 2 * lanes_of_node;
        self.divide();
    }

    /// Whether another lane needs credit that this one has not used. One lane cannot be the cause of that in a window that
    /// [keeps half free](Self::keep_half_free).
    pub(crate) fn withholds_credit(&self, id: AccountId) -> bool {
        let Some(account) = self.accounts.get(&id).filter(|_| self.min_shares == 1) else {
            return false;
        };

        let unused = account.unused().messages;
        if account.is_asked() {
            return unused > 0;
        }

        let standing = if self.is_worker {
            self.standing_slots(account)
        } else {
            self.division.standing
        };
        let has_other_waiter = self.credit_waiters.iter().any(|waiter| *waiter != id);
        has_other_waiter && unused > standing.messages
    }

    /// Whether the receiver has one lane, whose messages fill all but the headroom. It then gets that too.
    pub(super) fn is_filled_by_only_lane(&self) -> bool {
        let is_alone = self.attached == 1 && self.min_shares == 1;
        let has_headroom = self.division.headroom.messages > 0;
        is_alone && has_headroom && !self.stored.is_within(self.division.share)
    }

    /// Queues a lane that uses at most half of what it is entitled to, or lacks credit for a large message. For a worker,
    /// the test is whether the lane has few unused slots.
    pub(super) fn enqueue_if_short(&mut self, id: AccountId) {
        if self.is_worker {
            self.enqueue_if_short_of_slots(id);
            return;
        }

        let Some(account) = self.accounts.get(&id) else {
            return;
        };
        let is_short = account.used().is_at_most_half_of(self.division.entitlement(account));
        if is_short || account.is_short_of_bytes() {
            self.enqueue(id);
        }
    }

    /// Queues all lanes that have a share, and use less than that of the unit (messages or bytes) that was `returned`.
    /// For a worker, the test is whether a lane has few unused slots.
    pub(super) fn enqueue_for_returned(&mut self, returned: Volume) {
        if returned == Volume::default() {
            return;
        }

        // The loop goes by index, because `enqueue` changes the window.
        for index in 0..self.wanting.len() {
            let id = self.wanting[index];
            if self.is_worker {
                self.enqueue_if_short_of_slots(id);
            } else if let Some(account) = self.accounts.get(&id) {
                let lacking = self.division.share.saturating_sub(account.used());
                if lacking.min(returned) != Volume::default() {
                    self.enqueue(id);
                }
            }
        }
    }

    /// Moves a lane that has just been queued to the front, if it lacks its standing credit because its own messages were
    /// taken. The lanes that wait for a slow one to return credit would otherwise take that away. Only a large message stays
    /// in front, because the buffer must run empty for it.
    pub(super) fn renew_first(&mut self, id: AccountId) {
        let is_behind_others =
            self.credit_waiters.len() > 1 && self.credit_waiters.back() == Some(&id);
        if self.is_worker || !is_behind_others {
            return;
        }
        let Some(account) = self.accounts.get(&id) else {
            return;
        };

        let lacks_standing = account.used().is_at_most_half_of(self.division.standing);
        let has_large =
            account.is_short_of_bytes() || self.is_short_of_bytes(self.credit_waiters[0]);
        if lacks_standing && !has_large {
            self.credit_waiters.rotate_right(1);
        }
    }

    /// Puts a lane into the queue for credit, unless it can use none, is there already, or was asked to return some.
    pub(super) fn enqueue(&mut self, id: AccountId) {
        let Some(account) = self.accounts.get_mut(&id) else {
            return;
        };

        // One message can use up all standing bytes of a lane that was asked, which then could not send until it has answered.
        let lacks_bytes = !self.is_worker && account.used().bytes == 0 && account.can_use_credit();
        if account.may_join_queue() || (lacks_bytes && !account.is_queued) {
            account.is_queued = true;
            self.credit_waiters.push_back(id);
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

            // Each share that is topped up is a tick of the clock by which the other lanes become idle.
            if self.accounts.get(&id).is_some_and(Account::has_share) {
                // Without a grant, two idle lanes in this process would have each other asked without end.
                if grants.granted.last() == Some(&id) {
                    self.tick += 1;
                    self.reclaim_one_idle(&mut grants);
                }
                self.check_newcomer(id, &mut grants);
            }
        }

        self.grant_overdrafts(&mut grants);
        grants
    }

    /// Grants credit to one waiting lane, usually the first, and returns the position of that lane in the queue.
    /// Returns `None` if there is too little credit to serve any lane.
    fn serve(&mut self, grants: &mut Grants) -> Option<usize> {
        let first = *self.credit_waiters.front()?;
        if self.top_up(first, grants) == TopUp::Served {
            return Some(0);
        }

        // The first lane must wait. The others wait behind it if a stored message will free capacity, unless the first
        // lane waits for the end of another lane's oversize message.
        let waits_for_oversize =
            self.is_short_of_bytes(first) && !self.large.admits_oversize(self.largest);
        if self.stored.bytes > 0 && !waits_for_oversize {
            return None;
        }

        let others = self.credit_waiters.iter().copied().skip(1);
        let out_of_turn: Vec<AccountId> = if waits_for_oversize {
            // An oversize message may take long to arrive, and must not hold up the lanes that need no such grant.
            others.filter(|id| !self.is_short_of_bytes(*id)).collect()
        } else {
            // No message will free capacity. A lane with insufficient credit cannot return what it has for a message
            // that it has already accepted, and the first lane may be waiting for exactly that (rule `credit-reclaim`).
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

    /// Whether a lane is waiting for credit for a large message.
    fn is_short_of_bytes(&self, id: AccountId) -> bool {
        self.accounts.get(&id).is_some_and(Account::is_short_of_bytes)
    }

    /// Raises the limit of a lane towards its entitlement, and as far as its large message needs. Reclaims credit from other
    /// lanes if too little is free.
    fn top_up(&mut self, id: AccountId, grants: &mut Grants) -> TopUp {
        let Some(account) = self.accounts.get(&id).filter(|account| account.can_use_credit())
        else {
            return TopUp::Served;
        };

        // The headroom is for standing credit.
        let free = self.free_credit();
        let mut free_for_shares = free.saturating_sub(self.division.headroom);
        let mut entitlement = self.division.entitlement(account);
        if self.is_filled_by_only_lane() && account.has_share() {
            free_for_shares = free;
            entitlement = self.capacity;
        }

        let lacking = entitlement.saturating_sub(account.used());
        let lacking_standing = self.division.standing.saturating_sub(account.used());
        let mut grant = lacking.min(free_for_shares).max(lacking_standing.min(free));

        // While the buffer has room, a lane need not wait for others to return the one byte that admits its message.
        let lacks_only_bytes =
            account.used().bytes == 0 && account.unused().messages + grant.messages > 0;
        if lacks_only_bytes && self.stored.bytes < self.capacity.bytes {
            grant.bytes = grant.bytes.max(1);
        }

        let missing_bytes = account.missing_bytes();
        let is_oversize = missing_bytes > free_for_shares.bytes;
        if is_oversize {
            // It is granted only when the lane can send it.
            if account.unused().messages + grant.messages == 0 {
                // Idle lanes may hold all credit in messages, and no taken message would free any.
                self.reclaim_for(id, grants);
                return TopUp::MustWait;
            }
            if !self.admits_oversize() {
                return TopUp::MustWait;
            }
            grant.bytes = missing_bytes;
        } else {
            grant.bytes = grant.bytes.max(missing_bytes);
        }

        let unused = account.unused() + grant;
        let has_stored_messages = !account.is_drained();
        if grant != Volume::default() {
            self.grant(id, grant, is_oversize, grants);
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

    /// Asks the lanes with spare credit to return it, because the lane `waiter` cannot have its due. Does nothing if
    /// they were asked before, and nothing has changed since.
    pub(super) fn reclaim_for(&mut self, waiter: AccountId, grants: &mut Grants) {
        if self.asked_all {
            return;
        }
        self.asked_all = true;

        for (&id, account) in self.accounts.iter_mut() {
            let entitled = self.division.entitlement(account);
            let has_spare = account.to_spare(entitled) != Volume::default();
            if id != waiter && account.is_attached && has_spare && !account.is_asked() {
                account.reclaim = Reclaim::Due;
                grants.reclaim.push(id);
            }
        }
    }

    /// Grants a lane a part of the headroom, which it gets behind a `Reclaim`. A lane that is asked keeps at most one
    /// message, and could send no more until its answer had arrived here and brought new credit.
    pub(super) fn bridge(&mut self, id: AccountId) {
        let Some(account) = self.accounts.get(&id).filter(|account| account.can_use_credit())
        else {
            return;
        };

        // All lanes with a share may be asked at once.
        let part = self.division.headroom / (self.wanting.len() as u64).max(1);
        let lacking = self.division.standing.saturating_sub(account.untaken() + LEAST_CREDIT);
        let grant = lacking.min(part.max(LEAST_CREDIT)).min(self.free_credit());
        if grant.messages > 0 && grant.bytes > 0 {
            self.change(id, |account| account.grant(grant));
        }
    }

    /// Asks the last newcomer for its credit, because the share of the lane `served` was topped up.
    ///
    /// Every lane wants a share when it attaches, also a light or idle one. If they all kept it, a busy lane would have
    /// little, and each new lane would have to ask all the others. So each is asked once, as soon as it is not alone.
    fn check_newcomer(&mut self, served: AccountId, grants: &mut Grants) {
        if self.division.share.messages == self.division.standing.messages {
            return;
        }

        let is_newcomer = |account: &Account| account.has_share() && !account.was_ever_asked;
        let last = self.newcomer.take();
        if self.accounts.get(&served).is_some_and(is_newcomer) {
            self.newcomer = Some(served);
        }

        if let Some(last) = last.filter(|last| *last != served)
            && let Some(account) = self.accounts.get(&last)
            && is_newcomer(account)
            && !account.is_asked()
        {
            self.reclaim(last, grants);
        }
    }

    /// Checks one lane, in round-robin order, and adds it to the reclaim list if it was idle while other lanes were
    /// served.
    fn reclaim_one_idle(&mut self, grants: &mut Grants) {
        // Only another lane that wants credit would gain from it.
        let wanting = self.wanting.len() as u64;
        if wanting < 2 {
            return;
        }

        let id = self.wanting[(self.tick % wanting) as usize];
        let Some(account) = self.accounts.get(&id) else {
            return;
        };

        // The more lanes take turns, the more ticks pass between two messages of a busy lane.
        let idle_ticks = MIN_IDLE_TICKS + 2 * wanting;
        let is_silent = account.last_active + idle_ticks < self.tick;
        // `used` is the unused credit plus the stored messages.
        let has_nothing_stored = account.used() == account.unused();
        // A lane that is queued is short of credit, and one that was asked must not be asked twice.
        let may_be_asked = account.may_join_queue() && !account.is_asked();
        if may_be_asked && is_silent && has_nothing_stored {
            self.reclaim(id, grants);
        }
    }
}
