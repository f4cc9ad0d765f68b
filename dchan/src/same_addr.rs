//! Recognizes an address in another spelling, without resolving names.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use dchan_core::Addr;

/// Returns the first address in `among` that is equivalent to `addr`, even if it is spelled differently.
pub(crate) fn find_same<'a>(addr: &Addr, among: &'a [Addr]) -> Option<&'a Addr> {
    among
        .iter()
        .find(|other| other.port() == addr.port() && is_same_host(addr.host(), other.host()))
}

/// Returns whether two hosts are known to be the same: equal IP addresses, equal names, or `localhost` and either
/// 127.0.0.1 or ::1. Names are not resolved, so `false` does not prove that the hosts differ.
fn is_same_host(one: &str, other: &str) -> bool {
    match (parse_ip(one), parse_ip(other)) {
        (Some(one), Some(other)) => one == other,
        (Some(ip), None) => is_localhost(ip, other),
        (None, Some(ip)) => is_localhost(ip, one),
        (None, None) => normalized(one) == normalized(other),
    }
}

/// Parses a host that is an IP address. An IPv4 address that is mapped into IPv6 is returned as IPv4.
fn parse_ip(host: &str) -> Option<IpAddr> {
    host.parse::<IpAddr>().ok().map(|ip| ip.to_canonical())
}

/// Returns whether `host` is the name `localhost`, and `ip` is one of the two addresses that it usually has.
fn is_localhost(ip: IpAddr, host: &str) -> bool {
    let is_usual = ip == Ipv4Addr::LOCALHOST || ip == Ipv6Addr::LOCALHOST;
    is_usual && normalized(host) == "localhost"
}

/// Returns the host name in lower case and without a trailing dot.
fn normalized(host: &str) -> String {
    host.strip_suffix('.').unwrap_or(host).to_ascii_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spellings_of_one_address_are_the_same() {
        let same = |one: &str, other: &str| {
            find_same(&one.parse().unwrap(), &[other.parse().unwrap()]).is_some()
        };
        for (one, other) in [
            ("127.0.0.1:1", "localhost:1"),
            ("LOCALHOST.:1", "[::1]:1"),
            ("[::1]:1", "[0:0:0:0:0:0:0:1]:1"),
            ("[::ffff:10.0.0.1]:1", "10.0.0.1:1"),
            ("Node-1.shop:1", "node-1.shop.:1"),
        ] {
            assert!(same(one, other) && same(other, one), "{one} {other}");
        }
        for (one, other) in [
            ("127.0.0.1:1", "127.0.0.1:2"),
            ("127.0.0.2:1", "localhost:1"),
            ("127.0.0.1:1", "[::1]:1"),
            ("node-1.shop:1", "node-2.shop:1"),
            ("10.0.0.1:1", "node-1.shop:1"),
        ] {
            assert!(!same(one, other) && !same(other, one), "{one} {other}");
        }
    }
}
