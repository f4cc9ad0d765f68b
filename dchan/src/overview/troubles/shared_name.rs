//! Reports founders that share their name with the founder of another cluster.

use super::{Kind, Trouble, list};
use crate::overview::parts::Parts;

pub(super) fn find(parts: &Parts<'_>) -> Vec<Trouble> {
    let founders = parts.shared_names.iter();
    founders.map(|(founder, others)| second_cluster(founder, others)).collect()
}

/// `others` are the addresses of the other clusters' founders, with spaces between them.
fn second_cluster(founder: &str, others: &str) -> Trouble {
    let others: Vec<&str> = others.split(' ').collect();
    let what =
        format!("the host name of {founder} also leads to another cluster, at {}", list(&others));
    Trouble::new(Kind::SecondCluster, what)
        .on("node", founder)
        .why("Each founder with this name has founded a cluster. A worker gets the jobs of only one, and schedules tick in each.")
        .todo("Stop all but one, and export and import their jobs. Give each founder a name of its own.")
}
