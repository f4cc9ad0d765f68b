//! The *details* of a job, which are the fields that most jobs do not need. Jobs with equal details share them (interning).
//!
//! When a whole backlog fails for one reason, its jobs share one copy of that reason and gain no memory. The
//! members of a batch share its id in the same way, and the jobs of a topic its name.

use std::{
    collections::{HashMap, hash_map::Entry},
    sync::Arc,
};

use foldhash::fast::RandomState;
use serde::{Deserialize, Serialize};

use super::{QueueNumber, history::shrink_if_sparse, usage};
use crate::entry::{JobCause, Millis, Role, Supplement};

#[derive(Clone, Debug, Default, Eq, Hash, Serialize, Deserialize)]
#[expect(clippy::derived_hash_with_manual_eq, reason = "both look at all fields")]
pub(super) struct Details {
    pub(super) unique: Option<Box<str>>,
    /// Why the last attempt failed.
    pub(super) reason: Option<Box<str>>,
    /// The blobs that precede the job's own.
    pub(super) parts: Box<[u64]>,
    /// How long the id stays taken after the job is over.
    pub(super) remember: Millis,
    /// Formats 1 and 2 lack this, so a checkpoint has it beside the job.
    #[serde(skip)]
    pub(super) role: Option<Box<Role>>,
    /// The same for formats 1 to 3.
    #[serde(skip)]
    pub(super) flags: Flags,
}

/// The parts of a job's [`Supplement`] that many jobs have in common.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Flags {
    /// It is `None` for a reason that an earlier format has stored.
    pub(super) cause: Option<JobCause>,
    pub(super) was_lost_again: bool,
    pub(super) has_chosen_id: bool,
    pub(super) needs_complete_batch: bool,
}

/// The details that several jobs of a queue could have, each with the number of those that do.
#[derive(Default)]
pub(super) struct SharedDetails(HashMap<(QueueNumber, Arc<Details>), usize, RandomState>);

impl Details {
    /// Returns the details in the form in which a job holds them, which is `None` if none is set.
    pub(super) fn unless_empty(self) -> Option<Arc<Self>> {
        if self == Self::default() {
            None
        } else {
            Some(Arc::new(self))
        }
    }

    /// Returns whether another job could have equal details. No two jobs have the same key or the same parts.
    pub(super) fn can_be_shared(&self) -> bool {
        self.unique.is_none() && self.parts.is_empty()
    }
}

impl From<Supplement> for Flags {
    fn from(supplement: Supplement) -> Self {
        let Supplement { has_chosen_id, needs_complete_batch, background } = supplement;
        Self {
            cause: background.cause,
            was_lost_again: background.was_lost_again,
            has_chosen_id,
            needs_complete_batch,
        }
    }
}

impl PartialEq for Details {
    fn eq(&self, other: &Self) -> bool {
        let Self { unique, reason, parts, remember, role, flags } = self;

        // With `==`, the parts would go to `memcmp`, which some processors run very slowly for the dangling pointer of an
        // empty slice.
        parts.iter().eq(other.parts.iter())
            && *remember == other.remember
            && *unique == other.unique
            && *reason == other.reason
            && *role == other.role
            && *flags == other.flags
    }
}

impl SharedDetails {
    pub(super) fn has(&self, queue: QueueNumber, details: Details) -> bool {
        self.0.contains_key(&(queue, Arc::new(details)))
    }

    /// Notes that a job has these details, and replaces them by equal ones if there are any. Returns the memory that
    /// this adds.
    pub(super) fn acquire(
        &mut self,
        queue: QueueNumber,
        details: &mut Option<Arc<Details>>,
    ) -> u64 {
        let Some(details) = details else {
            return 0;
        };
        if !details.can_be_shared() {
            return usage::of_details(details);
        }

        match self.0.entry((queue, details.clone())) {
            Entry::Occupied(mut shared) => {
                *shared.get_mut() += 1;
                let (_, interned) = shared.key();
                *details = interned.clone();
                0
            }
            Entry::Vacant(first) => {
                first.insert(1);
                usage::of_details(details)
            }
        }
    }

    /// Notes that a job does not have these details any more. Returns the memory that this frees.
    pub(super) fn release(&mut self, queue: QueueNumber, details: &Option<Arc<Details>>) -> u64 {
        let Some(details) = details else {
            return 0;
        };

        if details.can_be_shared()
            && let Entry::Occupied(mut shared) = self.0.entry((queue, details.clone()))
        {
            *shared.get_mut() -= 1;
            if *shared.get() > 0 {
                return 0;
            }
            shared.remove();
            shrink_if_sparse(&mut self.0);
        }
        usage::of_details(details)
    }
}
