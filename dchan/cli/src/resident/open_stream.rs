//! Credit-based flow control for one stream of a resident command.
//!
//! The command may write as many items as it has *credit*. Once it has used half of its *window*, and the handler has
//! taken those items, the credit is filled up again. A caller that does not read thus stops only its own stream.

use bytes::Bytes;

use crate::item_buffer::ItemWriter;

/// The credit of a new stream. Nothing is known yet about the size of its items.
pub(super) const FIRST_CREDIT: i64 = 1;
/// The largest window, in items.
const MAX_WINDOW: usize = 64;
/// The window has as many items as fit into this many bytes, and at least one.
const WINDOW_SIZE: usize = 256 << 10;
/// An item without credit fails its stream if this many bytes are waiting already.
const MAX_EXCESS: usize = 4 << 20;

/// The credit of one stream, and the way of its items to the handler.
#[derive(Debug)]
pub(super) struct OpenStream {
    items: ItemWriter,
    /// The items that were granted, less those that were written. It is negative if the command is ahead.
    credit: i64,
    /// The size of the largest recent item. Each further item halves it, so the window at most doubles with each.
    item_size: usize,
    /// Whether the buffer is watched, to renew the credit when it is drained.
    awaits_renewal: bool,
    /// Why the stream is cut, whatever outcome the command gives it.
    fault: Option<String>,
}

impl OpenStream {
    pub(super) fn new(items: ItemWriter) -> Self {
        Self {
            items,
            credit: FIRST_CREDIT,
            item_size: WINDOW_SIZE,
            awaits_renewal: false,
            fault: None,
        }
    }

    /// Passes an item on to the handler. Cuts the stream instead if the command is too far ahead of its credit.
    pub(super) fn push(&mut self, item: Bytes) {
        if self.credit <= 0 && self.items.size() >= MAX_EXCESS {
            self.cut(format!(
                "the command is {MAX_EXCESS} bytes ahead of the caller: it must write only as many items as the lines \
                 with \"more\" allow"
            ));
            return;
        }

        self.credit -= 1;
        self.item_size = item.len().max(self.item_size / 2);
        self.items.push(item);
    }

    /// If the credit runs low, returns a future after which to call [`renew`](Self::renew) or
    /// [`skip_renewal`](Self::skip_renewal). Returns no second one until then.
    pub(super) fn await_renewal(&mut self) -> Option<impl Future<Output = ()> + Send + use<>> {
        if self.awaits_renewal || self.credit > self.window() / 2 {
            return None;
        }

        self.awaits_renewal = true;
        Some(self.items.drained())
    }

    /// Fills the credit up, and returns how many further items the command may write, if any.
    pub(super) fn renew(&mut self) -> Option<i64> {
        self.awaits_renewal = false;

        let more = self.window() - self.credit;
        if more <= 0 || !self.items.is_open() {
            return None;
        }
        self.credit += more;
        Some(more)
    }

    /// Leaves the credit as it is until the next item.
    pub(super) fn skip_renewal(&mut self) {
        self.awaits_renewal = false;
    }

    /// Ends the stream with an error, after the items that it has so far. Only the first reason counts.
    pub(super) fn cut(&mut self, reason: String) {
        self.items.fail(reason.clone());
        self.fault.get_or_insert(reason);
    }

    /// Why the stream is [cut](Self::cut).
    pub(super) fn fault(&self) -> Option<&str> {
        self.fault.as_deref()
    }

    fn window(&self) -> i64 {
        (WINDOW_SIZE / self.item_size.max(1)).clamp(1, MAX_WINDOW) as i64
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;
    use crate::item_buffer::item_buffer;

    /// Returns the credit that a command has after it has written many items of this size, which were all read.
    async fn credit_with_items_of(size: usize) -> i64 {
        let (writer, mut reader) = item_buffer();
        let mut stream = OpenStream::new(writer);
        let mut credit = FIRST_CREDIT;
        let mut most = credit;

        for _ in 0..200 {
            assert!(credit > 0, "the command would wait for ever");
            credit -= 1;
            stream.push(vec![0; size].into());
            reader.next().await.unwrap();

            if let Some(drained) = stream.await_renewal() {
                drained.await;
                credit += stream.renew().unwrap();
            }
            most = most.max(credit);
        }
        most
    }

    #[tokio::test]
    async fn large_items_get_less_credit() {
        assert_eq!(credit_with_items_of(0).await, 64);
        assert_eq!(credit_with_items_of(64 << 10).await, 4);
        assert_eq!(credit_with_items_of(1 << 20).await, 1);
    }

    #[tokio::test]
    async fn an_unread_stream_gets_no_credit_and_is_cut_if_the_command_goes_on() {
        let (writer, _reader) = item_buffer();
        let mut stream = OpenStream::new(writer);
        stream.push(Bytes::new());
        assert!(stream.await_renewal().unwrap().now_or_never().is_none());

        for _ in 0..MAX_EXCESS / 32 {
            stream.push(Bytes::new());
        }
        assert!(stream.fault().unwrap().contains("\"more\""));
        assert_eq!(stream.items.size(), MAX_EXCESS);
    }
}
