//! Bounds what a report says about the local queues in a node's data directory, however many there are.

use std::{collections::HashMap, mem::discriminant};

use dchan_core::internal::floor_grapheme_boundary;
use dchan_report::internal::{MoveReport, Obstacle, Report};

/// A report lists so many local queues in each condition, so that frequent conditions hide no other one.
const MAX_LISTED: usize = 20;
/// A longer cause is cut off. It may name any number of jobs or files.
const MAX_CAUSE_BYTES: usize = 1000;

/// Lists the first local queues of each condition in the report, and counts the others.
pub(super) fn add_to(report: &mut Report, moves: Vec<MoveReport>) {
    let mut counts = HashMap::<_, usize>::new();
    for mut local in moves {
        let condition = (local.obstacle.as_ref().map(discriminant), local.is_over());
        let count = counts.entry(condition).or_default();
        *count += 1;

        if *count <= MAX_LISTED {
            shorten_cause(&mut local);
            report.moves.push(local);
        } else if !local.is_over() {
            report.unlisted_moves += 1;
        }
    }
}

fn shorten_cause(local: &mut MoveReport) {
    if let Some(Obstacle::Waiting(cause) | Obstacle::Refused(cause) | Obstacle::Damaged(cause)) =
        &mut local.obstacle
        && cause.len() > MAX_CAUSE_BYTES
    {
        cause.truncate(floor_grapheme_boundary(cause, MAX_CAUSE_BYTES));
        cause.push('…');
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn local(number: usize, obstacle: Option<Obstacle>) -> MoveReport {
        MoveReport {
            queue: format!("queue-{number}"),
            dir: format!("/data/queues/queue-{number}"),
            left: Some(7),
            has_paused: false,
            obstacle,
        }
    }

    #[test]
    fn a_thousand_local_queues_leave_a_report_small_and_hide_no_other_condition() {
        let waiting = Obstacle::Waiting("€".repeat(10_000));
        let mut moves: Vec<_> =
            (0..1000).map(|number| local(number, Some(waiting.clone()))).collect();
        let rare = [
            local(1000, Some(Obstacle::Damaged("a segment is missing".into()))),
            local(1001, None),
            MoveReport { left: Some(0), has_paused: true, ..local(1002, None) },
        ];
        moves.extend(rare.clone());

        let mut report = Report::default();
        add_to(&mut report, moves);
        assert_eq!(report.moves[MAX_LISTED..], rare);
        assert_eq!(report.unlisted_moves, 1000 - MAX_LISTED);

        let bytes = serde_json::to_string(&report).unwrap().len();
        assert!(bytes < 30_000, "{bytes}");
    }

    #[test]
    fn a_move_that_is_over_is_not_counted_as_unlisted() {
        let paused = |number| MoveReport { left: Some(0), has_paused: true, ..local(number, None) };

        let mut report = Report::default();
        add_to(&mut report, (0..1000).map(paused).collect());
        assert_eq!((report.moves.len(), report.unlisted_moves), (MAX_LISTED, 0));
    }
}
