//! Holds the items that a command has written for one stream, until its handler sends them.
//!
//! A write never waits, because a resident command writes for all its streams to one pipe. The writer keeps the buffer
//! small: it reads on, or grants credit, only once the buffer is [drained](ItemWriter::drained).

use std::collections::VecDeque;

use bytes::Bytes;
use tokio::sync::watch;

/// The bytes that an item takes beside its content, so that empty items fill the buffer too.
const ITEM_OVERHEAD: usize = 64;

/// Returns the ends of an empty buffer.
pub(crate) fn item_buffer() -> (ItemWriter, ItemReader) {
    let state = watch::Sender::new(State::default());
    (ItemWriter(state.clone()), ItemReader(state))
}

/// The command's end of the buffer. Dropping it ends the items.
#[derive(Debug)]
pub(crate) struct ItemWriter(watch::Sender<State>);

/// The handler's end of the buffer. Once it is dropped, all items are discarded.
#[derive(Debug)]
pub(crate) struct ItemReader(watch::Sender<State>);

#[derive(Debug, Default)]
struct State {
    items: VecDeque<Bytes>,
    /// The memory that the items take, in bytes.
    size: usize,
    /// What the reader gets after the items. Once it is set, no item is added.
    end: Option<Result<(), String>>,
}

impl ItemWriter {
    /// Adds an item, unless the buffer has ended.
    pub(crate) fn push(&self, item: Bytes) {
        self.0.send_if_modified(|state| {
            if state.end.is_some() {
                return false;
            }

            state.size += item.len() + ITEM_OVERHEAD;
            state.items.push_back(item);
            true
        });
    }

    /// The memory that the waiting items take, in bytes.
    pub(crate) fn size(&self) -> usize {
        self.0.borrow().size
    }

    /// Whether the reader would get a further item.
    pub(crate) fn is_open(&self) -> bool {
        self.0.borrow().end.is_none()
    }

    /// Waits until the reader has taken all items, or is gone. Cancel safe.
    pub(crate) fn drained(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut state = self.0.subscribe();
        async move {
            // This fails only if both ends are gone.
            let _gone = state.wait_for(|state| state.items.is_empty()).await;
        }
    }

    /// Waits until the buffer is not [open](Self::is_open) any more. Cancel safe.
    pub(crate) fn closed(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut state = self.0.subscribe();
        async move {
            // This fails only if both ends are gone.
            let _gone = state.wait_for(|state| state.end.is_some()).await;
        }
    }

    /// Ends the items with an error, unless they have ended already.
    pub(crate) fn fail(&self, reason: String) {
        self.end(Err(reason));
    }

    fn end(&self, end: Result<(), String>) {
        self.0.send_modify(|state| {
            state.end.get_or_insert(end);
        });
    }
}

impl Drop for ItemWriter {
    fn drop(&mut self) {
        self.end(Ok(()));
    }
}

impl ItemReader {
    /// Waits for the next item. After the last one, returns the writer's failure, or else `None`. That does not yet
    /// tell whether the command has succeeded. Cancel safe.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, String> {
        let has_news = |state: &State| !state.items.is_empty() || state.end.is_some();
        // This cannot fail, because `self` is a sender.
        drop(self.0.subscribe().wait_for(has_news).await);

        let mut next = Ok(None);
        self.0.send_if_modified(|state| {
            if let Some(item) = state.items.pop_front() {
                state.size -= item.len() + ITEM_OVERHEAD;
                next = Ok(Some(item));
            } else if let Some(Err(reason)) = &state.end {
                next = Err(reason.clone());
            }

            // The writer waits for nothing else.
            state.items.is_empty()
        });
        next
    }
}

impl Drop for ItemReader {
    fn drop(&mut self) {
        self.0.send_replace(State { end: Some(Ok(())), ..State::default() });
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_failure_follows_the_items_before_it_and_hides_those_after_it() {
        let (writer, mut reader) = item_buffer();
        writer.push("one".into());
        writer.fail("cut".into());
        writer.push("two".into());
        drop(writer);

        assert_eq!(reader.next().await, Ok(Some("one".into())));
        assert_eq!(reader.next().await, Err("cut".into()));
    }

    #[tokio::test]
    async fn a_writer_waits_until_the_items_are_taken_or_the_reader_is_gone() {
        let (writer, mut reader) = item_buffer();
        writer.push(Bytes::new());
        assert_ne!(writer.size(), 0);
        assert!(writer.drained().now_or_never().is_none());
        reader.next().await.unwrap();
        assert!(writer.drained().now_or_never().is_some());

        writer.push("unread".into());
        drop(reader);
        writer.push("late".into());
        assert!(writer.drained().now_or_never().is_some());
        assert_eq!((writer.is_open(), writer.size()), (false, 0));
    }
}
