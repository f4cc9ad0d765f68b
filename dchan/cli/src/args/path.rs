//! Parses paths that no shell has seen, as in env files, unit files and `--data=~/dir`.

use std::path::{Path, PathBuf};

use clap::builder::{PathBufValueParser, TypedValueParser};
use dchan_core::internal::{quoted, secrets};

/// Parses a path. Whitespace and quotes around it are dropped, and a leading `~` stands for the home directory.
pub(crate) fn path() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(resolve)
}

/// Returns the path as a shell would have passed it: [unwrapped], and with the home directory in place of a leading `~`.
pub(crate) fn resolve(given: PathBuf) -> Result<PathBuf, String> {
    // A path that is not UTF-8 is neither unwrapped nor checked.
    let text = given.to_str().map(unwrapped);
    if let Some(text) = text
        && !given.exists()
    {
        check(text)?;
    }

    let mut meant = text.map_or(given.clone(), PathBuf::from);
    if let Ok(below_home) = meant.strip_prefix("~") {
        let home = std::env::home_dir().filter(|home| home.is_absolute());
        let home = home.ok_or("the home directory is unknown: write it instead of `~`")?;
        // The value of `HOME` may come from an env file, too.
        meant = resolve(home)?.join(below_home);
    }

    // A directory such as `./~` may hold the identity of a node and its jobs, which must not be left behind unnoticed.
    if meant != given && given.exists() {
        let literal = Path::new(".").join(&given);
        return Err(format!(
            "it stands for {}, but {} exists: move or rename that",
            quoted(meant.display()),
            quoted(literal.display())
        ));
    }

    Ok(meant)
}

/// Fails if a text cannot be meant as a path.
fn check(text: &str) -> Result<(), &'static str> {
    if secrets::is_key(text) {
        return Err("expected the path of a file, and not its content");
    }
    if text.is_empty() {
        return Err("expected a path, and not only whitespace or quotes");
    }
    if has_variable(text) {
        return Err("nothing has expanded its variable: write the path itself");
    }

    Ok(())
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
