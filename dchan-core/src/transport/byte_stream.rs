//! Length-prefixed framing, which makes a [`Connection`] of any ordered stream of bytes.
//!
//! The codecs of tokio-util would copy each payload into their buffer. Here, large ones are written from where they are.

use std::{collections::VecDeque, fmt, io, io::IoSlice};

use async_trait::async_trait;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::{
    Connection, ErrorKind, Frame, FrameBatch, FrameSink, FrameStream, Received, TransportError,
};
use crate::{Addr, LaneId};

/// The length of the payload, the lane and the flag `last`.
const HEADER_BYTES: usize = 4 + 8 + 1;
/// How many bytes are read, or taken from a batch, at a time. The largest frame fits.
const CHUNK_BYTES: usize = 256 * 1024;
/// Payloads of at least this size are not copied.
const ZERO_COPY_MIN_BYTES: usize = 8 * 1024;
/// The most pieces in one vectored write.
const MAX_PIECES: usize = 64;

impl Connection {
    /// Creates a connection from the two halves of an ordered, reliable stream of bytes, such as a socket. It keeps all
    /// rules of the contract for sending, receiving and closing.
    ///
    /// `shutdown` of `write` must end only that direction, and dropping both halves must end the stream.
    /// [`tokio::io::split`] gives the halves of a stream that has no `into_split`.
    ///
    /// A frame is written as the length of its payload (4 bytes), its lane (8 bytes), both big-endian, a byte that is 1
    /// for the last frame of a lane and else 0, and the payload. All lanes share the stream. Each direction buffers less
    /// than 1 MiB, whatever length the peer announces.
    pub fn from_byte_stream(
        read: impl AsyncRead + Unpin + Send + 'static,
        write: impl AsyncWrite + Unpin + Send + 'static,
        peer: Addr,
    ) -> Self {
        let sink = Sink {
            write: Box::new(write),
            unwritten: Unwritten::default(),
            is_flushed: true,
            peer: peer.clone(),
        };
        let stream = Stream { read: Box::new(read), buffer: BytesMut::new(), peer: peer.clone() };
        Self::new(sink, stream, peer)
    }
}

struct Sink {
    write: Box<dyn AsyncWrite + Unpin + Send>,
    /// What a cancelled `send` leaves here is written by the next call.
    unwritten: Unwritten,
    is_flushed: bool,
    peer: Addr,
}

#[async_trait]
impl FrameSink for Sink {
    async fn send(&mut self, batch: &mut FrameBatch) -> Result<(), TransportError> {
        if batch.iter().any(|frame| frame.payload.len() > Frame::MAX) {
            return Err(TransportError::new(ErrorKind::Protocol, "send to", &self.peer));
        }
        self.flush("send to").await?;

        while self.unwritten.len < CHUNK_BYTES
            && let Some(frame) = batch.pop()
        {
            self.unwritten.push(frame);
            self.is_flushed = false;
        }
        self.flush("send to").await
    }

    fn is_flushed(&self) -> bool {
        self.is_flushed
    }

    async fn close(mut self: Box<Self>) -> Result<(), TransportError> {
        self.flush("close to").await?;
        let closed = self.write.shutdown().await;
        closed.map_err(|error| TransportError::io("close to", &self.peer, error))
    }
}

impl Sink {
    /// Writes all frames that were taken. The stream is flushed too, because one with TLS has a buffer of its own.
    async fn flush(&mut self, operation: &'static str) -> Result<(), TransportError> {
        if self.is_flushed {
            return Ok(());
        }

        let failed = |error| TransportError::io(operation, &self.peer, error);
        self.unwritten.write_to(&mut self.write).await.map_err(failed)?;
        self.write.flush().await.map_err(failed)?;
        self.is_flushed = true;
        Ok(())
    }
}

/// Encoded frames that wait to be written.
#[derive(Default)]
struct Unwritten {
    pieces: VecDeque<Bytes>,
    /// Gathers the headers and small payloads that follow `pieces`.
    tail: BytesMut,
    len: usize,
}

impl Unwritten {
    /// Appends a frame of at most [`Frame::MAX`] bytes.
    fn push(&mut self, frame: Frame) {
        self.len += HEADER_BYTES + frame.payload.len();
        self.tail.put_u32(frame.payload.len() as u32);
        self.tail.put_u64(frame.lane.0);
        self.tail.put_u8(frame.last.into());

        if frame.payload.len() < ZERO_COPY_MIN_BYTES {
            self.tail.extend_from_slice(&frame.payload);
        } else {
            self.pieces.push_back(self.tail.split().freeze());
            self.pieces.push_back(frame.payload);
        }
    }

    /// Writes everything. If the future is dropped, the next call goes on where this one has stopped.
    async fn write_to(&mut self, write: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
        if !self.tail.is_empty() {
            self.pieces.push_back(self.tail.split().freeze());
        }

        while self.len > 0 {
            let pieces = self.pieces.iter().take(MAX_PIECES);
            let slices: Vec<_> = pieces.map(|piece| IoSlice::new(piece)).collect();
            match write.write_vectored(&slices).await? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                written => self.advance(written),
            }
        }
        Ok(())
    }

    /// Removes the first `written` bytes.
    fn advance(&mut self, mut written: usize) {
        self.len -= written;
        while let Some(piece) = self.pieces.pop_front_if(|piece| piece.len() <= written) {
            written -= piece.len();
        }
        if let Some(piece) = self.pieces.front_mut() {
            piece.advance(written);
        }
    }
}

struct Stream {
    read: Box<dyn AsyncRead + Unpin + Send>,
    buffer: BytesMut,
    peer: Addr,
}

#[async_trait]
impl FrameStream for Stream {
    async fn recv(&mut self, batch: &mut FrameBatch) -> Result<Received, TransportError> {
        let before = batch.len();
        loop {
            while let Some(frame) = self.next_frame()? {
                batch.push(frame);
            }
            if batch.len() > before {
                return Ok(Received::Frames);
            }

            // The buffer grows with the bytes that arrive, and not with a length that the peer announces.
            if self.buffer.capacity() - self.buffer.len() < CHUNK_BYTES / 4 {
                self.buffer.reserve(CHUNK_BYTES);
            }
            let read = self.read.read_buf(&mut self.buffer).await;
            match read.map_err(|error| TransportError::io("receive from", &self.peer, error))? {
                0 if self.buffer.is_empty() => return Ok(Received::End),
                // The stream has ended within a frame.
                0 => return Err(self.error(ErrorKind::Broken)),
                _ => {}
            }
        }
    }
}

impl Stream {
    /// Removes the first frame from the buffer, if it is complete.
    fn next_frame(&mut self) -> Result<Option<Frame>, TransportError> {
        let Some((mut header, rest)) = self.buffer.split_at_checked(HEADER_BYTES) else {
            return Ok(None);
        };
        let len = header.get_u32() as usize;
        let lane = LaneId(header.get_u64());
        let last = header.get_u8();

        if len > Frame::MAX || last > 1 {
            return Err(self.error(ErrorKind::Protocol));
        }
        if rest.len() < len {
            return Ok(None);
        }

        self.buffer.advance(HEADER_BYTES);
        let payload = self.buffer.split_to(len).freeze();
        Ok(Some(Frame { lane, payload, last: last == 1 }))
    }

    fn error(&self, kind: ErrorKind) -> TransportError {
        TransportError::new(kind, "receive from", &self.peer)
    }
}

impl fmt::Debug for Sink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sink").field("peer", &self.peer).finish_non_exhaustive()
    }
}

impl fmt::Debug for Stream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Stream").field("peer", &self.peer).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use dchan_test_support::soon;
    use tokio::io::{BufWriter, duplex};

    use super::*;

    /// The conformance suite runs over sockets, which have no buffer that needs a flush.
    #[tokio::test(start_paused = true)]
    async fn frames_pass_a_buffered_stream_that_takes_a_few_bytes_at_a_time() {
        let peer: Addr = "peer:1".parse().unwrap();
        let (near, far) = duplex(7);
        let mut from =
            Connection::from_byte_stream(tokio::io::empty(), BufWriter::new(near), peer.clone());
        let mut to = Connection::from_byte_stream(far, tokio::io::sink(), peer);

        let mut sent = FrameBatch::new();
        for len in [0, ZERO_COPY_MIN_BYTES, 3] {
            sent.push(Frame { lane: LaneId(16), payload: vec![9; len].into(), last: len == 3 });
        }
        let expected: Vec<_> = sent.iter().cloned().collect();

        let mut received = FrameBatch::new();
        let receiving = async {
            while received.len() < expected.len() {
                assert_eq!(to.stream.recv(&mut received).await.unwrap(), Received::Frames);
            }
        };
        let both = async { tokio::join!(from.sink.send(&mut sent), receiving) };
        soon("the frames", both).await.0.unwrap();

        assert!(from.sink.is_flushed());
        assert!(received.iter().eq(&expected));
    }

    #[tokio::test]
    async fn a_stream_ends_gracefully_only_between_frames() {
        let bytes = encoded(&[3, 0]).await;
        let first_end = HEADER_BYTES + 3;

        for len in 0..=bytes.len() {
            let (frames, end) = read_to_end(&bytes[..len]).await;
            assert_eq!(frames, usize::from(len >= first_end) + usize::from(len == bytes.len()));
            if [0, first_end, bytes.len()].contains(&len) {
                assert_eq!(end, Ok(()), "after {len} bytes");
            } else {
                assert_eq!(end, Err(ErrorKind::Broken), "after {len} bytes");
            }
        }
    }

    #[tokio::test]
    async fn a_header_is_refused_before_its_payload_is_read() {
        let largest = encoded(&[Frame::MAX]).await;
        assert_eq!(read_to_end(&largest).await, (1, Ok(())));

        // The first and the last byte of the length, and the flag.
        for (at, byte) in [(0, 0xff), (3, 1), (HEADER_BYTES - 1, 2)] {
            let mut header = largest[..HEADER_BYTES].to_vec();
            header[at] = byte;
            assert_eq!(read_to_end(&header).await, (0, Err(ErrorKind::Protocol)), "byte {at}");
        }
    }

    #[tokio::test]
    async fn the_buffer_stays_small_however_the_frames_lie_in_it() {
        let lens: Vec<_> = (0..200).map(|nth| nth * 50_021 % Frame::MAX).collect();
        assert_eq!(read_to_end(&encoded(&lens).await).await, (lens.len(), Ok(())));
    }

    /// `read_to_end` checks the size of the buffer. No frame in front of the damage may be lost.
    #[tokio::test]
    async fn a_damaged_byte_costs_no_earlier_frame_and_no_memory() {
        let bytes = encoded(&[5; 8]).await;
        for at in 0..bytes.len() {
            for byte in 0..=u8::MAX {
                let mut damaged = bytes.clone();
                damaged[at] = byte;

                let (frames, _) = read_to_end(&damaged).await;
                assert!(frames >= at / (HEADER_BYTES + 5), "{byte} at {at}");
            }
        }
    }

    /// Returns the bytes of frames whose payloads have these lengths.
    async fn encoded(lens: &[usize]) -> Vec<u8> {
        let mut unwritten = Unwritten::default();
        for &len in lens {
            unwritten.push(Frame::new(LaneId(16), vec![9; len].into()));
        }

        let mut bytes = Vec::new();
        unwritten.write_to(&mut bytes).await.unwrap();
        bytes
    }

    /// Returns how many frames these bytes have, and how their stream ends. Checks the size of the buffer meanwhile.
    async fn read_to_end(bytes: &[u8]) -> (usize, Result<(), ErrorKind>) {
        let read = Box::new(io::Cursor::new(bytes.to_vec()));
        let mut stream = Stream { read, buffer: BytesMut::new(), peer: "peer:1".parse().unwrap() };

        let mut frames = 0;
        loop {
            let mut batch = FrameBatch::new();
            let received = stream.recv(&mut batch).await;
            frames += batch.len();

            let consumed: usize = batch.iter().map(|frame| frame.payload.len()).sum();
            assert!(consumed + stream.buffer.capacity() < 1 << 20);
            match received {
                Ok(Received::Frames) => {}
                Ok(Received::End) => return (frames, Ok(())),
                Err(error) => return (frames, Err(error.kind)),
            }
        }
    }
}
