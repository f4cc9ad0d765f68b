//! For tests of types that change.

use serde::{Serialize, de::DeserializeOwned};

use super::{Misfit, NotStorable, Readable, SentSchema, StoredMessage, decode_described};

/// Returns what a receiver of `R` gets for a message, or why that does not fit. For tests of types that change: keep those
/// of the last version, and send them to the new ones, and the other way round.
///
/// The message is decoded by the code of receivers. Where a receiver would match fields by their position and warn of
/// that, the result is an error.
pub fn received_as<R: DeserializeOwned>(message: &impl Serialize) -> Result<R, Misfit> {
    let recorded = record(message);
    replay(&recorded.map_err(|why| Misfit(format!("it cannot be encoded: {why}")))?)
}

/// Returns a message as it is sent, with the names of its fields, for a file that tests of later versions [replay]. Fails
/// if the message cannot be encoded, or has a [`Sender`](crate::Sender).
pub fn record(message: &impl Serialize) -> Result<Vec<u8>, NotStorable> {
    // What other messages have shown of the type is left out, so that the same message gives the same file.
    let recorded = StoredMessage::described_by(message, &SentSchema::default())?;
    Ok(recorded.to_bytes())
}

/// Returns what a receiver of `R` gets for a message that an earlier version has [recorded](record), or why that does not
/// fit. Later versions of dchan read the same files.
///
/// The message is decoded by the code of receivers. Where a receiver would match fields by their position and warn of
/// that, the result is an error.
pub fn replay<R: DeserializeOwned>(recorded: &[u8]) -> Result<R, Misfit> {
    match decode_described(recorded)? {
        Readable { value, renamed: None } => Ok(value),
        Readable { renamed: Some(why), .. } => {
            Err(Misfit(format!("{why}: add an alias, as names may be read by their position")))
        }
    }
}
