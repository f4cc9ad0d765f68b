//! Detects clock skew between the nodes.

use super::{Kind, Trouble};
use crate::overview::{parts::Parts, units::time};

/// A wall clock is reported if it differs from the median by this many seconds.
const MAX_SKEW_SECONDS: f64 = 30.0;

pub(super) fn find(parts: &Parts<'_>) -> Vec<Trouble> {
    let mut clocks = Vec::new();
    for (node, report) in &parts.nodes {
        if let Some(clock) = report.wall_clock
            && clock.is_finite()
        {
            clocks.push((*node, clock));
        }
    }

    let mut sorted: Vec<f64> = clocks.iter().map(|(_, clock)| *clock).collect();
    // An even number of clocks may split into two halves. The observer's own clock then decides which half is right.
    if sorted.len().is_multiple_of(2) {
        sorted.extend(parts.wall_clock);
    }
    sorted.sort_by(f64::total_cmp);
    let Some(median) = sorted.get(sorted.len() / 2) else {
        return Vec::new();
    };

    let mut troubles = Vec::new();
    for (node, clock) in clocks {
        let skew = clock - median;
        if skew.abs() >= MAX_SKEW_SECONDS {
            troubles.push(skewed(node, skew));
        }
    }
    troubles
}

fn skewed(node: &str, skew: f64) -> Trouble {
    let direction = if skew > 0.0 { "ahead" } else { "behind" };
    let what = format!("the clock of {node} is {} {direction}", time(skew.abs()));
    Trouble::new(Kind::Clock, what)
        .on("node", node)
        .why("The wall clock decides about certificates, cron schedules, jobs with `at`, and `keep_last`.")
        .todo("Check the time synchronization (NTP) on its machine.")
}
