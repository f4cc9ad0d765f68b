//! A hash function whose results are the same in all releases.

/// A 64-bit hash finalizer. It must never change, because nodes of all versions must map a key to
/// the same number.
pub(crate) fn hash_u64(number: u64) -> u64 {
    let number = (number ^ (number >> 32)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let number = (number ^ (number >> 29)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    number ^ (number >> 32)
}
