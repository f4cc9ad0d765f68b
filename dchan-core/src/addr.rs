//! Network addresses, and their validation.

use std::{
    fmt,
    net::{IpAddr, Ipv6Addr, SocketAddr},
    str::FromStr,
    sync::Arc,
};

use serde::{Deserialize, Serialize};

use crate::{
    base::secrets,
    text::{quoted, shortened},
};

/// The network address of a node: `host:port`, without a scheme.
///
/// The host is a name, an IPv4 address, or an IPv6 address in brackets. A name consists of letters, digits, `-`, `.`
/// and `_`.
///
/// Parsing checks only the syntax. The transport resolves the host, so a transport that does not use IP can interpret
/// it freely. For example, a transport over Unix sockets could map `orders:7` to the file `/run/shop/orders.7`.
///
/// ```
/// use dchan_core::Addr;
///
/// let addr: Addr = "127.0.0.1:7001".parse()?;
/// assert_eq!((addr.host(), addr.port()), ("127.0.0.1", 7001));
/// assert!("7001".parse::<Addr>().is_err());
/// # Ok::<(), dchan_core::AddrError>(())
/// ```
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Addr(Arc<str>);

impl Addr {
    /// The maximum length of an address, in bytes. A DNS name has at most 253 bytes.
    pub const MAX: usize = 260;

    /// Returns the host in the form that TLS needs, without the brackets of an IPv6 address.
    pub fn host(&self) -> &str {
        let host = self.written_host();
        strip_brackets(host).unwrap_or(host)
    }

    /// Returns the host as it is written in the address, with the brackets of an IPv6 address.
    fn written_host(&self) -> &str {
        match split(&self.0) {
            Some((host, _port)) => host,
            None => &self.0,
        }
    }

    /// Returns the port.
    pub fn port(&self) -> u16 {
        split(&self.0).and_then(|(_, port)| port.parse().ok()).unwrap_or(0)
    }

    /// Returns an address with the same host and the given port.
    #[must_use]
    pub fn with_port(&self, port: u16) -> Self {
        let host = self.written_host();
        Self(format!("{host}:{port}").into())
    }

    /// Returns `true` if the host is a loopback IP address or `localhost`, so that only processes on the same machine
    /// can reach this address.
    ///
    /// Other host names are not resolved, and return `false`.
    pub fn is_loopback(&self) -> bool {
        match self.host().parse::<IpAddr>() {
            Ok(ip) => ip.is_loopback(),
            Err(_) => self.host().eq_ignore_ascii_case("localhost"),
        }
    }

    /// Returns the address as a string slice.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// Splits a string at its last colon into host and port, without validating them. An IPv6 host keeps its brackets.
/// Returns `None` if there is no colon.
fn split(text: &str) -> Option<(&str, &str)> {
    text.rsplit_once(':')
}

/// Returns the text between the brackets of an IPv6 host, or `None` if the host has no brackets.
fn strip_brackets(host: &str) -> Option<&str> {
    host.strip_prefix('[')?.strip_suffix(']')
}

/// Returns whether the host is an IPv6 address in brackets, or has only the characters of a name. An IPv4 address
/// passes as a name.
fn is_valid_host(host: &str) -> bool {
    if let Some(ipv6) = strip_brackets(host) {
        return ipv6.parse::<Ipv6Addr>().is_ok();
    }
    !host.is_empty()
        && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte))
}

/// Returns whether the port is a number from 0 to 65535, written with digits only.
fn is_valid_port(port: &str) -> bool {
    // `parse` alone would accept a leading `+`.
    port.parse::<u16>().is_ok() && port.bytes().all(|byte| byte.is_ascii_digit())
}

/// The error returned when a string is not a valid [`Addr`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{} is not an address: expected host:port, {reason}", quoted(.text))]
pub struct AddrError {
    text: String,
    reason: &'static str,
}

impl AddrError {
    fn new(text: &str, reason: &'static str) -> Self {
        // The text may be a secret that was given by mistake, or a long one from a peer.
        let text = shortened(secrets::shown(text), Addr::MAX);
        Self { text, reason }
    }
}

impl FromStr for Addr {
    type Err = AddrError;

    /// Parses an address, and validates its length, its port and the characters of its host. Does not resolve the host.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text.len() > Self::MAX {
            return Err(AddrError::new(text, "at most 260 bytes"));
        }

        let Some((host, port)) = split(text) else {
            return Err(AddrError::new(text, "but there is no colon"));
        };
        if !is_valid_port(port) {
            return Err(AddrError::new(text, "with a port from 0 to 65535"));
        }
        if !is_valid_host(host) {
            let reason =
                "with a DNS name, an IPv4 address or an IPv6 address in brackets as the host";
            return Err(AddrError::new(text, reason));
        }

        Ok(Self(text.into()))
    }
}

impl TryFrom<String> for Addr {
    type Error = AddrError;
    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl TryFrom<&str> for Addr {
    type Error = AddrError;
    fn try_from(text: &str) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<Addr> for String {
    fn from(addr: Addr) -> Self {
        addr.0.as_ref().into()
    }
}

impl From<SocketAddr> for Addr {
    fn from(addr: SocketAddr) -> Self {
        Self(addr.to_string().into())
    }
}

impl fmt::Display for Addr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for Addr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_checked() {
        for good in ["127.0.0.1:0", "[::1]:7001", "node-1.shop.internal:65535", "localhost:1"] {
            assert_eq!(good.parse::<Addr>().unwrap().to_string(), good);
        }
        for bad in
            ["", "7001", "host:", ":1", "host:65536", "host:+1", "http://host:1", "::1:80", "a b:1"]
        {
            assert!(bad.parse::<Addr>().is_err(), "{bad}");
        }
    }

    #[test]
    fn parts_are_found() {
        let addr: Addr = "[::1]:7001".parse().unwrap();
        assert_eq!((addr.host(), addr.port()), ("::1", 7001));
        assert!(addr.is_loopback());
        assert_eq!(addr.with_port(9).to_string(), "[::1]:9");
        assert!(!"0.0.0.0:1".parse::<Addr>().unwrap().is_loopback());
    }
}
