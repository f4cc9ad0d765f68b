//! Control messages and credit, which have priority over all data.

use std::collections::VecDeque;

use crate::{Frame, LaneId, wire::Control};

/// The typical size of a control message, in bytes.
const TYPICAL_CONTROL_BYTES: usize = 32;
/// Several control messages share a frame only up to this many bytes.
const MAX_SHARED_BYTES: usize = Frame::MAX / 2;

/// Control messages and credit that the writer is about to send. The writer reuses the memory.
#[derive(Debug, Default)]
pub(crate) struct ControlQueue {
    pub(crate) controls: VecDeque<Control>,
    /// Incoming lanes whose new credit must be sent to their sending node.
    pub(crate) credit_due: Vec<LaneId>,
}

impl ControlQueue {
    /// Memory for more entries than this is not kept.
    const MAX_KEPT_CAPACITY: usize = 1024;

    /// Whether neither control messages nor credit wait to be sent.
    pub(crate) fn is_empty(&self) -> bool {
        self.controls.is_empty() && self.credit_due.is_empty()
    }

    /// Prepares the queue for reuse after [`frames`](Self::frames) has taken its messages. Frees its memory if that is
    /// large.
    pub(crate) fn clear(&mut self) {
        self.credit_due.clear();
        if self.credit_due.capacity().max(self.controls.capacity()) > Self::MAX_KEPT_CAPACITY {
            *self = Self::default();
        }
    }

    /// Removes the control messages, and encodes them into as few frames as possible. A large message gets a frame of
    /// its own. Lanes in `credit_due` are left out: the caller has added their credit to the messages.
    pub(crate) fn frames(&mut self) -> impl Iterator<Item = Frame> {
        let capacity = (TYPICAL_CONTROL_BYTES * self.controls.len()).min(MAX_SHARED_BYTES);
        let mut encoded = Vec::with_capacity(capacity);
        std::iter::from_fn(move || {
            let payload = self.next_payload(&mut encoded)?;
            Some(Frame::new(LaneId::CONTROL, payload.into()))
        })
    }

    /// Encodes messages into `encoded` until they fill a frame or none is left, and takes the frame's payload out of
    /// it. A message that did not fit stays in `encoded` for the next call.
    fn next_payload(&mut self, encoded: &mut Vec<u8>) -> Option<Vec<u8>> {
        while let Some(control) = self.controls.pop_front() {
            let start = encoded.len();
            *encoded = control.encode(std::mem::take(encoded));

            if encoded.len() > MAX_SHARED_BYTES {
                // The message that exceeds the limit begins the next frame, unless it is alone in this frame.
                let rest = if start > 0 {
                    encoded.split_off(start)
                } else {
                    Vec::new()
                };
                return Some(std::mem::replace(encoded, rest));
            }
        }

        if encoded.is_empty() {
            return None;
        }
        Some(std::mem::take(encoded))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::Credit;

    #[test]
    fn a_large_control_message_leaves_no_room_for_others() {
        // Each message fits into a frame, and no two do.
        let credit = |lane| {
            let skipped = (0..40_000).map(|n| 2 * n).collect();
            let (settled, limit_messages, limit_bytes) = (80_000, 0, 0);
            Control::Credit(Credit { lane, settled, limit_messages, limit_bytes, skipped })
        };
        let small = || (0..100).map(|n| Control::Stop(LaneId(n)));
        let large = [LaneId(20), LaneId(21)].map(credit);
        let all: Vec<_> = small().chain(large).chain(small()).collect();
        let mut control_queue =
            ControlQueue { controls: all.clone().into(), ..ControlQueue::default() };
        let frames: Vec<_> = control_queue.frames().collect();
        assert_eq!(frames.len(), 4);
        let mut found = Vec::new();
        for mut frame in frames {
            assert!(frame.payload.len() <= Frame::MAX, "{} bytes", frame.payload.len());
            while let Some(control) = Control::decode_next(&mut frame.payload).unwrap() {
                found.push(control);
            }
        }
        assert_eq!(found, all);
    }
}
