//! Length-prefixed framing for QUIC streams. A stream is a sequence of *units*.
//!
//! A unit consists of a kind (1 byte), the length of its payload (3 bytes, big-endian), a number (8 bytes, big-endian),
//! and the payload. The number is the lane of a frame, the count of streams in `End`, and 0 in `Ready`.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use dchan_core::{Frame, LaneId};

/// The length of a unit's header, in bytes.
const HEADER_LEN: usize = 12;
/// A payload of at most this many bytes is copied behind its header. Larger ones are sent from the lane's buffer.
const MAX_COPIED_BYTES: usize = 4 * 1024;
/// The width of the header's field for the length of the payload, in bytes.
const LEN_FIELD_BYTES: usize = 3;

// The kinds of units.
const FRAME: u8 = 0;
const LAST_FRAME: u8 = 1;
const READY: u8 = 2;
const END: u8 = 3;

/// A unit that was received.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Unit {
    /// A frame. The unit's number is the frame's lane.
    Frame(Frame),
    /// The first unit on a direction's first stream. It says that its sender has accepted the connection.
    Ready,
    /// The last unit on a direction's first stream. It carries the total number of streams that the direction has
    /// opened, including this one. All of them will be finished. If the first stream ends without this unit, the peer
    /// has aborted the connection.
    End(u64),
}

/// The peer sent bytes that are not a valid unit, or a unit that is not allowed on that stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Malformed(pub(crate) &'static str);

impl std::fmt::Display for Malformed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.0)
    }
}

impl std::error::Error for Malformed {}

/// Encodes [`Unit::Ready`].
pub(crate) fn encode_ready() -> Bytes {
    encode_header(READY, 0, 0, 0).freeze()
}

/// Encodes [`Unit::End`].
pub(crate) fn encode_end(streams: u64) -> Bytes {
    encode_header(END, 0, streams, 0).freeze()
}

/// Encodes a frame, whose payload must have at most [`Frame::MAX`] bytes. Returns the whole unit and `None` if the
/// payload is small, and otherwise the header and the payload.
pub(crate) fn encode_frame(frame: Frame) -> (Bytes, Option<Bytes>) {
    let Frame { lane, payload, last } = frame;
    let kind = if last { LAST_FRAME } else { FRAME };

    if payload.len() > MAX_COPIED_BYTES {
        let header = encode_header(kind, payload.len(), lane.0, 0);
        return (header.freeze(), Some(payload));
    }

    let mut unit = encode_header(kind, payload.len(), lane.0, payload.len());
    unit.put_slice(&payload);
    (unit.freeze(), None)
}

/// Writes the header of a unit into a new buffer, which has capacity for `spare` more bytes.
fn encode_header(kind: u8, payload_len: usize, number: u64, spare: usize) -> BytesMut {
    let mut header = BytesMut::with_capacity(HEADER_LEN + spare);
    header.put_u8(kind);
    header.put_uint(payload_len as u64, LEN_FIELD_BYTES);
    header.put_u64(number);
    header
}

/// Decodes units from the bytes of one stream.
#[derive(Debug, Default)]
pub(crate) struct Decoder {
    buffer: BytesMut,
    /// An upper bound on the memory of the buffer and of the payloads sliced from it. They share one allocation, which
    /// is freed as a whole.
    allocated: usize,
}

impl Decoder {
    /// Adds bytes that were read. Memory is allocated only for these bytes, never for a length that a header declares.
    pub(crate) fn push(&mut self, read: &[u8]) {
        self.buffer.extend_from_slice(read);
        self.allocated += read.len();
    }

    /// Frees the buffer, if it is empty.
    pub(crate) fn release_if_empty(&mut self) {
        if self.buffer.is_empty() {
            self.shrink_to_fit();
        }
    }

    /// Moves the undecoded bytes into a buffer of their size, so that the payloads before them can be freed.
    pub(crate) fn shrink_to_fit(&mut self) {
        self.buffer = BytesMut::from(&self.buffer[..]);
        self.allocated = self.buffer.len();
    }

    /// Returns an upper bound on the memory that the decoder keeps alive: its buffer, and the payloads sliced from it.
    pub(crate) fn allocated(&self) -> usize {
        self.allocated
    }

    /// How many bytes were added and not decoded. Once [`next`](Self::next) has returned `None`, they are the beginning
    /// of an incomplete unit.
    pub(crate) fn buffered(&self) -> usize {
        self.buffer.len()
    }

    /// Takes the next unit, if it has arrived completely.
    pub(crate) fn next(&mut self) -> Result<Option<Unit>, Malformed> {
        // This only peeks at the header, which stays in the buffer until the whole unit has arrived.
        let Some((mut header, rest)) = self.buffer.split_at_checked(HEADER_LEN) else {
            return Ok(None);
        };
        let kind = header.get_u8();
        let len = header.get_uint(LEN_FIELD_BYTES) as usize;
        let number = header.get_u64();

        // The header is checked before its payload has arrived, so that an invalid one cannot make the buffer grow.
        match kind {
            FRAME | LAST_FRAME if len > Frame::MAX => return Err(Malformed("a frame is too long")),
            FRAME | LAST_FRAME => {}
            READY | END if len == 0 => {}
            READY | END => return Err(Malformed("a unit has a payload that may have none")),
            _ => return Err(Malformed("an unknown kind of unit")),
        }
        if rest.len() < len {
            return Ok(None);
        }

        self.buffer.advance(HEADER_LEN);
        let payload = self.buffer.split_to(len).freeze();
        let unit = match kind {
            READY => Unit::Ready,
            END => Unit::End(number),
            _ => Unit::Frame(Frame { lane: LaneId(number), payload, last: kind == LAST_FRAME }),
        };
        Ok(Some(unit))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all(decoder: &mut Decoder) -> Vec<Unit> {
        std::iter::from_fn(|| decoder.next().unwrap()).collect()
    }

    #[test]
    fn units_are_decoded_wherever_their_bytes_are_split() {
        let frame = |lane, len, last| Frame {
            last,
            ..Frame::new(LaneId(lane), vec![len as u8; len].into())
        };
        let frames =
            [frame(0, 0, false), frame(u64::MAX, 1, true), frame(16, MAX_COPIED_BYTES + 1, false)];
        let mut bytes = BytesMut::from(&encode_ready()[..]);
        for frame in frames.clone() {
            let (first, second) = encode_frame(frame);
            bytes.put(first);
            second.into_iter().for_each(|second| bytes.put(second));
        }
        bytes.put(encode_end(7));
        let mut expected = vec![Unit::Ready];
        expected.extend(frames.into_iter().map(Unit::Frame));
        expected.push(Unit::End(7));
        for at in 0..bytes.len() {
            let mut decoder = Decoder::default();
            decoder.push(&bytes[..at]);
            let mut units = all(&mut decoder);
            decoder.push(&bytes[at..]);
            units.extend(all(&mut decoder));
            assert_eq!((units, decoder.buffered()), (expected.clone(), 0), "split at {at}");
        }
    }

    #[test]
    fn an_incomplete_frame_keeps_others_in_memory_until_it_is_moved() {
        let mut decoder = Decoder::default();
        let (frame, _) = encode_frame(Frame::new(LaneId(16), vec![7; MAX_COPIED_BYTES].into()));
        decoder.push(&frame);
        decoder.push(&[FRAME]);
        let Ok(Some(Unit::Frame(frame))) = decoder.next() else {
            panic!("the frame is complete")
        };
        assert_eq!(decoder.next(), Ok(None));
        decoder.release_if_empty();
        assert_eq!(
            (decoder.allocated(), frame.payload.is_unique()),
            (HEADER_LEN + MAX_COPIED_BYTES + 1, false)
        );
        decoder.shrink_to_fit();
        assert_eq!((decoder.allocated(), frame.payload.is_unique()), (1, true));
        assert_eq!(decoder.buffered(), 1);
    }

    #[test]
    fn a_malformed_header_is_an_error_before_its_payload_arrives() {
        let too_long = (Frame::MAX + 1) as u32;
        for (kind, len) in [(0, too_long), (1, 0xff_ffff), (2, 1), (3, 1), (4, 0), (255, 0)] {
            let mut decoder = Decoder::default();
            decoder.push(&encode_header(kind, len as usize, 16, 0));
            assert!(decoder.next().is_err(), "kind {kind}, length {len}");
        }
    }
}
