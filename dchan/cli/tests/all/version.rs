//! The version names the commit wherever the source tells it.

use std::{fs, path::Path};

use crate::process::program;

#[path = "../../build.rs"]
#[expect(dead_code, reason = "only cargo runs its main function")]
mod build;

const ONE: &str = "0123456789abcdef0123456789abcdef01234567";
const TWO: &str = "89abcdef0123456789abcdef0123456789abcdef";

fn commit_of(package: &Path) -> Option<String> {
    build::Commit::of(package).map(|commit| commit.id)
}

fn write(path: &Path, text: &str) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, text).unwrap();
}

#[test]
fn the_version_is_that_of_the_package() {
    let output = program(&std::env::temp_dir()).arg("--version").output().unwrap();
    let said = String::from_utf8(output.stdout).unwrap();
    let version = concat!("dchan ", env!("CARGO_PKG_VERSION"));
    assert!(said.trim_end() == version || said.starts_with(&format!("{version} (")), "{said}");
}

#[test]
fn a_package_knows_its_commit_with_and_without_a_repository() {
    let dir = tempfile::tempdir().unwrap();
    let (git, package) = (dir.path().join(".git"), dir.path().join("dchan/cli"));
    assert_eq!(commit_of(&package), None);
    write(&git.join("HEAD"), &format!("{ONE}\n"));
    assert_eq!(commit_of(&package).as_deref(), Some(ONE));
    write(&git.join("HEAD"), "ref: refs/heads/main\n");
    assert_eq!(commit_of(&package), None, "a repository without a commit");
    let packed =
        format!("# pack-refs with: peeled\n{TWO} refs/heads/a/main\n{ONE} refs/heads/main\n");
    write(&git.join("packed-refs"), &packed);
    assert_eq!(commit_of(&package).as_deref(), Some(ONE));
    write(&git.join("refs/heads/main"), &format!("{TWO}\n"));
    assert_eq!(commit_of(&package).as_deref(), Some(TWO));

    // A worktree beside it.
    let worktree = dir.path().join("worktree");
    write(&worktree.join(".git"), &format!("gitdir: {}\n", git.join("worktrees/one").display()));
    write(&git.join("worktrees/one/commondir"), "../..\n");
    write(&git.join("worktrees/one/HEAD"), "ref: refs/heads/a/main\n");
    assert_eq!(commit_of(&worktree.join("dchan/cli")).as_deref(), Some(TWO));

    // Unpacked in somebody else's repository.
    let info = format!(
        "{{\n  \"git\": {{\n    \"sha1\": \"{ONE}\"\n  }},\n  \"path_in_vcs\": \"dchan/cli\"\n}}"
    );
    write(&package.join(".cargo_vcs_info.json"), &info);
    assert_eq!(commit_of(&package).as_deref(), Some(ONE));
}
