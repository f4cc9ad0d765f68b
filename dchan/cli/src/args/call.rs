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
    /// 500ms, 30s or 5m. With --stream, it lasts only until a server has begun
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "10s")]
    pub(crate) within: Duration,
    /// Ask a server of streams, and print each item on a line as it arrives. The exit code is 0 only if the stream is whole
    #[arg(long, conflicts_with = "all")]
    pub(crate) stream: bool,
    /// With --stream: the timeout for each item, the first one included [default: none]
    #[arg(long, value_name = "TIME", value_parser = duration, requires = "stream")]
    pub(crate) item_within: Option<Duration>,
    /// Retry on another server if the first one is lost; the request may then be executed more than once. A stream is
    /// retried only before its first item
    #[arg(long)]
    pub(crate) idempotent: bool,
    /// Scatter-gather: call one server on each node, and print each reply with a trailing newline (added if missing)
    #[arg(long, conflicts_with = "idempotent")]
    pub(crate) all: bool,
    /// Send the request as JSON, for a server with any request type, and print the reply, or each item, as JSON with
    /// a trailing newline
    #[arg(long, conflicts_with = "null")]
    pub(crate) json: bool,
    /// With --all or --stream: print each reply or item unchanged, followed by a NUL byte
    // clap waives the requirement beside --stream, which conflicts with --all.
    #[arg(short = '0', long, requires = "all")]
    pub(crate) null: bool,
    #[command(flatten)]
    pub(crate) forms: FormArgs,
    #[command(flatten)]
    pub(crate) node: NodeArgs,
}

impl CallArgs {
    /// The byte that follows each of several replies or items.
    pub(crate) fn terminator(&self) -> u8 {
        if self.null { 0 } else { b'\n' }
    }
}
