//! Gap notices for broadcasts that a receiver has missed since its last message (protocol rule 40).

use std::collections::BTreeMap;

use parking_lot::Mutex;

use crate::NodeId;

/// The maximum number of broadcast streams for which a receiver keeps a notice.
pub(crate) const MAX_STREAMS: usize = 4096;

/// The broadcasts of one router, which are numbered together: its node, and the
/// [stream](crate::lane::CopyMark::stream).
pub(crate) type Stream = (NodeId, u64);

/// The number of the next broadcast in each stream whose most recent broadcasts the receiver has missed.
#[derive(Debug, Default)]
pub(crate) struct MissedNotices(Mutex<BTreeMap<Stream, u64>>);

impl MissedNotices {
    /// Records a notice. Beyond [`MAX_STREAMS`], the receiver learns of the gap only with the next copy.
    pub(crate) fn record(&self, stream: Stream, next: u64) {
        let mut notices = self.0.lock();
        if notices.len() < MAX_STREAMS || notices.contains_key(&stream) {
            notices.insert(stream, next);
        }
    }

    /// Removes all notices.
    pub(crate) fn take(&self) -> BTreeMap<Stream, u64> {
        std::mem::take(&mut self.0.lock())
    }
}
