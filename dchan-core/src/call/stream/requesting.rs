//! Makes the requests of a stream, and follows each one to its end (rules `stream-end` and `stream-times`).

use std::{
    future::{pending, poll_fn},
    sync::Arc,
    time::Duration,
};

use serde::{Serialize, de::DeserializeOwned};
use tokio::time::{Instant, sleep};

use super::{
    client::StreamOptions,
    inlet::{End, Inlet},
};
use crate::{
    CallContext, CallError, Namespace,
    base::Erased,
    call::{
        answer::Answer,
        attempt::{CallSettings, OpenRequest, new_receipt},
        client::Service,
        envelope::Status,
        pending::Options,
        retries::{Retries, Tried},
    },
    channel::HostNode,
    lane::ReceiptCell,
    peers::Peers,
    text::shortened,
};

/// The most characters of a handler's error that reach its caller.
pub(super) const MAX_REASON_CHARS: usize = 4096;

impl<Req, T> Service<Req, T>
where
    Req: Serialize + Send + 'static,
    T: DeserializeOwned + Send + 'static,
{
    /// Requests a stream, whose items arrive in `inlet`. Returns `Ok` once all of them have.
    pub(super) async fn request_stream(
        self: Arc<Self>,
        mut request: Req,
        options: StreamOptions<Req>,
        inlet: Arc<Inlet>,
    ) -> Result<(), CallError> {
        let StreamOptions { call, item_within, buffer } = options;
        let max_retries = call.retries();
        let Options { within, trace, copy, .. } = call;

        let mut settings = CallSettings::new(within, false, trace);
        settings.credit = Some(buffer);
        let inherited_deadline = CallContext::current().and_then(|call| call.deadline);
        let span = settings.begin_span(self.sender.name());

        let mut retries =
            Retries::new(&self.budget, self.sender.router(), max_retries, copy.is_some());
        let result = loop {
            // Sending consumes the request, so the copy for a retry is made first.
            let next = copy.map(|copy| copy(&request));
            let asked =
                self.ask_for_stream(request, &settings, &mut retries.tried, item_within, &inlet);
            let Err(error) = asked.await else {
                break Ok(());
            };

            // Another handler would send the items again.
            let Some(next) = next.filter(|_| inlet.count() == 0) else {
                break Err(retries.give_up(error));
            };
            if let Err(error) = retries.on_error(error) {
                break Err(error);
            }
            request = next;

            // The time limits the wait for a handler, and that wait was over.
            if inlet.has_response() {
                let deadline = Instant::now() + settings.within;
                settings.deadline = deadline.min(inherited_deadline.unwrap_or(deadline));
            }
        };

        span.end(result.as_ref().err().map(CallError::kind));
        result
    }

    /// Sends a request to one server, if possible one that was not `tried`, and waits for the end of its stream.
    async fn ask_for_stream(
        &self,
        request: Req,
        settings: &CallSettings,
        tried: &mut Tried,
        item_within: Option<Duration>,
        inlet: &Arc<Inlet>,
    ) -> Result<(), CallError> {
        let router = self.sender.shared_router();
        let mut call = OpenRequest::new(&self.calls, router, settings, new_receipt());
        let _open = inlet.open(call.waiting.id);

        let sent = self.send(request, &call, tried.destination(router)).await?;
        call.on_sent(sent);

        let mut result = self.wait_for_handler(&mut call, item_within).await;
        if result.is_ok() {
            inlet.on_began(call.receipt.target());
            result = self.wait_for_end(&mut call, inlet).await;
        } else if matches!(result, Err(CallError::TimedOut { .. } | CallError::ItemTimedOut { .. }))
        {
            // The error says that no handler has begun in time, so no item may precede it.
            inlet.discard();
        }
        call.update_breaker(result.as_ref().err());

        if result.is_err()
            && let Some(server) = call.receipt.target()
        {
            tried.add(server);
        }
        result
    }

    /// Waits until the handler of a request has begun.
    async fn wait_for_handler(
        &self,
        call: &mut OpenRequest<'_>,
        item_within: Option<Duration>,
    ) -> Result<(), CallError> {
        let receipt = call.receipt.clone();
        let response = tokio::select! {
            biased;
            response = self.response_to(call) => response?,
            error = silence_of_server(&self.calls.peers, &receipt, item_within) => return Err(error),
        };

        match response.status() {
            Status::Began { .. } => Ok(()),
            Status::WrongKind => {
                call.on_ended();
                Err(CallError::WrongKind { is_stream: false })
            }
            _ => Err(CallError::StreamBroken),
        }
    }

    /// Waits for the end of a stream whose handler has begun. Without the server's last response, the request stays
    /// open, so that dropping it cancels a handler that may still run.
    async fn wait_for_end(
        &self,
        call: &mut OpenRequest<'_>,
        inlet: &Inlet,
    ) -> Result<(), CallError> {
        let end = tokio::select! {
            biased;
            end = poll_fn(|cx| inlet.poll_end(cx)) => end,
            error = self.failure_of(&call.receipt) => End::Failed(error),
        };

        match end {
            End::Response(response) => {
                call.on_ended();
                result_of_stream(
                    response,
                    inlet.count(),
                    self.sender.namespace(),
                    self.sender.host(),
                )
            }
            End::Failed(error) => Err(error),
        }
    }
}

/// Interprets the last response of a stream, of which `arrived` items have come before. `service` and `host`
/// are as for [`Answer::read`].
fn result_of_stream(
    response: Answer,
    arrived: u64,
    service: &Namespace,
    host: &Arc<dyn HostNode>,
) -> Result<(), CallError> {
    match response.status() {
        Status::Ended { count } if count == arrived => Ok(()),
        Status::Ended { .. } => Err(CallError::StreamBroken),
        Status::Failed => {
            let reason: Option<String> = response.read(service, host);
            let reason = shortened(&reason.ok_or(CallError::StreamBroken)?, MAX_REASON_CHARS);
            Err(CallError::HandlerFailed { reason })
        }
        Status::Unread { within } => Err(CallError::Unread { within }),
        Status::Interrupted => Err(CallError::ServerLost),
        status => Err(CallError::of_status(status)),
    }
}

/// Waits until `item_within` has passed, and the server of a request is silent. A frozen process begins no handler. The time
/// alone would show nothing, because a request may wait for a slot at a healthy server.
fn silence_of_server<'a>(
    peers: &'a Peers,
    receipt: &'a ReceiptCell,
    item_within: Option<Duration>,
) -> Erased<'a, CallError> {
    Erased::new(async move {
        let Some(within) = item_within else {
            return pending().await;
        };

        sleep(within).await;
        while receipt.target().is_none_or(|server| peers.silence_of(server.node).is_zero()) {
            sleep(peers.shared.config.times.heartbeat).await;
        }
        CallError::ItemTimedOut { within }
    })
}
