//! The data directory of a node that is started without options.

use std::{ffi::OsString, fmt::Write, path::PathBuf};

use crate::args::resolve_path;

/// The directory below the user's state directory, for a node that founds this cluster alone. `None` if the user has no
/// such directory.
///
/// It must outlast a restart. Otherwise the node would come back as another cluster, without the nodes that had joined.
pub(crate) fn default_dir(cluster: &str) -> Option<PathBuf> {
    dir_of(cluster, |name| std::env::var_os(name))
}

/// [`default_dir`], where `variable` looks up an environment variable.
fn dir_of(cluster: &str, variable: impl Fn(&str) -> Option<OsString>) -> Option<PathBuf> {
    let state_dir = if cfg!(windows) {
        absolute_path(variable("LOCALAPPDATA"))?
    } else if let Some(state_home) = absolute_path(variable("XDG_STATE_HOME")) {
        state_home
    } else {
        absolute_path(variable("HOME"))?.join(".local/state")
    };
    Some(state_dir.join("dchan").join(file_name(cluster)))
}

/// Returns the path in the value of a variable. A relative path is ignored, as the XDG specification demands.
fn absolute_path(value: Option<OsString>) -> Option<PathBuf> {
    // A directory that exists as it is written may hold the identity of the node.
    let given = PathBuf::from(value?);
    let path = if given.exists() {
        given
    } else {
        resolve_path(given).ok()?
    };
    path.is_absolute().then_some(path)
}

/// Turns the name of a cluster into a file name by percent-encoding a leading `.`, and all bytes other than letters,
/// digits, `.`, `_` and `-`.
fn file_name(cluster: &str) -> String {
    let mut name = String::new();
    for (at, byte) in cluster.bytes().enumerate() {
        match byte {
            // The names `.` and `..` would stand for other directories.
            b'.' if at == 0 => name.push_str("%2e"),
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'.' | b'_' | b'-' => name.push(byte.into()),
            // Writing to a string cannot fail.
            _ => _ = write!(name, "%{byte:02x}"),
        }
    }
    name
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(unix)]
    fn dir(cluster: &str, variables: &[(&str, &str)]) -> Option<PathBuf> {
        let find = |name: &str| variables.iter().find(|(known, _)| *known == name);
        dir_of(cluster, |name| find(name).map(|(_, value)| value.into()))
    }

    #[cfg(unix)]
    #[test]
    fn the_directory_is_below_the_users_state_directory() {
        use std::path::Path;

        let home = ("HOME", "/home/u");
        assert_eq!(dir("dchan", &[home]).unwrap(), Path::new("/home/u/.local/state/dchan/dchan"));
        let state = ("XDG_STATE_HOME", "/state");
        assert_eq!(dir("a", &[home, state]).unwrap(), Path::new("/state/dchan/a"));
        // The XDG specification says that a relative path is to be ignored.
        let relative = ("XDG_STATE_HOME", "state");
        assert_eq!(dir("a", &[home, relative]).unwrap(), Path::new("/home/u/.local/state/dchan/a"));
        assert_eq!(dir("a", &[]), None);
    }

    #[cfg(unix)]
    #[test]
    fn a_home_with_a_carriage_return_is_kept_only_if_it_exists() {
        let root = tempfile::tempdir().unwrap();
        let home = root.path().join("u\r");
        let found = || dir("a", &[("HOME", home.to_str().unwrap())]).unwrap();
        assert_eq!(found(), root.path().join("u/.local/state/dchan/a"));

        std::fs::create_dir(&home).unwrap();
        assert_eq!(found(), home.join(".local/state/dchan/a"));
    }

    #[test]
    fn each_cluster_has_a_directory_of_its_own() {
        let names = ["shop", "..", ".", "a/b", "/a", "ä%", "a b"].map(file_name);
        assert_eq!(names, ["shop", "%2e.", "%2e", "a%2fb", "%2fa", "%c3%a4%25", "a%20b"]);
    }
}
