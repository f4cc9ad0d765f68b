//! Fair sharing of a receiver's credit: granting it to waiting lanes, and reclaiming it from others.

use super::{Grants, Slot, SlotId, Window};
use crate::lane::Volume;

impl Window {
    /// Whether a lane uses at most half of its share in messages, or at most half in bytes.
    fn is_half_used(&self, slot: &Slot) -> bool {
        let (share, used) = (self.share(), slot.used());
        used.messages * 2 <= share.messages || used.bytes * 2 <= share.bytes
    }

    /// Grants no lane more than half of the capacity. A frozen node returns no credit, and would hold up a new lane.
    pub(crate) fn keep_half_free(&mut self) {
        self.min_shares = 2;
    }

    /// Returns the fair share of each lane that wants credit.
    pub(super) fn share(&self) -> Volume {
        let lanes = self.wanting.max(self.min_shares);
        Volume::new(self.capacity.messages / lanes, self.capacity.bytes / lanes)
            .max(Volume::new(1, 1))
    }

    /// Returns the free credit. The bytes of an oversized message that is still arriving are not counted, because it
    /// may take long and must not block the other lanes.
    pub(super) fn room(&self) -> Volume {
        let lanes = self.slots.len() as u64;
        let mut used = self.used;
        if let Some(slot) = self.oversize.and_then(|id| self.slots.get(&id)) {
            used.bytes = used.bytes.saturating_sub(slot.large());
        }
        self.capacity.max(Volume::new(lanes, lanes)).saturating_sub(used)
    }

    /// Queues a lane that wants credit, if it uses at most half of its share or lacks credit for a large message. For a
    /// worker, the test is whether the lane has few unused slots.
    pub(super) fn enqueue_if_short(&mut self, id: SlotId) {
        if self.lends_places {
            return self.enqueue_if_short_of_places(id);
        }
        let Some(slot) = self.slots.get(&id) else {
            return;
        };
        if self.is_half_used(slot) || slot.is_short_of_bytes() {
            self.enqueue(id);
        }
    }

    /// Queues all lanes that want credit and use less than their share of the unit (messages or bytes) that was
    /// `returned`. For a worker, the test is whether a lane has few unused slots.
    pub(super) fn enqueue_for_returned(&mut self, returned: Volume) {
        if returned == Volume::default() {
            return;
        }
        if self.lends_places {
            let ids: Vec<SlotId> = self.slots.keys().copied().collect();
            return ids.into_iter().for_each(|id| self.enqueue_if_short_of_places(id));
        }
        let share = self.share();
        for at in 0..self.slots.len() {
            let Some((&id, slot)) = self.slots.get_indexed(at) else {
                return;
            };
            let lacking = share.saturating_sub(slot.used());
            if lacking.min(returned) != Volume::default() {
                self.enqueue(id);
            }
        }
    }

    /// Puts a lane into the queue for credit, unless it wants none, is there already, or was asked to return some.
    pub(super) fn enqueue(&mut self, id: SlotId) {
        let may_wait =
            |slot: &Slot| slot.wanting && slot.live && !slot.is_waiting && !slot.reclaiming;
        if self.slots.get(&id).is_some_and(may_wait) {
            self.credit_waiters.push_back(id);
            self.change(id, |slot| slot.is_waiting = true);
        }
    }

    /// Grants free credit to waiting lanes, in order. Returns the lanes that got some, and those whose senders must be
    /// asked to return some.
    pub(crate) fn balance(&mut self) -> Grants {
        if self.lends_places {
            return self.lend_places();
        }
        let mut grants = Grants::default();
        while let Some(at) = self.serve(&mut grants) {
            let id = self.credit_waiters.remove(at).unwrap_or_default();
            self.change(id, |slot| slot.is_waiting = false);
            self.tick += 1;
            self.reclaim_one_idle(&mut grants);
        }
        grants
    }

    /// Grants credit to the first waiting lane, and returns its position in the queue, or `None` if there is too little
    /// credit.
    ///
    /// There are two exceptions to the FIFO order. While a message larger than the free capacity is arriving, lanes
    /// that need no such grant are served. And while no buffered message could free capacity, a lane is served whose
    /// credit is [insufficient](Slot::has_insufficient_credit). It cannot return credit for a message that it has already
    /// accepted, and the other lanes may be waiting for exactly that credit.
    fn serve(&mut self, grants: &mut Grants) -> Option<usize> {
        let first = *self.credit_waiters.front()?;
        if self.top_up(first, grants) {
            return Some(0);
        }
        let waits_for_oversize = self.oversize.is_some() && self.is_short_of_bytes(first);
        if (self.stored > 0 || self.oversize.is_some()) && !waits_for_oversize {
            return None;
        }
        let may_go = |id: &SlotId| match waits_for_oversize {
            true => !self.is_short_of_bytes(*id),
            false => self.slots.get(id).is_some_and(Slot::has_insufficient_credit),
        };
        let others: Vec<SlotId> =
            self.credit_waiters.iter().copied().skip(1).filter(may_go).collect();
        let served = others.into_iter().find(|id| self.top_up(*id, grants))?;
        self.credit_waiters.iter().position(|id| *id == served)
    }

    /// Whether a lane has unused credit that it should return if asked.
    pub(super) fn has_spare(&self, id: SlotId) -> bool {
        self.slots
            .get(&id)
            .is_some_and(|slot| slot.to_spare(self.share()) != Volume::default())
    }

    /// Whether a lane is waiting for credit for a large message.
    fn is_short_of_bytes(&self, id: SlotId) -> bool {
        self.slots.get(&id).is_some_and(Slot::is_short_of_bytes)
    }

    /// Raises the limit of a lane towards its share, and as far as its large message needs. If the lane gets less than
    /// half of what it lacks, lanes above their share must return unused credit. Returns whether the lane can leave the
    /// queue.
    fn top_up(&mut self, id: SlotId, grants: &mut Grants) -> bool {
        let Some(slot) = self.slots.get(&id).filter(|slot| slot.live && slot.wanting) else {
            return true;
        };
        let (room, lacking) = (self.room(), self.share().saturating_sub(slot.used()));
        let needed = slot.need_bytes.saturating_sub(slot.reach().bytes);
        let messages = lacking.messages.min(room.messages);
        let has_message = slot.unused().messages + messages > 0;
        let bytes = match lacking.bytes.max(needed) {
            _ if needed <= room.bytes => lacking.bytes.max(needed).min(room.bytes),
            // A message larger than the free capacity is granted alone, when the buffer is empty.
            _ if self.stored == 0 && self.oversize.is_none() && has_message => needed,
            _ => {
                if !has_message {
                    // Idle lanes may hold all credit in messages, and no taken message would free any.
                    self.reclaim_for(id, grants);
                }
                return false;
            }
        };
        if needed > room.bytes {
            self.oversize = Some(id);
        }
        let has = slot.unused() + Volume::new(messages, bytes);
        let is_drained = slot.is_drained();
        if messages > 0 || bytes > 0 {
            self.change(id, |slot| {
                slot.grant(Volume::new(messages, bytes));
            });
            grants.granted.push(id);
        }
        let enough = |lacking: u64, more: u64| more * 2 >= lacking;
        if !enough(lacking.messages, messages) || !enough(lacking.bytes, bytes) {
            self.reclaim_for(id, grants);
        }
        // A lane with stored messages can leave the queue, as it returns when they are taken. Any other lane must stay
        // until it can send.
        let sendable = has.messages > 0 && has.bytes > 0;
        sendable || !is_drained
    }

    /// Adds lanes above their share to those that the caller asks for unused credit, as `waiter` cannot have its share.
    /// Does nothing until something has changed since the last time.
    fn reclaim_for(&mut self, waiter: SlotId, grants: &mut Grants) {
        if std::mem::replace(&mut self.asked_all, true) {
            return;
        }
        let share = self.share();
        for (&id, slot) in self.slots.iter_mut() {
            let has_some = slot.to_spare(share) != Volume::default();
            if id != waiter && slot.live && has_some && !slot.reclaiming {
                slot.reclaiming = true;
                grants.reclaim.push(id);
            }
        }
    }

    /// Checks one lane, in round-robin order, and adds it to the reclaim list if it was idle while other lanes were
    /// served.
    fn reclaim_one_idle(&mut self, grants: &mut Grants) {
        if self.wanting < 2 {
            return;
        }
        let at = self.tick % self.next_slot.max(1);
        let (Ok(next) | Err(next)) = self.slots.find_index(&at);
        let Some((&id, slot)) = self.slots.get_indexed(next) else {
            return;
        };
        let patience = 8 + 2 * self.wanting;
        let rests = slot.wanting && slot.live && !slot.is_waiting && !slot.reclaiming;
        let is_idle = rests && slot.active + patience < self.tick && slot.used() == slot.unused();
        if is_idle && let Some(slot) = self.slots.get_mut(&id) {
            slot.reclaiming = true;
            grants.reclaim.push(id);
        }
    }
}
