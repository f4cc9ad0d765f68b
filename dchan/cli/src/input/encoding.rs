//! Detects UTF-16 and UTF-32, and converts them to UTF-8.

use std::{
    collections::VecDeque,
    fmt,
    io::{self, Cursor, Read},
    ops::Range,
};

pub(super) use dchan_report::internal::BOM;

/// How many bytes are converted at once.
const CHUNK_SIZE: usize = 64 << 10;
/// How many bytes at the start of a text tell its encoding.
const HEAD_LEN: usize = 4;

/// UTF-16 writes a character from U+10000 on as two code units: a high surrogate, and then a low one.
const HIGH_SURROGATES: Range<u32> = 0xd800..0xdc00;
const LOW_SURROGATES: Range<u32> = 0xdc00..0xe000;

/// An encoding of Unicode whose code units have several bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct WideEncoding {
    /// The bytes of a code unit: 2 or 4.
    width: usize,
    is_big_endian: bool,
}

impl WideEncoding {
    /// The encoding of a text that begins with `head`, by its byte order mark (BOM) or by the NUL bytes in its first
    /// characters, as in RFC 4627.
    pub(super) fn detect(head: &[u8]) -> Option<Self> {
        let (width, is_big_endian) = match head {
            [1..=255, 0, 0, 0, ..] => (4, false),
            [0, 0, 0, 1..=255, ..] => (4, true),
            [1..=255, 0, 1..=255, 0, ..] | [1..=255, 0] => (2, false),
            [0, 1..=255, 0, 1..=255, ..] | [0, 1..=255] => (2, true),
            _ => return Self::by_bom(head),
        };
        Some(Self { width, is_big_endian })
    }

    fn by_bom(head: &[u8]) -> Option<Self> {
        let (width, is_big_endian) = match head {
            // The BOM of UTF-32LE begins with that of UTF-16LE, so it is tried first.
            [0xff, 0xfe, 0, 0, ..] => (4, false),
            [0, 0, 0xfe, 0xff, ..] => (4, true),
            [0xff, 0xfe, ..] => (2, false),
            [0xfe, 0xff, ..] => (2, true),
            _ => return None,
        };
        Some(Self { width, is_big_endian })
    }

    /// The first character of `bytes`, and its length. `None` if more bytes are needed.
    fn first_char(self, bytes: &[u8]) -> io::Result<Option<(char, usize)>> {
        let mut units = bytes.chunks_exact(self.width).map(|unit| self.code_unit(unit));
        let Some(first) = units.next() else {
            return Ok(None);
        };

        let mut code = first;
        let mut len = self.width;
        if self.width == 2 && HIGH_SURROGATES.contains(&first) {
            let Some(second) = units.next() else {
                return Ok(None);
            };
            // Without its low surrogate, the high one stays the code, which is invalid.
            if LOW_SURROGATES.contains(&second) {
                let high_bits = first - HIGH_SURROGATES.start;
                let low_bits = second - LOW_SURROGATES.start;
                code = 0x10000 + (high_bits << 10) + low_bits;
                len += self.width;
            }
        }

        match char::from_u32(code) {
            Some(char) => Ok(Some((char, len))),
            None => Err(self.invalid(format_args!("has the invalid code {code:#x}"))),
        }
    }

    /// The number that the bytes of one code unit stand for.
    fn code_unit(self, bytes: &[u8]) -> u32 {
        let append = |unit: u32, byte: &u8| (unit << 8) | u32::from(*byte);
        if self.is_big_endian {
            bytes.iter().fold(0, append)
        } else {
            bytes.iter().rfold(0, append)
        }
    }

    fn invalid(self, why: impl fmt::Display) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, format!("it begins as {self}, but {why}"))
    }
}

impl fmt::Display for WideEncoding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "UTF-{}{}", self.width * 8, if self.is_big_endian { "BE" } else { "LE" })
    }
}

/// Returns a reader that converts `from` to UTF-8 if it is UTF-16 or UTF-32. A BOM stays.
///
/// `end` is the byte that ends a message, if there is one.
pub(super) fn to_utf8<'a>(
    mut from: impl Read + 'a,
    end: Option<u8>,
) -> io::Result<Box<dyn Read + 'a>> {
    // The head may stay shorter, so that a short first message does not wait for the next one.
    let mut head = Vec::new();
    let mut has_ended = false;
    while head.len() < HEAD_LEN && !has_ended && end.is_none_or(|end| !head.contains(&end)) {
        let len = read_more(&mut from, &mut head)?;
        has_ended = len == 0;
    }

    // Where NUL bytes separate the messages, they say nothing about the encoding.
    let encoding = if end == Some(0) {
        WideEncoding::by_bom(&head)
    } else {
        WideEncoding::detect(&head)
    };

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

/// Appends the bytes of one read, and returns their number.
fn read_more(from: &mut impl Read, to: &mut Vec<u8>) -> io::Result<usize> {
    let mut chunk = vec![0; CHUNK_SIZE];
    loop {
        match from.read(&mut chunk) {
            Ok(len) => {
                to.extend_from_slice(&chunk[..len]);
                return Ok(len);
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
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
    /// Converts the complete characters up to the first invalid one. Fails if the first one is invalid.
    fn convert(&mut self) -> io::Result<()> {
        let mut done = 0;
        loop {
            match self.encoding.first_char(&self.wide[done..]) {
                Ok(Some((char, len))) => {
                    self.utf8.extend(char.encode_utf8(&mut [0; 4]).as_bytes());
                    done += len;
                }
                Err(error) if done == 0 => return Err(error),
                // An invalid character stays in `wide`. The next call reports it, after those before it have been read.
                Ok(None) | Err(_) => break,
            }
        }

        self.wide.drain(..done);
        Ok(())
    }
}

impl<R: Read> Read for Transcoder<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.utf8.is_empty() {
            self.convert()?;
            if !self.utf8.is_empty() {
                break;
            }

            let len = read_more(&mut self.from, &mut self.wide)?;
            if len == 0 {
                if self.wide.is_empty() {
                    return Ok(0);
                }
                return Err(self.encoding.invalid("ends within a character"));
            }
        }

        self.utf8.read(buffer)
    }
}
