//! Sends and broadcasts messages, and streams those of a channel as server-sent events.
//!
//! A listener without a subject gets a receiver of its own that *may miss* broadcasts: senders never wait for it. It is
//! told wherever it may have missed some.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use dchan_core::{Headers, Namespace, Node, ReceiptError, Receiver, RecvError, SendError};
use dchan_report::internal::{JsonLine, WithTextForms};
use futures::{FutureExt, stream};
use hyper::StatusCode;
use serde_json::json;
use tokio::{
    sync::Semaphore,
    time::{Instant, timeout, timeout_at},
};

use super::{
    JsonBody, Params, Problem, json,
    listener::{GAP, KEEP_ALIVE, KEEP_ALIVE_INTERVAL, answer_with, message_event},
};
use crate::http::answers::Answer;

/// The buffer of a listener, in bytes.
const CAPACITY: usize = 1 << 20;
/// How long a broadcast waits for connections to the receivers in the membership view.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

type Listener = Receiver<WithTextForms<JsonLine>>;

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
    let sending = timeout_at(deadline, sender.broadcast_with(headers, message));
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

/// Opens a receiver that may miss broadcasts, for as long as the client stays.
pub(super) async fn listen(
    node: &Node,
    name: &Namespace,
    within: Duration,
    listeners: &Arc<Semaphore>,
) -> Result<Answer, Problem> {
    let Ok(permit) = listeners.clone().try_acquire_owned() else {
        return Err(Problem::unavailable("this node has too many listeners"));
    };
    let opening = node.receiver(name.as_str()).may_miss().report_gaps().capacity_bytes(CAPACITY);
    let receiver = timeout(within, opening)
        .await
        .map_err(|_| Problem::unavailable(format!("the cluster had no quorum for {within:?}")))??;

    // The stream owns the receiver and the permit, so both are released when the client leaves.
    let events = stream::unfold((receiver, permit), async |(mut receiver, permit)| {
        let event = next_event(&mut receiver).await?;
        Some((event, (receiver, permit)))
    });
    Ok(answer_with(events))
}

/// Waits for what a listener gets next: a message, a count of missed broadcasts, a gap, or a comment that keeps the stream
/// alive. Returns `None` at the end of the stream.
async fn next_event(receiver: &mut Listener) -> Option<Bytes> {
    let delivery = match timeout(KEEP_ALIVE_INTERVAL, receiver.recv_delivery()).await {
        Ok(Ok(Some(delivery))) => delivery,
        // Nobody has counted what was broadcast while the cluster had lost this node, or by a sender that has died.
        Ok(Err(RecvError::Gap)) => match receiver.take_missed() {
            0 => return Some(GAP),
            missed => return Some(missed_event(missed).into()),
        },
        // A message that cannot be turned into JSON counts as missed.
        Ok(Err(RecvError::Undecodable { .. })) => return Some(missed_event(1).into()),
        Ok(Ok(None) | Err(_)) => return None,
        Err(_elapsed) => return Some(KEEP_ALIVE),
    };

    let notice = if delivery.missed > 0 {
        missed_event(delivery.missed)
    } else {
        String::new()
    };
    let WithTextForms(JsonLine(json)) = &delivery.value;
    Some(message_event(&notice, json))
}

fn missed_event(count: u64) -> String {
    format!("event: missed\ndata: {count}\n\n")
}

impl From<SendError<JsonBody>> for Problem {
    fn from(error: SendError<JsonBody>) -> Self {
        match error {
            SendError::TooLarge { .. } => Self::new(StatusCode::PAYLOAD_TOO_LARGE, error),
            SendError::Encode { .. } => Self::refused(error),
            _ => Self::unavailable(error),
        }
    }
}
