//! Crash recovery: replays the write-ahead log when a store is opened, and refuses to open it if
//! fsynced data is missing.

use std::{collections::VecDeque, io, path::Path, sync::Arc};

use tracing::warn;

use super::{
    StoreError,
    catalog::Catalog,
    clean::{Cleaning, Sizes},
    clock::{Delay, Now},
    disk::{Disk, DiskFile},
    index::{Details, Index, Job, RecordLocation, Status},
    log::{Log, seconds, some_reason, status_after},
    record::{self, JobRecord, Record, StoredDelay, StoredState},
    scan::{self, CHUNK_SIZE, Scan},
    segments::{self, Segments, file_name},
    tail::Tail,
    watermark::{self, Mark, Synced, Watermark},
};
use crate::targets;

type Result<T> = std::result::Result<T, StoreError>;

/// How long a push whose answer was lost may be retried, in milliseconds. [`Push`](crate::Push)
/// retries for 10 s, and its caller may retry after that.
const PUSH_RETRY_WINDOW_MS: u64 = 600_000;
/// The length of the first record of a segment, in bytes.
const FIRST_RECORD_LEN: u64 = 17;

/// The state that has been rebuilt from the segments so far.
struct Replay<'a> {
    dir: &'a Path,
    index: Index,
    segments: Segments,
    next_number: u64,
    now: Now,
    /// The recently pushed jobs that are done.
    last_done: Vec<(u128, u32)>,
    /// The fsynced position according to the watermark.
    synced: Option<Synced>,
}

/// The length and the checksum of a segment.
#[derive(Clone, Copy, Default, PartialEq)]
struct End {
    len: u64,
    checksum: u32,
}

/// The result of reading one segment.
struct Read {
    end: End,
    checksum: crc32fast::Hasher,
    /// Whether the whole file was valid.
    is_whole: bool,
    salt: Option<[u8; 8]>,
    /// Whether the segment has a [`Record::Previous`].
    has_previous: bool,
    /// The offset at which the last [`Record::Synced`] ends.
    marked: u64,
}

/// Replays the log in a directory, or creates a new log. The caller must fsync the returned
/// watermark.
///
/// `dir` is only used in error messages. `is_kept` means that every process that used the directory
/// has kept the watermark up to date.
pub(super) fn open(
    dir: &Path,
    disk: Arc<dyn Disk>,
    sizes: Sizes,
    is_kept: bool,
    now: Now,
) -> Result<(Log, Watermark)> {
    let opened = replay_all(dir, disk.clone(), sizes, is_kept, now);
    // The watermark may be the only proof of the damage, and a power failure could set it back.
    if matches!(opened, Err(StoreError::Damaged { .. }))
        && let Err(error) = disk.open(watermark::FILE).and_then(|file| file.sync())
        && error.kind() != io::ErrorKind::NotFound
    {
        warn!(target: targets::STORE_REPLAY, %error, ?dir, "cannot fsync the watermark of a damaged queue: a power failure may hide the damage");
    }
    opened
}

fn replay_all(
    dir: &Path,
    disk: Arc<dyn Disk>,
    sizes: Sizes,
    is_kept: bool,
    now: Now,
) -> Result<(Log, Watermark)> {
    let (numbers, synced) = find_segments(dir, &*disk, is_kept)?;
    let (index, segments) = (Index::default(), Segments::default());
    let last_done = Vec::new();
    let mut replay = Replay { dir, index, segments, next_number: 0, now, last_done, synced };
    let (last, older) = numbers.split_last().map_or((1, &[][..]), |(last, older)| (*last, older));
    let mut previous = None;
    for number in older {
        let path = segments::path(dir, *number);
        let file = disk.open(&file_name(*number)).map_err(StoreError::io(&path))?;
        let read = replay.segment(*number, previous, &*file)?;
        if !read.is_whole {
            let reason = format!("the record at byte {} does not match its checksum", read.end.len);
            return Err(StoreError::damaged(&path, reason));
        }
        previous = Some(read.end);
    }
    let tail = replay.tail(last, previous, &*disk)?;
    let since = replay.repeated_since();
    let Replay { mut index, segments, next_number, last_done: mut last_pushed, .. } = replay;
    last_pushed.extend(index.pushed_since(since));
    index.interrupt_running();
    let catalog = Catalog { index, next_number, ..Catalog::default() };
    let log = Log {
        dir: dir.into(),
        disk: disk.clone(),
        catalog: Arc::new(catalog.into()),
        segments,
        tail,
        last_pushed,
        sizes,
        cleaning: Cleaning::default(),
        open_files: VecDeque::new(),
    };
    let mark = Mark { oldest: older.first().copied().unwrap_or(last), synced: log.end() };
    Ok((log, Watermark::new(disk, mark)))
}

/// Returns the segment numbers and the position up to which the log must be readable. Fails if a
/// segment is missing.
fn find_segments(dir: &Path, disk: &dyn Disk, is_kept: bool) -> Result<(Vec<u32>, Option<Synced>)> {
    // The previous process may have removed files without an fsync of the directory. A power
    // failure could bring any of them back, so the directory is fsynced first.
    let names = disk.sync_names().and_then(|()| disk.names()).map_err(StoreError::io(dir))?;
    let mut numbers = segments::numbers(&names);
    let missing = |number| Err(StoreError::damaged(&segments::path(dir, number), "it is missing"));
    if let Some(gap) = numbers.windows(2).find(|pair| pair[0] + 1 != pair[1]) {
        return missing(gap[0] + 1);
    }
    let mark = Mark::read(disk).map_err(StoreError::io(&dir.join(watermark::FILE)))?;
    match mark {
        Some(Mark { synced, .. }) if numbers.last().is_none_or(|last| *last < synced.segment) => {
            return missing(synced.segment);
        }
        Some(Mark { oldest, .. }) if is_kept && numbers[0] > oldest => return missing(oldest),
        None if is_kept => {
            warn!(target: targets::STORE_REPLAY, ?dir, "the watermark of the queue is missing or damaged: it is written again");
        }
        _ => {}
    }
    let synced = mark.map(|mark| mark.synced);
    remove_unbegun(dir, disk, &mut numbers, synced)?;
    Ok((numbers, synced))
}

/// Removes trailing segments whose rotation did not complete. The segment before them may have been
/// written to since they were created.
fn remove_unbegun(
    dir: &Path,
    disk: &dyn Disk,
    numbers: &mut Vec<u32>,
    synced: Option<Synced>,
) -> Result<()> {
    while let [.., _, last] = numbers[..]
        && synced.is_none_or(|synced| last > synced.segment)
    {
        let path = segments::path(dir, last);
        let file = disk.open(&file_name(last)).map_err(StoreError::io(&path))?;
        if has_begun(&*file).map_err(StoreError::io(&path))? {
            break;
        }
        let removed = disk.remove(&file_name(last)).and_then(|()| disk.sync_names());
        removed.map_err(StoreError::io(&path))?;
        numbers.pop();
    }
    Ok(())
}

/// Returns whether a segment is linked to the previous one, or would be if it were not damaged.
fn has_begun(file: &dyn DiskFile) -> io::Result<bool> {
    let mut scan = Scan::new(file, 0, CHUNK_SIZE)?;
    let mut salt = None;
    while let Some(found) = scan.next()? {
        match record::parse(found.content) {
            Some(Record::Segment { salt: found }) => salt = Some(found),
            Some(Record::Previous { .. }) => return Ok(true),
            _ => {}
        }
    }
    match salt {
        Some(salt) => Ok(scan::last_mark(file, scan.at(), salt)? > 0),
        // The first record is fsynced before anything else is written.
        None => Ok(file.len()? > FIRST_RECORD_LEN),
    }
}

/// Checks that the segment named by the watermark still has all fsynced data. `len` bytes of it are
/// readable.
fn check_synced(path: &Path, synced: Synced, salt: Option<[u8; 8]>, len: u64) -> Result<()> {
    if len < synced.len {
        let reason = format!("{} bytes were on the disk, and only {len} can be read", synced.len);
        return Err(StoreError::damaged(path, reason));
    }
    if salt != Some(synced.salt) {
        return Err(StoreError::damaged(path, "it is not the file that was written"));
    }
    Ok(())
}

impl Replay<'_> {
    /// Replays the last segment, truncates a torn write at its end, and fsyncs the rest.
    fn tail(&mut self, number: u32, previous: Option<End>, disk: &dyn Disk) -> Result<Tail> {
        let path = segments::path(self.dir, number);
        let file = disk.create(&file_name(number)).map_err(StoreError::io(&path))?;
        let file_len = file.len().map_err(StoreError::io(&path))?;
        let read = self.segment(number, previous, &*file)?;
        let end = read.end.len;
        let is_zero = scan::is_zero(&*file, end).map_err(StoreError::io(&path))?;
        if !is_zero {
            self.check_torn(&path, &*file, &read)?;
            let cut = file_len - end;
            warn!(target: targets::STORE_REPLAY, ?path, cut, "the last write to the queue was cut off by a crash: it is removed");
        }
        let mut tail = if let Some(salt) = read.salt {
            let mut tail = Tail::new(number, file);
            (tail.len, tail.checksum, tail.salt, tail.marked) =
                (end, read.checksum, salt, read.marked);
            // The preallocated space for outcomes is kept, because the disk may be full.
            let trimmed = if is_zero { tail.keep_room(file_len) } else { tail.trim() };
            trimmed.and_then(|()| scan::rewrite(&*tail.file)).map(|()| tail)
        } else {
            Tail::begin(number, file)
        }
        .map_err(StoreError::io(&path))?;
        if !read.has_previous {
            let End { len, checksum } = previous.unwrap_or_default();
            let written = tail.append(&Record::Previous { len, checksum });
            written.map_err(StoreError::io(&path))?;
        }
        let synced = tail.file.sync().and_then(|()| disk.sync_names());
        synced.map_err(StoreError::io(&path))?;
        tail.note_synced(tail.len, tail.failed_writes);
        let segment = self.segments.entry(number);
        segment.len = tail.len;
        tail.schemas = segment.schemas.iter().cloned().zip(0..).collect();
        Ok(tail)
    }

    /// Checks that the unreadable end of the last segment is a torn write: none of it had been
    /// fsynced.
    fn check_torn(&self, path: &Path, file: &dyn DiskFile, read: &Read) -> Result<()> {
        let at = read.end.len;
        let synced = match read.salt {
            Some(salt) => scan::last_mark(file, at, salt).map_err(StoreError::io(path))?,
            None => file.len().map_err(StoreError::io(path))?.saturating_sub(FIRST_RECORD_LEN),
        };
        if synced > at {
            let reason = format!("the record at byte {at} does not match its checksum");
            return Err(StoreError::damaged(path, reason));
        }
        Ok(())
    }

    /// Replays the records of a segment, up to the first truncated or corrupted record.
    fn segment(&mut self, number: u32, previous: Option<End>, file: &dyn DiskFile) -> Result<Read> {
        let path = segments::path(self.dir, number);
        let failed = || StoreError::io(&path);
        let mut scan = Scan::new(file, 0, CHUNK_SIZE).map_err(failed())?;
        let mut checksum = crc32fast::Hasher::new();
        let (mut salt, mut has_previous, mut marked, mut len) = (None, false, 0, 0);
        let file_len = file.len().map_err(failed())?;
        while let Some(found) = scan.next().map_err(failed())? {
            let Some(record) = record::parse(found.content) else {
                return Err(StoreError::NewerRecord { path });
            };
            match record {
                Record::Segment { salt: found } => salt = Some(found),
                Record::Previous { len, checksum } => {
                    if previous.is_some_and(|previous| previous != End { len, checksum }) {
                        let path = segments::path(self.dir, number - 1);
                        let reason = "it is not what was written before the next segment began";
                        return Err(StoreError::damaged(&path, reason));
                    }
                    has_previous = true;
                }
                Record::Synced { .. } => marked = found.at + found.bytes.len() as u64,
                Record::Schema(schema) => {
                    self.segments.add_schema(number, schema);
                }
                Record::Job(job) => {
                    let (Ok(offset), Ok(len)) = (found.at.try_into(), found.bytes.len().try_into())
                    else {
                        return Err(StoreError::damaged(&path, "it is too long"));
                    };
                    self.job(&job, RecordLocation { segment: number, offset, len });
                }
                // The preceding bytes are left over from a failed write.
                Record::Follows { checksum: found } if found != checksum.clone().finalize() => {
                    break;
                }
                record => self.change(&record),
            }
            checksum.update(found.bytes);
            len = found.at + found.bytes.len() as u64;
        }
        if let Some(synced) = self.synced.filter(|synced| synced.segment == number) {
            check_synced(&path, synced, salt, len)?;
        }
        self.segments.entry(number).len = len;
        let end = End { len, checksum: checksum.clone().finalize() };
        Ok(Read { end, checksum, is_whole: len == file_len, salt, has_previous, marked })
    }

    /// Adds a job, or relocates a known job that compaction has copied.
    fn job(&mut self, record: &JobRecord<'_>, location: RecordLocation) {
        self.next_number = self.next_number.max(record.number + 1);
        if let Some(old) = self.index.remove(u128::from_le_bytes(record.id)) {
            self.segments.leave(old.location);
        }
        let (delay, ready_at) = match record.state {
            StoredState::Waiting(delay) => (self.resume(delay), delay.end()),
            StoredState::Running | StoredState::Failed => (None, 0),
        };
        let status = match record.state {
            StoredState::Waiting(_) => status_after(delay),
            StoredState::Running => Status::Running,
            StoredState::Failed => Status::Failed,
        };
        let job = Job {
            id: record.id,
            number: record.number,
            location,
            pushed_at: seconds(record.pushed_at),
            // Compaction by release 0.3 has not kept the time at which a job became ready.
            ready_at: ready_at.max(record.pushed_at),
            attempts: record.attempts,
            status,
        };
        let unique = record.unique.map(Arc::from);
        let reason = record.reason.and_then(some_reason);
        self.index.insert(job, Details { unique, reason, delay, ..Details::default() });
        self.segments.enter(location);
    }

    /// Replays a change to a job. There is nothing to do if the job is finished and its record has
    /// been removed.
    fn change(&mut self, record: &Record<'_>) {
        let (id, status, attempts, reason, delay) = match *record {
            Record::Begun { id, attempts } => (id, Status::Running, attempts, None, None),
            Record::Retry { id, attempts, delay, reason } => {
                let delay = self.resume(delay);
                (id, status_after(delay), attempts, Some(reason), delay)
            }
            Record::Failed { id, attempts, reason } => {
                (id, Status::Failed, attempts, Some(reason), None)
            }
            Record::Finished { id } => {
                if let Some(job) = self.index.remove(u128::from_le_bytes(id)) {
                    self.segments.leave(job.location);
                    // A job without an attempt may have been withdrawn, so pushing it again must
                    // add it.
                    if job.attempts > 0 && job.pushed_at >= self.repeated_since() {
                        self.last_done.push((job.id(), job.pushed_at));
                    }
                }
                return;
            }
            _ => return,
        };
        self.index.update(u128::from_le_bytes(id), |job, details| {
            (job.status, job.attempts, details.delay) = (status, attempts, delay);
            if let Record::Retry { delay, .. } = record {
                job.ready_at = delay.end();
            }
            if let Some(reason) = reason {
                details.reason = some_reason(reason);
            }
        });
    }

    /// Returns the time of the oldest push that may still be retried, in seconds since 1970.
    fn repeated_since(&self) -> u32 {
        seconds(self.now.wall.saturating_sub(PUSH_RETRY_WINDOW_MS))
    }

    fn resume(&self, delay: StoredDelay) -> Option<Delay> {
        Delay::resume(delay.since, delay.len, self.now)
    }
}
