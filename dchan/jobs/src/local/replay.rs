//! Finds the unfinished jobs in the log of a local queue, and whether any fsynced part of it is missing.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    io,
    path::Path,
};

use bytes::Bytes;
use dchan_core::{
    JobId,
    internal::{fs, quoted},
};
use tracing::warn;

use super::{
    record::{self, HEADER_LEN, JobRecord, Record, StoredState},
    segment::{self, IntactPart, Link, Piece, Pieces, file_name},
    watermark::Watermark,
};

/// What the log of a local queue holds.
#[derive(Default)]
pub(super) struct Log {
    /// The unfinished jobs, in push order.
    pub(super) jobs: Vec<Entry>,
    /// The schemas of each segment, by their indexes.
    schemas: BTreeMap<u32, BTreeMap<u32, Bytes>>,
    /// The salt of the last segment, which is a random number that stays with the directory.
    pub(super) salt: [u8; 8],
    /// The first damage. With one, jobs may be missing, and finished ones may have come back.
    pub(super) damage: Option<String>,
}

/// An unfinished job, without its content.
pub(super) struct Entry {
    pub(super) id: JobId,
    pub(super) number: u64,
    pub(super) place: Place,
    pub(super) state: StoredState,
    pub(super) attempts: u32,
    pub(super) unique: Option<Box<str>>,
    pub(super) reason: Option<Box<str>>,
}

/// Where the record of a job is.
#[derive(Clone, Copy)]
pub(super) struct Place {
    pub(super) segment: u32,
    pub(super) offset: u64,
    pub(super) len: usize,
}

impl Log {
    /// Replays all segments in a directory, and changes nothing there. It holds one segment in memory at a time.
    ///
    /// `knows_oldest` says that every process which has used the directory has kept the watermark up to date.
    pub(super) fn read(dir: &Path, knows_oldest: bool) -> io::Result<Self> {
        let watermark = Watermark::read(dir)?;
        let numbers = segments_in_use(dir, watermark)?;

        // Earlier releases have opened such a queue too, and have removed the file themselves on a full disk.
        if watermark.is_none() && knows_oldest {
            warn!(
                dir = %quoted(dir.display()),
                "the watermark of a local queue is missing or damaged, so a loss of its first or last jobs cannot be detected"
            );
        }

        let mut replay =
            Replay { log: Self::default(), jobs: HashMap::new(), watermark, previous: None };
        if let Some(missing) = first_missing(&numbers, watermark, knows_oldest) {
            replay.note_damage(missing, "is missing");
        }
        for number in &numbers {
            let bytes = fs::read(&dir.join(file_name(*number)))?;
            replay.segment(*number, &bytes, numbers.last() == Some(number));
        }
        Ok(replay.finish())
    }

    /// Returns the schema with this index in a segment, unless damage has destroyed it.
    pub(super) fn schema(&self, segment: u32, index: u32) -> Option<Bytes> {
        self.schemas.get(&segment)?.get(&index).cloned()
    }

    /// Guesses a destroyed schema: the one with the same index in the nearest segment, or else any.
    pub(super) fn guess_schema(&self, segment: u32, index: u32) -> Option<Bytes> {
        let mut segments: Vec<_> = self.schemas.iter().collect();
        segments.sort_by_key(|(other, _)| other.abs_diff(segment));

        let with_same_index = segments.iter().find_map(|(_, schemas)| schemas.get(&index));
        let any = segments.iter().find_map(|(_, schemas)| schemas.values().next());
        with_same_index.or(any).cloned()
    }
}

/// Returns the numbers of the segments, without those at the end whose creation a crash has interrupted.
fn segments_in_use(dir: &Path, watermark: Option<Watermark>) -> io::Result<Vec<u32>> {
    let mut numbers = segment::numbers(&fs::names(dir)?);
    while let [.., _, last] = numbers[..]
        && watermark.is_none_or(|watermark| last > watermark.segment)
    {
        let bytes = fs::read(&dir.join(file_name(last)))?;
        if IntactPart::of(&bytes).has_begun(&bytes) {
            break;
        }
        numbers.pop();
    }
    Ok(numbers)
}

fn first_missing(numbers: &[u32], watermark: Option<Watermark>, knows_oldest: bool) -> Option<u32> {
    if let Some(gap) = numbers.windows(2).find(|pair| pair[0] + 1 != pair[1]) {
        return Some(gap[0] + 1);
    }

    let watermark = watermark?;
    if numbers.last().is_none_or(|last| *last < watermark.segment) {
        return Some(watermark.segment);
    }
    (knows_oldest && numbers[0] > watermark.oldest).then_some(watermark.oldest)
}

/// The state that has been rebuilt from the segments so far.
struct Replay {
    log: Log,
    jobs: HashMap<JobId, Entry>,
    watermark: Option<Watermark>,
    previous: Option<Link>,
}

impl Replay {
    fn segment(&mut self, number: u32, bytes: &[u8], is_last: bool) {
        let intact = IntactPart::of(bytes);
        if let Some(previous) = self.previous
            && intact.previous.is_some_and(|expected| expected != previous)
        {
            self.note_damage(number - 1, "is not what was written before the next segment began");
        }
        self.previous = Some(intact.link());
        self.log.salt = intact.salt.unwrap_or_default();

        match self.find_damage(number, bytes, &intact, is_last) {
            Some(damage) => {
                self.note_damage(number, &damage);
                self.records(number, bytes);
            }
            // The rest is zeros or a torn write, of which no push was confirmed.
            None => self.records(number, &bytes[..intact.len]),
        }
    }

    fn find_damage(
        &self,
        number: u32,
        bytes: &[u8],
        intact: &IntactPart,
        is_last: bool,
    ) -> Option<String> {
        let is_corrupted = if is_last {
            intact.is_short_of_fsync(bytes)
        } else {
            intact.len < bytes.len()
        };
        if is_corrupted {
            return Some(format!("has a corrupted record at byte {}", intact.len));
        }

        let watermark = self.watermark.filter(|watermark| watermark.segment == number)?;
        if (intact.len as u64) < watermark.len {
            return Some(format!(
                "had {} bytes, of which only {} can be read",
                watermark.len, intact.len
            ));
        }
        (intact.salt != Some(watermark.salt)).then(|| "is not the file that was written".into())
    }

    fn records(&mut self, segment: u32, bytes: &[u8]) {
        let mut schemas = SchemaIndexes::default();
        for piece in Pieces::new(bytes) {
            let unindexed = schemas.unindexed.take();
            let Piece::Record { at, content } = piece else {
                schemas.has_gap = true;
                continue;
            };

            match record::parse(&content) {
                None => self.note_damage(segment, &format!("has an unknown record at byte {at}")),
                Some(Record::Schema(schema)) => schemas.add(schema),
                Some(Record::Job(job)) => {
                    schemas.on_job(job.schema, unindexed);
                    let len = HEADER_LEN + content.len();
                    self.add(&job, Place { segment, offset: at as u64, len });
                }
                Some(record) => self.change(&record),
            }
        }
        self.log.schemas.insert(segment, schemas.known);
    }

    /// Adds a job, or replaces one that a compaction has copied.
    fn add(&mut self, job: &JobRecord<'_>, place: Place) {
        let id = job_id(job.id);
        let entry = Entry {
            id,
            number: job.number,
            place,
            state: job.state,
            attempts: job.attempts,
            unique: job.unique.map(Box::from),
            reason: job.reason.and_then(unless_empty),
        };
        self.jobs.insert(id, entry);
    }

    fn change(&mut self, record: &Record<'_>) {
        let (id, state, attempts, reason) = match *record {
            Record::Begun { id, attempts } => (id, StoredState::Running, attempts, None),
            Record::Retry { id, attempts, delay, reason } => {
                (id, StoredState::Waiting(delay), attempts, Some(reason))
            }
            Record::Failed { id, attempts, reason } => {
                (id, StoredState::Failed, attempts, Some(reason))
            }
            Record::Finished { id } => {
                self.jobs.remove(&job_id(id));
                return;
            }
            _ => return,
        };

        // A compaction may have removed the segment with the job's record.
        let Some(job) = self.jobs.get_mut(&job_id(id)) else {
            return;
        };
        job.state = state;
        job.attempts = attempts;
        if let Some(reason) = reason {
            job.reason = unless_empty(reason);
        }
    }

    fn note_damage(&mut self, segment: u32, damage: &str) {
        self.log
            .damage
            .get_or_insert_with(|| format!("{} {damage}", file_name(segment)));
    }

    fn finish(self) -> Log {
        let mut jobs: Vec<Entry> = self.jobs.into_values().collect();
        jobs.sort_unstable_by_key(|job| (job.number, job.id));

        // A key was only used again after its job had finished, even if the record of that is destroyed. An import
        // would skip the later job for the sake of the finished one.
        if self.log.damage.is_some() {
            let mut keys = HashSet::new();
            jobs.reverse();
            jobs.retain(|job| job.unique.clone().is_none_or(|key| keys.insert(key)));
            jobs.reverse();
        }
        Log { jobs, ..self.log }
    }
}

/// Gives the schemas of a segment their indexes.
///
/// Counting does not work once a schema may have been lost. The index then comes from the job that follows the schema,
/// because a schema was written together with the first job that has it.
#[derive(Default)]
struct SchemaIndexes {
    known: BTreeMap<u32, Bytes>,
    /// The lowest index that the next schema can have.
    next: u32,
    has_gap: bool,
    /// The previous record, if it is a schema whose index is not known yet.
    unindexed: Option<Bytes>,
}

impl SchemaIndexes {
    fn add(&mut self, schema: &[u8]) {
        let schema = Bytes::copy_from_slice(schema);
        if self.has_gap {
            self.unindexed = Some(schema);
        } else {
            self.known.insert(self.next, schema);
            self.next += 1;
        }
    }

    /// Notes the index that a job refers to. `unindexed` is the schema directly before that job.
    fn on_job(&mut self, index: u32, unindexed: Option<Bytes>) {
        if index < self.next {
            return;
        }
        if let Some(schema) = unindexed {
            self.known.insert(index, schema);
        }
        self.next = index.saturating_add(1);
    }
}

fn job_id(bytes: [u8; 16]) -> JobId {
    JobId(u128::from_le_bytes(bytes))
}

fn unless_empty(reason: &str) -> Option<Box<str>> {
    (!reason.is_empty()).then(|| reason.into())
}
