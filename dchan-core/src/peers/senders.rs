//! Requests about senders that have no lane to a receiver, for `close_when_done` (protocol rule 19).
//!
//! They go to every node of a cluster. Calls of a node service would leave lanes behind, and so keep all of these
//! connections from becoming idle.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use tokio::{
    sync::{Semaphore, oneshot},
    time::{Instant, sleep},
};

use super::{Peer, SenderRequest};
use crate::{Addr, Ask, RequestError, id::ConnectionNumber};

/// How many requests to one peer are open at a time. They must leave room for those of the membership.
const MAX_OPEN_REQUESTS: usize = 8;

/// Limits the open requests to one peer.
#[derive(Debug)]
pub(super) struct SenderRequests {
    turns: Semaphore,
}

impl Default for SenderRequests {
    fn default() -> Self {
        Self { turns: Semaphore::new(MAX_OPEN_REQUESTS) }
    }
}

impl Peer {
    /// Repeats a request until the peer has answered, so the caller needs a timeout.
    pub(crate) async fn ask_about_senders(
        self: &Arc<Self>,
        at: &Addr,
        request: &SenderRequest,
    ) -> bool {
        let _wanted = self.want_connection();
        self.dial_if_wanted();
        let _turn = self.sender_requests.turns.acquire().await;

        let times = self.shared.config.times;
        let mut up = self.watch_up();
        loop {
            // This cannot fail, because the peer owns the sending half.
            let _connected = up.wait_for(|up| *up != ConnectionNumber::NONE).await.map(drop);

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
    }

    /// Answers a request of the peer.
    pub(super) fn on_sender_request(&self, request: &SenderRequest, reply: oneshot::Sender<Bytes>) {
        if let Some(host) = self.shared.sender_host.get().and_then(Weak::upgrade) {
            let answer = u8::from(host.answer(self.id, request));
            let _gone = reply.send(Bytes::copy_from_slice(&[answer]));
        }
    }
}
