//! A subscription gets each message that is published after it was made, once and in its publisher's order, or a gap in
//! its place. Without a fault it gets the message itself, by the end of a flush, and no old one
//! (`docs/publish-subscribe.md`).

mod facts;
mod gaps;

use std::{collections::BTreeMap, ops::Range, time::Duration};

use self::facts::{Publish, Subjects, Subscription};
use super::{
    Run, Verdict, require,
    timeline::{RECOVERY, TIMER_SLACK, TRANSIT},
};
use crate::{
    history::{Entry, Event, SubjectEvent},
    plan::Focus,
};

pub(super) fn check(run: &Run<'_>) -> Verdict {
    let subjects = Subjects::of(run.history)?;
    for subscription in subjects.subscriptions.values() {
        let mut by_publisher = BTreeMap::<_, Vec<_>>::new();
        for publish in subjects.publishes.values() {
            if subscription.matches(publish) {
                by_publisher.entry(publish.process).or_default().push(publish);
            }
        }

        for publishes in by_publisher.values() {
            check_publisher(run, subscription, publishes)?;
        }
        gaps::check(run, subscription)?;
    }
    check_flushes(run)
}

/// Checks the order and the holes among the matching messages of one publisher, which are in their order.
fn check_publisher(
    run: &Run<'_>,
    subscription: &Subscription<'_>,
    publishes: &[&Publish<'_>],
) -> Verdict {
    let own = subscription.number;
    let mut last_got = 0;
    // A gap counts only if it follows the publish, because a cache that is cleared before would stay stale.
    let mut missed = Vec::new();

    for &publish in publishes {
        let number = publish.number;
        let Some(got) = subscription.messages.get(&number) else {
            if publish.returned.is_some() && publish.began > subscription.began {
                check_miss(run, subscription, publish)?;
                missed.push(publish);
            }
            continue;
        };

        check_age(run, subscription, publish)?;
        require!(got.line > last_got, "subscription {own} got {number} before an earlier message");
        if let Some(hole) = missed.last() {
            require!(
                subscription.has_gap_between(last_got.max(hole.began.line), got.line),
                "subscription {own} got {number} without {}, and no gap between them",
                hole.number
            );
        }
        missed.clear();
        last_got = got.line;
    }

    for hole in missed {
        require!(
            !is_overdue(run, subscription, hole)
                || subscription.has_gap_between(last_got.max(hole.began.line), usize::MAX),
            "subscription {own} got neither {} nor a gap after it",
            hole.number
        );
    }
    Ok(())
}

/// Checks that a message which a subscription has got was not published long before that began.
fn check_age(run: &Run<'_>, subscription: &Subscription<'_>, publish: &Publish<'_>) -> Verdict {
    let is_old = publish.returned.is_some_and(|it| it.at + TRANSIT <= subscription.began.at);
    require!(
        !is_old || !is_undisturbed(run, publish.began.at..subscription.began.at),
        "subscription {} got {}, which was published long before it began",
        subscription.number,
        publish.number
    );
    Ok(())
}

/// Checks that a subscription had a cause to miss a message. A gap is none, because another publisher may have caused it.
fn check_miss(run: &Run<'_>, subscription: &Subscription<'_>, publish: &Publish<'_>) -> Verdict {
    if subscription.options.may_overflow {
        return Ok(());
    }
    let is_healthy_until = |due: Duration| {
        let read = due + TIMER_SLACK;
        read < run.timeline.end_of(subscription.process)
            && due <= run.timeline.end_of(publish.process)
            && is_undisturbed(run, publish.began.at..read)
    };

    if let Some(flushed) = publish.flushed {
        let has_lasted = subscription.ended.is_none_or(|end| end > flushed);
        require!(
            !has_lasted || !is_healthy_until(flushed.at),
            "subscription {} has missed {}, although that was flushed",
            subscription.number,
            publish.number
        );
    }

    // In other plans, a message may wait behind large ones of other channels.
    if run.plan.focus == Some(Focus::Subjects) && run.is_complete {
        let due = publish.began.at + TRANSIT;
        let has_lasted = subscription.ended.is_none_or(|end| end.at > due);
        require!(
            !has_lasted || !is_healthy_until(due),
            "subscription {} has missed {} without a cause",
            subscription.number,
            publish.number
        );
    }
    Ok(())
}

/// Whether nothing disturbs the messages between two processes that live. The end of a founder can keep the one from
/// learning of the other.
fn is_undisturbed(run: &Run<'_>, period: Range<Duration>) -> bool {
    let Run { plan, timeline, .. } = run;
    timeline.is_calm_but_for(period, |process, _| {
        plan.has_fixed_founders() && process.machine >= plan.founders
    })
}

/// Whether the subscription has lasted long enough to get a message, or to learn that it has missed it.
fn is_overdue(run: &Run<'_>, subscription: &Subscription<'_>, publish: &Publish<'_>) -> bool {
    if let Some(end) = subscription.ended {
        let in_transit = publish.began.at..publish.began.at + TRANSIT + run.plan.lane();
        return in_transit.end <= end.at && run.timeline.is_calm(in_transit);
    }

    // Nothing reveals what a publisher has published out of the view, if its process ends before it is back.
    if run
        .timeline
        .may_end_unseen(publish.process, subscription.process, run.plan.lease())
    {
        return false;
    }

    // The run may end soon after it has restarted a node with a fault.
    let end = run.history.last().map(|entry| entry.at).unwrap_or_default();
    let publisher_end = run.timeline.ending(publish.process);
    let is_loss_known = publisher_end.is_none_or(|(at, _)| at + run.plan.lane() + RECOVERY <= end);
    run.is_complete && run.timeline.ending(subscription.process).is_none() && is_loss_known
}

/// Checks that a flush fails or is slow only after a fault.
fn check_flushes(run: &Run<'_>) -> Verdict {
    for Entry { at, process, event } in run.history {
        let (Event::Subject(SubjectEvent::Flushed(flush)), Some(process)) = (event, process) else {
            continue;
        };
        let is_slow = run.plan.focus == Some(Focus::Subjects) && *at > flush.began + TRANSIT;
        require!(
            flush.is_ok || !run.timeline.is_calm(flush.since..*at),
            "a flush of {process:?} fails at {at:?} without a cause"
        );
        require!(
            !is_slow || !run.timeline.is_calm(flush.began..*at),
            "a flush of {process:?} lasts until {at:?} without a cause"
        );
    }
    Ok(())
}
