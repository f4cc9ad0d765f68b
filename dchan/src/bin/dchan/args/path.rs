//! Parses paths that no shell has seen, as in env files, unit files and `--data=~/dir`.

use std::path::{Path, PathBuf};

use clap::builder::{PathBufValueParser, TypedValueParser};
use dchan::core::internal::secrets;

use crate::stderr;

/// Parses a path. Whitespace and quotes around it are dropped, and a leading `~` stands for the home directory.
pub(crate) fn path() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(resolve)
}

/// Returns the path that was meant, unless the given one exists.
pub(crate) fn resolve(given: PathBuf) -> Result<PathBuf, &'static str> {
    let meant = meant(&given);
    if meant.as_ref() == Ok(&given) {
        return meant;
    }

    // Earlier releases have made such directories. One may hold the identity of a node, and jobs.
    if given.exists() {
        if let Ok(meant) = meant {
            let given = Path::new(".").join(&given);
            let given = given.to_string_lossy().replace('\r', "\\r");
            stderr::print(&format!(
                "warning: {given} exists, and is used instead of {}\n",
                meant.display()
            ));
        }
        return Ok(given);
    }

    meant
}

fn meant(given: &Path) -> Result<PathBuf, &'static str> {
    let text = given.to_str().map(unwrapped);
    if text.is_some_and(secrets::is_key) {
        return Err("expected the path of a file, and not its content");
    }
    if text == Some("") {
        return Err("expected a path, and not only whitespace or quotes");
    }
    if text.is_some_and(|text| text.starts_with('$') && text.contains('/') || text.contains("${")) {
        return Err("nothing has expanded its variable: write the path itself");
    }

    let path = text.map_or(given, Path::new);
    let Ok(below_home) = path.strip_prefix("~") else {
        return Ok(path.into());
    };
    let home = std::env::home_dir().filter(|home| home.is_absolute());
    let home = home.ok_or("the home directory is unknown: write it instead of `~`")?;
    Ok(resolve(home)?.join(below_home))
}

/// Removes what an env file can leave around a value: the carriage return of Windows, spaces and quotes.
pub(super) fn unwrapped(text: &str) -> &str {
    let text = text.trim();
    let within = ['"', '\'']
        .into_iter()
        .find_map(|quote| text.strip_prefix(quote)?.strip_suffix(quote));
    within.unwrap_or(text)
}
