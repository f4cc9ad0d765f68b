//! Parses a type trace received from a peer.

use std::str::from_utf8;

use super::Kind;

/// The unread part of a type trace. Invalid data is treated as the point of truncation.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tokens<'t>(&'t [u8]);

/// One token of a type trace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Token<'t> {
    Plain(Kind),
    Variant(&'t str),
    Struct { name: &'t str, fields: Vec<&'t str> },
}

/// The outcome of [`Tokens::skip_bytes`].
pub(super) enum SkippedList {
    /// The list had only bytes, and was skipped to its end.
    OnlyBytes,
    /// The list has an element that is not a byte.
    OtherElement,
    /// The type trace ends within the list.
    Truncated,
}

impl Token<'_> {
    /// The kind of the part, without any names.
    pub(super) fn kind(&self) -> Kind {
        match self {
            Self::Plain(kind) => *kind,
            Self::Variant(_) => Kind::Variant,
            Self::Struct { .. } => Kind::Struct,
        }
    }
}

impl<'t> Tokens<'t> {
    /// Starts to parse a type trace. The input comes from a peer and is untrusted.
    pub(super) fn new(trace: &'t [u8]) -> Self {
        Self(trace)
    }

    /// Returns the next token that is not the header of a struct. `None` if the type trace was truncated.
    pub(super) fn next_value(&mut self) -> Option<Token<'t>> {
        loop {
            match self.next()? {
                Token::Struct { .. } => {}
                token => return Some(token),
            }
        }
    }

    /// Removes and returns the names of a struct and of its fields, if one begins here. Otherwise removes nothing.
    pub(super) fn next_struct(&mut self) -> Option<(&'t str, Vec<&'t str>)> {
        let mut ahead = *self;
        let Token::Struct { name, fields } = ahead.next()? else {
            return None;
        };
        *self = ahead;
        Some((name, fields))
    }

    /// Skips the rest of the current list, but stops after the first element that is not a byte.
    pub(super) fn skip_bytes(&mut self) -> SkippedList {
        while let Some(token) = self.next_value() {
            match token.kind() {
                Kind::Byte => {}
                Kind::End => return SkippedList::OnlyBytes,
                _ => return SkippedList::OtherElement,
            }
        }
        SkippedList::Truncated
    }

    /// Removes the next byte. `None` if the type trace was truncated.
    fn byte(&mut self) -> Option<u8> {
        let (&byte, rest) = self.0.split_first()?;
        self.0 = rest;
        Some(byte)
    }

    /// Removes the next name. `None` if the type trace was truncated, or the name is not valid UTF-8.
    fn name(&mut self) -> Option<&'t str> {
        let len = self.byte()?.into();
        let (name, rest) = self.0.split_at_checked(len)?;
        self.0 = rest;
        from_utf8(name).ok()
    }
}

impl<'t> Iterator for Tokens<'t> {
    type Item = Token<'t>;

    fn next(&mut self) -> Option<Token<'t>> {
        let tag = self.byte()?;
        match *Kind::ALL.get(usize::from(tag))? {
            Kind::Variant => Some(Token::Variant(self.name()?)),
            Kind::Struct => {
                let name = self.name()?;
                let count = self.byte()?;
                let mut fields = Vec::new();
                for _ in 0..count {
                    fields.push(self.name()?);
                }
                Some(Token::Struct { name, fields })
            }
            kind => Some(Token::Plain(kind)),
        }
    }
}
