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

    // The percentiles of several servers cannot be merged, so each minute shows that of the slowest server.
    let past_micros = by_minute(all().map(|server| &server.past[..]), f64::max);
    let past: Vec<f64> = past_micros.into_iter().map(|micros| micros / 1000.0).collect();

    let servers = parts.servers.iter().map(|(node, server)| server_row(node, server));
    // These nodes have sent no report, so only the view shows that they have a server.
    let listed = parts
        .listed
        .iter()
        .map(|node| ServerRow { node: (*node).into(), ..ServerRow::default() });

    ServiceRow {
        name: name.into(),
        rate: sum_of_rates(all().map(|server| server.answered + server.failed)),
        errors: sum_of_rates(all().map(|server| server.failed)),
        p50: percentile_millis(&times, 0.5),
        p99: percentile_millis(&times, 0.99),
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
        p50: percentile_millis(&server.times, 0.5),
        p99: percentile_millis(&server.times, 0.99),
        busy: server.running,
        places: server.places,
    }
}

/// Merges the servers' histograms of latencies into one, in the form that [`percentile`] takes.
fn sum_of_times<'a>(servers: impl Iterator<Item = &'a ServerReport>) -> Vec<(u64, u64)> {
    let mut times = BTreeMap::<u64, u64>::new();
    for (limit, count) in servers.flat_map(|server| &server.times) {
        *times.entry(*limit).or_default() += count;
    }
    times.into_iter().collect()
}

fn percentile_millis(times: &[(u64, u64)], share: f64) -> Option<f64> {
    percentile(times, share).map(|micros| micros as f64 / 1000.0)
}

/// Returns the median of the values in `past`. Minutes without calls, whose value is 0, do not count.
fn usual(past: &[f64]) -> Option<f64> {
    let mut past: Vec<f64> = past.iter().copied().filter(|time| *time > 0.0).collect();
    past.sort_by(f64::total_cmp);
    past.get(past.len() / 2).copied()
}
