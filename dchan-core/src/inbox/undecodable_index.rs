//! An index of the per-channel counters of undecodable messages.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use super::UndecodableMessages;
use crate::Namespace;

/// How many channels can be added between two purges, at least.
const MIN_PURGE_DISTANCE: usize = 16;

/// Finds the [`UndecodableMessages`] that the receivers of a channel share, without a search through all inboxes.
#[derive(Debug, Default)]
pub(crate) struct UndecodableIndex {
    /// All private channels have the key `None`.
    channels: BTreeMap<Option<Namespace>, Weak<UndecodableMessages>>,
    /// At this size, channels without receivers are removed. It doubles, so that the amortized cost is constant.
    purge_at: usize,
}

impl UndecodableIndex {
    /// The counter for a new receiver of this channel, which is a new one if the channel has no receiver.
    pub(crate) fn of(&mut self, channel: &Namespace) -> Arc<UndecodableMessages> {
        if self.channels.len() >= self.purge_at {
            self.channels.retain(|_, counter| counter.strong_count() > 0);
            self.purge_at = 2 * self.channels.len() + MIN_PURGE_DISTANCE;
        }

        let key = if channel.is_unlisted() {
            None
        } else {
            Some(channel.clone())
        };
        let entry = self.channels.entry(key).or_default();
        let counter = entry.upgrade().unwrap_or_default();
        *entry = Arc::downgrade(&counter);
        counter
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn receivers_of_a_channel_share_a_counter_and_closed_channels_are_forgotten() {
        let (mut index, name) =
            (UndecodableIndex::default(), |n| Namespace::new(&format!("c{n}")).unwrap());
        let (open, private) = (index.of(&name(0)), index.of(&Namespace::private()));
        for n in 1..1000 {
            assert!(!Arc::ptr_eq(&index.of(&name(n)), &open));
        }
        assert!(Arc::ptr_eq(&index.of(&name(0)), &open));
        assert!(Arc::ptr_eq(&index.of(&Namespace::private()), &private));
        assert!(index.channels.len() < 50, "{}", index.channels.len());
    }
}
