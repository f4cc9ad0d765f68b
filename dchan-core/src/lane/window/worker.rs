//! The prefetch limit of a worker: it never has more jobs, buffered or in transit, than it has slots
//! (rule `job-slots`). A slot is one message of credit.
//!
//! A plain receiver grants credit in advance. A worker lends its slots only to lanes in which a message is waiting, in
//! FIFO order. A lane keeps an unused slot until another lane needs one. The worker then reclaims it, and the lane
//! returns it unless a message is about to use it. A [server](super::server) also lends a few slots in advance.
//!
//! A lane's *unused* slots are lent to it, and have no job yet. A job also needs credit in bytes, which is lent
//! together with the slots. It is *oversize* if it needs more bytes than are free. The *queue* is that of the lanes
//! which wait for credit, and a lane's *share* is `fair_slots`.

use super::{AccountId, Grants, Reclaim, Server, Window};
use crate::{lane::Volume, wire::CHUNK};

/// The result of lending a worker's slots to a waiting lane.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Lent {
    /// The lane can send, or no longer wants a slot. It leaves the queue.
    Served,
    /// The lane needs more bytes than are free. Other lanes may be served first.
    TooLarge,
    /// No slot is free.
    NoSlot,
    /// The lane has got a slot of a server's headroom or beyond, because no other was free. It leaves the queue.
    LastResort,
    /// The lane has slots, and gets more when several are free at once.
    Later,
}

impl Window {
    /// Makes this the window of a worker. Each job occupies one slot until it is settled.
    #[must_use]
    pub(crate) fn lends_slots(self) -> Self {
        Self { is_worker: true, ..self }
    }

    /// Records whether a message in the lane is waiting for a slot. If so, and the lane is short of slots, queues the
    /// lane.
    pub(crate) fn want_slots(&mut self, id: AccountId, wanting: bool) {
        self.set_wanting(id, wanting);
        self.enqueue_if_short_of_slots(id);
    }

    /// Whether any lane is waiting for credit, which a worker grants as slots.
    pub(crate) fn has_credit_waiters(&self) -> bool {
        !self.credit_waiters.is_empty()
    }

    /// Whether a heartbeat may free credit for a lane that lacks some. It ends the rush of a server, and finds lanes
    /// late and large messages slow.
    #[inline]
    pub(crate) fn waits_for_heartbeat(&self) -> bool {
        if self.is_in_rush() || self.awaits_late_lane() {
            return true;
        }
        self.has_credit_waiters() && self.large.may_become_slow(self.largest)
    }

    fn is_in_rush(&self) -> bool {
        self.server.as_deref().is_some_and(Server::is_in_rush)
    }

    /// Returns the fair share of slots for each lane that wants some.
    fn fair_slots(&self) -> u64 {
        (self.capacity.messages / self.min_shares.max(self.wanting.len() as u64)).max(1)
    }

    /// Queues a lane that has few unused slots, or too few bytes for its next message.
    pub(super) fn enqueue_if_short_of_slots(&mut self, id: AccountId) {
        let Some(account) = self.accounts.get(&id) else {
            return;
        };
        if !account.has_share() && !account.is_short_of_bytes() {
            self.enqueue_if_short_holder(id);
            return;
        }

        // A lane is short when it is down to half of its share. A lane whose jobs are all settled is short at three
        // quarters, because a queue may have promised its unused slots to jobs that it sends only after a commit.
        let unused = account.unused();
        let quarters = if account.is_drained() { 3 } else { 2 };
        let is_short = unused.messages * 4 <= self.fair_slots() * quarters || unused.bytes == 0;

        if (is_short && !account.is_held_back) || account.is_short_of_bytes() {
            self.enqueue(id);
        }
    }

    /// Lends the worker's free slots to waiting lanes in order (rule `job-slots`). If there are too few, the result
    /// also lists the lanes to reclaim unused slots from.
    pub(super) fn lend_slots(&mut self) -> Grants {
        let mut grants = Grants::default();
        let mut lacks_slots = self.renew_standing_slots(&mut grants);
        let mut without_slot = 0;

        let mut position = 0;
        while let Some(id) = self.credit_waiters.get(position).copied() {
            let lent = self.lend(id, &mut grants);
            match lent {
                Lent::Served | Lent::LastResort => {
                    lacks_slots |= lent == Lent::LastResort;
                    self.credit_waiters.remove(position);
                    self.change(id, |account| account.is_queued = false);
                }
                // The loop goes on, because the lanes behind this one may have a slot, and be waiting for bytes.
                Lent::NoSlot => {
                    without_slot += 1;
                    position += 1;
                }
                Lent::TooLarge | Lent::Later => position += 1,
            }
        }

        // A job from this process may have been admitted without a slot, and needs one too. So does a late request.
        if self.excess() > 0 {
            without_slot += 1;
        }
        lacks_slots |= without_slot > 0;
        if let Some(server) = &mut self.server {
            server.lacks_slots = lacks_slots;
        }
        if lacks_slots {
            self.reclaim_slots(&mut grants);
        }
        if without_slot > 0 {
            self.reclaim_standing_slots(without_slot, &mut grants);
        }
        grants
    }

    /// Lends free slots to one waiting lane, with the bytes for their jobs.
    fn lend(&mut self, id: AccountId, grants: &mut Grants) -> Lent {
        let Some(account) = self.accounts.get(&id) else {
            return Lent::Served;
        };
        if !account.can_use_credit() || !account.wanting {
            return Lent::Served;
        }

        // Outside of a rush, a lane gets nothing of a server's headroom but its first slot.
        let all_free = self.free_credit();
        let mut free = all_free;
        if !self.is_in_rush() {
            free = free.saturating_sub(self.division.headroom);
        }
        let unused = account.unused();
        let has_first_slot = all_free.messages > 0 || self.may_overbook(account);
        let is_last_resort = unused.messages == 0 && free.messages == 0 && has_first_slot;
        if is_last_resort {
            free.messages = 1;
        }

        // The waiting lanes divide what is free evenly. If there are fewer slots than lanes, the first get one each.
        let waiters = self.credit_waiters.len() as u64;
        let slots = if account.is_held_back {
            0
        } else {
            free.messages.min((free.messages / waiters).max(1))
        };

        // Only unused slots count against this limit, because those of jobs become free without the sending node.
        let max_unused = (self.capacity.messages / self.min_shares).max(1);
        let slots = slots.min(max_unused.saturating_sub(unused.messages));
        if slots == 0 && unused.messages == 0 {
            // Such a lane is queued again when it is no longer held back.
            return if account.is_held_back {
                Lent::Served
            } else {
                Lent::NoSlot
            };
        }

        // A lane that can send is not urgent. It gets no less than a quarter of its share, so that slots go out in
        // batches.
        let missing_bytes = account.missing_bytes();
        let has_bytes = missing_bytes == 0 && unused.bytes > 0;
        if has_bytes && slots == 0 {
            return Lent::Served;
        }
        if has_bytes && unused.messages > 0 && slots * 4 < self.fair_slots() {
            return Lent::Later;
        }

        let is_oversize = missing_bytes > free.bytes;
        if is_oversize && !self.admits_oversize() {
            return Lent::TooLarge;
        }

        // One byte is enough to send a message, which may exceed the limit by a chunk.
        let fair_bytes = (free.bytes / waiters).clamp(1, slots.max(1) * CHUNK as u64);
        let grant = Volume::new(slots, missing_bytes.max(fair_bytes));
        self.grant(id, grant, is_oversize, grants);
        if is_last_resort { Lent::LastResort } else { Lent::Served }
    }

    /// Reclaims the unused slots of all lanes that have more than their standing ones, except lanes that were already
    /// asked or may keep theirs for now.
    fn reclaim_slots(&mut self, grants: &mut Grants) {
        // The loop goes by index, because `reclaim` changes the accounts.
        for index in 0..self.accounts.len() {
            if let Some((&id, account)) = self.accounts.get_indexed(index)
                && account.unused().messages > self.standing_slots(account).messages
                && account.may_be_asked_for_slots()
            {
                self.reclaim(id, grants);
            }
        }
    }

    /// Records that arriving jobs have used slots of a lane, and queues the lane if that leaves it short. Does nothing
    /// at a plain receiver.
    pub(super) fn on_jobs_arrived(&mut self, id: AccountId) {
        if !self.is_worker {
            return;
        }

        // A lane that has used all its slots has none to return or to keep. The slots that it gets later can be
        // reclaimed again.
        if let Some(account) = self.accounts.get_mut(&id)
            && account.unused().messages == 0
        {
            account.reclaim = Reclaim::None;
            account.keeps_slots = false;
        }
        self.on_request_arrived(id);
        self.enqueue_if_short_of_slots(id);
    }

    /// Ages the large messages by one heartbeat, and queues the lanes that lack credit.
    pub(crate) fn on_heartbeat(&mut self) {
        self.large.age(self.largest);
        self.on_server_heartbeat();
        self.enqueue_all_short();
    }
}
