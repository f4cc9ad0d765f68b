//! A call to all servers (scatter-gather), and the wait for a quorum of their answers.

use std::{
    fmt,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};

use futures::{Stream, StreamExt, future::BoxFuture, stream::FuturesUnordered};

use super::{CallError, QuorumError, attempt::CallSettings};
use crate::{NodeId, lane::Target};

/// Creates the call to one server.
type CallServer<Resp> =
    dyn Fn(Target, CallSettings) -> BoxFuture<'static, Result<Resp, CallError>> + Send;

/// What happens to the handlers that have not answered when the caller has its result.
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
#[must_use = "servers are asked when this is awaited"]
pub struct Answers<Resp> {
    /// `None` once the calls have been created.
    ask: Option<Box<CallServer<Resp>>>,
    targets: Vec<Target>,
    asked: FuturesUnordered<BoxFuture<'static, (NodeId, Result<Resp, CallError>)>>,
    within: Option<Duration>,
    /// The number of servers, if the caller has set it.
    out_of: Option<usize>,
    /// Shared with each call. Once it is set, dropping a call does not cancel its handler.
    is_quorum_decided: Arc<AtomicBool>,
}

impl<Resp> fmt::Debug for Answers<Resp> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Answers")
            .field("servers", &self.targets.len())
            .finish_non_exhaustive()
    }
}

impl<Resp: Send + 'static> Answers<Resp> {
    pub(super) fn new(
        targets: Vec<Target>,
        ask: impl Fn(Target, CallSettings) -> BoxFuture<'static, Result<Resp, CallError>>
        + Send
        + 'static,
    ) -> Self {
        Self {
            ask: Some(Box::new(ask)),
            targets,
            asked: FuturesUnordered::new(),
            within: None,
            out_of: None,
            is_quorum_decided: Arc::default(),
        }
    }

    /// Sets the timeout of the call to each server. See [`PendingCall::within`](super::PendingCall::within).
    pub fn within(mut self, time: Duration) -> Self {
        self.within = Some(time);
        self
    }

    /// Sets the total number of servers on which [`majority`](Self::majority) and [`all`](Self::all) are based.
    ///
    /// The default is the number of servers that the calling node knows of. Two callers can know of different numbers,
    /// in which case their majorities may not overlap. Set a fixed number if quorums must intersect. If the node knows
    /// of more than `servers` servers, both methods fail without sending the request.
    pub fn out_of(mut self, servers: usize) -> Self {
        self.out_of = Some(servers);
        self
    }

    /// Returns the number of servers set with [`out_of`](Self::out_of) or, by default, the number that this node knows
    /// of.
    pub fn servers(&self) -> usize {
        self.out_of.unwrap_or(self.targets.len())
    }

    /// Waits for the first answer, and cancels the handlers on the other servers.
    ///
    /// # Errors
    ///
    /// Returns a [`QuorumError`] if no server answers.
    pub async fn first(self) -> Result<(NodeId, Resp), QuorumError<Resp>> {
        let mut answers = self.gather(1, usize::MAX, Stragglers::Cancel).await?;
        // `gather` returns an error unless there is an answer.
        Ok(answers.remove(0))
    }

    /// Waits for answers from more than half of the servers (a quorum). The handlers on the other servers are allowed
    /// to finish.
    ///
    /// # Errors
    ///
    /// Returns a [`QuorumError`] as soon as so many calls have failed that a majority is impossible. Fails immediately
    /// if this node knows of too few servers, or of more than were set with [`out_of`](Self::out_of).
    pub async fn majority(self) -> Result<Vec<(NodeId, Resp)>, QuorumError<Resp>> {
        let servers = self.servers();
        self.gather(servers / 2 + 1, servers, Stragglers::LetFinish).await
    }

    /// Waits for answers from `needed` servers. The handlers on the other servers are allowed to finish.
    ///
    /// # Errors
    ///
    /// Returns a [`QuorumError`] as soon as so many calls have failed that `needed` answers are impossible. Fails
    /// immediately if this node knows of too few servers, or if `needed` is 0.
    pub async fn at_least(self, needed: usize) -> Result<Vec<(NodeId, Resp)>, QuorumError<Resp>> {
        self.gather(needed, usize::MAX, Stragglers::LetFinish).await
    }

    /// Waits for the answers of all servers.
    ///
    /// # Errors
    ///
    /// Returns a [`QuorumError`] as soon as one call fails. Fails immediately if this node knows of no server, or of a
    /// different number than was set with [`out_of`](Self::out_of).
    pub async fn all(self) -> Result<Vec<(NodeId, Resp)>, QuorumError<Resp>> {
        let servers = self.servers();
        self.gather(servers, servers, Stragglers::LetFinish).await
    }

    /// Waits for `needed` answers. Fails immediately if `needed` is 0, or if this node knows of more than `max_servers`
    /// servers, the number for which `needed` was computed. That is `usize::MAX` if `needed` does not depend on the
    /// number of servers.
    async fn gather(
        mut self,
        needed: usize,
        max_servers: usize,
        stragglers: Stragglers,
    ) -> Result<Vec<(NodeId, Resp)>, QuorumError<Resp>> {
        let servers = self.servers();
        let known = self.targets.len();
        // Among more servers than `needed` was computed for, two quorums may not overlap. Nothing is sent then.
        let is_quorum_valid = known <= max_servers;

        // Wait while answers are missing, and the servers that have not failed can still provide them.
        let mut answers = Vec::new();
        let mut errors = Vec::new();
        while is_quorum_valid && answers.len() < needed && known - errors.len() >= needed {
            match self.next().await {
                Some((node, Ok(answer))) => answers.push((node, answer)),
                Some((node, Err(error))) => errors.push((node, error)),
                None => break,
            }
        }

        // Set this only now: if the caller drops the future while it waits, all handlers must be cancelled.
        self.is_quorum_decided
            .store(stragglers == Stragglers::LetFinish, Ordering::Relaxed);

        if is_quorum_valid && answers.len() >= needed && needed > 0 {
            return Ok(answers);
        }
        Err(QuorumError { needed, servers: servers.max(known), answers, errors })
    }

    /// Creates the calls to all servers, unless they already exist. They are sent when `asked` is polled.
    fn start(&mut self) {
        let Some(ask) = self.ask.take() else {
            return;
        };

        let mut settings = CallSettings::new(self.within, false, None);
        settings.is_quorum_decided = Some(self.is_quorum_decided.clone());

        for target in &self.targets {
            let node = target.node;
            let answer = ask(*target, settings.clone());
            self.asked.push(Box::pin(async move { (node, answer.await) }));
        }
    }
}

impl<Resp: Send + 'static> Stream for Answers<Resp> {
    type Item = (NodeId, Result<Resp, CallError>);

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.start();
        self.asked.poll_next_unpin(cx)
    }
}

impl<Resp> Unpin for Answers<Resp> {}
