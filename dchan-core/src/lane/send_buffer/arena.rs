//! An arena allocator with a buffer pool, for the frames of one lane.
//!
//! Frames are cut off the front of the current buffer, and go on sharing its allocation. When the buffer is used up,
//! its unused end is *retired*: kept as a handle to that allocation. Once all frames in the allocation are dropped, the
//! handle can reclaim all of it, and the buffer is *free* for new frames.

use std::collections::VecDeque;

use bytes::BytesMut;

use crate::Frame;

/// The size of a lane's first buffer: small, so that ten thousand idle lanes cost little.
const FIRST_BUFFER_BYTES: usize = 1024;
/// The size of the second buffer, used once frames no longer fit into the first. The step is large, because each growth
/// copies the open frame and discards the smaller buffers.
const SECOND_BUFFER_BYTES: usize = 16 * 1024;
/// The maximum size of a buffer, which is that of the largest frame. Sizes double until they reach it.
pub(super) const MAX_BUFFER_BYTES: usize = Frame::MAX;
/// The maximum number of pooled buffers: enough buffers of the largest size to fill a receiver's default capacity.
/// Memory that is returned to the operating system would have to be mapped again, page by page.
const MAX_POOLED_BUFFERS: usize = 64;
/// After a small message, the writable area grows by the current size of the frame, up to this many bytes, so that it
/// need not grow for every message. The limit is small, because an idle lane must not touch memory that it does not
/// use.
const MAX_EXTEND_BYTES: usize = 256;

/// The current buffer, from which frames are split off in sequence, and a pool of earlier buffers for reuse.
#[derive(Debug, Default)]
#[cfg_attr(test, derive(Clone))]
#[repr(C)]
pub(super) struct Arena {
    // The fields used for every message come first, so that they share cache lines: see `OutLane`.
    /// The open frame, followed by free space for more messages and frames.
    buf: BytesMut,
    /// The capacity of `buf` before the first frame was cut off.
    buf_size: usize,
    /// The size of new buffers. 0 before the first one.
    new_buffer_size: usize,
    /// The unused ends of earlier buffers, whose frames are not all settled. Oldest first.
    retired: VecDeque<BytesMut>,
    /// Buffers whose frames are all settled.
    free: Vec<BytesMut>,
    /// How many buffers were allocated.
    #[cfg(test)]
    pub(super) made: usize,
}

impl Arena {
    /// The bytes that can be written to. The open frame is at their beginning.
    #[inline]
    pub(super) fn writable(&mut self) -> &mut [u8] {
        &mut self.buf
    }

    /// The length of [`writable`](Self::writable), which includes the open frame.
    #[inline]
    pub(super) fn writable_len(&self) -> usize {
        self.buf.len()
    }

    /// Makes [`writable`](Self::writable) at least `needed` bytes long. Its first `keep` bytes stay as they are.
    #[cold]
    pub(super) fn extend_writable(&mut self, needed: usize, keep: usize) {
        self.ensure_capacity(needed, keep);
        self.extend_writable_to(needed + keep.min(MAX_EXTEND_BYTES));
    }

    /// Writes `bytes` behind the first `keep` bytes, when they do not fit into the writable area. `next` is the number
    /// of bytes behind them that will be needed soon.
    pub(super) fn put(&mut self, keep: usize, bytes: &[u8], next: usize) {
        let needed = keep + bytes.len();
        if bytes.len() < MAX_EXTEND_BYTES {
            self.extend_writable(needed, keep);
            self.buf[keep..needed].copy_from_slice(bytes);
        } else {
            self.ensure_capacity(needed, keep);
            // Extending the writable area normally zeroes it. That is skipped here, because the bytes are overwritten
            // at once.
            self.buf.truncate(keep);
            self.buf.extend_from_slice(bytes);
            self.extend_writable_to(needed + next);
        }
    }

    /// Makes the bytes before `end` writable, as far as the capacity of the buffer goes.
    fn extend_writable_to(&mut self, end: usize) {
        let len = end.min(self.buf.capacity());
        if self.buf.len() < len {
            self.buf.resize(len, 0);
        }
    }

    /// Cuts off the open frame, which ends at `end`.
    pub(super) fn take_front(&mut self, end: usize) -> BytesMut {
        let frame = self.buf.split_to(end);
        if self.buf.capacity() < end {
            // Another frame of that size would not fit, and would have to be copied into a new buffer.
            self.replace_buffer(BytesMut::new());
        }
        frame
    }

    /// Returns a separate buffer that can hold a frame of any size. The open frame stays where it is. The filled buffer
    /// must be passed to [`take_filled`](Self::take_filled).
    pub(super) fn largest_buffer(&mut self) -> BytesMut {
        while self.new_buffer_size < MAX_BUFFER_BYTES {
            self.enlarge();
        }
        self.new_buffer(MAX_BUFFER_BYTES)
    }

    /// Cuts off the frame in a [`largest_buffer`](Self::largest_buffer), and keeps the rest of the buffer.
    pub(super) fn take_filled(&mut self, mut buf: BytesMut) -> BytesMut {
        let frame = buf.split();
        self.retire(buf);
        frame
    }

    /// Frees the retired buffers whose frames are all settled, and are no longer held by a connection.
    pub(super) fn reclaim_buffers(&mut self) {
        while let Some(mut oldest) = self.retired.pop_front() {
            if !oldest.try_reclaim(self.new_buffer_size) {
                // Frames are usually settled in order, so the newer buffers are in use too.
                self.retired.push_front(oldest);
                return;
            }
            self.free.push(oldest);
        }
    }

    /// Whether the arena holds more memory than an idle lane needs.
    pub(super) fn is_large(&self) -> bool {
        self.new_buffer_size > FIRST_BUFFER_BYTES
            || !self.retired.is_empty()
            || !self.free.is_empty()
    }

    /// Frees all memory. There must be no open frame.
    pub(super) fn release_memory(&mut self) {
        *self = Self::default();
    }

    /// Ensures that the buffer can hold `needed` bytes in total, switching to a new buffer if necessary. The first
    /// `keep` bytes are preserved by copying; sending them as a separate frame would not be faster.
    fn ensure_capacity(&mut self, needed: usize, keep: usize) {
        if self.buf.capacity() >= needed {
            return;
        }
        self.buf.truncate(keep);

        self.new_buffer_size = self.new_buffer_size.max(FIRST_BUFFER_BYTES);
        // A frame that began near the end of a buffer does not show that buffers are too small, nor does a frame of one
        // message.
        if keep > self.new_buffer_size / 2 && needed > self.new_buffer_size {
            self.enlarge();
        }

        // If all earlier frames of the current buffer are dropped, the open frame can move to its start.
        let size = self.new_buffer_size.max(needed);
        if self.buf.try_reclaim(size - keep) {
            return;
        }

        let mut next = self.new_buffer(size);
        next.extend_from_slice(&self.buf);
        self.replace_buffer(next);
    }

    /// Makes `next` the current buffer, and retires the old one.
    fn replace_buffer(&mut self, next: BytesMut) {
        let old_size = std::mem::replace(&mut self.buf_size, next.capacity());
        let old_end = std::mem::replace(&mut self.buf, next);

        // A buffer that frames have outgrown is not worth reusing.
        if old_size >= self.new_buffer_size {
            self.retire(old_end);
        }
    }

    /// Reuses a free buffer of at least `size` bytes, or allocates one.
    fn new_buffer(&mut self, size: usize) -> BytesMut {
        if let Some(free) = self.free.pop_if(|buf| buf.capacity() >= size) {
            return free;
        }

        #[cfg(test)]
        {
            self.made += 1;
        }
        BytesMut::with_capacity(size)
    }

    /// Keeps the unused end of a buffer for the time when its frames are settled, unless [`MAX_POOLED_BUFFERS`] buffers
    /// are kept already.
    fn retire(&mut self, mut end: BytesMut) {
        end.clear();
        if self.retired.len() + self.free.len() < MAX_POOLED_BUFFERS {
            self.retired.push_back(end);
        }
    }

    /// At least doubles the size of new buffers, as frames have outgrown it, and discards the smaller ones.
    #[cold]
    fn enlarge(&mut self) {
        self.new_buffer_size =
            (self.new_buffer_size * 2).clamp(SECOND_BUFFER_BYTES, MAX_BUFFER_BYTES);
        self.retired.clear();
        self.free.clear();
    }
}

#[cfg(test)]
impl Arena {
    /// How many buffers are kept besides the current one.
    pub(super) fn kept(&self) -> usize {
        self.retired.len() + self.free.len()
    }

    /// The size of the current buffer in bytes, used or not.
    pub(super) fn capacity(&self) -> usize {
        self.buf.capacity()
    }

    /// The first `end` bytes of the current buffer.
    pub(super) fn open(&self, end: usize) -> &[u8] {
        &self.buf[..end]
    }
}
