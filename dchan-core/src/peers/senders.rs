//! Requests about senders that have no lane to a receiver, for `close_when_done` (protocol rule 19).
//!
//! They go to every node of a cluster. Calls of a node service would leave lanes behind, and so keep all of these
//! connections from becoming idle.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::{
    sync::{Notify, Semaphore, oneshot},
    time::{Instant, sleep},
};

use super::Peer;
use crate::{Addr, Ask, Namespace, NodeId, ReceiverId, RequestError, Version, wire::Features};

/// How many requests to one peer are open at a time. They must leave room for those of the membership.
const MAX_OPEN_REQUESTS: usize = 8;

/// A request that is answered with yes or no, and is safe to repeat.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum SenderRequest {
    /// Asks whether there are senders for the receivers of the requesting node, whose view has this version.
    AnyOpen { channel: Namespace, version: Version },
    /// Says that a sender has finished when the cluster's view had this version. The answer is always yes.
    Finished { receiver: ReceiverId, version: Version },
}

impl SenderRequest {
    /// Distinguishes these requests from those of the membership.
    pub(crate) const PREFIX: &[u8] = b"\xff\xffdchan senders";

    /// Decodes a request. `None` for requests of the membership.
    pub(crate) fn decode(body: &[u8]) -> Option<Self> {
        postcard::from_bytes(body.strip_prefix(Self::PREFIX)?).ok()
    }

    pub(crate) fn encode(&self) -> Bytes {
        let body = postcard::to_extend(self, Self::PREFIX.to_vec());
        body.expect("names and numbers can be encoded").into()
    }
}

/// The node, which knows its senders and is in a higher layer.
pub(crate) trait SenderHost: Send + Sync {
    fn answer(&self, from: NodeId, request: &SenderRequest) -> bool;
}

/// What the requests to one peer wait for.
#[derive(Debug)]
pub(super) struct SenderRequests {
    turns: Semaphore,
    features_heard: Notify,
}

impl Default for SenderRequests {
    fn default() -> Self {
        Self { turns: Semaphore::new(MAX_OPEN_REQUESTS), features_heard: Notify::new() }
    }
}

impl SenderRequests {
    /// Called when the peer has announced its features in a new connection.
    pub(super) fn on_features(&self) {
        self.features_heard.notify_waiters();
    }
}

impl Peer {
    /// Repeats a request until the peer has answered, so the caller needs a timeout. An earlier release counts as
    /// answering no.
    pub(crate) async fn ask_about_senders(
        self: &Arc<Self>,
        at: &Addr,
        request: &SenderRequest,
    ) -> bool {
        let _wanted = self.want_connection();
        self.dial_if_wanted();
        let _turn = self.sender_requests.turns.acquire().await;

        let times = self.shared.config.times;
        while self.wait_for_features().await.has(Features::SENDERS) {
            let (reply, answer) = oneshot::channel();
            let deadline = Instant::now() + times.lane;
            self.send_request(Ask {
                to: self.id,
                at: at.clone(),
                body: request.encode(),
                deadline,
                reply,
            });

            match answer.await.unwrap_or(Err(RequestError::Broken)) {
                Ok(answer) => return answer[..] == [1],
                // The connection has ended, or the peer is busy.
                Err(_) => sleep(times.redial.0).await,
            }
        }
        false
    }

    /// Waits for a connection in which the peer has announced its features.
    async fn wait_for_features(&self) -> Features {
        loop {
            // Created before the check, so that no notification is missed.
            let heard = self.sender_requests.features_heard.notified();
            if let Some(features) = self.outbox().and_then(|outbox| outbox.heard_features()) {
                return features;
            }
            heard.await;
        }
    }

    /// Answers a request of the peer.
    pub(super) fn on_sender_request(&self, request: &SenderRequest, reply: oneshot::Sender<Bytes>) {
        if let Some(host) = self.shared.sender_host.get().and_then(Weak::upgrade) {
            let answer = u8::from(host.answer(self.id, request));
            let _gone = reply.send(Bytes::copy_from_slice(&[answer]));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Boot;

    #[test]
    fn requests_have_these_bytes_and_no_part_of_one_is_a_request() {
        let channel = Namespace::new("n").unwrap();
        let receiver = ReceiverId { boot: Boot(2), counter: 3 };
        let version = Version(7);
        for (request, bytes) in [
            (SenderRequest::AnyOpen { channel, version }, b"\xff\xffdchan senders\x00\x01n\x07"),
            (
                SenderRequest::Finished { receiver, version },
                b"\xff\xffdchan senders\x01\x02\x03\x07",
            ),
        ] {
            assert_eq!(request.encode(), bytes[..]);
            assert_eq!(SenderRequest::decode(bytes), Some(request));
            for len in 0..bytes.len() {
                assert_eq!(SenderRequest::decode(&bytes[..len]), None);
            }
        }
    }
}
