//! Turns the state of one moment into the records of a backup.
//!
//! The records of the queues, their schedules and their subscriptions come first, then the jobs in the order of their
//! pushes, each after its batch, then the other batches, and the remembered ids.
//!
//! A *frame* is the next records, which the client fetches with one request. The *weight* of a record is an upper bound
//! for its encoded length. An id is *remembered* if it stays taken although its job is over.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    io,
    sync::Arc,
};

use bytes::Bytes;
use dchan_core::{JobId, Namespace};
use dchan_raft::internal::{PinnedBlobs, SeqMap};

use super::{
    End, Job, Options, QueueNumber, State,
    batch_snapshot::{BatchSnapshot, LaterBatches},
    history::Ends,
    stays::Stay,
    tombstones::Tombstones,
    usage,
};
use crate::{
    JobState,
    base::content,
    entry::{
        Background, JobNumber, Millis,
        backup::{
            Additions, Head, JobRecord, Record, SavedJob, SavedQueue, SavedSchedule, Section,
        },
    },
    options::retry::Retries,
};

/// A frame ends with the record that reaches this weight, so that each of its sections fits into a bundle of commands.
const FRAME_WEIGHT: usize = 192 << 10;

/// The reason of a job that the backup has as failed, so that a restore does not repeat its last attempt.
const CUT_SHORT: &str =
    "its last attempt was running when the backup was taken, and may have succeeded";

/// What is left to write of a backup. The large collections are copy-on-write, so a snapshot is quick to take.
/// It *pins* (keeps in memory) the old version of whatever the state changes afterwards.
pub(crate) struct Snapshot<B = PinnedBlobs> {
    pub(crate) head: Head,
    pub(crate) additions: Additions,
    /// The time of the Raft group at which it was taken.
    now: Millis,
    names: BTreeMap<QueueNumber, Namespace>,
    /// The records of the queues, their schedules and their subscriptions.
    queue_records: VecDeque<(QueueNumber, Record)>,
    tables: Tables,
    /// Whether any frame has been made.
    has_begun: bool,
    /// The next job, and the next of its parts.
    next_job: JobNumber,
    next_part: usize,
    remembered: Ends,
    batches: BatchSnapshot,
    /// How many remembered ids the state had forgotten when the snapshot was taken.
    forgotten_ids: u64,
    blobs: B,
}

/// The contents of the jobs at the moment of a snapshot.
pub(crate) trait Contents {
    fn has(&self, blob: u64) -> bool;

    /// Blocks.
    fn read(&mut self, blob: u64) -> io::Result<&[u8]>;
}

/// The large collections of a later moment. A snapshot is compared with them outside the state's lock.
pub(crate) struct LaterTables {
    jobs: SeqMap<Job>,
    options: SeqMap<Options>,
    retries: SeqMap<Retries>,
    stays: SeqMap<Stay>,
    batches: LaterBatches,
    forgotten_ids: u64,
    blobs: PinnedBlobs,
}

/// The jobs at the moment of a snapshot.
struct Tables {
    jobs: SeqMap<Job>,
    options: SeqMap<Options>,
    retries: SeqMap<Retries>,
    stays: SeqMap<Stay>,
    tombstones: Tombstones,
    running: BTreeSet<JobNumber>,
    /// The running jobs that have no further attempt.
    last_attempts: BTreeSet<JobNumber>,
}

impl<B: Contents> Snapshot<B> {
    /// `now` is the time of the Raft group, and `wall` the same moment in milliseconds since 1970.
    pub(crate) fn new(
        state: &State,
        running: BTreeSet<JobNumber>,
        blobs: B,
        id: u64,
        now: Millis,
        wall: Millis,
    ) -> Self {
        let jobs = &state.jobs;
        let total: usize = state.queues.keys().map(|queue| jobs.total(*queue)).sum();
        let last_attempts = running
            .iter()
            .copied()
            .filter(|number| jobs.get(*number).is_some_and(|job| state.is_last_loan(*number, job)))
            .collect();

        let has_later_records = jobs.events + state.subscriptions.len() + state.batches.len() > 0;
        let mut snapshot = Self {
            head: Head {
                id,
                taken_at: wall,
                jobs: (total - jobs.cancelled().len()) as u64,
                last_token: state.singletons.last_token,
            },
            additions: Additions { bounds: Vec::new(), has_later_records },
            now,
            names: BTreeMap::new(),
            queue_records: VecDeque::new(),
            tables: Tables {
                jobs: jobs.table().clone(),
                options: jobs.all_options().clone(),
                retries: jobs.all_retries().clone(),
                stays: jobs.all_stays().clone(),
                tombstones: jobs.tombstones().clone(),
                last_attempts,
                running,
            },
            has_begun: false,
            next_job: 0,
            next_part: 0,
            remembered: state.remembered.ends().clone(),
            batches: BatchSnapshot::new(&state.batches, now, wall),
            forgotten_ids: state.remembered.forgotten(),
            blobs,
        };
        snapshot.save_queues(state);
        snapshot
    }

    fn save_queues(&mut self, state: &State) {
        for (&number, queue) in &state.queues {
            // A restore pauses its queue. That pause is not saved, only the one that the queue gets afterwards.
            let is_paused = match state.restores.get(&number) {
                Some(mark) => mark.was_paused,
                None => queue.is_paused,
            };
            let saved = SavedQueue {
                settings: queue.settings.clone(),
                limits: state.throttle(number).limits,
                group_rate: state.group_rates.get(number),
                is_paused,
            };

            if let Some(bound) = state.bound(number) {
                self.additions.bounds.push((queue.name.clone(), bound));
            }
            self.names.insert(number, queue.name.clone());
            self.queue_records.push_back((number, Record::Queue(Box::new(saved))));
        }

        for (key, schedule) in &state.schedules {
            let saved = SavedSchedule {
                name: key.name.clone(),
                recurring: schedule.recurring.clone(),
                is_paused: schedule.is_paused,
                last_tick: self.wall(schedule.last.time).saturating_sub(schedule.elapsed),
                last_job: schedule.job,
                last_end: state.last_end(key.queue, schedule),
            };
            self.queue_records.push_back((key.queue, Record::Schedule(Box::new(saved))));
        }

        for (pattern, subscription) in state.subscriptions.all() {
            let record =
                Record::Subscription { pattern: pattern.into(), may_miss: subscription.may_miss };
            self.queue_records.push_back((subscription.queue, record));
        }
    }

    /// Returns the next frame, which is empty at the end. Blocks.
    pub(crate) fn next_frame(&mut self) -> io::Result<Vec<Section>> {
        if !self.has_begun {
            self.has_begun = true;
            self.batches.find_held_back(&self.tables.jobs);
        }

        let mut sections = BTreeMap::new();
        let mut weight = 0;
        while weight < FRAME_WEIGHT
            && let Some((queue, record)) = self.next_record()?
        {
            // The ids of a deleted queue are remembered to no effect.
            let Some(name) = self.names.get(&queue) else {
                continue;
            };

            weight += record.weight();
            let section = sections
                .entry(queue)
                .or_insert_with(|| Section { queue: name.clone(), records: Vec::new() });
            section.records.push(record);
        }

        // Queues mostly change their oldest jobs, so a reader that keeps ahead of the workers pins little.
        self.tables.jobs.drop_chunks_before(self.next_job);
        self.tables.options.drop_chunks_before(self.next_job);
        self.tables.retries.drop_chunks_before(self.next_job);
        self.tables.stays.drop_chunks_before(self.next_job);
        Ok(sections.into_values().collect())
    }

    fn next_record(&mut self) -> io::Result<Option<(QueueNumber, Record)>> {
        if let Some(record) = self.queue_records.pop_front() {
            return Ok(Some(record));
        }
        if let Some(record) = self.next_of_jobs()? {
            return Ok(Some(record));
        }
        Ok(self.batches.next_after_jobs(&self.names).or_else(|| self.next_remembered()))
    }

    /// Returns the next record of a job. A large job takes one for each of its first parts, and then its own.
    fn next_of_jobs(&mut self) -> io::Result<Option<(QueueNumber, Record)>> {
        let (number, job) = loop {
            let Some((number, job)) = self.tables.first_from(self.next_job) else {
                return Ok(None);
            };
            if !self.tables.is_cancelled(number, job) {
                break (number, job);
            }

            // A cancelled job is left out, but its id stays taken if the job asks for that.
            self.next_job = number + 1;
            if let Some(details) = job.details.as_ref().filter(|details| details.remember > 0) {
                let until = self.head.taken_at.saturating_add(details.remember);
                return Ok(Some((job.queue, Record::Remembered(job.id(), End::Cancelled, until))));
            }
        };

        if let Some(record) = self.batches.next_before(job) {
            return Ok(Some(record));
        }

        // A job that has lost any of its content is saved as failed, with no content.
        let is_lost = job.blobs(number).any(|blob| !self.blobs.has(blob));
        let blob = job.blobs(number).nth(self.next_part).unwrap_or(number);
        let content = if is_lost {
            Bytes::new()
        } else {
            Bytes::copy_from_slice(self.blobs.read(blob)?)
        };

        // The last blob of a job has the job's number.
        let is_last_blob = blob == number;
        if !is_last_blob && !is_lost {
            self.next_part += 1;
            return Ok(Some((job.queue, Record::Part(content))));
        }

        self.next_job = number + 1;
        self.next_part = 0;
        let mut record = self.record_of(number, job, content);
        if is_lost {
            self.save_as_failed(&mut record, content::LOST);
        }
        Ok(Some((job.queue, record.into())))
    }

    fn record_of(&self, number: JobNumber, job: &Job, content: Bytes) -> JobRecord {
        let role = self.batches.save_role(number, job).filter(|_| self.additions.has_later_records);
        let mut record = JobRecord {
            job: Box::new(self.save_job(number, job)),
            content,
            role: role.map(Box::new),
            supplement: job.supplement(self.tables.stays.get(number).copied()),
        };

        // A last attempt that is running counts as one that has failed.
        if self.tables.last_attempts.contains(&number) {
            record.job.attempts = record.job.attempts.saturating_add(1);
            self.save_as_failed(&mut record, CUT_SHORT);
        }
        record
    }

    /// Lets a job fail in the backup alone, at the moment that it shows.
    fn save_as_failed(&self, record: &mut JobRecord, reason: &str) {
        record.job.state = JobState::Failed;
        record.job.time = self.head.taken_at;
        record.job.reason = Some(reason.into());
        record.supplement.background = Background::default();
    }

    fn save_job(&self, number: JobNumber, job: &Job) -> SavedJob {
        let options = self.tables.options.get(number).cloned().unwrap_or_default();
        let retries = self.tables.retries.get(number).unwrap_or(&Retries::NONE);

        let failed_earlier = self.tables.stays.get(number).map_or(0, |stay| stay.failed_earlier());

        let expires = match options.expires {
            Options::NEVER => None,
            time => Some(self.wall(time)),
        };
        SavedJob {
            id: job.id(),
            state: job.phase.idle_state(),
            time: self.wall(job.time).saturating_sub(failed_earlier),
            pushed_at: job.pushed_at,
            attempts: retries.overflow.saturating_add(job.attempts.into()),
            retries: Retries::new(retries.attempts, retries.backoff),
            reason: job.reason().map(Into::into),
            unique: job.unique().map(Into::into),
            remember: job.details.as_ref().map_or(0, |details| details.remember),
            priority: options.priority,
            is_started: options.is_started || self.tables.running.contains(&number),
            expires,
            group: options.group,
        }
    }

    fn next_remembered(&mut self) -> Option<(QueueNumber, Record)> {
        let &(key, end) = self.remembered.get_min()?;
        self.remembered.remove(&key);

        let (until, (queue, id_bytes)) = key;
        let id = JobId(u128::from_le_bytes(id_bytes));
        Some((queue, Record::Remembered(id, end, self.wall(until))))
    }

    /// Converts a time of the Raft group to milliseconds since 1970.
    fn wall(&self, time: Millis) -> Millis {
        time.saturating_add(self.head.taken_at).saturating_sub(self.now)
    }
}

impl Snapshot {
    /// Returns the bytes that this snapshot keeps alive, and that the state does not count. It looks at each such job.
    pub(crate) fn pinned_memory(&self, later: &LaterTables) -> u64 {
        let jobs = self.tables.jobs.memory_apart_from(&later.jobs, |number, job| {
            later.memory_of_lost_details(number, job)
        });
        let options = self.tables.options.memory_apart_from(&later.options, |_, options| {
            options.group.as_deref().map_or(0, |name| usage::allocated(name.len()))
        });
        let retries = self.tables.retries.memory_apart_from(&later.retries, |_, _| 0);
        let stays = self.tables.stays.memory_apart_from(&later.stays, |_, _| 0);

        // The snapshot has the tree of the remembered ids, but not their hash table, which is the other half.
        let forgotten = later.forgotten_ids.saturating_sub(self.forgotten_ids);
        let ids = forgotten.min(self.remembered.len() as u64) * usage::REMEMBERED_ID / 2;

        let batches = self.batches.pinned_memory(&later.batches);
        let blobs = self.blobs.memory_apart_from(&later.blobs);
        jobs + options + retries + stays + ids + batches + blobs
    }
}

impl Contents for PinnedBlobs {
    fn has(&self, blob: u64) -> bool {
        PinnedBlobs::has(self, blob)
    }

    fn read(&mut self, blob: u64) -> io::Result<&[u8]> {
        PinnedBlobs::read(self, blob)
    }
}

impl LaterTables {
    pub(crate) fn new(state: &State, blobs: PinnedBlobs) -> Self {
        Self {
            jobs: state.jobs.table().clone(),
            options: state.jobs.all_options().clone(),
            retries: state.jobs.all_retries().clone(),
            stays: state.jobs.all_stays().clone(),
            batches: LaterBatches::new(&state.batches),
            forgotten_ids: state.remembered.forgotten(),
            blobs,
        }
    }

    /// Returns the memory of the details that a job had earlier, unless it still has them.
    fn memory_of_lost_details(&self, number: JobNumber, earlier: &Job) -> u64 {
        let Some(details) = &earlier.details else {
            return 0;
        };
        let present = self.jobs.get(number).and_then(|job| job.details.as_ref());
        if present.is_some_and(|present| Arc::ptr_eq(present, details)) {
            return 0;
        }

        // Details that many jobs share count once in all.
        usage::of_unindexed_details(details) / Arc::strong_count(details) as u64
    }
}

impl Tables {
    /// Returns the first job from this number on. The usual case needs no search.
    fn first_from(&self, first: JobNumber) -> Option<(JobNumber, &Job)> {
        match self.jobs.get(first) {
            Some(job) => Some((first, job)),
            None => self.jobs.iter_from(first).next(),
        }
    }

    /// Returns whether a job was cancelled while a worker had it, or with its whole group, and is only waiting for its
    /// removal.
    fn is_cancelled(&self, number: JobNumber, job: &Job) -> bool {
        let Some(options) = self.options.get(number) else {
            return false;
        };
        if options.is_cancelled {
            return true;
        }

        let group = options.group.as_deref();
        group.is_some_and(|group| number < self.tombstones.end(job.queue, group, job.phase))
    }
}
