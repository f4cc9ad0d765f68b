//! Reports of workers.

use super::*;
use crate::wire::Report;

#[test]
fn a_report_names_only_jobs_whose_arrival_is_confirmed() {
    let mut lane = attached(9, 900);
    (0..3).for_each(|n| send(&mut lane, &[n]));
    assert_eq!(polled(&mut lane, FIRST).len(), 1);
    let report = |lane: &mut Outbound, number, done: &[(u64, u64)]| {
        let report = Report { lane: LaneId(16), number, done: done.to_vec(), nacked: Vec::new() };
        lane.on_report(FIRST, &report, &mut Vec::new())
    };
    assert_eq!(report(&mut lane, 0, &[]), Ok(true));
    let early = Err(LaneFault::Settled { expected: 0, found: 1 });
    assert_eq!(report(&mut lane, 1, &[(0, 1)]), early);
    lane.on_credit(FIRST, &credit(3, 9, 900)).unwrap();
    assert_eq!(report(&mut lane, 1, &[(1, 2)]), Ok(true));
    assert_eq!(account(&lane), [3, 2, 0, 0, 1]);
}
