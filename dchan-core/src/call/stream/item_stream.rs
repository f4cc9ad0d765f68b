//! The items of a stream, as its caller receives them.

use std::{
    fmt,
    future::poll_fn,
    marker::PhantomData,
    pin::Pin,
    task::{Context, Poll, ready},
};

use futures::{Stream, stream::FusedStream};
use serde::de::DeserializeOwned;

use super::reader::Reader;
use crate::CallError;

/// The items that a handler sends in answer to one request, in their order. Awaiting a
/// [`PendingStream`](crate::PendingStream) returns this.
///
/// The stream ends with `None` only if its handler has returned `Ok`, and all items have arrived. Any other end is an
/// error, which follows the items that have arrived. No item is missing before the error, and none comes twice.
///
/// ```
/// # use dchan_core::{CallError, ItemStream};
/// # async fn example(mut words: ItemStream<String>) -> Result<(), CallError> {
/// while let Some(word) = words.recv().await? {
///     println!("{word}");
/// }
/// # Ok(()) }
/// ```
///
/// It is also a [`Stream`] of results, which ends after its first error. A `Stream` cannot tell when its caller stops
/// waiting, so [`item_within`](crate::PendingStream::item_within) then counts from the first poll that finds no item.
///
/// Dropping it cancels the handler.
#[must_use = "a stream that is dropped cancels its handler"]
pub struct ItemStream<T> {
    reader: Box<Reader>,
    /// Whether the [`Stream`] has yielded its end or its error.
    is_terminated: bool,
    item: PhantomData<fn() -> T>,
}

impl<T> ItemStream<T> {
    pub(super) fn new(reader: Box<Reader>) -> Self {
        Self { reader, is_terminated: false, item: PhantomData }
    }
}

impl<T: DeserializeOwned + 'static> ItemStream<T> {
    /// Waits for the next item. Returns `None` at the end of a whole stream.
    ///
    /// # Errors
    ///
    /// Returns a [`CallError`] if the stream is cut short, and the same error from then on. The usual ones are
    /// [`HandlerFailed`](CallError::HandlerFailed), [`ItemTimedOut`](CallError::ItemTimedOut),
    /// [`ServerLost`](CallError::ServerLost) and [`ServerStopped`](CallError::ServerStopped).
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. If the future is dropped before it completes, no item has been received. The time for
    /// which it has waited counts towards [`item_within`](crate::PendingStream::item_within), and the time until the next
    /// call does not.
    pub async fn recv(&mut self) -> Result<Option<T>, CallError> {
        let waiting = Waiting(&mut self.reader);
        poll_fn(|cx| poll_recv(waiting.0, cx)).await
    }
}

impl<T: DeserializeOwned + 'static> Stream for ItemStream<T> {
    type Item = Result<T, CallError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.is_terminated {
            return Poll::Ready(None);
        }

        let next = ready!(poll_recv(&mut self.reader, cx));
        self.is_terminated = !matches!(next, Ok(Some(_)));
        Poll::Ready(next.transpose())
    }
}

impl<T: DeserializeOwned + 'static> FusedStream for ItemStream<T> {
    fn is_terminated(&self) -> bool {
        self.is_terminated
    }
}

impl<T> fmt::Debug for ItemStream<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ItemStream").finish_non_exhaustive()
    }
}

#[inline]
fn poll_recv<T: DeserializeOwned + 'static>(
    reader: &mut Reader,
    cx: &mut Context<'_>,
) -> Poll<Result<Option<T>, CallError>> {
    let has_item = ready!(reader.poll_item(cx))?;
    Poll::Ready(if has_item { reader.take().map(Some) } else { Ok(None) })
}

/// A caller's wait for an item, which ends when this is dropped.
struct Waiting<'a>(&'a mut Reader);

impl Drop for Waiting<'_> {
    #[inline]
    fn drop(&mut self) {
        self.0.pause();
    }
}
