//! A disk in memory, which can fill up, lose power, and be damaged or replaced.
//!
//! A power failure keeps what was fsynced. Of the later writes to a file, it keeps any sectors. Of the later changes to
//! names, it keeps those up to a random point, as a file system with a journal does.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use dchan_core::internal::environment::{FileSystem, OpenFile};
use parking_lot::Mutex;

use super::scheduler::Life;
use crate::random::{chance, pick};

const SECTOR_BYTES: usize = 512;

/// The disk of one machine. Clones are the same disk.
#[derive(Clone)]
pub(crate) struct Disk(Arc<Mutex<State>>);

/// The disk as one process sees it. All operations fail once that process is dead.
#[derive(Clone)]
pub(crate) struct Mount {
    disk: Disk,
    life: Arc<Life>,
    on_unlink: Arc<OnUnlink>,
}

/// Is told of each path that a process has removed or renamed, with its new file name.
pub(crate) type OnUnlink = dyn Fn(&Path, Option<&str>) + Send + Sync;

struct State {
    /// `None` is a directory.
    names: Names,
    /// The names before each change that has not been fsynced, with the directory that it changed.
    journal: Vec<(PathBuf, Names)>,
    total: u64,
    /// The space that other programs use.
    foreign: u64,
    /// The least free space since it was last asked for.
    least_free: u64,
    /// The number of changes until the callback runs, just before the next change.
    fuse: Option<(u32, Box<dyn FnOnce() + Send>)>,
}

type Names = BTreeMap<PathBuf, Option<Arc<Mutex<Content>>>>;

#[derive(Default)]
struct Content {
    bytes: Vec<u8>,
    /// How to undo the changes since the last fsync, oldest first.
    unsynced: Vec<Undo>,
    /// Each read of this byte fails, as on a bad sector.
    bad_byte: Option<usize>,
    /// The process that has the lock, which ends with it.
    holder: Option<Arc<Life>>,
}

/// The length of a file before a change, and the bytes at `offset` that the change has replaced or cut off.
struct Undo {
    len: usize,
    offset: usize,
    bytes: Vec<u8>,
}

/// The files and directories within `dir`.
pub(crate) struct Backup {
    dir: PathBuf,
    files: Vec<(PathBuf, Option<Vec<u8>>)>,
}

struct File {
    mount: Mount,
    content: Arc<Mutex<Content>>,
}

impl Backup {
    pub(crate) fn is_empty(&self) -> bool {
        self.files.is_empty()
    }

    /// Returns whether a file has these bytes.
    pub(crate) fn contains(&self, wanted: &[u8]) -> bool {
        let mut files = self.files.iter().filter_map(|(_, bytes)| bytes.as_ref());
        files.any(|bytes| bytes.windows(wanted.len()).any(|window| window == wanted))
    }

    /// Returns the same files within another directory.
    pub(crate) fn moved_to(mut self, dir: PathBuf) -> Self {
        for (path, _) in &mut self.files {
            *path = dir
                .components()
                .chain(path.components().skip(self.dir.components().count()))
                .collect();
        }
        Self { dir, ..self }
    }
}

impl Disk {
    /// Creates an empty disk of `total` bytes.
    pub(crate) fn new(total: u64) -> Self {
        let names = Names::from([("/".into(), None)]);
        let state =
            State { names, journal: Vec::new(), total, foreign: 0, least_free: total, fuse: None };
        Self(Arc::new(Mutex::new(state)))
    }

    pub(crate) fn mount(&self, life: Arc<Life>, on_unlink: Arc<OnUnlink>) -> Mount {
        Mount { disk: self.clone(), life, on_unlink }
    }

    /// Lets other programs use all space except `free` bytes, or none of it.
    pub(crate) fn leave_free(&self, free: Option<u64>) {
        let mut state = self.0.lock();
        state.foreign = 0;
        state.foreign = free.map_or(0, |free| state.free().saturating_sub(free));
        state.least_free = state.least_free.min(state.free());
    }

    /// Sets the size of the disk in bytes.
    pub(crate) fn resize(&self, total: u64) {
        self.0.lock().total = total;
    }

    pub(crate) fn has(&self, path: &Path) -> bool {
        self.0.lock().names.contains_key(path)
    }

    /// Adds a file and its directories, as if they had been fsynced long ago.
    pub(crate) fn add_file(&self, path: PathBuf, bytes: Vec<u8>) {
        let mut state = self.0.lock();
        for dir in path.ancestors().skip(1) {
            state.names.insert(dir.into(), None);
        }
        let content = Content { bytes, ..Content::default() };
        state.names.insert(path, Some(Arc::new(Mutex::new(content))));
    }

    /// Returns the least free space since the last call, in bytes.
    pub(crate) fn take_least_free(&self) -> u64 {
        let mut state = self.0.lock();
        let free = state.free();
        std::mem::replace(&mut state.least_free, free).min(free)
    }

    /// Copies a directory, as a snapshot of a virtual machine does.
    pub(crate) fn back_up(&self, dir: &Path) -> Backup {
        let state = self.0.lock();
        let within = state.names.iter().filter(|(path, _)| path.starts_with(dir));
        let files = within.map(|(path, file)| {
            (path.clone(), file.as_ref().map(|file| file.lock().bytes.clone()))
        });
        Backup { dir: dir.into(), files: files.collect() }
    }

    /// Puts a directory back as it was.
    pub(crate) fn restore(&self, backup: Backup) {
        self.erase_dir(&backup.dir);
        let content = |bytes| Arc::new(Mutex::new(Content { bytes, ..Content::default() }));
        let files = backup.files.into_iter().map(|(path, bytes)| (path, bytes.map(content)));
        self.0.lock().names.extend(files);
    }

    /// Calls `blow` after this many further changes, so that a process can end in the middle of its disk operations.
    pub(crate) fn set_fuse(&self, changes: u32, blow: impl FnOnce() + Send + 'static) {
        self.0.lock().fuse = Some((changes, Box::new(blow)));
    }

    /// Calls the callback of the fuse now, unless it has been called.
    pub(crate) fn blow_fuse(&self) {
        let fuse = self.0.lock().fuse.take();
        fuse.into_iter().for_each(|(_, blow)| blow());
    }

    /// Loses a random part of what has not been fsynced.
    pub(crate) fn lose_power(&self) {
        let mut state = self.0.lock();
        let journal = std::mem::take(&mut state.journal);
        let kept = fastrand::usize(..=journal.len());
        if let Some((_, names)) = journal.into_iter().nth(kept) {
            state.names = names;
        }
        let survival = pick(&[0.0, 0.5, 0.9]);
        state.names.values().flatten().for_each(|file| file.lock().lose_power(survival));
    }

    /// Replaces the disk by an empty one.
    pub(crate) fn erase(&self) {
        let mut state = self.0.lock();
        state.names.retain(|path, _| path == Path::new("/"));
        state.journal.clear();
    }

    /// Removes a directory with all its content.
    pub(crate) fn erase_dir(&self, dir: &Path) {
        let mut state = self.0.lock();
        state.names.retain(|path, _| !path.starts_with(dir));
        state.journal.clear();
    }

    /// Removes the copies of the replicated queues that were set aside for this cause, such as `damaged`.
    pub(crate) fn erase_copies(&self, cause: &str) {
        let dir = format!("/replicated/{cause}-");
        let is_aside = |path: &Path| path.to_string_lossy().contains(&dir);
        let mut state = self.0.lock();
        state.names.retain(|path, _| !is_aside(path));
        state
            .journal
            .iter_mut()
            .for_each(|(_, names)| names.retain(|path, _| !is_aside(path)));
    }

    /// Removes a founder's copy of the replicated queues, or damages some of its files.
    pub(crate) fn damage_copy(&self, dir: &Path) {
        self.0
            .lock()
            .names
            .values()
            .flatten()
            .for_each(|file| file.lock().unsynced.clear());
        match pick(&[0, 1, 1, 1, 3]) {
            0 => self.erase_dir(dir),
            _ if chance(0.25) => self.make_unreadable(&dir.join("copy")),
            files => (0..files).for_each(|_| self.damage(dir)),
        }
    }

    /// Lets the reads of one byte in a directory fail.
    fn make_unreadable(&self, dir: &Path) {
        let state = self.0.lock();
        let files: Vec<_> = state
            .names
            .iter()
            .filter(|(path, _)| path.starts_with(dir))
            .filter_map(|(_, file)| file.as_ref())
            .collect();
        let Some(file) = fastrand::choice(files) else {
            return;
        };
        let mut content = file.lock();
        content.bad_byte = content
            .bytes
            .iter()
            .rposition(|byte| *byte != 0)
            .map(|last| fastrand::usize(..=last));
    }

    /// Removes, empties, truncates or corrupts one of the files in a directory.
    fn damage(&self, dir: &Path) {
        let mut state = self.0.lock();
        state.journal.clear();
        let files = state
            .names
            .iter()
            .filter(|(path, file)| file.is_some() && path.starts_with(dir));
        let files: Vec<_> = files.map(|(path, _)| path.clone()).collect();
        let Some(path) = fastrand::choice(&files) else {
            return;
        };
        if chance(0.3) {
            state.names.remove(path);
        } else if let Some(Some(file)) = state.names.get(path) {
            file.lock().damage();
        }
    }
}

impl State {
    fn free(&self) -> u64 {
        let used: usize = self.names.values().flatten().map(|file| file.lock().bytes.len()).sum();
        self.total.saturating_sub(self.foreign + used as u64)
    }

    fn change_names(&mut self, path: &Path) -> io::Result<&mut Names> {
        let parent = path.parent().filter(|parent| matches!(self.names.get(*parent), Some(None)));
        let parent = parent.ok_or(io::ErrorKind::NotFound)?;
        self.journal.push((parent.into(), self.names.clone()));
        Ok(&mut self.names)
    }
}

impl Content {
    fn write(&mut self, bytes: &[u8], offset: usize) {
        let (len, end) = (self.bytes.len(), offset + bytes.len());
        let replaced = self.bytes[offset.min(len)..end.min(len)].to_vec();
        self.unsynced.push(Undo { len, offset: offset.min(len), bytes: replaced });
        self.resize(len.max(end));
        self.bytes[offset..end].copy_from_slice(bytes);
    }

    fn set_len(&mut self, new: usize) {
        let (len, offset) = (self.bytes.len(), new.min(self.bytes.len()));
        self.unsynced.push(Undo { len, offset, bytes: self.bytes[offset..].to_vec() });
        self.resize(new);
    }

    /// Unlike `Vec::resize`, this is fast even if it is not optimised.
    fn resize(&mut self, len: usize) {
        self.bytes.truncate(len);
        self.bytes.extend_from_slice(&vec![0; len - self.bytes.len()]);
    }

    /// Goes back to the content at the last fsync, and keeps each newer sector with the probability `survival`.
    fn lose_power(&mut self, survival: f64) {
        if self.unsynced.is_empty() {
            return;
        }
        let newest = self.bytes.clone();
        while let Some(Undo { len, offset, bytes }) = self.unsynced.pop() {
            self.resize(len);
            self.bytes[offset..][..bytes.len()].copy_from_slice(&bytes);
        }
        if chance(survival) {
            self.resize(newest.len());
        }
        let len = self.bytes.len().min(newest.len());
        for (old, new) in
            self.bytes[..len].chunks_mut(SECTOR_BYTES).zip(newest.chunks(SECTOR_BYTES))
        {
            if chance(survival) {
                old.copy_from_slice(&new[..old.len()]);
            }
        }
    }

    fn damage(&mut self) {
        self.unsynced.clear();
        let Some(last) = self.bytes.iter().rposition(|byte| *byte != 0) else {
            return;
        };
        let at = fastrand::usize(..=last);
        match fastrand::u8(..4) {
            0 => self.bytes.clear(),
            1 => self.bytes.truncate(at),
            2 => self.bytes[at..].fill(0),
            _ => self.bytes[at] ^= 0x10,
        }
    }
}

impl Mount {
    fn read<T>(&self, read: impl FnOnce(&mut State) -> io::Result<T>) -> io::Result<T> {
        if self.life.is_dead() {
            return Err(io::Error::other("the process has ended"));
        }
        read(&mut self.disk.0.lock())
    }

    fn change<T>(&self, change: impl FnOnce(&mut State) -> io::Result<T>) -> io::Result<T> {
        let is_due = self.read(|state| {
            let left = state.fuse.as_mut().map(|(left, _)| left);
            Ok(left.is_some_and(|left| std::mem::replace(left, left.saturating_sub(1)) == 0))
        })?;
        if is_due {
            self.disk.blow_fuse();
        }
        self.read(change)
    }
}

impl FileSystem for Mount {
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
        Ok(Box::new(File { mount: self.clone(), content }))
    }

    fn exists(&self, path: &Path) -> bool {
        self.disk.has(path)
    }

    fn is_dir(&self, path: &Path) -> bool {
        matches!(self.disk.0.lock().names.get(path), Some(None))
    }

    fn names(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.read(|state| {
            state.names.get(dir).ok_or(io::ErrorKind::NotFound)?;
            let children = state.names.keys().filter(|path| path.parent() == Some(dir));
            Ok(children.filter_map(|path| Some(path.file_name()?.to_str()?.into())).collect())
        })
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.change(|state| match state.names.contains_key(path) {
            true => Err(io::ErrorKind::AlreadyExists.into()),
            false => state.change_names(path).map(|names| drop(names.insert(path.into(), None))),
        })
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.change(|state| {
            state.names.get(from).ok_or(io::ErrorKind::NotFound)?;
            let names = state.change_names(to)?;
            let moved: Vec<_> =
                names.keys().filter(|path| path.starts_with(from)).cloned().collect();
            for old in moved {
                let rest = old.components().skip(from.components().count());
                let content = names.remove(&old).flatten();
                names.insert(to.components().chain(rest).collect(), content);
            }
            (self.on_unlink)(from, to.file_name().and_then(|name| name.to_str()));
            Ok(())
        })
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.change(|state| {
            state.names.get(path).ok_or(io::ErrorKind::NotFound)?;
            state.change_names(path)?.retain(|other, _| !other.starts_with(path));
            (self.on_unlink)(path, None);
            Ok(())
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
        let state = self.disk.0.lock();
        (state.total, state.free())
    }
}

impl File {
    /// Changes the content, unless there is no space for it to reach the length `len`.
    fn grow_to(&self, len: usize, change: impl FnOnce(&mut Content)) -> io::Result<()> {
        self.mount.change(|state| {
            let growth = len.saturating_sub(self.content.lock().bytes.len()) as u64;
            if growth > 0 {
                let left = state.free().checked_sub(growth);
                state.least_free = state.least_free.min(left.unwrap_or(0));
                left.ok_or(io::ErrorKind::StorageFull)?;
            }
            change(&mut self.content.lock());
            Ok(())
        })
    }
}

impl OpenFile for File {
    fn size(&self) -> io::Result<u64> {
        self.mount.read(|_| Ok(self.content.lock().bytes.len() as u64))
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.mount.read(|_| {
            let (content, offset) = (self.content.lock(), offset as usize);
            if content
                .bad_byte
                .is_some_and(|bad| (offset..offset + buffer.len()).contains(&bad))
            {
                return Err(io::Error::from_raw_os_error(if cfg!(windows) { 23 } else { 5 }));
            }
            let bytes = content.bytes.get(offset..offset + buffer.len());
            let bytes = bytes.or(buffer.is_empty().then_some(&[]));
            buffer.copy_from_slice(bytes.ok_or(io::ErrorKind::UnexpectedEof)?);
            Ok(())
        })
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let offset = offset as usize;
        self.grow_to(offset + bytes.len(), |content| content.write(bytes, offset))
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.grow_to(len as usize, |content| content.set_len(len as usize))
    }

    fn sync(&self) -> io::Result<()> {
        self.grow_to(0, |content| content.unsynced.clear())
    }

    fn try_lock(&self) -> bool {
        let holder = &mut self.content.lock().holder;
        let is_free = holder.as_ref().is_none_or(|holder| holder.is_dead());
        if is_free {
            *holder = Some(self.mount.life.clone());
        }
        is_free
    }

    fn unlock(&self) {
        self.content
            .lock()
            .holder
            .take_if(|holder| Arc::ptr_eq(holder, &self.mount.life));
    }
}
