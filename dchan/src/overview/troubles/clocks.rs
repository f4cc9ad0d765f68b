//! Detects clock skew between the nodes.

use super::{Trouble, WARNING};
use crate::overview::{parts::Parts, units::time};

/// A wall clock is reported if it differs from the median by this many seconds.
const MAX_SKEW_SECONDS: f64 = 30.0;

pub(super) fn find(parts: &Parts<'_>) -> Vec<Trouble> {
    let clocks = parts.nodes.iter().filter_map(|(node, said)| Some((*node, said.wall_clock?)));
    let clocks: Vec<(&str, f64)> = clocks.filter(|(_, clock)| clock.is_finite()).collect();
    let mut sorted: Vec<f64> = clocks.iter().map(|(_, clock)| *clock).collect();
    // The observer's own clock decides between two halves.
    sorted.extend(parts.wall_clock.filter(|_| sorted.len().is_multiple_of(2)));
    sorted.sort_by(f64::total_cmp);
    let Some(median) = sorted.get(sorted.len() / 2) else {
        return Vec::new();
    };
    let skews = clocks.into_iter().map(|(node, clock)| (node, clock - median));
    skews.filter(|(_, skew)| skew.abs() >= MAX_SKEW_SECONDS).map(skewed).collect()
}

fn skewed((node, skew): (&str, f64)) -> Trouble {
    let direction = if skew > 0.0 { "ahead" } else { "behind" };
    Trouble::new(
        WARNING,
        "clock",
        format!("the clock of {node} is {} {direction}", time(skew.abs())),
    )
    .on("node", node)
    .why("The wall clock decides about certificates, the delays of jobs and `keep_last`.")
    .todo("Check the time synchronization (NTP) on its machine.")
}
