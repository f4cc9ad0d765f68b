//! One local queue, as the mover and an export read it.

use std::{
    io,
    time::{Duration, UNIX_EPOCH},
};

use bytes::Bytes;
use dchan_core::{
    Headers, JobId, NodeId, StoredMessage,
    internal::{
        environment,
        files::{DirLock, LockError},
        fs::File,
        retry::RetryPolicy,
    },
};

use super::{
    directory::{LocalDir, StoredSettings},
    progress::{self, Progress},
    record::{self, Record, StoredState},
    replay::{Entry, Log},
    segment::{Piece, Pieces, file_name},
};
use crate::{
    JobState, QueueJob,
    base::content,
    entry::{Background, JobCause, Origin, millis},
    info::{
        exported::ExportedJob,
        file_filter::{FileFilter, FiledJob},
        selection::Selection,
    },
    options::retry::{Retries, retry_policy},
    state::earlier_formats,
};

/// The note in the lock file which says that the watermark knows the oldest segment. Release 0.3 has erased it.
pub(super) const KEEPS_WATERMARK_NOTE: &[u8] = b"keeps the watermark\n";

/// Why a job has failed whose last attempt has no outcome.
const CUT_SHORT: &str =
    "its last attempt was running when its node stopped, and may have succeeded";
/// Why a job has failed whose schema was destroyed.
const GUESSED_TYPE: &str =
    "its type was guessed, because its description was damaged: check the content, then retry it";

/// The jobs of a local queue that have not moved, with about 130 bytes of memory for each. Opening and reading it changes
/// no file. Its methods block.
#[expect(missing_debug_implementations, reason = "it holds all jobs")]
pub struct LocalQueue {
    pub(super) dir: LocalDir,
    log: Log,
    pub(super) progress: Progress,
    pub(super) settings: StoredSettings,
    /// The pause that the queue passes on, if it has one.
    pub(super) pause: Option<Origin>,
    /// Whether a program had opened the queue on its own disk.
    pub(super) is_own: bool,
    /// Keeps a process of an earlier release from writing to the log.
    _lock: Option<DirLock>,
}

/// The segment from which the last job was read.
#[derive(Default)]
pub(super) struct OpenSegment(Option<(u32, File)>);

impl LocalQueue {
    /// Reads the whole log, and verifies it.
    ///
    /// # Errors
    ///
    /// Fails if a process of an earlier release has the queue open, or if a file cannot be read. [`damage`](Self::damage)
    /// is no error.
    pub fn open(dir: LocalDir) -> io::Result<Self> {
        let lock = DirLock::acquire_to_read(&dir.path).map_err(|error| match error {
            LockError::InUse { holder } => {
                io::Error::other(format!("process {holder} has it open"))
            }
            LockError::Io { source, .. } => source,
        })?;
        let knows_oldest = match &lock {
            Some(lock) => lock.note()? == KEEPS_WATERMARK_NOTE,
            None => false,
        };

        let mut log = Log::read(&dir.path, knows_oldest)?;
        log.damage = dir.check_format()?.or(log.damage);

        let progress = Progress::read(&dir.path)?.unwrap_or_else(|| {
            let file = progress::FILE;
            log.damage.get_or_insert(format!(
                "the file `{file}` is corrupted, so any job may have moved already"
            ));
            Progress::default()
        });
        log.jobs.retain(|job| !progress.has_moved(job.number));

        // No worker gets a copy, so that state only says that another node has taken its job over.
        if dir.has_copies {
            log.jobs.retain(|job| job.state != StoredState::Failed);
        }

        Ok(Self {
            settings: dir.settings()?,
            pause: dir.pause(log.salt)?,
            is_own: dir.is_own()?,
            dir,
            log,
            progress,
            _lock: lock,
        })
    }

    /// Returns why jobs may be missing, or finished ones may have come back.
    pub fn damage(&self) -> Option<&str> {
        self.log.damage.as_deref()
    }

    /// Returns whether the queue has a pause of its own, which no export has.
    pub fn is_paused(&self) -> bool {
        self.pause.is_some()
    }

    /// Reads the selected jobs in push order. None of them is running: a last attempt without an outcome has failed.
    pub fn jobs(
        &self,
        selection: &Selection,
    ) -> impl Iterator<Item = (JobId, io::Result<ExportedJob>)> {
        let filter = FileFilter::new(selection);
        let mut segment = OpenSegment::default();
        self.entries().iter().filter_map(move |entry| {
            let selected = self.select(entry, &filter, &mut segment).transpose()?;
            Some((entry.id, selected))
        })
    }

    fn select(
        &self,
        entry: &Entry,
        filter: &FileFilter,
        segment: &mut OpenSegment,
    ) -> io::Result<Option<ExportedJob>> {
        let (job, headers, message) = self.read(entry, segment)?;
        let is_retrying = job.reason.is_some()
            && earlier_formats::is_retrying(&self.policy(), job.attempts, None, job.due_in);

        // The log does not say when a job has failed, so no failure counts as old.
        let retries = Retries::new(self.settings.attempts, self.settings.backoff);
        let background = Background::default();
        let filed = FiledJob { job, retries, background, failed_for: Duration::ZERO, is_retrying };
        filter.export(filed, || Ok(content::encode(&headers, &message)))
    }

    /// Returns the jobs that had not moved when the queue was opened, in push order.
    pub(super) fn entries(&self) -> &[Entry] {
        &self.log.jobs
    }

    pub(super) fn policy(&self) -> RetryPolicy {
        retry_policy(self.settings.attempts, self.settings.backoff)
    }

    /// Reads a job. An error of the kind [`InvalidData`](io::ErrorKind::InvalidData) concerns only this one.
    pub(super) fn read(
        &self,
        entry: &Entry,
        segment: &mut OpenSegment,
    ) -> io::Result<(QueueJob, Headers, StoredMessage)> {
        let malformed = || io::Error::new(io::ErrorKind::InvalidData, "its record is damaged");

        let bytes = self.read_record(entry, segment)?;
        let Some(Piece::Record { content, .. }) = Pieces::new(&bytes).next() else {
            return Err(malformed());
        };
        let Some(Record::Job(record)) = record::parse(&content) else {
            return Err(malformed());
        };
        let (headers, value) = self.split_body(record.body).ok_or_else(malformed)?;

        let pushed_at = UNIX_EPOCH + Duration::from_secs(record.pushed_at / 1000);
        let mut job = QueueJob::new(entry.id, entry.number, JobState::Waiting, pushed_at);
        self.describe(entry, &mut job);

        let schema = match self.log.schema(entry.place.segment, record.schema) {
            Some(schema) => schema,
            None => {
                fail(&mut job, GUESSED_TYPE);
                self.log
                    .guess_schema(entry.place.segment, record.schema)
                    .ok_or_else(malformed)?
            }
        };
        Ok((job, headers, StoredMessage { schema, value: Bytes::copy_from_slice(value) }))
    }

    fn read_record(&self, entry: &Entry, segment: &mut OpenSegment) -> io::Result<Vec<u8>> {
        let place = entry.place;
        let file = match segment.0.take() {
            Some((number, file)) if number == place.segment => file,
            _ => File::open_to_read(&self.dir.path.join(file_name(place.segment)))?,
        };

        let mut bytes = vec![0; place.len];
        file.read_at(&mut bytes, place.offset)?;
        segment.0 = Some((place.segment, file));
        Ok(bytes)
    }

    /// Splits the body of a job into its headers and its value.
    fn split_body<'a>(&self, mut body: &'a [u8]) -> Option<(Headers, &'a [u8])> {
        if self.dir.has_copies {
            let (_holders, rest) = postcard::take_from_bytes::<Vec<NodeId>>(body).ok()?;
            body = rest;
        }
        let (headers, value) = postcard::take_from_bytes::<Vec<(&str, &str)>>(body).ok()?;
        Some((headers.into_iter().collect(), value))
    }

    /// Gives a waiting job the state, the attempts and the key that the log has for it.
    fn describe(&self, entry: &Entry, job: &mut QueueJob) {
        job.attempts = entry.attempts;
        job.reason = entry.reason.as_deref().map(String::from);
        job.cause = entry.reason.as_deref().map(earlier_formats::cause_of);

        let mut unique = entry.unique.as_deref();
        if self.dir.has_copies {
            unique = unique.and_then(|label| key_of_copy(entry.id, label));
        }
        job.unique = unique.map(String::from);

        match entry.state {
            StoredState::Waiting(delay) => {
                let now = environment::wall_clock().duration_since(UNIX_EPOCH).unwrap_or_default();
                job.due_in = Duration::from_millis(delay.left(millis(now)));
                if !job.due_in.is_zero() {
                    job.state = JobState::Delayed;
                }
            }
            StoredState::Running if entry.attempts >= self.policy().attempts => {
                fail(job, CUT_SHORT)
            }
            // An attempt without an outcome does not count, as in an import.
            StoredState::Running => job.attempts = job.attempts.saturating_sub(1),
            StoredState::Failed => job.state = JobState::Failed,
        }
    }
}

fn fail(job: &mut QueueJob, reason: &str) {
    job.state = JobState::Failed;
    job.due_in = Duration::ZERO;
    job.reason = Some(reason.into());
    job.cause = Some(JobCause::Failed);
}

/// Returns the unique key of a job from that of its copy. Release 0.3 has stored the key itself. Later ones have stored
/// a label: NUL, the id and two numbers, and then NUL and the key if there is one.
fn key_of_copy(id: JobId, stored: &str) -> Option<&str> {
    match stored.strip_prefix(&format!("\0{id}")) {
        Some(label) => label.split_once('\0').map(|(_numbers, key)| key),
        None => Some(stored),
    }
}
