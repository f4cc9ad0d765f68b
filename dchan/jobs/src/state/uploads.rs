//! The parts of large jobs whose push has not arrived yet. An *upload* is the parts of one job.

use std::collections::BTreeMap;

use dchan_raft::internal::Blobs;
use serde::{Deserialize, Serialize};

use crate::entry::{Millis, Upload};

/// How long the parts of a job are kept after the last one has arrived. Its client has then given up, or is gone.
const KEEP_PARTS: Millis = 5 * 60_000;

#[derive(Clone, Default)]
pub(super) struct Uploads {
    pub(super) by_id: BTreeMap<u64, Parts>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Parts {
    /// The blob of each part, by its index.
    blobs: BTreeMap<u32, u64>,
    /// When the upload is abandoned, unless another part arrives.
    until: Millis,
}

impl Uploads {
    /// Adds a part, unless it is a repeat. `keep` makes a blob of it.
    pub(super) fn add(
        &mut self,
        upload: u64,
        index: u32,
        now: Millis,
        keep: impl FnOnce() -> Option<u64>,
    ) {
        let parts = self.by_id.entry(upload).or_default();
        parts.until = now.saturating_add(KEEP_PARTS);

        if parts.blobs.contains_key(&index) {
            return;
        }
        if let Some(blob) = keep() {
            parts.blobs.insert(index, blob);
        }
    }

    /// Removes an upload and returns its blobs in order, if it is complete.
    pub(super) fn take(&mut self, upload: Upload) -> Option<Vec<u64>> {
        let indexes = self.by_id.get(&upload.id)?.blobs.keys().copied();
        let is_complete = indexes.eq(0..upload.parts);
        if !is_complete {
            return None;
        }

        let parts = self.by_id.remove(&upload.id)?;
        Some(parts.blobs.into_values().collect())
    }

    /// Removes an upload if it is there, and releases its blobs.
    pub(super) fn abandon(&mut self, upload: u64, blobs: &mut dyn Blobs) {
        let parts = self.by_id.remove(&upload).unwrap_or_default();
        for blob in parts.blobs.into_values() {
            blobs.release(blob);
        }
    }

    /// Returns the upload that expires first, and when.
    pub(super) fn first_due(&self) -> Option<(Millis, u64)> {
        self.by_id.iter().map(|(upload, parts)| (parts.until, *upload)).min()
    }
}
