//! Computes the *shape* of a value: a fingerprint of the serialize calls that it makes.
//!
//! Two values of one type have the same shape if they differ only in primitive values and list lengths. Each part
//! returns its shape, so the compiler can fold the shape of a struct with primitive fields into a constant.

use std::num::NonZeroU64;

use super::schema::Leaf;

const FACTOR: u64 = 0x9E37_79B9_7F4A_7C15;

/// The shape of a value. It is never 0, so that a `Result<Shape, _>` fits into a register.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Shape(NonZeroU64);

/// The shape of a compound value, while its parts are being added.
#[derive(Clone, Copy)]
pub(super) struct Parts(u64);

/// Combines the fingerprints of the elements of a list or map. Consecutive equal fingerprints count once.
#[derive(Clone, Copy, Default)]
pub(super) struct Sequence {
    all: u64,
    last: u64,
}

impl Shape {
    pub(super) const NONE: Self = Self::new(kind(32));

    #[inline(always)]
    pub(super) const fn leaf(leaf: Leaf) -> Self {
        Self::new(kind(leaf as u64))
    }

    #[inline(always)]
    pub(super) const fn get(self) -> u64 {
        self.0.get()
    }

    #[inline(always)]
    const fn new(shape: u64) -> Self {
        match NonZeroU64::new(shape | 1) {
            Some(shape) => Self(shape),
            None => Self(NonZeroU64::MIN),
        }
    }
}

impl Parts {
    pub(super) const SOME: Self = Self(kind(33));
    pub(super) const NEWTYPE: Self = Self(kind(34));
    pub(super) const LIST: Self = Self(kind(35));
    pub(super) const MAP: Self = Self(kind(36));

    #[inline(always)]
    pub(super) fn of_tuple(len: usize) -> Self {
        Self(kind(37).wrapping_add(len as u64))
    }

    #[inline(always)]
    pub(super) fn of_struct(name: &'static str, len: usize) -> Self {
        Self(kind(38).wrapping_add(len as u64)).with_name(name)
    }

    #[inline(always)]
    pub(super) fn of_variant(number: u32, name: &'static str) -> Self {
        Self(kind(39) ^ u64::from(number)).with_name(name)
    }

    #[inline(always)]
    pub(super) fn of_tuple_variant(number: u32, name: &'static str, len: usize) -> Self {
        Self::of_variant(number, name).mix(Self::of_tuple(len).0)
    }

    #[inline(always)]
    pub(super) fn of_struct_variant(number: u32, name: &'static str, len: usize) -> Self {
        Self::of_variant(number, name).mix(kind(38).wrapping_add(len as u64))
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

    /// Adds the elements of a list.
    #[inline(always)]
    pub(super) fn with_elements(self, elements: &Sequence) -> Self {
        self.mix(elements.get())
    }

    /// Returns the shape of the whole value. This step uses a different hash function than `mix`. Otherwise, swapping a
    /// part with a nested part could give the same shape.
    #[inline(always)]
    pub(super) fn end(self) -> Shape {
        Shape::new((self.0 ^ (self.0 >> 32)).wrapping_mul(0xD6E8_FEB8_6659_FD93))
    }

    #[inline(always)]
    fn mix(self, part: u64) -> Self {
        Self(self.0.wrapping_mul(FACTOR).wrapping_add(part))
    }
}

impl Sequence {
    #[inline(always)]
    pub(super) fn add(&mut self, element: u64) {
        if element != self.last {
            self.all = self.all.wrapping_mul(FACTOR).wrapping_add(element);
            self.last = element;
        }
    }

    /// Adds an entry of a map.
    #[inline(always)]
    pub(super) fn add_entry(&mut self, key: u64, value: Shape) {
        self.add(key.rotate_left(32).wrapping_add(value.get()));
    }

    #[inline(always)]
    pub(super) fn get(&self) -> u64 {
        self.all
    }
}

/// Returns the hash constant for a kind of call.
#[inline(always)]
pub(super) const fn kind(at: u64) -> u64 {
    (at + 1).wrapping_mul(0xD6E8_FEB8_6659_FD93) ^ 0xA409_3822_299F_31D0
}

/// Hashes a name. The compiler unrolls the loop if it knows the name, as it does in derived code.
#[inline(always)]
pub(super) fn hash_name(name: &'static str) -> u64 {
    let (bytes, mut at) = (name.as_bytes(), 0);
    let mut hash = kind(64 + bytes.len() as u64);
    while at < bytes.len() {
        hash = hash.wrapping_mul(0xFF51_AFD7_ED55_8CCD).wrapping_add(bytes[at] as u64);
        at += 1;
    }
    hash
}
