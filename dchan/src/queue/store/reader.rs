use std::{io, path::PathBuf, sync::Arc};

use bytes::Bytes;

use super::{
    Preview, StoreError,
    disk::DiskFile,
    index::Place,
    log::LONGEST_REASON,
    record::{self, JobRecord, Record},
};

/// The most bytes of a job's record before its body, without its unique key.
const LONGEST_HEADER: usize = 128 + LONGEST_REASON;

/// Reads the content of one job. It stays readable when the segment is removed in the meantime.
pub(super) struct Reader {
    pub(super) path: PathBuf,
    pub(super) file: Arc<dyn DiskFile>,
    /// The schemas of the segment.
    pub(super) schemas: Arc<Vec<Bytes>>,
    pub(super) place: Place,
}

/// What a job is about.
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
        let wanted = most.saturating_add(LONGEST_HEADER + key_len);
        let bytes = self.read_start(wanted.min(self.place.len as usize))?;
        if bytes.len() == self.place.len as usize {
            self.parse(&bytes)?;
        }
        let (schema, len, body) = record::job_start(&bytes).ok_or_else(|| self.damaged())?;
        let schema = self.schemas.get(schema as usize).cloned().ok_or_else(|| self.damaged())?;
        Ok(Preview { schema, len, start: Bytes::copy_from_slice(&body[..most.min(body.len())]) })
    }

    /// The bytes of the record.
    pub(super) fn read_record(&self) -> Result<Vec<u8>, StoreError> {
        self.read_start(self.place.len as usize)
    }

    fn read_start(&self, len: usize) -> Result<Vec<u8>, StoreError> {
        let mut bytes = vec![0; len];
        match self.file.read_at(&mut bytes, self.place.offset.into()) {
            Ok(()) => Ok(bytes),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Err(self.damaged()),
            Err(error) => Err(StoreError::io(&self.path)(error)),
        }
    }

    /// The schema of the job, and its record, from the bytes of that.
    pub(super) fn parse<'a>(&self, bytes: &'a [u8]) -> Result<(Bytes, JobRecord<'a>), StoreError> {
        let Some(Record::Job(job)) = record::content(bytes).and_then(record::parse) else {
            return Err(self.damaged());
        };
        let schema =
            self.schemas.get(job.schema as usize).cloned().ok_or_else(|| self.damaged())?;
        Ok((schema, job))
    }

    fn damaged(&self) -> StoreError {
        let reason = format!("the job at byte {} does not match its checksum", self.place.offset);
        StoreError::damaged(&self.path, reason)
    }
}
