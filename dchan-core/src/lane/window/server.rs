//! The standing slots of a server, with which an idle server answers in one round trip (rule `call-standing-slots`).
//!
//! A server is a worker whose jobs are requests. It lends slots to waiting lanes like any [worker](super::worker), and
//! also a few unasked to each lane that is a *holder*. At most half as many lanes as there are slots are holders: those
//! that have called last.
//!
//! Standing slots are slots that nobody waits for. In a *rush*, which begins when a request finds no slot at a busy
//! server, they are reclaimed and not renewed, so that one caller can fill the server. It ends when the server is idle or calm.
//!
//! After a rush, a slow lane may have all slots for long. So a holder gets one slot beyond them while the server is not busy.
//!
//! A lane is *late* if it neither uses nor returns reclaimed slots for a heartbeat interval, because its path is slow or its
//! node is frozen. The server lends these slots again, and a request that still comes with one waits for another. Other
//! workers do not do that, because a job could wait there for long while others are idle.

use std::collections::VecDeque;

use super::{Account, AccountId, Grants, Window};
use crate::lane::{LEAST_CREDIT, Volume};

/// A rush ends after this many heartbeats in which no request has waited. The second one shows a whole interval.
const CALM_HEARTBEATS: u8 = 2;

/// What the window of a server has in addition to that of a worker.
#[derive(Debug, Default)]
#[cfg_attr(test, derive(Clone, Hash))]
pub(super) struct Server {
    /// How many lanes are holders.
    pub(super) holders: u64,
    /// The holders that are short of standing slots, in the order in which they are served.
    short_holders: VecDeque<AccountId>,
    /// The lanes that have called since credit was last distributed, and are no holders.
    new_callers: Vec<AccountId>,
    /// The lanes that were late at the last heartbeat.
    late: Vec<AccountId>,
    /// A lane has found no slot when credit was last distributed.
    pub(super) lacks_slots: bool,
    rush: Option<Rush>,
    /// If the server grows with its lanes, the slots that it has without any.
    base_slots: Option<u64>,
}

#[derive(Debug, Default)]
#[cfg_attr(test, derive(Clone, Hash))]
struct Rush {
    /// How many lanes may be asked for their standing slots at a time, beyond one for each waiting lane.
    further_asks: usize,
    calm_heartbeats: u8,
}

impl Server {
    pub(super) fn is_in_rush(&self) -> bool {
        self.rush.is_some()
    }

    /// Ends a rush in which no request waits any more.
    fn age_rush(&mut self) {
        let Some(rush) = &mut self.rush else {
            return;
        };

        // A lane that was asked may be frozen, so the next one is asked too.
        rush.further_asks += 1;
        rush.calm_heartbeats += 1;
        if rush.calm_heartbeats >= CALM_HEARTBEATS {
            self.rush = None;
        }
    }
}

impl Window {
    /// Makes the window of a worker that of a server. Call this before any lane is added.
    pub(crate) fn keep_standing_slots(&mut self) {
        self.server = Some(Box::default());
    }

    /// Gives a server two further slots for each lane, so that all its lanes are holders.
    pub(crate) fn grow_with_lanes(&mut self) {
        let slots = self.capacity.messages;
        if let Some(server) = &mut self.server {
            server.base_slots = Some(slots);
        }
    }

    /// Makes a new lane a holder, if the server has a place for another one. Does nothing for any other receiver.
    pub(crate) fn offer_standing_slots(&mut self, id: AccountId) {
        let Some(server) = &self.server else {
            return;
        };

        // The slots never become fewer, because they may be lent.
        if let Some(base_slots) = server.base_slots {
            self.capacity.messages = self.capacity.messages.max(base_slots + 2 * self.attached);
        }
        if self.has_place_for_holder() {
            self.set_holder(id, true);
        }
    }

    /// Records whether a lane is a holder.
    pub(super) fn set_holder(&mut self, id: AccountId, is_holder: bool) {
        let (Some(server), Some(account)) = (&mut self.server, self.accounts.get_mut(&id)) else {
            return;
        };
        if account.is_holder == is_holder {
            return;
        }

        account.is_holder = is_holder;
        if is_holder {
            server.holders += 1;
        } else {
            server.holders -= 1;
            server.short_holders.retain(|holder| *holder != id);
            account.is_short_holder = false;
        }

        self.divide();
        self.enqueue_if_short_holder(id);
    }

    /// Records that a request has arrived, whose lane should be a holder. Does nothing for any other receiver.
    pub(super) fn on_request_arrived(&mut self, id: AccountId) {
        let Some(server) = &mut self.server else {
            return;
        };

        // A server's clock ticks with each request.
        self.tick += 1;
        let has_places = self.capacity.messages > 1;
        let is_holder = self.accounts.get(&id).is_some_and(|account| account.is_holder);
        if has_places && !is_holder && !server.new_callers.contains(&id) {
            server.new_callers.push(id);
        }
    }

    /// Makes the lane of a request a holder, if necessary in place of the one that has been idle for longest.
    fn promote(&mut self, id: AccountId, grants: &mut Grants) {
        if !self.accounts.get(&id).is_some_and(|account| account.is_attached) {
            return;
        }

        if !self.has_place_for_holder()
            && let Some(idlest) = self.idlest(|account| account.is_holder)
        {
            self.set_holder(idlest, false);
            // Its slot is reclaimed now, so that the next lane without one finds it free.
            if self.accounts.get(&idlest).is_some_and(Account::may_be_asked_for_slots) {
                self.reclaim(idlest, grants);
            }
        }
        self.set_holder(id, true);
    }

    fn has_place_for_holder(&self) -> bool {
        self.server
            .as_ref()
            .is_some_and(|server| server.holders < self.capacity.messages / 2)
    }

    /// Returns the standing credit of a lane that leads to a worker, which is none unless the lane is a holder.
    pub(super) fn standing_slots(&self, account: &Account) -> Volume {
        if account.is_holder && !account.is_held_back {
            self.division.standing
        } else {
            Volume::default()
        }
    }

    /// Queues a holder that has at most half of its standing credit left.
    pub(super) fn enqueue_if_short_holder(&mut self, id: AccountId) {
        let (Some(server), Some(account)) = (&mut self.server, self.accounts.get_mut(&id)) else {
            return;
        };

        let is_short = account.unused().is_at_most_half_of(self.division.standing);
        if is_short && account.is_holder && !account.is_short_holder {
            account.is_short_holder = true;
            server.short_holders.push_back(id);
        }
    }

    /// Lends free slots to the holders that are short of them. Returns whether any holder is left without a slot.
    pub(super) fn renew_standing_slots(&mut self, grants: &mut Grants) -> bool {
        let Some(server) = &mut self.server else {
            return false;
        };
        if self.stored.messages == 0 {
            server.rush = None;
        }

        while let Some(id) = self.server.as_mut().and_then(|server| server.new_callers.pop()) {
            self.promote(id, grants);
        }

        while let Some(server) = &self.server
            && !server.is_in_rush()
            && let Some(&id) = server.short_holders.front()
        {
            let can_send = self.renew_standing_slots_of(id, grants);
            if !can_send {
                return true;
            }

            self.change(id, |account| account.is_short_holder = false);
            if let Some(server) = &mut self.server {
                server.short_holders.pop_front();
            }
        }
        false
    }

    /// Tops a holder up to its standing credit. Returns `false` if it must wait for a slot.
    fn renew_standing_slots_of(&mut self, id: AccountId, grants: &mut Grants) -> bool {
        // A lane that was asked is queued again when it answers.
        let Some(account) = self.accounts.get(&id).filter(|account| account.may_get_credit())
        else {
            return true;
        };
        // A lane that waits for slots is served with the others that do.
        if account.wanting {
            return true;
        }

        let unused = account.unused();
        let mut grant = self.division.standing.saturating_sub(unused).min(self.free_credit());
        if unused.messages + grant.messages == 0 {
            if !self.may_overbook(account) {
                return false;
            }
            grant.messages = 1;
        }

        // As for any slot, one byte is lent even if none is free.
        if unused.bytes == 0 {
            grant.bytes = grant.bytes.max(1);
        }
        if grant != Volume::default() {
            self.grant(id, grant, false, grants);
        }
        true
    }

    /// Lends a holder a free slot, which it gets behind a `Reclaim`. A lane that is asked returns all its slots, and would
    /// have none until its answer had brought new ones.
    pub(super) fn bridge_with_slot(&mut self, id: AccountId) {
        let is_calm = self.server.as_ref().is_some_and(|server| !server.is_in_rush());
        let has_standing = |account| self.standing_slots(account).messages > 0;
        if is_calm
            && self.free_credit().messages > 0
            && self.accounts.get(&id).is_some_and(has_standing)
        {
            self.change(id, |account| account.grant(LEAST_CREDIT));
        }
    }

    /// Whether a lane gets a slot although none is free.
    pub(super) fn may_overbook(&self, account: &Account) -> bool {
        account.is_holder && account.used().messages == 0 && !self.is_busy()
    }

    /// Whether requests occupy at least half of the slots.
    fn is_busy(&self) -> bool {
        self.stored.messages * 2 >= self.capacity.messages
    }

    /// Reclaims standing slots for `waiters` lanes that have found no slot, if the server is busy.
    /// Otherwise some lanes have more than their standing slots, and return those.
    pub(super) fn reclaim_standing_slots(&mut self, waiters: usize, grants: &mut Grants) {
        let is_busy = self.is_busy();
        let Some(server) = self.server.as_mut().filter(|_| is_busy) else {
            return;
        };
        let rush = server.rush.get_or_insert_default();
        rush.calm_heartbeats = 0;
        let max_asked = waiters + rush.further_asks;

        let asked = self.accounts.values().filter(|account| account.is_asked()).count();
        let mut further_asks = 0;
        while asked + further_asks < max_asked
            && let Some(idlest) = self.idlest(Account::may_be_asked_for_slots)
        {
            self.reclaim(idlest, grants);
            further_asks += 1;
        }

        // While the wait goes on, ever more lanes are asked, or a burst would take a round trip for each of them.
        if let Some(Server { rush: Some(rush), .. }) = self.server.as_deref_mut() {
            rush.further_asks += further_asks;
        }
    }

    /// Counts a heartbeat for a server's rush, and for the lanes that owe slots.
    pub(super) fn on_server_heartbeat(&mut self) {
        let Some(server) = &mut self.server else {
            return;
        };
        server.age_rush();

        server.late.clear();
        for (&id, account) in self.accounts.iter_mut() {
            if account.owes_slots() {
                account.owing_heartbeats = (account.owing_heartbeats + 1).min(2);
            } else {
                account.owing_heartbeats = 0;
            }
            if account.is_late() {
                server.late.push(id);
            }
        }
    }

    /// Whether a server lacks slots that it can lend again once their lane is late.
    pub(super) fn awaits_late_lane(&self) -> bool {
        let lacks_slots = self.server.as_ref().is_some_and(|server| server.lacks_slots);
        lacks_slots
            && self.accounts.values().any(|account| account.owes_slots() && !account.is_late())
    }

    /// Returns the number of slots that the late lanes of a server owe.
    #[inline]
    pub(super) fn late_slots(&self) -> u64 {
        let Some(server) = &self.server else {
            return 0;
        };

        let mut slots = 0;
        for id in &server.late {
            if let Some(account) = self.accounts.get(id).filter(|account| account.is_late()) {
                slots += account.unused().messages;
            }
        }
        slots
    }

    /// Of the lanes that `qualify`, returns the one that has been idle for longest.
    fn idlest(&self, qualify: impl Fn(&Account) -> bool) -> Option<AccountId> {
        let qualified = self.accounts.iter().filter(|(_, account)| qualify(account));
        qualified.min_by_key(|(_, account)| account.last_active).map(|(id, _)| *id)
    }
}
