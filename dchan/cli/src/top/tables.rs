//! The tables of the first page: channels, services and nodes, and topics, batches and outboxes if there are any.
//!
//! A `Table` only names one of them. Its `grid` is the content: the columns, and the rows of one snapshot. A row
//! is highlighted by the *level* of the worst *trouble*, or problem, that the snapshot reports for it: 2 is critical,
//! and 1 a warning.

use std::cmp::Reverse;

use dchan::overview::{
    ChannelRow, CopyState, NodeRow, ServiceRow, Snapshot,
    units::{millis, short, time},
};

use super::{
    batches::{BATCHES, batch_row},
    chart::chart,
    grid::{CHART_RANK, Column, Grid},
    look::Capabilities,
    outboxes::{OUTBOXES, outbox_row},
    row::{Cell, Row, highlight, node_label},
    text::escaped,
    topics::{TOPICS, topic_row},
};

/// How wide a chart in a table is.
const CHART_WIDTH: usize = 10;
/// Separates the words that a filter finds a row by. Nobody can type it, so no filter matches across two words.
const WORD_SEPARATOR: &str = "\n";

// The arguments of a column are its head, the snapshot's field by which troubles highlight it, its width, and its rank.
// On a narrow screen, the column with the highest rank is left out first.
const CHANNELS: [Column; 9] = [
    Column::number("in/s", "in", 4, 8),
    Column::number("out/s", "out", 5, 5),
    Column::number("waiting", "waiting", 7, 0),
    Column::text("last hour", "past", CHART_WIDTH, CHART_RANK),
    Column::number("oldest", "oldest", 6, 3),
    Column::number("running", "running", 7, 7),
    Column::number("delayed", "later", 7, 4),
    Column::number("failed", "failed", 6, 1),
    Column::number("workers", "workers", 7, 6),
];

pub(super) const SERVICES: [Column; 6] = [
    Column::number("calls/s", "rate", 7, 1),
    Column::number("p50", "p50", 7, 4),
    Column::number("p99", "p99", 7, 0),
    Column::text("last hour", "past", CHART_WIDTH, CHART_RANK),
    Column::number("busy", "busy", 9, 2),
    Column::number("errors/s", "errors", 8, 3),
];

/// The column `queues` is shown only if the cluster has replicated queues, and `singletons` only if it also has singletons.
const NODES: [Column; 7] = [
    Column::text("state", "silent", 13, 0),
    Column::text("role", "leads", 6, 2),
    Column::number("round trip", "trip", 10, 3),
    Column::number("seen by", "hears", 8, 1),
    Column::number("version", "version", 7, 4),
    Column::text("queues", "copy", 14, 1),
    Column::text("singletons", "singletons", 16, 1),
];

/// One of the tables.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Table {
    Channels,
    Services,
    Nodes,
    Topics,
    Batches,
    Outboxes,
}

impl Table {
    pub(super) const ALL: [Self; 6] =
        [Self::Channels, Self::Services, Self::Nodes, Self::Topics, Self::Batches, Self::Outboxes];

    /// Whether the table takes room on the screen. Many clusters have no topics, batches or outboxes.
    pub(super) fn is_used(self, snapshot: &Snapshot) -> bool {
        match self {
            Self::Channels | Self::Services | Self::Nodes => true,
            Self::Topics => !snapshot.topics.is_empty(),
            Self::Batches => !snapshot.batches.is_empty(),
            Self::Outboxes => !snapshot.outboxes.is_empty(),
        }
    }

    pub(super) fn title(self, snapshot: &Snapshot) -> &'static str {
        match self {
            Self::Channels if snapshot.channels.iter().any(may_be_queue) => "queues",
            Self::Channels => "channels",
            Self::Services => "services",
            Self::Nodes => "nodes",
            Self::Topics => "topics",
            Self::Batches => "batches",
            Self::Outboxes => "outboxes",
        }
    }

    pub(super) fn columns(self, snapshot: &Snapshot) -> &'static [Column] {
        match self {
            Self::Channels => &CHANNELS,
            Self::Services => &SERVICES,
            Self::Nodes if snapshot.copies.is_empty() => &NODES[..NODES.len() - 2],
            Self::Nodes if snapshot.singletons.is_empty() => &NODES[..NODES.len() - 1],
            Self::Nodes => &NODES,
            Self::Topics => &TOPICS,
            Self::Batches => &BATCHES,
            Self::Outboxes => &OUTBOXES,
        }
    }

    /// The rows, each with the words that a filter finds it by.
    fn rows(self, snapshot: &Snapshot, terminal: Capabilities) -> Vec<(Row, String)> {
        match self {
            Self::Channels => snapshot
                .channels
                .iter()
                .map(|row| (channel(row, terminal), words_of_channel(snapshot, row)))
                .collect(),
            Self::Services => snapshot
                .services
                .iter()
                .map(|row| (service(row, terminal), words_of_service(snapshot, row)))
                .collect(),
            Self::Nodes => snapshot
                .nodes
                .iter()
                .map(|row| (node(snapshot, row, terminal), node_label(snapshot, &row.name)))
                .collect(),
            Self::Topics => snapshot
                .topics
                .iter()
                .map(|row| (topic_row(row, terminal), row.name.clone()))
                .collect(),
            Self::Batches => snapshot
                .batches
                .iter()
                .map(|row| (batch_row(row, terminal), [&*row.id, &*row.queue].join(WORD_SEPARATOR)))
                .collect(),
            Self::Outboxes => snapshot
                .outboxes
                .iter()
                .map(|row| (outbox_row(row, terminal), row.name.clone()))
                .collect(),
        }
    }

    /// The table with the rows that contain `filter`: first those with troubles, then by name.
    pub(super) fn grid(self, snapshot: &Snapshot, filter: &str, terminal: Capabilities) -> Grid {
        let columns = self.columns(snapshot);
        let all_rows = self.rows(snapshot, terminal);
        let total = match self {
            // A snapshot lists only the oldest batches.
            Self::Batches => snapshot.batch_count,
            _ => all_rows.len(),
        };

        let mut rows = Vec::new();
        for (mut row, words) in all_rows {
            if contains(&words, filter) {
                let path = row.target.key().to_owned();
                highlight(&mut row, columns, &snapshot.troubles, &[&path]);
                rows.push(row);
            }
        }
        // The snapshot is sorted by name, and this stable sort keeps that order within a level.
        rows.sort_by_key(|row| Reverse(row.level));

        let mut name = self.title(snapshot);
        if name == "queues" && snapshot.channels.iter().any(|row| !row.queue) {
            name = "queues, channels";
        }

        let title = counted_title(&name.to_uppercase(), rows.len(), total);
        let grid = Grid::new(title, columns, rows);
        if self == Self::Nodes {
            grid.with_whole_names()
        } else {
            grid.with_whole_title()
        }
    }
}

/// `NODES 8`, or `NODES 3 of 8` if rows are left out.
pub(super) fn counted_title(name: &str, shown: usize, total: usize) -> String {
    if shown < total {
        format!("{name} {shown} of {total}")
    } else {
        format!("{name} {shown}")
    }
}

/// Whether a text contains the filter, regardless of case.
pub(super) fn contains(text: &str, filter: &str) -> bool {
    text.to_lowercase().contains(&filter.to_lowercase())
}

/// What a filter finds a channel by: its name, its nodes, and why jobs have failed.
fn words_of_channel(snapshot: &Snapshot, channel: &ChannelRow) -> String {
    let mut words = vec![channel.name.clone()];
    for worker in &channel.workers {
        words.extend([node_label(snapshot, &worker.node), worker.reason.clone()]);
    }
    words.extend(channel.reasons.iter().map(|failed| failed.reason.clone()));

    words.join(WORD_SEPARATOR)
}

/// What a filter finds a service by: its name and its nodes.
fn words_of_service(snapshot: &Snapshot, service: &ServiceRow) -> String {
    let mut words = vec![service.name.clone()];
    words.extend(service.servers.iter().map(|server| node_label(snapshot, &server.node)));

    words.join(WORD_SEPARATOR)
}

fn channel(channel: &ChannelRow, terminal: Capabilities) -> Row {
    let mut running = Cell::optional(channel.running.map(|running| running as f64), short);
    if channel.paused {
        running.text = "paused".into();
    } else if channel.sought > 0 {
        running.text += &format!("+{}?", short(channel.sought as f64));
    }
    // `arrived` and `done` are per second, `past` is the backlog of each minute, and `later` counts delayed jobs. A
    // full bar stands for a backlog of at least ten seconds of work, so that a busy channel does not look overloaded.
    let min_top = 10.0 * channel.done + 10.0;

    let cells = vec![
        Cell::number(channel.arrived, short),
        Cell::number(channel.done, short),
        job_count(channel, channel.waiting, terminal),
        Cell::text(chart(&channel.past, min_top, CHART_WIDTH)),
        Cell::optional(channel.oldest, time),
        running,
        Cell::optional(channel.later.map(|later| later as f64), short),
        job_count(channel, channel.failed, terminal),
        Cell::number(channel.workers.len() as f64, short),
    ];
    Row::of_entity("channel", &channel.name, cells, terminal)
}

fn service(service: &ServiceRow, terminal: Capabilities) -> Row {
    // The chart shows the p99 of each minute. Its median, `usual`, reaches at most half of the height.
    let min_top = 2.0 * service.usual.unwrap_or_default();

    let cells = vec![
        Cell::number(service.rate, short),
        number_or_dash(service.p50, millis, terminal),
        number_or_dash(service.p99, millis, terminal),
        Cell::text(chart(&service.past, min_top, CHART_WIDTH)),
        busy(service.busy, service.places),
        Cell::number(service.errors, short),
    ];
    Row::of_entity("service", &service.name, cells, terminal)
}

fn node(snapshot: &Snapshot, node: &NodeRow, terminal: Capabilities) -> Row {
    // These two cells show a text, but are sorted by a number. `hears` other nodes have a working connection to this
    // one, out `of` those that have or want one.
    let state = Cell { number: node.silent, ..Cell::text(state(node)) };
    let seen_by =
        Cell { number: node.hears as f64, ..Cell::text(format!("{}/{}", node.hears, node.of)) };

    let cells = vec![
        state,
        Cell::text(role(node)),
        number_or_dash(node.trip, millis, terminal),
        seen_by,
        Cell::text(escaped(&node.version, terminal)),
        Cell::text(copy(snapshot, node)),
        Cell::text(escaped(&singletons(snapshot, node), terminal)),
    ];
    Row::of_node(snapshot, &node.name, cells, terminal)
}

/// For how long a node has been up or, if it does not respond, silent. `silent` is 0 while it responds.
pub(super) fn state(node: &NodeRow) -> String {
    if node.silent == 0.0 {
        format!("up {}", time(node.up))
    } else {
        format!("silent {}", time(node.silent))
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

/// The state of a node's copy of the replicated queues. Empty if the node has none.
pub(super) fn copy(snapshot: &Snapshot, node: &NodeRow) -> String {
    match snapshot.copies.iter().find(|copy| copy.node == node.name) {
        Some(copy) if copy.leads => format!("{}, leads", copy.state),
        // Operators wait for "in step" before they give up another copy, which is safe only once this one votes.
        Some(copy) if copy.state == CopyState::InStep && !copy.votes => "no vote yet".into(),
        Some(copy) => copy.state.to_string(),
        None => String::new(),
    }
}

/// The names of the singletons that a node holds.
fn singletons(snapshot: &Snapshot, node: &NodeRow) -> String {
    let held = snapshot.singletons.iter().filter(|singleton| singleton.node == node.name);
    let names: Vec<_> = held.map(|singleton| singleton.name.as_str()).collect();
    names.join(", ")
}

/// A number, or a dash if it is unknown.
pub(super) fn number_or_dash(
    number: Option<f64>,
    format: fn(f64) -> String,
    terminal: Capabilities,
) -> Cell {
    number.map_or_else(|| Cell::text(terminal.spell("–")), |number| Cell::number(number, format))
}

/// Until a leader has answered, any name without a plain receiver may be that of a queue.
fn may_be_queue(channel: &ChannelRow) -> bool {
    channel.queue || (channel.incomplete && channel.workers.iter().all(|worker| worker.places > 0))
}

/// A number of jobs, or a dash for a 0 that may be wrong because no leader of the replicated queues has answered. Such
/// a queue must not look empty.
pub(super) fn job_count(channel: &ChannelRow, count: u64, terminal: Capabilities) -> Cell {
    let is_unknown = count == 0 && channel.incomplete;
    let number = if is_unknown { None } else { Some(count as f64) };
    number_or_dash(number, short, terminal)
}

/// How many calls run, and how many can.
pub(super) fn busy(busy: u64, slots: u64) -> Cell {
    let text = format!("{}/{}", short(busy as f64), short(slots as f64));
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
