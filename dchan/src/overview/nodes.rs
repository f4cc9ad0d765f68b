//! Builds the rows of the node table.
//!
//! The *observer* is the node that takes the snapshot. A node is *silent* if it does not answer the observer. A *link*
//! is another node's report about its own connection to that node, and a *cut* is a connection that has ended in a
//! fault.

use std::collections::BTreeMap;

use dchan_core::{NodeId, View};
use dchan_report::internal::LinkReport;

use super::{
    LinkRow, NodeRow,
    gather::{Known, KnownNode},
    parts::Parts,
    units::time,
};

/// A connection that drops this many times within an hour is reported.
pub(super) const MANY_CUTS: u64 = 5;
/// The status of a connection with [jitter](LinkReport::has_jitter).
pub(super) const JITTER: &str = "many round trips take longer than 250 ms";
/// A connection to a node that answers is reported after it has been silent for this many seconds.
const BROKEN_LINK_SECONDS: f64 = 3.0;

/// Returns a row for each known node, sorted by name. `round_trips` are those from the observer, in milliseconds.
pub(super) fn rows(
    known: &Known,
    view: &View,
    parts: &Parts<'_>,
    round_trips: &BTreeMap<NodeId, f64>,
) -> Vec<NodeRow> {
    let mut rows: Vec<_> = known
        .nodes
        .iter()
        .map(|(id, node)| row(*id, node, view, parts, round_trips.get(id).copied()))
        .collect();
    rows.sort_by(|a, b| a.name.cmp(&b.name));
    rows
}

fn row(
    id: NodeId,
    node: &KnownNode,
    view: &View,
    parts: &Parts<'_>,
    round_trip: Option<f64>,
) -> NodeRow {
    let report = node.report.as_ref();
    let all_links = parts.links_to.get(&id).into_iter().flatten();
    let links: Vec<_> = all_links.filter(|(_, link)| is_current(link, node)).collect();

    let silent = if node.is_silent {
        // The node may have fallen silent before the observer began to ask. The shortest silence on the other nodes'
        // connections tells when any of them has last heard it.
        let silences = links.iter().map(|(_, link)| link.silent.unwrap_or(0.0));
        let silent_for_all = silences.reduce(f64::min).unwrap_or(0.0);
        silent_for_all.max(node.silence())
    } else {
        0.0
    };

    // A leader that has lost its quorum stays in the view as the leader.
    let has_quorum = report.map_or(!parts.has_no_quorum, |report| report.has_leader);

    NodeRow {
        name: node.addr.clone(),
        display_name: node.name.clone(),
        silent,
        up: report.map_or(0.0, |report| report.uptime),
        version: report.map_or_else(String::new, |report| report.version.clone()),
        votes: parts.founders.iter().any(|founder| founder.id == id),
        leads: view.leader == Some(id) && has_quorum,
        trip: if node.is_silent { None } else { round_trip },
        hears: links.iter().filter(|(_, link)| link.is_up).count(),
        of: links.len(),
        links: links.iter().filter_map(|(from, link)| faulty_link(from, link)).collect(),
    }
}

/// Whether the state of a connection says something about the present process of the node that it leads to. A
/// connection that has ended stays silent for as long as nobody needs another one.
fn is_current(link: &LinkReport, to: &KnownNode) -> bool {
    // The only doubtful case is a connection that is down although its node answers the observer.
    let Some(silent) = link.silent.filter(|_| !link.is_up && !to.is_silent) else {
        return true;
    };
    if link.cuts >= MANY_CUTS {
        return true;
    }

    // A node without a report is taken to have run for ever, so that only the silence decides.
    let uptime = to.report.as_ref().map_or(f64::INFINITY, |report| report.uptime);
    // A short silence is a late heartbeat, and a node that has just restarted has had no time to connect.
    link.is_awaited && silent.min(uptime) >= BROKEN_LINK_SECONDS
}

/// Returns the row for a connection, or `None` if the connection is healthy.
fn faulty_link(from: &str, link: &LinkReport) -> Option<LinkRow> {
    let what = match link.silent {
        Some(silent) if !link.is_up => format!("silent {}", time(silent)),
        _ if link.cuts >= MANY_CUTS => format!("{} drops in the last hour", link.cuts),
        _ if link.is_detoured => "relayed by another node".into(),
        _ if link.has_jitter => JITTER.into(),
        _ => return None,
    };
    Some(LinkRow { node: from.into(), what, cuts: link.cuts })
}

#[cfg(test)]
mod tests {
    use super::*;
    use dchan_report::internal::Report;

    #[test]
    fn a_silent_connection_counts_only_if_it_is_needed_and_the_node_was_there() {
        let counts = |is_awaited, silent, uptime| {
            let link = LinkReport { is_awaited, silent: Some(silent), ..LinkReport::default() };
            is_current(&link, &KnownNode::answering(Report { uptime, ..Report::default() }))
        };
        assert!(counts(true, 20.0, 10.0));
        assert!(!counts(false, 20.0, 100.0), "nobody needs the connection");
        assert!(!counts(true, 20.0, 1.0), "the node has just restarted");
        assert!(!counts(true, 1.0, 100.0), "a heartbeat is late");
    }
}
