//! Counts the memory and the disk that each queue takes on a founder.
//!
//! Resident memory would not do as the measure: it includes the application, and does not fall after a drain. The counts
//! are derived from the state, and are no part of the format. A test compares them with those of the allocator.

use std::{
    collections::{BTreeMap, BTreeSet, HashSet, btree_map::Entry},
    ops::{Add, Sub},
};

use dchan_core::JobId;

use super::{Job, Options, Phase, QueueNumber, details::Details};
use crate::{
    JobState,
    entry::{
        NewJob, Page, PushOptions, Recurring, Role, Supplement,
        backup::{Record, SavedJob},
    },
};

// Sizes in bytes, with the indexes and the usual slack of their trees and hash tables.
const JOB: u64 = 84;
const DELAY: u64 = 30;
const OPTIONS: u64 = 34;
const EXPIRY: u64 = 30;
const GROUP: u64 = 72;
const DETAILS: u64 = 88;
/// An entry of a hash table, of whose capacity from an eighth to more than half is unused.
const TABLE_ENTRY: u64 = 72;
const SCHEDULE: u64 = 512;
const SUBSCRIPTION: u64 = 220;
const ROLE: u64 = 48;
pub(crate) const BATCH: u64 = 250;
/// What a batch takes for each [`Page`] of members that it has had.
pub(crate) const PAGE: u64 = 130;
/// What a batch takes for each further queue in which it has had members.
pub(super) const QUEUE_OF_BATCH: u64 = 80;
/// The position of a member that is in its queue.
const POSITION: u64 = 10;
pub(super) const RETRIES: u64 = 56;
pub(super) const STAY: u64 = 18;
pub(super) const REMEMBERED_ID: u64 = 180;
pub(super) const RECEIPT: u64 = 280;
pub(super) const RECENT_GROUP: u64 = 150;

/// The part of a founder's [base memory](crate::view::budget::BASE_MEMORY) that is for outcomes and sessions. It holds the
/// outcomes of a busy cluster, which must not keep a queue from growing.
const RESERVED_FOR_OUTCOMES: u64 = 24_500_000;

/// What the leader needs for a queue that has had a job: its feeder, its router and its history for the overview.
pub(crate) const QUEUE: u64 = 13_000;
/// The base memory of a founder has room for so many queues.
const RESERVED_QUEUES: usize = 256;

/// What one queue takes, or all of them, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    pub(crate) memory: u64,
    pub(crate) disk: u64,
}

/// The usage of each queue that has any, and their sum.
#[derive(Default)]
pub(super) struct Usages {
    by_queue: BTreeMap<QueueNumber, Usage>,
    total: Usage,
}

impl Usages {
    pub(super) fn of(&self, queue: QueueNumber) -> Usage {
        self.by_queue.get(&queue).copied().unwrap_or_default()
    }

    pub(super) fn total(&self) -> Usage {
        self.total
    }

    pub(super) fn add(&mut self, queue: QueueNumber, usage: Usage) {
        let of_queue = self.by_queue.entry(queue).or_default();
        *of_queue = *of_queue + usage;
        self.total = self.total + usage;
    }

    pub(super) fn subtract(&mut self, queue: QueueNumber, usage: Usage) {
        self.total = self.total - usage;
        if let Entry::Occupied(mut of_queue) = self.by_queue.entry(queue) {
            *of_queue.get_mut() = *of_queue.get() - usage;
            if *of_queue.get() == Usage::default() {
                of_queue.remove();
            }
        }
    }
}

impl Usage {
    pub(crate) fn memory(memory: u64) -> Self {
        Self { memory, disk: 0 }
    }

    pub(super) fn disk(disk: u64) -> Self {
        Self { memory: 0, disk }
    }
}

impl Add for Usage {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { memory: self.memory + other.memory, disk: self.disk + other.disk }
    }
}

impl Sub for Usage {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self {
            memory: self.memory.saturating_sub(other.memory),
            disk: self.disk.saturating_sub(other.disk),
        }
    }
}

/// Returns the memory of a job, without that of its details, which it may share.
pub(super) fn of_job(job: &Job, options: &Options) -> u64 {
    let mut memory = of_id(job.will_be_remembered() || job.flags().has_chosen_id);
    if job.phase == Phase::Delayed {
        memory += DELAY;
    }
    memory += job.role().map_or(0, of_position);
    if !options.is_default() {
        memory += of_options(options.group.as_deref(), options.expires != Options::NEVER);
    }
    memory
}

/// Returns the memory of a job's details, with that of the indexes which find them.
pub(super) fn of_details(details: &Details) -> u64 {
    let key = details.unique.as_deref().map_or(0, of_key);
    let reason = details.reason.as_deref().map_or(0, |reason| allocated(reason.len()));
    let parts = details.parts.len() as u64 * JOB / 2;
    let sharing = if details.can_be_shared() { TABLE_ENTRY } else { 0 };
    let role = details.role.as_deref().map_or(0, of_bare_role);
    DETAILS + key + reason + parts + sharing + role
}

/// Returns the memory of the details themselves, without that of the indexes which find them.
pub(super) fn of_unindexed_details(details: &Details) -> u64 {
    let texts = details.unique.iter().chain(&details.reason);
    let of_texts: u64 = texts.map(|text| allocated(text.len())).sum();
    let role = details.role.as_deref().map_or(0, of_bare_role);
    DETAILS + of_texts + role + size_of_val(&*details.parts) as u64
}

/// Returns what so many outcomes, and sessions of so many bytes, take beyond the memory that is reserved for them.
pub(super) fn beyond_reserve(outcomes: usize, sessions: u64) -> u64 {
    // An outcome has the same tables as a remembered id.
    (outcomes as u64 * REMEMBERED_ID + sessions).saturating_sub(RESERVED_FOR_OUTCOMES)
}

/// Returns what so many queues take on the leader, even if they are empty.
pub(super) fn of_queues(queues: usize) -> u64 {
    queues.saturating_sub(RESERVED_QUEUES) as u64 * QUEUE
}

pub(super) fn of_schedule(name: &str, recurring: &Recurring) -> u64 {
    SCHEDULE + 3 * allocated(name.len()) + allocated(recurring.content.len())
}

pub(super) fn of_subscription(pattern: &str) -> u64 {
    SUBSCRIPTION + allocated(pattern.len())
}

/// Returns the memory that a job gains with a role which no other job of its queue has.
pub(crate) fn of_role(role: &Role) -> u64 {
    DETAILS + TABLE_ENTRY + of_bare_role(role) + of_position(role)
}

fn of_position(role: &Role) -> u64 {
    match role {
        Role::Member(_) => POSITION,
        Role::Event(_) | Role::FollowUp(_) => 0,
    }
}

fn of_bare_role(role: &Role) -> u64 {
    ROLE + role.topic().map_or(0, |topic| allocated(topic.len()))
}

/// Returns an upper bound for the memory that a push adds.
pub(crate) fn of_push(job: &NewJob, options: &PushOptions, has_chosen_id: bool) -> u64 {
    let reason = job.past.as_ref().and_then(|past| past.reason.as_deref());
    of_id(job.remember > 0 || has_chosen_id)
        + DELAY
        + of_options(options.group.as_deref(), options.expires_in.is_some())
        + job.unique.as_deref().map_or(0, |key| DETAILS + of_key(key))
        + reason.map_or(0, of_reason)
}

/// Returns an upper bound for the memory that a job gains with this reason.
pub(crate) fn of_reason(reason: &str) -> u64 {
    DETAILS + TABLE_ENTRY + allocated(reason.len())
}

/// Estimates the memory that the records of a backup take once they are restored.
#[derive(Default)]
pub(crate) struct RestoredMemory {
    total: u64,
    /// The checksums of the reasons that jobs can share.
    reasons: BTreeSet<u32>,
    /// The roles so far, which jobs share too.
    roles: HashSet<Role>,
    /// The batches so far, and the first positions of their pages. Several queues can have the same ones.
    batches: HashSet<JobId>,
    pages: HashSet<(JobId, u64)>,
}

impl RestoredMemory {
    pub(crate) fn add(&mut self, records: &[Record]) {
        for record in records {
            self.total += match record {
                Record::Queue(_) | Record::Part(_) => 0,
                Record::Schedule(schedule) => of_schedule(&schedule.name, &schedule.recurring),
                Record::Remembered(..) => REMEMBERED_ID,
                Record::Job(job, _) | Record::JobWithRole(job, ..) => {
                    self.of_job(job, Supplement::default())
                }
                Record::JobWithSupplement(job, _, _, supplement) => self.of_job(job, *supplement),
                Record::Subscription { pattern, .. } => of_subscription(pattern),
                Record::Batch(id, _, pages) => self.of_batch(*id, pages),
            };

            if let Some(saved) = record.role() {
                self.total += self.of_role(&saved.role);
            }
        }
    }

    pub(crate) fn total(&self) -> u64 {
        self.total
    }

    fn of_role(&mut self, role: &Role) -> u64 {
        let is_new = self.roles.insert(role.clone());
        if is_new { of_role(role) } else { of_position(role) }
    }

    fn of_batch(&mut self, id: JobId, pages: &[(u64, Page)]) -> u64 {
        let is_new = self.batches.insert(id);
        let mut memory = if is_new { BATCH } else { QUEUE_OF_BATCH };
        for (first, _) in pages {
            if self.pages.insert((id, *first)) {
                memory += PAGE;
            }
        }
        memory
    }

    fn of_job(&mut self, job: &SavedJob, supplement: Supplement) -> u64 {
        let mut memory = of_id(job.remember > 0 || supplement.has_chosen_id);
        if job.state == JobState::Failed || supplement.background.is_retrying.is_some() {
            memory += STAY;
        }
        if job.group.is_some() || job.expires.is_some() {
            memory += of_options(job.group.as_deref(), job.expires.is_some());
        }

        let reason = job.reason.as_deref();
        if let Some(key) = &job.unique {
            // A job with a key shares its details with no other job.
            memory += DETAILS + of_key(key) + reason.map_or(0, |reason| allocated(reason.len()));
        } else if let Some(reason) = reason {
            let is_new = self.reasons.insert(crc32fast::hash(reason.as_bytes()));
            if is_new {
                memory += of_reason(reason);
            }
        }
        memory
    }
}

/// Returns the memory of a plain job. Its end is never refused, so a job whose id may be remembered counts from its
/// push on with at least the memory that the id takes then.
fn of_id(may_be_remembered: bool) -> u64 {
    if may_be_remembered { JOB.max(REMEMBERED_ID) } else { JOB }
}

fn of_options(group: Option<&str>, expires: bool) -> u64 {
    let of_group = group.map_or(0, |name| GROUP + allocated(name.len()));
    let of_expiry = if expires { EXPIRY } else { 0 };
    OPTIONS + of_group + of_expiry
}

/// Returns the memory of a unique key. The job has one copy of it, and the index of keys another.
fn of_key(key: &str) -> u64 {
    2 * allocated(key.len()) + TABLE_ENTRY
}

/// Returns what the usual allocators take for so many bytes: they add a header of 8, round up to 16, and take at least 32.
pub(super) fn allocated(len: usize) -> u64 {
    (len as u64 + 8).next_multiple_of(16).max(32)
}
