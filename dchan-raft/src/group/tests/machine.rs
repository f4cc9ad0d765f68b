//! A machine with a disk in memory and its own wall clock, and the processes that run on it.
//!
//! A power failure keeps what was fsynced, any sectors of later writes, and the later changes of names up to a point.

use std::{
    any::Any,
    collections::BTreeMap,
    future::poll_fn,
    io,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
    time::{Duration, SystemTime},
};

use dchan_core::internal::environment::{self, Environment, FileSystem, OpenFile};
use futures::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

const SECTOR_BYTES: usize = 512;

/// Clones are the same machine.
#[derive(Clone)]
pub(super) struct Machine(Arc<Mutex<State>>);

pub(super) struct State {
    names: Names,
    /// The names before each change that is not fsynced, with the directory that it has changed.
    journal: Vec<(PathBuf, Names)>,
    /// The number of the running process. The operations of earlier ones fail.
    process: u64,
    /// The number of changes after which the power fails.
    pub(super) fuse: Option<u64>,
    pub(super) capacity: u64,
    pub(super) latency: Duration,
    pub(super) read_latency: Duration,
    /// The reads of this offset in this file fail as on a bad sector.
    pub(super) bad_sector: Option<(PathBuf, u64)>,
    /// The wall clock at the instant `started`.
    pub(super) wall_clock: SystemTime,
    started: Instant,
    /// The time of all suspends, which tokio's clock has not counted.
    pub(super) time_suspended: Duration,
}

/// `None` is a directory.
type Names = BTreeMap<PathBuf, Option<Arc<Mutex<Content>>>>;

/// The files of a disk, by their paths.
pub(super) type Files = BTreeMap<PathBuf, Vec<u8>>;

#[derive(Default)]
struct Content {
    bytes: Vec<u8>,
    /// The bytes at the last fsync, if they have changed since.
    durable: Option<Vec<u8>>,
}

#[derive(Clone)]
pub(super) struct Process {
    machine: Machine,
    number: u64,
    schemas: Arc<OnceLock<Box<dyn Any + Send + Sync>>>,
}

struct File(Process, Arc<Mutex<Content>>, PathBuf);

impl Machine {
    pub(super) fn new() -> Self {
        Self(Arc::new(Mutex::new(State {
            names: Names::from([("/".into(), None)]),
            journal: Vec::new(),
            process: 0,
            fuse: None,
            capacity: 1 << 40,
            latency: Duration::from_millis(1),
            read_latency: Duration::ZERO,
            bad_sector: None,
            wall_clock: SystemTime::UNIX_EPOCH + Duration::from_secs(1_800_000_000),
            started: Instant::now(),
            time_suspended: Duration::ZERO,
        })))
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// Starts a process, which ends the one before it.
    pub(super) fn process(&self) -> Arc<Process> {
        let mut state = self.state();
        state.process += 1;
        Arc::new(Process { machine: self.clone(), number: state.process, schemas: Arc::default() })
    }

    pub(super) fn files(&self) -> Files {
        let state = self.state();
        let files = state.names.iter().filter_map(|(path, file)| Some((path, file.as_ref()?)));
        files.map(|(path, file)| (path.clone(), file.lock().bytes.clone())).collect()
    }

    /// Replaces the disk by one with these files.
    pub(super) fn set_files(&self, files: Files) {
        let mut state = self.state();
        state.journal.clear();
        state.names = Names::from([("/".into(), None)]);
        for (path, bytes) in files {
            state.names.extend(path.ancestors().skip(1).map(|dir| (dir.into(), None)));
            state
                .names
                .insert(path, Some(Arc::new(Mutex::new(Content { bytes, durable: None }))));
        }
    }

    pub(super) fn has(&self, path: &str) -> bool {
        self.state().names.contains_key(Path::new(path))
    }
}

impl State {
    pub(super) fn used(&self) -> u64 {
        self.names.values().flatten().map(|file| file.lock().bytes.len() as u64).sum()
    }

    pub(super) fn lose_power(&mut self) {
        self.process += 1;
        let journal = std::mem::take(&mut self.journal);
        let kept = fastrand::usize(..=journal.len());
        if let Some((_, names)) = journal.into_iter().nth(kept) {
            self.names = names;
        }
        let survival = [0.0, 0.5, 0.9][fastrand::usize(..3)];
        self.names.values().flatten().for_each(|file| file.lock().lose_power(survival));
    }

    fn change_names(&mut self, path: &Path) -> io::Result<&mut Names> {
        let parent = path.parent().filter(|parent| self.names.contains_key(*parent));
        self.journal
            .push((parent.ok_or(io::ErrorKind::NotFound)?.into(), self.names.clone()));
        Ok(&mut self.names)
    }
}

impl Content {
    fn lose_power(&mut self, survival: f64) {
        let Some(mut kept) = self.durable.take() else {
            return;
        };
        if fastrand::f64() < survival {
            kept.resize(self.bytes.len(), 0);
        }
        for (old, new) in kept.chunks_mut(SECTOR_BYTES).zip(self.bytes.chunks(SECTOR_BYTES)) {
            let len = old.len().min(new.len());
            if fastrand::f64() < survival {
                old[..len].copy_from_slice(&new[..len]);
            }
        }
        self.bytes = kept;
    }
}

impl Process {
    pub(super) fn is_dead(&self) -> bool {
        self.machine.state().process != self.number
    }

    pub(super) fn enter<T>(self: &Arc<Self>, code: impl FnOnce() -> T) -> T {
        environment::enter(self.clone(), code)
    }

    /// Polls a future as a part of this process.
    pub(super) fn run<F: Future>(self: Arc<Self>, future: F) -> impl Future<Output = F::Output> {
        let mut future = Box::pin(future);
        poll_fn(move |context| self.enter(|| future.as_mut().poll(context)))
    }

    fn read<T>(&self, read: impl FnOnce(&mut State) -> io::Result<T>) -> io::Result<T> {
        if self.is_dead() {
            Err(io::Error::other("no power"))
        } else {
            read(&mut self.machine.state())
        }
    }

    fn change<T>(&self, change: impl FnOnce(&mut State) -> io::Result<T>) -> io::Result<T> {
        self.read(|state| {
            let is_due = state.fuse == Some(0);
            state.fuse = state.fuse.and_then(|left| left.checked_sub(1));
            if is_due {
                state.lose_power();
            }
            Ok(())
        })?;
        self.read(change)
    }
}

impl Environment for Process {
    fn adopt(self: Arc<Self>, task: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        Box::pin(self.run(task))
    }

    fn wall_clock(&self) -> SystemTime {
        let state = self.machine.state();
        state.wall_clock + state.started.elapsed()
    }

    fn time_suspended(&self) -> Duration {
        self.machine.state().time_suspended
    }

    fn file_system(&self) -> &dyn FileSystem {
        self
    }

    fn disk_latency(&self) -> Duration {
        self.machine.state().latency
    }

    fn read_latency(&self) -> Duration {
        self.machine.state().read_latency
    }

    fn schemas(&self) -> &OnceLock<Box<dyn Any + Send + Sync>> {
        &self.schemas
    }
}

impl FileSystem for Process {
    fn open(&self, path: &Path, may_create: bool) -> io::Result<Box<dyn OpenFile>> {
        let content = match self.read(|state| Ok(state.names.get(path).cloned()))? {
            Some(found) => found.ok_or(io::ErrorKind::IsADirectory)?,
            None if may_create => self.change(|state| {
                let content = Arc::<Mutex<Content>>::default();
                state.change_names(path)?.insert(path.into(), Some(content.clone()));
                Ok(content)
            })?,
            None => return Err(io::ErrorKind::NotFound.into()),
        };
        Ok(Box::new(File(self.clone(), content, path.into())))
    }

    fn exists(&self, path: &Path) -> bool {
        self.machine.state().names.contains_key(path)
    }

    fn is_dir(&self, path: &Path) -> bool {
        matches!(self.machine.state().names.get(path), Some(None))
    }

    fn names(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.read(|state| {
            let children = state.names.keys().filter(|path| path.parent() == Some(dir));
            Ok(children.filter_map(|path| Some(path.file_name()?.to_str()?.into())).collect())
        })
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.change(|state| {
            state.change_names(path).map(|names| drop(names.insert(path.into(), None)))
        })
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.change(|state| {
            state.names.get(from).ok_or(io::ErrorKind::NotFound)?;
            assert!(!matches!(state.names.get(to), Some(None)), "{to:?} exists");
            let names = state.change_names(to)?;
            let moved: Vec<_> =
                names.keys().filter(|path| path.starts_with(from)).cloned().collect();
            for old in moved {
                let content = names.remove(&old).flatten();
                let rest = old.components().skip(from.components().count());
                names.insert(to.components().chain(rest).collect(), content);
            }
            Ok(())
        })
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.change(|state| {
            state.names.get(path).ok_or(io::ErrorKind::NotFound)?;
            state
                .change_names(path)
                .map(|names| names.retain(|other, _| !other.starts_with(path)))
        })
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.change(|state| {
            let last = state.journal.iter().rposition(|(dir, _)| dir == path);
            state.journal.drain(..last.map_or(0, |last| last + 1));
            Ok(())
        })
    }

    fn space(&self) -> (u64, u64) {
        let state = self.machine.state();
        (state.capacity, state.capacity.saturating_sub(state.used()))
    }
}

impl File {
    /// Changes the bytes, after it has made them at least `len` long.
    fn modify(&self, len: usize, change: impl FnOnce(&mut Vec<u8>)) -> io::Result<()> {
        self.0.change(|state| {
            let growth = len.saturating_sub(self.1.lock().bytes.len());
            if growth > 0 && state.used() + growth as u64 > state.capacity {
                return Err(io::ErrorKind::StorageFull.into());
            }
            let Content { bytes, durable } = &mut *self.1.lock();
            durable.get_or_insert_with(|| bytes.clone());
            bytes.resize(bytes.len() + growth, 0);
            change(bytes);
            Ok(())
        })
    }
}

impl OpenFile for File {
    fn size(&self) -> io::Result<u64> {
        self.0.read(|_| Ok(self.1.lock().bytes.len() as u64))
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.0.read(|state| {
            if let Some((path, bad)) = &state.bad_sector
                && self.2 == *path
                && (offset..offset + buffer.len() as u64).contains(bad)
            {
                return Err(io::Error::from_raw_os_error(if cfg!(windows) { 23 } else { 5 }));
            }
            let (content, at) = (self.1.lock(), offset as usize);
            let bytes =
                content.bytes.get(at..at + buffer.len()).or(buffer.is_empty().then_some(&[]));
            buffer.copy_from_slice(bytes.ok_or(io::ErrorKind::UnexpectedEof)?);
            Ok(())
        })
    }

    fn write_at(&self, new: &[u8], offset: u64) -> io::Result<()> {
        let range = offset as usize..offset as usize + new.len();
        self.modify(range.end, |bytes| bytes[range].copy_from_slice(new))
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.modify(len as usize, |bytes| bytes.truncate(len as usize))
    }

    fn sync(&self) -> io::Result<()> {
        self.0.change(|_| Ok(self.1.lock().durable.take())).map(drop)
    }

    /// A machine has one process at a time.
    fn try_lock(&self) -> bool {
        true
    }

    fn unlock(&self) {}
}
