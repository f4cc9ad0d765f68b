/// The input of a fuzzer, from which all decisions are read. At its end, all values are 0.
#[derive(Debug)]
pub struct Input<'a>(&'a [u8]);

impl<'a> Input<'a> {
    /// Begins to read at the first byte.
    pub fn new(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    /// Returns whether all bytes have been read.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the next byte.
    pub fn byte(&mut self) -> u8 {
        let Some((first, rest)) = self.0.split_first() else {
            return 0;
        };
        self.0 = rest;
        *first
    }

    /// Reads one byte as a decision between two ways.
    pub fn flag(&mut self) -> bool {
        self.byte() & 1 != 0
    }

    /// Returns up to `most` bytes.
    pub fn bytes(&mut self, most: usize) -> &'a [u8] {
        let (taken, rest) = self.0.split_at(most.min(self.0.len()));
        self.0 = rest;
        taken
    }

    /// Returns all remaining bytes.
    pub fn rest(&mut self) -> &'a [u8] {
        std::mem::take(&mut self.0)
    }

    /// Returns a number: usually `due`, sometimes one next to it, and rarely any other.
    pub fn near(&mut self, due: u64) -> u64 {
        match self.byte() {
            0..=199 => due,
            200..=219 => due.wrapping_add(1),
            220..=239 => due.wrapping_sub(1),
            240..=247 => self.byte().into(),
            _ => self.number(),
        }
    }

    /// Returns a number with as many bytes as the first byte says, or one close to the largest.
    pub fn number(&mut self) -> u64 {
        let size = self.byte();
        if size >= 0xf0 {
            return u64::MAX - u64::from(size & 0xf);
        }
        self.bytes(usize::from(size % 9))
            .iter()
            .fold(0, |sum, byte| sum << 8 | u64::from(*byte))
    }
}
