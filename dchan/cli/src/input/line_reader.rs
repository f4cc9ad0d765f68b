//! Reads the lines of stdin, and sends the messages that are made of them in chunks.

use std::{
    io::{self, Read},
    mem,
};

use bytes::BytesMut;

use super::{Message, read_once};
use crate::lines::{Line, LineSplitter};

/// How many bytes are read at once, at most.
const BUFFER_SIZE: usize = 1 << 20;
/// A buffer with fewer bytes left than this is replaced by a new one.
const MIN_BUFFER: usize = 64 << 10;

/// Hands out numbered lines, and collects messages. These are sent before each read, because a read may block for long.
pub(super) struct LineReader<'a> {
    from: Box<dyn Read + 'a>,
    buffer: BytesMut,
    /// `None` once the input has ended.
    splitter: Option<LineSplitter>,
    /// The lines that are not handed out yet. The next one is the last.
    lines: Vec<Line>,
    /// The number of the line that was handed out last, from 1.
    number: u64,
    unsent: Vec<Message>,
    /// Takes a chunk of messages, and returns whether it wants more.
    to: &'a mut dyn FnMut(Vec<Message>) -> bool,
}

impl<'a> LineReader<'a> {
    pub(super) fn new(
        from: Box<dyn Read + 'a>,
        splitter: LineSplitter,
        to: &'a mut dyn FnMut(Vec<Message>) -> bool,
    ) -> Self {
        Self {
            from,
            buffer: BytesMut::new(),
            splitter: Some(splitter),
            lines: Vec::new(),
            number: 0,
            unsent: Vec::new(),
            to,
        }
    }

    /// Returns the next line with its number, or `None` at the end of the input.
    pub(super) fn next(&mut self) -> io::Result<Option<(u64, Line)>> {
        while self.lines.is_empty() && self.splitter.is_some() {
            self.flush()?;
            self.read_chunk()?;
        }

        let Some(line) = self.lines.pop() else {
            return Ok(None);
        };
        self.number += 1;
        Ok(Some((self.number, line)))
    }

    /// Adds a message to the next chunk.
    pub(super) fn send(&mut self, message: Message) {
        self.unsent.push(message);
    }

    /// Sends the collected messages. Fails if no more are wanted.
    pub(super) fn flush(&mut self) -> io::Result<()> {
        if self.unsent.is_empty() {
            return Ok(());
        }

        let wants_more = (self.to)(mem::take(&mut self.unsent));
        if !wants_more {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        Ok(())
    }

    fn read_chunk(&mut self) -> io::Result<()> {
        // Lines are slices of the buffer and not copies, so each read uses up a part of it.
        if self.buffer.len() < MIN_BUFFER {
            self.buffer = BytesMut::zeroed(BUFFER_SIZE);
        }
        let len = read_once(&mut self.from, &mut self.buffer)?;

        if len == 0 {
            // The last line may lack its end.
            self.lines.extend(self.splitter.take().and_then(LineSplitter::finish));
        } else if let Some(splitter) = &mut self.splitter {
            splitter.push(self.buffer.split_to(len).freeze(), &mut self.lines);
            self.lines.reverse();
        }

        self.unsent.reserve(self.lines.len());
        Ok(())
    }
}
