use std::collections::{BTreeMap, HashMap};

use tokio::time::Instant;

use crate::{Frame, FrameBatch, LaneId};

/// One direction of a connection: frames in flight, in the order in which they will arrive.
#[derive(Debug, Default)]
pub(super) struct Pipe {
    /// The frames in flight, keyed by arrival time, position among frames with that time, and sequence number.
    frames: BTreeMap<(Instant, u64, u64), Frame>,
    /// For each lane with frames in flight, the arrival time of its last frame and the number of frames.
    lanes: HashMap<LaneId, Tail>,
    cost: usize,
    /// The cost of all frames that were ever sent.
    total: u64,
    /// The lanes whose next frame did not fit, each with the `total` at that time.
    refused: HashMap<LaneId, u64>,
    next: u64,
    /// The writer has closed its direction: the stream ends after the last frame.
    pub(super) closed: bool,
    /// Everything that is sent is discarded.
    pub(super) discards: bool,
}

#[derive(Debug)]
struct Tail {
    at: (Instant, u64),
    frames: usize,
}

/// What a reader finds in a pipe.
pub(super) enum Found {
    Frames,
    Nothing,
    NothingBefore(Instant),
    End,
}

impl Pipe {
    /// By how many positions a frame may overtake frames of other lanes.
    const MAX_REORDERING: u64 = 16;
    /// The overhead charged for each frame in addition to its payload, so that empty frames are limited too.
    const FRAME_COST: usize = 64;

    /// Returns whether this frame and the frames in flight fit into `limit` bytes. An empty pipe always accepts one
    /// frame. So does one that is not full, once as many bytes have arrived as were in flight when it first refused the
    /// frame: a trickle of small frames could otherwise starve a large one.
    pub(super) fn admits(&mut self, frame: &Frame, limit: usize) -> bool {
        if self.cost == 0 || self.cost + cost(frame) <= limit {
            return true;
        }
        let ahead = *self.refused.entry(frame.lane).or_insert(self.total);
        let arrived = self.total - self.cost as u64;
        arrived >= ahead && self.cost < limit
    }

    /// Adds a frame that arrives at `at`, or later if earlier frames of its lane do. Its order among frames of other
    /// lanes with the same time is random.
    pub(super) fn push(&mut self, frame: Frame, at: Instant, rng: &mut fastrand::Rng) {
        let place = (at, self.next + rng.u64(..=Self::MAX_REORDERING));
        let tail = self.lanes.entry(frame.lane).or_insert(Tail { at: place, frames: 0 });
        if tail.frames > 0 {
            tail.at = place.max((tail.at.0, tail.at.1 + 1));
        }
        tail.frames += 1;
        self.cost += cost(&frame);
        self.total += cost(&frame) as u64;
        self.refused.remove(&frame.lane);
        self.frames.insert((tail.at.0, tail.at.1, self.next), frame);
        self.next += 1;
    }

    /// Moves up to `most` frames that have arrived into the batch.
    pub(super) fn pull(&mut self, now: Instant, most: usize, batch: &mut FrameBatch) -> Found {
        if self.discards {
            return Found::Nothing;
        }
        let mut found = Found::Nothing;
        for _ in 0..most {
            match self.frames.first_entry() {
                Some(first) if first.key().0 <= now => {
                    let frame = first.remove();
                    self.arrived(&frame);
                    batch.push(frame);
                    found = Found::Frames;
                }
                Some(first) => {
                    let at = first.key().0;
                    return if matches!(found, Found::Frames) {
                        found
                    } else {
                        Found::NothingBefore(at)
                    };
                }
                None if self.closed && matches!(found, Found::Nothing) => return Found::End,
                None => return found,
            }
        }
        found
    }

    /// Discards all frames in flight.
    pub(super) fn discard_in_flight(&mut self) {
        self.frames.clear();
        self.lanes.clear();
        self.cost = 0;
    }

    /// Whether frames are in flight, or the writer has closed its direction, which the reader may not know yet.
    pub(super) fn has_undelivered(&self) -> bool {
        self.closed || !self.frames.is_empty()
    }

    /// Removes a frame from the in-flight accounting, which frees its buffer space.
    fn arrived(&mut self, frame: &Frame) {
        self.cost -= cost(frame);
        if let Some(tail) = self.lanes.get_mut(&frame.lane) {
            tail.frames -= 1;
            if tail.frames == 0 {
                self.lanes.remove(&frame.lane);
            }
        }
    }
}

/// Returns the buffer space that a frame uses.
fn cost(frame: &Frame) -> usize {
    frame.payload.len() + Pipe::FRAME_COST
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn small_frames_do_not_starve_one_that_is_larger_than_the_buffer() {
        const LIMIT: usize = 1000;
        let (mut pipe, mut rng) = (Pipe::default(), fastrand::Rng::with_seed(1));
        let small = || Frame::new(LaneId::CONTROL, Bytes::from_static(&[0; 36]));
        let large = Frame::new(LaneId(16), Bytes::from_static(&[0; 2 * LIMIT]));
        pipe.push(small(), Instant::now(), &mut rng);
        // One small frame is always in flight.
        let overtakers = (0..100).position(|_| {
            let is_admitted = pipe.admits(&large, LIMIT);
            pipe.push(small(), Instant::now(), &mut rng);
            pipe.pull(Instant::now(), 1, &mut FrameBatch::new());
            is_admitted
        });
        assert_eq!(overtakers, Some(1), "it waits only for the frame that was ahead of it");
        pipe.push(large.clone(), Instant::now(), &mut rng);
        assert!(!pipe.admits(&large, LIMIT) && !pipe.admits(&small(), LIMIT));
    }

    #[tokio::test(start_paused = true)]
    async fn lanes_overtake_each_other_but_never_themselves() {
        let mut rng = fastrand::Rng::with_seed(1);
        let mut pipe = Pipe::default();
        for n in 0..200u8 {
            let lane = LaneId(16 + u64::from(n % 4));
            pipe.push(Frame::new(lane, Bytes::copy_from_slice(&[n])), Instant::now(), &mut rng);
        }
        let mut batch = FrameBatch::new();
        while matches!(pipe.pull(Instant::now(), 7, &mut batch), Found::Frames) {}
        let order: Vec<u8> = batch.iter().map(|frame| frame.payload[0]).collect();
        assert_eq!((order.len(), pipe.cost, pipe.lanes.len()), (200, 0, 0));
        assert!(!order.is_sorted(), "lanes are interleaved");
        for lane in 0..4 {
            assert!(order.iter().filter(|n| *n % 4 == lane).is_sorted());
        }
    }
}
