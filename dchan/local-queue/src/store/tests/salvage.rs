use std::fs;

use fastrand::Rng;

use super::{
    disk::{FaultyDisk, SIZES},
    lost_files::{all_jobs, files, open_small, push_all},
    *,
};
use crate::store::{
    disk::Disk,
    salvage::{
        self, SalvageError,
        rebuild::{Rebuild, Tally},
    },
    segments::file_name,
};

/// Jobs of two types in all states, in several segments.
fn fill(store: &Store) {
    let new = |id: u128| NewJob {
        schema: if id % 5 == 4 { "other" } else { "usual" }.into(),
        unique: id.is_multiple_of(3).then(|| format!("key {id}").into()),
        delay: Duration::from_secs(if id % 7 == 6 { 3600 } else { 0 }),
        ..job(id, vec![id as u8; 40])
    };
    push_all(store, (0..60).map(new));
    let begun: Vec<_> = (0..8).map(|_| store.begin_next().unwrap().unwrap().id).collect();
    store.finish(&begun[..3]);
    store.fail(begun[3], "no paper");
    store.retry_after(begun[4], Duration::from_secs(3600), "no ink", true);
    store.shared.turn(Vec::new());
}

fn rebuild(disk: &FaultyDisk, may_guess: bool) -> Result<Tally, StoreError> {
    let dir = Path::new("queue");
    Rebuild { dir, disk, sizes: SIZES, is_watermark_kept: true, may_guess }.run(|| Ok(()))
}

fn overwrite(disk: &FaultyDisk, segment: u32, at: u32, bytes: &[u8]) {
    let file = disk.open(&file_name(segment)).unwrap();
    file.write_at(bytes, at.into()).and_then(|()| file.sync()).unwrap();
}

fn contents(store: &Store) -> Vec<(Bytes, Bytes)> {
    let read = all_jobs(store).into_iter().map(|job| store.read(job.id).unwrap().unwrap());
    read.map(|job| (job.schema, job.body)).collect()
}

#[test]
fn a_flipped_bit_anywhere_costs_nothing() {
    let disk = FaultyDisk::new(1);
    let store = disk::open(&disk).unwrap();
    fill(&store);
    let (jobs, bodies, end) = (all_jobs(&store), contents(&store), store.shared.log.lock().end());
    for (name, len) in disk.files().into_iter().filter(|(name, _)| name.ends_with(".log")) {
        let len = if name == file_name(end.segment) {
            end.len as usize
        } else {
            len
        };
        for at in (0..len).filter(|at| *at < 50 || at % 37 == 0) {
            let damaged = disk.damaged(&name, at);
            let tally = rebuild(&damaged, true).unwrap();
            assert_eq!(tally, Tally { jobs: 57, ..Tally::default() }, "byte {at} of {name}");
            let store = disk::open(&damaged).unwrap();
            assert!(all_jobs(&store) == jobs && contents(&store) == bodies, "byte {at} of {name}");
        }
    }
}

#[test]
fn a_salvage_that_is_interrupted_is_repeated_and_no_part_of_it_opens() {
    for seed in 0..60 {
        let (disk, mut rng) = (FaultyDisk::new(seed), Rng::with_seed(seed));
        let store = disk::open(&disk).unwrap();
        fill(&store);
        let place = store.shared.catalog.lock().index.get(30).unwrap().location;
        let mut jobs = all_jobs(&store);
        jobs.retain(|job| job.id != 30);
        overwrite(&disk, place.segment, place.offset + place.len - 9, b"garbage");
        let mut operations = 0;
        let store = loop {
            // Each rebuild has the files of the one before to remove, too.
            operations += 50;
            disk.end_in(rng.u32(1..operations));
            let _interrupted = rebuild(&disk, true);
            disk.restart();
            if rng.bool() {
                disk.lose_power();
            }
            match disk::open(&disk) {
                Ok(store) => break store,
                Err(error) => assert!(matches!(error, StoreError::Damaged { .. }), "{error}"),
            }
        };
        assert_eq!(all_jobs(&store), jobs, "seed {seed}");
    }
}

#[test]
fn no_job_runs_with_another_schema_when_its_own_is_lost() {
    for may_guess in [true, false] {
        let disk = FaultyDisk::new(1);
        let store = disk::open(&disk).unwrap();
        let typed = |id: u128| NewJob {
            schema: if id.is_multiple_of(2) { "even" } else { "odd" }.into(),
            ..job(id, "")
        };
        push_all(&store, (0..6).map(typed));
        let first = store.shared.catalog.lock().index.get(0).unwrap().location;
        overwrite(&disk, 1, 0, &vec![0; first.offset as usize]);
        let tally = rebuild(&disk, may_guess).unwrap();
        let guessed = if may_guess { 3 } else { 0 };
        assert_eq!((tally.jobs, tally.guessed, tally.lost), (3 + guessed, guessed, 3 - guessed));
        let store = disk::open(&disk).unwrap();
        assert_eq!(store.counts(), Counts { waiting: 3, failed: guessed, ..Counts::default() });
        for id in [1, 3, 5] {
            let begun = store.begin_next().unwrap().unwrap();
            assert_eq!((begun.id, &begun.schema[..]), (id, &b"odd"[..]));
        }
    }
}

#[test]
fn records_in_the_body_of_a_damaged_job_are_not_taken_for_records() {
    let inner = FaultyDisk::new(1);
    let store = disk::open(&inner).unwrap();
    push_all(&store, [job(1, "inner"), job(9, "inner")]);
    store.finish(&[1]);
    let mut body = vec![0; store.shared.log.lock().tail.len as usize];
    inner.open(&file_name(1)).unwrap().read_at(&mut body, 0).unwrap();

    let disk = FaultyDisk::new(1);
    let store = disk::open(&disk).unwrap();
    push_all(&store, [job(1, "before"), job(2, body), job(3, "behind")]);
    let place = store.shared.catalog.lock().index.get(2).unwrap().location;
    overwrite(&disk, place.segment, place.offset + 4, b"oops");
    assert_eq!(rebuild(&disk, true).unwrap().lost, 1);
    let bodies: Vec<_> = contents(&disk::open(&disk).unwrap())
        .into_iter()
        .map(|(_, body)| body)
        .collect();
    assert_eq!(bodies, ["before", "behind"]);
}

#[test]
fn a_key_that_was_used_again_proves_that_its_first_job_is_done() {
    let disk = FaultyDisk::new(1);
    let store = disk::open(&disk).unwrap();
    let keyed = |id| NewJob { unique: Some("key".into()), ..job(id, "") };
    push_all(&store, [keyed(1)]);
    let outcome = store.shared.log.lock().tail.len as u32;
    store.finish(&[1]);
    push_all(&store, [keyed(2)]);
    overwrite(&disk, 1, outcome, &[0; 25]);
    let tally = rebuild(&disk, true).unwrap();
    assert_eq!(tally, Tally { jobs: 1, unreadable_bytes: 25, ..Tally::default() });
    assert_eq!(disk::open(&disk).unwrap().state(2), Some(State::Waiting));
}

#[test]
fn the_damaged_files_of_queues_and_of_copies_are_set_aside() {
    let data = tempfile::tempdir().unwrap();
    let names = ["queues/intact", "queues/mails", "queue-copies/00000000000000ab/mails"];
    let dirs = names.map(|name| data.path().join(name));
    dirs.iter().for_each(|dir| fill(&open_small(dir)));
    assert_eq!(salvage::queue_dirs(data.path()).unwrap(), dirs);
    assert!(matches!(salvage::queue(data.path()), Err(SalvageError::NotAQueue { .. })));
    let store = open(&dirs[0]);
    assert!(matches!(salvage::queue(&dirs[0]), Err(SalvageError::InUse { .. })));
    drop(store);
    assert_eq!(salvage::queue(&dirs[0]).unwrap(), None);
    for (name, dir) in names.iter().zip(&dirs).skip(1) {
        for round in 1..=2 {
            fs::write(dir.join("format"), "").unwrap();
            fs::write(dir.join("id"), "any").unwrap();
            let mut before = files(dir);
            before.retain(|(name, _)| name != "lock");
            let salvaged = salvage::queue(dir).unwrap().unwrap();
            assert_eq!(salvaged.set_aside, data.path().join(format!("damaged/{round}/{name}")));
            assert!(!dir.join("id").exists(), "the copies of lost jobs would be deleted");
            let store = open(dir);
            assert_eq!(store.counts(), Counts { waiting: 44, delayed: 9, running: 3, failed: 1 });
            assert_eq!(store.interrupted().len(), 3);
            drop(store);
            assert!(files(&salvaged.set_aside) == before);
        }
    }
    fs::write(dirs[1].join("format"), "2").unwrap();
    let newer = salvage::queue(&dirs[1]).unwrap_err().to_string();
    assert!(newer.contains("start the version that wrote it"), "{newer}");
}
