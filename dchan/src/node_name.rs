//! The name by which people know a node. It is a tag, so that it is known even while the node does not answer.

use std::{env, path::Path};

use dchan_core::{ConfigError, NodeEntry, internal::environment};
pub(crate) use dchan_report::internal::NAME_TAG;

/// The tag of a founder whose host name also leads to other clusters. It has their addresses, with spaces between them.
pub(crate) const SHARED_NAME_TAG: &str = "dchan.shared-name";

/// Returns the name of a node, or an empty text if it has no valid one.
pub fn node_name(entry: &NodeEntry) -> &str {
    match entry.tags.get(NAME_TAG) {
        Some(name) if check_node_name(name).is_ok() => name,
        _ => "",
    }
}

/// Returns `name (addr)`, or only the address if the name is empty.
pub fn name_with_addr(name: &str, addr: &str) -> String {
    if name.is_empty() {
        addr.into()
    } else {
        format!("{name} ({addr})")
    }
}

/// Checks a name. The error does not quote it, because it may be a secret in the wrong place.
pub fn check_node_name(name: &str) -> Result<(), ConfigError> {
    if !(1..=255).contains(&name.len()) {
        let found = format!("{} bytes long", name.len());
        return Err(ConfigError::new("name", found, "1 to 255 bytes"));
    }
    if name.contains(char::is_control) {
        return Err(ConfigError::new("name", "a text with control characters", "printable ones"));
    }
    Ok(())
}

/// Returns `host/program`, or as much of that as the system tells.
pub(crate) fn default_name() -> Option<String> {
    // A simulation must send the same bytes on every machine.
    if environment::current().is_some() {
        return None;
    }

    let parts: Vec<_> = host().into_iter().chain(program()).collect();
    let name = parts.join("/");
    check_node_name(&name).ok()?;
    Some(name)
}

/// Returns the name of this machine without its domain.
fn host() -> Option<String> {
    let full = gethostname::gethostname().into_string().ok()?;
    full.trim().split_terminator('.').next().map(String::from)
}

fn program() -> Option<String> {
    let path = env::args_os().next()?;
    let file = Path::new(&path).file_name()?.to_string_lossy();
    Some(file.trim_end_matches(".exe").into())
}
