//! What happens to streams. Servers, streams and handlers are named by numbers, which rise in the order of the history.

use std::time::Duration;

use dchan::{CallError, ItemError};

use super::Content;

#[derive(Debug)]
pub(crate) enum StreamEvent {
    // Servers and their handlers.
    /// A server begins to open. It can get requests before it is open.
    Opening(u64, StreamServerOptions),
    /// The server is about to be closed or dropped.
    Closing(u64),
    Began {
        handler: u64,
        stream: u64,
        server: u64,
        /// Another handler has begun for this stream before.
        is_retry: bool,
    },
    /// The handler begins to send this item.
    Sending(u64, Content),
    /// That send has returned.
    Sent(u64, Result<(), ItemError>),
    Finished(u64, HandlerEnd),

    // Callers.
    Calling(u64, StreamOptions),
    /// The caller of the stream has got this item.
    Got(u64, Content),
    /// The stream has ended, in a call or a `recv` that began at the given time.
    Over(u64, Duration, Result<(), CallError>),
    /// The caller is about to drop the stream, or its call, before the end.
    Left(u64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Service {
    /// Its servers come and go, and have few slots. Handlers and callers misbehave in every way.
    Rough,
    /// Its servers stay and have many slots, and only a fault can make a stream fail. Clients pick the least busy server.
    Smooth,
}

impl Service {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Rough => "rough",
            Self::Smooth => "smooth",
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct StreamServerOptions {
    pub(crate) service: Service,
    pub(crate) slots: usize,
    pub(crate) unread_within: Duration,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct StreamOptions {
    pub(crate) service: Service,
    /// When its client was opened.
    pub(crate) client_since: Duration,
    /// Its client has the previous version of the type of the items.
    pub(crate) is_old: bool,
    /// The number of items of the whole stream.
    pub(crate) len: usize,
    pub(crate) within: Duration,
    pub(crate) item_within: Option<Duration>,
    /// The size of the caller's buffer, in bytes.
    pub(crate) buffer: usize,
    /// 0 unless the stream is idempotent.
    pub(crate) retries: u8,
    pub(crate) reader: Reader,
}

/// How a caller reads its stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reader {
    Prompt,
    /// It cancels many a `recv`, and begins the next one at once.
    Impatient,
    /// It pauses after each item.
    Slow,
    /// It reads nothing for some seconds once it has this number of items.
    Pausing(usize),
    /// It drops the stream once it has this number of items, at once or after such a pause.
    Leaving(usize),
    /// It drops the call or the stream after a short time, whatever has happened by then.
    Hasty,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HandlerEnd {
    ReturnedOk,
    /// Its error is its number.
    ReturnedErr,
    Panicked,
    /// The library has dropped it.
    Dropped,
}
