//! Formats counts with their nouns.

/// Writes an exact number with its noun: `1 job`, `1234 jobs`.
pub(crate) fn count(number: u64, noun: &str) -> String {
    let ending = if number == 1 { "" } else { "s" };
    format!("{number} {noun}{ending}")
}
