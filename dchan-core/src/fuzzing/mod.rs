//! Entry points for fuzzers: each function accepts any bytes and feeds them to code that handles data of peers. Used by
//! `fuzz/`, and by a test that replays the inputs that were found. [`Pair`] is a lane without a network, for
//! benchmarks. Nothing here is part of the public interface.
//!
//! Each function panics if an invariant is violated: if decoding and encoding differ, if a limit is exceeded, or if a
//! ledger does not balance.

mod chunks;
mod handshake;
mod input;
mod items;
mod lanes;
mod pair;
mod schemas;
mod streams;
mod summaries;
mod wire;

pub use self::{
    chunks::chunk_assembly,
    handshake::handshake,
    input::Input,
    items::stream_items,
    lanes::lane_events,
    pair::{Pair, encode},
    schemas::schemas,
    streams::{stream_seeds, streams},
    summaries::summaries,
    wire::wire,
};

/// The longest error that a peer may cause, in characters: each is a log line.
const LONGEST: usize = 1024;

/// Checks that an error fits into a log line.
fn check_error(error: &dyn std::error::Error) {
    let said = error.to_string();
    assert!(said.chars().count() <= LONGEST, "an error of {} bytes", said.len());
    assert!(!said.chars().any(char::is_control), "{said:?} breaks the line");
}
