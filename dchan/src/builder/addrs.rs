use dchan_core::{Addr, ConfigError};

use super::{Builder, JoinMode};
#[cfg(any(feature = "grpc", feature = "quic"))]
use crate::transport_choice::TransportChoice;
use crate::{StartError, same_addr::find_same};

/// The validated addresses of a node that is about to start.
pub(super) struct CheckedAddrs {
    pub(super) listen: Addr,
    pub(super) advertise: Option<Addr>,
    pub(super) peers: Vec<Addr>,
    /// Whether the node joins as a non-voting member instead of being a founder.
    pub(super) joins: bool,
}

impl Builder {
    /// Parses the addresses, and checks that they are consistent and allowed for a built-in transport. Also decides
    /// whether the node is a founder.
    pub(super) fn check_addrs(&self) -> Result<CheckedAddrs, StartError> {
        let listen = parse("listen", self.listen.as_deref().unwrap_or_default())?;
        let advertise = self.advertise.as_deref().map(|addr| parse("advertise", addr));
        let advertise: Option<Addr> = advertise.transpose()?;
        match &advertise {
            None if is_wildcard(&listen) => {
                let found = format!("missing, and the node listens at {listen}");
                let expected = "an address that others can reach";
                return Err(ConfigError::new("advertise", found, expected).into());
            }
            Some(addr) if is_wildcard(addr) || addr.port() == 0 => {
                let expected = "an address that others can reach";
                return Err(ConfigError::new("advertise", addr.as_str(), expected).into());
            }
            _ => {}
        }
        let peers: Result<Vec<Addr>, _> = self.peers.iter().map(|p| parse("peers", p)).collect();
        let peers = peers?;
        if let Some(peer) = peers.iter().find(|peer| peer.port() == 0) {
            return Err(ConfigError::new("peers", peer.as_str(), "ports from 1 to 65535").into());
        }
        if self.joins != JoinMode::Never && peers.is_empty() {
            return Err(ConfigError::new("peers", "empty", "the founders to join").into());
        }
        let me = advertise.as_ref().unwrap_or(&listen);
        let listed = peers.iter().find(|peer| *peer == me).or_else(|| find_same(me, &peers));
        if let Some(listed) = listed.filter(|_| self.joins == JoinMode::Always) {
            let expected = "only other nodes, as this one joins: a founder starts without `join`";
            return Err(ConfigError::new("peers", listed.as_str(), expected).into());
        }
        let joins = self.joins != JoinMode::Never && listed.is_none();
        // The founders must agree on the spelling of each address.
        let advertise = listed.cloned().or(advertise);
        #[cfg(any(feature = "grpc", feature = "quic"))]
        if let Some(TransportChoice::BuiltIn(_)) = self.transport {
            let me = advertise.as_ref().unwrap_or(&listen);
            self.security.check(
                &self.config.cluster_name,
                me,
                [&listen].into_iter().chain(&peers),
            )?;
        }
        Ok(CheckedAddrs { listen, advertise, peers, joins })
    }
}

pub(super) fn parse(field: &'static str, text: &str) -> Result<Addr, StartError> {
    text.parse().map_err(|source| StartError::Addr { field, source })
}

/// Returns whether the address is a wildcard address, such as `0.0.0.0`.
fn is_wildcard(addr: &Addr) -> bool {
    addr.host().parse::<std::net::IpAddr>().is_ok_and(|ip| ip.is_unspecified())
}
