//! Finds the time of day for cron schedules: the time on which a majority of the founders' wall clocks agrees.
//!
//! A leader whose own clock is wrong thus ticks at the right time. Between two agreements, and if the clocks stop
//! agreeing, the time follows the Raft time. So the time of day is kept as an *offset*: the milliseconds since 1970 less the
//! Raft time.
//!
//! The proposer wakes this task when a schedule has changed. The task wakes the proposer after each agreement.

use std::time::Duration;

use dchan_core::{CallError, NodeId, internal::NodeService};
use futures::{StreamExt, stream::FuturesUnordered};
use tokio::time::sleep;
use tracing::warn;

use super::Leader;
use crate::{
    entry::Millis,
    options::timing::Rule,
    state::{State, raft_time},
};

/// Two clocks agree if they differ by at most this many milliseconds.
const TOLERANCE: u64 = 60_000;
/// How often the clocks are compared, and how long a founder may take to answer.
const PERIOD: Duration = Duration::from_secs(1);

#[derive(Clone, Copy)]
enum Comparison {
    /// A majority agrees on this offset.
    Agreed(i64),
    Disagreed,
    /// Too few founders have answered to tell.
    Unanswered,
}

/// Compares the clocks for as long as any schedule needs them.
pub(super) async fn run(leader: &Leader) {
    loop {
        while !leader.raft.read(has_cron) {
            leader.has_schedules.notified().await;
        }

        let comparison = compare(leader).await;
        match comparison {
            Comparison::Agreed(offset) => {
                let now = raft_time(leader.raft.now());
                leader.with(|agenda, state| agenda.timetable.set_offset(offset, state, now));
                leader.has_news.notify_one();
            }
            Comparison::Disagreed => {
                if let Some(suppressed) = leader.log.pass("clocks") {
                    warn!(
                        suppressed = suppressed.lines(),
                        "no majority of the founders agrees on the time of day, which cron schedules need: set their clocks"
                    );
                }
            }
            Comparison::Unanswered => {}
        }

        sleep(PERIOD).await;
    }
}

fn has_cron(state: &State) -> bool {
    state
        .schedules()
        .values()
        .any(|schedule| matches!(schedule.recurring.timing.0, Rule::Cron { .. }))
}

/// Asks the founders for their wall clocks, until a majority agrees or all have answered.
async fn compare(leader: &Leader) -> Comparison {
    let Ok(founders) = leader.node.founders().await else {
        return Comparison::Unanswered;
    };
    let others = founders.iter().filter(|founder| founder.id != leader.node.id());
    let mut asked: FuturesUnordered<_> =
        others.map(|founder| ask_offset(leader, founder.id)).collect();

    // The leader's own clock comes first, so it is the one that is used if the majority agrees with it.
    let mut offsets = vec![offset_of(leader, leader.wall_clock.now())];
    loop {
        if let Some(agreed) = agreed(&offsets, founders.len()) {
            return Comparison::Agreed(agreed);
        }

        match asked.next().await {
            Some(Ok(offset)) => offsets.push(offset),
            // A founder that does not answer supports no time.
            Some(Err(_)) => {}
            None if offsets.len() > founders.len() / 2 => return Comparison::Disagreed,
            None => return Comparison::Unanswered,
        }
    }
}

async fn ask_offset(leader: &Leader, founder: NodeId) -> Result<i64, CallError> {
    let wall: Millis = leader.node.ask_node(founder, NodeService::WallClock, (), PERIOD).await?;
    Ok(offset_of(leader, wall))
}

/// Returns the offset of a wall clock that shows this time now.
fn offset_of(leader: &Leader, wall: Millis) -> i64 {
    let now = raft_time(leader.raft.now());
    (wall as i64).wrapping_sub(now as i64)
}

/// Returns the first of the offsets with which a majority of all founders agrees.
fn agreed(offsets: &[i64], founders: usize) -> Option<i64> {
    offsets.iter().copied().find(|offset| {
        let agreeing = offsets.iter().filter(|other| other.abs_diff(*offset) <= TOLERANCE).count();
        agreeing > founders / 2
    })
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
