//! The bound in bytes on the running requests of a server whose slots grow with its callers.

use super::InboxJobId;
use crate::wire::CHUNK;

/// No request begins while the large ones that are running have this many bytes.
const MAX_BYTES: u64 = 32 << 20;

/// The running requests that are larger than a chunk. The slots are a sufficient bound for the others.
#[derive(Default)]
pub(super) struct LargeRequests {
    running: Vec<(InboxJobId, u64)>,
    bytes: u64,
}

impl LargeRequests {
    /// Counts a request of `bytes` that begins, if it is large.
    pub(super) fn on_begun(&mut self, request: InboxJobId, bytes: u64) {
        if bytes > CHUNK as u64 {
            self.running.push((request, bytes));
            self.bytes += bytes;
        }
    }

    /// Forgets a request that has ended. Returns whether it was large.
    pub(super) fn remove(&mut self, request: InboxJobId) -> bool {
        let Some(index) = self.running.iter().position(|(running, _)| *running == request) else {
            return false;
        };

        let (_, bytes) = self.running.swap_remove(index);
        self.bytes -= bytes;
        true
    }

    /// Whether further requests must wait in the inbox.
    pub(super) fn is_full(&self) -> bool {
        self.bytes >= MAX_BYTES
    }
}
