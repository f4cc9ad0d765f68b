//! One bill for each request, through a durable queue.
//!
//! An instance that is killed cannot push a bill any more. So a request first pushes a delayed bill that says `Lost`,
//! and replaces it at its end.

use std::{
    fs,
    io::{self, Write},
    path::PathBuf,
    time::Duration,
};

use dchan::{Job, Node, PushError, ReplicatedQueue};
use serde::{Deserialize, Serialize};
use tempfile::NamedTempFile;
use tokio::task::spawn_blocking;

/// When the bill of a request that has not ended is due. No answer may take this long.
pub(crate) const LOST_AFTER: Duration = Duration::from_mins(10);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Bill {
    pub(crate) request: String,
    pub(crate) model: String,
    /// The tokens that were passed on to the client.
    pub(crate) tokens: u64,
    pub(crate) ending: Ending,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Ending {
    Whole,
    /// The client got an error.
    Cut,
    /// The client left.
    Cancelled,
    /// The instance never reported the end, so the number of tokens is unknown.
    Lost,
}

#[derive(Clone)]
pub(crate) struct Billing {
    bills: ReplicatedQueue<Bill>,
}

impl Billing {
    pub(crate) async fn open(node: &Node) -> anyhow::Result<Self> {
        Ok(Self { bills: node.jobs("bills").await? })
    }

    /// Makes sure that the request gets a bill, whatever happens to this process.
    pub(crate) async fn begin(&self, request: &str, model: &str) -> Result<(), PushError<Bill>> {
        let bill =
            Bill { request: request.into(), model: model.into(), tokens: 0, ending: Ending::Lost };
        self.bills.push(bill).unique(request).after(LOST_AFTER).await?;
        Ok(())
    }

    /// Replaces the delayed bill by one that is due now.
    pub(crate) async fn finish(&self, bill: Bill) -> Result<(), PushError<Bill>> {
        let request = bill.request.clone();
        self.bills.push(bill).unique(request).replace().await?;
        Ok(())
    }
}

/// Stands for your database, with a file for each request.
#[derive(Clone)]
pub(crate) struct Database {
    dir: PathBuf,
}

impl Database {
    pub(crate) fn open(dir: PathBuf) -> io::Result<Self> {
        fs::create_dir_all(&dir)?;
        Ok(Self { dir })
    }

    /// Stores the bills of all instances, until the node has shut down.
    pub(crate) async fn store_bills(self, node: Node) -> anyhow::Result<()> {
        let store = move |job: Job<Bill>| {
            let database = self.clone();
            async move { spawn_blocking(move || database.insert(&job)).await? }
        };
        Ok(node.worker("bills").at_once(8).run(store).await?)
    }

    /// A job can run twice, so only the first bill of a request counts, as with `INSERT … ON CONFLICT DO NOTHING`.
    pub(crate) fn insert(&self, bill: &Bill) -> io::Result<()> {
        let mut draft = NamedTempFile::new_in(&self.dir)?;
        writeln!(draft, "{}", serde_json::to_string(bill)?)?;
        draft.as_file().sync_all()?;

        match draft.persist_noclobber(self.dir.join(&bill.request)) {
            Err(failed) if failed.error.kind() != io::ErrorKind::AlreadyExists => Err(failed.error),
            _ => Ok(()),
        }
    }
}
