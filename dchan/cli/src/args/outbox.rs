//! The arguments of `dchan outbox`.

use std::time::Duration;

use clap::builder::StringValueParser;
use dchan::{Outbox, internal::duration};

use super::{HttpArgs, NodeArgs, variables::Unwrapped};

#[derive(Debug, clap::Args)]
pub(crate) struct OutboxArgs {
    /// The database, as postgres://USER:PASSWORD@HOST:PORT/DATABASE?sslmode=verify-full
    ///
    /// Prefer the variable, because all users of a machine can read a command line.
    #[arg(long, value_name = "URL", env = "DCHAN_OUTBOX_URL", value_parser = Unwrapped(StringValueParser::new()))]
    pub(crate) url: Option<String>,
    /// The table, as TABLE or SCHEMA.TABLE; the names are taken literally, with their case
    #[arg(long, value_name = "NAME", default_value = Outbox::TABLE)]
    pub(crate) table: String,
    /// How often to look for rows while there is no backlog
    #[arg(long, value_name = "TIME", default_value = "100ms", value_parser = duration)]
    pub(crate) poll: Duration,
    /// Print the SQL that creates the table, and exit
    #[arg(long)]
    pub(crate) schema: bool,
    #[command(flatten)]
    pub(crate) http: HttpArgs,
    #[command(flatten)]
    pub(crate) node: NodeArgs,
}
