//! One direction of an in-memory connection, in which lanes overtake each other at random.
//!
//! The *cost* of a frame is the buffer space that it uses while it is in flight.

use std::collections::{BTreeMap, HashMap};

use tokio::time::Instant;

use crate::{Frame, FrameBatch, LaneId};

/// One direction of a connection: frames in flight, in the order in which they will arrive.
#[derive(Debug, Default)]
pub(super) struct Pipe {
    /// The frames in flight, by their arrival, and by their sequence number if that is the same.
    frames: BTreeMap<(Arrival, u64), Frame>,
    /// The lanes that have frames in flight.
    lanes: HashMap<LaneId, LaneInFlight>,
    /// The cost of the frames in flight.
    cost: usize,
    /// The cost of all frames that were ever sent.
    total_cost: u64,
    /// The lanes whose next frame did not fit, each with the `total_cost` when the frame was first refused.
    refused: HashMap<LaneId, u64>,
    next_sequence: u64,
    /// The writer has closed its direction: the stream ends after the last frame.
    pub(super) closed: bool,
    /// A partition or a half-open connection blocks this direction. The reader gets nothing, and the frames stay in
    /// flight, so the buffer fills up.
    pub(super) is_blocked: bool,
}

/// When a frame arrives.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Arrival {
    time: Instant,
    /// The order among the frames with the same time: the frame's sequence number, plus a random amount that reorders
    /// lanes.
    position: u64,
}

/// The frames of one lane that are in flight.
#[derive(Debug)]
struct LaneInFlight {
    last_arrival: Arrival,
    frames: usize,
}

/// What a reader finds in a pipe.
pub(super) enum Found {
    /// At least one frame was moved into the batch.
    Frames,
    /// No frame is on its way to the reader.
    Nothing,
    /// The next frame in flight arrives at this time.
    NothingBefore(Instant),
    /// The writer has closed its direction, and all frames have arrived.
    End,
}

impl Pipe {
    /// By how many positions a frame may overtake frames of other lanes.
    const MAX_REORDERING: u64 = 16;
    /// The overhead charged for each frame in addition to its payload, so that empty frames are limited too.
    const FRAME_COST: usize = 64;

    /// Returns whether the pipe, whose buffer has `limit` bytes, accepts this frame. An empty pipe accepts any frame.
    /// The pipe remembers a refusal, so that the frame is not refused for ever.
    pub(super) fn admits(&mut self, frame: &Frame, limit: usize) -> bool {
        if self.cost == 0 || self.cost + cost(frame) <= limit {
            return true;
        }

        // A trickle of small frames could starve a large one. So a frame may exceed a buffer that is not full, once as
        // many bytes have arrived as had been sent when it was first refused.
        let sent_before_refusal = *self.refused.entry(frame.lane).or_insert(self.total_cost);
        let arrived = self.total_cost - self.cost as u64;
        arrived >= sent_before_refusal && self.cost < limit
    }

    /// Adds a frame that arrives at `time`, or later if earlier frames of its lane do. Its order among frames of other
    /// lanes with the same time is random.
    pub(super) fn push(&mut self, frame: Frame, time: Instant, rng: &mut fastrand::Rng) {
        let position = self.next_sequence + rng.u64(..=Self::MAX_REORDERING);
        let mut arrival = Arrival { time, position };

        let lane = self
            .lanes
            .entry(frame.lane)
            .or_insert(LaneInFlight { last_arrival: arrival, frames: 0 });
        if lane.frames > 0 {
            // A frame never overtakes the frames of its own lane.
            let last = lane.last_arrival;
            arrival = arrival.max(Arrival { time: last.time, position: last.position + 1 });
        }
        lane.last_arrival = arrival;
        lane.frames += 1;

        self.cost += cost(&frame);
        self.total_cost += cost(&frame) as u64;
        self.refused.remove(&frame.lane);
        self.frames.insert((arrival, self.next_sequence), frame);
        self.next_sequence += 1;
    }

    /// Moves up to `most` frames that have arrived into the batch. `most` must be at least 1.
    pub(super) fn pull(&mut self, now: Instant, most: usize, batch: &mut FrameBatch) -> Found {
        if self.is_blocked {
            return Found::Nothing;
        }

        let mut pulled = 0;
        while pulled < most
            && self.next_arrival().is_some_and(|time| time <= now)
            && let Some((_, frame)) = self.frames.pop_first()
        {
            self.arrived(&frame);
            batch.push(frame);
            pulled += 1;
        }
        if pulled > 0 {
            return Found::Frames;
        }

        match self.next_arrival() {
            Some(time) => Found::NothingBefore(time),
            None if self.closed => Found::End,
            None => Found::Nothing,
        }
    }

    /// When the next frame in flight arrives.
    fn next_arrival(&self) -> Option<Instant> {
        let (arrival, _sequence) = self.frames.keys().next()?;
        Some(arrival.time)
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
        if let Some(lane) = self.lanes.get_mut(&frame.lane) {
            lane.frames -= 1;
            if lane.frames == 0 {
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
