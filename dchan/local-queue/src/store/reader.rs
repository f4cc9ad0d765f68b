use std::{io, path::PathBuf, sync::Arc};

use bytes::Bytes;

use super::{
    Preview, StoreError,
    disk::DiskFile,
    index::RecordLocation,
    log::MAX_REASON_LEN,
    record::{self, JobRecord, Record},
};

/// The maximum size of a job's record before its body, excluding the unique key.
const MAX_JOB_PREFIX_LEN: usize = 128 + MAX_REASON_LEN;

/// Reads the content of one job. The job stays readable even if its segment is removed in the
/// meantime.
pub(super) struct Reader {
    pub(super) path: PathBuf,
    pub(super) file: Arc<dyn DiskFile>,
    /// The schemas of the segment.
    pub(super) schemas: Arc<Vec<Bytes>>,
    pub(super) location: RecordLocation,
}

/// The schema and the body of a job.
pub(super) struct Content {
    pub(super) schema: Bytes,
    pub(super) body: Bytes,
}

impl Reader {
    pub(super) fn read(self) -> Result<Content, StoreError> {
        let bytes = Bytes::from(self.read_record()?);
        let (schema, job) = self.parse(&bytes)?;
        Ok(Content { schema, body: bytes.slice_ref(job.body) })
    }

    /// Reads up to `most` bytes of the body of a job whose unique key has `key_len` bytes.
    pub(super) fn preview(self, key_len: usize, most: usize) -> Result<Preview, StoreError> {
        let wanted = most.saturating_add(MAX_JOB_PREFIX_LEN + key_len);
        let bytes = self.read_start(wanted.min(self.location.len as usize))?;
        if bytes.len() == self.location.len as usize {
            self.parse(&bytes)?;
        }
        let (schema, len, body) = record::job_start(&bytes).ok_or_else(|| self.damaged())?;
        let schema = self.schemas.get(schema as usize).cloned().ok_or_else(|| self.damaged())?;
        Ok(Preview { schema, len, start: Bytes::copy_from_slice(&body[..most.min(body.len())]) })
    }

    /// Reads the raw bytes of the record.
    pub(super) fn read_record(&self) -> Result<Vec<u8>, StoreError> {
        self.read_start(self.location.len as usize)
    }

    fn read_start(&self, len: usize) -> Result<Vec<u8>, StoreError> {
        let mut bytes = vec![0; len];
        match self.file.read_at(&mut bytes, self.location.offset.into()) {
            Ok(()) => Ok(bytes),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Err(self.damaged()),
            Err(error) => Err(StoreError::io(&self.path)(error)),
        }
    }

    /// Verifies and parses the bytes of the record. Returns the job's schema and its record.
    pub(super) fn parse<'a>(&self, bytes: &'a [u8]) -> Result<(Bytes, JobRecord<'a>), StoreError> {
        let Some(Record::Job(job)) = record::content(bytes).and_then(record::parse) else {
            return Err(self.damaged());
        };
        let schema =
            self.schemas.get(job.schema as usize).cloned().ok_or_else(|| self.damaged())?;
        Ok((schema, job))
    }

    fn damaged(&self) -> StoreError {
        let reason =
            format!("the job at byte {} does not match its checksum", self.location.offset);
        StoreError::damaged(&self.path, reason)
    }
}
