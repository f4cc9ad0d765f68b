//! Finds the version that `dchan --version` prints. In an optimised build it names the commit, if the source tells it.

#![allow(clippy::print_stdout, reason = "cargo reads what a build script prints")]

use std::{
    env, fs,
    path::{Path, PathBuf},
};

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let mut version = env!("CARGO_PKG_VERSION").to_owned();
    // Otherwise each commit would compile this package and all tests again.
    let is_optimised = env::var("PROFILE").is_ok_and(|profile| profile == "release");
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    if is_optimised && let Some(commit) = Commit::of(package) {
        version += &format!(" ({})", &commit.id[..12]);
        for path in commit.read_from {
            println!("cargo::rerun-if-changed={}", path.display());
        }
    }
    println!("cargo::rustc-env=DCHAN_VERSION={version}");
}

/// The commit that a package was built from.
#[derive(Debug)]
pub(crate) struct Commit {
    /// The hash in hexadecimal.
    pub(crate) id: String,
    /// One of these changes when there is another commit. All exist: cargo takes a missing file for a changed one.
    read_from: Vec<PathBuf>,
}

impl Commit {
    /// Finds the commit of the package in a directory. `None` if it is neither packaged by cargo nor in a repository.
    pub(crate) fn of(package: &Path) -> Option<Self> {
        // In the repository, the package is `dchan/cli`.
        Self::of_archive(package).or_else(|| Self::of_repository(package.parent()?.parent()?))
    }

    fn new(id: &str, read_from: impl Into<Vec<PathBuf>>) -> Option<Self> {
        let id = id.trim();
        let is_hash = id.len() >= 40 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
        is_hash.then(|| Self { id: id.into(), read_from: read_from.into() })
    }

    /// Reads what `cargo package` adds.
    fn of_archive(package: &Path) -> Option<Self> {
        let path = package.join(".cargo_vcs_info.json");
        let info = fs::read_to_string(&path).ok()?;
        let (_, hash) = info.split_once("\"sha1\"")?;
        Self::new(hash.split('"').nth(1)?, [path])
    }

    /// Reads what is checked out in `root`: a repository, or one of its worktrees.
    fn of_repository(root: &Path) -> Option<Self> {
        let mut git = root.join(".git");
        // In a worktree, this is a file with the path of the directory.
        if let Ok(file) = fs::read_to_string(&git) {
            git = root.join(file.strip_prefix("gitdir:")?.trim());
        }
        let common = fs::read_to_string(git.join("commondir"));
        let common = common.map_or_else(|_| git.clone(), |path| git.join(path.trim()));
        let head = git.join("HEAD");
        let checked_out = fs::read_to_string(&head).ok()?;
        let Some(branch) = checked_out.strip_prefix("ref:").map(str::trim) else {
            return Self::new(&checked_out, [head]);
        };
        let file = common.join(branch);
        if let Ok(hash) = fs::read_to_string(&file) {
            return Self::new(&hash, [head, file]);
        }
        let packed = common.join("packed-refs");
        let branches = fs::read_to_string(&packed).ok()?;
        let hash =
            branches.lines().find_map(|line| line.strip_suffix(branch)?.strip_suffix(' '))?;
        // The next commit creates the branch's own file.
        Self::new(hash, [head, packed, common.join("refs")])
    }
}
