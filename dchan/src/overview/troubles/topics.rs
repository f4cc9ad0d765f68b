//! Detects events that have reached no queue.

use super::{Kind, Trouble, count, list};
use crate::overview::{TopicRow, units::time};

/// For how many seconds a topic is reported after its last publish without a subscriber. A new subscriber does not end
/// that, because the events stay lost.
const RECENT_SECONDS: f64 = 600.0;

/// Reports all such topics as one problem, because one missing subscription can affect any number of them.
pub(super) fn find(topics: &[TopicRow]) -> Option<Trouble> {
    let mut names = Vec::new();
    let mut events: u64 = 0;
    let mut last_ago = RECENT_SECONDS;
    for topic in topics {
        if let Some(ago) = topic.unrouted_ago
            && ago < RECENT_SECONDS
        {
            names.push(if topic.name == "*" {
                "unlisted topics"
            } else {
                &*topic.name
            });
            events = events.saturating_add(topic.unrouted);
            last_ago = last_ago.min(ago);
        }
    }
    if names.is_empty() {
        return None;
    }

    let what = format!("{} of {} had no subscriber", count(events, "event"), list(&names));
    let why =
        format!("Such events are not stored. The last one was published {} ago.", time(last_ago));
    let trouble = Trouble::new(Kind::NoSubscriber, what)
        .why(why)
        .todo("Check the topic's name, or run `dchan jobs NAME --subscribe PATTERN`.");
    Some(trouble)
}

/// Reports a topic that has `excess` more subscribers than an event can have.
pub(super) fn crowded(topic: &str, excess: usize) -> Trouble {
    let queues = count(excess as u64, "queue");
    Trouble::new(Kind::TooManySubscribers, format!("the topic {topic} refuses all events"))
        .why("More queues subscribe to it than one event can reach.")
        .todo(format!("Run `dchan jobs NAME --unsubscribe PATTERN` for at least {queues}."))
}
