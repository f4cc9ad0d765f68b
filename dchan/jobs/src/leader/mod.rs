//! What the leader does during one term.
//!
//! Clients' requests and workers' outcomes gather in the [`Agenda`]. The [`proposer`] turns all of them into one entry
//! at a time, and lends the next jobs in the same entry. A [`feeder`] for each queue hands lent jobs to workers.
//! Meanwhile, the [`search`] looks for the jobs that earlier leaders have lent, and the [`canceller`] for those that must
//! stop. The [`timetable`] adds the ticks of schedules to the entries, by the time that [`clocks`] finds. A term that
//! ends as planned ends with a [`handover`].
//!
//! | word | meaning |
//! |---|---|
//! | to *lend* a job, a *loan* | The log says that a worker may have the job. [`loans`] has the state of each lent job. |
//! | a *held* job | The job is lent ahead, and no worker has got it yet. |
//! | to *hand out* a job | The feeder sends a held job to a worker. |
//! | to *give back* a job | The loan of a held job ends unused, and the job waits again. |
//! | a *counted* loan | The loan uses an attempt even if no worker has the job after a failover. |
//! | to *settle* a loan | The job's outcome goes on the agenda, and ends the loan once it is committed. |
//! | a *bundle* | The commands that a client sends in one request. |
//! | a *group* | The jobs of a queue that were pushed with the same group name, such as those of one tenant. |
//! | *Raft time* | The monotonic clock that the members of the Raft group share. A parameter `now` is by this clock. |
//! | the *leader's lease* | A majority has answered so recently that no other leader can have been elected. |
//!
//! The tasks wake each other as follows.
//!
//! | sleeper | on | woken by |
//! |---|---|---|
//! | proposer | `has_news` | [`Leader::answer`], [`Leader::skip`], the feeders, the search and the clocks |
//! | a feeder | `Lending::feeder` | the proposer after a commit, [`Leader::stop_feeding`] and [`Leader::skip`] |
//! | canceller | `has_cancellations` | the proposer, after each commit while any job is cancelled |
//! | clocks | `has_schedules` | the proposer, after a commit that has changed a schedule |
//! | [`room`] | `has_room_news` | a request for room, and the proposer after each commit while any producer waits |
//!
//! The agenda's lock is taken before that of the state.

mod action_log;
mod admission;
mod agenda;
mod backups;
mod browse;
mod busy_nodes;
mod canceller;
mod capacity;
mod clocks;
mod content_pool;
mod contents;
mod crashes;
mod deletion;
mod dispatch;
mod drain;
mod fan_out;
mod feeder;
mod filter;
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) mod fuzzing;
mod group_pacers;
mod handover;
mod leases;
mod lending;
mod loans;
mod losses;
mod pacer;
mod proposal;
mod proposer;
mod queries;
mod read_ahead;
mod redeliveries;
mod refusals;
mod report;
mod room;
mod round_robin;
mod scanner;
mod search;
mod timetable;
mod topic_activity;
mod turns;
#[cfg(test)]
mod turns_tests;
mod until_begun;
mod watches;

use std::{sync::Arc, time::Duration};

use dchan_core::{
    CallContext, Links, LogLimit, Node, NodeId,
    internal::{FencedOutcome, environment::in_order},
};
use dchan_raft::internal::{Group, Term};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, OnceCell, oneshot, watch},
    task::JoinSet,
    time::{Instant, sleep},
};

use self::{
    agenda::{Agenda, Requester},
    capacity::Resources,
    content_pool::ContentPool,
};
use crate::{
    base::wall_clock::WallClock,
    protocol::{Answer, Request},
    state::{PacedState, State, raft_time},
    view::budget::Budget,
};

pub(crate) use self::queries::describe_for_export;

/// How often a leader that waits checks that it still has its lease, or its majority.
const LEASE_CHECK_PERIOD: Duration = Duration::from_millis(100);

/// How long a request waits for its commit. Followers whose disks hang or are full still answer heartbeats.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);

/// The time after which an entry counts as stuck, if the disks are too full.
const FULL_TIMEOUT: Duration = Duration::from_secs(1);

/// This node as the leader of the replicated queues, for one term.
pub struct Leader {
    node: Node,
    raft: Group<State>,
    term: Term<State>,
    /// When the term began.
    began: Instant,
    agenda: Mutex<Agenda>,
    backups: backups::Backups,
    /// Held for each page of a selection, so that all scans together take one core at most.
    scan_turn: tokio::sync::Mutex<()>,
    /// Wakes the proposer.
    has_news: Notify,
    /// Wakes the task that compares the clocks.
    has_schedules: Notify,
    /// Wakes the canceller.
    has_cancellations: Notify,
    /// Wakes the task that grants room.
    has_room_news: Notify,
    /// Set once the [`handover`] is prepared.
    prepared: OnceCell<()>,
    wall_clock: WallClock,
    /// The smallest limit on memory among the founders, if any is known.
    budget: watch::Receiver<Option<Budget>>,
    contents: Arc<ContentPool>,
    log: LogLimit,
    /// When the leader last checked whether memory or disk space is getting short.
    shortages_checked_at: Mutex<Instant>,
    shortage_log: LogLimit,
}

impl Leader {
    pub(crate) fn new(
        node: Node,
        raft: Group<State>,
        term: Term<State>,
        wall_clock: WallClock,
        budget: watch::Receiver<Option<Budget>>,
    ) -> Arc<Self> {
        let agenda = Mutex::new(raft.read(|state| Agenda::new(state, raft.now())));
        Arc::new(Self {
            node,
            raft,
            term,
            agenda,
            backups: Default::default(),
            scan_turn: Default::default(),
            began: Instant::now(),
            has_news: Notify::new(),
            has_schedules: Notify::new(),
            has_cancellations: Notify::new(),
            has_room_news: Notify::new(),
            prepared: OnceCell::new(),
            wall_clock,
            budget,
            contents: Arc::default(),
            log: LogLimit::default(),
            shortages_checked_at: Mutex::new(Instant::now()),
            shortage_log: LogLimit::new(1, Duration::from_secs(60)),
        })
    }

    /// Leads until the term ends or the node closes.
    pub(crate) async fn run(self: &Arc<Self>) {
        let mut feeders = JoinSet::new();

        // The term goes on after the search and after the preparation of a handover, so these two futures never complete.
        let searching = async {
            search::run(self).await;
            std::future::pending().await
        };
        let handing_over = async {
            self.term.before_handover(self.prepare_handover()).await;
            std::future::pending().await
        };

        tokio::select! {
            biased;
            () = self.node.closing() => {}
            () = self.term.ended() => {}
            () = handing_over => {}
            () = proposer::run(self, &mut feeders) => {}
            () = searching => {}
            () = canceller::run(self) => {}
            () = clocks::run(self) => {}
            () = room::run(self) => {}
        }

        self.agenda.lock().close();
        feeders.shutdown().await;
    }

    /// Handles a request. Returns `None`, and has changed nothing, unless a majority follows this leader.
    pub(crate) async fn answer(self: &Arc<Self>, request: Request) -> Option<Answer> {
        search::wait_for_unclaimed(self, &request).await;
        canceller::wait_for_ids(self, &request).await;

        match request {
            Request::Query(query) => {
                // A leader that has been replaced without knowing it would answer from an outdated state.
                self.term.confirm().await.ok()?;
                queries::answer(self, query).await
            }
            Request::Lease(request) => leases::answer(self, request).await,
            Request::Backup(request) => backups::answer(self, request).await,
            Request::Room(request) => room::answer(self, request).await,
            request => self.commit(request).await,
        }
    }

    /// Puts a request on the agenda, and waits for its entry. Returns `None` like [`answer`](Self::answer).
    async fn commit(&self, request: Request) -> Option<Answer> {
        if !self.term.has_majority() {
            return None;
        }
        if let Some(selection) = request.selection()
            && selection.needs_running_jobs_known()
            && let Some(reason) = search::why_waiting_unknown(self, &selection.queue)
        {
            return Some(Answer::NotYet(reason));
        }

        // Outcomes are never refused, because the process that reports them is about to exit.
        if let Request::Outcomes(outcomes) = &request {
            self.on_last_outcomes(outcomes);
        } else if let Some(reason) = self.why_stuck() {
            return Some(Answer::Full(reason));
        }

        let (answer, answered) = oneshot::channel();
        let node = CallContext::current().map(|call| call.from());
        self.agenda.lock().add_request(request, Requester { node, answer })?;
        self.has_news.notify_one();

        // From here on the request may take effect, so giving up must not claim that nothing has changed.
        Some(tokio::select! {
            biased;
            answer = answered => answer.unwrap_or(Answer::Unconfirmed),
            () = self.wait_until_unable_to_commit() => Answer::Unconfirmed,
            () = sleep(COMMIT_TIMEOUT) => Answer::Unconfirmed,
        })
    }

    /// Commits all outcomes and returns that have arrived so far, and returns whether that is confirmed.
    ///
    /// A node that stops waits for this. So it gives up as soon as too many founders are gone, which the leader's
    /// majority would show only an election timeout later.
    pub(crate) async fn commit_outcomes(&self) -> bool {
        // This request has no content. It only waits until all before it is committed.
        let committing = self.commit(Request::Outcomes(Vec::new()));
        tokio::select! {
            biased;
            answer = committing => matches!(answer, Some(Answer::Committed)),
            () = self.wait_until_majority_disconnected() => false,
        }
    }

    /// Returns once the voters that are still connected are no majority, or the node has stopped.
    pub(crate) async fn wait_until_majority_disconnected(&self) {
        let replicas = self.raft.status().borrow().copies.clone();
        let voting = replicas.iter().filter(|replica| replica.votes).map(|replica| replica.node);
        let voters = voting.clone().count();
        let followers: Vec<_> = voting.filter(|node| *node != self.node.id()).collect();

        // A node that has left the view has no link at all.
        let lacks_majority = |links: &Links| {
            let is_gone = |node: &NodeId| links.get(node).is_none_or(|link| !link.alive);
            let gone = followers.iter().copied().filter(is_gone).count();
            gone > 0 && voters - gone <= voters / 2
        };
        let mut links = self.node.links();
        let _has_stopped = in_order(links.wait_for(lacks_majority)).await.is_err();
    }

    /// Returns once the leader has lost its majority, or an entry is stuck on full disks.
    async fn wait_until_unable_to_commit(&self) {
        sleep(LEASE_CHECK_PERIOD).await;
        while self.term.has_majority() && self.why_stuck().is_none() {
            sleep(LEASE_CHECK_PERIOD).await;
        }
    }

    fn resources(&self) -> Resources {
        // The jobs of an event share its bytes in the log, but a compaction or a snapshot writes each copy.
        let spare_disk = self
            .term
            .spare_space()
            .map(|spare| spare.saturating_sub(self.raft.shared_bytes()));
        Resources {
            budget: self.budget.borrow().clone(),
            spare_disk,
            contents: self.contents.used(),
        }
    }

    /// Returns the number of recoveries of the cluster.
    fn epoch(&self) -> u32 {
        // A fence has the epoch in its upper half, and the Raft term in its lower half.
        (self.term.fence() >> 32) as u32
    }

    /// Returns a reason if the disks are so full that not even the refusal of a push can be committed.
    fn why_stuck(&self) -> Option<String> {
        let proposed_at = self.agenda.lock().proposed_at?;
        if proposed_at.elapsed() >= FULL_TIMEOUT {
            self.term.lack_of_room()
        } else {
            None
        }
    }

    /// Hands out no more jobs in this term, and gives back those that are held. Outcomes are still committed.
    pub(crate) fn stop_feeding(&self) {
        self.with(|agenda, state| agenda.stop_feeding(state));
        self.has_news.notify_one();
    }

    /// Stops feeding, and leaves no job that the next leader would miss.
    pub(crate) async fn prepare_handover(&self) {
        self.prepared.get_or_init(|| handover::prepare(self)).await;
    }

    /// Moves the clocks of a test cluster forward, by `most` or until a tick, a delay or an expiry is due. Returns how far.
    pub fn skip(&self, most: Duration) -> Duration {
        let now = raft_time(self.raft.now());
        let step = self.with(|agenda, state| {
            let first_due = state.next_due().into_iter().chain(agenda.timetable.first_due()).min();
            let step = match first_due {
                Some(due) => Duration::from_millis(due.saturating_sub(now)).min(most),
                None => most,
            };

            self.raft.skip(step);
            agenda.has_skipped |= !step.is_zero();
            self.wall_clock.skip(step);
            agenda.wake_feeders();
            step
        });

        self.has_news.notify_one();
        step
    }

    /// Settles the loans whose outcomes a process reports as it exits. The request that brings them then only waits for
    /// their commit.
    fn on_last_outcomes(&self, outcomes: &[FencedOutcome]) {
        self.with(|agenda, state| search::on_last_outcomes(self, agenda, state, outcomes));
    }

    /// Runs `work` under the locks of the agenda and of the state.
    fn with<R>(&self, work: impl FnOnce(&mut Agenda, &State) -> R) -> R {
        self.with_mut(|agenda, state| work(agenda, state))
    }

    /// Like [`with`](Self::with), for work that marks the groups which must wait for their rate (`PacedState`). Nothing
    /// else in the state can be changed through this.
    fn with_mut<R>(&self, work: impl FnOnce(&mut Agenda, &mut PacedState<'_>) -> R) -> R {
        let mut agenda = self.agenda.lock();
        self.raft.annotate(|state| work(&mut agenda, state))
    }
}
