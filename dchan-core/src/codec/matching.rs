//! Whether a node matches fields by their position, and where it has done so.

use std::{collections::BTreeMap, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::{Held, LogLimit, Namespace, NodeId};

/// The most channels whose matches are kept. The one that had none for the longest time makes room for another.
const MAX_CHANNELS: usize = 512;

/// The most matches that are kept for one channel, and the most warnings for it in a minute.
const MAX_TYPES: u32 = 16;

/// The warning of a match that goes on is repeated after this time.
const WARNING_INTERVAL: Duration = Duration::from_secs(60 * 60);

/// How the fields of a message are matched with those of the receiver's type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Matching {
    Name,
    /// By name, or by position if all fields have kept their places and kinds.
    NameOrPosition,
}

/// A type whose fields a node has matched by their position, as the receiver's type lacks their names. That is right for
/// renamed fields, and wrong for replaced ones: see [`Config::strict_field_names`](crate::Config::strict_field_names).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PositionalMatch {
    /// The channel or queue, or the [channel of a service](Namespace::SERVICE) for its requests and answers. `None` stands
    /// for all private channels.
    pub channel: Option<Namespace>,
    /// Names the type and its fields on both sides, such as "`User` has the fields (id, is_admin) here, and `User` (id,
    /// newsletter) there". It is cut after some hundred characters, and has no control characters.
    pub description: String,
    /// The node that has sent the last of these messages.
    pub from: NodeId,
    /// How many messages were read in this way.
    pub messages: u64,
    /// The time since the last of them was read.
    pub age: Duration,
}

/// The setting of a node, and its recent matches by position. Worst case memory: about 16 MiB.
#[derive(Debug)]
pub(crate) struct FieldMatching {
    allowed: Matching,
    channels: Mutex<BTreeMap<Option<Namespace>, Channel>>,
}

#[derive(Debug)]
struct Channel {
    types: Vec<MatchedType>,
    log: LogLimit,
}

#[derive(Debug)]
struct MatchedType {
    description: String,
    from: NodeId,
    messages: u64,
    last: Instant,
    warned: Option<Instant>,
}

impl FieldMatching {
    /// `is_strict`: fields are matched by name only.
    pub(crate) fn new(is_strict: bool) -> Self {
        let allowed = if is_strict { Matching::Name } else { Matching::NameOrPosition };
        Self { allowed, channels: Mutex::default() }
    }

    pub(crate) fn allowed(&self) -> Matching {
        self.allowed
    }

    /// Records a message of the node `from` whose fields were matched by position. Returns `Some` if a warning is due.
    pub(crate) fn on_position(
        &self,
        namespace: &Namespace,
        from: NodeId,
        description: &str,
    ) -> Option<Held> {
        let listed = || namespace.tapped().unwrap_or_else(|| namespace.clone());
        let key = (!namespace.is_unlisted()).then(listed);
        let mut channels = self.channels.lock();
        if channels.len() >= MAX_CHANNELS && !channels.contains_key(&key) {
            let oldest = channels.iter().min_by_key(|(_, channel)| channel.last());
            let oldest = oldest.map(|(key, _)| key.clone());
            oldest.and_then(|oldest| channels.remove(&oldest));
        }
        channels.entry(key).or_insert_with(Channel::new).on_position(from, description)
    }

    /// The matches that are kept, ordered by their channels.
    pub(crate) fn matches(&self) -> Vec<PositionalMatch> {
        let channels = self.channels.lock();
        let all = channels.iter().flat_map(|(channel, Channel { types, .. })| {
            types.iter().map(|matched| PositionalMatch {
                channel: channel.clone(),
                description: matched.description.clone(),
                from: matched.from,
                messages: matched.messages,
                age: matched.last.elapsed(),
            })
        });
        all.collect()
    }
}

impl Channel {
    fn new() -> Self {
        Self { types: Vec::new(), log: LogLimit::new(MAX_TYPES, Duration::from_secs(60)) }
    }

    /// When the last message was matched by position.
    fn last(&self) -> Option<Instant> {
        self.types.last().map(|matched| matched.last)
    }

    /// Moves the type to the end of the list, which is so ordered by the time of the last message.
    fn on_position(&mut self, from: NodeId, description: &str) -> Option<Held> {
        let last = Instant::now();
        let mut matched =
            match self.types.iter().rposition(|known| known.description == description) {
                Some(at) => self.types.remove(at),
                None => {
                    let description = description.into();
                    MatchedType { description, from, messages: 0, last, warned: None }
                }
            };
        (matched.from, matched.messages, matched.last) = (from, matched.messages + 1, last);
        let is_due = matched.warned.is_none_or(|warned| last - warned >= WARNING_INTERVAL);
        let warning = is_due.then(|| self.log.pass("renamed")).flatten();
        matched.warned = warning.map(|_| last).or(matched.warned);
        if self.types.len() >= MAX_TYPES as usize {
            self.types.remove(0);
        }
        self.types.push(matched);
        warning
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn channel(at: usize) -> Namespace {
        Namespace::new(&format!("channel {at}")).unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn each_channel_and_type_has_its_warning_and_memory_is_bounded() {
        let matching = FieldMatching::new(false);
        let warns = |at, description: &str| {
            matching.on_position(&channel(at), NodeId(1), description).is_some()
        };
        for at in 0..2 * MAX_CHANNELS {
            assert!(warns(at, "one") && warns(at, "two") && !warns(at, "one"));
            tokio::time::advance(Duration::from_millis(1)).await;
        }
        let kept = matching.matches();
        assert_eq!(kept.len(), 2 * MAX_CHANNELS);
        assert!(kept.iter().all(|kept| kept.age <= Duration::from_millis(MAX_CHANNELS as u64)));

        // A peer that sends ever new names.
        let warnings = (0..1000).filter(|at| warns(0, &at.to_string())).count();
        let kept = matching.matches().into_iter().filter(|kept| kept.channel == Some(channel(0)));
        assert_eq!((warnings, kept.count()), (MAX_TYPES as usize, MAX_TYPES as usize));

        tokio::time::advance(Duration::from_secs(60)).await;
        assert!(warns(0, "999") && !warns(0, "999"), "a suppressed warning comes later");
        tokio::time::advance(WARNING_INTERVAL).await;
        assert!(warns(0, "999"));
    }
}
