//! Determines the outcome of a request after a server has accepted it.

use std::future::poll_fn;

use serde::{Serialize, de::DeserializeOwned};

use super::{CallError, attempt::OpenRequest, client::Service, envelope::Status, waiting::End};
use crate::{
    lane::{Outcome, ReceiptCell, Target},
    timers::in_runtime,
};

impl<Req, Resp> Service<Req, Resp>
where
    Req: Serialize + Send + 'static,
    Resp: DeserializeOwned + Send + 'static,
{
    /// Waits for the answer to a request that a server has accepted.
    pub(super) async fn answer_to(&self, call: &mut OpenRequest<'_>) -> Result<Resp, CallError> {
        let end = tokio::select! {
            biased;
            end = &mut call.waiting.end => end,
            error = self.lost(&call.receipt) => {
                call.open = None;
                return Err(error);
            }
        };
        let within = call.attempt.within;
        let answer = match end {
            Ok(End::Answer(answer)) => answer,
            Ok(End::WrongType) => {
                call.open = None;
                return Err(CallError::WrongAnswer { is_encoded: true });
            }
            Ok(End::Late) if call.cancel() => return Err(CallError::TimedOut { within }),
            Ok(End::Late) => return Err(CallError::Busy { name: self.name.clone(), within }),
            Err(_) => return Err(CallError::NodeStopped { may_have_run: call.cancel() }),
        };
        call.open = None;
        match answer.read(self.sender.namespace(), self.sender.host()) {
            (Status::Answered, Some(answer)) => Ok(answer),
            (Status::Answered, None) => Err(CallError::WrongAnswer { is_encoded: true }),
            (Status::Panicked, _) => Err(CallError::Panicked),
            // The status is `Unencodable`, because notifications never reach this point.
            _ => Err(CallError::WrongAnswer { is_encoded: false }),
        }
    }

    /// Waits until the request has failed or its server counts as lost, and returns the reason.
    async fn lost(&self, receipt: &ReceiptCell) -> CallError {
        match poll_fn(|cx| receipt.poll(cx.waker())).await {
            Outcome::NoReceiver if !self.sender.is_closed() => self.no_server(),
            Outcome::NoReceiver => CallError::NodeStopped { may_have_run: false },
            _ if self.sender.is_closed() => CallError::NodeStopped { may_have_run: true },
            Outcome::Unknown => CallError::ServerLost,
            Outcome::Undecodable => CallError::WrongRequest,
            Outcome::Failed => CallError::ServerStopped,
            Outcome::Taken => {
                // The answer is in flight, and will arrive unless the server's process dies first.
                if let Some(target) = receipt.target() {
                    in_runtime(self.runtime(), Box::pin(self.has_ended(target))).await;
                }
                CallError::ServerLost
            }
        }
    }

    /// Waits until the process of a server has exited or its host refuses connections. In the latter case the process
    /// may still be running, so only idempotent calls can be retried (protocol rule 3).
    async fn has_ended(&self, Target { node, receiver }: Target) {
        self.calls.peers.presumed_gone(node, receiver.boot).await;
    }
}
