//! Builds the rows of the service table.

use std::collections::BTreeMap;

use dchan_report::internal::ServerReport;

use super::{
    ServerRow, ServiceRow,
    channels::{by_minute, sum_of_rates},
    parts::{Parts, ServiceParts},
    recorder::percentile,
};

pub(super) fn rows(parts: &Parts<'_>) -> Vec<ServiceRow> {
    parts.services.iter().map(|(name, parts)| row(name, parts)).collect()
}

fn row(name: &str, parts: &ServiceParts<'_>) -> ServiceRow {
    let all = || parts.servers.iter().map(|(_, server)| *server);
    let times = sum_of_times(all());
    let past = by_minute(all().map(|server| &server.past[..]), f64::max);
    let past: Vec<f64> = past.into_iter().map(|micros| micros / 1000.0).collect();
    let servers = parts.servers.iter().map(|(node, server)| server_row(node, server));
    let listed = parts.listed.iter();
    let listed = listed.map(|node| ServerRow { node: (*node).into(), ..ServerRow::default() });
    ServiceRow {
        name: name.into(),
        rate: sum_of_rates(all().map(|server| server.answered + server.failed)),
        errors: sum_of_rates(all().map(|server| server.failed)),
        p50: millis(&times, 0.5),
        p99: millis(&times, 0.99),
        usual: usual(&past),
        busy: all().map(|server| server.running).sum(),
        places: all().map(|server| server.places).sum(),
        past,
        servers: servers.chain(listed).collect(),
    }
}

fn server_row(node: &str, server: &ServerReport) -> ServerRow {
    ServerRow {
        node: node.into(),
        rate: server.answered + server.failed,
        errors: server.failed,
        p50: millis(&server.times, 0.5),
        p99: millis(&server.times, 0.99),
        busy: server.running,
        places: server.places,
    }
}

fn sum_of_times<'a>(servers: impl Iterator<Item = &'a ServerReport>) -> Vec<(u64, u64)> {
    let mut times = BTreeMap::<u64, u64>::new();
    for (limit, count) in servers.flat_map(|server| &server.times) {
        *times.entry(*limit).or_default() += count;
    }
    times.into_iter().collect()
}

fn millis(times: &[(u64, u64)], share: f64) -> Option<f64> {
    percentile(times, share).map(|micros| micros as f64 / 1000.0)
}

/// The median of the minutes with calls.
fn usual(past: &[f64]) -> Option<f64> {
    let mut past: Vec<f64> = past.iter().copied().filter(|time| *time > 0.0).collect();
    past.sort_by(f64::total_cmp);
    past.get(past.len() / 2).copied()
}
