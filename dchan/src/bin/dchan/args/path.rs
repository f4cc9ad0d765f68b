//! Expands `~` in paths that no shell has expanded, as in env files, unit files and `--data=~/dir`.

use std::path::PathBuf;

use clap::builder::{PathBufValueParser, TypedValueParser};

use crate::stderr;

/// Parses a path, in which a leading `~` stands for the home directory.
pub(super) fn path() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(expand_home)
}

fn expand_home(path: PathBuf) -> Result<PathBuf, &'static str> {
    let Ok(below_home) = path.strip_prefix("~") else { return Ok(path) };
    // Releases up to 0.3.0 made a directory named `~`. It may hold the identity of a node, and jobs.
    if path.exists() {
        let shown = path.display();
        stderr::print(&format!(
            "warning: ./{shown} exists, and is used instead of {shown} in the home directory\n"
        ));
        return Ok(path);
    }
    let home = std::env::home_dir().filter(|home| home.is_absolute());
    Ok(home.ok_or("the home directory is unknown: write it instead of `~`")?.join(below_home))
}
