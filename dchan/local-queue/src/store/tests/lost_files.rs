//! Each file of a queue is removed, emptied, cut and zeroed in turn.

use std::{fs, path::PathBuf, sync::Arc};

use super::{
    disk::{SIZES, write_all},
    *,
};
use crate::store::{
    JobInfo, clock::Now, dir, disk::RealDisk, replay, salvage, segments, writer::Shared,
};

/// What happens to a file.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Harm {
    Removed,
    Emptied,
    /// From this byte on.
    Cut(usize),
    Zeroed(usize),
}

/// Opens a store in a real directory, with small segments and without its thread. To drop it is to kill its process.
pub(super) fn open_small(path: &Path) -> Store {
    let lock = dir::create_and_lock(path).unwrap();
    dir::load(path, &lock).unwrap();
    let disk = Arc::new(RealDisk { dir: path.into(), floor: 0 });
    let (log, watermark) = replay::open(path, disk, SIZES, true, Now::read()).unwrap();
    Store { shared: Arc::new(Shared::new(log, watermark, None)), offload: Default::default() }
}

pub(super) fn push_all(store: &Store, jobs: impl IntoIterator<Item = NewJob>) {
    for job in jobs {
        let mut answer = store.shared.push(job, Now::read()).unwrap();
        write_all(store);
        assert_eq!(answer.try_recv().unwrap().unwrap(), Insertion::New);
    }
}

/// All jobs, without the time that their delays have left.
pub(super) fn all_jobs(store: &Store) -> Vec<JobInfo> {
    let states = [State::Waiting, State::Delayed, State::Running, State::Failed];
    let jobs = states.into_iter().flat_map(|state| store.list(state, None, usize::MAX));
    jobs.map(|job| JobInfo { due_in: Duration::ZERO, ..job }).collect()
}

/// The names and contents of the files in a directory.
pub(super) fn files(dir: &Path) -> Vec<(String, Vec<u8>)> {
    let entries = fs::read_dir(dir).unwrap().map(Result::unwrap);
    let read = |entry: fs::DirEntry| {
        (entry.file_name().into_string().unwrap(), fs::read(entry.path()).unwrap())
    };
    let mut files: Vec<_> = entries.map(read).collect();
    files.sort();
    files
}

/// A data directory with a queue that has these files.
fn queue_with(files: &[(String, Vec<u8>)]) -> (tempfile::TempDir, PathBuf) {
    let data = tempfile::tempdir().unwrap();
    let dir = data.path().join("queues/mails");
    fs::create_dir_all(&dir).unwrap();
    files.iter().for_each(|(name, bytes)| fs::write(dir.join(name), bytes).unwrap());
    (data, dir)
}

impl Harm {
    fn all(bytes: &[u8]) -> [Self; 7] {
        let len = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        let (half, end) = (len / 2, len.saturating_sub(30));
        [
            Self::Removed,
            Self::Emptied,
            Self::Cut(half),
            Self::Cut(end),
            Self::Zeroed(0),
            Self::Zeroed(half),
            Self::Zeroed(end),
        ]
    }

    /// Returns how many bytes at the beginning of the file are left.
    fn apply(self, path: &Path) -> usize {
        let mut bytes = fs::read(path).unwrap();
        let left = match self {
            Self::Removed | Self::Emptied => 0,
            Self::Cut(from) | Self::Zeroed(from) => from,
        };
        match self {
            Self::Zeroed(_) => bytes[left..].fill(0),
            _ => bytes.truncate(left),
        }
        if self == Self::Removed {
            fs::remove_file(path)
        } else {
            fs::write(path, bytes)
        }
        .unwrap();
        left
    }
}

#[test]
fn no_lost_file_loses_jobs_in_silence_after_a_clean_stop() {
    harm_each_file(true);
}

#[test]
fn no_lost_file_loses_jobs_in_silence_after_a_kill() {
    harm_each_file(false);
}

fn harm_each_file(is_stopped: bool) {
    let (_data, dir) =
        queue_with(&[("settings".into(), b"any".into()), ("paused".into(), Vec::new())]);
    let store = open_small(&dir);
    // The first segments are removed, so the oldest one is not the first one.
    push_all(&store, (1000..1060).map(|id| job(id, vec![1; 40])));
    store.discard_all(State::Waiting);
    store.shared.turn(Vec::new());
    push_all(&store, (0..70).map(|id| job(id, vec![1; 40])));
    let place = |id| store.shared.catalog.lock().index.get(id).unwrap().location;
    let places: Vec<_> = (0..70).map(place).collect();
    assert!(places[0].segment > 1 && places[69].segment >= places[0].segment + 2, "{places:?}");
    let jobs = all_jobs(&store);
    drop(store);
    if is_stopped {
        drop(open(&dir));
    }
    let intact = files(&dir);
    for (name, bytes) in &intact {
        for harm in Harm::all(bytes) {
            let (_data, dir) = queue_with(&intact);
            let (left, case) = (harm.apply(&dir.join(name)), format!("{name}: {harm:?}"));
            let is_left = |job: &&JobInfo| {
                let place = places[job.id as usize];
                segments::file_name(place.segment) != *name
                    || (place.offset + place.len) as usize <= left
            };
            let readable: Vec<_> = jobs.iter().filter(is_left).cloned().collect();
            match Store::open(&dir) {
                Ok(store) => assert_eq!(all_jobs(&store), jobs, "{case}"),
                Err(StoreError::Damaged { .. }) => {
                    assert!(matches!(Store::open(&dir), Err(StoreError::Damaged { .. })), "{case}");
                    let salvaged = salvage::queue(&dir).unwrap().unwrap();
                    assert_eq!(all_jobs(&open(&dir)), readable, "{case}");
                    assert_eq!(
                        (salvaged.jobs, salvaged.lost),
                        (readable.len(), 70 - readable.len()),
                        "{case}"
                    );
                    let is_gone = left == 0 && name.ends_with(".log");
                    assert_eq!(salvaged.missing_files, usize::from(is_gone), "{case}");
                    assert!(dir.join("paused").exists() && dir.join("settings").exists());
                }
                Err(error) => panic!("{case}: {error}"),
            }
        }
    }
}

#[test]
fn what_a_release_without_a_watermark_has_changed_is_no_damage() {
    let (_data, dir) = queue_with(&[]);
    push_all(&open_small(&dir), (0..70).map(|id| job(id, vec![1; 40])));
    let watermark = fs::read(dir.join("watermark")).unwrap();
    let store = open_small(&dir);
    store.discard_all(State::Waiting);
    store.shared.turn(Vec::new());
    push_all(&store, (70..140).map(|id| job(id, vec![1; 40])));
    drop(store);
    // That release would have left the watermark as it was, and only its process id in the lock file.
    fs::write(dir.join("watermark"), watermark).unwrap();
    assert!(matches!(Store::open(&dir), Err(StoreError::Damaged { .. })));
    fs::write(dir.join("lock"), "4711").unwrap();
    assert_eq!(open(&dir).counts().waiting, 70);
    // From then on the directory is guarded again.
    fs::remove_file(dir.join(&files(&dir)[0].0)).unwrap();
    assert!(matches!(Store::open(&dir), Err(StoreError::Damaged { .. })));
}

#[test]
fn a_segment_that_goes_missing_while_the_store_is_open_is_a_fault() {
    let (_data, dir) = queue_with(&[]);
    let store = open_small(&dir);
    push_all(&store, (0..70).map(|id| job(id, vec![1; 40])));
    assert!(store.fault().is_none());
    let oldest = dir.join("0000000001.log");
    fs::remove_file(&oldest).unwrap();
    let failures = (0..70).filter(|_| store.begin_next().is_err()).count();
    assert_eq!(
        store.counts(),
        Counts { running: 70 - failures, failed: failures, ..Counts::default() }
    );
    assert!(failures < 70 && !oldest.exists());
    assert!(matches!(store.fault(), Some(StoreError::Damaged { .. })));
}
