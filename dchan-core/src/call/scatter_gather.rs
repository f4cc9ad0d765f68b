//! A call to all servers (scatter-gather), and the wait for a quorum of their answers.

use std::{
    fmt,
    future::{poll_fn, ready},
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, ready},
    time::Duration,
};

use futures::{FutureExt, Stream, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use tokio::time::Instant;

use super::{
    CallError, QuorumError,
    attempt::CallSettings,
    error::InvalidQuorum,
    given_up::{Reporter, receipt_for},
};
use crate::{
    NodeId,
    lane::{ReceiptCell, Target},
    router::{Router, is_encoding},
};

/// The call to one server. Its first poll sends or queues the request, and a second one must follow.
type ServerCall<Resp> = BoxFuture<'static, ServerOutcome<Resp>>;

/// The node of a server, and how its call has ended.
type ServerOutcome<Resp> = (NodeId, Result<Reply<Resp>, CallError>);

/// The answer of one server.
pub(super) struct Reply<Resp> {
    pub(super) answer: Resp,
    /// Whether the answer is an `Err`. Only the server can tell, because the client cannot serialize a `Resp`.
    pub(super) is_err: bool,
}

/// Creates the call to one server.
type CallServer<Resp> = dyn Fn(Target, CallSettings, Arc<ReceiptCell>) -> ServerCall<Resp> + Send;

/// Decides whether an answer counts towards a quorum.
type Counts<Resp> = dyn Fn(&Resp) -> bool + Send;

/// What happens to the requests that have not been answered when the caller has its result.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stragglers {
    Cancel,
    LetFinish,
}

/// The answers of all servers to one request, returned by [`Client::call_all`](crate::Client::call_all).
///
/// As a stream, it yields each server's node together with its answer or error. Alternatively, [`first`](Self::first),
/// [`majority`](Self::majority), [`at_least`](Self::at_least) and [`all`](Self::all) wait for a required number of
/// answers.
///
/// The request is sent when this value is first polled. Dropping it cancels the calls that have not been answered.
///
/// `HAS_TOTAL` says whether [`out_of`](Self::out_of) has set the number of servers, which `majority` needs.
///
/// # What counts
///
/// `majority`, `at_least` and `all` count every answer but an `Err` that the handler has returned, also in a `Box` or a
/// newtype. [`counting`](Self::counting) replaces this rule.
///
/// # Slow servers
///
/// `majority`, `at_least` and `all` leave out no server, even if they fail. When they return, a request that waits for a
/// slow server keeps its place, and is still sent until its timeout. It keeps the node running, and a graceful shutdown
/// waits for it.
///
/// These requests have a memory budget of their own, of the size of [`Limits::retained`](crate::Limits::retained). Those
/// for one server may use a quarter of it, and each counts with its encoded size plus about 1 KiB. A request that finds
/// no room, times out or loses its server is given up. The node
/// [counts](crate::Metrics::quorum_requests_given_up) that, and logs a warning for each such server once a minute.
///
/// That is right for writes. For reads, use [`cancel_rest`](Self::cancel_rest).
#[must_use = "servers are asked when this is awaited"]
pub struct Answers<Resp, const HAS_TOTAL: bool = false> {
    gathering: Gathering<Resp>,
}

/// Implemented by the [`Answers`] whose number of servers is set. It gives the compiler's error for the others.
#[diagnostic::on_unimplemented(
    message = "`majority()` needs the total number of servers",
    label = "call `.out_of(n)` before `.majority()`",
    note = "a majority of the servers that happen to be known could be the only one that is left"
)]
pub trait HasTotal {}

impl<Resp> HasTotal for Answers<Resp, true> {}

/// The calls to all servers.
struct Gathering<Resp> {
    /// `None` once the calls have been created.
    ask: Option<Box<CallServer<Resp>>>,
    router: Arc<Router>,
    reporter: Reporter,
    /// What errors call the servers.
    name: String,
    targets: Vec<Target>,
    /// The deadlines and receipts of the requests whose servers have not answered.
    unanswered: Vec<(Target, Instant, Arc<ReceiptCell>)>,
    /// The caller's own rule for which answers count.
    counts: Option<Box<Counts<Resp>>>,
    asked: FuturesUnordered<ServerCall<Resp>>,
    within: Option<Duration>,
    /// The number of servers, if the caller has set it.
    out_of: Option<usize>,
    stragglers: Stragglers,
    /// Shared with each call. Once it is set, dropping a call does not cancel its handler.
    is_quorum_decided: Arc<AtomicBool>,
}

impl<Resp, const HAS_TOTAL: bool> fmt::Debug for Answers<Resp, HAS_TOTAL> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Answers")
            .field("servers", &self.gathering.targets.len())
            .finish_non_exhaustive()
    }
}

impl<Resp: Send + 'static> Answers<Resp> {
    pub(super) fn new(
        router: Arc<Router>,
        reporter: Reporter,
        name: String,
        ask: impl Fn(Target, CallSettings, Arc<ReceiptCell>) -> ServerCall<Resp> + Send + 'static,
    ) -> Self {
        let gathering = Gathering {
            ask: Some(Box::new(ask)),
            targets: router.targets(),
            router,
            reporter,
            name,
            unanswered: Vec::new(),
            counts: None,
            asked: FuturesUnordered::new(),
            within: None,
            out_of: None,
            stragglers: Stragglers::LetFinish,
            is_quorum_decided: Arc::default(),
        };
        Self { gathering }
    }
}

impl<Resp: Send + 'static, const HAS_TOTAL: bool> Answers<Resp, HAS_TOTAL> {
    /// Sets the timeout of the call to each server. See [`PendingCall::within`](super::PendingCall::within).
    pub fn within(mut self, time: Duration) -> Self {
        self.gathering.within = Some(time);
        self
    }

    /// Sets the total number of servers on which [`majority`](Self::majority) and [`all`](Self::all) are based.
    ///
    /// Two callers can know of different servers, so only majorities of a fixed number are sure to overlap. If the node
    /// knows of more than `servers` servers, both methods fail without sending the request. So replace servers one at a
    /// time, and stop the old one before its successor starts.
    pub fn out_of(mut self, servers: usize) -> Answers<Resp, true> {
        self.gathering.out_of = Some(servers);
        Answers { gathering: self.gathering }
    }

    /// Counts exactly the answers for which `counts` returns `true`, even an `Err`.
    ///
    /// [`first`](Self::first), [`majority`](Self::majority), [`at_least`](Self::at_least) and [`all`](Self::all) then
    /// return only such answers. They fail as soon as too few are possible, with all answers so far in the
    /// [`QuorumError`]. The stream counts nothing, and still yields every answer.
    ///
    /// ```
    /// # use dchan_core::{Client, QuorumError};
    /// # async fn example(votes: Client<u64, bool>) -> Result<(), QuorumError<bool>> {
    /// votes.call_all(7).counting(|agrees| *agrees).out_of(3).majority().await?;
    /// # Ok(()) }
    /// ```
    pub fn counting(mut self, counts: impl Fn(&Resp) -> bool + Send + 'static) -> Self {
        self.gathering.counts = Some(Box::new(counts));
        self
    }

    /// Makes [`majority`](Self::majority), [`at_least`](Self::at_least) and [`all`](Self::all) cancel the remaining
    /// requests when they return, as [`first`](Self::first) does.
    ///
    /// Use it for reads. Otherwise a [slow server](Self#slow-servers) works through reads that nobody waits for, and is
    /// far behind when a quorum needs it. Do not use it for writes, which a slow server would miss.
    ///
    /// ```
    /// # use dchan_core::{Client, QuorumError};
    /// # async fn example(reads: Client<String, u64>) -> Result<(), QuorumError<u64>> {
    /// let versions = reads.call_all("key".into()).out_of(3).cancel_rest().majority().await?;
    /// # Ok(()) }
    /// ```
    pub fn cancel_rest(mut self) -> Self {
        self.gathering.stragglers = Stragglers::Cancel;
        self
    }

    /// Returns the number of servers set with [`out_of`](Self::out_of) or, by default, the number that this node knows
    /// of.
    pub fn servers(&self) -> usize {
        self.gathering.servers()
    }

    /// Waits for the first answer, even an `Err`, and cancels the handlers on the other servers.
    ///
    /// # Errors
    ///
    /// Returns a [`QuorumError`] if no server answers.
    pub async fn first(mut self) -> Result<(NodeId, Resp), QuorumError<Resp>> {
        self.gathering.counts.get_or_insert_with(|| Box::new(|_| true));
        let mut answers = self.cancel_rest().gathering.gather(1, usize::MAX).await?;
        // `gather` returns an error unless there is an answer.
        Ok(answers.remove(0))
    }

    /// Waits for answers that [count](Self#what-counts) from more than half of the servers (a quorum). The other servers
    /// [still get the request](Self#slow-servers), and their handlers may finish until the timeout, unless
    /// [`cancel_rest`](Self::cancel_rest) is set.
    ///
    /// It compiles only after [`out_of`](Self::out_of):
    ///
    /// ```compile_fail,E0277
    /// # async fn example(replicas: dchan_core::Client<u64, ()>) {
    /// let _stored = replicas.call_all(7).majority().await;
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns a [`QuorumError`] as soon as so many calls have failed that a majority is impossible. Fails immediately
    /// if this node knows of too few servers, or of more than were set with [`out_of`](Self::out_of).
    pub async fn majority(self) -> Result<Vec<(NodeId, Resp)>, QuorumError<Resp>>
    where
        Self: HasTotal,
    {
        let servers = self.servers();
        self.gathering.gather(servers / 2 + 1, servers).await
    }

    /// Waits for answers that [count](Self#what-counts) from `needed` servers. The other servers
    /// [still get the request](Self#slow-servers), and their handlers may finish until the timeout, unless
    /// [`cancel_rest`](Self::cancel_rest) is set.
    ///
    /// # Errors
    ///
    /// Returns a [`QuorumError`] as soon as so many calls have failed that `needed` answers are impossible. Fails
    /// immediately if this node knows of too few servers, or if `needed` is 0.
    pub async fn at_least(self, needed: usize) -> Result<Vec<(NodeId, Resp)>, QuorumError<Resp>> {
        self.gathering.gather(needed, usize::MAX).await
    }

    /// Waits for answers that [count](Self#what-counts) from all servers: as many as were set with
    /// [`out_of`](Self::out_of), or else those that this node knows of.
    ///
    /// # Errors
    ///
    /// Returns a [`QuorumError`] as soon as one call fails. Fails immediately if this node knows of no server, or of a
    /// different number than was set with [`out_of`](Self::out_of).
    pub async fn all(self) -> Result<Vec<(NodeId, Resp)>, QuorumError<Resp>> {
        let servers = self.servers();
        self.gathering.gather(servers, servers).await
    }
}

impl<Resp: Send + 'static, const HAS_TOTAL: bool> Stream for Answers<Resp, HAS_TOTAL> {
    type Item = (NodeId, Result<Resp, CallError>);

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let next = ready!(self.gathering.poll_reply(cx));
        Poll::Ready(next.map(|(node, reply)| (node, reply.map(|reply| reply.answer))))
    }
}

impl<Resp, const HAS_TOTAL: bool> Unpin for Answers<Resp, HAS_TOTAL> {}

impl<Resp: Send + 'static> Gathering<Resp> {
    fn servers(&self) -> usize {
        self.out_of.unwrap_or(self.targets.len())
    }

    /// Waits for `needed` answers. Fails immediately if `needed` is 0, or if this node knows of more than `max_servers`
    /// servers, the number for which `needed` was computed. That is `usize::MAX` if `needed` does not depend on the
    /// number of servers.
    async fn gather(
        mut self,
        needed: usize,
        max_servers: usize,
    ) -> Result<Vec<(NodeId, Resp)>, QuorumError<Resp>> {
        let servers = self.servers();
        let known = self.targets.len();
        let invalid = InvalidQuorum::check(&self.name, needed, known, max_servers).err();

        // Wait while answers are missing, and the servers that have not failed can still provide them.
        let mut answers = Vec::new();
        let mut uncounted = Vec::new();
        let mut errors = Vec::new();
        while invalid.is_none()
            && answers.len() < needed
            && known - errors.len() - uncounted.len() >= needed
        {
            match poll_fn(|cx| self.poll_reply(cx)).await {
                Some((node, Ok(reply))) if self.is_counted(&reply) => {
                    answers.push((node, reply.answer))
                }
                Some((node, Ok(reply))) => uncounted.push((node, reply.answer)),
                Some((node, Err(error))) => errors.push((node, error)),
                None => break,
            }
        }

        // This comes only now: if the caller drops the future while it waits, all handlers must be cancelled.
        if self.stragglers == Stragglers::LetFinish {
            self.leave_stragglers();
        }

        if invalid.is_none() && answers.len() >= needed {
            return Ok(answers);
        }

        let has_failed = |node| errors.iter().any(|(failed, _)| *failed == node);
        let unanswered = self.unanswered.iter().map(|(server, ..)| server.node);
        let unanswered = unanswered.filter(|node| !has_failed(*node)).collect();

        let mut error = QuorumError {
            needed,
            servers: servers.max(known),
            answers,
            uncounted: uncounted.len(),
            errors,
            unanswered,
            invalid: invalid.map(Box::new),
        };
        error.answers.extend(uncounted);
        Err(error)
    }

    fn is_counted(&self, reply: &Reply<Resp>) -> bool {
        match &self.counts {
            Some(counts) => counts(&reply.answer),
            None => !reply.is_err,
        }
    }

    /// Ends the remaining calls without cancelling their requests, and has those reported that are given up.
    fn leave_stragglers(&mut self) {
        self.is_quorum_decided.store(true, Ordering::Relaxed);
        self.asked.clear();

        for (server, deadline, receipt) in &self.unanswered {
            self.reporter.watch(*server, *deadline, receipt);
        }
    }

    /// Sends or queues the requests to all servers, unless that has been done.
    fn start(&mut self) {
        let Some(ask) = self.ask.take() else {
            return;
        };

        let mut settings = CallSettings::new(self.within, false, None);
        settings.is_quorum_decided = Some(self.is_quorum_decided.clone());

        let mut calls = Vec::with_capacity(self.targets.len());
        for &target in &self.targets {
            let receipt = receipt_for(settings.within);
            calls.push(ask(target, settings.clone(), receipt.clone()));
            self.unanswered.push((target, settings.deadline, receipt));
        }

        // A call from within a `Serialize` sends nothing, and its thread may already hold this lock.
        let _one_order = if is_encoding() {
            None
        } else {
            Some(self.router.scattering.lock())
        };

        // Each call is polled here, because `asked` stops at the first one that is ready.
        for mut call in calls {
            match call.as_mut().now_or_never() {
                Some(answer) => self.asked.push(Box::pin(ready(answer))),
                None => self.asked.push(call),
            }
        }
    }

    /// Polls for the reply or the error of the next server. The first poll sends the requests.
    fn poll_reply(&mut self, cx: &mut Context<'_>) -> Poll<Option<ServerOutcome<Resp>>> {
        self.start();

        let next = self.asked.poll_next_unpin(cx);
        if let Poll::Ready(Some((node, Ok(_)))) = &next {
            self.unanswered.retain(|(server, ..)| server.node != *node);
        }
        next
    }
}
