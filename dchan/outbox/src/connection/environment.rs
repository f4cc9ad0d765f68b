//! The variables of the process, and the places where libpq looks for its files.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
};

use dchan_report::internal::without_bom;

/// The directory for certificates, the password file and the service file, below [`Environment::home`].
#[cfg(not(windows))]
const USER_FILES: [&str; 3] = [".postgresql", ".pgpass", ".pg_service.conf"];
#[cfg(windows)]
const USER_FILES: [&str; 3] =
    ["postgresql", "postgresql/pgpass.conf", "postgresql/.pg_service.conf"];

#[derive(Default)]
pub(crate) struct Environment {
    pub(super) variables: BTreeMap<String, Vec<u8>>,
    /// The home directory, or `%APPDATA%` on Windows.
    pub(super) home: Option<PathBuf>,
}

impl Environment {
    pub(crate) fn of_process() -> Self {
        let mut variables = BTreeMap::new();
        for (name, value) in std::env::vars_os() {
            // The first name of an env file gets the file's byte order mark.
            let name = name.to_string_lossy();
            let name = name.trim_start_matches('\u{feff}');
            if name.starts_with("PG") {
                variables.insert(name.to_owned(), value.into_encoded_bytes());
            }
        }

        let home = if cfg!(windows) {
            std::env::var_os("APPDATA").map(PathBuf::from)
        } else {
            std::env::home_dir()
        };
        Self { variables, home }
    }

    /// Returns a variable, unless it is empty. An env file can leave whitespace and quotes around a value. They may belong
    /// to a password, which therefore loses only the carriage return of Windows.
    pub(super) fn variable(&self, name: &str) -> Option<&[u8]> {
        let given = &self.variables.get(name)?[..];
        let value = match name {
            "PGPASSWORD" => given.strip_suffix(b"\r").unwrap_or(given),
            _ => unwrapped(given),
        };
        (!value.is_empty()).then_some(value)
    }

    /// Returns a file such as `root.crt` from the user's directory for certificates, if it exists.
    pub(super) fn certificate_file(&self, name: &str) -> Option<PathBuf> {
        let [directory, _, _] = USER_FILES;
        let file = self.home.as_ref()?.join(directory).join(name);
        file.exists().then_some(file)
    }

    pub(super) fn password_file(&self) -> Option<PathBuf> {
        let [_, file, _] = USER_FILES;
        Some(self.home.as_ref()?.join(file))
    }

    /// Returns the files that may define a service, in the order in which they apply.
    pub(super) fn service_files(&self) -> Vec<PathBuf> {
        let [_, _, file] = USER_FILES;
        let in_home = self.home.as_ref().map(|home| home.join(file));
        let of_user = self.path("PGSERVICEFILE").or(in_home);
        let of_system = self.path("PGSYSCONFDIR").map(|dir| dir.join("pg_service.conf"));
        of_user.into_iter().chain(of_system).collect()
    }

    fn path(&self, variable: &str) -> Option<PathBuf> {
        Some(String::from_utf8_lossy(self.variable(variable)?).into_owned().into())
    }
}

/// Removes whitespace around a value, and then a pair of quotes.
pub(super) fn unwrapped(value: &[u8]) -> &[u8] {
    match value.trim_ascii() {
        [b'"', inner @ .., b'"'] | [b'\'', inner @ .., b'\''] => inner,
        trimmed => trimmed,
    }
}

/// Reads a file of passwords or services.
pub(super) fn read_text(file: &Path) -> io::Result<Vec<u8>> {
    let text = fs::read(file)?;
    if text.contains(&0) {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "expected UTF-8, and not UTF-16"));
    }
    Ok(text)
}

/// Returns the lines of a file with their numbers, however an editor has begun it and ended them.
pub(super) fn lines(text: &[u8]) -> impl Iterator<Item = (&[u8], usize)> {
    let text = without_bom(text);
    let end = if text.contains(&b'\n') { b'\n' } else { b'\r' };
    let lines = text.split(move |byte| *byte == end);
    lines.map(|line| line.strip_suffix(b"\r").unwrap_or(line)).zip(1..)
}
