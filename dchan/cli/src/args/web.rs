//! The arguments of the commands that serve HTTP.

use clap::builder::{PossibleValuesParser, TypedValueParser};
use dchan::{Addr, HttpOnly};

use super::{NodeArgs, limit::Limit, variables::Unwrapped};

#[derive(Debug, clap::Args)]
pub(crate) struct PlainNodeArgs {
    /// Serve HTTP on this address: /live and /ready for health probes, /metrics for Prometheus, and the dashboard at /
    ///
    /// With DCHAN_HTTP_TOKEN in the environment, it also serves the API that /openapi.json describes. The dashboard
    /// requires HTTPS and a client certificate from the cluster's CA, or that token on a loopback address. It is open on
    /// loopback only if the node has neither a token nor certificates.
    #[arg(long, env = "DCHAN_HTTP", value_name = "HOST:PORT", value_parser = super::addr::trimmed)]
    pub(crate) http: Option<Addr>,
    /// The memory that this founder may use, such as 2GiB or 500MB, or `none` [default: the limit of its container or
    /// machine]
    ///
    /// The founders refuse pushes before the one with the smallest limit would exceed it, and those to the large queues
    /// first.
    #[arg(long, env = "DCHAN_MAX_MEMORY", value_name = "SIZE", value_parser = Limit::memory)]
    pub(crate) max_memory: Option<Limit>,
    #[command(flatten)]
    pub(crate) proxy: ProxyArgs,
    #[command(flatten)]
    pub(crate) node: NodeArgs,
}

/// The option `--http` of the commands that send or receive. They do not read `DCHAN_HTTP`, because they often share
/// their environment with a `dchan node` that listens at that address.
#[derive(Debug, clap::Args)]
pub(crate) struct HttpArgs {
    /// Serve HTTP on this address: /live and /ready for health probes, /metrics for Prometheus, and the dashboard at /
    ///
    /// With DCHAN_HTTP_TOKEN in the environment, it also serves the API that /openapi.json describes. The dashboard
    /// requires HTTPS and a client certificate from the cluster's CA, or that token on a loopback address. It is open on
    /// loopback only if the node has neither a token nor certificates. Unlike `dchan node`, this command takes the address
    /// only from this option, and not from the environment.
    #[arg(id = "http", long = "http", value_name = "HOST:PORT", value_parser = super::addr::trimmed)]
    pub(crate) addr: Option<Addr>,
    #[command(flatten)]
    pub(crate) proxy: ProxyArgs,
}

#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct ProxyArgs {
    /// A proxy terminates TLS in front of --http: accept plain HTTP with the token on any address, for the API and the dashboard
    #[arg(long, requires = "http")]
    pub(crate) http_behind_proxy: bool,
    /// How many requests --http serves at a time; further ones get 503 [default: 4096, or a quarter of the limit of open files]
    #[arg(long, value_name = "N", requires = "http")]
    pub(crate) http_connections: Option<std::num::NonZeroUsize>,
    /// Restrict --http: with `read`, the dashboard and the API change nothing; `push` leaves only pushes and publishes
    ///
    /// The probes and the metrics stay, and all other routes answer with 403. `read` also refuses calls, and listening to
    /// a channel, which takes its messages.
    // It does not require `--http`, because the variable also reaches commands that serve nothing. They warn.
    #[arg(long, env = "DCHAN_HTTP_ONLY", value_name = "WHAT", value_parser = http_only(&["read", "push"]))]
    pub(crate) http_only: Option<HttpOnly>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct WebArgs {
    /// The port of the dashboard on 127.0.0.1 [default: any free port]
    #[arg(long, value_name = "PORT", default_value_t = 0, hide_default_value = true)]
    pub(crate) port: u16,
    /// Serve a dashboard that changes nothing
    #[arg(long, env = "DCHAN_HTTP_ONLY", value_name = "WHAT", value_parser = http_only(&["read"]))]
    pub(crate) http_only: Option<HttpOnly>,
    #[command(flatten)]
    pub(crate) node: NodeArgs,
}

/// Returns the parser of `--http-only` for a command that has these values.
fn http_only(values: &'static [&'static str]) -> impl TypedValueParser<Value = HttpOnly> {
    let names = Unwrapped(PossibleValuesParser::new(values.iter().copied()));
    names.map(|name| if name == "push" { HttpOnly::Push } else { HttpOnly::Read })
}
