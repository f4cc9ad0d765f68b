//! How much memory the founders may use (rule `queue-budget`). Each announces its limit in a tag, and the smallest one
//! holds for the cluster.

pub(crate) mod retained;
mod system;

use std::collections::BTreeMap;

use dchan_core::{Addr, Founder, Node, NodeEntry, NodeId, View};
use tokio::sync::watch;
use tracing::warn;

/// The tag with a node's memory limit. Its value is the limit in bytes, followed by `" detected"` unless the user has set it.
pub const MEMORY_TAG: &str = "dchan.memory";
const DETECTED: &str = " detected";
/// The tag in which a founder repeats the limits of those that are down, so that these outlast a rolling restart. It has
/// items such as `ID=VALUE` between commas, each with the value of that founder's [`MEMORY_TAG`].
const ABSENT_MEMORY_TAG: &str = "dchan.memory.absent";

/// A lower limit was meant in another unit, and would stop the whole cluster.
const MIN_LIMIT: u64 = 1_000_000;

/// What a busy founder needs besides the queues: the program, connections, the latest entries of the log, and the
/// outcomes of the last jobs.
pub const BASE_MEMORY: u64 = 32_000_000;
/// The base has room for a job of this size, however small the limit is.
pub(crate) const JOB_WITHIN_BASE: u64 = 4 << 20;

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
    /// The most memory that any founder [retains](retained), in bytes. Only [`follow`] sets it.
    pub(crate) retained: u64,
}

impl MaxMemory {
    /// Returns the value of [`MEMORY_TAG`], or `None` if there is no limit.
    pub fn tag(self) -> Option<String> {
        match self {
            Self::Detected => system::memory_limit().map(|bytes| format!("{bytes}{DETECTED}")),
            Self::Bytes(bytes) if bytes < MIN_LIMIT => {
                warn!(
                    "`max_memory` is ignored, as it is only {bytes} bytes: expected at least {MIN_LIMIT}"
                );
                Self::Detected.tag()
            }
            Self::Bytes(bytes) => Some(bytes.to_string()),
            Self::Unlimited => None,
        }
    }
}

impl Budget {
    /// Returns the budget that a node has announced, if it has.
    pub(crate) fn of(node: &NodeEntry) -> Option<Self> {
        Self::parse(&node.addr, node.tags.get(MEMORY_TAG)?)
    }

    /// Returns the budget of a founder that is down, as the others repeat it.
    fn of_absent(founder: &Founder, founders: &[Founder], view: &View) -> Option<Self> {
        let prefix = format!("{}=", founder.id);
        founders
            .iter()
            .filter_map(|other| view.nodes.get(&other.id)?.tags.get(ABSENT_MEMORY_TAG))
            .flat_map(|items| items.split(','))
            .filter_map(|item| Self::parse(&founder.addr, item.strip_prefix(&prefix)?))
            .min_by_key(|budget| budget.limit)
    }

    fn parse(founder: &Addr, value: &str) -> Option<Self> {
        let detected = value.strip_suffix(DETECTED);
        // No founder starts with a lower limit, so such a tag is ignored like a malformed one.
        let limit = detected.unwrap_or(value).parse().ok().filter(|limit| *limit >= MIN_LIMIT)?;
        let is_set_by_hand = detected.is_none();
        Some(Self { founder: founder.clone(), limit, is_set_by_hand, retained: 0 })
    }

    /// Returns the item for [`ABSENT_MEMORY_TAG`].
    fn item(&self, founder: NodeId) -> String {
        let suffix = if self.is_set_by_hand { "" } else { DETECTED };
        format!("{founder}={}{suffix}", self.limit)
    }

    /// Returns the smallest budget of the founders, as far as the view tells.
    pub(crate) fn smallest(founders: &[Founder], view: &View) -> Option<Self> {
        let all = founders.iter().filter_map(|founder| match view.nodes.get(&founder.id) {
            Some(entry) => Self::of(entry),
            None => Self::of_absent(founder, founders, view),
        });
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

    /// Returns the size of the largest job that fits. The leader has it in memory twice while it hands it out.
    pub(crate) fn largest_job(&self) -> u64 {
        (self.capacity() / 2).max(JOB_WITHIN_BASE)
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

/// Returns the part of the queues' memory that must stay free, so that a job of this size can be handed out.
pub(crate) fn memory_to_hand_out(size: u64) -> u64 {
    if size <= JOB_WITHIN_BASE {
        return 0;
    }
    size.saturating_mul(2) - JOB_WITHIN_BASE
}

/// Keeps `smallest` up to date until the node closes.
///
/// A founder that is down keeps its last budget, because it must be able to return with all that is accepted meanwhile.
pub(crate) async fn follow(node: Node, smallest: watch::Sender<Option<Budget>>) {
    let mut view = node.view();
    let mut known: BTreeMap<NodeId, Budget> = BTreeMap::new();
    let mut repeated = Vec::new();
    loop {
        let present = view.borrow_and_update().clone();
        // A membership without votes has no founders.
        let founders = node.founders().await.unwrap_or_default();

        // Former founders drop out, because only the present ones are put back.
        let mut earlier = std::mem::take(&mut known);
        for founder in &founders {
            let budget = match present.nodes.get(&founder.id) {
                Some(entry) => Budget::of(entry),
                None => earlier
                    .remove(&founder.id)
                    .or_else(|| Budget::of_absent(founder, &founders, &present)),
            };
            if let Some(budget) = budget {
                known.insert(founder.id, budget);
            }
        }

        // Any founder may come to lead, and must then hand out all jobs that were accepted.
        let retained = retained::most(&founders, &present);
        let lowest = known.values().min_by_key(|budget| budget.limit);
        smallest.send_replace(lowest.map(|budget| Budget { retained, ..budget.clone() }));

        let is_founder = founders.iter().any(|founder| founder.id == node.id());
        let absent = known.iter().filter(|(id, _)| is_founder && !present.nodes.contains_key(*id));
        let items: Vec<_> = absent.map(|(id, budget)| budget.item(*id)).collect();
        if items != repeated {
            let value = if items.is_empty() { None } else { Some(items.join(",")) };
            node.set_reserved_tag(ABSENT_MEMORY_TAG, value);
            repeated = items;
        }

        tokio::select! {
            biased;
            () = node.closing() => return,
            changed = view.changed() => if changed.is_err() { return },
        }
    }
}
