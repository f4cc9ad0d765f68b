//! The detail view of a channel, service or node.
//!
//! Each of these is an *entity*, with the *path* `channel/NAME`, `service/NAME` or `node/NAME`. Its page has a line of
//! *facts* (its numbers), a chart of the last hour, and tables, which the code calls grids. A *trouble* is a problem
//! that the snapshot reports, and highlights the rows that it concerns.

use std::cmp::Reverse;

use dchan::overview::{
    ChannelRow, JobRow, NodeRow, ReasonRow, ServerRow, ServiceRow, Snapshot, WorkerRow,
    units::{millis, short, time},
};
use dchan_report::internal::JobCause;

use super::{
    dispatch,
    grid::{Column, Grid},
    look::Capabilities,
    row::{Cell, FailedJob, Row, Target, highlight},
    tables::{SERVICES, busy, job_count, number_or_dash, role, state},
    text::escaped,
    topics::subscriptions,
};

// The arguments of a column are its head, the snapshot's field by which troubles highlight it, its width, and its rank.
// On a narrow screen, the column with the highest rank is left out first.
const WORKERS: [Column; 4] = [
    Column::text("oldest job", "job", 24, 3),
    Column::number("runtime", "age", 7, 2),
    Column::number("done/min", "done", 8, 1),
    Column::number("fails/min", "fails", 9, 0),
];
const RECEIVERS: [Column; 1] = [Column::number("read/min", "done", 8, 0)];
const LINKS: [Column; 2] =
    [Column::text("status", "what", 24, 0), Column::number("drops/h", "cuts", 7, 1)];
pub(super) const JOBS: [Column; 2] =
    [Column::number("attempts", "attempts", 8, 1), Column::number("age", "ago", 6, 0)];

/// The lowest value that a full bar stands for in the chart of a channel's backlog.
const MIN_BACKLOG_TOP: f64 = 10.0;

/// The last hour of a channel's backlog, or of a service's latency.
pub(super) struct History<'a> {
    /// One value for each minute, the newest last.
    pub(super) values: &'a [f64],
    /// The lowest value that a full bar of the chart stands for.
    pub(super) min_top: f64,
    /// The highest value, with its unit.
    pub(super) highest: String,
}

impl<'a> History<'a> {
    /// `None` if there are no values.
    fn new(values: &'a [f64], min_top: f64, format: fn(f64) -> String) -> Option<Self> {
        let highest = values.iter().copied().reduce(f64::max)?;
        Some(Self { values, min_top, highest: format(highest) })
    }
}

/// A channel, a service or a node.
#[derive(Clone, Copy, Debug)]
pub(super) enum Entity<'a> {
    Channel(&'a ChannelRow),
    Service(&'a ServiceRow),
    Node(&'a NodeRow),
}

impl<'a> Entity<'a> {
    /// Finds the entity with the path `channel/NAME`, `service/NAME` or `node/NAME`.
    pub(super) fn find(snapshot: &'a Snapshot, path: &str) -> Option<Self> {
        let (kind, name) = path.split_once('/')?;
        match kind {
            "channel" => snapshot.channels.iter().find(|row| row.name == name).map(Self::Channel),
            "service" => snapshot.services.iter().find(|row| row.name == name).map(Self::Service),
            _ => snapshot.nodes.iter().find(|row| row.name == name).map(Self::Node),
        }
    }

    /// What the entity is, in words.
    pub(super) fn kind(self) -> &'static str {
        match self {
            Self::Channel(ChannelRow { paused: true, .. }) => "queue, paused",
            Self::Channel(ChannelRow { queue: true, .. }) => "queue",
            Self::Channel(_) => "channel",
            Self::Service(_) => "service",
            Self::Node(_) => "node",
        }
    }

    pub(super) fn is_queue(self) -> bool {
        matches!(self, Self::Channel(ChannelRow { queue: true, .. }))
    }

    /// The entity's numbers, as pairs of a name and a value. A value that explains itself has an empty name.
    pub(super) fn facts(self, terminal: Capabilities) -> Vec<(&'static str, String)> {
        let facts = match self {
            Self::Channel(channel) => facts_of_channel(channel, terminal),
            Self::Service(service) => facts_of_service(service, terminal),
            Self::Node(node) => vec![
                ("", escaped(&node.display_name, terminal)),
                ("", state(node)),
                ("", role(node).into()),
                ("round trip", number_or_dash(node.trip, millis, terminal).text),
                ("seen by", format!("{}/{}", node.hears, node.of)),
                ("version", escaped(&node.version, terminal)),
            ],
        };

        facts.into_iter().filter(|(_, value)| !value.is_empty()).collect()
    }

    /// The entity's last hour. `None` for a node, and if there are no values.
    pub(super) fn history(self) -> Option<History<'a>> {
        match self {
            Self::Channel(channel) => History::new(&channel.past, MIN_BACKLOG_TOP, short),
            Self::Service(service) => History::new(&service.past, 0.0, millis),
            Self::Node(_) => None,
        }
    }

    /// The tables of the entity's page, without the empty ones. `path` is the entity's own path.
    pub(super) fn grids(
        self,
        snapshot: &Snapshot,
        path: &str,
        terminal: Capabilities,
    ) -> Vec<Grid> {
        let mut grids = match self {
            Self::Channel(channel) => grids_of_channel(snapshot, channel, terminal),
            Self::Service(service) => grids_of_service(snapshot, service, terminal),
            Self::Node(node) => grids_of_node(snapshot, node, terminal),
        };

        for grid in &mut grids {
            for row in &mut grid.rows {
                // A row shows only the troubles that concern both entities, such as a worker's node and its channel.
                if let Target::Entity(row_path) = row.target.clone() {
                    highlight(row, &grid.columns, &snapshot.troubles, &[path, &row_path]);
                }
            }
            grid.rows.sort_by_key(|row| Reverse(row.level));
        }

        grids.retain(|grid| !grid.rows.is_empty());
        grids
    }
}

/// A fact that does not apply to the channel has an empty value, which `Entity::facts` leaves out.
fn facts_of_channel(channel: &ChannelRow, terminal: Capabilities) -> Vec<(&'static str, String)> {
    // `dispatch` has what only a queue has, such as its limits and the jobs that these hold back.
    let dispatch = &channel.dispatch;
    let held_back = if dispatch.held_back > 0 {
        let limit = escaped(&dispatch.held_back_by, terminal);
        format!("{} by {limit}", short(dispatch.held_back as f64))
    } else {
        String::new()
    };
    let count = |count: Option<u64>| count.map_or_else(String::new, |count| short(count as f64));

    vec![
        ("in", short(channel.arrived) + "/s"),
        ("out", short(channel.done) + "/s"),
        ("waiting", job_count(channel, channel.waiting, terminal).text),
        ("oldest", channel.oldest.map_or_else(String::new, time)),
        ("running", count(channel.running)),
        ("sought", count(Some(channel.sought).filter(|jobs| *jobs > 0))),
        ("delayed", count(channel.later)),
        ("limits", escaped(&dispatch.limits, terminal)),
        ("held back", held_back),
        ("memory", size(dispatch.memory)),
        ("disk", size(dispatch.disk)),
    ]
}

/// Returns an empty text for 0, which hides the fact.
fn size(bytes: u64) -> String {
    if bytes == 0 {
        String::new()
    } else {
        dchan_report::internal::ByteSize(bytes).to_string()
    }
}

fn facts_of_service(service: &ServiceRow, terminal: Capabilities) -> Vec<(&'static str, String)> {
    vec![
        ("calls", short(service.rate) + "/s"),
        ("p50", number_or_dash(service.p50, millis, terminal).text),
        ("p99", number_or_dash(service.p99, millis, terminal).text),
        ("usual p99", service.usual.map_or_else(String::new, millis)),
        ("busy", busy(service.busy, service.places).text),
        ("errors", short(service.errors) + "/s"),
    ]
}

/// The workers or receivers, the failed jobs with a table for each reason, and what decides the next jobs.
fn grids_of_channel(
    snapshot: &Snapshot,
    channel: &ChannelRow,
    terminal: Capabilities,
) -> Vec<Grid> {
    // `running` is `None` for a channel with only plain receivers. `channel.workers` lists those, too.
    let has_workers = channel.queue || channel.running.is_some();

    let mut rows = Vec::new();
    for worker in &channel.workers {
        let cells = if has_workers {
            worker_cells(worker, terminal)
        } else {
            vec![Cell::number(worker.done, short)]
        };
        rows.push(Row::of_node(snapshot, &worker.node, cells, terminal));
    }
    let consumers = if has_workers {
        counted_grid("WORKERS", &WORKERS, rows)
    } else {
        counted_grid("RECEIVERS", &RECEIVERS, rows)
    };

    let mut grids = vec![consumers];
    grids.extend(channel.reasons.iter().map(|reason| failed_jobs(reason, terminal)));
    grids.extend(dispatch::grids(&channel.dispatch, terminal));
    grids.push(subscriptions(std::slice::from_ref(channel), terminal));
    grids
}

fn grids_of_service(
    snapshot: &Snapshot,
    service: &ServiceRow,
    terminal: Capabilities,
) -> Vec<Grid> {
    let mut rows = Vec::new();
    for server in &service.servers {
        let cells = server_cells(server, terminal);
        rows.push(Row::of_node(snapshot, &server.node, cells, terminal));
    }

    vec![counted_grid("SERVERS", &server_columns(), rows)]
}

/// What runs on a node, and its connections with trouble.
fn grids_of_node(snapshot: &Snapshot, node: &NodeRow, terminal: Capabilities) -> Vec<Grid> {
    let mut workers = Vec::new();
    for channel in &snapshot.channels {
        for worker in channel.workers.iter().filter(|worker| worker.node == node.name) {
            let cells = worker_cells(worker, terminal);
            workers.push(Row::of_entity("channel", &channel.name, cells, terminal));
        }
    }

    let mut servers = Vec::new();
    for service in &snapshot.services {
        for server in service.servers.iter().filter(|server| server.node == node.name) {
            let cells = server_cells(server, terminal);
            servers.push(Row::of_entity("service", &service.name, cells, terminal));
        }
    }

    let mut links = Vec::new();
    for link in &node.links {
        let cells =
            vec![Cell::text(escaped(&link.what, terminal)), Cell::number(link.cuts as f64, short)];
        links.push(Row::of_node(snapshot, &link.node, cells, terminal));
    }

    vec![
        counted_grid("WORKS ON", &WORKERS, workers),
        counted_grid("SERVICES", &server_columns(), servers),
        counted_grid("FAULTY CONNECTIONS", &LINKS, links),
    ]
}

/// A table whose title says how many rows it has.
fn counted_grid(title: &str, columns: &[Column], rows: Vec<Row>) -> Grid {
    Grid::new(format!("{title} {}", rows.len()), columns, rows).with_whole_names()
}

/// The cells for the columns [`WORKERS`].
fn worker_cells(worker: &WorkerRow, terminal: Capabilities) -> Vec<Cell> {
    // Only the oldest job is named, and the worker's other jobs are counted behind it.
    let others = match worker.running {
        0 | 1 => String::new(),
        running => format!(" +{}", running - 1),
    };

    vec![
        Cell::text(escaped(&worker.job, terminal) + &others),
        Cell::optional((worker.running > 0).then_some(worker.age), time),
        Cell::number(worker.done, short),
        Cell::number(worker.fails, short),
    ]
}

/// The columns of the table of services, without their charts.
fn server_columns() -> Vec<Column> {
    SERVICES.into_iter().filter(|column| !column.is_chart()).collect()
}

/// The cells for the [`server_columns`].
fn server_cells(server: &ServerRow, terminal: Capabilities) -> Vec<Cell> {
    vec![
        Cell::number(server.rate, short),
        number_or_dash(server.p50, millis, terminal),
        number_or_dash(server.p99, millis, terminal),
        busy(server.busy, server.places),
        Cell::number(server.errors, short),
    ]
}

/// The table of the newest jobs that have failed for one reason.
fn failed_jobs(failed: &ReasonRow, terminal: Capabilities) -> Grid {
    let mut rows = Vec::new();
    for job in &failed.jobs {
        let name = escaped(&job.job, terminal);
        let target = Target::Job(FailedJob {
            id: job.id.clone(),
            name: name.clone(),
            reason: failed.reason.clone(),
            count: failed.count,
            cursor: failed.cursor.clone(),
            lacks_members: job.cause == Some(JobCause::IncompleteBatch),
        });
        rows.push(Row::new(name, job_cells(job), target));
    }

    let reason = escaped(&failed.reason, terminal);
    let title = format!("FAILED {}  {reason}", short(failed.count as f64));
    Grid::new(title, &JOBS, rows).with_wide_names()
}

/// The cells for the columns [`JOBS`].
pub(super) fn job_cells(job: &JobRow) -> Vec<Cell> {
    vec![Cell::number(job.attempts, short), Cell::number(job.ago, time)]
}
