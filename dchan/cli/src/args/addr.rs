//! Parses addresses leniently, because env files and manifests often add whitespace.

use dchan::{Addr, AddrError, core::internal::secrets};

use super::path::unwrapped;

/// Parses an address, which may have whitespace and quotes around it.
pub(crate) fn trimmed(text: &str) -> Result<Addr, AddrError> {
    unwrapped(text).parse()
}

/// One or more addresses.
#[derive(Clone, Debug)]
pub(super) struct AddrList(pub(super) Vec<Addr>);

impl AddrList {
    /// Parses addresses with commas or whitespace between them.
    pub(super) fn parse(text: &str) -> Result<Self, AddrError> {
        // An error for a single part would print that part, which may be a piece of a secret. In the error for the whole
        // text, the secret is recognized and hidden.
        let may_have_secret = secrets::shown(text) != text;
        if may_have_secret {
            return Self::parse_as_one(text);
        }

        let addrs: Vec<Addr> = unwrapped(text)
            .split(|char: char| char == ',' || char.is_whitespace())
            .filter(|part| !part.is_empty())
            .map(str::parse)
            .collect::<Result<_, _>>()?;

        // An empty list must not fall back to the default founder. Parsing the text as one address gives the error.
        if addrs.is_empty() {
            return Self::parse_as_one(text);
        }

        Ok(Self(addrs))
    }

    fn parse_as_one(text: &str) -> Result<Self, AddrError> {
        let addr = text.parse()?;
        Ok(Self(vec![addr]))
    }
}
