//! The HTTP/2 settings of both the dialler and the listener.

use h2::{client, server};

/// The flow control window of a stream, in bytes. With a small window, the peer would often have to wait a round trip
/// before sending more.
pub const STREAM_WINDOW: u32 = 4 << 20;
/// The flow control window of a dialler's connection, in bytes.
pub const CONNECTION_WINDOW: u32 = 8 << 20;
/// The maximum size of a DATA frame, in bytes. It holds the 256 KiB that a connection's writer sends at once, plus
/// headers. The default of 16 KiB would reduce throughput by a third.
pub const MAX_FRAME_SIZE: u32 = 272 * 1024;
/// The number of bytes that HTTP/2 buffers for a sender before they are written to the socket.
pub const SEND_BUFFER: usize = MAX_FRAME_SIZE as usize;
/// The memory that unread DATA frames may use in addition to their payload, in bytes. h2 charges each frame 256 bytes
/// minus its payload, and closes the connection as an attack if a peer exceeds the budget. This value allows a full
/// window of the smallest messages that a lane sends alone, which have 45 bytes.
const DATA_FRAME_BUDGET: usize = 5 * STREAM_WINDOW as usize;
/// The maximum number of calls on one connection to a listener. A node makes one, and a proxy one for each node.
pub(crate) const MAX_CALLS: u32 = 1024;
/// The largest flow control window that HTTP/2 allows.
const MAX_WINDOW: usize = i32::MAX as usize;
/// The maximum size of a call's headers, in bytes.
const MAX_HEADER_BYTES: u32 = 16 * 1024;

/// Applies the settings that both sides share. This is a macro because the two builders have the same methods but no
/// common trait.
macro_rules! configure {
    ($builder:expr) => {
        $builder
            .initial_window_size(STREAM_WINDOW)
            .max_frame_size(MAX_FRAME_SIZE)
            .max_send_buffer_size(SEND_BUFFER)
            .max_header_list_size(MAX_HEADER_BYTES)
    };
}

/// Returns the settings of a dialler.
pub(crate) fn client() -> client::Builder {
    let mut builder = client::Builder::new();
    configure!(builder)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .data_frame_budget(DATA_FRAME_BUDGET)
        .enable_push(false);
    builder
}

/// Returns the settings of a listener.
pub(crate) fn server() -> server::Builder {
    let mut builder = server::Builder::new();
    configure!(builder)
        .initial_connection_window_size(listener_window(1))
        .max_concurrent_streams(MAX_CALLS);
    builder
}

/// Returns the window of a listener's connection that carries this many calls.
///
/// It is so large that only the window of its own stream limits a call. Its size matters for another reason: h2 cannot
/// change a budget of small frames that was set explicitly, but otherwise keeps the budget at half of this window. So
/// each call adds its own [`DATA_FRAME_BUDGET`].
pub(crate) fn listener_window(calls: usize) -> u32 {
    calls.saturating_mul(2 * DATA_FRAME_BUDGET).min(MAX_WINDOW) as u32
}
