//! Parses addresses leniently, because env files and manifests often add whitespace.

use dchan::{Addr, AddrError};

/// Parses an address, which may have whitespace around it.
pub(super) fn trimmed(text: &str) -> Result<Addr, AddrError> {
    text.trim().parse()
}

/// One or more addresses.
#[derive(Clone, Debug)]
pub(super) struct AddrList(pub(super) Vec<Addr>);

impl AddrList {
    /// Parses addresses with commas or whitespace between them.
    pub(super) fn parse(text: &str) -> Result<Self, AddrError> {
        let parts = text.split(|char: char| char == ',' || char.is_whitespace());
        let addrs = parts.filter(|part| !part.is_empty()).map(str::parse);
        let addrs: Vec<_> = addrs.collect::<Result<_, _>>()?;
        // An empty list must not fall back to the default founder.
        if addrs.is_empty() { text.parse().map(|addr| Self(vec![addr])) } else { Ok(Self(addrs)) }
    }
}
