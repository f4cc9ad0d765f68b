//! How much memory the founders may use. Each announces its limit in a tag, and the smallest one holds for the cluster.

mod system;

use std::collections::BTreeMap;

use dchan_core::{Addr, Founder, Node, NodeEntry, NodeId, View};
use tokio::sync::watch;

/// The tag with a node's memory limit. Its value is the limit in bytes, followed by `" detected"` unless the user has set it.
pub const MEMORY_TAG: &str = "dchan.memory";
const DETECTED: &str = " detected";

/// What a busy founder needs besides the queues: the program, connections, the latest entries of the log, and the
/// outcomes of the last jobs.
pub const BASE_MEMORY: u64 = 32_000_000;

/// The memory that the process of a founder may use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MaxMemory {
    /// The limit of its container or its machine, if the system tells.
    #[default]
    Detected,
    /// A limit that the user has set.
    Bytes(u64),
    /// The founder announces no limit.
    Unlimited,
}

/// The limit that one founder has announced.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Budget {
    pub(crate) founder: Addr,
    pub(crate) limit: u64,
    pub(crate) is_set_by_hand: bool,
}

impl MaxMemory {
    /// Returns the value of [`MEMORY_TAG`], or `None` if there is no limit.
    pub fn tag(self) -> Option<String> {
        match self {
            Self::Detected => system::memory_limit().map(|bytes| format!("{bytes}{DETECTED}")),
            Self::Bytes(bytes) => Some(bytes.to_string()),
            Self::Unlimited => None,
        }
    }
}

impl Budget {
    /// Returns the budget that a node has announced, if it has.
    pub(crate) fn of(node: &NodeEntry) -> Option<Self> {
        let value = node.tags.get(MEMORY_TAG)?;
        let detected = value.strip_suffix(DETECTED);
        let limit = detected.unwrap_or(value).parse().ok()?;
        Some(Self { founder: node.addr.clone(), limit, is_set_by_hand: detected.is_none() })
    }

    /// Returns the smallest budget of the founders that are in the view. Unlike [`follow`], it knows nothing of those that
    /// are down, so it suits a node that has only just joined.
    pub(crate) fn smallest(founders: &[Founder], view: &View) -> Option<Self> {
        let all = founders.iter().filter_map(|founder| Self::of(view.nodes.get(&founder.id)?));
        all.min_by_key(|budget| budget.limit)
    }

    /// Returns the memory that the queues may take, in bytes.
    ///
    /// The rest is for what cannot be refused. A job takes a third more while it waits for a retry, and checkpoints,
    /// backups and snapshots need copies of some tables.
    pub(crate) fn capacity(&self) -> u64 {
        // The queues get three quarters of what the base leaves, but between one and five eighths of the limit.
        let beyond_base = self.limit.saturating_sub(BASE_MEMORY) / 4 * 3;
        beyond_base.clamp(self.limit / 8, self.limit / 8 * 5)
    }

    /// Returns the memory that all backups together may pin while the queues take `used`, in bytes.
    ///
    /// Beyond the capacity, the limit leaves at least another third of it. Backups get half of that, and checkpoints the
    /// rest. Queues that exceed their capacity can still be backed up while they change little.
    pub(crate) fn memory_for_backups(&self, used: u64) -> u64 {
        let capacity = self.capacity();
        (capacity + capacity / 6).saturating_sub(used).max(capacity / 16)
    }
}

/// Keeps `smallest` up to date until the node closes.
///
/// A founder that is down keeps its last budget, because it must be able to return with all that is accepted meanwhile.
pub(crate) async fn follow(node: Node, smallest: watch::Sender<Option<Budget>>) {
    let mut view = node.view();
    let mut known: BTreeMap<NodeId, Budget> = BTreeMap::new();
    loop {
        let present = view.borrow_and_update().clone();
        // A membership without votes has no founders.
        let founders = node.founders().await.unwrap_or_default();

        // Former founders drop out, because only the present ones are put back.
        let mut earlier = std::mem::take(&mut known);
        for founder in founders {
            let budget = match present.nodes.get(&founder.id) {
                Some(entry) => Budget::of(entry),
                None => earlier.remove(&founder.id),
            };
            if let Some(budget) = budget {
                known.insert(founder.id, budget);
            }
        }
        smallest.send_replace(known.values().min_by_key(|budget| budget.limit).cloned());

        tokio::select! {
            biased;
            () = node.closing() => return,
            changed = view.changed() => if changed.is_err() { return },
        }
    }
}
