//! The detail view of a channel, service or node.

use std::cmp::Reverse;

use dchan::overview::{
    ChannelRow, JobRow, NodeRow, ReasonRow, ServerRow, ServiceRow, Snapshot, WorkerRow,
    units::{millis, short, time},
};

use super::{
    dispatch,
    grid::{CHART_RANK, Column, Grid},
    look::Capabilities,
    row::{Cell, FailedJob, Row, Target, mark},
    tables::{SERVICES, busy, job_count, known, number, role, state, text},
    text::escaped,
};

const WORKERS: [Column; 4] = [
    text("oldest job", "job", 24, 3),
    number("runtime", "age", 7, 2),
    number("done/min", "done", 8, 1),
    number("fails/min", "fails", 9, 0),
];
const RECEIVERS: [Column; 1] = [number("read/min", "done", 8, 0)];
const LINKS: [Column; 2] = [text("status", "what", 24, 0), number("drops/h", "cuts", 7, 1)];
pub(super) const JOBS: [Column; 2] =
    [number("attempts", "attempts", 8, 1), number("age", "ago", 6, 0)];

/// A channel, a service or a node.
#[derive(Clone, Copy, Debug)]
pub(super) enum Entity<'a> {
    Channel(&'a ChannelRow),
    Service(&'a ServiceRow),
    Node(&'a NodeRow),
}

impl<'a> Entity<'a> {
    /// Finds `channel/NAME`, `service/NAME` or `node/NAME`.
    pub(super) fn find(of: &'a Snapshot, on: &str) -> Option<Self> {
        let (kind, name) = on.split_once('/')?;
        match kind {
            "channel" => of.channels.iter().find(|one| one.name == name).map(Self::Channel),
            "service" => of.services.iter().find(|one| one.name == name).map(Self::Service),
            _ => of.nodes.iter().find(|one| one.name == name).map(Self::Node),
        }
    }

    /// What it is, in words.
    pub(super) fn kind(self) -> &'static str {
        match self {
            Self::Channel(ChannelRow { replicated: true, paused: true, .. }) => {
                "replicated queue, paused"
            }
            Self::Channel(ChannelRow { replicated: true, .. }) => "replicated queue",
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

    /// Its numbers, with their names.
    pub(super) fn facts(self, look: Capabilities) -> Vec<(&'static str, String)> {
        let facts = match self {
            Self::Channel(channel) => facts_of_channel(channel, look),
            Self::Service(service) => facts_of_service(service, look),
            Self::Node(node) => vec![
                ("", state(node)),
                ("", role(node).into()),
                ("round trip", known(node.trip, millis, look).text),
                ("seen by", format!("{}/{}", node.hears, node.of)),
                ("version", escaped(&node.version, look)),
            ],
        };
        facts.into_iter().filter(|(_, fact)| !fact.is_empty()).collect()
    }

    /// The values of the last hour, the top of their chart at least, and the highest as a text.
    pub(super) fn past(self) -> Option<(&'a [f64], f64, String)> {
        let (past, least, format): (_, _, fn(f64) -> String) = match self {
            Self::Channel(channel) => (&channel.past, 10.0, short),
            Self::Service(service) => (&service.past, 0.0, millis),
            Self::Node(_) => return None,
        };
        let top = past.iter().copied().reduce(f64::max)?;
        Some((past, least, format(top)))
    }

    /// What it consists of. `within` is the text that finds it.
    pub(super) fn grids(self, of: &Snapshot, within: &str, look: Capabilities) -> Vec<Grid> {
        let mut grids = match self {
            Self::Channel(channel) => parts_of_channel(channel, look),
            Self::Service(service) => parts_of_service(service, look),
            Self::Node(node) => parts_of_node(of, node, look),
        };
        for grid in &mut grids {
            for row in &mut grid.rows {
                if let Target::Entity(on) = row.target.clone() {
                    mark(row, &grid.columns, &of.troubles, &[within, &on]);
                }
            }
        }
        grids
            .iter_mut()
            .for_each(|grid| grid.rows.sort_by_key(|row| Reverse(row.level)));
        grids.retain(|grid| !grid.rows.is_empty());
        grids
    }
}

fn facts_of_channel(channel: &ChannelRow, look: Capabilities) -> Vec<(&'static str, String)> {
    let dispatch = &channel.dispatch;
    let held_back = (dispatch.held_back > 0).then(|| {
        format!("{} by {}", short(dispatch.held_back as f64), escaped(&dispatch.held_back_by, look))
    });
    let count = |count: Option<u64>| count.map_or_else(String::new, |count| short(count as f64));
    vec![
        ("in", short(channel.arrived) + "/s"),
        ("out", short(channel.done) + "/s"),
        ("waiting", job_count(channel, channel.waiting, look).text),
        ("oldest", channel.oldest.map_or_else(String::new, time)),
        ("running", count(channel.running)),
        ("later", count(channel.later)),
        ("limits", escaped(&dispatch.limits, look)),
        ("held back", held_back.unwrap_or_default()),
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

fn facts_of_service(service: &ServiceRow, look: Capabilities) -> Vec<(&'static str, String)> {
    vec![
        ("calls", short(service.rate) + "/s"),
        ("p50", known(service.p50, millis, look).text),
        ("p99", known(service.p99, millis, look).text),
        ("usual p99", service.usual.map_or_else(String::new, millis)),
        ("busy", busy(service.busy, service.places).text),
        ("errors", short(service.errors) + "/s"),
    ]
}

/// The workers or receivers, the failed jobs with a table for each reason, and what decides the next jobs.
fn parts_of_channel(channel: &ChannelRow, look: Capabilities) -> Vec<Grid> {
    let has_workers = channel.queue || channel.running.is_some();
    let all = channel.workers.iter().map(|one| {
        let cells = if has_workers {
            worker(one, look)
        } else {
            vec![Cell::number(one.done, short)]
        };
        part("node", &one.node, cells, look)
    });
    let all = if has_workers {
        grid("WORKERS", &WORKERS, all.collect())
    } else {
        grid("RECEIVERS", &RECEIVERS, all.collect())
    };
    let failed = channel.reasons.iter().map(|one| failed(one, look));
    [all]
        .into_iter()
        .chain(failed)
        .chain(dispatch::grids(&channel.dispatch, look))
        .collect()
}

fn parts_of_service(service: &ServiceRow, look: Capabilities) -> Vec<Grid> {
    let servers = service
        .servers
        .iter()
        .map(|one| part("node", &one.node, server(one, look), look));
    vec![grid("SERVERS", &servers_columns(), servers.collect())]
}

/// What runs on a node, and its connections with trouble.
fn parts_of_node(of: &Snapshot, node: &NodeRow, look: Capabilities) -> Vec<Grid> {
    let workers = of.channels.iter().flat_map(|channel| {
        let here = channel.workers.iter().filter(|worker| worker.node == node.name);
        here.map(|one| part("channel", &channel.name, worker(one, look), look))
    });
    let servers = of.services.iter().flat_map(|service| {
        let here = service.servers.iter().filter(|server| server.node == node.name);
        here.map(|one| part("service", &service.name, server(one, look), look))
    });
    let links = node.links.iter().map(|link| {
        let cells =
            vec![Cell::text(escaped(&link.what, look)), Cell::number(link.cuts as f64, short)];
        part("node", &link.node, cells, look)
    });
    vec![
        grid("CHANNELS", &WORKERS, workers.collect()),
        grid("SERVICES", &servers_columns(), servers.collect()),
        grid("FAULTY CONNECTIONS", &LINKS, links.collect()),
    ]
}

/// A row for a part. `Enter` opens the thing of that kind and name.
fn part(kind: &str, name: &str, cells: Vec<Cell>, look: Capabilities) -> Row {
    let target = Target::Entity(format!("{kind}/{name}"));
    Row { name: escaped(name, look), cells, level: 0, target }
}

/// A table whose title says how many rows it has.
fn grid(title: &str, columns: &[Column], rows: Vec<Row>) -> Grid {
    Grid::new(format!("{title} {}", rows.len()), columns, rows)
}

fn worker(worker: &WorkerRow, look: Capabilities) -> Vec<Cell> {
    let others = match worker.running {
        0 | 1 => String::new(),
        running => format!(" +{}", running - 1),
    };
    vec![
        Cell::text(escaped(&worker.job, look) + &others),
        Cell::optional((worker.running > 0).then_some(worker.age), time),
        Cell::number(worker.done, short),
        Cell::number(worker.fails, short),
    ]
}

/// The columns of the table of services, without their charts.
fn servers_columns() -> Vec<Column> {
    SERVICES.into_iter().filter(|one| one.rank != CHART_RANK).collect()
}

fn server(server: &ServerRow, look: Capabilities) -> Vec<Cell> {
    vec![
        Cell::number(server.rate, short),
        known(server.p50, millis, look),
        known(server.p99, millis, look),
        busy(server.busy, server.places),
        Cell::number(server.errors, short),
    ]
}

/// The newest jobs with one reason.
fn failed(failed: &ReasonRow, look: Capabilities) -> Grid {
    let newest = failed.jobs.first().map(|job| job.id.clone()).unwrap_or_default();
    let row = |job: &JobRow| Row {
        name: escaped(&job.job, look),
        cells: vec![Cell::number(job.attempts, short), Cell::number(job.ago, time)],
        level: 0,
        target: Target::Job(FailedJob {
            id: job.id.clone(),
            name: escaped(&job.job, look),
            reason: failed.reason.clone(),
            count: failed.count,
            newest: newest.clone(),
        }),
    };
    let title = format!("FAILED {}  {}", short(failed.count as f64), escaped(&failed.reason, look));
    let grid = Grid::new(title, &JOBS, failed.jobs.iter().map(row).collect());
    Grid { widest: usize::MAX, ..grid }
}
