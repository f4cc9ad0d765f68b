//! Requests about senders that have no lane to a receiver, for `close_when_done` (rule `lane-close-when-done`).
//!
//! They go to every node of a cluster. Calls of a node service would leave lanes behind, and so keep all of these
//! connections from becoming idle.

use std::sync::Arc;

use tokio::{
    sync::{Semaphore, oneshot},
    time::{Instant, sleep},
};

use super::{Peer, SenderRequest};
use crate::{Addr, Ask, RequestError};

/// How many requests to one peer are open at a time. They must leave room for those of the membership.
const MAX_OPEN_REQUESTS: usize = 8;

/// Lets the requests about senders to one peer take turns, and repeats each until it is answered.
#[derive(Debug)]
pub(super) struct SenderRequests {
    turns: Semaphore,
}

impl Default for SenderRequests {
    fn default() -> Self {
        Self { turns: Semaphore::new(MAX_OPEN_REQUESTS) }
    }
}

impl SenderRequests {
    /// Repeats a request until the peer has answered, so the caller needs a timeout.
    pub(super) async fn ask(&self, peer: &Arc<Peer>, at: &Addr, request: &SenderRequest) -> bool {
        let _wanted = peer.want_connection();
        peer.dial_if_wanted();
        let _turn = self.turns.acquire().await;

        let times = peer.shared.config.times;
        loop {
            peer.wait_until_up().await;

            let (reply, answer) = oneshot::channel();
            let deadline = Instant::now() + times.lane;
            peer.send_request(Ask {
                to: peer.id,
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
}
