//! Refuses the keys, ids and expiries with which a push would succeed, and lose its job.

use std::time::Duration;

use dchan_core::JobId;

/// What common languages print for a value that was never set.
const UNSET_KEYS: [&str; 10] = [
    "null",
    "NULL",
    "undefined",
    "None",
    "nil",
    "<nil>",
    "[object Object]",
    "\"\"",
    "00000000-0000-0000-0000-000000000000",
    "00000000000000000000000000000000",
];

/// Why a push is refused whose job would expire before it is due.
pub(crate) const NEVER_DUE: &str = "the job would expire before it is due, and never run: expected an expiry that is \
    longer than the delay, as both count from the push";

/// Refuses a key that a program has failed to set. The error calls the option `name`.
pub fn check_key(name: &str, key: &str) -> Result<(), String> {
    let text = key.trim();
    if !text.is_empty() && !UNSET_KEYS.contains(&text) {
        return Ok(());
    }

    Err(format!(
        "{name} is {key:?}, which looks like a value that was never set, and would make different jobs duplicates of \
         each other: leave it out, or give it a prefix if it is meant"
    ))
}

/// Refuses the nil id, which is the default value of a uuid. The error calls the option `name`.
pub fn check_id(name: &str, id: JobId) -> Result<(), String> {
    if id != JobId(0) {
        return Ok(());
    }

    Err(format!(
        "{name} is all zeros, which looks like a value that was never set, and would make different jobs duplicates of \
         each other: expected any other id"
    ))
}

/// Refuses an expiry that does not outlast the delay of its job.
pub fn check_expiry(delay: Duration, expiry: Duration) -> Result<(), String> {
    if expiry <= delay {
        return Err(NEVER_DUE.into());
    }
    Ok(())
}
