//! Which transport a builder will use, and the security settings of the built-in transports.

use std::sync::Arc;

use dchan_core::Transport;

/// The transport of a node that is not started yet.
#[derive(Debug)]
pub(crate) enum TransportChoice {
    /// A transport that the caller has configured.
    Custom(Arc<dyn Transport>),
    /// A built-in transport, which is configured when the node starts.
    #[cfg(any(feature = "grpc", feature = "quic"))]
    BuiltIn(BuiltInTransport),
}

impl TransportChoice {
    /// Returns the default transport: gRPC if that feature is enabled, otherwise QUIC, or `None` if neither is enabled.
    pub(crate) fn default_choice() -> Option<Self> {
        #[cfg(feature = "grpc")]
        let choice = Some(Self::BuiltIn(BuiltInTransport::Grpc));
        #[cfg(all(feature = "quic", not(feature = "grpc")))]
        let choice = Some(Self::BuiltIn(BuiltInTransport::Quic));
        #[cfg(not(any(feature = "grpc", feature = "quic")))]
        let choice = None;
        choice
    }
}

#[cfg(any(feature = "grpc", feature = "quic"))]
pub(crate) use built_in::{BuiltInTransport, TransportSecurity};

#[cfg(any(feature = "grpc", feature = "quic"))]
mod built_in {
    use std::sync::Arc;

    use dchan_core::{Addr, Transport, tls::Tls};

    use crate::StartError;

    /// The built-in transports.
    #[derive(Clone, Copy, Debug)]
    pub(crate) enum BuiltInTransport {
        #[cfg(feature = "grpc")]
        Grpc,
        #[cfg(feature = "quic")]
        Quic,
    }

    /// The TLS settings of a built-in transport.
    #[derive(Debug, Default)]
    pub(crate) struct TransportSecurity {
        pub(crate) tls: Option<Tls>,
        pub(crate) insecure: bool,
    }

    impl BuiltInTransport {
        /// Creates the transport.
        pub(crate) fn build(self, security: TransportSecurity) -> Arc<dyn Transport> {
            // Both transports have these methods, but share no trait for them.
            macro_rules! secured {
                ($transport:expr) => {{
                    let mut transport = $transport;
                    if security.insecure {
                        transport = transport.insecure();
                    }
                    if let Some(tls) = security.tls {
                        transport = transport.tls(tls);
                    }
                    Arc::new(transport)
                }};
            }

            match self {
                #[cfg(feature = "grpc")]
                Self::Grpc => secured!(dchan_transport_grpc::GrpcTransport::new()),
                #[cfg(feature = "quic")]
                Self::Quic => secured!(dchan_transport_quic::QuicTransport::new()),
            }
        }
    }

    impl TransportSecurity {
        /// Checks that the certificate is valid for the host of `me`, the advertised address, or for any host of the
        /// cluster. Without a certificate, checks that all addresses are loopback addresses, unless `insecure` is set.
        /// Without this check, a bad address would only fail on first use.
        pub(crate) fn check<'a>(
            &self,
            cluster: &str,
            me: &'a Addr,
            others: impl IntoIterator<Item = &'a Addr>,
        ) -> Result<(), StartError> {
            let host = me.host();
            match &self.tls {
                Some(tls) if tls.is_for(host) || tls.is_for_any_host(cluster) => Ok(()),
                Some(tls) if tls.is_for_viewer() => {
                    let expected = "one for a node: a viewer's opens only the dashboard";
                    let error = dchan_core::ConfigError::new("certificate", "a viewer's", expected);
                    Err(StartError::Config(error))
                }
                // A certificate that names no host is one for any host, but of another cluster.
                Some(tls) if tls.names().is_empty() => Err(StartError::CertificateCluster {
                    certified: tls.clusters(),
                    cluster: cluster.to_owned(),
                }),
                Some(tls) => {
                    Err(StartError::Certificate { names: tls.names(), host: host.to_owned() })
                }
                None if self.insecure => Ok(()),
                None => match [me].into_iter().chain(others).find(|addr| !addr.is_loopback()) {
                    Some(addr) => Err(StartError::Unprotected { addr: addr.clone() }),
                    None => Ok(()),
                },
            }
        }
    }
}
