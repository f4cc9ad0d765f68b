use dchan_core::{Addr, tls::Tls};

use super::{Builder, addrs::parse};
use crate::{Node, StartError, http::Server};

/// The settings of an HTTP server that has not started yet.
pub(super) struct ServerToStart {
    /// The listen address, or `None` if the node has no HTTP server.
    at: Option<Addr>,
    tls: Option<Tls>,
    cluster: String,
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
    /// | `/metrics` | The [metrics](dchan_core::Node::metrics) in the Prometheus format, at most one second old. |
    /// | `/` | A page that shows the state of the cluster and can modify its queues. |
    ///
    /// The probes and metrics require no certificate on any address. On a loopback address, the page is open to every
    /// program on the machine. On other addresses, it requires `https` and, like a node, a client certificate from the
    /// cluster's certificate authority. See [`tls`](Self::tls).
    pub fn http(mut self, addr: impl ToString) -> Self {
        self.http = Some(addr.to_string());
        self
    }

    /// Validates the address of the HTTP server and returns the server's settings.
    pub(super) fn http_server(&self) -> Result<ServerToStart, StartError> {
        let at = self.http.as_deref().map(|addr| parse("http", addr)).transpose()?;
        #[cfg(any(feature = "grpc", feature = "quic"))]
        let tls = self.security.tls.clone();
        #[cfg(not(any(feature = "grpc", feature = "quic")))]
        let tls = None;
        Ok(ServerToStart { at, tls, cluster: self.config.cluster_name.clone() })
    }
}

impl ServerToStart {
    /// Starts the HTTP server, then awaits `starting`. The server comes first because a founder can wait a long time
    /// for the other founders, and must pass liveness probes in the meantime.
    pub(super) async fn serve_from_start(
        self,
        starting: impl Future<Output = Result<Node, StartError>>,
    ) -> Result<Node, StartError> {
        let Some(at) = self.at else { return starting.await };
        let server = Server::listen(&at, self.tls, self.cluster).await?;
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
