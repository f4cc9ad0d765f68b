//! What any release has stored opens whole. `README.md` describes the data.
#![allow(clippy::unwrap_used)]

mod export;
mod ids;
mod local_queues;
mod support;
mod v0_1;
mod v0_3;
mod v0_4;
mod v0_5;
mod v0_6;
mod v0_7;
mod v0_8;

/// Cargo does not look for tests here, so a file that is missing above would never run.
#[test]
fn every_file_is_a_module() {
    for file in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests")).unwrap() {
        let name = file.unwrap().file_name().to_string_lossy().replace(".rs", "");
        let is_listed = include_str!("all.rs").contains(&format!("mod {name};"));
        assert!(is_listed || name == "all", "add `mod {name};` to all.rs");
    }
}
