//! The view after the last applied entry, by which founders compare what their logs have led to
//! (rule `view-divergence`).

use std::io;

use dchan_core::View;

use crate::types::{LogId, encode, lineage::ViewChecksum};

/// The view as the log has built it on this node. The published view can be ahead of it.
#[derive(Debug, Default)]
pub(super) struct AppliedView {
    applied: Option<LogId>,
    view: View,
    /// It is computed when it is first needed, because that takes as long as the view is large.
    checksum: Option<u32>,
}

impl AppliedView {
    pub(super) fn new(applied: Option<LogId>, view: View) -> Self {
        Self { applied, view, checksum: None }
    }

    pub(super) fn checksum(&mut self) -> io::Result<ViewChecksum> {
        let checksum = match self.checksum {
            Some(checksum) => checksum,
            None => {
                let View { version, nodes, receivers, .. } = &self.view;
                let bytes = encode(&(version, nodes, receivers)).map_err(io::Error::other)?;
                *self.checksum.insert(crc32fast::hash(&bytes))
            }
        };
        Ok(ViewChecksum { applied: self.applied, checksum })
    }
}
