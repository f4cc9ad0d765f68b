//! Parses paths that no shell has seen, as in env files, unit files and `--data=~/dir`.

use std::path::{Path, PathBuf};

use clap::builder::{PathBufValueParser, TypedValueParser};
use dchan::core::internal::secrets;

use crate::stderr;

/// Parses a path. Whitespace and quotes around it are dropped, and a leading `~` stands for the home directory.
pub(crate) fn path() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(resolve)
}

/// Returns the path that was [meant](meant_path), unless the given one exists as it is written.
pub(crate) fn resolve(given: PathBuf) -> Result<PathBuf, &'static str> {
    let meant = meant_path(&given);
    let is_as_meant = meant.as_ref() == Ok(&given);
    if is_as_meant || !given.exists() {
        return meant;
    }

    // A directory such as `./~` may hold the identity of a node and its jobs, so it stays in use.
    if let Ok(meant) = meant {
        let literal = Path::new(".").join(&given);
        let shown = literal.to_string_lossy().replace('\r', "\\r");
        stderr::print(&format!(
            "warning: {shown} exists, and is used instead of {}\n",
            meant.display()
        ));
    }

    Ok(given)
}

/// Returns the path as a shell would have passed it: [unwrapped], and with the home directory in place of a leading `~`.
/// Fails if the text cannot be meant as a path.
fn meant_path(given: &Path) -> Result<PathBuf, &'static str> {
    // A path that is not UTF-8 is neither unwrapped nor checked.
    let text = given.to_str().map(unwrapped);
    if text.is_some_and(secrets::is_key) {
        return Err("expected the path of a file, and not its content");
    }
    if text == Some("") {
        return Err("expected a path, and not only whitespace or quotes");
    }
    if text.is_some_and(has_variable) {
        return Err("nothing has expanded its variable: write the path itself");
    }

    let path = text.map_or(given, Path::new);
    let Ok(below_home) = path.strip_prefix("~") else {
        return Ok(path.into());
    };

    let home = std::env::home_dir().filter(|home| home.is_absolute());
    let home = home.ok_or("the home directory is unknown: write it instead of `~`")?;
    // The value of `HOME` may come from an env file, too.
    Ok(resolve(home)?.join(below_home))
}

/// Whether a path has a variable in it, as in `$HOME/data` or `data/${NAME}`.
fn has_variable(path: &str) -> bool {
    (path.starts_with('$') && path.contains('/')) || path.contains("${")
}

/// Removes what an env file can leave around a value: the carriage return of Windows, spaces and quotes.
pub(super) fn unwrapped(text: &str) -> &str {
    let text = text.trim();
    let within_quotes = ['"', '\'']
        .into_iter()
        .find_map(|quote| text.strip_prefix(quote)?.strip_suffix(quote));
    within_quotes.unwrap_or(text)
}
