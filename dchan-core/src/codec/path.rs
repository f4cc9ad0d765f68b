//! Computes the *path* of a message: a fingerprint of the deserialize calls that the receiver's type makes for it.
//!
//! Two messages have the same path if they differ only in primitive values and list lengths.

use std::{
    hash::{Hash, Hasher},
    mem::discriminant,
};

use super::shape::{Sequence, hash_kind, hash_name};

/// The hash multiplier. It fits in 32 bits, so that it can be an immediate operand.
const FACTOR: u64 = 0x6A09_E667;

/// A 64-bit hash is shifted right by this many bits before it is added, so that it fits in 32 bits like [`FACTOR`].
const NARROWING_SHIFT: u32 = 34;

/// A running hash of the [steps](Step) so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Path(u64);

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
    None,
    Some,
    Newtype,
    List,
    Map,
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

impl Path {
    /// The initial path of a message or list element, before anything is decoded.
    pub(super) const START: Self = Self(0x243F_6A88_85A3_08D3);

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

    /// Adds the elements of a list, each of which has its own path.
    #[inline(always)]
    pub(super) fn add_elements(&mut self, elements: &Sequence) {
        self.mix(elements.get());
    }

    #[inline(always)]
    pub(super) fn get(self) -> u64 {
        self.0
    }

    #[inline(always)]
    fn mix(&mut self, step: u64) {
        self.0 = self.0.wrapping_mul(FACTOR).wrapping_add(step);
    }
}

/// Used only to hash the discriminant of an enum, which is a single number.
impl Hasher for Path {
    fn finish(&self) -> u64 {
        self.0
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
