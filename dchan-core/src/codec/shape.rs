//! Computes the *shape* of a value: a fingerprint of the serialize calls that it makes.
//!
//! Each part returns its shape, so the compiler can fold the shape of a struct into a constant. An option, enum, list
//! or map returns only its kind, because what it holds is a [branch](super::branch) with a fingerprint of its own.

use std::num::NonZeroU64;

use super::{branch::scramble, schema::Leaf};

/// The hash multiplier.
const FACTOR: u64 = 0x9E37_79B9_7F4A_7C15;

/// The hash of a name starts from this number plus its length, which is above every [`Leaf`] and [`Compound`].
const NAME_KIND: u64 = 64;

/// The positions of the parts of a value that has no fields: see [`Place::inner`](super::branch::Place::inner). The
/// content is that of an option, a newtype or a variant, an element of a list, or a value of a map.
pub(super) const CONTENT: u64 = 0;
pub(super) const KEY: u64 = 1;

/// The kinds of values that are not primitive. Their numbers are above those of [`Leaf`], so that no two kinds have the
/// same hash.
enum Compound {
    Option = 32,
    Enum,
    Newtype,
    List,
    Map,
    Tuple,
    Struct,
    Variant,
}

/// The shape of a part of a value. It is never 0, so that a `Result<Shape, _>` fits into a register.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Shape(NonZeroU64);

/// The shape of a compound value, while its parts are being added.
#[derive(Clone, Copy)]
pub(super) struct Parts(u64);

impl Shape {
    pub(super) const OPTION: Self = Self::new(hash_kind(Compound::Option as u64));
    pub(super) const ENUM: Self = Self::new(hash_kind(Compound::Enum as u64));
    pub(super) const LIST: Self = Self::new(hash_kind(Compound::List as u64));
    pub(super) const MAP: Self = Self::new(hash_kind(Compound::Map as u64));

    #[inline(always)]
    pub(super) const fn leaf(leaf: Leaf) -> Self {
        Self::new(hash_kind(leaf as u64))
    }

    #[inline(always)]
    pub(super) const fn get(self) -> u64 {
        self.0.get()
    }

    #[inline(always)]
    const fn new(shape: u64) -> Self {
        // The lowest bit is set, so the second arm is never taken.
        match NonZeroU64::new(shape | 1) {
            Some(shape) => Self(shape),
            None => Self(NonZeroU64::MIN),
        }
    }
}

impl Parts {
    pub(super) const NEWTYPE: Self = Self(hash_kind(Compound::Newtype as u64));

    #[inline(always)]
    pub(super) fn of_tuple(len: usize) -> Self {
        Self(hash_kind(Compound::Tuple as u64).wrapping_add(len as u64))
    }

    #[inline(always)]
    pub(super) fn of_struct(name: &'static str, len: usize) -> Self {
        Self(hash_kind(Compound::Struct as u64).wrapping_add(len as u64)).with_name(name)
    }

    #[inline(always)]
    pub(super) fn of_variant(number: u32, name: &'static str) -> Self {
        Self(hash_kind(Compound::Variant as u64) ^ u64::from(number)).with_name(name)
    }

    #[inline(always)]
    pub(super) fn of_tuple_variant(number: u32, name: &'static str, len: usize) -> Self {
        Self::of_variant(number, name).mix(Self::of_tuple(len).0)
    }

    #[inline(always)]
    pub(super) fn of_struct_variant(number: u32, name: &'static str, len: usize) -> Self {
        Self::of_variant(number, name)
            .mix(hash_kind(Compound::Struct as u64).wrapping_add(len as u64))
    }

    /// Adds the next part.
    #[inline(always)]
    pub(super) fn with(self, part: Shape) -> Self {
        self.mix(part.get())
    }

    /// Adds the name of a field.
    #[inline(always)]
    pub(super) fn with_name(self, name: &'static str) -> Self {
        self.mix(hash_name(name))
    }

    /// Returns the shape of the whole value. This step uses a different hash function than `mix`. Otherwise, swapping a
    /// part with a nested part could give the same shape.
    #[inline(always)]
    pub(super) fn end(self) -> Shape {
        Shape::new(scramble(self.0))
    }

    #[inline(always)]
    fn mix(self, part: u64) -> Self {
        Self(self.0.wrapping_mul(FACTOR).wrapping_add(part))
    }
}

/// Spreads the number of a kind of call over 64 bits.
#[inline(always)]
pub(super) const fn hash_kind(number: u64) -> u64 {
    (number + 1).wrapping_mul(0xD6E8_FEB8_6659_FD93) ^ 0xA409_3822_299F_31D0
}

/// Hashes a name. The compiler unrolls the loop if it knows the name, as it does in derived code.
#[inline(always)]
pub(super) fn hash_name(name: &'static str) -> u64 {
    let bytes = name.as_bytes();
    let mut hash = hash_kind(NAME_KIND + bytes.len() as u64);
    let mut at = 0;
    while at < bytes.len() {
        hash = hash.wrapping_mul(0xFF51_AFD7_ED55_8CCD).wrapping_add(bytes[at] as u64);
        at += 1;
    }
    hash
}
