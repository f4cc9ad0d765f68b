//! CRC-32 checksums, which detect records that are corrupted or were read from the wrong location.

/// The length of a checksum, in bytes.
const CHECKSUM_LEN: usize = 4;

/// Appends a checksum over `context` and `bytes`. The context identifies where the bytes are stored, so a record found
/// in another location fails [`verify`].
pub(crate) fn append(context: &[u8], mut bytes: Vec<u8>) -> Vec<u8> {
    let sum = of(context, &bytes);
    bytes.extend_from_slice(&sum.to_le_bytes());
    bytes
}

/// Removes a checksum that [`append`] added. `None` if it does not match.
pub(super) fn verify<'a>(context: &[u8], with_checksum: &'a [u8]) -> Option<&'a [u8]> {
    let (bytes, sum) = with_checksum.split_last_chunk::<CHECKSUM_LEN>()?;
    (of(context, bytes) == u32::from_le_bytes(*sum)).then_some(bytes)
}

/// Returns the CRC-32 of `context` followed by `bytes`.
pub(super) fn of(context: &[u8], bytes: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(context);
    hasher.update(bytes);
    hasher.finalize()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unchanged_bytes_from_the_same_place_are_verified() {
        let stored = append(b"vote", b"for node 2".to_vec());
        assert_eq!(verify(b"vote", &stored), Some(&b"for node 2"[..]));
        assert_eq!(verify(b"log", &stored), None, "another place");
        for bit in 0..stored.len() * 8 {
            let mut flipped = stored.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(verify(b"vote", &flipped), None, "bit {bit}");
        }
        for len in 0..stored.len() {
            assert_eq!(verify(b"vote", &stored[..len]), None, "cut off at {len}");
        }
    }
}
