//! A disk in memory that fails as real ones do.

use std::{collections::BTreeMap, io, path::Path, sync::Arc};

use fastrand::Rng;
use parking_lot::Mutex;

use crate::store::{
    Store, StoreError,
    clean::Sizes,
    clock::Now,
    disk::{Disk, DiskFile},
    replay,
    writer::{Last, Shared},
};

/// Small, so that a few jobs fill several segments.
pub(super) const SIZES: Sizes = Sizes {
    segment: 2000,
    step: 300,
    slack: 3000,
    idle_slack: 500,
    batch: 150,
    room: 800,
    reserve: 0,
};

/// What the disk loses or keeps as a whole, in bytes. Small, so that records are torn in many ways.
const SECTOR: usize = 16;

/// Opens a store without its thread: the test does what that does.
pub(super) fn open(disk: &FaultyDisk) -> Result<Store, StoreError> {
    open_with(disk, SIZES)
}

pub(super) fn open_with(disk: &FaultyDisk, sizes: Sizes) -> Result<Store, StoreError> {
    let (dir, disk) = (Path::new("queue"), Arc::new(disk.clone()));
    let (log, mut watermark) = replay::open(dir, disk, sizes, true, Now::read())?;
    // A store opens even if this fails.
    let _flushed = watermark.flush();
    Ok(Store { shared: Arc::new(Shared::new(log, watermark, None)), offload: Default::default() })
}

/// Writes all jobs that wait, as the thread does.
pub(super) fn write_all(store: &Store) {
    while store.shared.has_pushes() {
        store.shared.turn(store.shared.next_batch(Last::default()).0);
    }
}

type DuringSync = Arc<dyn Fn(&str) + Send + Sync>;

/// A directory whose faults come from a seed. Clones are the same directory.
#[derive(Clone)]
pub(super) struct FaultyDisk(Arc<Mutex<State>>);

struct State {
    rng: Rng,
    /// What a process sees, and what is left after a loss of power.
    names: BTreeMap<String, Arc<Mutex<Content>>>,
    durable_names: BTreeMap<String, Arc<Mutex<Content>>>,
    /// The process ends at this operation, counted from now.
    ends_in: Option<u32>,
    /// How many bytes all files may have.
    room: usize,
    /// Of 1000 writes and syncs, how many fail.
    failing_writes: u32,
    failing_syncs: u32,
    /// Whether the last sync that began has succeeded.
    is_synced: bool,
    /// Runs at the beginning of each sync, with the name of the file, for what others do meanwhile.
    during_sync: Option<DuringSync>,
}

#[derive(Default)]
struct Content {
    seen: Vec<u8>,
    durable: Vec<u8>,
    /// What the next sync brings to the disk.
    pending: Vec<Change>,
}

enum Change {
    Write(usize, Vec<u8>),
    SetLen(usize),
}

impl FaultyDisk {
    pub(super) fn new(seed: u64) -> Self {
        Self(Arc::new(Mutex::new(State {
            rng: Rng::with_seed(seed),
            names: BTreeMap::new(),
            durable_names: BTreeMap::new(),
            ends_in: None,
            room: usize::MAX,
            failing_writes: 0,
            failing_syncs: 0,
            is_synced: false,
            during_sync: None,
        })))
    }

    /// Ends the process at a later operation, which is done in part. All that follow fail.
    pub(super) fn end_in(&self, operations: u32) {
        self.0.lock().ends_in = Some(operations);
    }

    pub(super) fn has_ended(&self) -> bool {
        self.0.lock().ends_in == Some(0)
    }

    pub(super) fn set_room(&self, bytes: usize) {
        self.0.lock().room = bytes;
    }

    /// Of 1000 writes and syncs, how many fail.
    pub(super) fn set_failing(&self, writes: u32, syncs: u32) {
        let mut state = self.0.lock();
        (state.failing_writes, state.failing_syncs) = (writes, syncs);
    }

    pub(super) fn set_during_sync(&self, run: Option<DuringSync>) {
        self.0.lock().during_sync = run;
    }

    /// Whether the last sync that began has succeeded.
    pub(super) fn is_synced(&self) -> bool {
        self.0.lock().is_synced
    }

    /// The size of all files.
    pub(super) fn len(&self) -> usize {
        self.0.lock().names.values().map(|file| file.lock().seen.len()).sum()
    }

    /// The name and the size of each file.
    pub(super) fn files(&self) -> Vec<(String, usize)> {
        let state = self.0.lock();
        state
            .names
            .iter()
            .map(|(name, file)| (name.clone(), file.lock().seen.len()))
            .collect()
    }

    /// A disk with the same files, one byte of which differs.
    pub(super) fn damaged(&self, name: &str, at: usize) -> Self {
        let damaged = Self::new(0);
        for (copied, file) in &self.0.lock().names {
            let mut seen = file.lock().seen.clone();
            if copied == name {
                seen[at] ^= 0x10;
            }
            let content = Content { durable: seen.clone(), seen, pending: Vec::new() };
            damaged.0.lock().names.insert(copied.clone(), Arc::new(Mutex::new(content)));
        }
        damaged
    }

    /// Lets the next process use the disk.
    pub(super) fn restart(&self) {
        self.0.lock().ends_in = None;
    }

    /// Loses some of what was not synced.
    pub(super) fn lose_power(&self) {
        let mut state = self.0.lock();
        let State { rng, names, durable_names, .. } = &mut *state;
        let (seen, durable) = (names.clone(), durable_names.clone());
        for name in seen.keys().chain(durable.keys()) {
            let kept = if rng.bool() { &seen } else { &durable };
            match kept.get(name) {
                Some(file) => names.insert(name.clone(), file.clone()),
                None => names.remove(name),
            };
        }
        *durable_names = names.clone();
        for file in names.values() {
            file.lock().lose_some(rng);
        }
    }
}

impl State {
    /// Counts an operation. An error if the process has ended; `true` if it ends now.
    fn step(&mut self) -> io::Result<bool> {
        match &mut self.ends_in {
            None => Ok(false),
            Some(0) => Err(io::Error::other("the process has ended")),
            Some(left) => {
                *left -= 1;
                Ok(*left == 0)
            }
        }
    }
}

impl Content {
    fn change(&mut self, change: Change) {
        change.apply(&mut self.seen);
        self.pending.push(change);
    }

    fn lose_some(&mut self, rng: &mut Rng) {
        for change in std::mem::take(&mut self.pending) {
            match change {
                _ if rng.bool() => change.apply(&mut self.durable),
                Change::Write(offset, bytes) => {
                    let mut offset = offset;
                    for sector in bytes.chunks(SECTOR) {
                        if rng.bool() {
                            Change::Write(offset, sector.to_vec()).apply(&mut self.durable);
                        }
                        offset += sector.len();
                    }
                }
                Change::SetLen(_) => {}
            }
        }
        self.seen = self.durable.clone();
    }
}

impl Change {
    fn apply(&self, content: &mut Vec<u8>) {
        match self {
            Self::Write(offset, bytes) => {
                let end = offset + bytes.len();
                content.resize(content.len().max(end), 0);
                content[*offset..end].copy_from_slice(bytes);
            }
            Self::SetLen(len) => content.resize(*len, 0),
        }
    }
}

impl Disk for FaultyDisk {
    fn names(&self) -> io::Result<Vec<String>> {
        Ok(self.0.lock().names.keys().cloned().collect())
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let exists = self.0.lock().names.contains_key(name);
        if exists {
            self.create(name)
        } else {
            Err(io::ErrorKind::NotFound.into())
        }
    }

    fn free(&self) -> Option<u64> {
        let used = self.len();
        Some(self.0.lock().room.saturating_sub(used) as u64)
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let mut state = self.0.lock();
        if !state.names.contains_key(name) {
            state.step()?;
            state.names.insert(name.into(), Arc::default());
        }
        let content = state.names[name].clone();
        Ok(Arc::new(FaultyFile { name: name.into(), content, disk: self.clone() }))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let mut state = self.0.lock();
        state.step()?;
        state.names.remove(name).map(drop).ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn sync_names(&self) -> io::Result<()> {
        let mut state = self.0.lock();
        if state.step()? {
            return Err(io::Error::other("the process ends"));
        }
        state.durable_names = state.names.clone();
        Ok(())
    }
}

struct FaultyFile {
    name: String,
    content: Arc<Mutex<Content>>,
    disk: FaultyDisk,
}

impl DiskFile for FaultyFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.content.lock().seen.len() as u64)
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let content = self.content.lock();
        let offset = usize::try_from(offset).unwrap();
        let bytes = content.seen.get(offset..offset + buffer.len());
        buffer.copy_from_slice(bytes.ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let used = self.disk.len();
        let mut state = self.disk.0.lock();
        let ends = state.step()?;
        let fails = state.rng.u32(0..1000) < state.failing_writes;
        let mut content = self.content.lock();
        let offset = usize::try_from(offset).unwrap();
        let new = (offset + bytes.len()).saturating_sub(content.seen.len());
        let is_full = new > 0 && used + new > state.room;
        if ends || fails || is_full {
            let part = bytes[..state.rng.usize(0..=bytes.len())].to_vec();
            content.change(Change::Write(offset, part));
            let kind = if is_full {
                io::ErrorKind::StorageFull
            } else {
                io::ErrorKind::Other
            };
            return Err(kind.into());
        }
        content.change(Change::Write(offset, bytes.to_vec()));
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        if self.disk.0.lock().step()? {
            return Err(io::Error::other("the process ends"));
        }
        self.content.lock().change(Change::SetLen(usize::try_from(len).unwrap()));
        Ok(())
    }

    fn release(&self) {}

    fn sync(&self) -> io::Result<()> {
        let during = self.disk.0.lock().during_sync.clone();
        let synced = self.content.lock().pending.len();
        if let Some(during) = during {
            during(&self.name);
        }
        let mut state = self.disk.0.lock();
        state.is_synced = false;
        let ends = state.step()?;
        let fails = ends || state.rng.u32(0..1000) < state.failing_syncs;
        let mut content = self.content.lock();
        let later = content.pending.split_off(synced);
        let pending = std::mem::replace(&mut content.pending, later);
        for change in pending {
            // The system takes a change for written even if the disk did not take it.
            if !fails || state.rng.bool() {
                change.apply(&mut content.durable);
            }
        }
        state.is_synced = !fails;
        if fails {
            Err(io::Error::other("the disk is broken"))
        } else {
            Ok(())
        }
    }
}
