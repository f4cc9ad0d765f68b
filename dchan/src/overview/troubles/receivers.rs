//! Troubles that single receivers cause, or have with the types of their senders.

use std::collections::BTreeMap;

use super::{NOW, SOON, Trouble};
use crate::overview::{parts::Parts, report::PositionalReport, units::time};

/// A receiver holds up others once it has taken nothing for so many seconds.
const STALLED: f64 = 5.0;
/// Fields that were matched by position are shown for so many seconds after the last such message.
const POSITIONAL_SHOWN: f64 = 3600.0;

pub(super) fn find(parts: &Parts<'_>) -> Vec<Trouble> {
    // One for each receiving node and channel, however many senders or types there are.
    let (mut stalls, mut positional) = (BTreeMap::<_, f64>::new(), BTreeMap::new());
    for (node, report) in &parts.nodes {
        for stall in report.stalls.iter().filter(|stall| stall.time >= STALLED) {
            let longest = stalls.entry((&*stall.channel, &*stall.node)).or_default();
            *longest = longest.max(stall.time);
        }
        for found in report.positional.iter().filter(|found| found.age < POSITIONAL_SHOWN) {
            positional.entry((found.is_service, &*found.name, *node)).or_insert(found);
        }
    }
    let stalls = stalls.into_iter().map(|((channel, node), time)| holds_up(channel, node, time));
    stalls
        .chain(positional.into_iter().map(|((.., node), found)| by_position(node, found)))
        .collect()
}

fn holds_up(channel: &str, node: &str, seconds: f64) -> Trouble {
    let what = format!("a receiver on {node} holds up the broadcasts of {channel}");
    Trouble::new(NOW, "holds-up", what)
        .on("channel", channel)
        .on("node", node)
        .why(format!("It has taken nothing for {}, and all others wait for it.", time(seconds)))
        .todo("Make its program read it or drop it, or open it with `may_miss`.")
}

fn by_position(node: &str, found: &PositionalReport) -> Trouble {
    let name = if found.name.is_empty() { "a private channel" } else { &found.name };
    let what = format!("{node} reads fields of {name} under other names");
    Trouble::new(SOON, "field-names", what)
        .on(if found.is_service { "service" } else { "channel" }, &found.name)
        .on("node", node)
        .why(format!("{}.", found.description))
        .todo("If renamed, add `#[serde(alias)]`. If replaced, set `strict_field_names`.")
}
