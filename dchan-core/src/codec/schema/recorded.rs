//! Helpers for testing schema evolution.

use serde::{Serialize, de::DeserializeOwned};

use super::{Misfit, NotStorable, SentSchema, StoredMessage, decode_described};

/// Returns the value that a receiver of type `R` would get for `message`, or the reason why the types are incompatible.
///
/// Use this to test schema evolution: keep the message types of your previous version, and check that the old and new
/// types can be received as each other.
///
/// The message is decoded by the same code that receivers use.
pub fn received_as<R: DeserializeOwned>(message: &impl Serialize) -> Result<R, Misfit> {
    match record(message) {
        Ok(recorded) => replay(&recorded),
        Err(why) => Err(Misfit::new(format!("it cannot be encoded: {why}"))),
    }
}

/// Encodes a message as it would be sent, including its field names. Save the result in a file, so that tests of later
/// versions can [replay] it.
///
/// Fails if the message cannot be encoded or contains a [`Sender`](crate::Sender).
pub fn record(message: &impl Serialize) -> Result<Vec<u8>, NotStorable> {
    // Use a fresh schema that is independent of other messages, so that the same message always gives the same file.
    let recorded = StoredMessage::described_by(message, &SentSchema::default())?;
    Ok(recorded.to_bytes())
}

/// Decodes a message that an earlier version [recorded](record). Returns the value that a receiver of type `R` would
/// get, or the reason why the types are incompatible. Later versions of dchan can read the same files.
///
/// The message is decoded by the same code that receivers use.
pub fn replay<R: DeserializeOwned>(recorded: &[u8]) -> Result<R, Misfit> {
    decode_described(recorded)
}
