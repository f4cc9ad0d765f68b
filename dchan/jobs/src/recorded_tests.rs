//! The frames of a backup, as dchan 0.6.0 has written them. If the test fails, fix the code and not the file.

use serde::{Serialize, de::DeserializeOwned};

use crate::entry::backup::{Additions, Head, Section, encode};

#[test]
fn the_frames_of_a_recorded_backup_of_format_2_are_read_and_written() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/stored/directories/0.6.0/backup");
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
