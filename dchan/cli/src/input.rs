//! Reads the messages of `send`, `push` and `call` from stdin or from files.
//!
//! A file is one message. Stdin is converted to UTF-8 if its [`Format`] asks for that, and split into lines, of which the
//! messages are made. A *line* ends with a newline or, under `--null`, with a NUL byte.

mod encoding;
mod json;
mod line_reader;
#[cfg(test)]
mod tests;
mod text;

use std::{
    fs::File,
    io::{self, IsTerminal, Read, Seek},
    path::{Path, PathBuf},
};

use anyhow::Context;
use bytes::Bytes;
use tokio::sync::mpsc;

use self::{encoding::to_utf8, json::JsonReader, line_reader::LineReader};
use crate::{
    lines::{Line, LineSplitter},
    pipe::Blocking,
};

/// How many chunks of messages from stdin may wait for the command to take them.
const MAX_CHUNKS: usize = 4;

/// Where messages come from.
#[derive(Clone, Debug)]
pub(crate) enum Source {
    /// Each part of stdin that ends with this byte is a message.
    Stdin { end: u8 },
    /// Each of these files is a message.
    Files(Vec<PathBuf>),
}

/// What the input consists of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    /// Arbitrary bytes, which stay as they are.
    Bytes,
    /// Lines of text, which become UTF-8 without byte order marks and carriage returns. Blank lines are skipped.
    Text,
    /// JSON values, which become UTF-8. A value may span several lines.
    Json,
}

impl Format {
    /// The format that the options `--json` and `--text` choose.
    pub(crate) fn new(json: bool, text: bool) -> Self {
        match (json, text) {
            (true, _) => Self::Json,
            (false, true) => Self::Text,
            (false, false) => Self::Bytes,
        }
    }
}

/// A message, and the number of the line in which it begins, or of its file: see [`Source::name`]. Despite its
/// name, the `Line` holds the whole message, even if that is a file or a JSON value of several lines.
pub(crate) type Message = (u64, Line);

/// Messages, in chunks.
pub(crate) type Input = mpsc::Receiver<anyhow::Result<Vec<Message>>>;

impl Source {
    /// These files or, if there are none, stdin. With `null`, messages on stdin end with a NUL byte instead of a newline.
    pub(crate) fn new(files: Vec<PathBuf>, null: bool) -> Self {
        if files.is_empty() {
            Self::Stdin { end: if null { 0 } else { b'\n' } }
        } else {
            Self::Files(files)
        }
    }

    /// Starts a thread that reads the messages, because reading blocks. A message is reported as soon as it passes
    /// `limit` bytes. Calls `count` with the number of messages in each chunk.
    pub(crate) fn read(
        self,
        format: Format,
        limit: u64,
        count: impl Fn(u64) + Send + 'static,
    ) -> io::Result<Input> {
        let capacity = match self {
            Self::Stdin { .. } => MAX_CHUNKS,
            // Each chunk holds a whole file in memory.
            Self::Files(_) => 1,
        };
        let (sender, input) = mpsc::channel(capacity);

        std::thread::Builder::new().name("input".into()).spawn(move || {
            let send = |messages: Vec<Message>| {
                count(messages.len() as u64);
                sender.blocking_send(Ok(messages)).is_ok()
            };
            let ended = match self {
                Self::Stdin { end } => {
                    let stdin = Blocking(io::stdin().lock());
                    read_lines(stdin, format, end, limit, send).context("cannot read stdin")
                }
                Self::Files(files) => read_files(&files, format, limit, send),
            };

            if let Err(error) = ended {
                // The command may have stopped reading.
                let _closed = sender.blocking_send(Err(error));
            }
        })?;

        Ok(input)
    }

    /// Whether messages are typed on a terminal.
    pub(crate) fn is_typed(&self) -> bool {
        let uses_stdin = match self {
            Self::Stdin { .. } => true,
            Self::Files(files) => files.iter().any(|path| is_stdio(path)),
        };
        uses_stdin && io::stdin().is_terminal()
    }

    /// How many bytes the messages have, with one more for the end of each. `None` if that shows only when they are read.
    pub(crate) fn size(&self) -> Option<u64> {
        match self {
            Self::Stdin { .. } => size_of_stdin().ok().flatten(),
            Self::Files(files) => files.iter().map(|path| Some(size_of_file(path)? + 1)).sum(),
        }
    }

    /// The name of a message for users: a line number or a file. Numbers begin at 1.
    pub(crate) fn name(&self, number: u64) -> String {
        match self {
            Self::Stdin { end: b'\n' } => format!("line {number}"),
            Self::Stdin { .. } => format!("message {number}"),
            Self::Files(files) => {
                let file = usize::try_from(number - 1).ok().and_then(|at| files.get(at));
                file.map_or_else(String::new, |file| file.display().to_string())
            }
        }
    }
}

/// How many bytes of stdin are left to read, if it is a regular file.
fn size_of_stdin() -> io::Result<Option<u64>> {
    #[cfg(unix)]
    let stdin = std::os::fd::AsFd::as_fd(&io::stdin()).try_clone_to_owned();
    #[cfg(windows)]
    let stdin = std::os::windows::io::AsHandle::as_handle(&io::stdin()).try_clone_to_owned();
    let mut stdin = File::from(stdin?);

    let metadata = stdin.metadata()?;
    if !metadata.is_file() {
        return Ok(None);
    }

    let position = stdin.stream_position()?;
    Ok(Some(metadata.len().saturating_sub(position)))
}

/// The size of a regular file. `None` for any other path, and for the path that stands for stdin.
fn size_of_file(path: &Path) -> Option<u64> {
    let metadata = path.metadata().ok()?;
    if !metadata.is_file() || is_stdio(path) {
        return None;
    }

    Some(metadata.len())
}

/// Passes the messages in the lines of `from` to `send`, until there are no more. Fails if `send` returns `false`. Lines
/// end with the byte `end`. A message that passes `limit` bytes is reported at once, and its rest is skipped.
fn read_lines(
    from: impl Read,
    format: Format,
    end: u8,
    limit: u64,
    mut send: impl FnMut(Vec<Message>) -> bool,
) -> io::Result<()> {
    let from = if format == Format::Bytes {
        Box::new(from)
    } else {
        to_utf8(from, format, Some(end))?
    };
    let mut lines = LineReader::new(from, LineSplitter::new(end, limit), &mut send);

    let ended = match format {
        // Under `--null`, only the NUL bytes separate messages, whatever newlines these contain.
        _ if end != b'\n' => text::read_bytes(&mut lines, false),
        Format::Bytes => text::read_bytes(&mut lines, true),
        Format::Text => text::read_text(&mut lines),
        Format::Json => JsonReader::new(&mut lines, limit).read_all(),
    };

    // The messages before an error count.
    lines.flush()?;
    ended
}

/// Reads once, and again if a signal has interrupted that.
fn read_once(from: &mut impl Read, buffer: &mut [u8]) -> io::Result<usize> {
    loop {
        match from.read(buffer) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            result => return result,
        }
    }
}

/// Reads each file as one message, and passes it to `send`, until that returns `false`.
fn read_files(
    files: &[PathBuf],
    format: Format,
    limit: u64,
    mut send: impl FnMut(Vec<Message>) -> bool,
) -> anyhow::Result<()> {
    for (number, path) in (1..).zip(files) {
        let read = if is_stdio(path) {
            read_file(Blocking(io::stdin().lock()), format, limit)
        } else {
            File::open(path).and_then(|file| read_file(file, format, limit))
        };
        let message = read.with_context(|| format!("cannot read {}", path.display()))?;

        let wants_more = send(vec![(number, message)]);
        if !wants_more {
            return Ok(());
        }
    }

    Ok(())
}

/// As [`read_whole`], and converts JSON to UTF-8.
fn read_file(from: impl Read, format: Format, limit: u64) -> io::Result<Line> {
    if format == Format::Json {
        read_whole(to_utf8(from, format, None)?, limit)
    } else {
        read_whole(from, limit)
    }
}

/// Reads everything as one message. Stops reading once that is longer than `limit`.
fn read_whole(from: impl Read, limit: u64) -> io::Result<Line> {
    let mut bytes = Vec::new();
    // One byte beyond the limit tells that the message is too long.
    from.take(limit + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > limit {
        return Ok(Line::TooLong);
    }

    Ok(Line::Whole(Bytes::from(bytes)))
}

/// The most bytes that a message can have.
pub(crate) fn largest_message() -> u64 {
    let limit = dchan::Config::default().limits.message;

    // The node's limit is for an encoded message. That begins with its length, as a varint with seven bits in each byte.
    let length_bits = u64::BITS - limit.leading_zeros();
    let length_bytes = length_bits.div_ceil(7);
    limit - u64::from(length_bytes)
}

/// Says that a line is too long for a job.
pub(crate) fn describe_excess() -> String {
    let limit = dchan::Config::default().limits.message >> 20;
    format!("is too long: expected a job of less than {limit} MiB")
}

/// Whether a path stands for stdin or stdout.
pub(crate) fn is_stdio(path: &Path) -> bool {
    path == Path::new("-")
}
