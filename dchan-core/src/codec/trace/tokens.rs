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

    /// Returns the next value or end, and skips the names of structs before it. `None` if the type trace was cut.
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

    /// Skips the rest of the current list if it has only bytes, and returns `true`. Otherwise stops after the first
    /// other element, and returns `false`. `None` if the type trace was cut.
    pub(super) fn skip_bytes(&mut self) -> Option<bool> {
        loop {
            match self.next_value()?.kind() {
                Kind::Byte => {}
                kind => return Some(kind == Kind::End),
            }
        }
    }

    /// Removes the next byte. `None` if the type trace was cut.
    fn byte(&mut self) -> Option<u8> {
        let (&byte, rest) = self.0.split_first()?;
        self.0 = rest;
        Some(byte)
    }

    /// Removes the next name. `None` if the type trace was cut, or the name is not valid UTF-8.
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
        let kind = *Kind::ALL.get(usize::from(self.byte()?))?;
        Some(match kind {
            Kind::Variant => Token::Variant(self.name()?),
            Kind::Struct => {
                let (name, count) = (self.name()?, self.byte()?);
                Token::Struct {
                    name,
                    fields: (0..count).map(|_| self.name()).collect::<Option<_>>()?,
                }
            }
            kind => Token::Plain(kind),
        })
    }
}
