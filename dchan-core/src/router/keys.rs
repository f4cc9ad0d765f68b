//! Routing by key with rendezvous hashing: messages with equal keys go to the same receiver, in order (protocol rule
//! 43).
//!
//! Each key maps to one of 4,096 hash slots, and each slot belongs to the receiver with the highest hash of slot and
//! receiver id. Adding a receiver therefore moves only the slots that it wins, and nodes need no coordination.
//!
//! A message for a plain receiver goes straight into the lane if that has credit. All other messages are held in the
//! [backlog](super::backlog): jobs, of which only one per key is at a worker at a time, the message whose lane lacks
//! credit, and messages that a receiver has returned.
//!
//! # Moving a slot
//!
//! A slot may leave a lane only when its messages there are settled. Senders add messages without the lock of the
//! router's state, so the lane's own lock guards both steps: a sender checks under it that the slot is still in the
//! lane, and the router releases the slot under it.

use std::{
    collections::BTreeMap,
    hash::Hasher,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
};

use siphasher::sip::SipHasher24;

use super::{
    Route, Router,
    admission::Claim,
    backlog::Backlog,
    receivers::Routes,
    selection::{Outgoing, Unassigned},
};
use crate::{
    ReceiverId,
    lane::{Key, ReceiptCell, SettledKeys},
};

/// How many bits of [`Slot::known`] are the position of the lane.
const POSITION_BITS: u32 = 16;

/// A cache of the lanes of the hash slots, which senders read without locking the router's state.
pub(super) struct Keys {
    /// Counts the changes of the lanes, from 1 on.
    lanes_version: AtomicU64,
    /// Created by the first message with a key.
    slots: OnceLock<Box<[Slot]>>,
    /// Keyed messages wait in the backlog, besides those behind a job with their key.
    are_waiting: AtomicBool,
    /// Jobs block their keys. Such a key may have moved to a plain receiver meanwhile.
    are_blocked: AtomicBool,
    settled: Arc<SettledKeys>,
}

impl Router {
    /// Puts a message into the lane to the receiver of its key, or into the backlog. Jobs are always accepted while there
    /// is memory, so that a job may send others with its own key. Returns `Full` if the receiver is a plain one for
    /// which another message waits, or if there is none.
    pub(crate) fn assign_by_key(&self, key: Key, message: &mut Outgoing) -> Result<(), Unassigned> {
        message.check_not_encoding()?;
        self.gate.check()?;
        match self.put_known(key, message) {
            Some(put @ Some(())) => message.result(put),
            tried => self.assign_under_lock(key, message, tried.is_none()),
        }
    }

    /// As [`assign_by_key`](Self::assign_by_key), and waits instead of returning `Full`.
    pub(crate) async fn assign_by_key_in_turn(
        &self,
        key: Key,
        message: &mut Outgoing,
    ) -> Result<(), Unassigned> {
        let mut assigned = Err(Unassigned::Full);
        let is_over = || {
            assigned = self.assign_by_key(key, message);
            assigned != Err(Unassigned::Full)
        };
        self.changes.wait_until(is_over).await;
        assigned
    }

    /// Waits until there is a receiver and no message with a key waits for credit, so that the next one can be accepted.
    /// `None` if the router is closed.
    pub(crate) async fn wait_for_keyed(&self) -> Option<()> {
        let is_free = || self.gate.check().is_ok() && self.has_lanes() && !self.keys.have_work();
        self.changes.wait_until(|| self.is_closed() || is_free()).await;
        (!self.is_closed()).then_some(())
    }

    /// Puts a message into the lane to the plain receiver of its key, as [`put`](Self::put). `None` if that lane is not
    /// known without the lock of the router's state, or if other messages must go first.
    #[inline]
    fn put_known(&self, key: Key, message: &mut Outgoing) -> Option<Option<()>> {
        let (slot, position) = self.keys.known(key)?;
        let claim = Claim::Beyond(self.demand.total());
        self.routes.look(|routes| {
            let route = routes.get(position)?;
            Some(self.put_in_slot(route, message, claim, Some(slot)))
        })
    }

    /// The slow path of [`assign_by_key`](Self::assign_by_key). With `tries_lane`, a message for a plain receiver goes
    /// straight into the lane if that has credit, so that the sender learns if it is too large for that receiver.
    #[cold]
    fn assign_under_lock(
        &self,
        key: Key,
        message: &mut Outgoing,
        tries_lane: bool,
    ) -> Result<(), Unassigned> {
        let bytes = message.measure(self.max_message).ok_or(Unassigned::Faulty)?;
        let lane = self.change(|dispatch| {
            let lane = dispatch.lane_for(key).ok_or(Unassigned::Full)?;
            let keyed = dispatch.state.backlog.keyed();
            // The job that blocks the key may be the sender, even if the key has moved to a plain receiver.
            if !lane.leads_to_worker() && !keyed.is_blocked(key) {
                if !lane.has_answered() || keyed.must_precede(key, lane.receiver()) {
                    return Err(Unassigned::Full);
                }
                if tries_lane {
                    return Ok(Some(lane));
                }
            }
            dispatch.accept(message.take_message(bytes).ok_or(Unassigned::Full)?);
            Ok(None)
        })?;
        let Some((lane, slot)) = lane.zip(self.keys.slot(key)) else {
            return Ok(());
        };
        match self.put_in_slot(&lane, message, Claim::Beyond(self.demand.total()), Some(slot)) {
            None => self.assign_under_lock(key, message, false),
            put => message.result(put),
        }
    }
}

impl Default for Keys {
    fn default() -> Self {
        Self {
            lanes_version: AtomicU64::new(1),
            slots: OnceLock::new(),
            are_waiting: AtomicBool::new(false),
            are_blocked: AtomicBool::new(false),
            settled: Arc::default(),
        }
    }
}

impl Keys {
    /// Whether any messages with keys can be placed now.
    pub(super) fn have_work(&self) -> bool {
        self.are_waiting.load(Ordering::Acquire) || self.settled.exist()
    }

    /// Records whether new messages may have to wait behind those in the backlog, or behind running jobs.
    pub(super) fn publish(&self, backlog: &Backlog) {
        // In the opposite order to `known`, so that a message is seen when it turns from one kind into the other.
        self.are_blocked.store(backlog.keyed().has_blocked_keys(), Ordering::Release);
        self.are_waiting.store(backlog.keyed().unblocked_len() > 0, Ordering::Release);
    }

    /// Makes the job with this receipt block its key until it is settled.
    pub(super) fn block(&self, key: Key, receipt: &ReceiptCell) {
        receipt.block_key(key, &self.settled);
    }

    /// Removes the keys whose blocking jobs have been settled.
    pub(super) fn take_settled(&self) -> Vec<Key> {
        if self.settled.exist() {
            self.settled.take()
        } else {
            Vec::new()
        }
    }

    /// Records that a message from the backlog has entered the lane to a plain receiver.
    pub(super) fn on_placed(&self, key: Key, route: &Route) {
        self.slot(key).inspect(|slot| slot.on_placed(route));
    }

    /// Invalidates all slots, because lanes were added, removed or reordered. The caller holds the lock of the router's
    /// state.
    pub(super) fn on_lanes_changed(&self) {
        self.lanes_version.fetch_add(1, Ordering::Release);
    }

    /// The slot of a key.
    #[inline]
    fn slot(&self, key: Key) -> Option<KeySlot<'_>> {
        let slots = self.slots.get_or_init(|| (0..Key::SLOTS).map(|_| Slot::default()).collect());
        slots.get(key.slot()).map(|slot| KeySlot { key, slot })
    }

    /// Returns the slot of a key and the position of its lane, if that leads to a plain receiver and is known without
    /// the lock of the router's state, and no other messages must go first.
    #[inline]
    pub(super) fn known(&self, key: Key) -> Option<(KeySlot<'_>, usize)> {
        if self.are_waiting.load(Ordering::Acquire) || self.are_blocked.load(Ordering::Acquire) {
            return None;
        }
        let found = self.slot(key)?;
        let position = found.slot.position(self.lanes_version.load(Ordering::Acquire))?;
        Some((found, position))
    }

    /// Finds the lane for the next message with that key. `None` if there is no receiver, or if messages with the key
    /// may come back from a lane that is ending, and must go first. The caller holds the lock of the router's state,
    /// which has these `lanes`; `routes` are the same.
    pub(super) fn find_lane(
        &self,
        key: Key,
        slot_lanes: &mut SlotLanes,
        lanes: &BTreeMap<ReceiverId, Route>,
        routes: &Routes,
    ) -> Option<Route> {
        let version = self.lanes_version.load(Ordering::Acquire);
        let (found, known) = (self.slot(key)?, slot_lanes.get_mut(key)?);
        if known.version == version {
            return known.lane.clone();
        }
        let (owner, is_final) = owner_of(key.slot(), lanes);
        if let Some(lane) = &known.lane
            && owner.is_none_or(|owner| !owner.is(lane))
            && !known.may_leave(found.slot)
        {
            return known.lane.clone().filter(Route::is_open);
        }
        let is_plain = owner.is_some_and(|owner| owner.has_answered() && !owner.leads_to_worker());
        let position =
            || routes.load().iter().position(|route| owner.is_some_and(|it| it.is(route)));
        let position = if is_final && is_plain { position() } else { None };
        found.slot.set(owner, position.map(|position| (version, position)));
        known.set(owner.cloned(), if is_final { version } else { 0 });
        known.lane.clone()
    }
}

/// The state of a hash slot that senders read.
#[derive(Default)]
struct Slot {
    /// The version of the lanes, and the position that the slot's lane has among them. 0: the router must be asked.
    known: AtomicU64,
    /// The [address](Route::address) of the lane that accepts messages of the slot. 0: none does.
    lane: AtomicUsize,
    /// How many messages that lane had accepted with the last one of the slot.
    end: AtomicU64,
}

impl Slot {
    /// The position of the slot's lane in this version of the lanes.
    #[inline]
    fn position(&self, version: u64) -> Option<usize> {
        let known = self.known.load(Ordering::Acquire);
        let position = usize::try_from(known % (1 << POSITION_BITS)).ok();
        position.filter(|_| known >> POSITION_BITS == version)
    }

    /// Gives the slot a lane. It had none, the same one, or has [left](Self::leave) the other. `known`: the version of
    /// the lanes and the position in it, if senders may rely on that.
    fn set(&self, lane: Option<&Route>, known: Option<(u64, usize)>) {
        let address = lane.map_or(0, Route::address);
        if self.lane.load(Ordering::Relaxed) != address {
            self.end.store(0, Ordering::Relaxed);
            self.lane.store(address, Ordering::Release);
        }
        let known = known.filter(|(_, position)| *position < 1 << POSITION_BITS);
        let known =
            known.map_or(0, |(version, position)| version << POSITION_BITS | position as u64);
        self.known.store(known, Ordering::Release);
    }

    /// Releases the slot from its lane if all its messages there are settled. The caller holds the lock of the lane, in
    /// which all messages below `settled` are settled and `open` messages are not.
    fn leave(&self, settled: u64, open: u64) -> bool {
        let may_leave = open == 0 || settled >= self.end.load(Ordering::Relaxed);
        if may_leave {
            self.lane.store(0, Ordering::Relaxed);
        }
        may_leave
    }
}

/// A key and its slot.
#[derive(Clone, Copy)]
pub(super) struct KeySlot<'a> {
    key: Key,
    slot: &'a Slot,
}

impl KeySlot<'_> {
    pub(super) fn key(&self) -> Key {
        self.key
    }

    /// Whether the slot is in the lane with this address. The caller holds the lock of that lane.
    #[inline]
    pub(super) fn is_in(&self, address: usize) -> bool {
        self.slot.lane.load(Ordering::Acquire) == address
    }

    /// Records that the slot's lane has accepted a message with this key. `end`: how many it has accepted. The caller
    /// holds the lock of that lane.
    #[inline]
    pub(super) fn on_accepted(&self, end: u64) {
        self.slot.end.store(end, Ordering::Relaxed);
    }

    /// As [`on_accepted`](Self::on_accepted), without the lock of the lane.
    fn on_placed(&self, lane: &Route) {
        if self.is_in(lane.address()) {
            self.slot.end.fetch_max(lane.accepted(), Ordering::Relaxed);
        }
    }
}

/// The lanes of all slots. Empty until the first message with a key.
#[derive(Default)]
pub(super) struct SlotLanes(Vec<SlotLane>);

impl SlotLanes {
    fn get_mut(&mut self, key: Key) -> Option<&mut SlotLane> {
        if self.0.is_empty() {
            self.0.resize(Key::SLOTS, SlotLane::default());
        }
        self.0.get_mut(key.slot())
    }
}

/// The lane of a slot, as the router knows it.
#[derive(Clone, Default)]
struct SlotLane {
    /// Kept as long as [`Slot::lane`] has its address, which no other lane may have.
    lane: Option<Route>,
    /// The version of the lanes for which `lane` is right. 0: it must be looked for again.
    version: u64,
    /// The slot belongs to another receiver by now, and moves there once its messages are settled.
    is_leaving: bool,
}

impl SlotLane {
    fn set(&mut self, lane: Option<Route>, version: u64) {
        *self = Self { lane, version, is_leaving: false };
    }

    /// Whether the slot may get another lane. Then no message of it gets into this one any more. Jobs have no order
    /// that a move could break: one of each key is at a worker at a time.
    fn may_leave(&mut self, slot: &Slot) -> bool {
        let Some(lane) = self.lane.as_ref().filter(|lane| !lane.leads_to_worker()) else {
            return true;
        };
        if !std::mem::replace(&mut self.is_leaving, true) {
            // Otherwise the receiver may report the last messages a heartbeat later.
            lane.settle_early();
        }
        match lane {
            Route::Remote(lane) => {
                lane.read(|out| slot.leave(out.lane.settled(), out.lane.unsettled()))
            }
            Route::Local(lane) => lane.look_at_settled(|settled, open| slot.leave(settled, open)),
        }
    }
}

/// Returns the lane to the receiver that a slot belongs to, and whether that stays so until the lanes change. Receivers
/// that have never answered and cannot be reached do not count, and a worker that is presumed gone comes last.
fn owner_of(slot: usize, lanes: &BTreeMap<ReceiverId, Route>) -> (Option<&Route>, bool) {
    let is_final = lanes.values().all(|route| route.has_answered() && !route.is_gone_worker());
    let can_answer = |route: &&Route| match route {
        Route::Remote(lane) => route.has_answered() || !lane.is_unreachable(),
        Route::Local(_) => true,
    };
    let claim = |route: &&Route| (!route.is_gone_worker(), rank(slot, route.receiver()));
    (lanes.values().filter(can_answer).max_by_key(claim), is_final)
}

/// Returns the rendezvous hash of a slot and a receiver. It is the same in all processes.
fn rank(slot: usize, receiver: ReceiverId) -> u64 {
    let mut hasher = SipHasher24::new();
    hasher.write(&(slot as u64).to_le_bytes());
    hasher.write(&receiver.boot.0.to_le_bytes());
    hasher.write(&receiver.counter.to_le_bytes());
    hasher.finish()
}

impl Route {
    /// Whether the lane leads to a worker whose process is presumed gone. Its keys can move at once, because the backlog
    /// keeps the order of jobs.
    fn is_gone_worker(&self) -> bool {
        let Self::Remote(lane) = self else {
            return false;
        };
        self.leads_to_worker() && lane.peer().is_some_and(|peer| peer.is_presumed_gone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Boot;

    #[test]
    fn a_new_receiver_gets_its_share_of_the_slots_and_the_others_keep_theirs() {
        let receivers: Vec<_> =
            (0..9).map(|boot| ReceiverId { boot: Boot(boot * 77), counter: 3 }).collect();
        let owners = |count: usize| -> Vec<_> {
            let best = |slot| receivers[..count].iter().max_by_key(|id| rank(slot, **id)).unwrap();
            (0..Key::SLOTS).map(best).collect()
        };
        let (before, after) = (owners(8), owners(9));
        let moved: Vec<_> = before.iter().zip(&after).filter(|(old, new)| old != new).collect();
        assert!(moved.iter().all(|(_, new)| **new == &receivers[8]));
        let share = moved.len() as f64 / Key::SLOTS as f64;
        assert!((0.08..0.15).contains(&share), "{share}");
    }
}
