//! The client side of a call: sends a request to a server, and retries or hedges it if the caller has allowed that
//! (rule `call-retry`).
//!
//! A *retry* follows a request that has failed. A *hedge* goes to a second server while the first one is still working.
//! Each request of `call` passes through `Service::ask`, which writes the server that has accepted it into its argument
//! `accepted_by`. A caller that does not need to know passes `&Mutex::default()`.

use std::{fmt, future::ready, marker::PhantomData, pin::pin, sync::Arc, time::Duration};

use futures::{
    future::{Either, select},
    pending,
};
use parking_lot::Mutex;
use serde::{Serialize, de::DeserializeOwned};
use tokio::{
    runtime::Handle,
    task::coop::unconstrained,
    time::{sleep, timeout_at},
};

use super::{
    Answers, CallError, Calls, PendingCall, Request,
    attempt::{CallSettings, OpenRequest, new_receipt},
    error::{error_of, with_tags},
    given_up::Reporter,
    pending::Options,
    retries::{Retries, RetryBudget, Tried},
    scatter_gather::Reply,
};
use crate::{
    channel::Sender,
    lane::{Destination, ReceiptCell, Target},
    router::{OpenCall, Outgoing, Unassigned},
    timers::in_runtime,
};

/// The shortest delay of a hedged request. The delay repeats until a server has accepted the first request, so a delay
/// of zero would be a busy loop.
const MIN_HEDGE_DELAY: Duration = Duration::from_millis(1);

/// A request/reply (RPC) client for the servers of one service.
///
/// Each request goes to one server that has a free slot for it. `Resp` is the return type of the handler, which can
/// itself be a `Result`. Cloning a client is cheap.
///
/// ```
/// # use dchan_core::{CallError, Client};
/// # async fn example(lengths: Client<String, usize>) -> Result<(), CallError> {
/// assert_eq!(lengths.call("seven".into()).await?, 5);
/// # Ok(()) }
/// ```
pub struct Client<Req, Resp> {
    pub(super) service: Arc<Service<Req, Resp>>,
}

/// The state shared by all clones of a client.
pub(super) struct Service<Req, Resp> {
    pub(super) name: String,
    /// What errors call the servers: the name of the service, with the tags that the client requires.
    pub(super) servers: String,
    pub(super) sender: Sender<Request<Req>>,
    pub(super) calls: Arc<Calls>,
    pub(super) budget: RetryBudget,
    answer: PhantomData<fn() -> Resp>,
}

impl<Req, Resp> Client<Req, Resp> {
    /// Returns whether this node or a peer has given up a lane to a server.
    pub(crate) fn has_given_up(&self) -> bool {
        self.service.sender.router().has_given_up()
    }
}

impl<Req, Resp> Clone for Client<Req, Resp> {
    fn clone(&self) -> Self {
        Self { service: self.service.clone() }
    }
}

impl<Req, Resp> fmt::Debug for Client<Req, Resp> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client")
            .field("name", &self.service.name)
            .finish_non_exhaustive()
    }
}

impl<Req, Resp> Client<Req, Resp> {
    pub(crate) fn new(name: &str, sender: Sender<Request<Req>>, calls: Arc<Calls>) -> Self {
        calls.listen();

        let service = Service {
            name: name.into(),
            servers: with_tags(name, &sender.router().choice),
            sender,
            calls,
            budget: RetryBudget::new(),
            answer: PhantomData,
        };
        Self { service: Arc::new(service) }
    }

    /// Returns the name of the service.
    pub fn name(&self) -> &str {
        &self.service.name
    }

    /// Creates a call to one server. The request is sent when the returned [`PendingCall`] is awaited.
    ///
    /// # Errors
    ///
    /// Awaiting the call returns a [`CallError`] if there is no answer.
    pub fn call(&self, request: Req) -> PendingCall<Req, Resp> {
        PendingCall::new(self.service.clone(), request)
    }

    /// Waits until at least `count` servers are in the membership view and have responded to this node.
    ///
    /// Busy servers count. Servers that this node cannot reach do not count, so this method can wait forever. Use it
    /// with a timeout.
    ///
    /// # Errors
    ///
    /// Returns [`CallError::NodeStopped`] if this node has stopped.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn wait_for_servers(&self, count: usize) -> Result<(), CallError> {
        let waited = self.service.sender.wait_for_receivers(count).await;
        waited.map_err(|_| CallError::NodeStopped { may_have_run: false })
    }
}

impl<Req, Resp> Client<Req, Resp>
where
    Req: Serialize + Clone + Send + 'static,
    Resp: DeserializeOwned + Send + 'static,
{
    /// Calls one server on every node that has one, concurrently (scatter-gather).
    ///
    /// The servers are chosen immediately, and the request is sent when the returned [`Answers`] is first polled.
    /// Answers are returned in the order in which they arrive. A server that is lost counts as an error immediately.
    ///
    /// All servers get the requests of a client's `call_all`s in the same order, even if several tasks make them.
    /// They neither overtake the client's earlier [`call`](Self::call)s, nor are overtaken by later ones.
    ///
    /// Each handler runs up to its first suspension, the first `.await` that has to wait, before the server begins the
    /// next request of the calling process. Replicas that apply a request before that point stay equal.
    ///
    /// ```
    /// # use dchan_core::{Client, QuorumError};
    /// # async fn example(votes: Client<u64, bool>) -> Result<(), QuorumError<bool>> {
    /// let votes = votes.call_all(7).out_of(3).majority().await?;
    /// # Ok(()) }
    /// ```
    pub fn call_all(&self, request: Req) -> Answers<Resp> {
        let router = self.service.sender.shared_router().clone();
        let calls = &self.service.calls;
        let reporter = Reporter {
            given_up: calls.given_up.clone(),
            channel: router.namespace.clone(),
            view: calls.peers.shared.view.borrow().clone(),
        };
        let service = self.service.clone();

        Answers::new(router, reporter, service.servers.clone(), move |target, settings, receipt| {
            let service = service.clone();
            let request = request.clone();
            Box::pin(async move {
                let asking = pin!(service.ask_only(request, settings, target, receipt));
                (target.node, in_runtime(service.runtime(), asking).await)
            })
        })
    }
}

impl<Req, Resp> Client<Req, Resp>
where
    Req: Serialize + Send + 'static,
    Resp: DeserializeOwned + Send + 'static,
{
    /// Makes a call without options. Unlike [`call`](Self::call), this compiles no retries or hedging for the types.
    pub(crate) async fn call_once(
        &self,
        request: Req,
        within: Duration,
    ) -> Result<Resp, CallError> {
        let mut settings = CallSettings::new(Some(within), false, None);
        let span = settings.begin_span(self.service.sender.name());
        let answer =
            self.service.ask(request, &settings, Destination::Any, &Mutex::default()).await;
        span.end(answer.as_ref().err().map(CallError::kind));
        answer
    }
}

impl<Req, Resp> Service<Req, Resp>
where
    Req: Serialize + Send + 'static,
    Resp: DeserializeOwned + Send + 'static,
{
    /// Sends a request to one server and returns its answer. If the options allow it, retries or hedges the request
    /// when that server is lost or slow.
    pub(super) async fn run(
        self: Arc<Self>,
        request: Req,
        options: Options<Req>,
    ) -> Result<Resp, CallError> {
        let retries = options.retries();
        let Options { within, to_completion, trace, copy, hedge_after, .. } = options;
        let mut settings = CallSettings::new(within, to_completion, trace);
        let span = settings.begin_span(self.sender.name());

        let answer = match copy {
            // The call is not idempotent, so it sends only one request.
            None => self.ask(request, &settings, Destination::Any, &Mutex::default()).await,
            Some(copy) => {
                // Boxed, because this future is several times larger than that of a single request.
                let asking =
                    Box::pin(self.ask_with_retries(request, copy, settings, retries, hedge_after));
                in_runtime(self.runtime(), asking).await
            }
        };

        span.end(answer.as_ref().err().map(CallError::kind));
        answer
    }

    /// Sends a request to a server, and retries on another server if the first is lost or stops, as long as `max_retries`
    /// and the retry budget allow. With `hedge_after`, a second server may also get the request if the first is slow.
    async fn ask_with_retries(
        &self,
        mut request: Req,
        copy: fn(&Req) -> Req,
        settings: CallSettings,
        max_retries: u32,
        hedge_after: Option<Duration>,
    ) -> Result<Resp, CallError> {
        let router = self.sender.router();
        let mut retries = Retries::new(&self.budget, router, max_retries, true);
        loop {
            // Sending consumes the request, so the copy for a retry is made first.
            let next = copy(&request);
            let accepted_by = [Mutex::default(), Mutex::default()];
            let answer = match hedge_after {
                Some(delay) => {
                    let requests = [request, copy(&next)];
                    self.ask_hedged(requests, &settings, delay, &retries.tried, &accepted_by).await
                }
                None => {
                    let destination = retries.tried.destination(router);
                    self.ask(request, &settings, destination, &accepted_by[0]).await
                }
            };
            let error = match answer {
                Ok(answer) => return Ok(answer),
                Err(error) => error,
            };

            retries.on_error(error)?;
            for server in accepted_by.into_iter().filter_map(Mutex::into_inner) {
                retries.tried.add(server);
            }
            request = next;
        }
    }

    /// Sends a hedged request. Checks at intervals of `delay` whether a server has accepted the first request without
    /// answering it, and then sends the second request to another server if the retry budget allows. Returns the first
    /// answer, or an error once all requests that were sent have failed.
    async fn ask_hedged(
        &self,
        [first_request, second_request]: [Req; 2],
        settings: &CallSettings,
        delay: Duration,
        tried: &Tried,
        [first_server, second_server]: &[Mutex<Option<Target>>; 2],
    ) -> Result<Resp, CallError> {
        let router = self.sender.router();
        let first = self.ask(first_request, settings, tried.destination(router), first_server);
        let second = async {
            // While the first request still waits for a server, the second would only queue behind it.
            let slow_server = loop {
                sleep(delay.max(MIN_HEDGE_DELAY)).await;
                let accepted_by = *first_server.lock();
                if let Some(server) = accepted_by {
                    break server;
                }
            };

            if !self.budget.try_spend() {
                // The first request alone decides the call.
                return std::future::pending().await;
            }
            let others = tried.destination_beside(slow_server, router);
            self.ask(second_request, settings, others, second_server).await
        };

        match select(Box::pin(first), Box::pin(second)).await {
            // The first request has failed, but the second one is at a server, which may still answer.
            Either::Left((Err(first_error), second)) if second_server.lock().is_some() => {
                second.await.map_err(|second_error| first_error.combine(Some(second_error)))
            }
            // The other request is dropped, which cancels it.
            Either::Left((answer, _)) | Either::Right((answer @ Ok(_), _)) => answer,
            Either::Right((Err(second_error), first)) => {
                first.await.map_err(|first_error| first_error.combine(Some(second_error)))
            }
        }
    }

    /// Sends a request to this specific server and returns its answer. Returns an error as soon as the server's process
    /// is considered gone, even if it is still in the membership view.
    ///
    /// The first poll fixes the place of the request, even if the task has exhausted its tokio budget. It may register
    /// no waker, so the caller must poll a second time without being woken.
    async fn ask_only(
        self: &Arc<Self>,
        request: Req,
        mut settings: CallSettings,
        server: Target,
        receipt: Arc<ReceiptCell>,
    ) -> Result<Reply<Resp>, CallError> {
        let span = settings.begin_span(self.sender.name());
        let router = self.sender.shared_router();
        let mut call = OpenRequest::new(&self.calls, router, &settings, receipt);

        let sent = self.send_only(request, &mut call, server).await;
        if let Err(error) = sent {
            span.end(Some(error.kind()));
            return Err(error);
        }

        let answer = tokio::select! {
            biased;
            answer = self.answer_to(&mut call) => {
                call.update_breaker(answer.as_ref().err());
                answer
            }
            () = self.calls.peers.wait_until_recipient_gone(server.node, server.receiver.boot) => {
                Err(CallError::ServerLost)
            }
        };

        span.end(answer.as_ref().err().map(CallError::kind));
        Ok(Reply { answer: answer?, is_err: call.has_answered_err })
    }

    /// Puts a request into the lane to `server`, behind all that wait for it.
    fn send_only(
        self: &Arc<Self>,
        request: Req,
        call: &mut OpenRequest<'_>,
        server: Target,
    ) -> impl Future<Output = Result<(), CallError>> {
        let queues = &self.calls.queues;
        let mut message = call.message(request, Destination::Only(server.receiver));

        let sent = queues.try_send(call, &mut message, server);
        if sent == Err(Unassigned::Full) {
            // Boxed, because few calls wait here.
            let waiting =
                queues.enqueue(call, Box::new(message), server, &self.servers, self.clone());
            return Either::Right(Box::pin(waiting));
        }

        let sent = sent.map_err(|why| error_of(&self.servers, why, &message));
        Either::Left(async move {
            // The first poll ends here. It holds a lock that the client's other calls need, and its waker is a dummy,
            // so the wait for the answer would have to register twice.
            pending!();
            sent
        })
    }

    /// Sends a request to one server of `destination` and returns its answer. Stores the server that accepted the
    /// request in `accepted_by`. If that server hands the request back, it is rerouted within `destination`.
    async fn ask(
        &self,
        request: Req,
        settings: &CallSettings,
        destination: Destination,
        accepted_by: &Mutex<Option<Target>>,
    ) -> Result<Resp, CallError> {
        let router = self.sender.shared_router();
        let mut call = OpenRequest::new(&self.calls, router, settings, new_receipt());

        let sent = self.send(request, &call, destination).await?;
        *accepted_by.lock() = Some(sent.target);
        call.on_sent(sent);

        let answer = self.answer_to(&mut call).await;
        call.update_breaker(answer.as_ref().err());
        if answer.is_err() {
            // The request may have been rerouted, and a retry must avoid the server at which it has failed.
            *accepted_by.lock() = call.receipt.target();
        }
        answer
    }

    /// Returns the runtime of the node. The application may poll a call outside it.
    pub(super) fn runtime(&self) -> &Handle {
        &self.calls.peers.shared.runtime
    }

    /// Returns the error for a call that finds no server.
    pub(super) fn no_server(&self) -> CallError {
        CallError::NoServer { name: self.servers.clone() }
    }

    /// Waits until a server of `destination` has capacity, and puts the request into its lane. Returns an error if
    /// there is no server for a while, or if none has capacity before the deadline.
    pub(super) fn send(
        &self,
        request: Req,
        call: &OpenRequest<'_>,
        destination: Destination,
    ) -> impl Future<Output = Result<OpenCall, CallError>> {
        let mut message = call.message(request, destination.clone());

        let assigned = self.sender.router().assign_to(&destination, &mut message);
        if !matches!(assigned, Err(Unassigned::Full)) {
            return Either::Left(ready(
                assigned.map_err(|why| error_of(&self.servers, why, &message)),
            ));
        }

        // Boxed, because few calls wait here. `unconstrained` lets a call join the queue at its first poll even if the
        // task has exhausted its tokio budget. Otherwise later calls of the same task would overtake it.
        let waiting = Box::pin(unconstrained(async move {
            self.send_in_line(&mut message, call.settings, &destination).await
        }));
        Either::Right(in_runtime(self.runtime(), waiting))
    }

    /// The slow path of [`send`](Self::send): waits behind earlier requests until a server has capacity.
    async fn send_in_line(
        &self,
        message: &mut Outgoing<Option<Request<Req>>>,
        settings: &CallSettings,
        destination: &Destination,
    ) -> Result<OpenCall, CallError> {
        let router = self.sender.router();
        let waited = tokio::select! {
            biased;
            waited = timeout_at(settings.deadline, router.assign_to_in_line(destination, message)) => waited,
            () = self.wait_until_no_server() => return Err(self.no_server()),
        };

        match waited {
            Ok(assigned) => assigned.map_err(|why| error_of(&self.servers, why, message)),
            Err(_late) => Err(settings.busy(&self.servers)),
        }
    }

    /// Waits until two consecutive checks, `times.suspect` apart, find no server. One check is not enough, because the
    /// view may lag and a lone server may be restarting.
    async fn wait_until_no_server(&self) {
        let router = self.sender.router();
        let interval = self.calls.peers.shared.config.times.suspect;

        let mut had_servers = router.has_receivers();
        loop {
            sleep(interval).await;
            let has_servers = router.has_receivers();
            if !has_servers && !had_servers {
                return;
            }
            had_servers = has_servers;
        }
    }
}
