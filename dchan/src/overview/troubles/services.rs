//! Detects problems of services.

use super::{Kind, Trouble, are_waiting};
use crate::overview::{ServiceRow, parts::ServiceParts, units::millis};

/// A service is slow if its p99 latency is at least this multiple of the usual one, and at least [`MIN_SLOW_MILLIS`].
const SLOW_FACTOR: f64 = 5.0;
const MIN_SLOW_MILLIS: f64 = 10.0;

pub(super) fn find(row: &ServiceRow, parts: Option<&ServiceParts<'_>>) -> Vec<Trouble> {
    no_servers(row, parts).into_iter().chain(slow(row, parts)).collect()
}

fn no_servers(row: &ServiceRow, parts: Option<&ServiceParts<'_>>) -> Option<Trouble> {
    // A call is open until its outcome is known. Without a server, all open calls are waiting.
    let waiting: u64 = parts?.clients.iter().map(|client| client.open).sum();
    if waiting == 0 || !row.servers.is_empty() {
        return None;
    }

    let what =
        are_waiting(waiting, "call", &format!(" to {}", row.name)) + ", but there is no server";
    let trouble = Trouble::new(Kind::NoWorkers, what)
        .on("service", &row.name)
        .cells(&["places"])
        .why("The calls fail when their timeouts expire.")
        .todo(format!("Start a server for {}.", row.name));
    Some(trouble)
}

fn slow(row: &ServiceRow, parts: Option<&ServiceParts<'_>>) -> Option<Trouble> {
    // A stream lasts as long as its content and its reader need, which says nothing about its server.
    if parts.is_some_and(|parts| parts.servers.iter().any(|(_, server)| server.serves_streams)) {
        return None;
    }

    let p99 = row.p99?;
    let usual = row.usual?;
    if p99 < MIN_SLOW_MILLIS || p99 < usual * SLOW_FACTOR {
        return None;
    }

    let what = format!("{} is slow: its p99 latency is {}", row.name, millis(p99));
    let trouble = Trouble::new(Kind::Slow, what).on("service", &row.name).cells(&["p99", "busy"]);
    let before = format!("The usual p99 is {}.", millis(usual));
    Some(if row.busy >= row.places {
        trouble
            .why(before + " All servers are at their concurrency limit.")
            .todo("Start another server.")
    } else {
        trouble
            .why(before + " The servers have free slots.")
            .todo("Check what the handlers are waiting for.")
    })
}
