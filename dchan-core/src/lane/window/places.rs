//! The prefetch limit of a worker: it never has more jobs, buffered or in transit, than it has slots (protocol rule
//! 27). The code calls these slots "places", because a `Slot` is a lane's entry in the window.
//!
//! A plain receiver grants credit in advance. A worker lends its slots only to lanes in which a message is waiting, in
//! FIFO order. A lane keeps an unused slot until another lane needs one. The worker then reclaims it, and the lane
//! returns it unless a message is about to use it.

use super::{Grants, SlotId, Window};
use crate::{lane::Volume, wire::CHUNK};

/// The result of lending a worker's slots to a waiting lane.
enum Lent {
    /// The lane can send, or no longer wants a slot. It leaves the queue.
    Served,
    /// The lane needs more bytes than are free. Other lanes may be served first.
    TooLarge,
    /// No slot is free.
    NoPlace,
    /// The lane has slots, and gets more when several are free at once.
    Later,
}

impl Window {
    /// Makes this the window of a worker. Each job occupies one slot until it is settled.
    #[must_use]
    pub(crate) fn lends_places(self) -> Self {
        Self { lends_places: true, ..self }
    }

    /// Limits a lane to one slot, because its sending node does not settle jobs individually (protocol rule 31). The
    /// lane keeps an unused slot for at least one heartbeat, because such a node returns it at once when asked, even if
    /// a message is about to use it.
    pub(crate) fn limit_to_one_place(&mut self, id: SlotId) {
        if let Some(slot) = self.slots.get_mut(&id) {
            slot.has_one_place = true;
        }
    }

    /// Records whether a message in the lane is waiting for a slot. If so, and the lane is short of slots, queues the
    /// lane.
    pub(crate) fn want_places(&mut self, id: SlotId, wanting: bool) {
        self.set_wanting(id, wanting);
        self.enqueue_if_short_of_places(id);
    }

    /// Whether any lane is waiting for credit, which a worker grants as slots.
    pub(crate) fn has_credit_waiters(&self) -> bool {
        !self.credit_waiters.is_empty()
    }

    /// Whether lanes are waiting for credit that can be reclaimed only after another heartbeat: a slot that is unused by
    /// a lane [limited to one](Self::limit_to_one_place), or credit that a lane has kept when it was asked.
    pub(crate) fn waits_for_heartbeat(&self) -> bool {
        let has_one =
            |(_, slot): (_, &super::Slot)| slot.has_one_place && slot.unused().messages > 0;
        self.has_credit_waiters()
            && (self.has_kept_spare || self.lends_places && self.slots.iter().any(has_one))
    }

    /// Returns the fair share of slots for each lane that wants some.
    fn fair_places(&self) -> u64 {
        (self.capacity.messages / self.wanting.max(1)).max(1)
    }

    /// Queues a lane that wants slots, if it has few unused ones or too few bytes for its next message.
    pub(super) fn enqueue_if_short_of_places(&mut self, id: SlotId) {
        let Some(slot) = self.slots.get(&id) else {
            return;
        };
        let unused = slot.unused();
        // A lane whose jobs are all settled gets more slots sooner, because its unused ones may be promised to jobs
        // that wait for a commit.
        let quarters = if slot.is_drained() { 3 } else { 2 };
        let is_short = unused.messages * 4 <= self.fair_places() * quarters || unused.bytes == 0;
        let may_have_more = !slot.has_one_place || slot.used().messages == 0;
        if (is_short && may_have_more) || slot.is_short_of_bytes() {
            self.enqueue(id);
        }
    }

    /// Lends the worker's free slots to waiting lanes in order (protocol rule 27). If there are too few, the result
    /// also lists the lanes to reclaim unused slots from.
    pub(super) fn lend_places(&mut self) -> Grants {
        let (mut grants, mut at, mut lacks_places) = (Grants::default(), 0, false);
        while let Some(id) = self.credit_waiters.get(at).copied() {
            match self.lend(id, &mut grants) {
                Lent::Served => {
                    self.credit_waiters.remove(at);
                    self.change(id, |slot| slot.is_waiting = false);
                }
                // Lanes behind this one may have a slot, and be waiting for bytes.
                Lent::NoPlace => (at, lacks_places) = (at + 1, true),
                Lent::TooLarge | Lent::Later => at += 1,
            }
        }
        // A job from this process may have been admitted without a slot.
        if lacks_places || self.excess() > 0 {
            self.ask_places_back(&mut grants);
        }
        grants
    }

    /// Lends free slots to one waiting lane.
    fn lend(&mut self, id: SlotId, grants: &mut Grants) -> Lent {
        let Some(slot) = self.slots.get(&id).filter(|slot| slot.live && slot.wanting) else {
            return Lent::Served;
        };
        let free = self.capacity.saturating_sub(self.used);
        let waiting = self.credit_waiters.len() as u64;
        let unused = slot.unused().messages;
        let messages = match slot.has_one_place {
            true if slot.used().messages > 0 => 0,
            true => free.messages.min(1),
            false => free.messages.min((free.messages / waiting).max(1)),
        };
        if messages + unused == 0 {
            return if slot.has_one_place && slot.used().messages > 0 {
                Lent::Served
            } else {
                Lent::NoPlace
            };
        }
        let needed = slot.need_bytes.saturating_sub(slot.reach().bytes);
        let is_little = messages * 4 < self.fair_places();
        if unused > 0 && messages > 0 && is_little && needed == 0 && slot.unused().bytes > 0 {
            return Lent::Later;
        }
        if messages == 0 && needed == 0 && slot.unused().bytes > 0 {
            return Lent::Served;
        }
        if needed > free.bytes && (self.stored > 0 || self.oversize.is_some()) {
            return Lent::TooLarge;
        }
        // One byte is enough to send a message, which may exceed the limit by a chunk.
        let usual = (free.bytes / waiting).clamp(1, messages.max(1) * CHUNK as u64);
        self.change(id, |slot| slot.grant(Volume::new(messages, needed.max(usual))));
        if needed > free.bytes {
            self.oversize = Some(id);
        }
        grants.granted.push(id);
        Lent::Served
    }

    /// Adds lanes with unused slots to the reclaim list, except lanes that were already asked or may keep theirs for
    /// now.
    fn ask_places_back(&mut self, grants: &mut Grants) {
        for (&id, slot) in self.slots.iter_mut() {
            let may_give = slot.rested > 1 || !slot.has_one_place;
            let is_idle = slot.live && !slot.is_waiting && slot.unused().messages > 0;
            if is_idle && may_give && !slot.reclaiming && !slot.keeps {
                slot.reclaiming = true;
                grants.reclaim.push(id);
            }
        }
    }

    /// Records that arriving jobs have used slots of a lane, and queues the lane if it is now short. Once it has used
    /// all its slots, later ones can be reclaimed again.
    pub(super) fn on_places_changed(&mut self, id: SlotId) {
        if !self.lends_places {
            return;
        }
        if let Some(slot) = self.slots.get_mut(&id) {
            let is_idle = slot.unused().messages > 0;
            (slot.reclaiming, slot.keeps) = (slot.reclaiming && is_idle, slot.keeps && is_idle);
        }
        self.enqueue_if_short_of_places(id);
    }

    /// Ages the unused slots by one heartbeat, and queues the lanes that lack credit.
    pub(crate) fn on_heartbeat(&mut self) {
        if self.lends_places {
            self.slots.iter_mut().for_each(|(_, slot)| {
                let is_idle = slot.unused().messages > 0;
                slot.rested = if is_idle { slot.rested.saturating_add(1) } else { 0 };
            });
        }
        self.asked_all &= !std::mem::take(&mut self.has_kept_spare);
        self.enqueue_all_short();
    }
}
