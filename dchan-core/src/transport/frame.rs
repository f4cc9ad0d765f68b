//! Frames, and the batches in which they pass between the core and a transport.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::LaneId;

/// The unit of data that a transport carries: a sequence of bytes that belongs to one lane.
///
/// A lane is the ordered, flow-controlled stream from one sending node to one receiver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    /// The lane that the frame belongs to.
    pub lane: LaneId,
    /// The payload, from 0 to [`Frame::MAX`] bytes long.
    pub payload: Bytes,
    /// Whether this is the last frame of its lane. A transport that uses one stream per lane can then finish that
    /// stream.
    pub last: bool,
}

impl Frame {
    /// The maximum payload size in bytes, which fits two messages of 64 KiB and their headers.
    ///
    /// The value is fixed by the transport contract and is not negotiated.
    pub const MAX: usize = 136 * 1024;

    /// Creates a frame that is not the last one of its lane.
    pub fn new(lane: LaneId, payload: Bytes) -> Self {
        Self { lane, payload, last: false }
    }
}

/// A queue of frames that is passed to or from a transport, oldest first.
#[derive(Debug, Default)]
pub struct FrameBatch {
    frames: VecDeque<Frame>,
    bytes: usize,
}

impl FrameBatch {
    /// Creates an empty batch.
    pub fn new() -> Self {
        Self::default()
    }

    /// Appends a frame to the back of the batch.
    pub fn push(&mut self, frame: Frame) {
        self.bytes += frame.payload.len();
        self.frames.push_back(frame);
    }

    /// Inserts a frame at the front of the batch.
    pub fn push_front(&mut self, frame: Frame) {
        self.bytes += frame.payload.len();
        self.frames.push_front(frame);
    }

    /// Removes and returns the first frame, or `None` if the batch is empty.
    pub fn pop(&mut self) -> Option<Frame> {
        let frame = self.frames.pop_front()?;
        self.bytes -= frame.payload.len();
        Some(frame)
    }

    /// Removes and returns the first frame for which `wanted` returns `true`. The other frames keep their order.
    pub fn take_where(&mut self, wanted: impl FnMut(&Frame) -> bool) -> Option<Frame> {
        let at = self.frames.iter().position(wanted)?;
        let frame = self.frames.remove(at)?;
        self.bytes -= frame.payload.len();
        Some(frame)
    }

    /// Returns an iterator over the frames, oldest first.
    pub fn iter(&self) -> impl Iterator<Item = &Frame> {
        self.frames.iter()
    }

    /// Returns the number of frames.
    pub fn len(&self) -> usize {
        self.frames.len()
    }

    /// Returns the total size of the payloads in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns whether the batch has no frames.
    pub fn is_empty(&self) -> bool {
        self.frames.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_keeps_order_and_counts_bytes() {
        let mut batch = FrameBatch::new();
        for (lane, text) in [(16, "a"), (17, "bb"), (16, "ccc")] {
            batch.push(Frame::new(LaneId(lane), Bytes::from_static(text.as_bytes())));
        }
        assert_eq!((batch.len(), batch.bytes()), (3, 6));
        let taken = batch.take_where(|f| f.lane == LaneId(17)).unwrap();
        assert_eq!((&taken.payload[..], batch.bytes()), (&b"bb"[..], 4));
        batch.push_front(taken);
        let rest: Vec<_> = std::iter::from_fn(|| batch.pop()).map(|f| f.payload.len()).collect();
        assert_eq!((rest, batch.bytes()), (vec![2, 1, 3], 0));
    }
}
