use std::fs;

use super::{
    disk::{FaultyDisk, write_all},
    *,
};
use crate::store::{clock::Now, disk::Disk};

/// Pushes jobs without a thread, in batches of ten.
fn push(store: &Store, ids: std::ops::Range<u128>) {
    for first in ids.step_by(10) {
        for id in first..first + 10 {
            store.shared.push(job(id, vec![id as u8; 40]), Now::read()).unwrap();
        }
        write_all(store);
    }
}

#[test]
fn one_damaged_byte_is_found_or_does_no_harm() {
    let disk = FaultyDisk::new(1);
    let store = disk::open(&disk).unwrap();
    push(&store, 0..90);
    store.begin_next().unwrap();
    store.finish(&[7]);
    store.shared.turn(Vec::new());
    drop(store);
    let store = disk::open(&disk).unwrap();
    let (whole, last_len) = (store.counts(), store.shared.log.lock().tail.len as usize);
    drop(store);
    assert_eq!(whole, Counts { waiting: 88, running: 1, ..Counts::default() });
    let mut files = disk.files();
    assert_eq!(files.pop().unwrap().0, "watermark");
    assert!(files.len() > 2, "{files:?}");
    // Zeros follow.
    files.last_mut().unwrap().1 = last_len;
    let mut harmless = 0;
    for (name, len) in files {
        // Not all, as that takes seconds.
        for at in (0..len).step_by(5) {
            match disk::open(&disk.damaged(&name, at)) {
                Ok(store) => {
                    assert_eq!(store.counts(), whole, "byte {at} of {name}");
                    harmless += 1;
                }
                Err(error @ StoreError::Damaged { .. }) => {
                    let text = error.to_string();
                    assert!(
                        text.contains(&name) && text.contains("`dchan salvage queue`"),
                        "{text}"
                    );
                }
                Err(error) => panic!("byte {at} of {name}: {error}"),
            }
        }
    }
    assert!(harmless < 15, "{harmless} damaged bytes were not found");
}

#[test]
fn a_log_that_was_refused_stays_refused_after_a_power_failure() {
    for seed in 0..10 {
        let disk = FaultyDisk::new(seed);
        let store = disk::open(&disk).unwrap();
        let empty = store.shared.log.lock().tail.len;
        push(&store, 0..10);
        disk.end_in(0);
        drop(store);
        disk.restart();
        let log = disk.open("0000000001.log").unwrap();
        log.set_len(empty).and_then(|()| log.sync()).unwrap();
        assert!(matches!(disk::open(&disk), Err(StoreError::Damaged { .. })));
        disk.lose_power();
        assert!(matches!(disk::open(&disk), Err(StoreError::Damaged { .. })), "seed {seed}");
    }
}

#[tokio::test]
async fn the_cut_off_end_of_the_last_write_is_removed() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("0000000001.log");
    let store = open(dir.path());
    store.push(job(1, "first")).await.unwrap();
    let before = store.shared.log.lock().tail.len as usize;
    // The crash comes before the sync of the second job, after which the watermark would be written.
    let watermark = fs::read(dir.path().join("watermark")).unwrap();
    store.push(job(2, "second")).await.unwrap();
    drop(store);
    let whole = fs::read(&path).unwrap();
    for len in before..before + 60 {
        fs::write(&path, &whole[..len]).unwrap();
        fs::write(dir.path().join("watermark"), &watermark).unwrap();
        let store = open(dir.path());
        assert_eq!(store.counts().waiting, 1, "{len} bytes");
        store.push(job(3, "third")).await.unwrap();
        drop(store);
        assert_eq!(open(dir.path()).counts().waiting, 2, "{len} bytes");
    }
}

#[test]
fn a_directory_of_another_version_or_that_lacks_a_file_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let len = open(dir.path()).shared.log.lock().tail.len as usize;
    let refuse = |texts: &[&str]| {
        let error = Store::open(dir.path()).err().unwrap().to_string();
        assert!(texts.iter().all(|text| error.contains(text)), "{error}");
    };
    let format = dir.path().join("format");
    assert_eq!(fs::read_to_string(&format).unwrap(), "1");
    fs::write(&format, "2").unwrap();
    refuse(&["has format 2", "knows up to 1", "start the version that wrote it"]);
    fs::write(&format, "one").unwrap();
    refuse(&["format is damaged", "\"one\""]);
    fs::remove_file(&format).unwrap();
    refuse(&["format is damaged", "missing"]);
    fs::write(&format, "1").unwrap();
    fs::copy(dir.path().join("0000000001.log"), dir.path().join("0000000003.log")).unwrap();
    refuse(&["0000000002.log", "missing"]);

    let log = dir.path().join("0000000001.log");
    let content = [200, 1, 2, 3];
    let mut record = vec![4, 0, 0, 0];
    record.extend(crc32fast::hash(&content).to_le_bytes());
    record.extend(content);
    let whole = fs::read(&log).unwrap();
    fs::remove_file(dir.path().join("0000000003.log")).unwrap();
    fs::write(&log, [&whole[..len], &record[..]].concat()).unwrap();
    refuse(&["0000000001.log", "does not know", "start the version that wrote it"]);
}
