//! Parcels: the batches of frames that a relay forwards, and their encoding.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::{Frame, FrameBatch, LaneId, NodeId};

/// Identifies a relayed connection by its dialling node and a random number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CircuitId {
    pub(super) dialler: NodeId,
    pub(super) number: u64,
}

/// Frames of a relayed connection that travel together. Each direction numbers its parcels from 0.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::peers) struct Parcel {
    pub(super) circuit: CircuitId,
    pub(super) number: u64,
    /// Encoded frames. Empty: the direction has ended.
    pub(super) frames: Bytes,
}

/// The length of a parcel without its frames: the dialler, the circuit's number and the parcel's number.
const PARCEL_HEADER: usize = 24;
/// The length of a frame without its payload: the lane, whether it is the lane's last frame, and the payload's length.
const FRAME_HEADER: usize = 13;

/// A parcel of this size accepts no further frame.
const FULL_PARCEL_BYTES: usize = 128 * 1024;

impl Parcel {
    pub(super) fn encode(&self, to: &mut BytesMut) {
        to.reserve(PARCEL_HEADER + self.frames.len());
        to.put_u64_le(self.circuit.dialler.0);
        to.put_u64_le(self.circuit.number);
        to.put_u64_le(self.number);
        to.put_slice(&self.frames);
    }

    /// Decodes untrusted bytes. The frames are [decoded](take_frames) when they are received.
    pub(super) fn decode(mut bytes: Bytes) -> Option<Self> {
        if bytes.len() < PARCEL_HEADER {
            return None;
        }

        let dialler = NodeId(bytes.get_u64_le());
        let circuit_number = bytes.get_u64_le();
        let number = bytes.get_u64_le();
        Some(Self { circuit: CircuitId { dialler, number: circuit_number }, number, frames: bytes })
    }
}

/// Moves frames from the front of a batch into the content of a parcel: at least one, if there is any.
pub(super) fn put_frames(batch: &mut FrameBatch) -> Bytes {
    let mut content = BytesMut::new();
    while content.len() < FULL_PARCEL_BYTES
        && let Some(frame) = batch.pop()
    {
        content.reserve(FRAME_HEADER + frame.payload.len());
        content.put_u64_le(frame.lane.0);
        content.put_u8(u8::from(frame.last));
        content.put_u32_le(frame.payload.len() as u32);
        content.put_slice(&frame.payload);
    }
    content.freeze()
}

/// Adds the frames of a parcel to a batch. `None` if they are malformed.
pub(super) fn take_frames(mut content: Bytes, batch: &mut FrameBatch) -> Option<()> {
    while !content.is_empty() {
        if content.len() < FRAME_HEADER {
            return None;
        }

        let lane = LaneId(content.get_u64_le());
        let last = content.get_u8();
        let len = content.get_u32_le() as usize;
        if last > 1 || len > Frame::MAX || len > content.len() {
            return None;
        }

        let payload = content.split_to(len);
        batch.push(Frame { lane, payload, last: last == 1 });
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_arrive_as_they_are() {
        let frame = |lane, len| Frame {
            lane: LaneId(lane),
            payload: vec![lane as u8; len].into(),
            last: lane % 2 == 0,
        };
        let frames = [frame(0, 0), frame(17, Frame::MAX), frame(18, 5)];
        let mut batch = FrameBatch::new();
        frames.iter().cloned().for_each(|frame| batch.push(frame));
        let first = put_frames(&mut batch);
        assert_eq!(batch.len(), 1, "a full parcel");
        let circuit = CircuitId { dialler: NodeId(3), number: 4 };
        let parcel = Parcel { circuit, number: 5, frames: first };
        let mut encoded = BytesMut::new();
        parcel.encode(&mut encoded);
        let encoded = encoded.freeze();
        let decoded = Parcel::decode(encoded.clone()).unwrap();
        assert_eq!(decoded, parcel);
        let mut received = FrameBatch::new();
        take_frames(decoded.frames, &mut received).unwrap();
        take_frames(put_frames(&mut batch), &mut received).unwrap();
        assert!(received.iter().eq(&frames));
        for len in [0, PARCEL_HEADER - 1] {
            assert_eq!(Parcel::decode(encoded.slice(..len)), None);
        }
        for len in [1, FRAME_HEADER + 3] {
            let cut = parcel.frames.slice(..len);
            let is_whole = take_frames(cut, &mut FrameBatch::new()).is_some();
            assert!(!is_whole, "{len}");
        }
    }
}
