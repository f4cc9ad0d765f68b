//! Routing by key with rendezvous hashing: messages with equal keys go to the same receiver, in order
//! (rule `lane-keys`). [`Keys`] and [`SlotLanes`] only say which lane a key has, and touch no message.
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
//! In this module, a *slot* is always a hash slot. The router records the lane of each in [`SlotLanes`], under the lock
//! of its state, and publishes it in [`Keys`] for the senders.
//!
//! A slot may leave a lane only when its messages there are settled. Senders add messages without the lock of the
//! router's state, so the lane's own lock guards both steps: a sender checks under it that the slot is still in the
//! lane, and the router releases the slot under it.
//!
//! At a receiver that is always behind, each busy slot always has unsettled messages. Senders that find such a lane full
//! therefore wait until it is empty, if slots must leave it.
//!
//! # Words
//!
//! - A *plain* receiver is one that is not a worker. Which of the two it is shows when it first *answers* its lane.
//! - A job *blocks* its key until it is settled. Later messages with that key wait *behind* it in the backlog.
//! - The *owner* of a slot is the receiver with the highest hash. The slot's lane still leads to the previous owner
//!   while messages of the slot are unsettled there.
//! - A slot is *known* if senders can find its lane without the lock. Each change of the lanes ends that for all slots,
//!   by raising `Keys::lanes_version`.

use std::{
    collections::BTreeSet,
    hash::Hasher,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
};

use siphasher::sip::SipHasher24;

use super::{Route, backlog::Backlog, lanes::Lanes, receivers::Routes, route::Progress};
use crate::{
    ReceiverId,
    lane::{Key, ReceiptCell, SettledKeys},
};

/// How many of the low bits of [`HashSlot::known`] are the position of the lane.
const POSITION_BITS: u32 = 16;

/// The address of no lane.
const NO_LANE: usize = 0;

/// A version of the lanes that is never the current one, because [`Keys::lanes_version`] starts at 1.
const NO_VERSION: u64 = 0;

/// A cache of the lanes of the hash slots, which senders read without locking the router's state.
pub(super) struct Keys {
    /// Counts the changes of the lanes, from 1 on. What a slot has cached is valid only for the version that it names.
    lanes_version: AtomicU64,
    /// Created by the first message with a key.
    slots: OnceLock<Box<[HashSlot]>>,
    /// Keyed messages wait in the backlog, besides those behind a job with their key.
    are_waiting: AtomicBool,
    /// Jobs block their keys. Such a key may have moved to a plain receiver meanwhile.
    are_blocked: AtomicBool,
    /// The keys whose blocking jobs have been settled since the last dispatch.
    settled: Arc<SettledKeys>,
}

/// The slot of a key whose lane senders can find without the lock of the router's state.
pub(super) struct KnownSlot<'a> {
    pub(super) key_slot: KeySlot<'a>,
    /// The position of its lane among the [`Routes`].
    pub(super) position: usize,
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
    /// Whether a dispatch has work with keys: keyed messages wait for a lane, or settled jobs have keys to unblock.
    pub(super) fn have_work(&self) -> bool {
        self.are_waiting.load(Ordering::Acquire) || self.settled.exist()
    }

    /// Records whether new messages may have to wait behind those in the backlog, or behind running jobs.
    pub(super) fn publish(&self, backlog: &Backlog) {
        // `known` reads the flags in the opposite order. When a waiting job enters a lane and blocks its key, a sender
        // therefore sees at least one of them set.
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
        if let Some(key_slot) = self.slot(key) {
            key_slot.on_placed(route);
        }
    }

    /// Invalidates all slots, because lanes were added, removed or reordered. The caller holds the lock of the router's
    /// state.
    pub(super) fn on_lanes_changed(&self) {
        self.lanes_version.fetch_add(1, Ordering::Release);
    }

    /// The slot of a key.
    #[inline]
    pub(super) fn slot(&self, key: Key) -> Option<KeySlot<'_>> {
        let slots = self
            .slots
            .get_or_init(|| (0..Key::SLOTS).map(|_| HashSlot::default()).collect());
        slots.get(key.slot()).map(|slot| KeySlot { key, slot })
    }

    /// Returns the slot of a key, if its lane leads to a plain receiver and is known without the lock of the router's
    /// state, and no other messages must go first.
    #[inline]
    pub(super) fn known(&self, key: Key) -> Option<KnownSlot<'_>> {
        if self.are_waiting.load(Ordering::Acquire) || self.are_blocked.load(Ordering::Acquire) {
            return None;
        }

        let key_slot = self.slot(key)?;
        let position = key_slot.slot.position(self.lanes_version.load(Ordering::Acquire))?;
        Some(KnownSlot { key_slot, position })
    }

    /// Finds the lane for the next message with this key, and moves the key's slot if that is due. Returns `None` if
    /// there is no receiver, or if messages with the key may come back from a lane that is ending, and must go first.
    ///
    /// The caller holds the lock of the router's state, which has these `lanes`. `routes` is the list that senders
    /// read.
    pub(super) fn find_lane(
        &self,
        key: Key,
        slot_lanes: &mut SlotLanes,
        lanes: &Lanes,
        routes: &Routes,
    ) -> Option<Route> {
        let version = self.lanes_version.load(Ordering::Acquire);
        let published = self.slot(key)?.slot;
        let slot_lane = slot_lanes.get_mut(key)?;
        if slot_lane.version == version {
            return slot_lane.lane.clone();
        }

        let is_final = are_owners_final(lanes);
        let owner = owner_of(key.slot(), lanes);
        let old_receiver = slot_lane.lane.as_ref().map(Route::receiver);

        // A slot that belongs to another receiver by now stays in its lane until its messages there are settled.
        let must_move = slot_lane
            .lane
            .as_ref()
            .is_some_and(|lane| owner.is_none_or(|owner| !owner.is(lane)));
        if must_move && !slot_lane.try_leave(published) {
            // The old lane gets the message if it still accepts any. Otherwise the message must wait for the move.
            let old_lane = slot_lane.lane.clone().filter(Route::is_open)?;
            slot_lanes.to_empty.retain(|receiver| lanes.has_active_to(*receiver));
            slot_lanes.to_empty.insert(old_lane.receiver());
            return Some(old_lane);
        }

        // Senders may bypass the router only for a plain receiver, because jobs must block their keys in the backlog.
        let position = match owner {
            Some(owner) if is_final && owner.has_ever_answered() && !owner.leads_to_worker() => {
                routes.load().iter().position(|route| route.is(owner))
            }
            _ => None,
        };
        if let Some(owner) = owner
            && old_receiver != Some(owner.receiver())
        {
            owner.watch_process();
        }
        published.set(owner, version, position);
        slot_lane.set(owner.cloned(), if is_final { version } else { NO_VERSION });

        // Slots do leave that lane, so it need not be emptied. One that is stuck marks it again with its next message.
        if must_move && let Some(receiver) = old_receiver {
            slot_lanes.to_empty.remove(&receiver);
        }
        owner.cloned()
    }
}

/// The state of a hash slot that senders read.
#[derive(Default)]
struct HashSlot {
    /// A version of the lanes in the high bits, and the position of the slot's lane in that version in the
    /// [low bits](POSITION_BITS). With any version but the current one, senders must ask the router.
    known: AtomicU64,
    /// The [address](Route::address) of the lane that accepts messages of the slot, or [`NO_LANE`].
    lane: AtomicUsize,
    /// The number that follows the last message of the slot in that lane, or 0 if it has had none there. The slot may
    /// leave the lane once all messages below this number are settled.
    end: AtomicU64,
}

impl HashSlot {
    /// The position of the slot's lane in this version of the lanes.
    #[inline]
    fn position(&self, version: u64) -> Option<usize> {
        let known = self.known.load(Ordering::Acquire);
        if known >> POSITION_BITS != version {
            return None;
        }
        usize::try_from(known % (1 << POSITION_BITS)).ok()
    }

    /// Gives the slot a lane. If the slot had another lane, it must have [left](Self::try_leave) that. `position` is
    /// that of the lane in this `version` of the lanes, or `None` if senders must ask the router for each message.
    fn set(&self, lane: Option<&Route>, version: u64, position: Option<usize>) {
        let address = lane.map_or(NO_LANE, Route::address);
        if self.lane.load(Ordering::Relaxed) != address {
            self.end.store(0, Ordering::Relaxed);
            self.lane.store(address, Ordering::Release);
        }

        let known = match position {
            Some(position) if position < 1 << POSITION_BITS => {
                (version << POSITION_BITS) | position as u64
            }
            _ => NO_VERSION,
        };
        self.known.store(known, Ordering::Release);
    }

    /// Releases the slot from its lane if all its messages there are settled, and returns whether it did. The caller
    /// holds the lock of the lane, which has made this `progress`.
    fn try_leave(&self, progress: Progress) -> bool {
        let is_settled = progress.has_reached(self.end.load(Ordering::Relaxed));
        if is_settled {
            self.lane.store(NO_LANE, Ordering::Relaxed);
        }
        is_settled
    }
}

/// A key and its slot.
#[derive(Clone, Copy)]
pub(super) struct KeySlot<'a> {
    key: Key,
    slot: &'a HashSlot,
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

    /// Records that the slot's lane has accepted a message with this key. `end` is the number of messages that the lane
    /// has accepted, including this one. The caller holds the lock of that lane.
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

/// The lanes of all slots.
#[derive(Default)]
pub(super) struct SlotLanes {
    /// Empty until the first message with a key.
    slots: Vec<SlotLane>,
    /// The receivers whose lanes a slot has failed to leave.
    to_empty: BTreeSet<ReceiverId>,
}

impl SlotLanes {
    fn get_mut(&mut self, key: Key) -> Option<&mut SlotLane> {
        if self.slots.is_empty() {
            self.slots.resize(Key::SLOTS, SlotLane::default());
        }
        self.slots.get_mut(key.slot())
    }

    /// The lane of a key, if any slot has failed to leave it.
    pub(super) fn lane_to_empty(&self, key: Key) -> Option<Route> {
        let lane = self.slots.get(key.slot())?.lane.as_ref()?;
        self.to_empty.contains(&lane.receiver()).then(|| lane.clone())
    }

    /// Records that a sender has finished waiting for the lane to this receiver to empty.
    pub(super) fn on_emptied(&mut self, receiver: ReceiverId) {
        self.to_empty.remove(&receiver);
    }
}

/// The lane of a slot, as the router knows it.
#[derive(Clone, Default)]
struct SlotLane {
    /// Keeps the lane alive while [`HashSlot::lane`] has its address, so that no other lane can get that address.
    lane: Option<Route>,
    /// The version of the lanes for which `lane` is right. With [`NO_VERSION`], the lane is looked for each time.
    version: u64,
    /// The slot belongs to another receiver by now, and moves there once its messages are settled.
    is_leaving: bool,
}

impl SlotLane {
    fn set(&mut self, lane: Option<Route>, version: u64) {
        *self = Self { lane, version, is_leaving: false };
    }

    /// Releases the slot from its lane if the order of its messages allows that, and returns whether it did. Senders
    /// can then put no more messages of the slot into that lane.
    fn try_leave(&mut self, slot: &HashSlot) -> bool {
        let Some(lane) = &self.lane else {
            return true;
        };
        if lane.leads_to_worker() {
            // A move cannot break the order of jobs, because only one job of each key is at a worker at a time.
            return true;
        }

        if !self.is_leaving {
            self.is_leaving = true;
            // Otherwise the receiver may report the last messages a heartbeat later.
            lane.request_prompt_ack();
        }

        match lane {
            Route::Remote(lane) => lane.read(|out| slot.try_leave(Progress::of(out))),
            Route::Local(lane) => lane.with_progress(|progress| slot.try_leave(progress)),
        }
    }
}

/// Whether each slot keeps its [owner](owner_of) until the lanes change. That is not so while a receiver may yet give
/// its first answer, or one that is presumed gone may come back.
fn are_owners_final(lanes: &Lanes) -> bool {
    lanes
        .active()
        .all(|route| route.has_ever_answered() && !route.is_presumed_gone())
}

/// Returns the lane to the receiver that a slot belongs to. Receivers that have never answered and cannot be reached do
/// not count, and one that is presumed gone comes last.
fn owner_of(slot: usize, lanes: &Lanes) -> Option<&Route> {
    lanes
        .active()
        .filter(|route| !route.takes_only_broadcasts())
        .filter(|route| route.has_ever_answered() || !route.is_unreachable())
        .max_by_key(|route| (!route.is_presumed_gone(), rank(slot, route.receiver())))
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
    /// Whether the receiver's process is presumed gone. If that is wrong, its keys only move there and back.
    fn is_presumed_gone(&self) -> bool {
        let Self::Remote(lane) = self else {
            return false;
        };
        lane.peer().is_some_and(|peer| peer.is_presumed_gone())
    }

    /// Makes sure that the end of the receiver's process can be detected, for keys and broadcasts, which wait for this
    /// very receiver until then. A refused connection proves it only if this node has reached the port before
    /// (rule `link-presumed-gone`).
    pub(super) fn watch_process(&self) {
        if let Self::Remote(lane) = self
            && let Some(peer) = lane.peer()
        {
            peer.watch_port();
        }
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
