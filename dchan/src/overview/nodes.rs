//! Builds the rows of the node table.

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

/// `trips`: the round trips from the node that asks, in milliseconds.
pub(super) fn rows(
    known: &Known,
    view: &View,
    parts: &Parts<'_>,
    trips: &BTreeMap<NodeId, f64>,
) -> Vec<NodeRow> {
    let rows = known.nodes.iter().map(|(id, node)| {
        let said = node.report.as_ref();
        let links = parts.links_to.get(id).map_or(&[][..], |links| links);
        let links: Vec<_> = links.iter().filter(|(_, link)| is_current(link, node)).collect();
        // The last node that heard it may have done so before this one began to ask.
        let silences = links.iter().map(|(_, link)| link.silent.unwrap_or(0.0));
        let silent_for_all = silences.reduce(f64::min).unwrap_or(0.0);
        NodeRow {
            name: node.addr.clone(),
            silent: if node.is_silent {
                silent_for_all.max(node.silence())
            } else {
                0.0
            },
            up: said.map_or(0.0, |said| said.uptime),
            version: said.map_or_else(String::new, |said| said.version.clone()),
            votes: parts.founders.iter().any(|founder| founder.id == *id),
            // A leader that has lost its quorum stays in the view as the leader.
            leads: view.leader == Some(*id)
                && said.map_or(!parts.has_no_quorum, |said| said.has_leader),
            trip: trips.get(id).copied().filter(|_| !node.is_silent),
            hears: links.iter().filter(|(_, link)| link.is_up).count(),
            of: links.len(),
            links: links.iter().filter_map(|(from, link)| trouble(from, link)).collect(),
        }
    });
    let mut rows: Vec<_> = rows.collect();
    rows.sort_by(|a, b| a.name.cmp(&b.name));
    rows
}

/// Whether the state of a connection says something about the present process of the node that it leads to. A
/// connection that has ended stays silent for as long as nobody needs another one.
fn is_current(link: &LinkReport, to: &KnownNode) -> bool {
    let Some(silent) = link.silent.filter(|_| !link.is_up && !to.is_silent) else {
        return true;
    };
    if link.cuts >= MANY_CUTS {
        return true;
    }
    let uptime = to.report.as_ref().map_or(f64::INFINITY, |report| report.uptime);
    link.is_awaited.unwrap_or(silent < uptime) && silent.min(uptime) >= BROKEN_LINK_SECONDS
}

/// The row for a connection, if there is trouble with it.
fn trouble(from: &str, link: &LinkReport) -> Option<LinkRow> {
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
        assert!(counts(Some(true), 20.0, 10.0));
        assert!(!counts(Some(false), 20.0, 100.0), "nobody needs the connection");
        assert!(!counts(Some(true), 20.0, 1.0), "the node has just restarted");
        assert!(!counts(Some(true), 1.0, 100.0), "a heartbeat is late");
        assert!(counts(None, 20.0, 100.0));
        assert!(!counts(None, 20.0, 10.0), "release 0.3 has last heard an earlier process");
    }
}
