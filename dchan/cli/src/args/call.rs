//! The arguments of `dchan call`.

use std::time::Duration;

use dchan::{Namespace, internal::duration};

use super::{FormArgs, node::NodeArgs};

#[derive(Debug, clap::Args)]
pub(crate) struct CallArgs {
    /// The name of the service
    #[arg(value_name = "NAME", value_parser = Namespace::new)]
    pub(crate) service: Namespace,
    /// The timeout for joining the cluster, and then again for the call, including the wait for a free server; such as
    /// 500ms, 30s or 5m
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "10s")]
    pub(crate) within: Duration,
    /// Retry on another server if the first one is lost; the request may then be executed more than once
    #[arg(long)]
    pub(crate) idempotent: bool,
    /// Scatter-gather: call one server on each node, and print each reply with a trailing newline (added if missing)
    #[arg(long, conflicts_with = "idempotent")]
    pub(crate) all: bool,
    /// Send the request as JSON, for a server with any request type, and print the reply as JSON with a trailing
    /// newline
    #[arg(long, conflicts_with = "null")]
    pub(crate) json: bool,
    /// With --all: print each reply unchanged, followed by a NUL byte
    #[arg(short = '0', long, requires = "all")]
    pub(crate) null: bool,
    #[command(flatten)]
    pub(crate) forms: FormArgs,
    #[command(flatten)]
    pub(crate) node: NodeArgs,
}
