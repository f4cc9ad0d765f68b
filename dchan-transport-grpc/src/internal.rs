//! The HTTP/2 settings, with which `dchan-benches` measures plain tonic. They are not part of the public API, and can
//! change in any release.

pub use crate::http2::{CONNECTION_WINDOW, MAX_FRAME_SIZE, SEND_BUFFER, STREAM_WINDOW};
