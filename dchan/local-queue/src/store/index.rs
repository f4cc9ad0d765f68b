//! The in-memory index of the log: the location and state of each unfinished job.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, hash_map::RandomState},
    hash::BuildHasher,
    sync::Arc,
};

use hashbrown::HashTable;
use tokio::time::Instant;

use super::clock::Delay;

/// The maximum number of jobs that are compared to find the one that has waited longest.
const MAX_COMPARED_JOBS: usize = 1000;

/// The index of unfinished jobs. A waiting job that never had a delay or a unique key takes about
/// 95 bytes.
#[derive(Default)]
pub(super) struct Index {
    slots: Vec<Job>,
    /// The slots that hold no job.
    free: Vec<u32>,
    /// The slot of each id.
    ids: HashTable<u32>,
    hasher: IdHasher,
    /// For each [`Status`], the slots by sequence number, which is push order.
    by_status: [BTreeMap<u64, u32>; Status::COUNT],
    /// The sequence number of the next failure.
    pub(super) next_failure: u64,
    /// The slots of the delayed jobs, by due time.
    due: BTreeSet<(Instant, u32)>,
    /// The optional fields of jobs, by slot.
    details: HashMap<u32, Box<Details>>,
    unique: HashMap<Arc<str>, u32>,
    /// The sequence numbers of the jobs that were running when the previous process ended, and have
    /// had no outcome since.
    interrupted: BTreeSet<u64>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Job {
    /// The alignment of a `u128` would make this struct larger.
    pub(super) id: [u8; 16],
    pub(super) number: u64,
    pub(super) location: RecordLocation,
    /// In seconds since 1970.
    pub(super) pushed_at: u32,
    /// When the job last became ready for a worker, or will do so, in milliseconds since 1970.
    pub(super) ready_at: u64,
    /// The number of started attempts, including a running one.
    pub(super) attempts: u32,
    pub(super) status: Status,
}

impl Job {
    pub(super) fn id(&self) -> u128 {
        u128::from_le_bytes(self.id)
    }
}

/// A hasher for ids that is faster than the standard library's. Its keys are random, to resist
/// deliberate collisions.
struct IdHasher([u64; 2]);

impl Default for IdHasher {
    fn default() -> Self {
        let random = RandomState::new();
        Self([random.hash_one(0), random.hash_one(1)])
    }
}

impl IdHasher {
    fn hash(&self, id: [u8; 16]) -> u64 {
        let id = u128::from_le_bytes(id);
        let product = u128::from(id as u64 ^ self.0[0]) * u128::from((id >> 64) as u64 ^ self.0[1]);
        product as u64 ^ (product >> 64) as u64
    }
}

/// The location of a job's record in the log.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct RecordLocation {
    pub(super) segment: u32,
    pub(super) offset: u32,
    pub(super) len: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Status {
    /// Written, but not fsynced yet, so no worker may get the job.
    Unsynced,
    Waiting,
    Delayed,
    Running,
    Failed,
}

impl Status {
    const COUNT: usize = 5;
}

#[derive(Clone, Debug, Default)]
pub(super) struct Details {
    pub(super) unique: Option<Arc<str>>,
    /// Why the last attempt failed.
    pub(super) reason: Option<Box<str>>,
    /// The current delay, or the delay that applies once the job is fsynced.
    pub(super) delay: Option<Delay>,
    /// The sequence number of the job's failure, while it is failed.
    pub(super) failure: Option<u64>,
}

impl Details {
    fn is_empty(&self) -> bool {
        let Self { unique, reason, delay, failure } = self;
        unique.is_none() && reason.is_none() && delay.is_none() && failure.is_none()
    }
}

impl Index {
    /// Adds a job. Its id and its unique key must not be in the index yet.
    pub(super) fn insert(&mut self, job: Job, details: Details) {
        let slot = match self.free.pop() {
            Some(slot) => {
                self.slots[slot as usize] = job;
                slot
            }
            None => {
                self.slots.push(job);
                u32::try_from(self.slots.len() - 1).expect("memory holds fewer jobs")
            }
        };
        let (slots, hasher) = (&self.slots, &self.hasher);
        let hash = |slot: &u32| hasher.hash(slots[*slot as usize].id);
        self.ids.insert_unique(hash(&slot), slot, hash);
        if let Some(key) = &details.unique {
            self.unique.insert(key.clone(), slot);
        }
        if !details.is_empty() {
            self.details.insert(slot, Box::new(details));
        }
        self.enter(slot);
    }

    /// Removes a job, and returns it.
    pub(super) fn remove(&mut self, id: u128) -> Option<Job> {
        let slot = self.slot(id)?;
        self.leave(slot);
        let job = self.slots[slot as usize];
        let entry = self.ids.find_entry(self.hasher.hash(job.id), |found| *found == slot);
        entry.expect("it was found above").remove();
        if let Some(key) = self.details.remove(&slot).and_then(|details| details.unique) {
            self.unique.remove(&key);
        }
        self.free.push(slot);
        if self.ids.is_empty() && self.slots.len() > 1000 {
            // This releases the memory of a large backlog.
            *self = Self { next_failure: self.next_failure, ..Self::default() };
        }
        Some(job)
    }

    pub(super) fn get(&self, id: u128) -> Option<&Job> {
        self.slot(id).map(|slot| &self.slots[slot as usize])
    }

    /// Returns the optional fields of a job.
    pub(super) fn details(&self, id: u128) -> Option<&Details> {
        self.slot(id).and_then(|slot| self.details.get(&slot)).map(|details| &**details)
    }

    /// Returns the id of the job that has this unique key.
    pub(super) fn holder(&self, unique: &str) -> Option<u128> {
        let slot = *self.unique.get(unique)?;
        Some(self.slots[slot as usize].id())
    }

    /// Sets the location of a job's record, and returns the previous location.
    pub(super) fn relocate(
        &mut self,
        id: u128,
        location: RecordLocation,
    ) -> Option<RecordLocation> {
        let slot = self.slot(id)?;
        Some(std::mem::replace(&mut self.slots[slot as usize].location, location))
    }

    /// Updates a job: `change` may set its status, attempts, reason and delay. Returns whether the
    /// job exists.
    pub(super) fn update(&mut self, id: u128, change: impl FnOnce(&mut Job, &mut Details)) -> bool {
        let Some(slot) = self.slot(id) else {
            return false;
        };
        self.leave(slot);
        let mut details = self.details.remove(&slot).unwrap_or_default();
        change(&mut self.slots[slot as usize], &mut details);
        if !details.is_empty() {
            self.details.insert(slot, details);
        }
        self.enter(slot);
        true
    }

    /// Moves jobs whose delay has ended to the waiting state. Returns whether there were any.
    pub(super) fn promote_due(&mut self, now: Instant) -> bool {
        let mut any = false;
        while let Some(&(due, slot)) = self.due.first()
            && due <= now
        {
            let id = self.slots[slot as usize].id();
            any |= self.update(id, |job, details| {
                job.status = Status::Waiting;
                details.delay = None;
            });
        }
        any
    }

    /// Returns when the next delay ends.
    pub(super) fn next_due(&self) -> Option<Instant> {
        self.due.first().map(|(due, _)| *due)
    }

    /// Iterates over the jobs in `status` whose sequence numbers are greater than `number`, in push
    /// order.
    pub(super) fn after(&self, status: Status, number: Option<u64>) -> impl Iterator<Item = &Job> {
        let from = number.map_or(0, |number| number.saturating_add(1));
        let slots = self.by_status[status as usize].range(from..);
        slots.map(|(_, slot)| &self.slots[*slot as usize])
    }

    /// Returns when the job that has waited longest became ready, in milliseconds since 1970.
    ///
    /// The first waiting jobs may have been delayed or retried, so the search continues until it
    /// has a time that later pushes cannot undercut by more than a second.
    pub(super) fn waiting_since(&self) -> Option<u64> {
        let mut since = None;
        for job in self.after(Status::Waiting, None).take(MAX_COMPARED_JOBS) {
            let earliest = *since.insert(job.ready_at.min(since.unwrap_or(u64::MAX)));
            if earliest / 1000 <= u64::from(job.pushed_at) {
                break;
            }
        }
        since
    }

    /// Iterates over the failed jobs from the sequence number `first` on, in push order.
    pub(super) fn failed_from(&self, first: u64) -> impl Iterator<Item = (&Job, &Details)> {
        let slots = self.by_status[Status::Failed as usize].range(first..);
        slots
            .filter_map(|(_, slot)| Some((&self.slots[*slot as usize], &**self.details.get(slot)?)))
    }

    /// Returns the jobs that were pushed at or after `time` (seconds since 1970), in push order.
    pub(super) fn pushed_since(&self, time: u32) -> Vec<(u128, u32)> {
        let mut found = Vec::<&Job>::new();
        for slots in &self.by_status {
            let newest_first = slots.values().rev().map(|slot| &self.slots[*slot as usize]);
            found.extend(newest_first.take_while(|job| job.pushed_at >= time));
        }
        found.sort_unstable_by_key(|job| job.number);
        found.into_iter().map(|job| (job.id(), job.pushed_at)).collect()
    }

    /// The number of jobs in all states.
    pub(super) fn len(&self) -> usize {
        self.ids.len()
    }

    pub(super) fn count(&self, status: Status) -> usize {
        self.by_status[status as usize].len()
    }

    /// Marks all running jobs as interrupted by the end of the previous process.
    pub(super) fn interrupt_running(&mut self) {
        self.interrupted = self.by_status[Status::Running as usize].keys().copied().collect();
    }

    pub(super) fn interrupted(&self) -> Vec<u128> {
        let running = &self.by_status[Status::Running as usize];
        let slots = self.interrupted.iter().filter_map(|number| running.get(number));
        slots.map(|slot| self.slots[*slot as usize].id()).collect()
    }

    fn slot(&self, id: u128) -> Option<u32> {
        let id = id.to_le_bytes();
        let is_it = |slot: &u32| self.slots[*slot as usize].id == id;
        self.ids.find(self.hasher.hash(id), is_it).copied()
    }

    /// Adds a job to the lists for its state.
    fn enter(&mut self, slot: u32) {
        let job = &self.slots[slot as usize];
        self.by_status[job.status as usize].insert(job.number, slot);
        if job.status == Status::Delayed {
            let delay = self.details.get(&slot).and_then(|details| details.delay);
            self.due.insert((delay.expect("a delayed job has a delay").due, slot));
        } else if job.status == Status::Failed {
            self.details.entry(slot).or_default().failure = Some(self.next_failure);
            self.next_failure += 1;
        }
    }

    /// Removes a job from the lists for its state.
    fn leave(&mut self, slot: u32) {
        let job = &self.slots[slot as usize];
        self.by_status[job.status as usize].remove(&job.number);
        match job.status {
            Status::Delayed => {
                let delay = self.details.get(&slot).and_then(|details| details.delay);
                self.due.remove(&(delay.expect("a delayed job has a delay").due, slot));
            }
            Status::Running => {
                self.interrupted.remove(&job.number);
            }
            Status::Failed => {
                if let Some(details) = self.details.get_mut(&slot) {
                    details.failure = None;
                }
            }
            _ => {}
        }
    }
}
