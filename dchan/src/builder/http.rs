//! The builder's settings for the HTTP server, and the start of that server.

use std::num::NonZeroUsize;

use dchan_core::{Addr, ConfigError, tls::Tls};

use super::{Builder, addrs::parse};
use crate::{
    Node, StartError,
    http::{Auth, HttpOnly, Protection, Server, Token},
};

/// What the builder was told about the HTTP server.
#[derive(Debug, Default)]
pub(super) struct HttpSettings {
    addr: Option<String>,
    /// The setter cannot fail, so the error of an invalid token waits here until the node starts.
    token: Option<Result<Token, &'static str>>,
    page_token: Option<Result<Token, &'static str>>,
    is_behind_proxy: bool,
    connections: Option<NonZeroUsize>,
    only: Option<HttpOnly>,
}

/// The settings of an HTTP server that has not started yet.
pub(super) struct ServerToStart {
    /// The listen address, or `None` if the node has no HTTP server.
    at: Option<Addr>,
    protection: Protection,
    connections: Option<usize>,
}

impl Builder {
    /// Serves health probes, metrics and a status page over HTTP on `host:port`. By default there is no HTTP server.
    ///
    /// The server runs from the beginning of the node's startup until the node stops. With port 0, the operating system
    /// assigns a free port, which [`Node::http_addr`] returns.
    ///
    /// | Path | Response |
    /// |---|---|
    /// | `/live`, `/ready` | Status 200 or 503, with the [health](dchan_core::Node::health) as text. A node that is waiting for other nodes at startup is live. |
    /// | `/ready/replica` | Like `/ready`, but a founder also waits until its replica of the queues has caught up, and until it reaches the other running founders without a relay. |
    /// | `/metrics` | The [metrics](dchan_core::Node::metrics) in the Prometheus format, at most one second old. |
    /// | `/` | A page that shows the state of the cluster and can modify its queues. |
    /// | `/queues/…`, `/topics/…`, `/batches/…`, `/channels/…`, `/calls/…`, `/openapi.json` | The API, which needs a [token](Self::http_token). |
    ///
    /// The probes and metrics are open on any address. The page is open over `https` to a client with a certificate from
    /// the cluster's certificate authority: see [`tls`](Self::tls). Plain HTTP serves it on a loopback address, and asks for
    /// the [token](Self::http_token) if the node has one. Without a token, it is open to every program on the machine
    /// if the node has no certificates, and closed if it has.
    pub fn http(mut self, addr: impl ToString) -> Self {
        self.http.addr = Some(addr.to_string());
        self
    }

    /// Turns on the API of the [HTTP server](Self::http), by which programs in other languages push jobs, send messages,
    /// call services and listen to broadcasts. `/openapi.json` describes it.
    ///
    /// Each request must have the header `Authorization: Bearer TOKEN`. The token has at least 16 ASCII characters, and
    /// grants access to all queues, channels and services. Beyond loopback, the API also requires `https`, with the node's
    /// [certificate](Self::tls) and none of the client's, or [`http_behind_proxy`](Self::http_behind_proxy).
    ///
    /// On plain HTTP, the page needs the token too. A browser asks for it as a password, with any user name.
    pub fn http_token(mut self, token: impl AsRef<str>) -> Self {
        self.http.token = Some(Token::new(token.as_ref()));
        self
    }

    /// Like [`http_token`](Self::http_token), but the API stays off, so the token opens only the page. For `dchan web`.
    #[doc(hidden)]
    pub fn http_page_token(mut self, token: &str) -> Self {
        self.http.page_token = Some(Token::new(token));
        self
    }

    /// Returns whether the node has certificates, without which the page needs no token. For `dchan web`.
    #[doc(hidden)]
    pub fn has_certificates(&self) -> bool {
        self.certificates().is_some()
    }

    /// Declares that a proxy terminates TLS in front of the [HTTP server](Self::http), so that the API and the page
    /// accept plain HTTP on any address, with the [token](Self::http_token).
    pub fn http_behind_proxy(mut self) -> Self {
        self.http.is_behind_proxy = true;
        self
    }

    /// Sets how many requests and event streams the [HTTP server](Self::http) serves at a time. Further ones get the
    /// status 503. The default is 4,096, or a quarter of the process's limit of open files if that is less.
    ///
    /// Each takes up to about 1 MiB of memory. Listeners with a subject may be three quarters of them. Up to 256 more
    /// connections may be idle.
    pub fn http_connections(mut self, most: NonZeroUsize) -> Self {
        self.http.connections = Some(most);
        self
    }

    /// Restricts the [HTTP server](Self::http) to reading, or to pushes and publishes. The probes and the metrics stay.
    /// All other routes answer with the status 403, whatever token or certificate the client has.
    ///
    /// The start fails if the node has no HTTP server. A [`Dashboard`](crate::Dashboard) that the application mounts is no
    /// part of that server, and only reads unless it is given [actions](crate::Dashboard::with_actions).
    pub fn http_only(mut self, only: HttpOnly) -> Self {
        self.http.only = Some(only);
        self
    }

    /// Validates the address and the token of the HTTP server, and returns the server's settings.
    pub(super) fn http_server(&self) -> Result<ServerToStart, StartError> {
        let at = self.http.addr.as_deref().map(|addr| parse("http", addr)).transpose()?;
        if at.is_none() && self.http.only.is_some() {
            let expected = "the address of the server that `http_only` restricts";
            return Err(StartError::Config(ConfigError::new("http", "not set", expected)));
        }

        let is_behind_proxy = self.http.is_behind_proxy;
        let auth = match self.http.token {
            Some(Ok(token)) => Some(Auth { token, is_behind_proxy }),
            Some(Err(reason)) => return Err(StartError::HttpToken { reason }),
            None if is_behind_proxy => {
                return Err(StartError::HttpToken { reason: "a server behind a proxy needs one" });
            }
            None => None,
        };

        let page_token = self.http.page_token.transpose();
        let protection = Protection {
            tls: self.certificates(),
            cluster: self.config.cluster_name.clone(),
            auth,
            page_token: page_token.map_err(|reason| StartError::HttpToken { reason })?,
            only: self.http.only,
        };
        Ok(ServerToStart { at, protection, connections: self.http.connections.map(usize::from) })
    }

    #[cfg(any(feature = "grpc", feature = "quic"))]
    fn certificates(&self) -> Option<Tls> {
        self.security.tls.clone()
    }

    #[cfg(not(any(feature = "grpc", feature = "quic")))]
    #[expect(clippy::unused_self, reason = "only a transport has certificates")]
    fn certificates(&self) -> Option<Tls> {
        None
    }
}

impl ServerToStart {
    /// Starts the HTTP server, then awaits `starting`. The server comes first because a founder can wait a long time
    /// for the other founders, and must pass liveness probes in the meantime.
    pub(super) async fn serve_from_start(
        self,
        starting: impl Future<Output = Result<Node, StartError>>,
    ) -> Result<Node, StartError> {
        let Some(at) = self.at else {
            return starting.await;
        };

        let at = super::addrs::fall_back_to_ipv4(at);
        let server = Server::listen(&at, self.protection, self.connections).await?;
        // A start that is cancelled must leave no server behind.
        let stop_if_dropped = server.stop_if_dropped();

        match starting.await {
            Ok(node) => {
                stop_if_dropped.disarm();
                Ok(node.with_http(server))
            }
            Err(error) => {
                server.stop().await;
                Err(error)
            }
        }
    }
}
