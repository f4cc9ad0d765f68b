//! Compares today's messages with those that a release has recorded.
//!
//! Each line of a recording is a message with its schema in hexadecimal, and then its value as JSON.

#![allow(clippy::unwrap_used, reason = "these are assertions")]

use dchan_core::{received_as, replay};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;

/// The bytes and the value in each line of a file.
pub fn recordings(file: &str) -> Vec<(Vec<u8>, Value)> {
    let parse = |line: &str| {
        let (hex, json) = line.split_once(' ').unwrap();
        let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
        ((0..hex.len()).step_by(2).map(byte).collect(), serde_json::from_str(json).unwrap())
    };
    let recordings: Vec<_> = file.lines().map(parse).collect();
    assert!(!recordings.is_empty());
    recordings
}

/// Asserts that a value has everything that was recorded. Its structs may have further fields.
pub fn assert_includes(value: &impl Serialize, recorded: &Value) {
    fn includes(found: &Value, recorded: &Value) -> bool {
        match (found, recorded) {
            (Value::Object(found), Value::Object(recorded)) => recorded
                .iter()
                .all(|(name, field)| found.get(name).is_some_and(|found| includes(found, field))),
            (Value::Array(found), Value::Array(recorded)) => {
                found.len() == recorded.len()
                    && found.iter().zip(recorded).all(|(found, item)| includes(found, item))
            }
            _ => found == recorded,
        }
    }
    let found = serde_json::to_value(value).unwrap();
    assert!(includes(&found, recorded), "expected {recorded}\n   found {found}");
}

/// Asserts that `Current` reads each recorded message, and that `Released` reads what `Current` sends for the same value.
pub fn assert_compatible<Current, Released>(file: &str)
where
    Current: Serialize + DeserializeOwned,
    Released: Serialize + DeserializeOwned,
{
    for (bytes, value) in recordings(file) {
        let current: Current = replay(&bytes).unwrap_or_else(|why| panic!("{value}: {why}"));
        assert_includes(&current, &value);
        let released: Released =
            received_as(&current).unwrap_or_else(|why| panic!("{value}, read by 0.3.0: {why}"));
        assert_eq!(serde_json::to_value(released).unwrap(), value);
    }
}
