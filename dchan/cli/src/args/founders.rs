//! The arguments of `dchan founders`.

use std::time::Duration;

use anyhow::anyhow;
use clap::ValueEnum;
use dchan::{Addr, FounderChange, internal::duration};

use super::NodeArgs;
use crate::exit::{Exit, Failure};

#[derive(Debug, clap::Args)]
pub(crate) struct FoundersArgs {
    /// The change to make; without it, the founders are only listed
    #[arg(value_enum, value_name = "CHANGE", requires = "addrs")]
    change: Option<Change>,
    /// The node's address, as `dchan list` prints it; `replace` takes the old address and then the new one
    #[arg(value_name = "HOST:PORT")]
    addrs: Vec<Addr>,
    /// Has no effect, because no check of a change can be skipped.
    #[arg(long = "force", hide = true, requires = "change")]
    _force: bool,
    /// Allow a new founder that has no data directory, and so loses its vote at each restart
    #[arg(long, requires = "change")]
    without_data_dir: bool,
    /// The timeout for finding a leader and for the new founder to become ready
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "1m")]
    pub(crate) within: Duration,
    #[command(flatten)]
    pub(crate) node: NodeArgs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Change {
    /// Promote a node of the cluster to founder
    Add,
    /// Demote a founder, which may be down
    Remove,
    /// Replace a founder, which may be down, with another node
    Replace,
}

impl Change {
    /// Says which addresses the change needs.
    fn expected_addrs(self) -> &'static str {
        match self {
            Self::Add => "the address of the node that gets a vote",
            Self::Remove => "the address of the founder that loses its vote",
            Self::Replace => "the address of the founder, and that of the node that gets its vote",
        }
    }
}

impl FoundersArgs {
    pub(super) fn is_removal(&self) -> bool {
        self.change == Some(Change::Remove)
    }

    /// The change to make, if any. Fails if the number of addresses does not fit it.
    pub(crate) fn change(&self) -> Result<Option<FounderChange>, Failure> {
        let Some(change) = self.change else {
            return Ok(None);
        };

        let mut change = match (change, &self.addrs[..]) {
            (Change::Add, [addr]) => FounderChange::add(addr.clone()),
            (Change::Remove, [addr]) => FounderChange::remove(addr.clone()),
            (Change::Replace, [old, new]) => FounderChange::replace(old.clone(), new.clone()),
            (change, addrs) => {
                let expected = change.expected_addrs();
                let error = anyhow!("expected {expected}, found {} addresses", addrs.len());
                return Err(Failure::new(Exit::Usage, error));
            }
        };

        if self.without_data_dir {
            change = change.without_data_dir();
        }

        Ok(Some(change))
    }
}
