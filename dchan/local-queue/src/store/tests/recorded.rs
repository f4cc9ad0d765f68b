//! A directory that the first release wrote. It must stay readable, so its files never change.

use std::{collections::HashMap, fs};

use super::*;

const FILES: [(&str, &[u8]); 3] = [
    ("format", include_bytes!("format-1/format")),
    ("0000000002.log", include_bytes!("format-1/0000000002.log")),
    ("0000000003.log", include_bytes!("format-1/0000000003.log")),
];

#[tokio::test]
async fn a_directory_of_the_first_release_is_read() {
    let dir = tempfile::tempdir().unwrap();
    for (name, bytes) in FILES {
        fs::write(dir.path().join(name), bytes).unwrap();
    }
    let store = open(dir.path());
    let id = |number: u128| number * 0x0102_0304_0506_0708_090a_0b0c_0d0e_0f10;
    let read = |number| {
        let job = store.read(id(number)).unwrap();
        job.map(|job| (job.attempt, job.schema, job.body))
    };
    let job = |attempt, schema: &'static str, body: &'static str| {
        Some((attempt, Bytes::from(schema), Bytes::from(body)))
    };
    // The delays of two jobs are over by the clock on the wall, if that is right.
    assert_eq!(read(1), job(0, "picture", "waits"));
    assert_eq!(read(5), job(1, "schema", "was delayed"));
    assert_eq!(read(2), None);
    assert_eq!(read(8), None);
    assert_eq!(read(3), job(3, "schema", "runs"));
    assert_eq!(read(7), job(1, "schema", "runs in the last file"));
    assert_eq!(store.interrupted(), [id(3), id(7)]);
    assert_eq!(read(4), job(1, "schema", "fails"));
    assert_eq!(read(6), job(1, "schema", "fails in the last file"));
    let failed = store.list(State::Failed, None, 9);
    let reasons: HashMap<_, _> = failed
        .iter()
        .map(|job| (job.id, (job.reason.as_deref(), job.unique.as_deref())))
        .collect();
    assert_eq!(reasons[&id(4)], (Some("no ink"), Some("invoice 4")));
    assert_eq!(reasons[&id(6)], (Some("no paper"), None));
    let seconds = failed[0].pushed_at.duration_since(std::time::UNIX_EPOCH).unwrap().as_secs();
    assert_eq!(seconds, 1_797_987_978);
    let counts = store.counts();
    assert_eq!((counts.waiting + counts.delayed, counts.running, counts.failed), (2, 2, 2));
}
