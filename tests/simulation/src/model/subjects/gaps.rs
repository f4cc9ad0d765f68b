//! A subscription gets no gap without a cause. It gets at most one for each publisher and outage, or two if that outlasts
//! the lane (rule `subject-gaps`).

use super::facts::Subscription;
use crate::{
    history::{Ending, Fault, ProcessId},
    model::{Run, Verdict, require, timeline::RECOVERY},
    plan::{FaultKind, Focus, subjects::STEADY},
};

pub(super) fn check(run: &Run<'_>, subscription: &Subscription<'_>) -> Verdict {
    if subscription.options.may_overflow {
        return Ok(());
    }
    check_causes(run, subscription)?;
    check_count(run, subscription)
}

fn check_causes(run: &Run<'_>, subscription: &Subscription<'_>) -> Verdict {
    for gap in &subscription.gaps {
        // A publisher that was cut off counts as lost only after `times.lane`. A hasty shutdown gives up its lanes before
        // its process ends.
        let around = gap.at.saturating_sub(run.plan.lane())..gap.at + RECOVERY;
        require!(
            !run.timeline
                .has_only_planned_changes(around, |process| is_graceful(run, process)),
            "subscription {} got a gap at {:?}, although all was calm",
            subscription.number,
            gap.at
        );
    }
    Ok(())
}

/// Whether a process has ended without causing a gap. A shutdown causes one if it leaves the cluster without a leader.
fn is_graceful(run: &Run<'_>, process: ProcessId) -> bool {
    let ending = run.timeline.ending(process);
    let is_needed = run.plan.founders < 3 && process.machine < run.plan.founders;
    matches!(ending, Some((_, Ending::ShutDown { is_clean: true })))
        && !run.timeline.is_hasty(process)
        && !is_needed
}

/// Compares the number of gaps with that of the outages of single publishers.
fn check_count(run: &Run<'_>, subscription: &Subscription<'_>) -> Verdict {
    // With the other name, one process is many publishers. In other plans, a lack of memory causes further gaps.
    let is_countable =
        subscription.options.name == STEADY && run.plan.focus == Some(Focus::Subjects);
    let Some(last) = subscription.gaps.last().filter(|_| is_countable) else {
        return Ok(());
    };

    // A fault of the subscriber's machine, or of a founder, can cut it off from all publishers. Its own process is one.
    let publishers_of = |machine: usize| {
        if machine == subscription.process.machine || machine < run.plan.founders {
            run.plan.machines.len()
        } else {
            1
        }
    };

    let aftermath = run.plan.lane() + 2 * RECOVERY;
    let period = subscription.began.at.saturating_sub(aftermath)..last.at + RECOVERY;
    let mut outages = 0;
    for (own, Fault { kind, machine, .. }) in run.timeline.faults_in(period.clone()) {
        let may_outlast_lane = own.end - own.start + RECOVERY >= run.plan.lane();
        match kind {
            // It breaks the connections any number of times.
            FaultKind::Flaky => return Ok(()),
            // These count by the end of their process.
            FaultKind::Kill | FaultKind::Shutdown | FaultKind::PowerLoss => {}
            FaultKind::Suspend => outages += run.plan.machines.len(),
            _ if may_outlast_lane => outages += 2 * publishers_of(*machine),
            _ => outages += publishers_of(*machine),
        }
    }
    for process in run.timeline.endings_in(period) {
        // A subscriber that has not dialled a process yet cannot tell its end from an outage that outlasts the lane.
        if run.timeline.ends_on_meeting(process, subscription.process) {
            outages += 1;
        }
        if process.machine != subscription.process.machine || process.machine < run.plan.founders {
            outages += publishers_of(process.machine);
        } else if process != subscription.process {
            // The view may still list an earlier process of the subscriber's machine.
            outages += 1;
        }
    }

    let gaps = subscription.gaps.len();
    require!(
        gaps <= outages,
        "subscription {} got {gaps} gaps for {outages} outages of publishers",
        subscription.number
    );
    Ok(())
}
