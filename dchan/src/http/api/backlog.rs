//! The messages that wait for listeners with a subject, within one limit for the whole process.
//!
//! Listeners share each message, but slow ones with different subjects each keep their own. Together they could use up
//! the memory for JSON, and no message could be converted for the others. So when too much is waiting, the oldest
//! messages give way to a gap. A quick listener has none of those.

use std::{
    collections::BTreeMap,
    future::poll_fn,
    mem,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    task::{Context, Poll},
};

use bytes::Bytes;
use dchan_core::{
    RecvError, TryRecvError,
    subjects::{Message, Subscription},
};
use dchan_report::internal::{JsonLine, Text, WithTextForms};
use futures::StreamExt;
use parking_lot::Mutex;
use serde::{Deserialize, Deserializer};

/// How many bytes may wait for all listeners together.
const MAX_WAITING: u64 = 64 << 20;
/// The messages within this many of the latest bytes are never dropped. It is well below the limit, because making room
/// visits every listener.
const RECENT: u64 = MAX_WAITING / 2;
/// About how many bytes a message takes besides its JSON.
const OVERHEAD: u64 = 256;

/// The size of all [`SharedJson`]s that this process has had.
static CONVERTED: AtomicU64 = AtomicU64::new(0);
/// The size of those that it has now.
static WAITING: AtomicU64 = AtomicU64::new(0);

static NEXT_ID: AtomicU64 = AtomicU64::new(0);
/// The state of each [`Backlog`], by its id.
static BACKLOGS: Mutex<BTreeMap<u64, Arc<Mutex<State>>>> = Mutex::new(BTreeMap::new());

/// The subscription of one listener, whose oldest messages may be dropped to make room.
pub(super) struct Backlog {
    id: u64,
    state: Arc<Mutex<State>>,
}

struct State {
    /// Messages were dropped, and the listener has not been told yet.
    has_gap: bool,
    /// The oldest message, if it was taken out of the subscription to learn its age.
    first: Option<Message<SharedJson>>,
    subscription: Subscription<SharedJson>,
}

/// Any value as one line of JSON, which all listeners share.
#[derive(Debug)]
pub(super) struct SharedJson {
    json: Text,
    /// What [`CONVERTED`] was before this value.
    position: u64,
}

impl Backlog {
    pub(super) fn new(subscription: Subscription<SharedJson>) -> Self {
        let id = NEXT_ID.fetch_add(1, Relaxed);
        let state = Arc::new(Mutex::new(State { has_gap: false, first: None, subscription }));
        BACKLOGS.lock().insert(id, state.clone());
        Self { id, state }
    }

    /// Waits for the next message, as [`Subscription::recv`] does. This is cancel safe.
    pub(super) async fn recv(&mut self) -> Result<Message<SharedJson>, RecvError> {
        poll_fn(|cx| self.state.lock().poll_recv(cx)).await
    }
}

impl Drop for Backlog {
    fn drop(&mut self) {
        BACKLOGS.lock().remove(&self.id);
    }
}

impl State {
    fn poll_recv(&mut self, cx: &mut Context<'_>) -> Poll<Result<Message<SharedJson>, RecvError>> {
        if mem::take(&mut self.has_gap) {
            return Poll::Ready(Err(RecvError::Gap));
        }
        if let Some(message) = self.first.take() {
            return Poll::Ready(Ok(message));
        }

        let next = self.subscription.poll_next_unpin(cx);
        next.map(|received| received.unwrap_or(Err(RecvError::NodeStopped)))
    }

    /// Replaces the messages before a position with a gap. The listener needs no waking, as their arrival has done that.
    fn drop_before(&mut self, position: u64) {
        loop {
            let oldest = match self.first.take() {
                Some(message) => Ok(message),
                None => self.subscription.try_recv(),
            };

            match oldest {
                Ok(message) if message.position >= position => {
                    self.first = Some(message);
                    return;
                }
                Ok(_) | Err(TryRecvError::Recv(RecvError::Gap | RecvError::Undecodable { .. })) => {
                    self.has_gap = true;
                }
                Err(_empty_or_stopped) => return,
            }
        }
    }
}

impl SharedJson {
    /// Counts a value as waiting, and first makes room if too much is.
    fn new(json: Text) -> Self {
        if WAITING.load(Relaxed) > MAX_WAITING {
            let first_recent = CONVERTED.load(Relaxed).saturating_sub(RECENT);
            for state in BACKLOGS.lock().values() {
                state.lock().drop_before(first_recent);
            }
        }

        let size = size_in_memory(&json);
        WAITING.fetch_add(size, Relaxed);
        Self { json, position: CONVERTED.fetch_add(size, Relaxed) }
    }

    /// Returns the JSON without copying it.
    pub(super) fn to_bytes(&self) -> Bytes {
        Bytes::from_owner(self.json.clone())
    }
}

impl<'de> Deserialize<'de> for SharedJson {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let WithTextForms(JsonLine(json)) = WithTextForms::deserialize(from)?;
        Ok(Self::new(json))
    }
}

impl Drop for SharedJson {
    fn drop(&mut self) {
        WAITING.fetch_sub(size_in_memory(&self.json), Relaxed);
    }
}

fn size_in_memory(json: &Text) -> u64 {
    json.len() as u64 + OVERHEAD
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Cluster;

    const SIZE: usize = 1_000_000;

    #[tokio::test(start_paused = true)]
    async fn slow_listeners_lose_their_oldest_messages_and_a_quick_one_loses_none() {
        let cluster = Cluster::start(1).await;
        let node = cluster.node(0);
        let listening = node.subjects::<SharedJson>("chat").await.unwrap();
        let publishing = node.subjects::<String>("chat").publish_only().await.unwrap();
        let listen = |pattern: &str| Backlog::new(listening.subscribe(pattern).unwrap());

        // Each buffer has room for its four messages, so only the common limit can drop any.
        let mut quick = listen("room.*");
        let mut slow = Vec::new();
        for room in 0..20 {
            let subject = format!("room.{room}");
            slow.push(listen(&subject));
            for _ in 0..4 {
                publishing.publish(&subject, "x".repeat(SIZE)).await.unwrap();
                assert_eq!(quick.recv().await.unwrap().subject(), subject);
                assert!(WAITING.load(Relaxed) < MAX_WAITING + 2 * SIZE as u64);
            }
        }

        // Each gets its latest messages, after one gap if those are not all.
        let mut gaps = 0;
        for (room, backlog) in slow.iter_mut().enumerate() {
            publishing.publish(&format!("room.{room}"), "end".into()).await.unwrap();
            let mut next = backlog.recv().await;
            let has_gap = matches!(next, Err(RecvError::Gap));
            if has_gap {
                gaps += 1;
                assert_eq!(gaps, room + 1, "a listener with older messages has no gap");
                next = backlog.recv().await;
            }

            let mut messages = 0;
            while next.unwrap().to_bytes() != r#""end""# {
                messages += 1;
                next = backlog.recv().await;
            }
            assert_eq!(messages < 4, has_gap, "room {room} has {messages} messages");
        }
        assert!((1..=10).contains(&gaps), "{gaps}");

        drop((quick, slow));
        assert_eq!((WAITING.load(Relaxed), BACKLOGS.lock().len()), (0, 0));
    }
}
