//! Finds the time of day for cron schedules: the time on which a majority of the founders' wall clocks agrees.
//!
//! A leader whose own clock is wrong thus ticks at the right time. Between two agreements, and if the clocks stop
//! agreeing, the time follows the monotonic clock of the group.
//!
//! The proposer wakes this task when a schedule has changed. The task wakes the proposer after each agreement.

use std::time::Duration;

use dchan_core::NodeId;
use futures::{StreamExt, stream::FuturesUnordered};
use tokio::time::sleep;
use tracing::warn;

use super::Leader;
use crate::{
    entry::Millis,
    options::timing::Rule,
    protocol::WALL_CLOCK,
    state::{State, group_time},
    targets,
};

/// Two clocks agree if they differ by at most this many milliseconds.
const TOLERANCE: u64 = 60_000;
/// How often the clocks are compared, and how long a founder may take to answer.
const PERIOD: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq)]
enum Comparison {
    /// The offset of the agreed time from that of the group.
    Agreed(i64),
    Disagreed,
    /// Too few founders have answered to tell.
    Unanswered,
}

/// Compares the clocks for as long as any schedule needs them.
pub(super) async fn run(leader: &Leader) {
    loop {
        while !leader.group.read(has_cron) {
            leader.has_schedules.notified().await;
        }
        let comparison = compare(leader).await;
        if let Comparison::Agreed(offset) = comparison {
            let now = group_time(leader.group.now());
            leader.with(|agenda, state| agenda.timetable.set_offset(offset, state, now));
            leader.has_news.notify_one();
        } else if comparison == Comparison::Disagreed
            && let Some(held) = leader.log.pass("clocks")
        {
            warn!(
                target: targets::LEADER_CLOCKS, suppressed = held.lines(),
                "no majority of the founders agrees on the time of day, which cron schedules need: set their clocks"
            );
        }
        sleep(PERIOD).await;
    }
}

fn has_cron(state: &State) -> bool {
    state
        .schedules()
        .values()
        .any(|it| matches!(it.recurring.timing.0, Rule::Cron { .. }))
}

async fn compare(leader: &Leader) -> Comparison {
    let offset = |wall: Millis| (wall as i64).wrapping_sub(group_time(leader.group.now()) as i64);
    let ask = async |founder: NodeId| {
        leader.node.ask_node(founder, WALL_CLOCK, (), PERIOD).await.map(offset)
    };
    let Ok(founders) = leader.node.founders().await else {
        return Comparison::Unanswered;
    };
    let others = founders.iter().filter(|founder| founder.id != leader.node.id());
    let mut asked: FuturesUnordered<_> = others.map(|founder| ask(founder.id)).collect();
    let mut offsets = vec![offset(leader.wall_clock.now())];
    loop {
        if let Some(agreed) = agreed(&offsets, founders.len()) {
            return Comparison::Agreed(agreed);
        }
        match asked.next().await {
            Some(answer) => offsets.extend(answer),
            None if offsets.len() > founders.len() / 2 => return Comparison::Disagreed,
            None => return Comparison::Unanswered,
        }
    }
}

/// Returns the first of the offsets with which a majority of all founders agrees.
fn agreed(offsets: &[i64], founders: usize) -> Option<i64> {
    let support =
        |offset: i64| offsets.iter().filter(|it| it.abs_diff(offset) <= TOLERANCE).count();
    offsets.iter().copied().find(|offset| support(*offset) > founders / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_leader_s_clock_counts_only_if_a_majority_agrees_with_it() {
        assert_eq!(agreed(&[5], 1), Some(5));
        assert_eq!(agreed(&[5, 60_005], 3), Some(5));
        assert_eq!(agreed(&[3_600_000, 5, 9], 3), Some(5));
        assert_eq!(agreed(&[3_600_000, 5], 3), None);
        assert_eq!(agreed(&[5, 9], 5), None);
    }
}
