//! The latest snapshot of the membership view, in a file of the data directory or in memory.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    thread,
};

use bytes::Bytes;
use dchan_core::internal::{environment, files as durable, fs};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use super::{DataDir, checksum, files, full_disk::FullDisk};
use crate::{
    Writes,
    types::{LogId, Snapshot, SnapshotMeta, decode, encode},
};

/// Stores the latest snapshot in a separate file, so that a vote never has to wait for a large snapshot to be written.
/// Clones share the same store.
#[derive(Clone, Debug)]
pub(crate) struct SnapshotStore {
    location: Location,
    writes: Writes,
}

#[derive(Clone, Debug)]
enum Location {
    Memory(Arc<Mutex<Option<Snapshot>>>),
    Disk(OnDisk),
}

/// The snapshot in a data directory. Its methods block.
#[derive(Clone, Debug)]
struct OnDisk {
    dir: Arc<DataDir>,
    /// The last log entry in the snapshot that this process has saved. Locked while the file is written or removed.
    saved: Arc<Mutex<Option<LogId>>>,
    full_disk: Arc<FullDisk>,
}

/// The content of the file.
#[derive(Serialize, Deserialize)]
struct SnapshotFile {
    meta: SnapshotMeta,
    data: Bytes,
}

impl SnapshotStore {
    /// Keeps the snapshot in a file of the data directory. `writes` says which thread reads and writes it.
    pub(super) fn on_disk(dir: Arc<DataDir>, writes: Writes, full_disk: Arc<FullDisk>) -> Self {
        let on_disk = OnDisk { dir, saved: Arc::default(), full_disk };
        Self { location: Location::Disk(on_disk), writes }
    }

    /// Keeps the snapshot in memory, for a node without a data directory. `writes` only says which thread encodes it.
    pub(super) fn in_memory(writes: Writes) -> Self {
        Self { location: Location::Memory(Arc::default()), writes }
    }

    /// Saves a snapshot, unless a newer one is saved already: while a snapshot is built, openraft may install one from
    /// the leader and purge the log up to there.
    pub(crate) async fn save(&self, meta: SnapshotMeta, data: Bytes) -> io::Result<()> {
        match &self.location {
            Location::Disk(on_disk) => {
                let on_disk = on_disk.clone();
                self.run_blocking(move || on_disk.save(meta, data)).await
            }
            Location::Memory(saved) => {
                let mut saved = saved.lock();
                if saved.as_ref().is_none_or(|saved| saved.meta.last_log_id <= meta.last_log_id) {
                    *saved = Some(Snapshot { meta, snapshot: data });
                }
                Ok(())
            }
        }
    }

    /// The latest snapshot; `None` if there is none yet. A damaged file is an error.
    pub(super) async fn load(&self) -> io::Result<Option<Snapshot>> {
        let path = match &self.location {
            Location::Disk(on_disk) => on_disk.path(),
            Location::Memory(saved) => return Ok(saved.lock().clone()),
        };
        self.run_blocking(move || read(&path)).await
    }

    /// Removes the file of the snapshot, if there is one.
    pub(super) async fn remove(&self) -> io::Result<()> {
        let Location::Disk(on_disk) = self.location.clone() else {
            return Ok(());
        };
        self.run_blocking(move || on_disk.remove()).await
    }

    /// Runs slow work on a new thread, or inline with [`Writes::Inline`]. It avoids tokio's blocking pool, because the
    /// runtime could not shut down while the disk hangs.
    pub(super) async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        match self.writes {
            Writes::Inline => work(),
            // A simulation runs the work in a task of its own scheduler.
            Writes::Thread if environment::current().is_some() => {
                environment::spawn_blocking(work).await?
            }
            Writes::Thread => {
                let (reply, done) = oneshot::channel();
                thread::Builder::new().name("dchan-raft-snapshot".into()).spawn(move || {
                    let result = work();
                    // An error means that the caller has stopped waiting.
                    drop(reply.send(result));
                })?;
                done.await.map_err(io::Error::other)?
            }
        }
    }
}

impl OnDisk {
    fn path(&self) -> PathBuf {
        self.dir.path().join(files::SNAPSHOT)
    }

    /// Replaces the file atomically, unless it has a newer snapshot.
    fn save(&self, meta: SnapshotMeta, data: Bytes) -> io::Result<()> {
        let path = self.path();
        let last = meta.last_log_id;
        let mut saved = self.saved.lock();
        if last < *saved {
            return Ok(());
        }

        let encoded = encode(&SnapshotFile { meta, data }).map_err(io::Error::other)?;
        let bytes = checksum::append(files::SNAPSHOT.as_bytes(), encoded.into());
        self.full_disk.retry(|| durable::replace(&path, &bytes))?;
        *saved = last;
        Ok(())
    }

    fn remove(&self) -> io::Result<()> {
        let _writing = self.saved.lock();
        match fs::remove_file(&self.path()) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => fs::sync_dir(self.dir.path()),
        }
    }
}

/// Reads a snapshot from its file. `None` if there is no file, [`io::ErrorKind::InvalidData`] if it is damaged.
pub(super) fn read(path: &Path) -> io::Result<Option<Snapshot>> {
    let bytes = match fs::read(path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };

    let verified = checksum::verify(files::SNAPSHOT.as_bytes(), &bytes);
    let decoded = verified.and_then(|encoded| decode::<SnapshotFile>(encoded).ok());
    let SnapshotFile { meta, data } = decoded.ok_or(io::ErrorKind::InvalidData)?;
    Ok(Some(Snapshot { meta, snapshot: data }))
}
