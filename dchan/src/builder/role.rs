//! Says in the log which role a starting node takes, and why.

use dchan_core::{Addr, Node};
use tracing::info;

use super::{JoinMode, addrs::CheckedAddrs};

/// The target of these lines. `dchan node` shows them by default.
const ROLE_TARGET: &str = "dchan::role";

/// Logs the role that the settings give a node without a cluster. `me` is the address that it advertises.
///
/// This comes before the start, because a node with the wrong role may wait for ever.
pub(super) fn log_new(mode: JoinMode, addrs: &CheckedAddrs, me: &Addr) {
    let role = if addrs.joins {
        "joins without a vote"
    } else if addrs.has_other_founders(me) {
        "starts as a founder"
    } else {
        "starts as the only founder of a new cluster"
    };

    let reason = match mode {
        JoinMode::Never => "it was not told to `join`".into(),
        JoinMode::Always => {
            "it does not look for itself among the founders: that takes `join_unless_founder`, or `dchan node` with \
             --data"
                .into()
        }
        JoinMode::UnlessFounder if addrs.joins => {
            format!("its address {me} is not in the list of founders")
        }
        JoinMode::UnlessFounder => format!("its address {me} is in the list of founders"),
    };
    info!(target: ROLE_TARGET, "this node {role}, because {reason}");
}

/// Logs the role of a node that has returned to the cluster of its data directory. That cluster decides, whatever the
/// settings say.
pub(super) async fn log_returned(node: &Node) {
    // Only a node that has stopped cannot tell.
    let Ok(founders) = node.founders().await else {
        return;
    };

    let votes = founders.iter().any(|founder| founder.id == node.id());
    let role = if votes { "as a founder" } else { "without a vote" };
    info!(target: ROLE_TARGET, "this node has returned {role}, because that is its role in the cluster of its data directory");
}
