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
    Disk {
        dir: Arc<DataDir>,
        /// The last log entry in the saved snapshot. Locked while a snapshot is written.
        saved: Arc<Mutex<Option<LogId>>>,
        full_disk: Arc<FullDisk>,
    },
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
        Self { location: Location::Disk { dir, saved: Arc::default(), full_disk }, writes }
    }

    /// Keeps the snapshot in memory, for a node without a data directory. `writes` only says which thread encodes it.
    pub(super) fn in_memory(writes: Writes) -> Self {
        Self { location: Location::Memory(Arc::default()), writes }
    }

    /// Saves a snapshot, unless a newer one is saved already: while a snapshot is built, openraft may install one from
    /// the leader and purge the log up to there.
    pub(crate) async fn save(&self, meta: SnapshotMeta, data: Bytes) -> io::Result<()> {
        let last = meta.last_log_id;
        let (dir, saved, full_disk) = match &self.location {
            Location::Disk { dir, saved, full_disk } => (dir, saved.clone(), full_disk.clone()),
            Location::Memory(saved) => {
                let mut saved = saved.lock();
                if saved.as_ref().is_none_or(|saved| saved.meta.last_log_id <= last) {
                    *saved = Some(Snapshot { meta, snapshot: data });
                }
                return Ok(());
            }
        };
        let dir = dir.clone();
        self.run_blocking(move || {
            let path = dir.path().join(files::SNAPSHOT);
            let mut saved = saved.lock();
            if last < *saved {
                return Ok(());
            }
            let bytes = encode(&SnapshotFile { meta, data }).map_err(io::Error::other)?;
            let bytes = checksum::append(files::SNAPSHOT.as_bytes(), bytes.into());
            full_disk.retry(|| durable::replace(&path, &bytes))?;
            *saved = last;
            Ok(())
        })
        .await
    }

    /// The latest snapshot; `None` if there is none yet. A damaged file is an error.
    pub(super) async fn load(&self) -> io::Result<Option<Snapshot>> {
        let path: PathBuf = match &self.location {
            Location::Disk { dir, .. } => dir.path().join(files::SNAPSHOT),
            Location::Memory(saved) => return Ok(saved.lock().clone()),
        };
        self.run_blocking(move || read(&path)).await
    }

    /// Removes the file of the snapshot, if there is one.
    pub(super) async fn remove(&self) -> io::Result<()> {
        let Location::Disk { dir, saved, .. } = self.location.clone() else {
            return Ok(());
        };
        self.run_blocking(move || {
            let _writing = saved.lock();
            match fs::remove_file(&dir.path().join(files::SNAPSHOT)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
                _ => fs::sync_dir(dir.path()),
            }
        })
        .await
    }

    /// Runs slow work on a new thread, or inline with [`Writes::Inline`]. It avoids tokio's blocking pool, because the
    /// runtime could not shut down while the disk hangs.
    pub(super) async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        match self.writes {
            Writes::Inline => work(),
            Writes::Thread if environment::current().is_some() => {
                environment::spawn_blocking(work).await?
            }
            Writes::Thread => {
                let (reply, done) = oneshot::channel();
                // An error means that the caller no longer waits.
                let work = move || drop(reply.send(work()));
                thread::Builder::new().name("dchan-raft-snapshot".into()).spawn(work)?;
                done.await.map_err(io::Error::other)?
            }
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
    let file = checksum::verify(files::SNAPSHOT.as_bytes(), &bytes);
    let file = file.and_then(|file| decode::<SnapshotFile>(file).ok());
    let SnapshotFile { meta, data } = file.ok_or(io::ErrorKind::InvalidData)?;
    Ok(Some(Snapshot { meta, snapshot: data }))
}
