//! Finds the address of this machine from the addresses of the founders. No packet is sent to them.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket},
};

use dchan_core::{Addr, ConfigError};
use futures::future::join_all;
use tokio::net::lookup_host;

use super::{Builder, JoinMode};
use crate::StartError;

/// A founder, and the result of resolving its host.
struct Resolved {
    founder: Addr,
    found: io::Result<Vec<SocketAddr>>,
}

impl Builder {
    /// Sets the listen address if the builder has none, as [`Node::builder_for`](crate::Node::builder_for) describes.
    pub(super) async fn find_listen_addr(&mut self) -> Result<(), StartError> {
        if self.listen.is_some() {
            return Ok(());
        }

        let founders = self.parse_founders()?;
        let founders = join_all(founders.into_iter().map(Resolved::new)).await;
        let advertise = self.parse_advertise()?;

        // A node that finds a founder on its own machine is that founder.
        if advertise.is_none()
            && self.join_mode == JoinMode::UnlessFounder
            && let Some((founder, listen)) = own_entry(&founders)?
        {
            self.listen = Some(listen.to_string());
            self.advertise = Some(founder.to_string());
            return Ok(());
        }

        let ip = source_ip(founders)?;
        // With port 0, the operating system assigns a free port.
        let port = advertise.map_or(0, |addr| addr.port());
        self.listen = Some(SocketAddr::new(ip, port).to_string());
        Ok(())
    }
}

impl Resolved {
    async fn new(founder: Addr) -> Self {
        let found = lookup_host(founder.as_str()).await.map(Iterator::collect);
        Self { founder, found }
    }

    /// Returns where this founder has to listen, or `None` if it is on another machine.
    fn listen_addr(&self) -> Option<SocketAddr> {
        let found = self.found.as_ref().ok()?.iter().copied();
        // `false` sorts first, so this prefers an address that other machines can reach.
        let own = found.filter(|at| is_local(*at)).min_by_key(|at| at.ip().is_loopback())?;

        // Many systems resolve their own name to a loopback address, while other machines resolve it to a real one.
        // The founder then listens on all addresses.
        if own.ip().is_loopback() && !self.founder.is_loopback() {
            return Some(SocketAddr::new(unspecified(own), own.port()));
        }
        Some(own)
    }
}

/// Returns the founder that is on this machine, and where it has to listen. Fails if there are several, or if a founder
/// that could not be resolved may be the one.
fn own_entry(founders: &[Resolved]) -> Result<Option<(&Addr, SocketAddr)>, StartError> {
    let mut own: Option<(&Addr, SocketAddr)> = None;
    for resolved in founders {
        let Some(listen) = resolved.listen_addr() else {
            continue;
        };
        let founder = &resolved.founder;
        match own {
            None => own = Some((founder, listen)),
            // The list names the same founder twice.
            Some((first, _)) if first == founder => {}
            Some((first, _)) => {
                let found = format!("missing, and both {first} and {founder} are on this machine");
                return Err(ConfigError::new("listen", found, "the address of this node").into());
            }
        }
    }
    if own.is_some() {
        return Ok(own);
    }

    // A host that could not be resolved may be this machine. A founder that joined as a non-voter by mistake would wait
    // for itself forever.
    for Resolved { founder, found } in founders {
        if let Err(error) = found {
            let source = io::Error::new(error.kind(), error.to_string());
            return Err(StartError::OwnAddr { founder: founder.clone(), source });
        }
    }
    Ok(None)
}

/// Returns the IP address from which this machine reaches the founders. A loopback address is the last resort, because
/// other machines could not dial it.
fn source_ip(founders: Vec<Resolved>) -> Result<IpAddr, StartError> {
    let mut loopback = None;
    let mut failure = None;
    for Resolved { founder, found } in founders {
        let routes = match found {
            Ok(found) => found.into_iter().map(|to| route(unspecified(to), to)).collect(),
            Err(error) => vec![Err(error)],
        };
        for route in routes {
            match route {
                Ok(ip) if ip.is_loopback() => loopback = loopback.or(Some(ip)),
                Ok(ip) => return Ok(ip),
                Err(source) => {
                    failure = Some(StartError::OwnAddr { founder: founder.clone(), source });
                }
            }
        }
    }

    match (loopback, failure) {
        (Some(ip), _) => Ok(ip),
        (None, Some(error)) => Err(error),
        (None, None) => Err(ConfigError::new("peers", "empty", "the founders to join").into()),
    }
}

/// Whether this machine has the address. Binding alone would not show that where non-local binds are allowed.
pub(super) fn is_local(at: SocketAddr) -> bool {
    route(at.ip(), at).is_ok()
}

/// Asks the routing table for the source address of packets to `to`, by connecting a UDP socket that is bound to
/// `from`.
fn route(from: IpAddr, to: SocketAddr) -> io::Result<IpAddr> {
    let socket = UdpSocket::bind((from, 0))?;
    socket.connect(to)?;
    Ok(socket.local_addr()?.ip())
}

/// Returns the wildcard address of the same IP version.
fn unspecified(like: SocketAddr) -> IpAddr {
    if like.is_ipv4() {
        Ipv4Addr::UNSPECIFIED.into()
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolved(founder: &str, to: &str) -> Resolved {
        Resolved { founder: founder.parse().unwrap(), found: Ok(vec![to.parse().unwrap()]) }
    }

    fn unknown(founder: &str) -> Resolved {
        Resolved { founder: founder.parse().unwrap(), found: Err(io::Error::other("no such name")) }
    }

    #[test]
    fn a_founder_whose_name_is_loopback_here_listens_for_other_machines_too() {
        for (name, expected) in [("a.shop:7", "0.0.0.0:7"), ("localhost:7", "127.0.0.1:7")] {
            let founders = [unknown("b.shop:7"), resolved(name, "127.0.0.1:7")];
            let (founder, listen) = own_entry(&founders).unwrap().unwrap();
            assert_eq!((founder.as_str(), listen.to_string().as_str()), (name, expected));
        }
    }

    #[test]
    fn a_name_that_does_not_resolve_may_be_this_founder() {
        let error = own_entry(&[unknown("a.shop:7")]).unwrap_err();
        assert!(matches!(error, StartError::OwnAddr { .. }), "{error}");
    }

    #[test]
    fn one_founder_that_resolves_is_enough_to_join() {
        let ip = source_ip(vec![unknown("a.shop:7"), resolved("b.shop:7", "127.0.0.1:7")]);
        assert_eq!(ip.unwrap(), Ipv4Addr::LOCALHOST);
        let error = source_ip(vec![unknown("a.shop:7")]).unwrap_err();
        assert!(error.to_string().contains("a.shop:7"), "{error}");
    }
}
