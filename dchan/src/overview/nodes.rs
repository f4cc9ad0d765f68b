//! Builds the rows of the node table.

use std::collections::BTreeMap;

use dchan_core::{NodeId, View};

use super::{LinkRow, NodeRow, gather::Known, parts::Parts, report::LinkReport, units::time};

/// A connection that drops this many times within an hour is reported.
pub(super) const MANY_CUTS: u64 = 5;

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
        // Others may have heard it for the last time before this node began to ask.
        let silences = links.iter().filter_map(|(_, link)| link.silent);
        NodeRow {
            name: node.addr.clone(),
            silent: if node.is_silent { silences.fold(node.silence(), f64::max) } else { 0.0 },
            up: said.map_or(0.0, |said| said.uptime),
            version: said.map_or_else(String::new, |said| said.version.clone()),
            votes: parts.founders.iter().any(|founder| founder.id == *id),
            leads: view.leader == Some(*id),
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

/// The row for a connection, if there is trouble with it.
fn trouble(from: &str, link: &LinkReport) -> Option<LinkRow> {
    let what = match link.silent {
        Some(silent) if !link.is_up => format!("silent {}", time(silent)),
        _ if link.cuts >= MANY_CUTS => format!("{} drops in the last hour", link.cuts),
        _ => return None,
    };
    Some(LinkRow { node: from.into(), what, cuts: link.cuts })
}
