//! Remembers for some time how jobs have ended.

use std::collections::HashMap;

use dchan_core::JobId;
use foldhash::fast::RandomState;
use imbl::OrdMap;

use super::QueueNumber;
use crate::{
    JobStatus,
    entry::{End, Millis},
};

/// A job's queue and its id.
type Key = (QueueNumber, [u8; 16]);

/// The ends of jobs, ordered by the time at which they are forgotten. A clone costs nothing.
pub(super) type Ends = OrdMap<(Millis, Key), End>;

/// An item of [`Ends`].
pub(super) type Ended = ((Millis, Key), End);

impl From<End> for JobStatus {
    fn from(end: End) -> Self {
        match end {
            End::Done => Self::Done,
            End::Cancelled => Self::Cancelled,
            End::Expired => Self::Expired,
        }
    }
}

#[derive(Default)]
pub(super) struct History {
    ends: Ends,
    expiries: HashMap<Key, Millis, RandomState>,
}

impl History {
    pub(super) fn get(&self, queue: QueueNumber, id: JobId, now: Millis) -> Option<End> {
        let key = (queue, id.0.to_le_bytes());
        let until = *self.expiries.get(&key).filter(|until| **until > now)?;
        self.ends.get(&(until, key)).copied()
    }

    /// Remembers an end until the given time, in place of that of an earlier job with the same id.
    pub(super) fn insert(&mut self, key: Key, end: End, until: Millis) {
        self.insert_all(&[((until, key), end)]);
    }

    /// Does the same for jobs with different keys. Each table has a loop of its own, in which the cache misses overlap.
    pub(super) fn insert_all(&mut self, all: &[Ended]) {
        for &((until, key), _) in all {
            if let Some(earlier) = self.expiries.insert(key, until) {
                self.ends.remove(&(earlier, key));
            }
        }
        self.ends.extend(all.iter().copied());
    }

    pub(super) fn remove(&mut self, key: Key) {
        if !self.expiries.is_empty()
            && let Some(until) = self.expiries.remove(&key)
        {
            self.ends.remove(&(until, key));
        }
    }

    /// Forgets the ends that have expired, but at most `effort` of them. Then forgets those that would expire first,
    /// until at most `most` are left.
    pub(super) fn prune(&mut self, now: Millis, mut effort: usize, most: usize) {
        let mut forgotten = Vec::new();
        while let Some(&((until, key), _)) = self.ends.get_min()
            && (self.ends.len() > most || (until <= now && effort > 0))
        {
            effort = effort.saturating_sub(1);
            self.ends.remove(&(until, key));
            forgotten.push(key);
        }
        for key in forgotten {
            self.expiries.remove(&key);
        }
    }

    pub(super) fn ends(&self) -> &Ends {
        &self.ends
    }
}
