//! The limit of an event. Topics share the syntax of their names and patterns with subjects.

pub(crate) use dchan_core::internal::{ANY_PART, ANY_REST, intersection};
pub use dchan_core::internal::{check_pattern, check_stored_pattern, check_topic};

/// The maximum size of an encoded event, in bytes.
pub const MAX_EVENT_LEN: usize = 256 << 10;
