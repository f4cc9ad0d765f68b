//! Finds the queues that get the events of one entry, and limits the jobs that these events add (rule `topic-publish`).
//!
//! The leader looks the subscribers up in the state before the entry. They are those of the publish's place in the log,
//! because an entry takes no publish after a command that may change a subscription.

use std::collections::{BTreeMap, BTreeSet};

use dchan_core::Namespace;

use super::admission::Admission;
use crate::{
    entry::{Event, NewJob, Role, Subscriber, Subscribers},
    options::topic::intersection,
    protocol::{Action, MAX_SUBSCRIBERS},
    state::{State, Usage, usage},
};

/// An entry takes no further publish once its events make so many jobs, or jobs of so many bytes.
const MAX_JOBS: usize = 8192;
const MAX_BYTES: usize = 8 << 20;

/// The events of the entry that is being built.
#[derive(Default)]
pub(super) struct FanOut {
    jobs: usize,
    bytes: usize,
    has_new_subscriptions: bool,
    /// The patterns of the subscriptions that the entry adds, by their queue.
    added: BTreeMap<Namespace, Vec<Box<str>>>,
}

impl FanOut {
    /// Returns whether a command must wait for a later entry.
    pub(super) fn defers(&self, action: &Action) -> bool {
        let is_closed =
            self.has_new_subscriptions || self.jobs >= MAX_JOBS || self.bytes >= MAX_BYTES;
        is_closed && matches!(action, Action::Publish { .. })
    }

    /// Notes a command that the entry takes.
    pub(super) fn on_command(&mut self, action: &Action) {
        self.has_new_subscriptions |= matches!(
            action,
            Action::Subscribe { .. }
                | Action::Unsubscribe(_)
                | Action::DeleteWithJobs { .. }
                | Action::Restore(..)
        );
    }

    /// Decides on a new subscription. It is refused if a topic would get too many subscribers, which would stop it for all.
    ///
    /// This looks where the pattern overlaps with any one other. A topic that only three patterns single out can still
    /// get too many, as it can by a restore. The overview names such a topic once it refuses an event.
    pub(super) fn admit_subscription(
        &mut self,
        state: &State,
        queue: &Namespace,
        pattern: &str,
    ) -> bool {
        let subscriptions = state.subscriptions();

        // Comparing each new pattern with all others takes quadratic time, which a cluster with few queues is spared.
        let most_subscribers = subscriptions.len().min(state.queue_count()) + self.added.len();
        if most_subscribers >= MAX_SUBSCRIBERS {
            let added = self.added.values().flatten().map(|other| &**other);
            let others = subscriptions.patterns().chain(added);
            let topics: BTreeSet<_> =
                others.filter_map(|other| intersection(pattern, other)).collect();
            if topics
                .iter()
                .any(|topic| self.count_others(state, queue, topic) >= MAX_SUBSCRIBERS)
            {
                return false;
            }
        }

        self.added.entry(queue.clone()).or_default().push(pattern.into());
        true
    }

    /// Counts the subscribers of a topic besides `queue`, with those of this entry. The topic may have wildcards.
    fn count_others(&self, state: &State, queue: &Namespace, topic: &str) -> usize {
        let mut names = BTreeSet::new();
        for number in state.subscriptions().subscribers(topic).into_keys() {
            names.extend(state.queue(number).map(|queue| &queue.name));
        }
        for (name, patterns) in &self.added {
            if patterns
                .iter()
                .any(|pattern| intersection(pattern, topic).as_deref() == Some(topic))
            {
                names.insert(name);
            }
        }

        names.remove(queue);
        names.len()
    }

    /// Returns the queues for an event whose content has `len` bytes, or `None` if they are too many.
    pub(super) fn route(
        &mut self,
        state: &State,
        admission: &mut Admission<'_>,
        topic: &Namespace,
        event: &Event,
        has_chosen_id: bool,
        len: usize,
    ) -> Option<Subscribers> {
        let queues = state.subscriptions().subscribers(topic.as_str());
        self.jobs += queues.len();
        if queues.len() > MAX_SUBSCRIBERS {
            return None;
        }
        self.bytes += queues.len() * len;

        let role = Role::Event(topic.clone());
        let of_job = usage::of_push(&NewJob::from(event), &event.options, has_chosen_id);
        let memory = of_job + usage::of_role(&role);
        let each = Usage { memory, disk: len as u64 };

        let mut subscribers = Subscribers::new();
        for (&queue, &may_miss) in &queues {
            let has_room = admission.admit_event(queue, queues.len());
            subscribers.insert(queue, Subscriber { may_miss, has_room, lend: false });
        }

        // Like a push, the event that reaches a limit is still accepted. If its own jobs counted against it, a topic would be
        // refused for good just below the limit, where no report says so.
        for (&queue, subscriber) in &subscribers {
            if subscriber.has_room {
                admission.count_event(queue, each);
            }
        }
        Some(subscribers)
    }
}
