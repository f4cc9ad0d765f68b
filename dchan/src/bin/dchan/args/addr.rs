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
        // The error for one of its parts would show that part.
        if secrets::shown(text) != text {
            return text.parse().map(|addr| Self(vec![addr]));
        }

        let parts = unwrapped(text).split(|char: char| char == ',' || char.is_whitespace());
        let addrs = parts.filter(|part| !part.is_empty()).map(str::parse);
        let addrs: Vec<_> = addrs.collect::<Result<_, _>>()?;
        // An empty list must not fall back to the default founder.
        if addrs.is_empty() {
            text.parse().map(|addr| Self(vec![addr]))
        } else {
            Ok(Self(addrs))
        }
    }
}
