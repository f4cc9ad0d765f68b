//! Converts UTF-16 and UTF-32 to UTF-8, as their byte order mark says.
//!
//! `encoding_rs_io` does not fit: it lacks UTF-32, replaces invalid characters silently, and waits for three bytes before it
//! passes on a first line of two.

use std::{
    collections::VecDeque,
    io::{self, Cursor, Read},
};

use super::Format;

/// How many bytes are converted at once.
const CHUNK_SIZE: usize = 64 << 10;
/// The most bytes that a character has, and so a byte order mark.
const MAX_CHAR_LEN: usize = 4;

/// The mark of UTF-32LE begins with that of UTF-16LE, so it comes first.
const WIDE_ENCODINGS: [WideEncoding; 4] = [
    WideEncoding {
        name: "UTF-32LE",
        mark: b"\xff\xfe\0\0",
        decode: |bytes| decode_utf32(bytes, u32::from_le_bytes),
    },
    WideEncoding {
        name: "UTF-32BE",
        mark: b"\0\0\xfe\xff",
        decode: |bytes| decode_utf32(bytes, u32::from_be_bytes),
    },
    WideEncoding {
        name: "UTF-16LE",
        mark: b"\xff\xfe",
        decode: |bytes| decode_utf16(bytes, u16::from_le_bytes),
    },
    WideEncoding {
        name: "UTF-16BE",
        mark: b"\xfe\xff",
        decode: |bytes| decode_utf16(bytes, u16::from_be_bytes),
    },
];

/// An encoding of Unicode whose code units have several bytes.
#[derive(Clone, Copy)]
pub(super) struct WideEncoding {
    pub(super) name: &'static str,
    mark: &'static [u8],
    /// Returns the text before the first invalid or incomplete character, and how many of the bytes it has taken.
    decode: fn(&[u8]) -> (String, usize),
}

impl WideEncoding {
    /// The encoding whose byte order mark begins this text.
    pub(super) fn of(text: &[u8]) -> Option<Self> {
        WIDE_ENCODINGS.into_iter().find(|encoding| text.starts_with(encoding.mark))
    }
}

/// Returns a reader that converts `from` to UTF-8 if it has the mark of UTF-16 or UTF-32. The mark is converted too.
///
/// `end` is the byte that ends a message, if there is one.
pub(super) fn to_utf8<'a>(
    mut from: impl Read + 'a,
    format: Format,
    end: Option<u8>,
) -> io::Result<Box<dyn Read + 'a>> {
    let mut head = Vec::new();
    let mut has_ended = false;
    while !has_ended && !shows_encoding(&head, end) {
        has_ended = read_more(&mut from, &mut head)? == 0;
    }

    // Where NUL bytes separate the messages, they say nothing about the encoding.
    let encoding = WideEncoding::of(&head);
    if encoding.is_none() && end != Some(0) && lacks_mark(&head, format) {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "it has NUL bytes, like UTF-16 or UTF-32 without a byte order mark: convert it first, as with `iconv -f UTF-16LE \
             -t UTF-8`",
        ));
    }

    // A terminal reports its end only once, and another read would wait for more input.
    let rest = from.take(if has_ended { 0 } else { u64::MAX });
    let from = Cursor::new(head).chain(rest);
    Ok(match encoding {
        Some(encoding) => {
            Box::new(Transcoder { from, encoding, wide: Vec::new(), utf8: VecDeque::new() })
        }
        None => Box::new(from),
    })
}

/// Whether enough of a text has arrived to tell its encoding. A short first message must not wait for the next one.
fn shows_encoding(head: &[u8], end: Option<u8>) -> bool {
    if head.len() >= MAX_CHAR_LEN {
        return true;
    }

    let may_be_mark = WIDE_ENCODINGS.iter().any(|encoding| encoding.mark.starts_with(head));
    let has_message = head.len() > 1 && end.is_some_and(|end| head.contains(&end));
    has_message && !may_be_mark
}

/// Whether a text without a byte order mark is wide all the same, so that it would be garbled as UTF-8.
pub(super) fn lacks_mark(head: &[u8], format: Format) -> bool {
    // At least half of the bytes of a wide ASCII character are NUL.
    let start = &head[..head.len().min(MAX_CHAR_LEN)];
    let nuls = start.iter().filter(|byte| **byte == 0).count();
    if start.len() > 1 && nuls * 2 >= start.len() {
        return true;
    }

    // JSON begins with ASCII. A text in another script may have none but its newlines.
    format == Format::Text && head.array_windows().any(|pair| matches!(pair, b"\n\0" | b"\0\n"))
}

/// Reads a wide encoding as UTF-8. An invalid character is an error, which comes after all characters before it.
struct Transcoder<R> {
    from: R,
    encoding: WideEncoding,
    /// Bytes that are not converted yet.
    wide: Vec<u8>,
    /// Converted bytes that are not read yet.
    utf8: VecDeque<u8>,
}

impl<R> Transcoder<R> {
    fn invalid(&self, why: &str) -> io::Error {
        let text = format!("it begins as {}, but {why}", self.encoding.name);
        io::Error::new(io::ErrorKind::InvalidData, text)
    }
}

impl<R: Read> Read for Transcoder<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.utf8.is_empty() {
            // These bytes are left although they would do for any character.
            if self.wide.len() >= MAX_CHAR_LEN {
                return Err(self.invalid("has an invalid character"));
            }

            let has_ended = read_more(&mut self.from, &mut self.wide)? == 0;
            if has_ended && self.wide.is_empty() {
                return Ok(0);
            }
            if has_ended {
                return Err(self.invalid("ends within a character"));
            }

            let (text, len) = (self.encoding.decode)(&self.wide);
            self.wide.drain(..len);
            self.utf8 = text.into_bytes().into();
        }

        self.utf8.read(buffer)
    }
}

fn decode_utf16(bytes: &[u8], to_unit: fn([u8; 2]) -> u16) -> (String, usize) {
    let (units, _incomplete) = bytes.as_chunks();
    let chars = char::decode_utf16(units.iter().copied().map(to_unit));
    let text: String = chars.map_while(Result::ok).collect();
    let len = text.encode_utf16().count() * 2;
    (text, len)
}

fn decode_utf32(bytes: &[u8], to_unit: fn([u8; 4]) -> u32) -> (String, usize) {
    let (units, _incomplete) = bytes.as_chunks();
    let text: String = units.iter().copied().map(to_unit).map_while(char::from_u32).collect();
    let len = text.chars().count() * 4;
    (text, len)
}

/// Appends the bytes of one read, and returns their number.
fn read_more(from: &mut impl Read, to: &mut Vec<u8>) -> io::Result<usize> {
    let mut chunk = vec![0; CHUNK_SIZE];
    let len = super::read_once(from, &mut chunk)?;
    to.extend_from_slice(&chunk[..len]);
    Ok(len)
}
