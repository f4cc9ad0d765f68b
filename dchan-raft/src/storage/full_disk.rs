//! Lets writes wait for space on a full disk, because neither the database nor openraft goes on after an error.
//!
//! A refused write has lost nothing, and can be repeated. To the rest of the node, the disk is merely slow meanwhile.
//! A failed fsync of the database is never repeated: the system may have dropped the pages, and would report success.

use std::{
    io,
    ops::Bound,
    sync::{Arc, OnceLock},
    thread,
    time::Duration,
};

use parking_lot::Mutex;
use redb::{BackendError, StorageBackend};
use tokio_util::sync::CancellationToken;
use tracing::{error, info};

const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Repeats the writes of one store while its disk is full.
#[derive(Debug, Default)]
pub(crate) struct FullDisk {
    /// Writes wait only after this token is set, and only until it is cancelled. Before and after that they fail at
    /// once, so that a full disk blocks neither the start of a node nor its shutdown.
    waits_until: OnceLock<CancellationToken>,
    /// The text for the operator, while a write waits.
    fault: Mutex<Option<String>>,
}

/// A database file whose writes wait for space.
#[derive(Debug)]
pub(super) struct WaitingBackend<B> {
    pub(super) file: B,
    pub(super) full_disk: Arc<FullDisk>,
}

impl FullDisk {
    /// Lets writes block their threads on a full disk, until `cancelled`.
    pub(crate) fn wait_for_space_until(&self, cancelled: CancellationToken) {
        self.waits_until.get_or_init(|| cancelled);
    }

    /// Describes the fault while a write waits.
    pub(crate) fn fault(&self) -> Option<String> {
        self.fault.lock().clone()
    }

    /// Calls `write` until it no longer fails for lack of space.
    pub(super) fn retry(&self, write: impl Fn() -> io::Result<()>) -> io::Result<()> {
        let error = match write() {
            Err(error) if self.should_retry(&error) => error,
            result => return result,
        };

        let fault = format!(
            "the disk of the data directory is full: make room, and this node goes on by itself. It stores no changes \
             of the membership until then ({error})"
        );
        error!("{fault}");

        let result = loop {
            // The fault is set in each round, because another write that has waited may have cleared it.
            *self.fault.lock() = Some(fault.clone());
            thread::sleep(RETRY_INTERVAL);
            match write() {
                Err(error) if self.should_retry(&error) => {}
                result => break result,
            }
        };

        *self.fault.lock() = None;
        if result.is_ok() {
            info!("the disk of the data directory has room again");
        }
        result
    }

    /// Returns whether a write has failed for lack of space, at a time when writes wait for space.
    fn should_retry(&self, error: &io::Error) -> bool {
        let is_full =
            matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
        is_full && self.waits_until.get().is_some_and(|token| !token.is_cancelled())
    }
}

/// Only the two operations that take up space are repeated. All others are passed on as they are.
impl<B: StorageBackend> StorageBackend for WaitingBackend<B> {
    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        Ok(self.full_disk.retry(|| self.file.set_len(len).map_err(io::Error::from))?)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        Ok(self
            .full_disk
            .retry(|| self.file.write(offset, data).map_err(io::Error::from))?)
    }

    fn len(&self) -> Result<u64, BackendError> {
        self.file.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.file.read(offset, out)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.file.sync_data()
    }

    fn close(&self) -> Result<(), BackendError> {
        self.file.close()
    }

    fn try_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.file.try_lock_range(start, end)
    }

    fn try_lock_shared_range(
        &self,
        start: Bound<u64>,
        end: Bound<u64>,
    ) -> Result<bool, BackendError> {
        self.file.try_lock_shared_range(start, end)
    }

    fn lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.lock_range(start, end)
    }

    fn lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.lock_shared_range(start, end)
    }

    fn unlock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.unlock_range(start, end)
    }

    fn query_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.file.query_lock_range(start, end)
    }
}
