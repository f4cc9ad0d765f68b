//! Sends and broadcasts messages, and streams those of a channel as server-sent events.
//!
//! A listener without a subject gets a receiver of its own that *may miss* broadcasts: senders never wait for it. It is
//! told wherever it may have missed some.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use dchan_core::{
    Headers, Namespace, Node, ReceiptError, Receiver, RecvError, SendError, internal::recv_reusing,
};
use futures::{FutureExt, stream};
use hyper::StatusCode;
use parking_lot::Mutex;
use serde_json::json;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, timeout, timeout_at},
};

use super::{
    JsonBody, Params, Problem,
    conversions::{Conversions, ListenerMessage},
    json,
    listener::{GAP, KEEP_ALIVE, KEEP_ALIVE_INTERVAL, answer_with},
};
use crate::http::answers::Answer;

/// The maximum number of listeners without a subject.
const MAX_LISTENERS: usize = 64;
/// The buffer of a listener, in bytes.
const CAPACITY: usize = 1 << 20;
/// How long a broadcast waits for connections to the receivers in the membership view.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Sends a message, and answers once a receiver has acknowledged it.
pub(super) async fn send(
    node: &Node,
    name: &Namespace,
    mut params: Params,
    message: JsonBody,
) -> Result<Answer, Problem> {
    let within = params.timeout()?;
    params.finish()?;

    let sender = node.sender(name.as_str()).await?;
    let deadline = Instant::now() + within;
    let sending = async {
        sender.wait_for_receivers(1).await.map_err(Problem::unavailable)?;
        // The client still has the message, and had better learn at once that no receiver can decode it.
        Ok::<_, Problem>(dchan_core::Sender::send_tracked_to_present(&sender, message).await?)
    };
    let unsent = format!("no receiver had room within {within:?}; the message is not sent");
    let mut receipt = timeout_at(deadline, sending)
        .await
        .map_err(|_| Problem::unavailable(unsent))??;

    // From here on the message may have had an effect, so no error may be `unavailable`, which tells the client that it
    // had none.
    match timeout_at(deadline, receipt.taken()).await {
        Ok(Ok(())) => Ok(json(StatusCode::OK, &json!({"receivers": 1}))),
        Ok(Err(error @ ReceiptError::Undecodable)) => Err(Problem::refused(error)),
        Ok(Err(error @ ReceiptError::Failed)) => Err(Problem::new(StatusCode::BAD_GATEWAY, error)),
        Ok(Err(error)) => Err(Problem::unconfirmed(error)),
        Err(_) => Err(Problem::unconfirmed(format!(
            "the message is sent, and was not acknowledged within {within:?}; it may still be"
        ))),
    }
}

/// Broadcasts a message, and answers once all receivers that may not miss it have taken it.
pub(super) async fn broadcast(
    node: &Node,
    name: &Namespace,
    headers: Headers,
    message: JsonBody,
    within: Duration,
) -> Result<Answer, Problem> {
    let sender = node.sender(name.as_str()).await?;
    let deadline = Instant::now() + within;

    // A receiver whose node is down must not hold up the others, so this wait is short and may time out. The answer
    // counts such a receiver as unreached.
    let listed = node.view().borrow().receivers_of(name).count();
    let _late = timeout(CONNECT_TIMEOUT.min(within / 2), sender.wait_for_receivers(listed)).await;

    let unsent =
        format!("a receiver was silent or had no room for {within:?}; the message is not sent");
    let sending =
        timeout_at(deadline, sender.broadcast_with(headers, ListenerMessage::Posted(message.0)));
    let receivers = sending.await.map_err(|_| Problem::unavailable(unsent))??;

    // The sender does not tell how many receivers have answered it. That number is the largest for which
    // `wait_for_receivers` is ready at once.
    let mut reached = listed;
    while reached > 0 && sender.wait_for_receivers(reached).now_or_never().is_none() {
        reached -= 1;
    }
    let unreached = listed - reached;

    match timeout_at(deadline, sender.flush()).await {
        Ok(Ok(())) => {
            Ok(json(StatusCode::OK, &json!({"receivers": receivers, "unreached": unreached})))
        }
        Ok(Err(error)) => Err(Problem::new(StatusCode::BAD_GATEWAY, error)),
        Err(_) => Err(Problem::unconfirmed(format!(
            "the message is sent, and not all receivers have taken it within {within:?}; they may still"
        ))),
    }
}

/// What the listeners without a subject share.
#[derive(Debug)]
pub(super) struct Listeners {
    /// Each listener holds one.
    permits: Arc<Semaphore>,
    /// They are freed when the last listener leaves.
    conversions: Mutex<Weak<Conversions>>,
}

/// The stream of a listener owns this, so all of it is released when the client leaves.
struct Listener {
    receiver: Receiver<ListenerMessage>,
    conversions: Arc<Conversions>,
    _permit: OwnedSemaphorePermit,
}

impl Listeners {
    pub(super) fn new() -> Self {
        Self { permits: Arc::new(Semaphore::new(MAX_LISTENERS)), conversions: Mutex::default() }
    }

    /// Opens a receiver that may miss broadcasts, for as long as the client stays.
    pub(super) async fn listen(
        &self,
        node: &Node,
        name: &Namespace,
        within: Duration,
    ) -> Result<Answer, Problem> {
        let Ok(permit) = self.permits.clone().try_acquire_owned() else {
            return Err(Problem::unavailable("this node has too many listeners"));
        };
        let opening =
            node.receiver(name.as_str()).may_miss().report_gaps().capacity_bytes(CAPACITY);
        let receiver = timeout(within, opening).await.map_err(|_| {
            Problem::unavailable(format!("the cluster had no quorum for {within:?}"))
        })??;

        let listener = Listener { receiver, conversions: self.conversions(), _permit: permit };
        let events = stream::unfold(listener, async |mut listener| {
            let event = listener.next_event().await?;
            Some((event, listener))
        });
        Ok(answer_with(events))
    }

    fn conversions(&self) -> Arc<Conversions> {
        let mut shared = self.conversions.lock();
        let conversions = shared.upgrade().unwrap_or_default();
        *shared = Arc::downgrade(&conversions);
        conversions
    }
}

impl Listener {
    /// Waits for what comes next: a message, a count of missed broadcasts, a gap, or a comment that keeps the stream alive.
    /// Returns `None` at the end of the stream.
    async fn next_event(&mut self) -> Option<Bytes> {
        let receiving = recv_reusing(&mut self.receiver, &*self.conversions);
        let delivery = match timeout(KEEP_ALIVE_INTERVAL, receiving).await {
            Ok(Ok(Some(delivery))) => delivery,
            // Nobody has counted what was broadcast while the cluster had lost this node, or by a sender that has died.
            Ok(Err(RecvError::Gap)) => match self.receiver.take_missed() {
                0 => return Some(GAP),
                missed => return Some(missed_event(missed)),
            },
            // A message that cannot be turned into JSON counts as missed.
            Ok(Err(RecvError::Undecodable { .. })) => return Some(missed_event(1)),
            Ok(Ok(None) | Err(_)) => return None,
            Err(_elapsed) => return Some(KEEP_ALIVE),
        };
        let Ok(event) = self.conversions.event_for(&delivery.value) else {
            return Some(missed_event(delivery.missed.saturating_add(1)));
        };

        if delivery.missed > 0 {
            return Some([missed_event(delivery.missed), event].concat().into());
        }
        Some(event)
    }
}

fn missed_event(count: u64) -> Bytes {
    format!("event: missed\ndata: {count}\n\n").into()
}

impl<T> From<SendError<T>> for Problem {
    fn from(error: SendError<T>) -> Self {
        match error {
            SendError::TooLarge { .. } => Self::new(StatusCode::PAYLOAD_TOO_LARGE, error),
            SendError::Encode { .. } => Self::refused(error),
            _ => Self::unavailable(error),
        }
    }
}
