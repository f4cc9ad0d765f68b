//! The handle through which the handler of a stream sends its items.

use std::{fmt, marker::PhantomData, sync::Arc, time::Duration};

use serde::Serialize;
use tokio::task::yield_now;

use super::{
    bundle::Appender,
    outlet::{ItemMessage, Outlet},
};
use crate::{
    call::{
        answer::AnswerValue,
        envelope::{Response, Status},
    },
    codec::{EncodeError, encode_shaped, schema::SentSchema},
    lane::Encodable,
    router::{Outgoing, must_yield},
    wire::Flags,
};

/// Sends the items of one stream to its caller. The handler of [`Node::serve_stream`](crate::Node::serve_stream) gets
/// this with each request.
///
/// **The stream ends when its handler returns**, and not when this is dropped. A handler that moves it, or a clone of it,
/// into a task or thread must wait for that to finish. Later items are refused with [`ItemError::Ended`].
pub struct Items<T> {
    outlet: Arc<Outlet>,
    item: PhantomData<fn(T)>,
}

/// The error returned when a stream takes no more items.
///
/// Every error is final, and the caller never takes such a stream for a whole one. So the error carries no item to send
/// again. A handler that is still running is cancelled at its next `.await` that has to wait.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ItemError {
    /// The caller has dropped the stream, has stopped waiting, or is lost.
    #[error("the caller has left")]
    CallerLeft,
    /// The caller's buffer was full, and it has read nothing for too long.
    #[error("the caller has read no item for {within:?}")]
    Unread {
        /// The server's [limit](crate::OpenStreamServer::unread_within).
        within: Duration,
    },
    /// The handler has ended, or its node is stopping.
    #[error("the stream has ended with its handler or its node")]
    Ended,
    /// The item exceeds [`Limits::message`](crate::Limits::message) of this node or of the caller's.
    #[error("the item is too large: {len} bytes, expected at most {max}")]
    TooLarge {
        /// The encoded size in bytes, including the few that identify the stream.
        len: u64,
        /// The limit in bytes.
        max: u64,
    },
    /// The item cannot be encoded.
    #[error("the item cannot be encoded: {reason}")]
    Unencodable {
        /// A description of the error.
        reason: String,
    },
}

impl<T> Items<T> {
    pub(super) fn new(outlet: Arc<Outlet>) -> Self {
        Self { outlet, item: PhantomData }
    }

    /// Waits until the caller's buffer has room for another item, of any size. Call this before work that is wasted if the
    /// caller does not read. It reserves nothing, so an item from a clone may take the room.
    ///
    /// # Errors
    ///
    /// Returns an [`ItemError`] if the stream is over, or if the caller reads nothing for too long.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn ready(&self) -> Result<(), ItemError> {
        self.outlet.ready().await
    }

    /// Returns the free room in the caller's [buffer](crate::PendingStream::buffer) in bytes, as far as this node knows.
    /// Any amount admits one more item.
    pub fn room(&self) -> u64 {
        self.outlet.room()
    }

    /// Waits until the stream takes no more items, for whatever reason. This lets a task or thread of the handler stop
    /// its work.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn closed(&self) {
        self.outlet.wait_until_ended().await;
    }
}

impl<T: Serialize + Send + 'static> Items<T> {
    /// Sends the next item, and waits while the caller's buffer is full. `Ok` means that the item is on its way, and not
    /// that the caller has read it.
    ///
    /// If the item has the [`Sender`](crate::Sender) of a private channel, the caller must read it within
    /// [`Times::lane`](crate::Times::lane). Otherwise that channel reports a lost sender.
    ///
    /// # Errors
    ///
    /// Returns an [`ItemError`] if the stream is over, if the caller reads nothing for too long, or if the item cannot
    /// be sent.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. If the future is dropped before it completes, the item is dropped and not sent.
    pub async fn send(&self, item: T) -> Result<(), ItemError> {
        if must_yield() {
            yield_now().await;
        }

        let status = Status::Item { number: 0 };
        let response = Response { id: self.outlet.caller.id, status, body: Some(item) };
        let mut message = Outgoing::new(response, Flags::default(), None);
        if self.outlet.try_send(&mut message) {
            return Ok(());
        }
        self.outlet.send_later(&mut message).await
    }
}

impl<T> Clone for Items<T> {
    fn clone(&self) -> Self {
        Self::new(self.outlet.clone())
    }
}

impl<T> fmt::Debug for Items<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Items")
            .field("caller", &self.outlet.caller.node)
            .finish_non_exhaustive()
    }
}

impl<T: Serialize + Send + 'static> ItemMessage for Outgoing<Option<Response<T>>> {
    #[inline]
    fn numbered(&mut self, number: u64) -> &mut Outgoing {
        if let Some(response) = &mut self.value {
            response.status = Status::Item { number };
        }
        self
    }

    fn value(&self) -> Option<&dyn Encodable> {
        Some(self.value.as_ref()?.body.as_ref()?)
    }

    fn encode(&self, to: Appender<'_>, schema: &SentSchema) -> Result<u64, EncodeError> {
        let Some(Response { body: Some(item), .. }) = &self.value else {
            unreachable!("only a caller in this process takes the item");
        };
        match encode_shaped(item, to, schema) {
            Ok(((), shape)) => Ok(shape),
            Err(why) => Err(why),
        }
    }

    fn take_item(&mut self) -> Option<Box<dyn AnswerValue>> {
        Some(Box::new(self.value.take()?.body?))
    }
}
