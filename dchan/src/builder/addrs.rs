//! Validates the addresses that a builder was given.
//!
//! Errors call the list of founders `peers`, after the method `Builder::peers`.

use dchan_core::{Addr, ConfigError};

use super::{Builder, JoinMode};
#[cfg(any(feature = "grpc", feature = "quic"))]
use crate::transport_choice::TransportChoice;
use crate::{StartError, same_addr::find_same};

/// The validated addresses of a node that is about to start.
pub(super) struct CheckedAddrs {
    pub(super) listen: Addr,
    pub(super) advertise: Option<Addr>,
    /// The founders as they were listed, which may or may not include this node.
    pub(super) founders: Vec<Addr>,
    /// Whether the node joins as a non-voting member instead of being a founder.
    pub(super) joins: bool,
}

impl CheckedAddrs {
    /// Returns whether the list has other founders than the node that advertises `me`.
    pub(super) fn has_other_founders(&self, me: &Addr) -> bool {
        self.founders.iter().any(|founder| founder != me)
    }
}

impl Builder {
    /// Parses the addresses, and checks that they are consistent and allowed for a built-in transport. Also decides
    /// whether the node is a founder.
    pub(super) fn check_addrs(&self) -> Result<CheckedAddrs, StartError> {
        let listen = parse("listen", self.listen.as_deref().unwrap_or_default())?;
        let advertise = self.parse_advertise()?;
        check_reachable(&listen, advertise.as_ref())?;

        let founders = self.parse_founders()?;
        if let Some(founder) = founders.iter().find(|founder| founder.port() == 0) {
            return Err(ConfigError::new("peers", founder.as_str(), "ports from 1 to 65535").into());
        }
        if self.join_mode != JoinMode::Never && founders.is_empty() {
            return Err(ConfigError::new("peers", "empty", "the founders to join").into());
        }

        // The node looks for itself in the list, and prefers an entry with exactly its own spelling.
        let me = advertise.as_ref().unwrap_or(&listen);
        let listed = founders
            .iter()
            .find(|founder| *founder == me)
            .or_else(|| find_same(me, &founders));
        if self.join_mode == JoinMode::Always
            && let Some(listed) = listed
        {
            let expected = "only other nodes, as this one joins: a founder starts without `join`";
            return Err(ConfigError::new("peers", listed.as_str(), expected).into());
        }
        let joins = self.join_mode != JoinMode::Never && listed.is_none();

        // The founders must agree on the spelling of each address, so a listed node advertises that of the list.
        let advertise = listed.cloned().or(advertise);
        #[cfg(any(feature = "grpc", feature = "quic"))]
        let listen = if let Some(TransportChoice::BuiltIn(_)) = self.transport {
            let me = advertise.as_ref().unwrap_or(&listen);
            let others = [&listen].into_iter().chain(&founders);
            self.security.check(&self.config.cluster_name, me, others)?;
            fall_back_to_ipv4(listen)
        } else {
            listen
        };

        Ok(CheckedAddrs { listen, advertise, founders, joins })
    }

    pub(super) fn parse_advertise(&self) -> Result<Option<Addr>, StartError> {
        self.advertise.as_deref().map(|addr| parse("advertise", addr)).transpose()
    }

    pub(super) fn parse_founders(&self) -> Result<Vec<Addr>, StartError> {
        self.founders.iter().map(|founder| parse("peers", founder)).collect()
    }
}

/// Checks that other nodes can dial the address that this node will advertise.
fn check_reachable(listen: &Addr, advertise: Option<&Addr>) -> Result<(), ConfigError> {
    let expected = "an address that others can reach";
    match advertise {
        None if is_wildcard(listen) => {
            let found = format!("missing, and the node listens at {listen}");
            Err(ConfigError::new("advertise", found, expected))
        }
        Some(addr) if is_wildcard(addr) || addr.port() == 0 => {
            Err(ConfigError::new("advertise", addr.as_str(), expected))
        }
        _ => Ok(()),
    }
}

/// Parses an address. `field` is the name of its setting, for the error.
pub(super) fn parse(field: &'static str, text: &str) -> Result<Addr, StartError> {
    text.parse().map_err(|source| StartError::Addr { field, source })
}

/// Replaces `[::]` by `0.0.0.0` on a machine without IPv6. Elsewhere it accepts both families, so that one setting suits all
/// machines.
#[cfg(any(feature = "grpc", feature = "quic", feature = "http"))]
pub(super) fn fall_back_to_ipv4(listen: Addr) -> Addr {
    use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

    let is_ipv6_wildcard = listen.host().parse() == Ok(Ipv6Addr::UNSPECIFIED);
    if is_ipv6_wildcard && UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).is_err() {
        return SocketAddr::from((Ipv4Addr::UNSPECIFIED, listen.port())).into();
    }
    listen
}

/// Returns whether the address is a wildcard address, such as `0.0.0.0`.
fn is_wildcard(addr: &Addr) -> bool {
    addr.host().parse::<std::net::IpAddr>().is_ok_and(|ip| ip.is_unspecified())
}
