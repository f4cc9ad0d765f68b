//! libpq's service files, in which each section `[NAME]` has the parameters of a connection.

use std::{io::ErrorKind, path::PathBuf};

use dchan_core::internal::quoted;

use super::environment::{lines, read_text};

/// Returns the pairs of a service, from the first of these files that defines it.
pub(super) fn read(name: &str, files: &[PathBuf]) -> Result<Vec<(String, String)>, String> {
    let mut tried = Vec::new();
    for file in files {
        let path = quoted(file.display());
        tried.push(path.clone());

        let text = match read_text(file) {
            Ok(text) => text,
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            Err(error) => return Err(format!("cannot read {path}: {error}")),
        };

        match section(&text, name) {
            Ok(Some(pairs)) => return Ok(pairs),
            Ok(None) => {}
            Err(line) => {
                return Err(format!("expected keyword=value in UTF-8 in line {line} of {path}"));
            }
        }
    }
    Err(format!("it is not defined in [{}]: name its file in PGSERVICEFILE", tried.join(", ")))
}

/// Returns the pairs of a section if the text has it. An error is the number of a line.
fn section(text: &[u8], name: &str) -> Result<Option<Vec<(String, String)>>, usize> {
    let heading = format!("[{name}]");
    let mut lines = lines(text);
    if !lines.any(|(line, _)| line.trim_ascii().starts_with(heading.as_bytes())) {
        return Ok(None);
    }

    let mut pairs = Vec::new();
    for (line, number) in lines {
        let line = line.trim_ascii();
        if line.starts_with(b"[") {
            break;
        }
        if line.is_empty() || line.starts_with(b"#") {
            continue;
        }

        let line = str::from_utf8(line).map_err(|_| number)?;
        let (keyword, value) = line.split_once('=').ok_or(number)?;
        pairs.push((keyword.trim_end().into(), value.trim_start().into()));
    }
    Ok(Some(pairs))
}
