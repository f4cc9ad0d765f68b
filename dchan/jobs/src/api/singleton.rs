//! Runs a task while this node has its lease. `leader/leases` is the other side.
//!
//! Each node that runs a singleton makes an *offer*: it asks the leader for the lease until it gets it, and then renews
//! it. A node counts the lease from the moment at which it sent its request, so it stops before the leader revokes it.

use std::{fmt, future::poll_fn, panic::AssertUnwindSafe, sync::Arc, task::Poll, time::Duration};

use dchan_core::{
    LogLimit, Node,
    internal::{Deadline, describe_panic, environment, losing_senders, retry::ExponentialBackoff},
};
use futures::{FutureExt, future::BoxFuture};
use parking_lot::Mutex;
use tokio::{
    sync::watch,
    time::{Instant, sleep, sleep_until, timeout_at},
};
use tracing::{debug, info, warn};

use crate::{
    client::ClientError,
    node::replicated::Replicated,
    protocol::{LeaseAction, LeaseRequest, check_name},
};

/// How long a lease is valid after its last confirmed renewal was sent.
const VALID_FOR: Duration = Duration::from_secs(10);

/// How often the holder renews its lease.
const RENEWAL_PERIOD: Duration = Duration::from_secs(2);

/// How often a node asks for a lease that another one has.
const OFFER_PERIOD: Duration = Duration::from_millis(250);

/// The pause before a node offers a task again that has returned or panicked.
const BACKOFF: ExponentialBackoff =
    ExponentialBackoff { first: Duration::from_secs(1), longest: Duration::from_secs(30) };

/// A task that any number of nodes offer, and that runs on one of them at a time. Returned by `Node::singleton`.
#[must_use = "a singleton is offered by `run`"]
pub struct Singleton {
    /// Keeps the node running.
    node: Node,
    replicated: Arc<Replicated>,
    name: Box<str>,
}

/// The right of a node to run a [`Singleton`].
#[derive(Clone, Debug)]
pub struct Lease {
    token: i64,
    deadline: Arc<Mutex<Deadline>>,
}

/// The error returned by [`Singleton::run`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SingletonError {
    /// The name is not valid, or the founders cannot keep singletons. The message gives the reason.
    #[error("{0}")]
    Refused(String),
    /// The node has stopped without a graceful shutdown.
    #[error("the node has stopped")]
    NodeStopped,
}

/// One run of the application's task. An error is the reason of its failure.
type Task<'a> = BoxFuture<'a, Result<(), String>>;

/// How one run of the task has ended.
enum RunEnd {
    Returned,
    /// The task has returned an error or has panicked, for this reason.
    Failed(String),
    LeaseLost,
}

/// One try to get the lease, and the time for which this node then holds it. Dropping the offer releases the lease.
struct Offer<'a> {
    singleton: &'a Singleton,
    /// The random number by which the leader recognises the requests of this offer.
    id: u64,
    /// Whether the leader may have granted the lease, so that it must be released. A request without an answer counts.
    may_hold: bool,
    lease: Option<Lease>,
    /// A graceful shutdown waits until all such receivers are dropped, and thus until the lease is released.
    stopping: watch::Receiver<bool>,
}

impl Singleton {
    #[doc(hidden)]
    pub fn new(node: Node, replicated: Arc<Replicated>, name: &str) -> Self {
        Self { node, replicated, name: name.into() }
    }

    /// Offers the task, and runs a clone of it whenever this node gets the lease. Returns when the node shuts down.
    ///
    /// The task is dropped at its next `await` when the lease ends: at a shutdown, or after 10 s without a majority of the
    /// founders. A change of their leader does not stop it. If it returns or panics, that is logged, the lease is
    /// released, and this node offers it again after a backoff of 1 to 30 s.
    ///
    /// The lease is renewed by this future, so the task must not block its thread.
    ///
    /// # Errors
    ///
    /// See [`SingletonError`]. Without a quorum, this logs a warning and keeps offering the task.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the task is dropped, and then the lease is released.
    pub async fn run<F, Fut, E>(self, task: F) -> Result<(), SingletonError>
    where
        F: FnOnce(Lease) -> Fut + Clone + Send,
        Fut: Future<Output = Result<(), E>> + Send,
        E: fmt::Display,
    {
        let start = move |lease| {
            let task = task.clone();
            async move { task(lease).await.map_err(|error| format!("{error:#}")) }.boxed()
        };
        self.run_boxed(Box::new(start)).await
    }

    /// Does the work of `run` without its type parameters, so that it is compiled only once.
    fn run_boxed<'a>(
        self,
        mut start: Box<dyn FnMut(Lease) -> Task<'a> + Send + 'a>,
    ) -> BoxFuture<'a, Result<(), SingletonError>> {
        Box::pin(async move {
            check_name("singleton", &self.name).map_err(SingletonError::Refused)?;

            let mut stopping = self.replicated.is_stopping.subscribe();
            let mut offering = Box::pin(self.keep_offering(&mut *start));
            let ended = tokio::select! {
                biased;
                _ = stopping.wait_for(|is_stopping| *is_stopping) => Ok(()),
                () = self.node.closing() => Err(SingletonError::NodeStopped),
                refused = &mut offering => refused,
            };

            // The shutdown interrupts the task before it gives up on handlers, when a drop would still be a clean end.
            losing_senders(|| drop(offering));
            ended
        })
    }

    /// Runs the task whenever this node gets the lease. Returns only if the founders refuse the singleton.
    async fn keep_offering<'a>(
        &self,
        start: &mut (dyn FnMut(Lease) -> Task<'a> + Send + 'a),
    ) -> Result<(), SingletonError> {
        let name = &*self.name;
        let mut recent_ends = 0_u32;
        loop {
            let mut offer = Offer::new(self);
            let lease = offer.acquire().await?;
            info!(name, token = lease.token, "a singleton begins on this node");

            let began = Instant::now();
            let end = tokio::select! {
                biased;
                () = offer.keep_renewing(&lease) => RunEnd::LeaseLost,
                end = lease.guard(start(lease.clone())) => end,
            };
            // The task is dropped by now, so another node may get the lease.
            drop(offer);

            match end {
                RunEnd::Returned => {
                    info!(name, "a singleton has returned, and is offered again")
                }
                RunEnd::Failed(reason) => {
                    warn!(name, reason, "a singleton has failed, and is offered again")
                }
                RunEnd::LeaseLost => {
                    warn!(name, "a singleton is stopped, because its lease could not be renewed");
                    // The task is not at fault, so it needs no backoff.
                    continue;
                }
            }

            // The backoff grows while the task keeps ending soon, and begins anew after a long run.
            if began.elapsed() > BACKOFF.longest {
                recent_ends = 0;
            }
            recent_ends = recent_ends.saturating_add(1);
            sleep(BACKOFF.after(recent_ends)).await;
        }
    }
}

impl fmt::Debug for Singleton {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Singleton").field("name", &self.name).finish_non_exhaustive()
    }
}

impl Lease {
    /// Returns the fencing token, which is positive and exceeds those of all earlier holders.
    ///
    /// A frozen process cannot stop in time. So write the token with each change to a database, and have that refuse a
    /// lower one. Across a recovery of the cluster, tokens rise if the wall clocks of the founders agree.
    pub fn token(&self) -> i64 {
        self.token
    }

    /// Returns whether the lease still holds, for work that the task has passed to another thread.
    ///
    /// Time for which the machine was suspended counts on Linux, macOS and Windows.
    pub fn is_valid(&self) -> bool {
        !self.deadline.lock().has_passed()
    }

    fn deadline(&self) -> Instant {
        self.deadline.lock().instant()
    }

    /// Runs a task, and checks the lease before each poll, because the timer for the end of the lease can be late.
    async fn guard(&self, task: Task<'_>) -> RunEnd {
        let mut task = AssertUnwindSafe(task).catch_unwind();
        poll_fn(|cx| {
            if !self.is_valid() {
                return Poll::Ready(RunEnd::LeaseLost);
            }

            task.poll_unpin(cx).map(|caught| match caught {
                Ok(Ok(())) => RunEnd::Returned,
                Ok(Err(reason)) => RunEnd::Failed(reason),
                Err(panic) => RunEnd::Failed(describe_panic(&*panic)),
            })
        })
        .await
    }
}

impl<'a> Offer<'a> {
    fn new(singleton: &'a Singleton) -> Self {
        let stopping = singleton.replicated.is_stopping.subscribe();
        Self { singleton, id: environment::unpredictable(), may_hold: false, lease: None, stopping }
    }

    /// Asks for the lease until this node has it. Fails only if the founders refuse the singleton.
    async fn acquire(&mut self) -> Result<Lease, SingletonError> {
        let Singleton { node, replicated, name } = self.singleton;
        let log = LogLimit::default();
        loop {
            // The lease counts from before the request, because the leader may grant it long before its answer arrives.
            let deadline = Deadline::after(VALID_FOR);
            let half_time = Deadline::after(VALID_FOR / 2);

            self.may_hold = true;
            let request = self.request(LeaseAction::Acquire(node.addr().as_str().into()));
            match replicated.client().lease(request).await {
                // Much of the lease has passed already. Asking again renews it.
                Ok(Some(_)) if half_time.has_passed() => continue,
                Ok(Some(token)) => {
                    let lease = Lease { token, deadline: Arc::new(Mutex::new(deadline)) };
                    self.lease = Some(lease.clone());
                    return Ok(lease);
                }
                Ok(None) => self.may_hold = false,
                Err(ClientError::Refused(reason) | ClientError::Unable(reason)) => {
                    return Err(SingletonError::Refused(reason));
                }
                Err(error) => {
                    if let Some(held) = log.pass("offer") {
                        warn!(name = &**name, %error, suppressed = held.lines(), "a singleton waits for the founders");
                    }
                }
            }

            sleep(OFFER_PERIOD).await;
        }
    }

    /// Renews the lease, and returns when it has ended.
    async fn keep_renewing(&self, lease: &Lease) {
        let acquired_at = lease.deadline() - VALID_FOR;
        let mut next_renewal = acquired_at + RENEWAL_PERIOD;
        loop {
            sleep_until(next_renewal.min(lease.deadline())).await;
            if !lease.is_valid() {
                return;
            }

            let sent = Instant::now();
            let renewed = Deadline::after(VALID_FOR);
            let request = self.request(LeaseAction::Renew);
            let renewing = self.singleton.replicated.client().lease(request);
            let answer = timeout_at(lease.deadline(), renewing).await;

            // A late answer must not revive a lease that others have already seen as ended.
            if !lease.is_valid() {
                return;
            }
            match answer {
                Ok(Ok(Some(token))) if token == lease.token => *lease.deadline.lock() = renewed,
                // The lease holds until its deadline, and the next renewal may find a leader.
                Ok(Err(error)) => debug!(%error, "a lease is not renewed"),
                // The leader has revoked the lease, or the deadline has passed.
                Ok(Ok(_)) | Err(_) => return,
            }

            next_renewal = sent + RENEWAL_PERIOD;
        }
    }

    fn request(&self, action: LeaseAction) -> LeaseRequest {
        LeaseRequest { name: self.singleton.name.clone(), offer: self.id, action }
    }
}

impl Drop for Offer<'_> {
    fn drop(&mut self) {
        // The task may have passed clones of the lease to other threads, which must see its end before the release.
        if let Some(lease) = &self.lease {
            *lease.deadline.lock() = Deadline::after(Duration::ZERO);
        }

        if !self.may_hold {
            return;
        }

        // The release lets another node begin without waiting for the lease to expire.
        let request = self.request(LeaseAction::Release);
        let replicated = self.singleton.replicated.clone();
        let stopping = self.stopping.clone();
        self.singleton.replicated.runtime.spawn(environment::task(async move {
            if let Err(error) = replicated.client().lease(request).await {
                debug!(%error, "a lease is not released, and expires by itself");
            }

            // A graceful shutdown may go on from here.
            drop(stopping);
        }));
    }
}
