//! Streams: calls that are answered with any number of items (rules `stream-items`, `stream-end` and `stream-credit`).
//!
//! A stream's request is that of a call, with the first credit in it. The server responds when the handler has begun,
//! with each item, and with the end. The *outlet* is the end of a stream at its server, and the *inlet* that at its caller.
//!
//! ```text
//!  calling process                                                        serving process
//!
//!  StreamClient ── requesting ────────── request ──────────────────────▶ StreamHandler
//!                      │                                                       │
//!  ItemStream ◀── Reader ◀── Inlet ◀── began, items, end ── Outlet ◀── Items ── handler
//!                    └──────────────────── credit ────────────▶┘
//! ```

mod buffer;
mod bundle;
mod client;
mod credit;
#[cfg(feature = "fuzzing")]
pub(crate) mod fuzzing;
mod handler;
mod inlet;
mod item_stream;
mod item_timer;
mod items;
mod orphans;
mod outlet;
mod pace;
mod reader;
mod requesting;
mod table;
#[cfg(test)]
mod tests;

pub(crate) use self::handler::StreamHandler;
pub use self::{
    client::{PendingStream, StreamClient},
    item_stream::ItemStream,
    items::{ItemError, Items},
};
pub(super) use self::{inlet::ItemArrivals, orphans::Orphan, table::Streams};
