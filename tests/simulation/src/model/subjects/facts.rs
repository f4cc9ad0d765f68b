//! What was published, and what each subscription has got.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    history::{Entry, Event, ProcessId, SubjectEvent, SubscriptionOptions},
    model::{Verdict, facts::Moment, require},
};

#[derive(Default)]
pub(super) struct Subjects<'a> {
    pub(super) publishes: BTreeMap<u64, Publish<'a>>,
    pub(super) subscriptions: BTreeMap<u64, Subscription<'a>>,
    /// The subjects of all inboxes so far.
    inboxes: BTreeSet<&'a str>,
}

pub(super) struct Publish<'a> {
    pub(super) number: u64,
    pub(super) process: ProcessId,
    name: &'static str,
    subject: &'a str,
    is_for_inbox: bool,
    pub(super) began: Moment,
    /// When `publish` has succeeded.
    pub(super) returned: Option<Moment>,
    /// When the next flush has returned, if it has succeeded.
    pub(super) flushed: Option<Moment>,
}

pub(super) struct Subscription<'a> {
    pub(super) number: u64,
    pub(super) process: ProcessId,
    pub(super) options: &'a SubscriptionOptions,
    pub(super) began: Moment,
    /// When it got each message.
    pub(super) messages: BTreeMap<u64, Moment>,
    pub(super) gaps: Vec<Moment>,
    pub(super) ended: Option<Moment>,
}

impl<'a> Subjects<'a> {
    /// Collects the facts, and checks that a message arrives only where it may, and once.
    pub(super) fn of(history: &'a [Entry]) -> Result<Self, String> {
        let mut subjects = Self::default();
        for (line, Entry { at, process, event }) in history.iter().enumerate() {
            if let (Event::Subject(event), Some(process)) = (event, process) {
                subjects.add(Moment { line, at: *at }, *process, event)?;
            }
        }
        Ok(subjects)
    }

    fn add(&mut self, now: Moment, process: ProcessId, event: &'a SubjectEvent) -> Verdict {
        match *event {
            SubjectEvent::Publishing(number, name, ref subject) => {
                let publish = Publish {
                    number,
                    process,
                    name,
                    subject,
                    // The history lacks an inbox that a process opens in the instant of its kill.
                    is_for_inbox: subject.starts_with("inbox."),
                    began: now,
                    returned: None,
                    flushed: None,
                };
                self.publishes.insert(number, publish);
            }
            SubjectEvent::Published(number) => {
                self.publishes.entry(number).and_modify(|own| own.returned = Some(now));
            }
            SubjectEvent::Flushed(ref flush) => {
                let flushed = flush.is_ok.then_some(now);
                for number in &flush.messages {
                    self.publishes.entry(*number).and_modify(|own| own.flushed = flushed);
                }
            }
            SubjectEvent::Exiting => {}
            SubjectEvent::Subscribed(number, ref options) => {
                if options.is_inbox {
                    let is_new = self.inboxes.insert(&options.pattern);
                    require!(is_new, "the inbox {number} has the subject of an earlier one");
                }

                let subscription = Subscription {
                    number,
                    process,
                    options,
                    began: now,
                    messages: BTreeMap::new(),
                    gaps: Vec::new(),
                    ended: None,
                };
                self.subscriptions.insert(number, subscription);
            }
            SubjectEvent::Unsubscribed(number) => {
                self.subscriptions.entry(number).and_modify(|own| own.ended = Some(now));
            }
            SubjectEvent::Gap(number) => {
                self.subscriptions.entry(number).and_modify(|own| own.gaps.push(now));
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
                let is_new = subscription.messages.insert(message, now).is_none();
                require!(is_new, "subscription {number} got {message} twice");
            }
        }
        Ok(())
    }
}

impl Subscription<'_> {
    /// Whether it wants a message. No wildcard matches an inbox.
    pub(super) fn matches(&self, publish: &Publish<'_>) -> bool {
        let pattern = &self.options.pattern;
        if publish.name != self.options.name {
            false
        } else if publish.is_for_inbox {
            pattern == publish.subject
        } else {
            is_match(pattern, publish.subject)
        }
    }

    /// Whether it got a gap between these lines of the history.
    pub(super) fn has_gap_between(&self, after: usize, before: usize) -> bool {
        self.gaps.iter().any(|gap| (after..before).contains(&gap.line))
    }
}

fn is_match(pattern: &str, subject: &str) -> bool {
    let mut parts = subject.split('.');
    for wanted in pattern.split('.') {
        match (wanted, parts.next()) {
            (">", Some(_)) => return true,
            (_, Some(part)) if wanted == "*" || wanted == part => {}
            _ => return false,
        }
    }
    parts.next().is_none()
}
