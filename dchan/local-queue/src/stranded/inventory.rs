//! What a node has on its disk. These types are part of the wire format: fields may be added.

use std::{path::Path, time::Duration};

use dchan_core::{
    Addr, Incarnation, JobCounts, Namespace, NodeId,
    internal::{environment, fs},
};
use serde::{Deserialize, Serialize};
use tracing::warn;

use crate::{store::write_file, targets};

/// The file that holds the [`StoreId`], as 8 bytes in little-endian order.
const STORE_ID_FILE: &str = "store-id";

/// The queues of one node that have jobs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Inventory {
    pub(super) node: NodeId,
    pub(super) addr: Addr,
    /// Of two inventories of a node, the one with the greater version is newer.
    pub(super) version: (Incarnation, u64),
    /// The node is shutting down gracefully.
    pub(super) is_stopping: bool,
    pub(super) stocks: Vec<Stock>,
}

/// The jobs of one queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Stock {
    pub(super) queue: Namespace,
    pub(super) store: StoreId,
    pub(super) jobs: JobCounts,
    /// The jobs are no longer missed: another node has them, or an operator has given them up.
    pub(super) is_written_off: bool,
}

/// The last inventory of a node that is not in the view.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct AbsentNode {
    pub(super) inventory: Inventory,
    /// The time since the node left the view, or since the last of its jobs was written off.
    pub(super) age: Duration,
}

/// Identifies the directory of a queue, so that its jobs are recognized after they have moved to another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct StoreId(pub(super) u64);

impl Inventory {
    /// Returns the queues whose jobs are missed while the node is absent.
    pub(super) fn missed(&self) -> impl Iterator<Item = &Stock> {
        self.stocks.iter().filter(|stock| !stock.is_written_off)
    }
}

impl StoreId {
    /// Reads the id of a directory, or gives it a new one. Blocks.
    pub(crate) fn of(dir: &Path) -> Self {
        let stored = fs::read(&dir.join(STORE_ID_FILE)).ok().and_then(|id| id.try_into().ok());
        Self(stored.map(u64::from_le_bytes).unwrap_or_else(|| {
            let id = environment::unpredictable();
            if let Err(error) = write_file(dir, STORE_ID_FILE, &id.to_le_bytes()) {
                warn!(target: targets::STRANDED_INVENTORY, path = ?dir, %error, "cannot write the id of a queue: if it moves to another node, its jobs are still reported as out of reach");
            }
            id
        }))
    }
}
