//! The password of a connection, which may stand in libpq's password file.

use std::{
    fs,
    path::{Path, PathBuf},
};

use dchan_core::internal::{quoted, secrets};

use super::{
    environment::{Environment, lines, read_text, unwrapped},
    parameters::Parameters,
};

/// Where the passwords are.
#[derive(Clone)]
pub(super) enum Passwords {
    Given(Password),
    /// Each connection reads the file, so that a password can be rotated.
    File(PathBuf),
    None,
}

#[derive(Clone)]
pub(super) struct Password {
    pub(super) bytes: Vec<u8>,
    /// Where it comes from, for the message if the server refuses it.
    pub(super) source: String,
}

impl Passwords {
    pub(super) fn new(parameters: &Parameters, environment: &Environment) -> Self {
        if let Some(value) = parameters.value("password") {
            let source = match &*value.source {
                "`password`" => "the URL",
                other => other,
            };
            return Self::Given(Password::new(value.bytes.clone(), source.into()));
        }

        let named = parameters.text("passfile").map(PathBuf::from);
        named.or_else(|| environment.password_file()).map_or(Self::None, Self::File)
    }

    /// Returns the password for a host, port, database and user, or else why there is none.
    pub(super) fn find(&self, login: &[String; 4]) -> Result<Password, String> {
        let file = match self {
            Self::Given(password) => return Ok(password.clone()),
            Self::File(file) => file,
            Self::None => return Err("PGPASSFILE names no file".into()),
        };

        let name = quoted(secrets::shown(&file.to_string_lossy()));
        let text = read_private(file).map_err(|why| format!("{name} cannot be used: {why}"))?;

        for (line, number) in lines(&text) {
            if let Some(bytes) = password_in(line, login) {
                return Ok(Password::new(bytes, format!("line {number} of {name}")));
            }
        }
        Err(format!("{name} has no line {}:PASSWORD", login.join(":")))
    }
}

impl Password {
    fn new(bytes: Vec<u8>, mut source: String) -> Self {
        if unwrapped(&bytes) != bytes {
            source += ", with whitespace or quotes around it";
        }
        Self { bytes, source }
    }
}

/// Reads a file, unless libpq would refuse it.
fn read_private(file: &Path) -> Result<Vec<u8>, String> {
    let metadata = fs::metadata(file).map_err(|error| error.to_string())?;
    if !metadata.is_file() {
        return Err("it is no plain file".into());
    }

    #[cfg(unix)]
    if std::os::unix::fs::MetadataExt::mode(&metadata) & 0o077 != 0 {
        return Err("other users have access to it, so run `chmod 600` on it".into());
    }

    read_text(file).map_err(|error| error.to_string())
}

/// Returns the password of a line `HOST:PORT:DATABASE:USER:PASSWORD`, if each other field is `*` or that of the login.
fn password_in(mut line: &[u8], login: &[String; 4]) -> Option<Vec<u8>> {
    if line.starts_with(b"#") {
        return None;
    }

    for expected in login {
        let (field, rest) = split_field(line);
        if !line.starts_with(b"*:") && field != expected.as_bytes() {
            return None;
        }
        line = rest?;
    }
    Some(split_field(line).0)
}

/// Returns the first field without its escaping backslashes, and what follows its colon if it has one.
fn split_field(line: &[u8]) -> (Vec<u8>, Option<&[u8]>) {
    let mut field = Vec::new();
    let mut bytes = line.iter();
    while let Some(&byte) = bytes.next() {
        match byte {
            b':' => return (field, Some(bytes.as_slice())),
            b'\\' => field.push(*bytes.next().unwrap_or(&byte)),
            _ => field.push(byte),
        }
    }
    (field, None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_editor_may_have_saved_the_file() {
        for text in ["# Ours\na\n", "\u{feff}# Ours\r\na\r\n", "# Ours\ra"] {
            let first: Vec<_> = lines(text.as_bytes()).take(2).collect();
            assert_eq!(first, [(&b"# Ours"[..], 1), (b"a", 2)]);
        }
    }

    #[test]
    fn a_line_applies_as_in_libpq() {
        let login = ["::1", "5432", "shop", "ann"].map(String::from);
        for (line, expected) in [
            (r"\:\:1:5432:shop:ann:a\:b\\c:comment", Some(r"a:b\c")),
            ("*:*:*:*:with space ", Some("with space ")),
            (r"*:*:*:*:last\", Some(r"last\")),
            ("*:5433:*:*:other", None),
            (r"\*:*:*:*:other", None),
            ("*:*:*:ann", None),
            ("#*:*:*:*:other", None),
        ] {
            let found = password_in(line.as_bytes(), &login);
            assert_eq!(found.as_deref(), expected.map(str::as_bytes), "{line}");
        }
    }
}
