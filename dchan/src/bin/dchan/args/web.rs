//! The arguments of the commands that answer over HTTP.

use dchan::Addr;

use super::NodeArgs;

#[derive(Debug, clap::Args)]
pub(crate) struct PlainNodeArgs {
    /// Answer over HTTP at this address: /live and /ready for probes, /metrics for Prometheus, and / for browsers
    ///
    /// The page at / is there at loopback addresses, and elsewhere only over https, for browsers with a certificate of the
    /// cluster.
    #[arg(long, env = "DCHAN_HTTP", value_name = "HOST:PORT", value_parser = super::addr::trimmed)]
    pub(crate) http: Option<Addr>,
    #[command(flatten)]
    pub(crate) node: NodeArgs,
}

#[derive(Debug, clap::Args)]
pub(crate) struct WebArgs {
    /// The port of the page at 127.0.0.1 [default: any free one]
    #[arg(long, value_name = "PORT", default_value_t = 0, hide_default_value = true)]
    pub(crate) port: u16,
    #[command(flatten)]
    pub(crate) node: NodeArgs,
}
