//! The task that owns a node's directory: it stores what the node knows, and creates, opens and removes its replica.
//!
//! - This node's replica of the group is a vote, a log and a state. A replica is *blank* until it has had an
//!   entry of a leader. To *set it aside* is to rename its directory, so that an operator can still export its jobs.
//! - The *epoch* is a number in the cluster's view, which each `dchan recover` raises. A replica runs only in the epoch of
//!   the view.
//! - The *birth* of a group is its founding (see `birth`). Its *first voters* are the founders of that moment.
//! - The node's `Knowledge` is stored beside the replica, and outlasts it. It is `Promised` once the node has agreed to a
//!   birth, `Founding` once it has a first voter's replica, and `Known` once no other birth may replace the group.
//! - A leader *invites* a founder to have it create an empty replica, and *dismisses* a former member to have it give its
//!   replica up.
//! - A *fault* is the text that tells the operator why this node takes no part in the group.
//!
//! A damaged replica stays where it is until a leader invites the node, which proves that the group goes on without it.
//! After any other error, everything is read from the disk again.

use std::{collections::BTreeMap, future::pending, io, path::PathBuf, sync::Arc, time::Duration};

use dchan_core::{
    Node, View,
    internal::{Backoff, environment},
};
use futures::FutureExt;
use openraft::EntryPayload;
use tokio::{
    sync::mpsc,
    task::JoinHandle,
    time::{Instant, sleep_until},
};
use tracing::{info, warn};

use super::{
    engine::{Engine, Order, Reply},
    monitor,
    running::Running,
};
use crate::group::{
    clock::Reading,
    config::{GroupConfig, Timing},
    disk::{
        Disk,
        failure::Failure,
        home::{Aside, Home, Inventory, Knowledge, REPLICA},
        writer::LogWriter,
    },
    network::messages::{Bind, CopyState, Report, Standing},
    state_machine::StateType,
    store::Store,
    types::{Entry, GroupId, Host, LogId, MEMBER_TAG, MemberId, Membership, log_id},
};

/// The range of the delay before the directory is read again after an error.
const FIRST_RETRY: Duration = Duration::from_millis(200);
const LAST_RETRY: Duration = Duration::from_secs(5);

/// The time after which an error no longer counts as a repetition of the one before.
const STABLE_AFTER: Duration = Duration::from_secs(30);

/// For how long a founder waits for its replica before that is a fault.
const INVITATION_TIMEOUT: Duration = Duration::from_secs(10);

/// The number of failed reads in a row from which on the replica counts as damaged.
const MAX_FAILED_READS: u32 = 3;
/// A failed read is in a row with the failure before it if it follows within this time. The time is long, because the
/// verification of a large replica takes minutes after each start to get to the same blob again.
const FAILED_READ_WINDOW: Duration = Duration::from_hours(1);
/// The pause before a replica that is damaged by failed reads is tried again. The whole disk may only have been away.
const UNREADABLE_RETRY: Duration = Duration::from_secs(30);
/// How often the supervisor looks whether an operator has removed a replica that has diverged.
const DIVERGED_CHECK: Duration = Duration::from_secs(5);

/// Why an order was not carried out.
#[derive(Debug, thiserror::Error)]
enum OrderError {
    #[error("{0}")]
    Refused(&'static str),
    /// The directory cannot be used. This also stops the replica.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// The state of the node's replica.
enum State {
    /// Nothing is known of the directory until it is read.
    Unread { read_at: Instant },
    /// There is no replica. A founder that has had one, or knows the group, waits for a leader's invitation.
    Absent { waiting_since: Option<Instant> },
    /// The replica is not open yet, or belongs to a later epoch than the view.
    Closed,
    /// The replica runs. The task is its monitor.
    Running(Arc<Running>, JoinHandle<Option<Failure>>),
    /// The replica is damaged. It is tried again only if failed reads were the cause.
    Damaged { reason: String, retry_at: Option<Instant> },
    /// The replica has committed entries that the leader lacks.
    Diverged,
    /// The replica belongs to the node with the address `owner`.
    Foreign { owner: String },
    /// This version of the program does not understand the files.
    Unsupported { reason: String },
}

/// What becomes of a replica that the node gives up.
#[derive(Clone, Copy)]
enum Disposal {
    Delete,
    SetAside(Aside),
}

/// What wakes the supervisor.
enum Event {
    Closing,
    /// The running replica has ended by itself.
    Ended(Option<Failure>),
    Order(Order, Reply),
    /// The view has changed, or a timer is due.
    Other,
}

/// A replica that was set aside because it has diverged. The node reports it until an operator has removed it.
struct DivergedReplica {
    path: PathBuf,
    /// When to look whether it is still there.
    check_at: Instant,
}

/// The recent failures of the replica. They decide when it is opened again, and whether it counts as damaged.
struct Failures {
    last_at: Option<Instant>,
    /// The number of failed reads in a row.
    failed_reads: u32,
    backoff: Backoff,
}

struct Supervisor {
    engine: Arc<Engine>,
    home: Arc<Home>,
    state: State,
    /// What the directory says of the group.
    knowledge: Option<Knowledge>,
    /// The Raft id of the next replica. It is chosen in advance, because a node names it in its promise, and the first
    /// entry of the group lists the voters by those ids.
    next_member: MemberId,
    /// The error because of which the directory is read again.
    error: Option<String>,
    failures: Failures,
    diverged: Option<DivergedReplica>,
    /// The last view in which `learn_from_tags` has looked for another node's `MEMBER_TAG`.
    searched_view: Option<Arc<View>>,
    /// The value that this node has given its [`MEMBER_TAG`].
    tag: Option<String>,
}

/// Starts the supervisor of a new member.
pub(crate) fn start(node: &Node, config: &GroupConfig, state_type: StateType) -> Arc<Engine> {
    let (engine, orders) = Engine::new(node, Timing::new(&config.times), state_type);
    let supervisor = Supervisor {
        engine: engine.clone(),
        home: Arc::new(Home::new(config)),
        state: State::Unread { read_at: Instant::now() },
        knowledge: None,
        next_member: environment::unpredictable(),
        error: None,
        failures: Failures::new(),
        diverged: None,
        searched_view: None,
        tag: None,
    };

    // The guard cancels `closed` however the task ends, also by a panic or together with its runtime.
    let closed = engine.closed.clone().drop_guard();
    let supervising = supervisor.run(orders).map(|()| drop(closed));
    tokio::spawn(environment::task(supervising.boxed()));
    engine
}

impl Supervisor {
    async fn run(mut self, mut orders: mpsc::Receiver<(Order, Reply)>) {
        let node = self.engine.node.clone();
        let mut view = self.engine.node.view();
        loop {
            view.mark_unchanged();
            let reconciled = self.reconcile().await;
            // A node that closes interrupts the opening of its replica, which must not be published as a fault.
            let is_closing = node.closing().now_or_never().is_some();
            if is_closing {
                break;
            }
            if let Err(error) = reconciled {
                self.on_error(&error).await;
            }
            self.publish();

            let deadline = self.next_deadline();
            let event = tokio::select! {
                biased;
                () = node.closing() => Event::Closing,
                failure = self.state.ended() => Event::Ended(failure),
                Some((order, reply)) = orders.recv() => Event::Order(order, reply),
                Ok(()) = view.changed() => Event::Other,
                () = sleep_until_some(deadline) => Event::Other,
            };

            match event {
                Event::Closing => break,
                Event::Ended(failure) => self.on_ended(failure),
                Event::Order(order, reply) => {
                    let outcome = self.on_order(order).await;
                    // An error means that the sender has stopped waiting.
                    _ = reply.send(outcome);
                }
                Event::Other => {}
            }
        }
        self.stop_replica().await;
    }

    /// Does all that is due without an order: reads the directory, sets aside a replica of an earlier epoch, opens a replica
    /// of the present one, and learns of a group from the tags of other nodes.
    async fn reconcile(&mut self) -> io::Result<()> {
        let epoch = self.engine.epoch();
        match self.state {
            State::Unread { read_at } if read_at > Instant::now() => return Ok(()),
            State::Unread { .. } => self.read_directory(epoch).await?,
            State::Damaged { retry_at: Some(retry_at), .. } if retry_at <= Instant::now() => {
                self.read_directory(epoch).await?
            }
            // Not even the file that names the group is understood, so nothing may be stored in its place.
            State::Unsupported { .. } if self.knowledge.is_none() => return Ok(()),
            _ => {}
        }

        // The cluster was recovered from another node, so all that this node has of the group is void. A promise may
        // have named the next id, so that is replaced too.
        if self.group().is_some_and(|group| group.epoch < epoch) {
            self.give_up_replica(Disposal::SetAside(Aside::Superseded)).await?;
            self.knowledge = None;
            self.next_member = environment::unpredictable();
        }

        let is_current = self.group().is_some_and(|group| group.epoch == epoch);
        if is_current && matches!(self.state, State::Closed) {
            self.open_replica().await?;
        }

        self.learn_from_tags().await?;
        if self.diverged.as_ref().is_some_and(|replica| replica.check_at <= Instant::now()) {
            self.find_diverged().await?;
        }
        self.note_wait_for_replica().await;
        Ok(())
    }

    /// Notes since when this node has been a founder without a replica. That becomes a fault after a while.
    async fn note_wait_for_replica(&mut self) {
        let State::Absent { waiting_since } = self.state else {
            return;
        };

        let has_group =
            matches!(self.knowledge, Some(Knowledge::Founding(_) | Knowledge::Known(_)));
        let needs_replica = has_group && self.is_founder().await;
        let waiting_since = if needs_replica {
            Some(waiting_since.unwrap_or_else(Instant::now))
        } else {
            None
        };
        self.state = State::Absent { waiting_since };
    }

    /// Replaces all that the supervisor knows with what the directory contains.
    async fn read_directory(&mut self, epoch: u32) -> io::Result<()> {
        let open = move |home: &Home| Ok((home.open(epoch)?, home.find_diverged()?));
        let (Inventory { knowledge, has_replica }, diverged) = self.with_home(open).await?;
        self.set_diverged(diverged);

        // A promise has named the id of the next replica, and the group may count on a first voter with that id.
        self.next_member = match knowledge {
            Some(Knowledge::Promised { member, .. }) => member,
            _ => environment::unpredictable(),
        };
        self.knowledge = knowledge;
        self.searched_view = None;

        if has_replica {
            // An earlier error remains a fault until the replica runs again.
            self.state = State::Closed;
        } else {
            self.state = State::Absent { waiting_since: None };
            self.error = None;
        }
        Ok(())
    }

    /// Looks whether a diverged replica is still there.
    async fn find_diverged(&mut self) -> io::Result<()> {
        self.diverged = None;
        let found = self.with_home(Home::find_diverged).await?;
        self.set_diverged(found);
        Ok(())
    }

    fn set_diverged(&mut self, path: Option<PathBuf>) {
        self.diverged = path.map(|path| DivergedReplica {
            // Operators read the path on other nodes, where they do not know the working directory.
            path: std::path::absolute(&path).unwrap_or(path),
            check_at: Instant::now() + DIVERGED_CHECK,
        });
    }

    /// Opens the replica and starts its monitor. If that fails, the state says why.
    async fn open_replica(&mut self) -> io::Result<()> {
        // Loading a large replica takes long, and other nodes get the report meanwhile.
        self.publish();
        // The old state is freed first, so that the node never holds two.
        self.engine.forget_state();

        let engine = self.engine.clone();
        let disk = self.home.disk();
        let opened = tokio::select! {
            biased;
            () = engine.node.closing() => Err(io::Error::other("the node has stopped")),
            opened = engine.scope(load_replica(&engine, &disk).boxed()) => opened,
        };
        let running = match opened {
            Ok(running) => running,
            Err(error) => {
                // The disk keeps its first failure, which may tell more than the error that openraft has passed on.
                disk.fail(&error);
                disk.close().await;
                self.on_ended(disk.failure());
                return Ok(());
            }
        };

        *engine.applied.lock() = running.store.applied.clone();
        *engine.running.lock() = Some(running.clone());
        let monitoring = engine.scope(monitor::run(engine.clone(), running.clone()).boxed());
        self.state = State::Running(running, tokio::spawn(environment::task(monitoring)));
        self.error = None;
        Ok(())
    }

    /// Stores that a group exists if another node announces a replica of it with `MEMBER_TAG` in the view, so that this
    /// node never helps to found a second group.
    async fn learn_from_tags(&mut self) -> io::Result<()> {
        let is_unread = matches!(self.state, State::Unread { .. });
        if is_unread || matches!(self.knowledge, Some(Knowledge::Known(_))) {
            self.searched_view = None;
            return Ok(());
        }

        // A change of the view that concerns only receivers leaves the nodes as they are, and needs no new search.
        let view = self.engine.node.view().borrow().clone();
        let previous = self.searched_view.replace(view.clone());
        if previous.is_some_and(|previous| previous.nodes.ptr_eq(&view.nodes)) {
            return Ok(());
        }

        for (_, group) in self.engine.tagged_nodes() {
            self.learn(group).await?;
        }
        Ok(())
    }

    /// Handles an order, and returns the reply to its sender.
    async fn on_order(&mut self, order: Order) -> Result<(), String> {
        if !self.state.is_understood() {
            return Err(self.fault().unwrap_or_else(|| "it is not ready".into()));
        }

        let outcome = self.carry_out(order).await;
        if let Err(OrderError::Io(error)) = &outcome {
            self.on_error(error).await;
        }

        // The sender reads the report as soon as it has the reply.
        self.publish();
        outcome.map_err(|error| error.to_string())
    }

    async fn carry_out(&mut self, order: Order) -> Result<(), OrderError> {
        if order.group().epoch != self.engine.epoch() {
            return Err(OrderError::Refused("it is in another epoch"));
        }

        match order {
            Order::Bind(bind) => self.bind(bind).await?,
            Order::Begin { group, voters } => self.begin(group, voters).await?,
            Order::Adopt { group, member } => self.adopt(group, member).await?,
            Order::Invite(group) => self.accept_invitation(group).await?,
            Order::Dismiss { group, since } => self.dismiss(group, since).await?,
            Order::Learn(group) => self.learn(group).await?,
        }
        Ok(())
    }

    /// Promises to take part in no birth with a lower ballot. Gives up the replica of a birth that the new one replaces.
    async fn bind(&mut self, bind: Bind) -> Result<(), OrderError> {
        let Bind { ballot, group, votes, replaces } = bind;
        let is_damaged = matches!(self.state, State::Damaged { .. });
        let is_lost = is_damaged || matches!(self.state, State::Absent { .. });

        let replaces_birth = match self.knowledge {
            // A node that knows no birth, and is not to vote in this one, has nothing to store.
            None if !votes => return Ok(()),
            None => false,
            Some(Knowledge::Promised {
                ballot: promised_ballot, group: promised_group, ..
            }) => {
                // Two founders can choose the same ballot. The random parts of their groups' ids then decide.
                let is_outbid = (promised_ballot, promised_group.random) > (ballot, group.random);
                if is_outbid || promised_group.epoch > group.epoch {
                    return Err(OrderError::Refused("it has promised a later ballot"));
                }
                false
            }
            Some(Knowledge::Founding(unfinished)) if replaces == Some(unfinished) => {
                if !is_lost {
                    // The earlier birth may have elected a leader since the survey.
                    let is_blank = self.stop_if_blank().await;
                    if !is_blank {
                        return Err(OrderError::Refused("it knows another group"));
                    }
                }
                true
            }
            Some(_) => return Err(OrderError::Refused("it knows another group")),
        };

        // The promise is stored before the old replica goes. After a crash in between, the node finds that replica and is
        // back in the old birth. That is safe, because it has not answered yet.
        let promise = Knowledge::Promised { ballot, group, member: self.next_member };
        self.store_knowledge(promise).await?;
        if replaces_birth {
            let disposal = if is_damaged {
                Disposal::SetAside(Aside::Damaged)
            } else {
                Disposal::Delete
            };
            self.give_up_replica(disposal).await?;
        }
        Ok(())
    }

    /// Creates the first replica of a group, with the first voters in its first entry. That decides the birth.
    async fn begin(
        &mut self,
        group: GroupId,
        voters: BTreeMap<MemberId, Host>,
    ) -> Result<(), OrderError> {
        let is_promised = match self.knowledge {
            Some(Knowledge::Promised { group: promised_group, .. }) => promised_group == group,
            _ => false,
        };
        if !is_promised || !voters.contains_key(&self.next_member) {
            return Err(OrderError::Refused("another founder has a later ballot"));
        }

        let first = Entry {
            log_id: log_id(0, 0),
            payload: EntryPayload::Membership(Membership::from(voters)),
        };
        self.create_replica(Knowledge::Founding(group), Some(first)).await?;
        Ok(())
    }

    /// Creates the empty replica of a first voter, if `member` is the id that this node has promised. Only a group that
    /// has begun addresses its members, so this overrides a promise to another birth.
    async fn adopt(&mut self, group: GroupId, member: MemberId) -> io::Result<()> {
        let has_promised = matches!(self.knowledge, Some(Knowledge::Promised { .. }));
        if has_promised && member == self.next_member {
            self.create_replica(Knowledge::Founding(group), None).await?;
        }
        Ok(())
    }

    /// Follows the invitation of a leader: replaces any replica that is of no use to the group with an empty one.
    async fn accept_invitation(&mut self, group: GroupId) -> Result<(), OrderError> {
        let disposal = match self.state {
            State::Running(..) if self.group() == Some(group) => return Ok(()),
            State::Running(..) => {
                // The replica of another group may go only if it cannot have any jobs.
                let is_blank = self.stop_if_blank().await;
                if !is_blank {
                    return Err(OrderError::Refused(
                        "it has a copy of another group: stop it, and move its directory `replicated` away",
                    ));
                }
                Disposal::Delete
            }
            State::Damaged { .. } => Disposal::SetAside(Aside::Damaged),
            State::Diverged => Disposal::SetAside(Aside::Diverged),
            State::Foreign { .. } => Disposal::SetAside(Aside::Foreign),
            // The view has reached the epoch of the replica only just now.
            State::Closed if !self.is_ahead_of_view() => {
                return Err(OrderError::Refused("it is opening its copy"));
            }
            // The replica stems from a recovery that was not finished, or there is none to give up.
            _ => Disposal::SetAside(Aside::Superseded),
        };
        self.give_up_replica(disposal).await?;

        self.store_knowledge(Knowledge::Known(group)).await?;
        info!(%group, "this node gets a copy of the replicated queues");
        self.create_replica(Knowledge::Known(group), None).await?;
        Ok(())
    }

    /// Gives up the replica, because the committed configuration in the entry `since` does not need it.
    async fn dismiss(&mut self, group: GroupId, since: LogId) -> Result<(), OrderError> {
        let is_known = self.knowledge == Some(Knowledge::Known(group));
        if !is_known || self.is_founder().await {
            return Err(OrderError::Refused("it is a founder, or knows another group"));
        }

        match &self.state {
            State::Running(running, _) => {
                // The request may have been overtaken by a later configuration that has this member.
                let members = running.members();
                let is_later = *members.log_id() > Some(since);
                if is_later && members.get_node(&running.store.member).is_some() {
                    return Err(OrderError::Refused("it has become a member again"));
                }

                self.give_up_replica(Disposal::Delete).await?;
                info!("this node is no founder, so its copy of the replicated queues is deleted");
            }
            State::Damaged { .. } => {
                self.give_up_replica(Disposal::SetAside(Aside::Damaged)).await?
            }
            State::Diverged => self.give_up_replica(Disposal::SetAside(Aside::Diverged)).await?,
            State::Foreign { .. } => {
                self.give_up_replica(Disposal::SetAside(Aside::Foreign)).await?
            }
            _ => {}
        }
        Ok(())
    }

    /// Stores that a group exists, unless the node has a replica of another one. A first voter that has only promised so
    /// far also creates and starts its replica.
    async fn learn(&mut self, group: GroupId) -> io::Result<()> {
        let has_replica = !matches!(self.state, State::Absent { .. });
        match self.knowledge {
            Some(Knowledge::Known(_)) => Ok(()),
            Some(Knowledge::Founding(own)) if has_replica && !own.may_be(group) => Ok(()),
            // The group may need this first voter for a majority, even if it has promised a later ballot since.
            Some(Knowledge::Promised { .. }) if !has_replica => {
                self.create_replica(Knowledge::Known(group), None).await
            }
            _ => self.store_knowledge(Knowledge::Known(group)).await,
        }
    }

    /// Creates a replica whose log is empty or has the entry `first`, and starts it.
    async fn create_replica(
        &mut self,
        knowledge: Knowledge,
        first: Option<Entry>,
    ) -> io::Result<()> {
        // No id serves for two replicas, because the second one could vote again in a term of the first.
        let member = std::mem::replace(&mut self.next_member, environment::unpredictable());
        let create = move |home: &Home| {
            home.create_replica(|disk| {
                // The group's clock starts at 0 in a new replica. The first message of a leader sets it.
                let mut log = LogWriter::create(disk, knowledge.group(), member, Reading::at(0))?;
                if let Some(entry) = &first {
                    log.append(entry)?;
                }
                log.flush(Reading::at(0))
            })
        };
        self.with_home(create).await?;

        // This replaces a promise with the id before the replica starts, so only the replica has its id by then.
        self.store_knowledge(knowledge).await?;
        self.state = State::Closed;
        self.open_replica().await
    }

    /// Stops the replica if there is one, and deletes it or sets it aside.
    async fn give_up_replica(&mut self, disposal: Disposal) -> io::Result<()> {
        if matches!(self.state, State::Absent { .. }) {
            return Ok(());
        }

        self.stop_replica().await;
        match disposal {
            Disposal::Delete => self.with_home(Home::remove_replica).await?,
            Disposal::SetAside(aside) => self.set_aside(aside).await?,
        }

        self.failures.failed_reads = 0;
        self.state = State::Absent { waiting_since: None };
        self.engine.forget_state();
        self.engine.clock.reset();
        Ok(())
    }

    /// Moves the stopped replica out of the way, and tells the operator where it is.
    async fn set_aside(&mut self, aside: Aside) -> io::Result<()> {
        let path = self.with_home(move |home| home.set_aside(aside)).await?;
        if matches!(aside, Aside::Diverged) {
            self.set_diverged(Some(path.clone()));
        }

        let reason = match aside {
            Aside::Damaged => "it is damaged",
            Aside::Diverged => "it has confirmed changes that the other founders have lost",
            Aside::Foreign => "it belongs to another node",
            Aside::Superseded => "the cluster was recovered from another node",
        };
        warn!(path = %path.display(), "this node's copy of the replicated queues is set aside, because {reason}");
        Ok(())
    }

    /// Stops the running replica if it is blank. Returns whether the replica has stopped and is blank.
    async fn stop_if_blank(&mut self) -> bool {
        let State::Running(running, _) = &self.state else {
            return false;
        };
        let store = running.store.clone();
        if store.is_blank() {
            self.stop_replica().await;
        }

        // An entry may have arrived while the replica was stopping.
        store.is_blank()
    }

    /// Stops the replica if it runs. It is opened again unless the caller changes the state.
    async fn stop_replica(&mut self) {
        let State::Running(running, _) = &self.state else {
            return;
        };

        running.stop.cancel();
        if let Some(failure) = self.state.ended().await {
            warn!(?failure, "the copy of the replicated queues has failed while it was closed");
        }
        *self.engine.running.lock() = None;
        self.state = State::Closed;
    }

    /// Chooses the next state after the replica has ended, or has failed to open.
    fn on_ended(&mut self, failure: Option<Failure>) {
        *self.engine.running.lock() = None;
        match failure {
            None => self.state = State::Closed,
            Some(Failure::Damaged(reason)) => {
                self.state = State::Damaged { reason, retry_at: None }
            }
            Some(Failure::Diverged) => self.state = State::Diverged,
            Some(Failure::Foreign(owner)) => self.state = State::Foreign { owner },
            Some(Failure::Unreadable(reason)) => self.on_unreadable(reason),
            Some(Failure::Unsupported(reason)) => self.state = State::Unsupported { reason },
            Some(Failure::Transient(reason)) => self.retry_later(reason),
        }
    }

    /// Handles an error of the supervisor's own work on the directory, whose content is unknown afterwards.
    async fn on_error(&mut self, error: &io::Error) {
        self.stop_replica().await;
        match Failure::from(error) {
            Failure::Unsupported(reason) => self.state = State::Unsupported { reason },
            _ => self.retry_later(error.to_string()),
        }
    }

    /// Handles a read that the disk has failed. Some file systems report wrong checksums in that way, so a failure that
    /// keeps coming back is damage.
    fn on_unreadable(&mut self, reason: String) {
        self.failures.count_failed_read();
        self.retry_later(reason.clone());

        if self.failures.failed_reads >= MAX_FAILED_READS {
            self.state =
                State::Damaged { reason, retry_at: Some(Instant::now() + UNREADABLE_RETRY) };
        }
    }

    /// Has the directory read again after a backoff.
    fn retry_later(&mut self, reason: String) {
        let read_at = self.failures.schedule_retry();
        self.state = State::Unread { read_at };
        self.error = Some(reason);
    }

    /// Returns when the supervisor must wake up, even if nothing else happens.
    fn next_deadline(&self) -> Option<Instant> {
        let of_state = match self.state {
            // Nothing else is done until the directory is read.
            State::Unread { read_at } => return Some(read_at),
            State::Damaged { retry_at, .. } => retry_at,
            // At this time, the wait becomes a fault that must be published. After it, nothing is left to do.
            State::Absent { waiting_since: Some(since) } => {
                Some(since + INVITATION_TIMEOUT).filter(|deadline| *deadline > Instant::now())
            }
            _ => None,
        };
        let of_diverged = self.diverged.as_ref().map(|replica| replica.check_at);
        [of_state, of_diverged].into_iter().flatten().min()
    }

    /// Writes what the node knows of the group to its directory, unless that is unchanged.
    async fn store_knowledge(&mut self, knowledge: Knowledge) -> io::Result<()> {
        if self.knowledge != Some(knowledge) {
            self.with_home(move |home| home.store(knowledge)).await?;
            self.knowledge = Some(knowledge);
        }
        Ok(())
    }

    /// Runs a task on the directory, on a thread that may block.
    async fn with_home<T: Send + 'static>(
        &mut self,
        task: impl FnOnce(&Home) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let home = self.home.clone();
        environment::spawn_blocking(move || task(&home)).await?
    }

    /// Returns whether this node is known to be a founder.
    async fn is_founder(&self) -> bool {
        let founders = self.engine.node.founders().await.unwrap_or_default();
        founders.iter().any(|founder| founder.id == self.engine.node.id())
    }

    fn group(&self) -> Option<GroupId> {
        self.knowledge.map(Knowledge::group)
    }

    /// Publishes the state to other nodes, in the view, and to the user.
    fn publish(&mut self) {
        let fault = self.fault();
        *self.engine.report.lock() = self.report(fault.clone());

        let known_group = match self.knowledge {
            Some(Knowledge::Known(group)) => Some(group),
            _ => None,
        };
        self.update_tag(known_group);

        let is_new_fault = self.engine.status.borrow().fault != fault;
        if is_new_fault && let Some(fault) = &fault {
            warn!("{fault}");
        }
        self.engine.update_status(|status| {
            status.has_read |= !matches!(self.state, State::Unread { .. });
            status.is_known = known_group.is_some();
            // Without a replica, the wait for one is the only fault.
            status.awaits_replica = fault.is_some() && matches!(self.state, State::Absent { .. });
            status.fault = fault;
            status.diverged =
                self.diverged.as_ref().map(|replica| replica.path.display().to_string());
        });
    }

    /// Tags this node in the view while it has a replica of a group that is known to exist.
    fn update_tag(&mut self, known_group: Option<GroupId>) {
        let has_replica = match self.state {
            // The tag stays as it is until the directory is read again.
            State::Unread { .. } => self.tag.is_some(),
            State::Absent { .. } => false,
            _ => true,
        };
        let tag = match known_group {
            Some(group) if has_replica => Some(group.to_string()),
            _ => None,
        };

        if tag != self.tag {
            self.engine.node.set_reserved_tag(MEMBER_TAG, tag.clone());
            self.tag = tag;
        }
    }

    /// Describes this node for the surveys of other nodes.
    fn report(&self, fault: Option<String>) -> Report {
        let epoch = self.engine.epoch();
        let standing = match self.knowledge {
            // A group that exists stays known, whatever has happened to the directory since.
            Some(Knowledge::Known(group)) => Standing::Known(group),
            _ if !self.state.is_understood() => Standing::Unread,
            // `Engine::report` replaces the last two fields if the replica runs. Any other replica may have entries.
            Some(Knowledge::Founding(group)) => {
                Standing::Founding { group, is_blank: false, voters: Vec::new() }
            }
            Some(Knowledge::Promised { ballot, .. }) => Standing::Free { epoch, ballot },
            None => Standing::Free { epoch, ballot: 0 },
        };

        let replica = match self.state {
            State::Running(..) => CopyState::Running,
            State::Absent { .. } => CopyState::Absent,
            State::Damaged { .. } | State::Diverged | State::Foreign { .. } => CopyState::Unusable,
            State::Closed if self.is_ahead_of_view() => CopyState::Unusable,
            State::Closed | State::Unread { .. } | State::Unsupported { .. } => {
                CopyState::Unavailable
            }
        };
        let member = match &self.state {
            State::Running(running, _) => running.store.member,
            _ => self.next_member,
        };
        Report { standing, copy: replica, member, fault }
    }

    /// Returns whether the replica is of a later epoch than the view: it was recovered, and the membership was not.
    fn is_ahead_of_view(&self) -> bool {
        self.group().is_some_and(|group| group.epoch > self.engine.epoch())
    }

    /// Tells the operator why this node takes no part in the group, and what to do. `None` if nothing is wrong.
    fn fault(&self) -> Option<String> {
        let replica_dir = self.home.path.join(REPLICA);
        let path = replica_dir.display();
        let fault = match &self.state {
            State::Diverged => format!(
                "the copy of the replicated queues in {path} has confirmed changes that their leader lacks, because \
                 other founders were started from older files. It is set aside as soon as a majority of the founders \
                 without this one has a leader. If there can be no such majority, run `dchan recover` on one founder"
            ),
            State::Foreign { owner } => format!(
                "the copy of the replicated queues in {path} belongs to another node, which ran at {owner}. It is set \
                 aside and replaced as soon as a majority of the founders without this one has a leader. If there can \
                 be no such majority, run `dchan recover` on one founder"
            ),
            State::Damaged { reason, .. } => format!(
                "the copy of the replicated queues in {path} is damaged ({reason}). It stays as it is until a \
                 majority of the founders without this one has a leader, and is then replaced. If there can be no \
                 such majority, run `dchan recover` on a founder with an intact copy. If this is the only copy, \
                 stop the node and run `dchan salvage` on its data directory"
            ),
            State::Unsupported { reason } => format!(
                "this version of dchan cannot use the copy of the replicated queues in {path} ({reason}): start \
                 the version that the other founders run, or a later one"
            ),
            State::Closed if self.is_ahead_of_view() => format!(
                "the copy of the replicated queues in {path} belongs to a recovery that was not finished: stop the \
                 node, and repeat `dchan recover`"
            ),
            State::Absent { waiting_since: Some(since) } if since.elapsed() >= INVITATION_TIMEOUT => {
                "this founder has no copy of the replicated queues, and gets one as soon as a majority of their \
                 copies has a leader. `dchan top` shows whether they have one, and why it sends none"
                    .into()
            }
            State::Absent { .. } | State::Running(..) => return None,
            State::Unread { .. } | State::Closed => {
                // Without an error, the replica is merely about to be opened.
                let error = self.error.as_ref()?;
                format!(
                    "the copy of the replicated queues in {path} has stopped, and is opened again shortly. Check the \
                     disk and its free space: {error}"
                )
            }
        };
        Some(fault)
    }
}

impl State {
    /// Returns whether the directory has been read, and this program understands its files.
    fn is_understood(&self) -> bool {
        !matches!(self, Self::Unread { .. } | Self::Unsupported { .. })
    }

    /// Waits until a running replica has ended, and for ever in any other state. The caller must then change the state,
    /// because the task must not be awaited again.
    async fn ended(&mut self) -> Option<Failure> {
        let Self::Running(running, task) = self else {
            return pending().await;
        };
        match task.await {
            Ok(failure) => failure,
            // The monitor has panicked or was cancelled, so it has not stopped the disk.
            Err(error) => {
                running.store.disk.fail(&error.into());
                running.store.disk.failure()
            }
        }
    }
}

impl Failures {
    fn new() -> Self {
        Self { last_at: None, failed_reads: 0, backoff: new_backoff() }
    }

    /// Counts a failed read. Call this before [`schedule_retry`](Self::schedule_retry) notes the same failure.
    fn count_failed_read(&mut self) {
        if self.last_at.is_some_and(|last| last.elapsed() > FAILED_READ_WINDOW) {
            self.failed_reads = 0;
        }
        self.failed_reads = self.failed_reads.saturating_add(1);
    }

    /// Notes a failure, and returns when to try again.
    fn schedule_retry(&mut self) -> Instant {
        let now = Instant::now();
        if self.last_at.is_some_and(|last| now - last > STABLE_AFTER) {
            self.backoff = new_backoff();
        }
        self.last_at = Some(now);
        now + self.backoff.next_wait()
    }
}

fn new_backoff() -> Backoff {
    Backoff::new(FIRST_RETRY, LAST_RETRY, fastrand::Rng::with_seed(environment::unpredictable()))
}

/// Reads the files of a replica, and starts openraft on them. Call this in a [scope](Engine::scope).
async fn load_replica(engine: &Engine, disk: &Arc<Disk>) -> io::Result<Arc<Running>> {
    // The replica answers no leader while it loads, so a lease that it has granted runs out meanwhile.
    let silent_since = Instant::now();

    let task_disk = disk.clone();
    let state_type = engine.state_type;
    let clock = engine.clock.clone();
    let store = disk.run(move || Store::open(&task_disk, state_type, clock)).await?;

    Running::start(engine.node.clone(), engine.timing, engine.clock.clone(), store, silent_since)
        .await
}

/// Sleeps until the deadline, or for ever if there is none.
async fn sleep_until_some(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => sleep_until(deadline).await,
        None => pending().await,
    }
}
