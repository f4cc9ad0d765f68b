//! Determines the outcome of a request after a server has accepted it.

use std::future::poll_fn;

use serde::{Serialize, de::DeserializeOwned};

use super::{
    CallError, answer::Answer, attempt::OpenRequest, client::Service, envelope::Status,
    waiting::End,
};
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
        let answer = self.response_to(call).await?;
        call.on_ended();

        let status = answer.status();
        if !matches!(status, Status::Answered | Status::AnsweredErr) {
            return Err(CallError::of_status(status));
        }
        call.has_answered_err = status == Status::AnsweredErr;

        let value = answer.read(self.sender.namespace(), self.sender.host());
        value.ok_or(CallError::WrongAnswer { is_encoded: true })
    }

    /// Waits for the first response to a request that a server has accepted.
    pub(super) async fn response_to(
        &self,
        call: &mut OpenRequest<'_>,
    ) -> Result<Answer, CallError> {
        let end = tokio::select! {
            biased;
            end = &mut call.waiting.end => end,
            error = self.failure_of(&call.receipt) => {
                call.on_ended();
                return Err(error);
            }
        };

        match end {
            Ok(End::Answer(answer)) => Ok(answer),
            Ok(End::TimedOut) => {
                let within = call.settings.within;
                let may_have_run = call.cancel();
                if may_have_run {
                    return Err(CallError::TimedOut { within });
                }
                // The request never left its lane. `Busy` tells the caller that a retry is safe.
                Err(call.settings.busy(&self.servers))
            }
            // A stopping node clears its table of waiting calls.
            Err(_cleared) => {
                let may_have_run = call.cancel();
                Err(CallError::NodeStopped { may_have_run })
            }
        }
    }

    /// Waits until the request has failed or its server counts as lost, and returns the reason.
    pub(super) async fn failure_of(&self, receipt: &ReceiptCell) -> CallError {
        // A request is a job, so its receipt tells what has become of it.
        let outcome = poll_fn(|cx| receipt.poll(cx.waker())).await;
        let is_closed = self.sender.is_closed();

        match outcome {
            // Only `NoReceiver` is taken as proof that no handler has run.
            _ if is_closed => {
                CallError::NodeStopped { may_have_run: !matches!(outcome, Outcome::NoReceiver) }
            }
            Outcome::NoReceiver => self.no_server(),
            Outcome::Unknown => CallError::ServerLost,
            Outcome::Undecodable => CallError::WrongRequest,
            // A server reports a request as done even if its handler has panicked. The job fails if the server drops
            // it, as it does when its node stops.
            Outcome::Failed => CallError::ServerStopped,
            Outcome::Taken => {
                // The answer is in flight, and will arrive unless the server's process dies first.
                if let Some(target) = receipt.target() {
                    in_runtime(self.runtime(), Box::pin(self.wait_until_gone(target))).await;
                }
                CallError::ServerLost
            }
        }
    }

    /// Waits until the process of a server has exited or its host refuses connections. In the latter case the process
    /// may still be running, so only idempotent calls can be retried (rule `link-presumed-gone`).
    async fn wait_until_gone(&self, Target { node, receiver }: Target) {
        self.calls.peers.wait_until_presumed_gone(node, receiver.boot).await;
    }
}
