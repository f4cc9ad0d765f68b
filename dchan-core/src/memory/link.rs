//! One in-memory connection, with its two ends and its faults.
//!
//! A *side* is the index of an end: 0 for the end that has dialled, and 1 for the end that has accepted. `1 - side` is
//! the peer, so an end writes to `pipes[side]` and reads from `pipes[1 - side]`. Each end has two *halves*, the sink
//! and the stream of its `Connection`.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::{sync::Notify, time::Instant};

use super::{
    fault::Faults,
    pipe::{Found, Pipe},
    uplink::Uplink,
};
use crate::{Addr, ErrorKind, Frame, FrameBatch, Received};

/// Each send skips one in this many lanes.
const SKIP_ONE_LANE_IN: u64 = 16;
/// Each receive takes a random number of frames, up to this one.
const MAX_FRAMES_PER_RECV: usize = 32;

/// A connection with two ends and a pipe from each of them. All arrays are indexed by side.
#[derive(Debug)]
pub(super) struct Link {
    pub(super) ends: [Addr; 2],
    /// The capacity of each pipe in bytes.
    limit: usize,
    state: Mutex<State>,
    /// Wakes the reader of each end.
    readers: [Notify; 2],
    /// Wakes the writer of each end.
    writers: [Notify; 2],
}

#[derive(Debug)]
struct State {
    faults: Faults,
    rng: fastrand::Rng,
    /// The pipe from each end.
    pipes: [Pipe; 2],
    /// The limit on the sending rate of each end's node, which all its connections share.
    uplinks: [Arc<Uplink>; 2],
    /// For each end, whether it sees the connection as broken.
    broken: [bool; 2],
    /// The ends that have dropped both of their halves.
    gone: [bool; 2],
    /// The ends that have read their stream to its end.
    has_read_all: [bool; 2],
    /// Whether the connection is half-open: only one end sees it as broken. It breaks at both ends when the network is
    /// healed.
    is_half_open: bool,
}

/// One end of a connection, shared by its two halves. Dropping it closes the end.
#[derive(Debug)]
pub(super) struct End {
    pub(super) link: Arc<Link>,
    side: usize,
}

impl Link {
    /// Creates a connection. `ends` holds both addresses and uplinks, the dialling end first. `limit` is the maximum
    /// number of bytes in flight per direction, and `seed` determines the random faults.
    pub(super) fn new(
        ends: [(Addr, Arc<Uplink>); 2],
        limit: usize,
        faults: Faults,
        seed: u64,
    ) -> Arc<Self> {
        let [(dialler, dialler_uplink), (listener, listener_uplink)] = ends;
        let state = State {
            faults,
            rng: fastrand::Rng::with_seed(seed),
            pipes: Default::default(),
            uplinks: [dialler_uplink, listener_uplink],
            broken: [false; 2],
            gone: [false; 2],
            has_read_all: [false; 2],
            is_half_open: false,
        };

        Arc::new(Self {
            ends: [dialler, listener],
            limit,
            state: Mutex::new(state),
            readers: Default::default(),
            writers: Default::default(),
        })
    }

    /// Creates both ends, the dialling one first. Called once, as dropping an end closes it.
    pub(super) fn split(self: &Arc<Self>) -> [Arc<End>; 2] {
        [0, 1].map(|side| Arc::new(End { link: self.clone(), side }))
    }

    /// Returns whether both ends exist and neither sees the connection as broken.
    pub(super) fn is_up(&self) -> bool {
        let state = self.state.lock();
        state.broken == [false; 2] && state.gone == [false; 2]
    }

    /// Replaces the faults. Frames in flight keep their delay.
    pub(super) fn set_faults(&self, faults: &Faults) {
        self.state.lock().faults = faults.clone();
    }

    /// Breaks the connection at both ends. Frames in flight are lost.
    pub(super) fn cut(&self) {
        self.state.lock().break_now();
        self.wake();
    }

    /// Blocks everything that the end at `from` sends or has in flight, until [`heal`](Self::heal).
    pub(super) fn block_from(&self, from: &Addr) {
        let mut state = self.state.lock();
        for side in 0..2 {
            if self.ends[side] == *from {
                state.pipes[side].is_blocked = true;
            }
        }
    }

    /// Breaks the connection so that only the end at `seen_by` gets an error.
    pub(super) fn half_open(&self, seen_by: &Addr) {
        let mut state = self.state.lock();
        for side in 0..2 {
            if self.ends[side] == *seen_by {
                state.broken[side] = true;
            }
            state.pipes[side].is_blocked = true;
        }
        state.is_half_open = true;
        drop(state);
        self.wake();
    }

    /// Unblocks both directions. Frames that were held up count as lost. The connection breaks at both ends if there
    /// were any, or if it is half-open.
    pub(super) fn heal(&self) {
        let mut state = self.state.lock();
        let has_lost_frames =
            state.pipes.iter().any(|pipe| pipe.is_blocked && pipe.has_undelivered());
        for pipe in &mut state.pipes {
            pipe.is_blocked = false;
        }

        // A transport must deliver a lane's frames without a gap, so a connection that has lost frames cannot go on.
        if has_lost_frames || state.is_half_open {
            state.break_now();
        }
        drop(state);
        self.wake();
    }

    /// Wakes the readers and writers of both ends, so that they notice a changed state of the connection.
    fn wake(&self) {
        for notify in self.readers.iter().chain(&self.writers) {
            notify.notify_one();
        }
    }
}

impl State {
    /// Breaks the connection at both ends. Frames in flight are lost. The caller must [wake](Link::wake) both ends if
    /// they may be waiting.
    fn break_now(&mut self) {
        self.broken = [true; 2];
        for pipe in &mut self.pipes {
            pipe.discard_in_flight();
        }
    }

    /// Whether the peer has dropped both halves of the connection, as far as the end `side` can know. It learns nothing
    /// while the direction from the peer is blocked.
    fn peer_gone(&self, side: usize) -> bool {
        self.gone[1 - side] && !self.pipes[1 - side].is_blocked
    }

    /// Moves as many frames as fit from the batch into the pipe from end `side`, skipping some randomly chosen lanes.
    /// Returns whether it moved any.
    fn push(&mut self, side: usize, limit: usize, batch: &mut FrameBatch) -> bool {
        // Some lanes are skipped at random, so that callers cannot rely on whole batches being sent. A send must make
        // progress, so none is skipped if the batch has no other lanes.
        let unlucky = self.rng.u64(..SKIP_ONE_LANE_IN);
        let is_unlucky = |frame: &Frame| frame.lane.0 % SKIP_ONE_LANE_IN == unlucky;
        let may_skip = !batch.iter().all(is_unlucky);

        let mut skipped = Vec::new();
        let mut has_sent = false;
        while !self.broken[side]
            && let Some(frame) = batch.pop()
        {
            if may_skip && is_unlucky(&frame) {
                skipped.push(frame);
            } else if self.pipes[side].admits(&frame, limit) {
                self.send_frame(side, frame);
                has_sent = true;
            } else {
                batch.push_front(frame);
                break;
            }
        }

        // The skipped frames go back to the front, in their original order.
        while let Some(frame) = skipped.pop() {
            batch.push_front(frame);
        }
        has_sent
    }

    /// Sends a frame with a random delay. This may break the connection.
    fn send_frame(&mut self, side: usize, frame: Frame) {
        let left_at = self.uplinks[side].send(&frame, Instant::now());
        let arrives_at = left_at + self.faults.draw_delay(&mut self.rng);
        self.pipes[side].push(frame, arrives_at, &mut self.rng);

        if self.faults.draw_cut(&mut self.rng) {
            self.break_now();
        }
    }
}

impl End {
    /// The address of this end.
    pub(super) fn local(&self) -> &Addr {
        &self.link.ends[self.side]
    }

    /// The address of the other end.
    pub(super) fn peer(&self) -> &Addr {
        &self.link.ends[1 - self.side]
    }

    /// Waits until the buffer has space for a frame, then sends as many frames as fit. Frames of some randomly chosen
    /// lanes may stay in the batch.
    pub(super) async fn send(&self, batch: &mut FrameBatch) -> Result<(), ErrorKind> {
        loop {
            {
                let mut state = self.link.state.lock();
                if state.broken[self.side] || state.peer_gone(self.side) {
                    return Err(ErrorKind::Broken);
                }

                let has_sent = state.push(self.side, self.link.limit, batch);
                if has_sent {
                    // A random fault may have cut the connection at one of the frames.
                    let was_cut = state.broken[self.side];
                    drop(state);
                    if was_cut {
                        self.link.wake();
                    }
                    self.link.readers[1 - self.side].notify_one();
                    return Ok(());
                }
            }

            // The buffer is full. The peer's reader notifies this end when it has taken frames.
            self.link.writers[self.side].notified().await;
        }
    }

    /// Waits until frames have arrived or the stream has ended. Receives a random number of those that have arrived.
    pub(super) async fn recv(&self, batch: &mut FrameBatch) -> Result<Received, ErrorKind> {
        loop {
            match self.try_recv(batch)? {
                Found::Frames => {
                    self.link.writers[1 - self.side].notify_one();
                    return Ok(Received::Frames);
                }
                Found::End => return Ok(Received::End),
                Found::Nothing => self.link.readers[self.side].notified().await,
                Found::NothingBefore(at) => {
                    // A new frame ends the wait too, because it may have a shorter delay and arrive earlier.
                    let changed = self.link.readers[self.side].notified();
                    let _due_or_changed = tokio::time::timeout_at(at, changed).await;
                }
            }
        }
    }

    /// Moves frames that have arrived into the batch, and does not wait for any. Fails if the connection is broken.
    fn try_recv(&self, batch: &mut FrameBatch) -> Result<Found, ErrorKind> {
        let state = &mut *self.link.state.lock();
        if state.broken[self.side] {
            return Err(ErrorKind::Broken);
        }

        let pipe = &mut state.pipes[1 - self.side];
        let most = state.rng.usize(1..=MAX_FRAMES_PER_RECV);
        let found = pipe.pull(Instant::now(), most, batch);
        match found {
            Found::Nothing if state.peer_gone(self.side) => return Err(ErrorKind::Broken),
            Found::End => state.has_read_all[self.side] = true,
            _ => {}
        }
        Ok(found)
    }

    /// Ends this direction after everything that was sent.
    pub(super) fn close(&self) -> Result<(), ErrorKind> {
        let mut state = self.link.state.lock();
        if state.broken[self.side] || state.peer_gone(self.side) {
            return Err(ErrorKind::Broken);
        }

        state.pipes[self.side].closed = true;
        drop(state);
        self.link.readers[1 - self.side].notify_one();
        Ok(())
    }
}

impl Drop for End {
    fn drop(&mut self) {
        let mut state = self.link.state.lock();
        state.gone[self.side] = true;

        // Like a socket that is dropped with unread data, the end resets the connection, and its frames in flight are
        // lost. So `close` alone does not ensure delivery. During a partition, the reset does not reach the peer.
        let has_read_all = state.has_read_all[self.side];
        let pipe = &mut state.pipes[self.side];
        let is_graceful = pipe.closed && has_read_all;
        if !is_graceful && !pipe.is_blocked {
            pipe.discard_in_flight();
            pipe.closed = false;
        }
        drop(state);
        self.link.wake();
    }
}
