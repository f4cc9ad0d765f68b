//! The tables of the first page: channels, services and nodes.

use dchan::overview::{
    ChannelRow, CopyState, NodeRow, ServiceRow, Snapshot,
    units::{millis, short, time},
};

use super::{
    chart::chart,
    grid::{CHART_RANK, Column, Grid},
    look::Capabilities,
    row::{Cell, Row, Target, mark},
    text::{Side, escaped},
};

/// How wide a chart in a table is.
const CHART_WIDTH: usize = 10;

/// A column with a number.
pub(super) const fn number(
    head: &'static str,
    field: &'static str,
    width: usize,
    rank: u8,
) -> Column {
    Column { head, field, width, side: Side::Right, rank }
}

/// A column with a text.
pub(super) const fn text(
    head: &'static str,
    field: &'static str,
    width: usize,
    rank: u8,
) -> Column {
    Column { head, field, width, side: Side::Left, rank }
}

const CHANNELS: [Column; 9] = [
    number("in/s", "in", 4, 6),
    number("out/s", "out", 5, 5),
    number("waiting", "waiting", 7, 0),
    text("last hour", "past", CHART_WIDTH, CHART_RANK),
    number("oldest", "oldest", 6, 3),
    number("running", "running", 7, 7),
    number("later", "later", 5, 4),
    number("failed", "failed", 6, 1),
    number("workers", "workers", 7, 8),
];

pub(super) const SERVICES: [Column; 6] = [
    number("calls/s", "rate", 7, 1),
    number("p50", "p50", 7, 4),
    number("p99", "p99", 7, 0),
    text("last hour", "past", CHART_WIDTH, CHART_RANK),
    number("busy", "busy", 9, 2),
    number("errors/s", "errors", 8, 3),
];

/// The last two columns are only shown if the cluster has replicated queues, and singletons.
const NODES: [Column; 7] = [
    text("state", "silent", 13, 0),
    text("role", "leads", 6, 2),
    number("round trip", "trip", 10, 3),
    number("seen by", "hears", 8, 1),
    number("version", "version", 7, 4),
    text("queues", "copy", 14, 1),
    text("singletons", "singletons", 16, 1),
];

/// One of the three tables.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Table {
    Channels,
    Services,
    Nodes,
}

impl Table {
    pub(super) const ALL: [Self; 3] = [Self::Channels, Self::Services, Self::Nodes];

    pub(super) fn title(self) -> &'static str {
        match self {
            Self::Channels => "channels",
            Self::Services => "services",
            Self::Nodes => "nodes",
        }
    }

    pub(super) fn columns(self, of: &Snapshot) -> &'static [Column] {
        match self {
            Self::Channels => &CHANNELS,
            Self::Services => &SERVICES,
            Self::Nodes if of.copies.is_empty() => &NODES[..NODES.len() - 2],
            Self::Nodes if of.singletons.is_empty() => &NODES[..NODES.len() - 1],
            Self::Nodes => &NODES,
        }
    }

    /// The rows, each with the words that a filter finds it by.
    fn rows(self, of: &Snapshot, look: Capabilities) -> Vec<(Row, String)> {
        match self {
            Self::Channels => of
                .channels
                .iter()
                .map(|one| (channel(one, look), words_of_channel(one)))
                .collect(),
            Self::Services => of
                .services
                .iter()
                .map(|one| (service(one, look), words_of_service(one)))
                .collect(),
            Self::Nodes => {
                of.nodes.iter().map(|one| (node(of, one, look), one.name.clone())).collect()
            }
        }
    }

    /// The table with the rows that contain `filter`: first those with troubles, then by name.
    pub(super) fn grid(self, of: &Snapshot, filter: &str, look: Capabilities) -> Grid {
        let mut rows = self.rows(of, look);
        let count = rows.len();
        rows.retain(|(_, words)| contains(words, filter));
        let mut rows: Vec<Row> = rows.into_iter().map(|(row, _)| row).collect();
        for row in &mut rows {
            let on = row.target.key().to_owned();
            mark(row, self.columns(of), &of.troubles, &[&on]);
        }
        rows.sort_by_key(|row| std::cmp::Reverse(row.level));
        let found = if rows.len() < count {
            format!("{} of ", rows.len())
        } else {
            String::new()
        };
        Grid::new(format!("{} {found}{count}", self.title().to_uppercase()), self.columns(of), rows)
    }
}

/// Whether a text contains the filter, in capitals or not.
pub(super) fn contains(text: &str, filter: &str) -> bool {
    text.to_lowercase().contains(&filter.to_lowercase())
}

/// What a filter finds a channel by: its name, its nodes, and why jobs have failed.
fn words_of_channel(channel: &ChannelRow) -> String {
    let workers = channel.workers.iter().flat_map(|worker| [&worker.node, &worker.reason]);
    let reasons = channel.reasons.iter().map(|failed| &failed.reason);
    join([&channel.name].into_iter().chain(workers).chain(reasons))
}

fn words_of_service(service: &ServiceRow) -> String {
    join(
        [&service.name]
            .into_iter()
            .chain(service.servers.iter().map(|server| &server.node)),
    )
}

/// Joins words by a character that nobody types.
fn join<'a>(words: impl Iterator<Item = &'a String>) -> String {
    words.map(String::as_str).collect::<Vec<_>>().join("\n")
}

fn channel(channel: &ChannelRow, look: Capabilities) -> Row {
    let mut running = Cell::optional(channel.running.map(|running| running as f64), short);
    if channel.paused {
        running.text = "paused".into();
    }
    let cells = vec![
        Cell::number(channel.arrived, short),
        Cell::number(channel.done, short),
        job_count(channel, channel.waiting, look),
        Cell::text(chart(&channel.past, 10.0 * channel.done + 10.0, CHART_WIDTH)),
        Cell::optional(channel.oldest, time),
        running,
        Cell::optional(channel.later.map(|later| later as f64), short),
        job_count(channel, channel.failed, look),
        Cell::number(channel.workers.len() as f64, short),
    ];
    let target = Target::Entity(format!("channel/{}", channel.name));
    Row { name: escaped(&channel.name, look), cells, level: 0, target }
}

fn service(service: &ServiceRow, look: Capabilities) -> Row {
    let cells = vec![
        Cell::number(service.rate, short),
        known(service.p50, millis, look),
        known(service.p99, millis, look),
        Cell::text(chart(&service.past, 2.0 * service.usual.unwrap_or_default(), CHART_WIDTH)),
        busy(service.busy, service.places),
        Cell::number(service.errors, short),
    ];
    let target = Target::Entity(format!("service/{}", service.name));
    Row { name: escaped(&service.name, look), cells, level: 0, target }
}

fn node(of: &Snapshot, node: &NodeRow, look: Capabilities) -> Row {
    let heard =
        Cell { number: node.hears as f64, ..Cell::text(format!("{}/{}", node.hears, node.of)) };
    let state = Cell { number: node.silent, ..Cell::text(state(node)) };
    let cells = vec![
        state,
        Cell::text(role(node)),
        known(node.trip, millis, look),
        heard,
        Cell::text(escaped(&node.version, look)),
        Cell::text(copy(of, node)),
        Cell::text(escaped(&singletons(of, node), look)),
    ];
    let target = Target::Entity(format!("node/{}", node.name));
    Row { name: escaped(&node.name, look), cells, level: 0, target }
}

/// Since when a node is up or silent.
pub(super) fn state(node: &NodeRow) -> String {
    match node.silent {
        0.0 => format!("up {}", time(node.up)),
        silent => format!("silent {}", time(silent)),
    }
}

/// What a node does for the membership.
pub(super) fn role(node: &NodeRow) -> &'static str {
    match node {
        NodeRow { leads: true, .. } => "leader",
        NodeRow { votes: true, .. } => "voter",
        _ => "",
    }
}

/// How far a node's copy of the replicated queues is. Empty if it has none.
pub(super) fn copy(of: &Snapshot, node: &NodeRow) -> String {
    match of.copies.iter().find(|copy| copy.node == node.name) {
        Some(copy) if copy.leads => format!("{}, leads", copy.state),
        // Operators wait for "in step" before they give up another copy, which is safe only once this one votes.
        Some(copy) if copy.state == CopyState::InStep && !copy.votes => "no vote yet".into(),
        Some(copy) => copy.state.to_string(),
        None => String::new(),
    }
}

/// The names of the singletons that a node holds.
fn singletons(of: &Snapshot, node: &NodeRow) -> String {
    let held = of.singletons.iter().filter(|singleton| singleton.node == node.name);
    Vec::from_iter(held.map(|singleton| singleton.name.as_str())).join(", ")
}

/// A number that may be unknown.
pub(super) fn known(number: Option<f64>, format: fn(f64) -> String, look: Capabilities) -> Cell {
    number.map_or_else(|| Cell::text(look.spell("–")), |number| Cell::number(number, format))
}

/// A number of jobs. A queue whose jobs cannot be counted must not look empty.
pub(super) fn job_count(channel: &ChannelRow, count: u64, look: Capabilities) -> Cell {
    known((count > 0 || !channel.incomplete).then_some(count as f64), short, look)
}

/// How many calls run, and how many can.
pub(super) fn busy(busy: u64, places: u64) -> Cell {
    let text = format!("{}/{}", short(busy as f64), short(places as f64));
    Cell { number: busy as f64, ..Cell::text(text) }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn jobs_that_cannot_be_counted_are_not_shown_as_none() {
        for (incomplete, count, shown) in [(true, 0, "–"), (true, 12, "12"), (false, 0, "0")] {
            let row = json!({ "incomplete": incomplete, "waiting": count, "failed": count });
            let look = Capabilities { is_utf8: true, has_colour: false };
            let cells = channel(&serde_json::from_value(row).unwrap(), look).cells;
            assert_eq!([&cells[2].text, &cells[7].text], [shown; 2]);
        }
    }

    #[test]
    fn a_copy_is_in_step_only_once_it_votes() {
        for (state, votes, shown) in [
            ("in-step", true, "in step"),
            ("in-step", false, "no vote yet"),
            ("missing", false, "missing"),
        ] {
            let copies = json!([{ "node": "a", "state": state, "votes": votes }]);
            let snapshot = json!({ "nodes": [{ "name": "a" }], "copies": copies });
            let snapshot: Snapshot = serde_json::from_value(snapshot).unwrap();
            assert_eq!(copy(&snapshot, &snapshot.nodes[0]), shown);
        }
    }
}
