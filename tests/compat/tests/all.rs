//! The programs and data directories of all releases, in one executable, which builds faster than one for each.

mod directories;
mod fifth_program;
mod fifth_serde;
mod fourth_program;
mod log_targets;
mod program;
mod second_program;
mod seventh_program;
mod sixth_program;
mod third_program;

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
