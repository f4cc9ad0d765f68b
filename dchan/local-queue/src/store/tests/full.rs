//! What a store does when its disk is full, and when a sync fails.

use super::{
    disk::{FaultyDisk, write_all},
    *,
};
use crate::store::{clean::Sizes, clock::Now};

/// Pushes a job without a thread.
fn push(store: &Store, job: NewJob) -> Result<Insertion, StoreError> {
    let mut answer = store.shared.push(job, Now::read()).unwrap();
    write_all(store);
    answer.try_recv().unwrap()
}

#[test]
fn a_full_disk_takes_no_jobs_and_lets_go_of_old_ones() {
    let disk = FaultyDisk::new(1);
    let store = disk::open(&disk).unwrap();
    disk.set_room(20_000);
    let mut pushed = 0;
    let error = loop {
        match push(&store, job(pushed, vec![1; 100])) {
            Ok(_) => pushed += 1,
            Err(error) => break error,
        }
    };
    let text = error.to_string();
    assert!(matches!(error, StoreError::Full { .. }) && text.contains("make room"), "{text}");
    assert!(pushed > 20, "{pushed}");
    // Another program takes what is left.
    disk.set_room(disk.len());
    let begun = store.begin_next().unwrap().unwrap();
    assert!(!store.shared.log.lock().tail.owes(), "there is room for what happens to jobs");
    store.fail(begun.id, "it broke");
    for _ in 1..pushed {
        let begun = store.begin_next().unwrap().unwrap();
        store.finish(&[begun.id]);
    }
    store.shared.turn(Vec::new());
    assert!(disk.len() < 10_000, "{} bytes are left", disk.len());
    assert_eq!(push(&store, job(pushed, vec![1; 100])).unwrap(), Insertion::New);
    drop(store);
    let counts = Counts { waiting: 1, failed: 1, ..Counts::default() };
    assert_eq!(disk::open(&disk).unwrap().counts(), counts);
}

#[test]
fn outcomes_that_a_full_disk_does_not_take_are_written_later() {
    let disk = FaultyDisk::new(1);
    let store = disk::open(&disk).unwrap();
    for id in 0..30 {
        push(&store, job(id, "")).unwrap();
    }
    disk.set_room(disk.len());
    for _ in 0..30 {
        let begun = store.begin_next().unwrap().unwrap();
        store.fail(begun.id, "the disk is full");
    }
    assert!(store.shared.log.lock().tail.owes());
    assert_eq!(store.counts().failed, 30);
    disk.set_room(usize::MAX);
    store.shared.turn(Vec::new());
    assert!(!store.shared.log.lock().tail.owes());
    drop(store);
    disk.lose_power();
    let failed = disk::open(&disk).unwrap().list(State::Failed, None, 99);
    assert_eq!(failed.len(), 30);
    assert!(failed.iter().all(|job| job.attempts == 1 && job.reason.is_some()));
}

#[test]
fn a_failed_sync_closes_the_store() {
    let disk = FaultyDisk::new(1);
    let store = disk::open(&disk).unwrap();
    push(&store, job(1, "")).unwrap();
    disk.set_failing(0, 1000);
    assert!(matches!(push(&store, job(2, "")), Err(StoreError::Unconfirmed(_))));
    disk.set_failing(0, 0);
    let error = push(&store, job(3, "")).unwrap_err();
    assert!(matches!(error, StoreError::Failed { .. }), "{error}");
    assert!(error.to_string().contains("restart this process"), "{error}");
    assert!(matches!(store.begin_next(), Err(StoreError::Failed { .. })));
    drop(store);
    let store = disk::open(&disk).unwrap();
    assert!(store.read(1).unwrap().is_some() && store.read(3).unwrap().is_none());
    push(&store, job(3, "")).unwrap();
}

#[tokio::test]
async fn a_job_that_is_too_large_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let error = open(dir.path()).push(job(1, vec![0; (1 << 30) + 1])).await.unwrap_err();
    assert!(matches!(error, StoreError::TooLarge { .. }), "{error}");
}

#[test]
fn pushes_leave_a_reserve_in_which_jobs_fail_and_are_drained() {
    let (disk, room, reserve) = (FaultyDisk::new(1), 100_000, 32_000);
    disk.set_room(room);
    let store = disk::open_with(&disk, Sizes { reserve, ..disk::SIZES }).unwrap();
    let new = |id| job(id, vec![1; 100]);
    let pushed = (0..).find(|id| push(&store, new(*id)).is_err()).unwrap();
    let error = push(&store, new(pushed)).unwrap_err();
    assert!(
        matches!(error, StoreError::Full { .. }) && error.to_string().contains("reserved"),
        "{error}"
    );
    assert!((30_000..32_200).contains(&(room - disk.len())), "{}", disk.len());
    assert_eq!(push(&store, new(0)).unwrap(), Insertion::Known(0), "a repeated push is no new job");
    // Their attempts take several times the reserve, and no job ends.
    for attempt in 0..2000 {
        let begun = store.begin_next().unwrap().unwrap();
        store.retry_after(begun.id, Duration::ZERO, "not yet", true);
        if attempt % 50 == 0 {
            store.shared.turn(Vec::new());
        }
        assert!(room - disk.len() > 8000, "attempt {attempt}: {} bytes", disk.len());
    }
    assert_eq!(store.discard_all(State::Waiting).len() as u128, pushed);
    store.shared.turn(Vec::new());
    assert_eq!(push(&store, new(pushed)).unwrap(), Insertion::New);
}

#[cfg(unix)]
#[test]
fn an_error_names_the_reason_of_the_system() {
    let text =
        |errno: rustix::io::Errno| StoreError::io(Path::new("mails"))(errno.into()).to_string();
    let files = text(rustix::io::Errno::MFILE);
    assert!(
        files.contains("Too many open files")
            && files.contains("ulimit -n")
            && !files.contains("healthy"),
        "{files}"
    );
    assert!(text(rustix::io::Errno::IO).contains("healthy"));
}
