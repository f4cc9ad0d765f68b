//! Short, human-readable previews of jobs.

use dchan_core::{Headers, JobId};
use dchan_jobs::internal::{excerpt, padded};

use crate::{
    home::{Home, split_headers},
    store::StoreError,
};

/// The number of bytes of a job that are read for an excerpt, in addition to its headers.
const EXCERPT_READ_BYTES: usize = 16 * 1024;

impl Home {
    /// Returns the [`excerpt`] of a job. Reads only the start of the job.
    pub(crate) fn excerpt(&self, job: JobId) -> Result<Option<String>, StoreError> {
        let Some(preview) = self.store.preview(job.0, EXCERPT_READ_BYTES + 2 * Headers::MAX)?
        else {
            return Ok(None);
        };
        let body = padded(&preview.start, preview.len);
        Ok(split_headers(preview.schema, body).map(|(_, message)| excerpt(&message)))
    }
}
