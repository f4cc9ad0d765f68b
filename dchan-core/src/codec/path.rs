//! Computes the *path* of a message: a fingerprint of the deserialize calls that the receiver's type makes for it.
//!
//! The path is computed for each [branch](super::branch) of the message. The place of a branch is that of the branch
//! around it, and the calls which that one has made so far.

use std::{
    hash::{Hash, Hasher},
    mem::{discriminant, replace},
};

use super::{
    branch::{Branches, KnownBranches, Place},
    shape::{hash_kind, hash_name},
};

/// The hash multiplier. It fits in 32 bits, so that it can be an immediate operand.
const FACTOR: u64 = 0x6A09_E667;

/// A 64-bit hash is shifted right by this many bits before it is added, so that it fits in 32 bits like [`FACTOR`].
const NARROWING_SHIFT: u32 = 34;

/// The hash of a branch that has no steps yet.
const NO_STEPS: u64 = 0x243F_6A88_85A3_08D3;

/// The [steps](Step) of a message so far.
pub(super) struct Path<'a> {
    /// The place of the current branch.
    place: Place,
    /// A running hash of the steps of the current branch.
    steps: u64,
    /// The branches that have ended.
    branches: Branches<'a>,
}

/// The branch that goes on after an option, enum, list or map.
pub(super) struct Outer {
    place: Place,
    steps: u64,
}

/// A deserialize call made by the receiver's type, or the message's response to such a call.
#[derive(Clone, Copy)]
#[repr(u64)]
pub(super) enum Step {
    Bool,
    I8,
    I16,
    I32,
    I64,
    I128,
    U8,
    U16,
    U32,
    U64,
    U128,
    F32,
    F64,
    Char,
    Str,
    String,
    Bytes,
    ByteBuf,
    Unit,
    Option,
    Newtype,
    List,
    Map,
    /// Begins the branch of a map's key, to tell it from that of a value.
    Key,
    Tuple,
    Struct,
    Enum,
    /// The number of a variant, as the message has it.
    Number,
    /// The variant that the receiver's type has selected.
    Chosen,
    UnitVariant,
    NewtypeVariant,
}

impl<'a> Path<'a> {
    /// Begins a message. With another `type_key`, all its branches have other fingerprints.
    #[inline(always)]
    pub(super) fn new(known: Option<&'a KnownBranches>, type_key: u64) -> Self {
        let branches = Branches::compared_with(known);
        Self { place: Place::ROOT.inner(type_key), steps: NO_STEPS, branches }
    }

    /// Adds a step that has no arguments.
    #[inline(always)]
    pub(super) fn add(&mut self, step: Step) {
        self.mix(hash_kind(step as u64) >> NARROWING_SHIFT);
    }

    /// Adds a call that reads `len` fields.
    #[inline(always)]
    pub(super) fn add_fields(&mut self, step: Step, len: usize) {
        self.mix((hash_kind(step as u64) >> NARROWING_SHIFT) + len as u64);
    }

    /// Adds a call for a struct.
    #[inline(always)]
    pub(super) fn add_struct(&mut self, name: &'static str, len: usize) {
        self.add_fields(Step::Struct, len);
        self.mix(hash_name(name) >> NARROWING_SHIFT);
    }

    /// Adds the number of a variant.
    #[inline(always)]
    pub(super) fn add_number(&mut self, number: u32) {
        self.add(Step::Number);
        self.mix(number.into());
    }

    /// Adds the variant that the receiver's type selected. With `#[serde(other)]`, several numbers can select the same
    /// variant.
    #[inline(always)]
    pub(super) fn add_chosen<T>(&mut self, variant: &T) {
        self.add(Step::Chosen);
        discriminant(variant).hash(self);
    }

    /// Begins the content of an option, enum, list or map, whose step was added last.
    #[inline(always)]
    pub(super) fn enter(&mut self) -> Outer {
        let outer = Outer { place: self.place, steps: self.steps };
        self.place = outer.place.inner(outer.steps);
        self.steps = NO_STEPS;
        outer
    }

    /// Ends the current branch. This must also follow a failure, from which the receiver's type may recover.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn end_branch(&mut self) {
        self.branches.add(self.place, self.steps);
    }

    /// Like [`end_branch`](Self::end_branch), and begins the next element. See [`Branches::add_element`].
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn end_element(&mut self, previous: &mut u64) {
        let steps = replace(&mut self.steps, NO_STEPS);
        self.branches.add_element(self.place, steps, previous);
    }

    /// Returns to the branch around the content that was [entered](Self::enter).
    #[inline(always)]
    pub(super) fn leave(&mut self, outer: Outer) {
        self.place = outer.place;
        self.steps = outer.steps;
    }

    /// Ends the message, and returns all its branches.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn into_branches(mut self) -> Branches<'a> {
        self.end_branch();
        self.branches
    }

    #[inline(always)]
    fn mix(&mut self, step: u64) {
        self.steps = self.steps.wrapping_mul(FACTOR).wrapping_add(step);
    }
}

/// Used only to hash the discriminant of an enum, which is a single number.
impl Hasher for Path<'_> {
    fn finish(&self) -> u64 {
        self.steps
    }

    fn write(&mut self, bytes: &[u8]) {
        for &byte in bytes {
            self.mix(byte.into());
        }
    }

    #[inline(always)]
    fn write_isize(&mut self, number: isize) {
        self.mix(number as u64);
    }
}
