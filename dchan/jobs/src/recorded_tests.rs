//! The requests and answers of the node services 40 to 42, 47 and 49, and a leader's report to the overview, as the
//! releases write them. The files of each release after 0.4.0 have what it added.
//!
//! Each line of the files in `recorded-*` has bytes in hexadecimal, and then their value as JSON. Fields and variants
//! are matched by name, so they may be added, but not renamed or removed. If a test fails, fix the code and not the files.

use dchan_core::replay;
use dchan_raft::internal::Status;
use dchan_report::internal::Report;
use dchan_test_support::recorded::{assert_includes, recordings};
use serde::{Serialize, de::DeserializeOwned};

use crate::{
    entry::backup::{Additions, Head, Section, encode},
    protocol::{Answer, Request, STATUS, WALL_CLOCK},
};

const REQUESTS: &str = include_str!("recorded-0.4.0/requests.txt");
/// Push options, limits, schedules, `Cancel` and `Ends`.
const EXTENDED_REQUESTS: &str = include_str!("recorded-0.4.0/extended-requests.txt");

#[test]
fn recorded_requests_are_read() {
    assert_readable::<Request>(REQUESTS);
    assert_readable::<Request>(EXTENDED_REQUESTS);
}

#[test]
fn recorded_answers_are_read() {
    assert_readable::<Answer>(include_str!("recorded-0.4.0/answers.txt"));
    assert_readable::<Answer>(include_str!("recorded-0.4.0/extended-answers.txt"));
    assert_readable::<Status>(include_str!("recorded-0.4.0/status.txt"));
    assert_readable::<Report>(include_str!("recorded-0.4.0/report.txt"));
}

#[test]
fn recorded_requests_keep_their_services() {
    for (_, value) in [REQUESTS, EXTENDED_REQUESTS].into_iter().flat_map(recordings) {
        let service = match value.as_object().unwrap().keys().next().unwrap().as_str() {
            "Batch" | "Outcomes" => 40,
            "Part" => 41,
            _ => 42,
        };
        assert_eq!(serde_json::from_value::<Request>(value).unwrap().service(), service);
    }
    assert_eq!(STATUS, 47);
    assert_eq!(WALL_CLOCK, 48);
}

#[test]
fn recorded_additions_of_0_5_are_read_and_keep_their_services() {
    let requests = include_str!("recorded-0.5.0/requests.txt");
    assert_readable::<Request>(requests);
    assert_readable::<Answer>(include_str!("recorded-0.5.0/answers.txt"));
    assert_readable::<Status>(include_str!("recorded-0.5.0/status.txt"));
    assert_readable::<Report>(include_str!("recorded-0.5.0/report.txt"));

    for (_, value) in recordings(requests) {
        let service = match value.as_object().unwrap().keys().next().unwrap().as_str() {
            "Batch" | "Batch2" | "RestoreToken" => 40,
            "Backup" => 41,
            _ => 42,
        };
        assert_eq!(serde_json::from_value::<Request>(value).unwrap().service(), service);
    }
}

#[test]
fn recorded_additions_of_0_6_are_read_and_keep_their_services() {
    let requests = include_str!("recorded-0.6.0/requests.txt");
    assert_readable::<Request>(requests);
    assert_readable::<Answer>(include_str!("recorded-0.6.0/answers.txt"));
    assert_readable::<Status>(include_str!("recorded-0.6.0/status.txt"));
    assert_readable::<Report>(include_str!("recorded-0.6.0/report.txt"));

    for (_, value) in recordings(requests) {
        let service = match value.as_object().unwrap().keys().next().unwrap().as_str() {
            "Bundle3" | "BundleAhead" => 40,
            "Backup" => 41,
            _ => 42,
        };
        assert_eq!(serde_json::from_value::<Request>(value).unwrap().service(), service);
    }
}

#[test]
fn recorded_additions_of_0_7_are_read_and_keep_their_services() {
    let requests = include_str!("recorded-0.7.0/requests.txt");
    assert_readable::<Request>(requests);
    assert_readable::<Answer>(include_str!("recorded-0.7.0/answers.txt"));
    assert_readable::<Report>(include_str!("recorded-0.7.0/report.txt"));

    for (_, value) in recordings(requests) {
        let service = match value.as_object().unwrap().keys().next().unwrap().as_str() {
            "Query" => 41,
            "Room" => 49,
            _ => 40,
        };
        assert_eq!(serde_json::from_value::<Request>(value).unwrap().service(), service);
    }
}

/// A client of any release writes the leader's frames into its file as they are. `tests/compat` restores this one.
#[test]
fn the_frames_of_a_recorded_backup_of_format_2_are_read_and_written() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/compat/directories/0.6.0/backup");
    let file = std::fs::read(path).unwrap();
    let mut rest = file.strip_prefix(b"dchan backup\n\x02\0\0\0").unwrap();

    rest = check_frame::<Head>(rest);
    rest = check_frame::<Additions>(rest);
    while !rest.is_empty() {
        rest = check_frame::<Vec<Section>>(rest);
    }
}

/// Asserts that the next frame of a backup is read, and is written as it was. Returns what follows its checksum.
fn check_frame<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> &[u8] {
    let (len, rest) = bytes.split_first_chunk().unwrap();
    let (frame, rest) = rest.split_at(u32::from_le_bytes(*len) as usize);

    let value: T = dchan_core::decode(frame).unwrap();
    assert_eq!(encode(&value), frame);
    &rest[size_of::<u32>()..]
}

fn assert_readable<T: Serialize + DeserializeOwned>(file: &str) {
    for (bytes, value) in recordings(file) {
        let read: T = replay(&bytes).unwrap_or_else(|why| panic!("{value}: {why}"));
        assert_includes(&read, &value);
    }
}
