//! The programs and data directories of all releases, in one executable, which builds faster than one for each.

mod log_targets;
mod v0_1;
mod v0_1_directories;
mod v0_2;
mod v0_2_calls;
mod v0_3;
mod v0_4;
mod v0_4_serde;
mod v0_5;
mod v0_6;
mod v0_7;

/// Cargo does not look for tests here, so a file that is missing above would never run.
#[test]
fn every_file_is_a_module() -> std::io::Result<()> {
    for file in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests"))? {
        let name = file?.file_name().to_string_lossy().replace(".rs", "");
        let is_listed = include_str!("all.rs").contains(&format!("mod {name};"));
        assert!(is_listed || name == "all", "add `mod {name};` to all.rs");
    }
    Ok(())
}
