//! Sends and broadcasts messages, and streams those of a channel as server-sent events.

use std::{future::ready, sync::Arc, time::Duration};

use bytes::Bytes;
use dchan_core::{Namespace, Node, ReceiptError, Receiver, RecvError, SendError};
use dchan_report::internal::{JsonLine, WithTextForms};
use futures::{FutureExt, StreamExt, stream};
use hyper::StatusCode;
use serde_json::json;
use tokio::{
    sync::Semaphore,
    time::{Instant, timeout, timeout_at},
};

use super::{JsonBody, Params, Problem, json};
use crate::http::answers::{Answer, event_stream};

/// How long the receivers in the membership view may take until a broadcast can reach them.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The buffer of a listener, in bytes.
const LISTENER_CAPACITY: usize = 1 << 20;
/// How long a listener gets nothing before it gets a comment, by which proxies and this server see that it is alive.
const KEEP_ALIVE: Duration = Duration::from_secs(15);
/// How often a listener that gets nothing is told of the broadcasts that it has missed since its last message.
const MISSED_INTERVAL: Duration = Duration::from_secs(1);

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
    let (sender, deadline) = (node.sender(name.as_str()).await?, Instant::now() + within);
    let sending = async {
        sender.wait_for_receivers(1).await.map_err(Problem::unavailable)?;
        Ok::<_, Problem>(sender.send_tracked(message).await?)
    };
    let unsent = format!("no receiver had room within {within:?}; the message is not sent");
    let mut receipt = timeout_at(deadline, sending)
        .await
        .map_err(|_| Problem::unavailable(unsent))??;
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
    mut params: Params,
    message: JsonBody,
) -> Result<Answer, Problem> {
    let (within, headers) = (params.timeout()?, params.headers()?);
    params.finish()?;
    let (sender, deadline) = (node.sender(name.as_str()).await?, Instant::now() + within);
    let listed = node.view().borrow().receivers_of(name).count();
    // A receiver whose node is down must not hold up the others, so the answer counts it as unreached.
    let _late = timeout(CONNECT_TIMEOUT.min(within / 2), sender.wait_for_receivers(listed)).await;
    let unsent =
        format!("a receiver was silent or had no room for {within:?}; the message is not sent");
    let sending = timeout_at(deadline, sender.broadcast_with(headers, message));
    let receivers = sending.await.map_err(|_| Problem::unavailable(unsent))??;
    let is_unreached = |count: &usize| sender.wait_for_receivers(*count).now_or_never().is_none();
    let unreached = (1..=listed).rev().take_while(is_unreached).count();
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
    mut params: Params,
    listeners: &Arc<Semaphore>,
) -> Result<Answer, Problem> {
    let within = params.timeout()?;
    params.finish()?;
    let permit = listeners.clone().try_acquire_owned();
    let permit = permit.map_err(|_| Problem::unavailable("this node has too many listeners"))?;
    let opening = node.receiver(name.as_str()).may_miss().capacity_bytes(LISTENER_CAPACITY);
    let late = |_| Problem::unavailable(format!("the cluster had no quorum for {within:?}"));
    let receiver = timeout(within, opening).await.map_err(late)??;
    let events = stream::unfold((receiver, permit), async |(mut receiver, permit)| {
        Some((next_event(&mut receiver).await?, (receiver, permit)))
    });
    Ok(event_stream(stream::once(ready(Bytes::from_static(b": listening\n\n"))).chain(events)))
}

/// Returns `None` at the end of the stream.
async fn next_event(receiver: &mut Listener) -> Option<Bytes> {
    let missed = |count: u64| format!("event: missed\ndata: {count}\n\n");
    let began = Instant::now();
    loop {
        return Some(match timeout(MISSED_INTERVAL, receiver.recv_delivery()).await {
            Ok(Ok(Some(delivery))) => {
                let notice = if delivery.missed > 0 {
                    missed(delivery.missed)
                } else {
                    String::new()
                };
                let WithTextForms(JsonLine(json)) = &delivery.value;
                [notice.as_bytes(), b"data: ", json, b"\n\n"].concat().into()
            }
            Ok(Err(RecvError::Undecodable { .. })) => missed(1).into(),
            Ok(Ok(None) | Err(_)) => return None,
            Err(_) => match receiver.take_missed() {
                0 if began.elapsed() < KEEP_ALIVE => continue,
                0 => Bytes::from_static(b":\n\n"),
                count => missed(count).into(),
            },
        });
    }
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
