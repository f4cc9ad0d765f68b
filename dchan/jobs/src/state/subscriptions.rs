//! The subscriptions of all queues, and the search for those that match a topic.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
    sync::Arc,
};

use serde::{Deserialize, Serialize};

use super::QueueNumber;
use crate::options::topic::{ANY_PART, ANY_REST};

/// The number of subscriptions that all queues together can have.
pub(crate) const MAX_SUBSCRIPTIONS: usize = 10_000;

#[derive(Default)]
pub(crate) struct Subscriptions {
    /// The subscriptions to each pattern, in the order of their queues.
    by_pattern: BTreeMap<Arc<str>, Vec<Subscription>>,
    by_queue: BTreeSet<(QueueNumber, Arc<str>)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Subscription {
    pub(crate) queue: QueueNumber,
    /// A publish skips the queue while it is full, instead of being refused.
    pub(crate) may_miss: bool,
    /// The number of events for which the queue was skipped.
    pub(crate) missed: u64,
}

impl Subscriptions {
    pub(crate) fn len(&self) -> usize {
        self.by_queue.len()
    }

    pub(crate) fn get(&self, queue: QueueNumber, pattern: &str) -> Option<&Subscription> {
        let list = self.by_pattern.get(pattern)?;
        list.get(position_in(list, queue).ok()?)
    }

    /// Iterates over all subscriptions, in the order of their patterns.
    pub(crate) fn all(&self) -> impl Iterator<Item = (&str, &Subscription)> {
        self.by_pattern
            .iter()
            .flat_map(|(pattern, list)| list.iter().map(|subscription| (&**pattern, subscription)))
    }

    /// Iterates over the patterns to which any queue subscribes.
    pub(crate) fn patterns(&self) -> impl Iterator<Item = &str> {
        self.by_pattern.keys().map(|pattern| &**pattern)
    }

    /// Iterates over the subscriptions of a queue, in the order of their patterns.
    pub(crate) fn of(&self, queue: QueueNumber) -> impl Iterator<Item = (&str, &Subscription)> {
        self.by_queue
            .range((queue, Arc::default())..)
            .take_while(move |(owner, _)| *owner == queue)
            .filter_map(|(queue, pattern)| Some((&**pattern, self.get(*queue, pattern)?)))
    }

    /// Returns the queues that get the events of a topic, each with whether it may miss them. A queue that matches
    /// several times may miss them only if all those subscriptions allow it.
    pub(crate) fn subscribers(&self, topic: &str) -> BTreeMap<QueueNumber, bool> {
        let mut queues = BTreeMap::new();
        for pattern in self.patterns_for(topic) {
            for subscription in self.by_pattern.get(pattern.as_str()).into_iter().flatten() {
                let may_miss = queues.entry(subscription.queue).or_insert(true);
                *may_miss &= subscription.may_miss;
            }
        }
        queues
    }

    /// Adds a subscription, or replaces the one that its queue has to this pattern. Returns whether it is new.
    pub(super) fn insert(&mut self, pattern: &str, subscription: Subscription) -> bool {
        let pattern = Arc::<str>::from(pattern);
        let list = self.by_pattern.entry(pattern.clone()).or_default();
        match position_in(list, subscription.queue) {
            Ok(found) => list[found] = subscription,
            Err(gap) => list.insert(gap, subscription),
        }
        self.by_queue.insert((subscription.queue, pattern))
    }

    /// Removes a subscription, and returns whether it was there.
    pub(super) fn remove(&mut self, queue: QueueNumber, pattern: &str) -> bool {
        if let Some(list) = self.by_pattern.get_mut(pattern) {
            list.retain(|subscription| subscription.queue != queue);
            if list.is_empty() {
                self.by_pattern.remove(pattern);
            }
        }
        self.by_queue.remove(&(queue, pattern.into()))
    }

    /// Counts an event that a queue has missed. It counts once, even if several of the queue's patterns match.
    pub(super) fn count_miss(&mut self, queue: QueueNumber, topic: &str) {
        for pattern in self.patterns_for(topic) {
            if let Some(list) = self.by_pattern.get_mut(pattern.as_str())
                && let Ok(found) = position_in(list, queue)
            {
                list[found].missed = list[found].missed.saturating_add(1);
                return;
            }
        }
    }

    /// Returns patterns that match a topic, among them all that have a subscription.
    ///
    /// The sorted map serves as a trie: the search extends its prefixes by one part at a time, and drops those with which
    /// no pattern begins. So it looks at no subscription to other topics.
    fn patterns_for(&self, topic: &str) -> Vec<String> {
        let mut patterns = Vec::new();
        let mut prefixes = vec![String::new()];
        let mut separator = "";

        for part in topic.split('.') {
            for prefix in std::mem::take(&mut prefixes) {
                patterns.push([&prefix, separator, ANY_REST].concat());
                prefixes.push([&prefix, separator, ANY_PART].concat());
                // A pattern can stand in for a topic. Each of its stars would otherwise double the prefixes.
                if part != ANY_PART {
                    prefixes.push([&prefix, separator, part].concat());
                }
            }
            prefixes.retain(|prefix| self.has_prefix(prefix));
            separator = ".";
        }

        patterns.extend(prefixes);
        patterns
    }

    fn has_prefix(&self, prefix: &str) -> bool {
        let mut later =
            self.by_pattern.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        later.next().is_some_and(|(pattern, _)| pattern.starts_with(prefix))
    }
}

/// Returns the position of a queue among the subscriptions to one pattern, or as an error where it would be.
fn position_in(list: &[Subscription], queue: QueueNumber) -> Result<usize, usize> {
    list.binary_search_by_key(&queue, |subscription| subscription.queue)
}
