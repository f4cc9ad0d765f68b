//! Access control for the dashboard, including protection against cross-site request forgery (CSRF) and DNS rebinding.
//!
//! A browser also runs third-party pages, which can send requests to this machine. Such pages cannot forge the headers
//! that are checked here.

use std::net::IpAddr;

use dchan_core::{Addr, Identity, tls::Tls};
use hyper::{
    HeaderMap,
    header::{CONTENT_TYPE, HOST, HeaderName, ORIGIN},
};

use super::Token;

/// What is known of the client of a connection, which decides the routes that it may use.
#[derive(Clone, Debug)]
pub(super) enum Access {
    /// A program on this machine, on plain HTTP, at a node with neither a token nor certificates.
    Machine,
    /// Like `Machine`, at a node with a token. It may be any user's program, or a proxy, so it must give that token.
    MachineWithToken(Token),
    /// Like `Machine`, at a node with certificates and no token. It can prove nothing, and so gets no dashboard.
    MachineWithoutProof,
    /// A client with a certificate of the cluster's authority. The `Tls` is that of this node, whose names are compared
    /// with the `Host` header.
    Certificate(Tls),
    /// Like `Certificate`, for a client whose certificate is a viewer's. It gets the page without its actions.
    Viewer(Tls),
    /// A client that uses TLS without such a certificate. It may use the API with the token.
    Encrypted,
    /// Any client of a proxy that terminates TLS. The token takes the place of the checks of the connection and of the
    /// host name.
    Proxy(Token),
    /// A client without TLS, on an address that is not a loopback address. It gets nothing but probes and metrics.
    Unprotected,
}

/// Why a request is refused.
pub(super) type Refusal = &'static str;

impl Access {
    /// The access of a client that uses TLS. `client` is its verified certificate, if it has presented one. Clusters
    /// can share an authority, so a certificate for any host counts only in the cluster that it names.
    pub(super) fn of_client(tls: Tls, client: Option<&Identity>, cluster: &str) -> Self {
        match client {
            Some(client) if client.is_for_viewer_of(cluster) => Self::Viewer(tls),
            Some(client) if !client.is_for_another_cluster(cluster) => Self::Certificate(tls),
            _ => Self::Encrypted,
        }
    }

    /// Returns whether the client must give the token before it sees the page, and has not.
    pub(super) fn lacks_password(&self, headers: &HeaderMap) -> bool {
        let (Self::MachineWithToken(token) | Self::Proxy(token)) = self else {
            return false;
        };
        token.check(headers).is_err() && !token.is_password(headers)
    }

    /// Checks that the client may see the page, and that the `Host` header names this node. This prevents DNS
    /// rebinding, in which a third party points its own name at this address to share an origin with this server.
    pub(super) fn check_host(&self, headers: &HeaderMap) -> Result<(), Refusal> {
        let no_page_here = "only probes and metrics are here: the page needs a loopback address, or https and a \
                          certificate of the cluster";
        let no_proof = "this node has certificates, so its page needs https and one of the cluster, or a token \
                        (DCHAN_HTTP_TOKEN). `dchan web` serves the page too";
        let host = single_header(headers, HOST).and_then(host_of);
        match (self, host) {
            (Self::Encrypted | Self::Unprotected, _) => Err(no_page_here),
            (Self::MachineWithoutProof, _) => Err(no_proof),
            (Self::Proxy(_), _) => Ok(()),
            (_, Some(host)) if host.is_loopback() => Ok(()),
            (Self::Certificate(tls) | Self::Viewer(tls), Some(host))
                if is_own_host(tls, host.host()) =>
            {
                Ok(())
            }
            _ => {
                Err("this server has another name: open the page by its address, such as localhost")
            }
        }
    }

    /// Checks that the request does not come from the page of another origin.
    pub(super) fn check_origin(&self, headers: &HeaderMap) -> Result<(), Refusal> {
        match self {
            Self::Proxy(_) => check_proxied_origin(headers),
            _ => check_own_origin(headers),
        }
    }
}

/// Checks that a request does not come from the page of another origin.
pub(super) fn check_own_origin(headers: &HeaderMap) -> Result<(), Refusal> {
    // Programs send neither header, so a request passes without them. `none` means that the user has opened the address.
    let site = headers.get("sec-fetch-site").map(|site| site.as_bytes());
    if !matches!(site, None | Some(b"same-origin" | b"none")) {
        return Err("the request comes from another page");
    }

    if headers.contains_key(ORIGIN) && !origin_matches_host(headers) {
        return Err(
            "the request comes from another page, or a proxy has changed its `Host` header, which must have the name \
             and the port of its `Origin`",
        );
    }
    Ok(())
}

/// Returns whether the `Origin` header, without its scheme, equals the `Host` header.
fn origin_matches_host(headers: &HeaderMap) -> bool {
    let Some(origin) = single_header(headers, ORIGIN) else {
        return false;
    };

    // The origin `null`, as of a sandboxed frame, has no host and matches none.
    let Some((_scheme, origin_host)) = origin.split_once("://") else {
        return false;
    };
    single_header(headers, HOST) == Some(origin_host)
}

/// Like [`check_own_origin`], behind proxies that may have changed the `Host` header.
///
/// Without TLS, browsers do not send `Sec-Fetch-Site`. So the page marks its requests with a header, which a form cannot
/// set, and the script of another origin only after a CORS preflight.
pub(super) fn check_proxied_origin(headers: &HeaderMap) -> Result<(), Refusal> {
    match headers.get("sec-fetch-site") {
        Some(site) if site == "same-origin" => Ok(()),
        None if headers.contains_key("dchan-page") => Ok(()),
        _ => check_own_origin(headers),
    }
}

/// Returns whether `host` is a name of this node. A certificate for any host must not admit every name, as that would
/// allow DNS rebinding. It admits IP addresses, which cannot be rebound.
fn is_own_host(tls: &Tls, host: &str) -> bool {
    if tls.is_for(host) {
        return true;
    }
    // Only a certificate for any host names clusters.
    host.parse::<IpAddr>().is_ok() && !tls.clusters().is_empty()
}

/// Returns whether a request declares its body as JSON. Pages of other origins cannot send this content type without a
/// CORS preflight, which is refused.
pub(super) fn is_json(headers: &HeaderMap) -> bool {
    let content_type = single_header(headers, CONTENT_TYPE);
    let media_type = content_type.and_then(|value| value.split(';').next());
    media_type.is_some_and(|name| name.trim().eq_ignore_ascii_case("application/json"))
}

/// Returns the value of a header, or `None` if it is missing, repeated or not text.
pub(super) fn single_header(headers: &HeaderMap, name: HeaderName) -> Option<&str> {
    let mut values = headers.get_all(name).iter();
    let value = values.next()?;
    if values.next().is_some() {
        return None;
    }
    value.to_str().ok()
}

/// Parses a Host header. Its port may be missing.
fn host_of(header: &str) -> Option<Addr> {
    header.parse().or_else(|_| format!("{header}:80").parse()).ok()
}

#[cfg(test)]
mod tests {
    use dchan_core::tls::Authority;
    use hyper::header::HeaderValue;

    use super::*;

    fn headers(all: &[(&'static str, &'static str)]) -> HeaderMap {
        let header =
            |&(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value));
        let mut headers = HeaderMap::new();
        all.iter().map(header).for_each(|(name, value)| _ = headers.append(name, value));
        headers
    }

    #[test]
    fn the_page_is_served_by_names_of_this_machine_alone() {
        let serves = |host| Access::Machine.check_host(&headers(&[("host", host)])).is_ok();
        for host in ["localhost", "localhost:8080", "127.0.0.1:1", "127.1.2.3", "[::1]:1", "[::1]"]
        {
            assert!(serves(host), "{host}");
        }
        let others = [
            "evil.example:8080",
            "localhost.evil.example",
            "10.0.0.1:1",
            "[::2]",
            "",
            "a@localhost",
        ];
        for host in others {
            assert!(!serves(host), "{host}");
        }
        let refuses = |all| Access::Machine.check_host(&headers(all)).is_err();
        assert!(refuses(&[]));
        assert!(refuses(&[("host", "localhost"), ("host", "evil.example")]));
    }

    #[test]
    fn with_a_certificate_the_names_in_it_count_too() {
        let authority = Authority::new().unwrap();
        let issued = authority.issue(["node-1.shop"]).unwrap();
        let ca = authority.certificate_pem();
        let tls = Tls::from_pem(ca, issued.certificate_pem(), issued.key_pem()).unwrap();
        let access = Access::Certificate(tls);
        let serves = |host| access.check_host(&headers(&[("host", host)])).is_ok();
        assert!(serves("node-1.shop:8080") && serves("NODE-1.shop") && serves("localhost:8080"));
        assert!(!serves("evil.example:8080") && !serves("node-2.shop"));
    }

    #[test]
    fn pages_of_other_origins_are_refused() {
        let is_refused = |more: &[(&'static str, &'static str)]| {
            let all = [&[("host", "localhost:1")], more].concat();
            Access::Machine.check_origin(&headers(&all)).is_err()
        };
        for own in [
            &[][..],
            &[("origin", "http://localhost:1")],
            &[("origin", "https://localhost:1"), ("sec-fetch-site", "same-origin")],
            &[("sec-fetch-site", "none")],
        ] {
            assert!(!is_refused(own), "{own:?}");
        }
        for other in [
            &[("origin", "http://localhost:2")][..],
            &[("origin", "http://evil.example")],
            &[("origin", "null")],
            &[("origin", "http://localhost:1"), ("origin", "http://evil.example")],
            &[("sec-fetch-site", "same-site")],
            &[("sec-fetch-site", "cross-site")],
        ] {
            assert!(is_refused(other), "{other:?}");
        }

        // HTTP/2 has no `Host` header.
        assert!(check_own_origin(&headers(&[("origin", "null")])).is_err());
    }

    #[test]
    fn only_json_is_json() {
        let is = |kind| is_json(&headers(&[("content-type", kind)]));
        assert!(is("application/json") && is("Application/JSON; charset=utf-8"));
        assert!(
            !is("text/plain") && !is("text/plain; application/json") && !is_json(&headers(&[]))
        );
    }
}
