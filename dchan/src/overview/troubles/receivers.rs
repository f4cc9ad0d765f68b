//! Detects receivers that block broadcasts or relay them slowly.

use std::collections::{BTreeMap, BTreeSet};

use super::{Kind, Trouble};
use crate::overview::{parts::Parts, units::time};

/// A receiver blocks broadcasts once it has received nothing for this many seconds.
const STALLED_SECONDS: f64 = 5.0;

pub(super) fn find(parts: &Parts<'_>) -> Vec<Trouble> {
    let mut troubles = stalls(parts);
    troubles.extend(slow_relays(parts));
    troubles
}

/// Returns one problem for each channel and receiving node, however many senders are blocked.
fn stalls(parts: &Parts<'_>) -> Vec<Trouble> {
    let mut stalls = BTreeMap::<_, f64>::new();
    for (_, report) in &parts.nodes {
        for stall in report.stalls.iter().filter(|stall| stall.time >= STALLED_SECONDS) {
            let longest = stalls.entry((&*stall.channel, &*stall.node)).or_default();
            *longest = longest.max(stall.time);
        }
    }

    stalls
        .into_iter()
        .map(|((channel, node), time)| holds_up(channel, node, time))
        .collect()
}

/// Returns one problem for each channel and relay, however many senders report it.
fn slow_relays(parts: &Parts<'_>) -> Vec<Trouble> {
    let relays: BTreeSet<_> =
        parts.nodes.iter().flat_map(|(_, report)| &report.slow_relays).collect();
    relays.into_iter().map(|(channel, node)| slow_relay(channel, node)).collect()
}

fn holds_up(channel: &str, node: &str, seconds: f64) -> Trouble {
    let what = format!("a receiver on {node} is blocking the broadcasts of {channel}");
    Trouble::new(Kind::HoldsUp, what)
        .on("channel", channel)
        .on("node", node)
        .why(format!(
            "It has read nothing for {}, so backpressure stalls all other receivers.",
            time(seconds)
        ))
        .todo("Read from that receiver, drop it, or let it skip messages with `may_miss`.")
}

fn slow_relay(channel: &str, node: &str) -> Trouble {
    let what = format!("{node} has slowed down the broadcasts of {channel} as a relay");
    Trouble::new(Kind::SlowRelay, what)
        .on("channel", channel)
        .on("node", node)
        .why("It passed them on much more slowly than the sender could, so it relays nothing for now.")
        .todo("Check its network and CPU, or set `broadcasts.relay = false` (`--no-relay`) on it.")
}
