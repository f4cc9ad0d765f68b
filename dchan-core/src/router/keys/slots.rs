//! The mapping from hash slots to lanes, and the handover of a slot that preserves the order of its messages.
//!
//! A slot may leave a lane only when its messages there are settled. Senders add messages without the lock of the
//! router's state, so the lane's own lock guards both steps: a sender checks under it that the slot is still in the
//! lane, and the router releases the slot under it.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use crate::{lane::Key, router::Route};

/// How many bits of [`Slot::known`] are the position of the lane.
const POSITION_BITS: u32 = 16;

/// The state of a hash slot that senders read.
#[derive(Default)]
pub(super) struct Slot {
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
    pub(super) fn position(&self, version: u64) -> Option<usize> {
        let known = self.known.load(Ordering::Acquire);
        let position = usize::try_from(known % (1 << POSITION_BITS)).ok();
        position.filter(|_| known >> POSITION_BITS == version)
    }

    /// Gives the slot a lane. It had none, the same one, or has [left](Self::leave) the other. `known`: the version of
    /// the lanes and the position in it, if senders may rely on that.
    pub(super) fn set(&self, lane: Option<&Route>, known: Option<(u64, usize)>) {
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
pub(in crate::router) struct KeySlot<'a> {
    pub(super) key: Key,
    pub(super) slot: &'a Slot,
}

impl KeySlot<'_> {
    pub(in crate::router) fn key(&self) -> Key {
        self.key
    }

    /// Whether the slot is in the lane with this address. The caller holds the lock of that lane.
    #[inline]
    pub(in crate::router) fn is_in(&self, address: usize) -> bool {
        self.slot.lane.load(Ordering::Acquire) == address
    }

    /// Records that the slot's lane has accepted a message with this key. `end`: how many it has accepted. The caller
    /// holds the lock of that lane.
    #[inline]
    pub(in crate::router) fn on_accepted(&self, end: u64) {
        self.slot.end.store(end, Ordering::Relaxed);
    }

    /// As [`on_accepted`](Self::on_accepted), without the lock of the lane.
    pub(super) fn on_placed(&self, lane: &Route) {
        if self.is_in(lane.address()) {
            self.slot.end.fetch_max(lane.accepted(), Ordering::Relaxed);
        }
    }
}

/// The lanes of all slots. Empty until the first message with a key.
#[derive(Default)]
pub(in crate::router) struct SlotLanes(Vec<SlotLane>);

impl SlotLanes {
    pub(super) fn get_mut(&mut self, key: Key) -> Option<&mut SlotLane> {
        if self.0.is_empty() {
            self.0.resize(Key::SLOTS, SlotLane::default());
        }
        self.0.get_mut(key.slot())
    }
}

/// The lane of a slot, as the router knows it.
#[derive(Clone, Default)]
pub(super) struct SlotLane {
    /// Kept as long as [`Slot::lane`] has its address, which no other lane may have.
    pub(super) lane: Option<Route>,
    /// The version of the lanes for which `lane` is right. 0: it must be looked for again.
    pub(super) version: u64,
    /// The slot belongs to another receiver by now, and moves there once its messages are settled.
    is_leaving: bool,
}

impl SlotLane {
    pub(super) fn set(&mut self, lane: Option<Route>, version: u64) {
        *self = Self { lane, version, is_leaving: false };
    }

    /// Whether the slot may get another lane. Then no message of it gets into this one any more. Jobs have no order that
    /// a move could break: one of each key is at a worker at a time.
    pub(super) fn may_leave(&mut self, slot: &Slot) -> bool {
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

impl Route {
    /// Tells lanes apart while both exist.
    #[inline]
    pub(in crate::router) fn address(&self) -> usize {
        match self {
            Self::Remote(lane) => std::ptr::from_ref(&**lane).addr(),
            Self::Local(lane) => std::ptr::from_ref(&**lane).addr(),
        }
    }
}
