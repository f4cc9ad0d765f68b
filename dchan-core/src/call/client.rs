use std::{fmt, future::ready, marker::PhantomData, sync::Arc, time::Duration};

use futures::future::{Either, select};
use parking_lot::Mutex;
use serde::{Serialize, de::DeserializeOwned};
use tokio::{
    runtime::Handle,
    task::coop::unconstrained,
    time::{sleep, timeout_at},
};

use super::{
    Answers, CallError, Calls, PendingCall, Request,
    attempt::{CallSettings, OpenRequest},
    pending::Options,
    retries::RetryBudget,
    waiting::rejects,
};
use crate::{
    channel::Sender,
    lane::{Destination, EncodeFault, Meta, Target},
    router::{OpenCall, Outgoing, Unassigned},
    timers::in_runtime,
    wire::Flags,
};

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
    service: Arc<Service<Req, Resp>>,
}

/// The state shared by all clones of a client.
pub(super) struct Service<Req, Resp> {
    pub(super) name: String,
    pub(super) sender: Sender<Request<Req>>,
    pub(super) calls: Arc<Calls>,
    budget: RetryBudget,
    answer: PhantomData<fn() -> Resp>,
}

impl<Req, Resp> Client<Req, Resp> {
    /// Whether this node or a peer has given up a lane to a server.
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
        let budget = RetryBudget::new();
        let service = Service { name: name.into(), sender, calls, budget, answer: PhantomData };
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
    /// ```
    /// # use dchan_core::{Client, QuorumError};
    /// # async fn example(votes: Client<u64, bool>) -> Result<(), QuorumError<bool>> {
    /// let votes = votes.call_all(7).majority().await?;
    /// # Ok(()) }
    /// ```
    pub fn call_all(&self, request: Req) -> Answers<Resp> {
        let targets = self.service.sender.router().targets();
        let service = self.service.clone();
        Answers::new(targets, move |target, attempt| {
            let (service, request) = (service.clone(), request.clone());
            Box::pin(async move {
                let asked = Box::pin(service.ask_only(request, attempt, target));
                in_runtime(service.runtime(), asked).await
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
        let mut attempt = CallSettings::new(Some(within), false, None);
        let span = attempt.begin_span(self.service.sender.name());
        let answer = self.service.ask(request, &attempt, Destination::Any, &Mutex::default()).await;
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
        let mut attempt = CallSettings::new(within, to_completion, trace);
        let span = attempt.begin_span(self.sender.name());
        let answer = match copy {
            None => self.ask(request, &attempt, Destination::Any, &Mutex::default()).await,
            // Boxed, because this future is several times larger than the other.
            Some(copy) => {
                let asked =
                    Box::pin(self.ask_several(request, copy, attempt, retries, hedge_after));
                in_runtime(self.runtime(), asked).await
            }
        };
        span.end(answer.as_ref().err().map(CallError::kind));
        answer
    }

    /// Sends a request to a server, and retries on another server if the first is lost or stops, as long as `retries`
    /// and the retry budget allow. With `hedge_after`, a second server may also get the request if the first is slow.
    async fn ask_several(
        &self,
        mut request: Req,
        copy: fn(&Req) -> Req,
        attempt: CallSettings,
        retries: u32,
        hedge_after: Option<Duration>,
    ) -> Result<Resp, CallError> {
        self.budget.on_call();
        let (mut left, mut earlier, asked) = (retries, None, Mutex::default());
        loop {
            let next = copy(&request);
            let answer = match hedge_after {
                Some(time) => self.ask_hedged([request, copy(&next)], &attempt, time).await,
                None => self.ask(request, &attempt, Destination::Any, &asked).await,
            };
            match answer {
                Err(error) if error.is_for_another() && left > 0 && self.budget.spend() => {
                    left -= 1;
                    earlier = Some(error);
                }
                answer => return answer.map_err(|error| error.or_begun(earlier)),
            }
            request = next;
        }
    }

    /// Sends a hedged request. Checks at intervals of `after` whether a server has accepted the first request without
    /// answering it, and then sends the second request to another server if the retry budget allows. Returns the first
    /// answer, or an error once all requests that were sent have failed.
    async fn ask_hedged(
        &self,
        [first, second]: [Req; 2],
        attempt: &CallSettings,
        after: Duration,
    ) -> Result<Resp, CallError> {
        let (asked, asked_second) = (Mutex::default(), Mutex::default());
        let first = self.ask(first, attempt, Destination::Any, &asked);
        let second = async {
            let Target { receiver, .. } = loop {
                sleep(after.max(Duration::from_millis(1))).await;
                let taken = *asked.lock();
                // While the first request still waits for a server, the second would only queue behind it.
                if let Some(taken) = taken {
                    break taken;
                }
            };
            if !self.budget.spend() {
                return std::future::pending().await;
            }
            let others = Destination::Except(vec![receiver]);
            self.ask(second, attempt, others, &asked_second).await
        };
        match select(Box::pin(first), Box::pin(second)).await {
            Either::Left((Err(error), second)) if asked_second.lock().is_some() => {
                second.await.map_err(|later| error.or_begun(Some(later)))
            }
            Either::Left((answer, _)) | Either::Right((answer @ Ok(_), _)) => answer,
            Either::Right((Err(later), first)) => {
                first.await.map_err(|error| error.or_begun(Some(later)))
            }
        }
    }

    /// Sends a request to this specific server and returns its answer. Returns an error as soon as the server's process
    /// is considered gone, even if it is still in the membership view.
    async fn ask_only(
        &self,
        request: Req,
        mut attempt: CallSettings,
        server: Target,
    ) -> Result<Resp, CallError> {
        let (destination, asked) = (Destination::Only(server.receiver), Mutex::default());
        let span = attempt.begin_span(self.sender.name());
        let answer = tokio::select! {
            biased;
            answer = self.ask(request, &attempt, destination, &asked) => answer,
            () = self.calls.peers.replaced_or_gone(server.node, server.receiver.boot) => {
                // If the request was accepted, it may have arrived before the server was lost.
                Err(if asked.lock().is_some() { CallError::ServerLost } else { self.no_server() })
            }
        };
        span.end(answer.as_ref().err().map(CallError::kind));
        answer
    }

    /// Sends a request to one server of `destination` and returns its answer. Stores the server that accepted the
    /// request in `asked`. If that server hands the request back, it is rerouted within `destination`.
    async fn ask(
        &self,
        request: Req,
        attempt: &CallSettings,
        destination: Destination,
        asked: &Mutex<Option<Target>>,
    ) -> Result<Resp, CallError> {
        let router = self.sender.router();
        let mut call = OpenRequest::new(&self.calls, router, attempt, rejects::<Resp>);
        let open = self.send(request, &call, destination).await?;
        *asked.lock() = Some(open.target);
        call.receipt.on_sent(open.target);
        call.open = Some(open);
        let answer = self.answer_to(&mut call).await;
        let has_failed = answer.as_ref().is_err_and(CallError::is_fault_of_server);
        if answer.is_ok() || has_failed {
            router.on_call_ended(&call.receipt, has_failed);
        }
        answer
    }

    /// Returns the runtime of the node. The application may poll a call outside it.
    pub(super) fn runtime(&self) -> &Handle {
        &self.calls.peers.shared.runtime
    }

    pub(super) fn no_server(&self) -> CallError {
        CallError::NoServer { name: self.name.clone() }
    }

    /// Waits until a server of `destination` has capacity, and puts the request into its lane. Returns an error if
    /// there is no server for a while, or if none has capacity before the deadline.
    fn send(
        &self,
        request: Req,
        call: &OpenRequest<'_>,
        destination: Destination,
    ) -> impl Future<Output = Result<OpenCall, CallError>> {
        let request = call.attempt.request(call, request);
        let receipt = call.receipt.clone();
        let mut meta = Meta { destination: destination.clone(), ..Meta::with_receipt(receipt) };
        call.attempt.add_headers(&mut meta.headers);
        let mut message = Outgoing::new(request, Flags::default(), Some(meta));
        let assigned = self.sender.router().assign_to(&destination, &mut message);
        if !matches!(assigned, Err(Unassigned::Full)) {
            return Either::Left(ready(self.sent(assigned, &message)));
        }
        // Boxed, because few calls wait here. `unconstrained` lets a call join the queue at its first poll even if the
        // task has exhausted its tokio budget. Otherwise later calls of the same task would overtake it.
        let waiting = Box::pin(unconstrained(async move {
            let assigned = self.wait_for_room(&mut message, call.attempt, &destination).await?;
            self.sent(assigned, &message)
        }));
        Either::Right(in_runtime(self.runtime(), waiting))
    }

    /// Converts the reason why no lane accepted a request into the error of the call. [`Unassigned::Full`] must come
    /// from a wait for capacity, where it means that the only eligible server is gone.
    fn sent(
        &self,
        assigned: Result<OpenCall, Unassigned>,
        message: &Outgoing<Option<Request<Req>>>,
    ) -> Result<OpenCall, CallError> {
        assigned.map_err(|why| match why {
            Unassigned::Faulty => {
                let reason = message.fault.as_ref().map_or_else(String::new, reason_of);
                CallError::Unencodable { reason }
            }
            // The only eligible server is gone.
            Unassigned::Full => self.no_server(),
            Unassigned::Closed => CallError::NodeStopped { may_have_run: false },
        })
    }

    /// Waits until a server has capacity for a request, and sends it. The outer result is an error if the call timed
    /// out or there was no server for a while. The inner result is an error if no lane can accept the request.
    async fn wait_for_room(
        &self,
        message: &mut Outgoing<Option<Request<Req>>>,
        attempt: &CallSettings,
        destination: &Destination,
    ) -> Result<Result<OpenCall, Unassigned>, CallError> {
        let router = self.sender.router();
        let no_server = async {
            let patience = self.calls.peers.shared.config.times.suspect;
            // The view may lag and a lone server may be restarting, so fail only if two consecutive checks find no
            // server.
            let mut had_some = router.has_receivers();
            loop {
                sleep(patience).await;
                let has_some = router.has_receivers();
                if !has_some && !had_some {
                    return;
                }
                had_some = has_some;
            }
        };
        tokio::select! {
            biased;
            assigned = timeout_at(attempt.deadline, router.assign_to_in_line(destination, message)) => {
                let (name, within) = (|| self.name.clone(), attempt.within);
                assigned.map_err(|_| CallError::Busy { name: name(), within })
            }
            () = no_server => Err(self.no_server()),
        }
    }
}

/// Describes why a request could not be sent.
fn reason_of(fault: &EncodeFault) -> String {
    match fault {
        EncodeFault::Encode(error) => error.to_string(),
        EncodeFault::TooLarge { len, max } => format!("{len} bytes: expected at most {max}"),
    }
}
