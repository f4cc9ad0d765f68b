//! A subscription gets each message that is published after it was made, once and in its publisher's order, or a gap in
//! its place. It gets no gap without a cause (`docs/publish-subscribe.md`).

use std::{collections::BTreeMap, time::Duration};

use super::{
    Run, Verdict, require,
    timeline::{RECOVERY, TRANSIT},
};
use crate::{
    history::{Ending, Entry, Event, ProcessId, SubjectEvent, SubscriptionOptions},
    plan::subjects::PATTERNS,
};

struct Publish {
    process: ProcessId,
    name: &'static str,
    subject: &'static str,
    at: Duration,
    /// The position of its start in the history.
    position: usize,
    is_confirmed: bool,
}

struct Subscription {
    number: u64,
    process: ProcessId,
    options: SubscriptionOptions,
    position: usize,
    /// The position in the history at which it got each message.
    messages: BTreeMap<u64, usize>,
    /// The position and the time of each gap.
    gaps: Vec<(usize, Duration)>,
    unsubscribed: Option<Duration>,
}

#[derive(Default)]
struct Subjects {
    publishes: BTreeMap<u64, Publish>,
    subscriptions: BTreeMap<u64, Subscription>,
}

pub(super) fn check(run: &Run<'_>) -> Verdict {
    let mut subjects = Subjects::default();
    for (position, Entry { at, process, event }) in run.history.iter().enumerate() {
        if let (Event::Subject(event), Some(process)) = (event, process) {
            subjects.add(position, *at, *process, event)?;
        }
    }

    for subscription in subjects.subscriptions.values() {
        let mut by_publisher = BTreeMap::<_, Vec<_>>::new();
        for (number, publish) in &subjects.publishes {
            if subscription.matches(publish) {
                by_publisher.entry(publish.process).or_default().push((*number, publish));
            }
        }

        for publishes in by_publisher.values() {
            check_publisher(run, subscription, publishes)?;
        }
        check_gaps(run, subscription)?;
    }
    Ok(())
}

impl Subjects {
    /// Adds an event, and checks that a message arrives only where it may, and once.
    fn add(
        &mut self,
        position: usize,
        at: Duration,
        process: ProcessId,
        event: &SubjectEvent,
    ) -> Verdict {
        match *event {
            SubjectEvent::Publishing(number, name, subject) => {
                let publish = Publish { process, name, subject, at, position, is_confirmed: false };
                self.publishes.insert(number, publish);
            }
            SubjectEvent::Published(number) => {
                self.publishes.entry(number).and_modify(|publish| publish.is_confirmed = true);
            }
            SubjectEvent::Subscribed(number, options) => {
                let subscription = Subscription {
                    number,
                    process,
                    options,
                    position,
                    messages: BTreeMap::new(),
                    gaps: Vec::new(),
                    unsubscribed: None,
                };
                self.subscriptions.insert(number, subscription);
            }
            SubjectEvent::Unsubscribed(number) => {
                self.subscriptions.entry(number).and_modify(|own| own.unsubscribed = Some(at));
            }
            SubjectEvent::Gap(number) => {
                self.subscriptions.entry(number).and_modify(|own| own.gaps.push((position, at)));
            }
            SubjectEvent::Got(number, message, ref subject) => {
                let (Some(subscription), Some(publish)) =
                    (self.subscriptions.get_mut(&number), self.publishes.get(&message))
                else {
                    return Err(format!(
                        "subscription {number} got {message}, which nobody published"
                    ));
                };
                require!(
                    subscription.matches(publish) && publish.subject == subject,
                    "subscription {number} got {message} as {subject}, which does not match"
                );
                let is_new = subscription.messages.insert(message, position).is_none();
                require!(is_new, "subscription {number} got {message} twice");
            }
        }
        Ok(())
    }
}

impl Subscription {
    fn matches(&self, publish: &Publish) -> bool {
        let mut patterns = PATTERNS.iter().filter(|(pattern, _)| *pattern == self.options.pattern);
        publish.name == self.options.name
            && patterns.any(|(_, subjects)| subjects.contains(&publish.subject))
    }

    /// Whether it got a gap between these positions of the history.
    fn has_gap_between(&self, after: usize, before: usize) -> bool {
        self.gaps.iter().any(|(position, _)| (after..before).contains(position))
    }
}

/// Checks the order and the holes among the matching messages of one publisher, which are in their order.
fn check_publisher(
    run: &Run<'_>,
    subscription: &Subscription,
    publishes: &[(u64, &Publish)],
) -> Verdict {
    let own = subscription.number;
    let mut last_got = 0;
    // A gap counts only if it follows the publish, because a cache that is cleared before would stay stale.
    let mut missed = Vec::new();

    for &(number, publish) in publishes {
        let Some(&position) = subscription.messages.get(&number) else {
            if publish.is_confirmed && publish.position > subscription.position {
                missed.push((number, publish));
            }
            continue;
        };

        require!(position > last_got, "subscription {own} got {number} before an earlier message");
        if let Some((hole, publish)) = missed.last() {
            require!(
                subscription.has_gap_between(last_got.max(publish.position), position),
                "subscription {own} got {number} without {hole}, and no gap between them"
            );
        }
        missed.clear();
        last_got = position;
    }

    for (hole, publish) in missed {
        require!(
            !is_overdue(run, subscription, publish)
                || subscription.has_gap_between(last_got.max(publish.position), usize::MAX),
            "subscription {own} got neither {hole} nor a gap after it"
        );
    }
    Ok(())
}

/// Whether the subscription has lasted long enough to get a message, or to learn that it has missed it.
fn is_overdue(run: &Run<'_>, subscription: &Subscription, publish: &Publish) -> bool {
    if let Some(end) = subscription.unsubscribed {
        let in_transit = publish.at..publish.at + TRANSIT + run.plan.lane();
        return in_transit.end <= end && run.timeline.is_calm(in_transit);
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

/// Checks that each gap has a cause. A graceful shutdown is none, unless it leaves the cluster without a leader
/// (rule `subject-gaps`).
fn check_gaps(run: &Run<'_>, subscription: &Subscription) -> Verdict {
    if subscription.options.may_overflow {
        return Ok(());
    }

    let is_graceful = |process: ProcessId| {
        let ending = run.timeline.ending(process);
        let is_needed = run.plan.founders < 3 && process.machine < run.plan.founders;
        matches!(ending, Some((_, Ending::ShutDown { is_clean: true })))
            && !run.timeline.is_hasty(process)
            && !is_needed
    };
    for (_, at) in &subscription.gaps {
        // A publisher that was cut off counts as lost only after `times.lane`. A hasty shutdown gives up its lanes before
        // its process ends.
        let around = at.saturating_sub(run.plan.lane())..*at + RECOVERY;
        require!(
            !run.timeline.has_only_planned_changes(around, is_graceful),
            "subscription {} got a gap at {at:?}, although all was calm",
            subscription.number
        );
    }
    Ok(())
}
