//! The receiving side of a lane: sequence checks and reassembly.
//!
//! A lane outlives its connections. It is *attached* to one at a time, and ignores the frames of all others.
//!
//! Frames and messages are numbered separately (`frame_no` and `seq`): a frame has several small messages, or one
//! *chunk* of a large one. A message is *skipped* if the receiver could not decode it. Each acknowledgement lists the
//! skipped messages, until the sending node *confirms* that it knows them to be settled.

use bytes::Bytes;

use super::{LaneFault, Volume};
use crate::{
    id::ConnectionNumber,
    wire::{CHUNK, Chunk, DataHeader, Flags, Records, Skipped, WireError, check_headers},
};

/// The receiving side of a lane. It checks that each message arrives exactly once and in order, and reassembles large
/// messages from their chunks.
#[derive(Debug, Default)]
#[cfg_attr(test, derive(Clone, Hash))]
pub(crate) struct Inbound {
    /// The connection that the lane is attached to.
    connection: ConnectionNumber,
    /// The newest connection that the lane was ever attached to.
    newest: ConnectionNumber,
    /// The number of the first frame that has not arrived.
    next_frame: u64,
    /// The number of the first message that has not arrived.
    next_seq: u64,
    /// Messages below this number are settled. At a worker that reports its jobs by number, they have only arrived, and
    /// their outcomes follow in `Reports`.
    settled: u64,
    /// The undecodable messages, kept until the sending node acknowledges them.
    skipped: Skipped,
    partial: Option<PartialMessage>,
    /// Nothing more will arrive.
    finished: bool,
}

/// A large message whose last chunk has not arrived.
#[derive(Debug)]
#[cfg_attr(test, derive(Clone, Hash))]
struct PartialMessage {
    /// The number of the frame with its first chunk, from which the lane resumes if the connection breaks.
    first_frame: u64,
    pieces: Vec<Bytes>,
    /// The bytes that have arrived.
    len: u64,
    /// The bytes of the whole message.
    total: u64,
    flags: Flags,
}

/// Messages that have arrived together.
#[derive(Debug)]
pub(crate) struct Arrival {
    pub(crate) count: u32,
    pub(crate) body: ArrivalBody,
}

/// The content of an [`Arrival`]: some small messages, or a large one in pieces.
#[derive(Debug)]
pub(crate) enum ArrivalBody {
    Records(Records),
    Large { flags: Flags, pieces: Vec<Bytes> },
}

/// What [`Inbound::on_chunk`] has done with a chunk.
#[derive(Debug)]
pub(crate) enum ChunkOutcome {
    /// The frame is from another connection.
    Ignored,
    /// More chunks must follow.
    Stored,
    /// This was the last chunk of the message.
    Completed(Arrival),
}

impl Inbound {
    /// Starts or resumes the lane on `connection`. The sending node knows that all messages below `settled` are
    /// settled. Returns `false` and changes nothing if the connection is not newer than the last one; its `Attach` then
    /// needs no response.
    pub(crate) fn attach(&mut self, connection: ConnectionNumber, settled: u64) -> bool {
        if connection <= self.newest {
            return false;
        }

        self.detach();
        self.connection = connection;
        self.newest = connection;
        // A sending node that has finished repeats its `Fin` on each connection.
        self.finished = false;
        self.confirm(settled);
        true
    }

    /// Detaches the lane from its lost connection. Frames that still arrive from that connection are dropped.
    ///
    /// The chunks of an incomplete large message are discarded, and the sending node retransmits them. Keeping them
    /// would let disconnected lanes hold buffer capacity that no other lane can use, and two such lanes could deadlock.
    pub(crate) fn detach(&mut self) {
        self.connection = ConnectionNumber::NONE;
        if let Some(partial) = self.partial.take() {
            self.next_frame = partial.first_frame;
        }
    }

    /// Returns the connection that the lane is attached to.
    pub(crate) fn connection(&self) -> ConnectionNumber {
        self.connection
    }

    /// Returns the newest connection that the lane was ever attached to.
    pub(crate) fn newest(&self) -> ConnectionNumber {
        self.newest
    }

    /// Whether the lane is attached to `connection`. If not, its frames from that connection are ignored.
    pub(crate) fn is_attached(&self, connection: ConnectionNumber) -> bool {
        connection != ConnectionNumber::NONE && connection == self.connection
    }

    /// The number of the first frame that has not arrived.
    pub(crate) fn next_frame(&self) -> u64 {
        self.next_frame
    }

    /// All messages below this number are settled.
    pub(crate) fn settled(&self) -> u64 {
        self.settled
    }

    /// How many messages have arrived since the lane began. The next one has this number.
    pub(crate) fn received(&self) -> u64 {
        self.next_seq
    }

    /// Returns the undecodable messages that the sending node has not acknowledged yet.
    pub(crate) fn skipped(&self) -> Skipped {
        self.skipped.clone()
    }

    /// Returns an error if more than `expected` messages have arrived since the oldest one in
    /// [`skipped`](Self::skipped). A correct sending node acknowledges that list earlier, so this check bounds its
    /// size.
    pub(crate) fn check_unconfirmed(&self, expected: u64) -> Result<(), LaneFault> {
        let found = self.skipped.first().map_or(0, |first| self.next_seq - first);
        if found > expected {
            return Err(LaneFault::Unconfirmed { expected, found });
        }
        Ok(())
    }

    /// Whether no more messages will arrive in this lane. `false` again in a new connection, until the sending node
    /// repeats its `Fin`.
    pub(crate) fn is_finished(&self) -> bool {
        self.finished
    }

    /// Whether all messages that have arrived are settled.
    pub(crate) fn is_drained(&self) -> bool {
        self.settled == self.next_seq
    }

    /// Handles `Fin` from `connection`: no more messages will arrive in this lane. Discards an incomplete large
    /// message. Does nothing if the lane is not in that connection.
    pub(crate) fn on_fin(&mut self, connection: ConnectionNumber) {
        if connection == self.connection {
            self.finished = true;
            self.partial = None;
        }
    }

    /// Ends the lane, which was given up, without a `Fin`. It accepts nothing more until it is
    /// [attached](Self::attach) again.
    pub(crate) fn abandon(&mut self) {
        self.detach();
        self.finished = true;
    }

    /// Accepts a frame of small messages. Returns them with their size in bytes, or `None` if the frame is from another
    /// connection.
    ///
    /// `admit` checks that there is credit for the messages. It is called last, and the lane changes only if it
    /// succeeds. Every message that the lane counts is therefore delivered, so the lane can always end.
    pub(crate) fn on_data(
        &mut self,
        connection: ConnectionNumber,
        header: &DataHeader,
        records: Records,
        admit: impl FnOnce(Volume) -> Result<(), LaneFault>,
    ) -> Result<Option<(Arrival, u64)>, LaneFault> {
        if connection != self.connection {
            return Ok(None);
        }
        if self.partial.is_some() {
            return Err(LaneFault::Part("other messages in the midst of it"));
        }

        let bytes = records.check(header.count)?;
        self.check_order(header)?;
        admit(Volume::new(u64::from(header.count), bytes))?;

        self.advance(header);
        let body = ArrivalBody::Records(records);
        Ok(Some((Arrival { count: header.count, body }, bytes)))
    }

    /// Accepts a chunk of a large message, which may have at most `max` bytes as a whole. `admit` checks that there is
    /// credit for the chunk, and the lane changes only if that succeeds.
    pub(crate) fn on_chunk(
        &mut self,
        connection: ConnectionNumber,
        header: &DataHeader,
        chunk: Chunk,
        max: u64,
        admit: impl FnOnce(Volume) -> Result<(), LaneFault>,
    ) -> Result<ChunkOutcome, LaneFault> {
        if connection != self.connection {
            return Ok(ChunkOutcome::Ignored);
        }

        self.check_chunk(header, &chunk, max)?;
        self.check_order(header)?;
        // A block of headers is smaller than a chunk, so the first chunk has all of it.
        if chunk.first && chunk.flags.has(Flags::HEADERS) {
            check_headers(&chunk.body)?;
        }
        admit(Volume::new(u64::from(header.count), chunk.body.len() as u64))?;

        self.advance(header);
        let mut message = self.partial.take().unwrap_or(PartialMessage {
            first_frame: header.frame_no,
            pieces: Vec::new(),
            len: 0,
            total: chunk.total,
            flags: chunk.flags,
        });
        message.len += chunk.body.len() as u64;
        message.pieces.push(chunk.body);

        if !chunk.last {
            self.partial = Some(message);
            return Ok(ChunkOutcome::Stored);
        }
        let body = ArrivalBody::Large { flags: message.flags, pieces: message.pieces };
        Ok(ChunkOutcome::Completed(Arrival { count: 1, body }))
    }

    /// Returns an error if this is not the next chunk of a large message, or if that message has more than `max` bytes.
    fn check_chunk(&self, header: &DataHeader, chunk: &Chunk, max: u64) -> Result<(), LaneFault> {
        if chunk.total > max {
            return Err(WireError::TooLarge { expected: max, found: chunk.total }.into());
        }

        let arrived = match &self.partial {
            Some(partial) if chunk.first || partial.total != chunk.total => {
                return Err(LaneFault::Part("another one has begun"));
            }
            Some(partial) => partial.len,
            None if chunk.first => 0,
            None => return Err(LaneFault::Part("its beginning is not here")),
        };

        // A message counts in the frame in which it ends.
        if header.count != u32::from(chunk.last) {
            return Err(LaneFault::Part("the count of messages"));
        }

        // Every chunk but the last must be full. Otherwise a message could arrive in an unbounded number of tiny
        // chunks.
        let len = chunk.body.len() as u64;
        let expected_len = (chunk.total - arrived).min(CHUNK as u64);
        let completes_message = arrived + len == chunk.total;
        if len != expected_len || chunk.last != completes_message {
            return Err(LaneFault::Part("its length"));
        }
        Ok(())
    }

    /// Returns an error if this is not the next frame, or if the lane has ended.
    fn check_order(&self, header: &DataHeader) -> Result<(), LaneFault> {
        if self.finished {
            return Err(LaneFault::Finished);
        }
        if header.frame_no != self.next_frame {
            return Err(LaneFault::Frame { expected: self.next_frame, found: header.frame_no });
        }
        if header.first_seq != self.next_seq {
            return Err(LaneFault::Sequence { expected: self.next_seq, found: header.first_seq });
        }
        Ok(())
    }

    /// Counts an accepted frame and its messages, and forgets the undecodable messages that the header acknowledges.
    fn advance(&mut self, header: &DataHeader) {
        self.confirm(header.settled);
        self.next_frame += 1;
        self.next_seq += u64::from(header.count);
    }

    /// Forgets the skipped messages below `settled`, which the sending node has acknowledged.
    fn confirm(&mut self, settled: u64) {
        self.skipped.forget_below(settled);
    }

    /// Settles the next `count` messages, whether the application has taken them or they were skipped.
    pub(crate) fn take(&mut self, count: u64) {
        self.settled += count;
        debug_assert!(self.settled <= self.next_seq);
    }

    /// Settles the next message, which could not be decoded.
    #[cfg(test)]
    pub(crate) fn skip(&mut self) {
        self.record_skipped();
        self.take(1);
    }

    /// Records that the next message to be settled could not be decoded. Does not settle it: the caller does that
    /// afterwards.
    pub(crate) fn record_skipped(&mut self) {
        self.skipped.push(self.settled);
    }

    /// Counts messages of a sender in this process.
    pub(crate) fn receive_local(&mut self, count: u64) {
        self.next_seq += count;
    }

    /// Whether the lane is in a connection.
    pub(crate) fn has_connection(&self) -> bool {
        self.connection != ConnectionNumber::NONE
    }
}

#[cfg(test)]
#[path = "inbound_tests.rs"]
mod tests;
