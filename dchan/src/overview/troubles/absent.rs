//! Detects nodes that are no longer in the view.

use std::collections::BTreeMap;

use super::{Kind, Trouble, cluster::SILENT_SECONDS, list};
use crate::overview::{NodeRow, Snapshot, parts::Parts, units::time};

/// Whether a node has not answered, but has not been silent for long enough to be reported.
pub(in crate::overview) fn is_undecided(node: &NodeRow) -> bool {
    node.silent > 0.0 && node.silent < SILENT_SECONDS
}

/// Reports the nodes that fell silent and were removed, unless they still have a row or are founders.
pub(super) fn lost(snapshot: &Snapshot, parts: &Parts<'_>) -> Option<Trouble> {
    let losses = parts.nodes.iter().flat_map(|(_, report)| &report.losses);
    // For each address, the seconds since its node was removed.
    let mut ages: BTreeMap<&str, f64> = losses.map(|loss| (&*loss.addr, loss.age)).collect();
    ages.retain(|addr, _| {
        snapshot.nodes.iter().all(|node| node.name != *addr)
            && parts.founders.iter().all(|founder| founder.addr.as_str() != *addr)
    });
    let latest = ages.values().copied().reduce(f64::min)?;

    let ago = time(latest);
    let addrs: Vec<_> = ages.into_keys().collect();
    let what = format!("{} stopped responding without a graceful shutdown", list(&addrs));
    let (why, todo) = match addrs[..] {
        [_] => (
            format!("It was removed from the cluster {ago} ago."),
            "Check whether its process has crashed, or its host is cut off.",
        ),
        _ => (
            format!("They were removed from the cluster, the last one {ago} ago."),
            "Check whether their processes have crashed, or their hosts are cut off.",
        ),
    };
    let trouble = Trouble::new(Kind::Lost, what).why(why).todo(todo);
    Some(trouble.on_each("node", &addrs))
}
