//! Splits a value into *branches*, so that what is known of earlier values applies to any combination of their parts.
//!
//! A branch is a part that one value of a type may have and another may lack: the content of a `Some`, a variant, an
//! element of a list, or a key or value of a map. The value as a whole is a branch, too. Each branch has a fingerprint
//! of its [`Place`] and of its serde calls, in which an option, enum, list or map is one call, whatever it holds.
//!
//! A type with ten options so has 11 fingerprints rather than 1,024, and a list has the same ones in any order. A
//! recursive type has others at each depth.

use std::sync::{
    OnceLock,
    atomic::{AtomicU64, Ordering::Relaxed},
};

/// The number of slots that [`KnownBranches`] has without an allocation. It is a power of two.
const INLINE_SLOTS: usize = 32;

/// The sizes of the tables that are allocated once the inline slots run out. They are powers of two.
const ALLOCATED_SLOTS: [usize; 2] = [256, 8192];

/// How many slots of each table a fingerprint may be in.
const PROBES: usize = 8;

/// Marks a free slot. Fingerprints are odd.
const FREE: u64 = 0;

/// The maximum number of new branches that are collected from one value.
const MAX_NEW_BRANCHES: usize = 4096;

/// A fingerprint of the way from the whole value to one of its parts. Equal calls may mean different things in
/// different places, as two fields may have different enums with the same variants.
#[derive(Clone, Copy)]
pub(super) struct Place(u64);

impl Place {
    /// The place of the whole value.
    pub(super) const ROOT: Self = Self(0x4528_21E6_38D0_1377);

    /// Returns the place of a part. `position` tells it from the other parts of the value in this place.
    #[inline(always)]
    pub(super) fn inner(self, position: u64) -> Self {
        Self(scramble(self.0.wrapping_add(position)))
    }
}

/// The branches that one value has had so far.
pub(crate) struct Branches<'a> {
    /// `None` if nobody asks which branches are new.
    known: Option<&'a KnownBranches>,
    /// A running hash of all fingerprints.
    hash: u64,
    /// The fingerprints that are not in `known`, sorted.
    new: Vec<u64>,
}

impl<'a> Branches<'a> {
    #[inline(always)]
    pub(super) fn compared_with(known: Option<&'a KnownBranches>) -> Self {
        Self { known, hash: 0, new: Vec::new() }
    }

    /// Adds a branch that has ended. `calls` is the fingerprint of its serde calls.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn add(&mut self, place: Place, calls: u64) {
        let branch = place.inner(calls).0 | 1;
        self.hash = scramble(self.hash).wrapping_add(branch);

        if let Some(known) = self.known
            && !known.is_in_first_slot(branch)
        {
            self.look_up(known, branch);
        }
    }

    /// Like [`add`](Self::add), for one of many elements in the same place. `previous` holds the calls of the one
    /// before, or 0, so that a list of equal elements costs one lookup.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn add_element(&mut self, place: Place, calls: u64, previous: &mut u64) {
        if calls != *previous {
            *previous = calls;
            self.add(place, calls);
        }
    }

    /// Collects a branch, unless it is known.
    #[cold]
    #[inline(never)]
    fn look_up(&mut self, known: &KnownBranches, branch: u64) {
        if known.contains(branch) || self.new.len() == MAX_NEW_BRANCHES {
            return;
        }
        if let Err(index) = self.new.binary_search(&branch) {
            self.new.insert(index, branch);
        }
    }

    #[inline(always)]
    pub(super) fn are_all_known(&self) -> bool {
        self.known.is_some() && self.new.is_empty()
    }

    /// Returns a hash of all branches in their order, by which two passes over one value are compared.
    #[inline(always)]
    pub(super) fn hash(&self) -> u64 {
        self.hash
    }
}

impl Default for Branches<'static> {
    /// Collects every branch as new.
    fn default() -> Self {
        static NONE: KnownBranches = KnownBranches::new();
        Self::compared_with(Some(&NONE))
    }
}

/// A set of branches that is read without a lock: hash tables of growing size, with linear probing.
///
/// It takes at most 67 KiB, which holds several thousand branches. It drops a branch for which it has no room, so that
/// values with that branch stay on the slow path.
pub(super) struct KnownBranches {
    inline: [AtomicU64; INLINE_SLOTS],
    allocated: [OnceLock<Box<[AtomicU64]>>; ALLOCATED_SLOTS.len()],
}

impl KnownBranches {
    const fn new() -> Self {
        Self {
            inline: [const { AtomicU64::new(FREE) }; _],
            allocated: [const { OnceLock::new() }; _],
        }
    }

    /// Adds the new branches of a value.
    pub(super) fn extend(&self, branches: &Branches<'_>) {
        for &branch in &branches.new {
            self.insert(branch);
        }
    }

    fn insert(&self, branch: u64) {
        if try_insert(&self.inline, branch) {
            return;
        }

        for (table, slots) in self.allocated.iter().zip(ALLOCATED_SLOTS) {
            let table = table.get_or_init(|| (0..slots).map(|_| AtomicU64::new(FREE)).collect());
            if try_insert(table, branch) {
                return;
            }
        }
    }

    /// The part of [`contains`](Self::contains) that is short enough to be inlined, and finds most branches.
    #[inline(always)]
    fn is_in_first_slot(&self, branch: u64) -> bool {
        self.inline[first_slot(INLINE_SLOTS, branch)].load(Relaxed) == branch
    }

    fn contains(&self, branch: u64) -> bool {
        self.tables()
            .any(|table| probe(table, branch).any(|slot| slot.load(Relaxed) == branch))
    }

    /// Removes all branches.
    pub(super) fn clear(&self) {
        for slot in self.tables().flatten() {
            slot.store(FREE, Relaxed);
        }
    }

    fn tables(&self) -> impl Iterator<Item = &[AtomicU64]> {
        let allocated = self.allocated.iter().filter_map(|table| Some(&**table.get()?));
        std::iter::once(&self.inline[..]).chain(allocated)
    }
}

impl Default for KnownBranches {
    fn default() -> Self {
        Self::new()
    }
}

/// Puts a branch into a table, unless it is there. Returns `false` if all its slots are taken by others.
fn try_insert(table: &[AtomicU64], branch: u64) -> bool {
    probe(table, branch).any(|slot| match slot.compare_exchange(FREE, branch, Relaxed, Relaxed) {
        Ok(_) => true,
        Err(taken_by) => taken_by == branch,
    })
}

/// Returns the slots of a table in which a branch may be.
fn probe(table: &[AtomicU64], branch: u64) -> impl Iterator<Item = &AtomicU64> {
    let first = first_slot(table.len(), branch);
    (first..first + PROBES).map(|index| &table[index & (table.len() - 1)])
}

/// Takes the index from the upper bits, which a multiplication mixes best.
#[inline(always)]
fn first_slot(slots: usize, branch: u64) -> usize {
    (branch >> (u64::BITS - slots.ilog2())) as usize
}

/// A bijection that is not linear, so that a hash which is built with it depends on how its parts are nested.
#[inline(always)]
pub(super) fn scramble(hash: u64) -> u64 {
    (hash ^ (hash >> 32)).wrapping_mul(0xD6E8_FEB8_6659_FD93)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn branches_of(known: &KnownBranches, calls: impl IntoIterator<Item = u64>) -> Branches<'_> {
        let mut branches = Branches::compared_with(Some(known));
        for calls in calls {
            branches.add(Place::ROOT.inner(calls), 1);
        }
        branches
    }

    #[test]
    fn branches_are_known_until_they_are_cleared() {
        let known = KnownBranches::new();
        known.extend(&branches_of(&known, 0..1000));
        assert!(branches_of(&known, (0..1000).rev()).are_all_known());
        assert_eq!(branches_of(&known, 0..2000).new.len(), 1000);

        known.clear();
        assert_eq!(branches_of(&known, 0..1000).new.len(), 1000);
    }

    #[test]
    fn branches_beyond_the_limits_stay_new() {
        let known = KnownBranches::new();
        for _ in 0..5 {
            let branches = branches_of(&known, 0..20_000);
            assert_eq!(branches.new.len(), MAX_NEW_BRANCHES);
            known.extend(&branches);
        }
        assert!(branches_of(&known, 0..100).are_all_known());
    }
}
