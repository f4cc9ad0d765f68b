//! The task that owns a node's directory: it stores what the node knows, and creates, opens and removes its copy.
//!
//! A copy runs only in the epoch of the view. A damaged copy stays where it is until a leader invites the node, which
//! proves that the group goes on without it. After any other error, everything is read from the disk again.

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
        failure::Failure,
        home::{Aside, COPY, Home, Knowledge},
        writer::LogWriter,
    },
    network::messages::{Bind, CopyState, Report, Standing},
    state_machine::StateType,
    store::Store,
    types::{Entry, GroupId, Host, LogId, MEMBER_TAG, MemberId, Membership, TARGET, log_id},
};

/// The range of the delay before the directory is read again after an error.
const FIRST_RETRY: Duration = Duration::from_millis(200);
const LAST_RETRY: Duration = Duration::from_secs(5);

/// The time after which an error no longer counts as a repetition of the one before.
const STABLE_AFTER: Duration = Duration::from_secs(30);

/// For how long a founder waits for its copy before that is a fault.
const INVITATION_TIMEOUT: Duration = Duration::from_secs(10);

/// So many failed reads in a row are damage.
const MAX_FAILED_READS: u32 = 3;
/// Failed reads are in a row within this time. After a start, the verification of a large copy takes minutes.
const UNREADABLE_MEMORY: Duration = Duration::from_secs(3600);
/// The pause before such a copy is tried again. The whole disk may have been away.
const UNREADABLE_RETRY: Duration = Duration::from_secs(30);
/// How often the supervisor looks whether an operator has removed a copy that has diverged.
const DIVERGED_CHECK: Duration = Duration::from_secs(5);

/// Whether an order was carried out, or why it was refused. An I/O error stops the copy.
type Outcome = io::Result<Result<(), &'static str>>;

enum State {
    /// The directory is to be read at this time. Nothing is known of it until then.
    Unread(Instant),
    /// There is no copy. If this node is a founder that has had one or knows the group, it has been waiting since then.
    Absent(Option<Instant>),
    /// The copy is not open yet, or belongs to a later epoch than the view.
    Closed,
    Running(Arc<Running>, JoinHandle<Option<Failure>>),
    /// It may be tried again at a time.
    Damaged(String, Option<Instant>),
    /// It has committed entries that the leader lacks.
    Diverged,
    /// It belongs to the node with this address.
    Foreign(String),
    Unsupported(String),
}

enum Event {
    Closing,
    Ended(Option<Failure>),
    Order(Order, Reply),
    /// The view has changed, or a timer is due.
    Other,
}

struct Supervisor {
    engine: Arc<Engine>,
    home: Arc<Home>,
    state: State,
    knowledge: Option<Knowledge>,
    /// The id of the next copy.
    next_member: MemberId,
    /// The error because of which the directory is read again.
    error: Option<String>,
    failed_at: Option<Instant>,
    failed_reads: u32,
    /// A copy that was set aside because it has diverged, and when to look for it again.
    diverged: Option<(PathBuf, Instant)>,
    backoff: Backoff,
    /// The last view in which tags were looked for.
    searched: Option<Arc<View>>,
    tag: Option<String>,
}

/// Starts the supervisor of a new member.
pub(crate) fn start(node: &Node, config: &GroupConfig, state_type: StateType) -> Arc<Engine> {
    let (engine, orders) = Engine::new(node, Timing::new(&config.times), state_type);
    let supervisor = Supervisor {
        engine: engine.clone(),
        home: Arc::new(Home::new(config)),
        state: State::Unread(Instant::now()),
        knowledge: None,
        next_member: environment::unpredictable(),
        error: None,
        failed_at: None,
        failed_reads: 0,
        diverged: None,
        backoff: new_backoff(),
        searched: None,
        tag: None,
    };
    let closed = engine.closed.clone().drop_guard();
    tokio::spawn(environment::task(supervisor.run(orders).map(|()| drop(closed)).boxed()));
    engine
}

fn new_backoff() -> Backoff {
    Backoff::new(FIRST_RETRY, LAST_RETRY, fastrand::Rng::with_seed(environment::unpredictable()))
}

impl Supervisor {
    async fn run(mut self, mut orders: mpsc::Receiver<(Order, Reply)>) {
        let (node, mut view) = (self.engine.node.clone(), self.engine.node.view());
        loop {
            view.mark_unchanged();
            let settled = self.settle().await;
            if node.closing().now_or_never().is_some() {
                break;
            }
            if let Err(error) = settled {
                self.on_error(&error).await;
            }
            self.publish();
            let due = self.next_deadline();
            let event = tokio::select! {
                biased;
                () = node.closing() => Event::Closing,
                failure = self.state.ended() => Event::Ended(failure),
                Some((order, reply)) = orders.recv() => Event::Order(order, reply),
                Ok(()) = view.changed() => Event::Other,
                () = async { if let Some(due) = due { sleep_until(due).await } else { pending().await } } => Event::Other,
            };
            match event {
                Event::Closing => break,
                Event::Ended(failure) => self.on_ended(failure),
                Event::Order(order, reply) => _ = reply.send(self.carry_out(order).await),
                Event::Other => {}
            }
        }
        self.stop().await;
    }

    /// Brings the directory and the copy into line with the view.
    async fn settle(&mut self) -> io::Result<()> {
        let epoch = self.engine.epoch();
        match self.state {
            State::Unread(due) if due > Instant::now() => return Ok(()),
            State::Unread(_) => self.read_directory(epoch).await?,
            State::Damaged(_, Some(due)) if due <= Instant::now() => {
                self.read_directory(epoch).await?
            }
            State::Unsupported(_) if self.knowledge.is_none() => return Ok(()),
            _ => {}
        }
        if self.group().is_some_and(|group| group.epoch < epoch) {
            self.give_up_copy(Some(Aside::Superseded)).await?;
            (self.knowledge, self.next_member) = (None, environment::unpredictable());
        }
        if matches!(self.state, State::Closed)
            && self.group().is_some_and(|group| group.epoch == epoch)
        {
            self.open_copy().await?;
        }
        self.learn_from_tags().await?;
        if self.diverged.as_ref().is_some_and(|(_, due)| *due <= Instant::now()) {
            self.find_diverged().await?;
        }
        if let State::Absent(since) = self.state {
            let has_group =
                matches!(self.knowledge, Some(Knowledge::Founding(_) | Knowledge::Known(_)));
            let waits = has_group && self.is_founder().await;
            self.state = State::Absent(waits.then(|| since.unwrap_or_else(Instant::now)));
        }
        Ok(())
    }

    async fn read_directory(&mut self, epoch: u32) -> io::Result<()> {
        let open = move |home: &Home| Ok((home.open(epoch)?, home.find_diverged()?));
        let ((knowledge, has_copy), diverged) = self.with_home(open).await?;
        self.set_diverged(diverged);
        self.next_member = match knowledge {
            Some(Knowledge::Promised { member, .. }) => member,
            _ => environment::unpredictable(),
        };
        (self.knowledge, self.searched) = (knowledge, None);
        self.state = if has_copy { State::Closed } else { State::Absent(None) };
        self.error.take_if(|_| !has_copy);
        Ok(())
    }

    async fn find_diverged(&mut self) -> io::Result<()> {
        self.diverged = None;
        let found = self.with_home(Home::find_diverged).await?;
        self.set_diverged(found);
        Ok(())
    }

    fn set_diverged(&mut self, path: Option<PathBuf>) {
        // Operators read it on other nodes, where they do not know the working directory.
        let path = path.map(|path| std::path::absolute(&path).unwrap_or(path));
        self.diverged = path.map(|path| (path, Instant::now() + DIVERGED_CHECK));
    }

    async fn open_copy(&mut self) -> io::Result<()> {
        self.publish();
        self.engine.forget_state();
        let (engine, disk) = (self.engine.clone(), self.home.disk());
        let opening = async {
            let (of, state_type, clock) = (disk.clone(), engine.state_type, engine.clock.clone());
            let silent_since = Instant::now();
            let store = disk.run(move || Store::open(&of, state_type, clock)).await?;
            Running::start(
                engine.node.clone(),
                engine.timing,
                engine.clock.clone(),
                store,
                silent_since,
            )
            .await
        };
        let opened = tokio::select! {
            biased;
            () = engine.node.closing() => Err(io::Error::other("the node has stopped")),
            opened = engine.scope(opening.boxed()) => opened,
        };
        let running = match opened {
            Ok(running) => running,
            Err(error) => {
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

    async fn learn_from_tags(&mut self) -> io::Result<()> {
        let is_open = !matches!(self.state, State::Unread(_));
        if !is_open || matches!(self.knowledge, Some(Knowledge::Known(_))) {
            self.searched = None;
            return Ok(());
        }
        let view = self.engine.node.view().borrow().clone();
        if self
            .searched
            .replace(view.clone())
            .is_some_and(|last| last.nodes.ptr_eq(&view.nodes))
        {
            return Ok(());
        }
        for (_, group) in self.engine.tagged() {
            self.learn(group).await?;
        }
        Ok(())
    }

    async fn carry_out(&mut self, order: Order) -> Result<(), String> {
        let outcome = match order {
            _ if matches!(self.state, State::Unread(_) | State::Unsupported(_)) => {
                return Err(self.fault().unwrap_or_else(|| "it is not ready".into()));
            }
            Order::Bind(Bind { group, .. })
            | Order::Begin { group, .. }
            | Order::Adopt { group, .. }
            | Order::Invite(group)
            | Order::Dismiss { group, .. }
            | Order::Learn(group)
                if group.epoch != self.engine.epoch() =>
            {
                Ok(Err("it is in another epoch"))
            }
            Order::Bind(bind) => self.bind(bind).await,
            Order::Begin { group, voters } => self.begin(group, voters).await,
            Order::Adopt { group, member } => self.adopt(group, member).await,
            Order::Invite(group) => self.join(group).await,
            Order::Dismiss { group, since } => self.dismiss(group, since).await,
            Order::Learn(group) => self.learn(group).await.map(Ok),
        };
        if let Err(error) = &outcome {
            self.on_error(error).await;
        }
        self.publish();
        outcome.map_err(|error| error.to_string())?.map_err(String::from)
    }

    async fn bind(&mut self, bind: Bind) -> Outcome {
        let Bind { ballot, group, votes, replaces } = bind;
        let knowledge = self.knowledge;
        let is_damaged = matches!(self.state, State::Damaged(..));
        let is_lost = is_damaged || matches!(self.state, State::Absent(_));
        let is_replaced = match knowledge {
            None if !votes => return Ok(Ok(())),
            None => false,
            Some(Knowledge::Promised { ballot: promised, group: of, .. }) => {
                if (promised, of.random) > (ballot, group.random) || of.epoch > group.epoch {
                    return Ok(Err("it has promised a later ballot"));
                }
                false
            }
            Some(Knowledge::Founding(of))
                if replaces == Some(of) && (is_lost || self.stop_if_blank().await) =>
            {
                true
            }
            Some(_) => return Ok(Err("it knows another group")),
        };
        // A crash between these two steps leaves the old birth in place, and no promise has been given.
        self.store(Knowledge::Promised { ballot, group, member: self.next_member })
            .await?;
        if is_replaced {
            self.give_up_copy(is_damaged.then_some(Aside::Damaged)).await?;
        }
        Ok(Ok(()))
    }

    async fn begin(&mut self, group: GroupId, voters: BTreeMap<MemberId, Host>) -> Outcome {
        let is_promised =
            matches!(self.knowledge, Some(Knowledge::Promised { group: of, .. }) if of == group);
        if !is_promised || !voters.contains_key(&self.next_member) {
            return Ok(Err("another founder has a later ballot"));
        }
        let first = Entry {
            log_id: log_id(0, 0),
            payload: EntryPayload::Membership(Membership::from(voters)),
        };
        self.create_copy(Knowledge::Founding(group), Some(first)).await
    }

    /// Only a group that has begun addresses its members, so this overrides a promise to another birth.
    async fn adopt(&mut self, group: GroupId, member: MemberId) -> Outcome {
        match self.knowledge {
            Some(Knowledge::Promised { .. }) if member == self.next_member => {
                self.create_copy(Knowledge::Founding(group), None).await
            }
            _ => Ok(Ok(())),
        }
    }

    async fn join(&mut self, group: GroupId) -> Outcome {
        let aside = match self.state {
            State::Running(..) if self.group() == Some(group) => return Ok(Ok(())),
            State::Running(..) => match self.stop_if_blank().await {
                true => None,
                false => {
                    return Ok(Err(
                        "it has a copy of another group: stop it, and move its directory `replicated` away",
                    ));
                }
            },
            State::Damaged(..) => Some(Aside::Damaged),
            State::Diverged => Some(Aside::Diverged),
            State::Foreign(_) => Some(Aside::Foreign),
            // The view has reached the epoch of the copy only just now.
            State::Closed if !self.is_ahead() => return Ok(Err("it is opening its copy")),
            _ => Some(Aside::Superseded),
        };
        self.give_up_copy(aside).await?;
        self.store(Knowledge::Known(group)).await?;
        info!(target: TARGET, %group, "this node gets a copy of the replicated queues");
        self.create_copy(Knowledge::Known(group), None).await
    }

    async fn dismiss(&mut self, group: GroupId, since: LogId) -> Outcome {
        let is_known = self.knowledge == Some(Knowledge::Known(group));
        if !is_known || self.is_founder().await {
            return Ok(Err("it is a founder, or knows another group"));
        }
        match &self.state {
            State::Running(running, _) => {
                let members = running.metrics(|now| now.membership_config.clone());
                if *members.log_id() > Some(since)
                    && members.get_node(&running.store.member).is_some()
                {
                    return Ok(Err("it has become a member again"));
                }
                self.give_up_copy(None).await?;
                info!(target: TARGET, "this node is no founder, so its copy of the replicated queues is deleted");
            }
            State::Damaged(..) => self.give_up_copy(Some(Aside::Damaged)).await?,
            State::Diverged => self.give_up_copy(Some(Aside::Diverged)).await?,
            State::Foreign(_) => self.give_up_copy(Some(Aside::Foreign)).await?,
            _ => {}
        }
        Ok(Ok(()))
    }

    /// Stores that a group exists, unless the node has a copy of another one.
    async fn learn(&mut self, group: GroupId) -> io::Result<()> {
        let has_copy = !matches!(self.state, State::Absent(_));
        match self.knowledge {
            Some(Knowledge::Known(_)) => Ok(()),
            Some(Knowledge::Founding(of)) if has_copy && !of.may_be(group) => Ok(()),
            // The group may need this first voter for a majority, even if it has promised a later ballot since.
            Some(Knowledge::Promised { .. }) if !has_copy => {
                self.create_copy(Knowledge::Known(group), None).await.map(drop)
            }
            _ => self.store(Knowledge::Known(group)).await,
        }
    }

    /// Creates a copy and starts it. Its id is not stored anywhere else by then, so it is never used again.
    async fn create_copy(&mut self, knowledge: Knowledge, first: Option<Entry>) -> Outcome {
        let member = std::mem::replace(&mut self.next_member, environment::unpredictable());
        let create = move |home: &Home| {
            home.create_copy(|disk| {
                let mut log = LogWriter::create(disk, knowledge.group(), member, Reading::at(0))?;
                first.iter().try_for_each(|entry| log.append(entry).map(drop))?;
                log.flush(Reading::at(0))
            })
        };
        self.with_home(create).await?;
        self.store(knowledge).await?;
        self.state = State::Closed;
        self.open_copy().await.map(Ok)
    }

    /// Stops the copy if there is one, and sets it aside for a reason or deletes it.
    async fn give_up_copy(&mut self, aside: Option<Aside>) -> io::Result<()> {
        if matches!(self.state, State::Absent(_)) {
            return Ok(());
        }
        self.stop().await;
        match aside {
            None => self.with_home(Home::remove_copy).await?,
            Some(reason) => {
                let path = self.with_home(move |home| home.set_aside(reason)).await?;
                if matches!(reason, Aside::Diverged) {
                    self.set_diverged(Some(path.clone()));
                }
                let reason = match reason {
                    Aside::Damaged => "it is damaged",
                    Aside::Diverged => "it has confirmed changes that the other founders have lost",
                    Aside::Foreign => "it belongs to another node",
                    Aside::Superseded => "the cluster was recovered from another node",
                };
                warn!(target: TARGET, path = %path.display(), "this node's copy of the replicated queues is set aside, because {reason}");
            }
        }
        self.failed_reads = 0;
        self.state = State::Absent(None);
        self.engine.forget_state();
        self.engine.clock.reset();
        Ok(())
    }

    /// Stops the copy if it has never had an entry of a leader, and returns whether that is so.
    async fn stop_if_blank(&mut self) -> bool {
        let State::Running(running, _) = &self.state else {
            return false;
        };
        let store = running.store.clone();
        if store.is_blank() {
            self.stop().await;
        }
        store.is_blank()
    }

    /// Stops the copy if it runs. It is opened again unless the caller changes the state.
    async fn stop(&mut self) {
        if let State::Running(running, _) = &self.state {
            running.stop.cancel();
            if let Some(failure) = self.state.ended().await {
                warn!(target: TARGET, ?failure, "the copy of the replicated queues has failed while it was closed");
            }
            self.engine.running.lock().take();
            self.state = State::Closed;
        }
    }

    fn on_ended(&mut self, failure: Option<Failure>) {
        self.engine.running.lock().take();
        match failure {
            None => self.state = State::Closed,
            Some(Failure::Damaged(reason)) => self.state = State::Damaged(reason, None),
            Some(Failure::Diverged) => self.state = State::Diverged,
            Some(Failure::Foreign(owner)) => self.state = State::Foreign(owner),
            Some(Failure::Unreadable(reason)) => self.on_unreadable(reason),
            Some(Failure::Unsupported(reason)) => self.state = State::Unsupported(reason),
            Some(Failure::Transient(reason)) => self.retry_later(reason),
        }
    }

    async fn on_error(&mut self, error: &io::Error) {
        self.stop().await;
        match Failure::from(error) {
            Failure::Unsupported(reason) => self.state = State::Unsupported(reason),
            _ => self.retry_later(error.to_string()),
        }
    }

    fn on_unreadable(&mut self, reason: String) {
        if self.failed_at.is_some_and(|last| last.elapsed() > UNREADABLE_MEMORY) {
            self.failed_reads = 0;
        }
        self.failed_reads = self.failed_reads.saturating_add(1);
        self.retry_later(reason.clone());
        if self.failed_reads >= MAX_FAILED_READS {
            self.state = State::Damaged(reason, Some(Instant::now() + UNREADABLE_RETRY));
        }
    }

    fn retry_later(&mut self, reason: String) {
        let now = Instant::now();
        if self.failed_at.replace(now).is_some_and(|last| now - last > STABLE_AFTER) {
            self.backoff = new_backoff();
        }
        (self.state, self.error) = (State::Unread(now + self.backoff.next_wait()), Some(reason));
    }

    fn next_deadline(&self) -> Option<Instant> {
        let of_state = match self.state {
            // Nothing else is done until then.
            State::Unread(due) => return Some(due),
            State::Damaged(_, due) => due,
            State::Absent(since) => since
                .map(|since| since + INVITATION_TIMEOUT)
                .filter(|due| *due > Instant::now()),
            _ => None,
        };
        of_state.into_iter().chain(self.diverged.as_ref().map(|(_, due)| *due)).min()
    }

    async fn store(&mut self, knowledge: Knowledge) -> io::Result<()> {
        if self.knowledge != Some(knowledge) {
            self.with_home(move |home| home.store(knowledge)).await?;
            self.knowledge = Some(knowledge);
        }
        Ok(())
    }

    async fn with_home<T: Send + 'static>(
        &mut self,
        job: impl FnOnce(&Home) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let home = self.home.clone();
        environment::spawn_blocking(move || job(&home)).await?
    }

    async fn is_founder(&self) -> bool {
        let founders = self.engine.node.founders().await.unwrap_or_default();
        founders.iter().any(|founder| founder.id == self.engine.node.id())
    }

    fn group(&self) -> Option<GroupId> {
        self.knowledge.map(Knowledge::group)
    }

    /// Publishes the state to other nodes, in the view, and to the user.
    fn publish(&mut self) {
        let (fault, engine) = (self.fault(), &self.engine);
        *engine.report.lock() = self.report(fault.clone());
        let known = match self.knowledge {
            Some(Knowledge::Known(group)) => Some(group),
            _ => None,
        };
        let has_copy = match self.state {
            State::Unread(_) => self.tag.is_some(),
            State::Absent(_) => false,
            _ => true,
        };
        let tag = known.filter(|_| has_copy).map(|group| group.to_string());
        if tag != self.tag {
            engine.node.set_reserved_tag(MEMBER_TAG, tag.clone());
            self.tag = tag;
        }
        if let Some(fault) = fault.as_ref().filter(|_| engine.status.borrow().fault != fault) {
            warn!(target: TARGET, "{fault}");
        }
        engine.update_status(|status| {
            status.has_read |= !matches!(self.state, State::Unread(_));
            status.is_known = known.is_some();
            status.fault = fault;
            status.diverged = self.diverged.as_ref().map(|(path, _)| path.display().to_string());
        });
    }

    fn report(&self, fault: Option<String>) -> Report {
        let epoch = self.engine.epoch();
        let standing = match self.knowledge {
            Some(Knowledge::Known(group)) => Standing::Known(group),
            _ if matches!(self.state, State::Unread(_) | State::Unsupported(_)) => Standing::Unread,
            Some(Knowledge::Founding(group)) => {
                Standing::Founding { group, is_blank: false, voters: Vec::new() }
            }
            Some(Knowledge::Promised { ballot, .. }) => Standing::Free { epoch, ballot },
            None => Standing::Free { epoch, ballot: 0 },
        };
        let (copy, member) = match &self.state {
            State::Running(running, _) => (CopyState::Running, running.store.member),
            State::Absent(_) => (CopyState::Absent, self.next_member),
            State::Damaged(..) | State::Diverged | State::Foreign(_) => {
                (CopyState::Unusable, self.next_member)
            }
            State::Closed if self.is_ahead() => (CopyState::Unusable, self.next_member),
            _ => (CopyState::Unavailable, self.next_member),
        };
        Report { version: self.engine.state_type.version, standing, copy, member, fault }
    }

    /// Returns whether the copy was recovered, and the membership was not.
    fn is_ahead(&self) -> bool {
        self.group().is_some_and(|group| group.epoch > self.engine.epoch())
    }

    fn fault(&self) -> Option<String> {
        let path = self.home.path.join(COPY);
        let path = path.display();
        Some(match &self.state {
            State::Diverged => format!(
                "the copy of the replicated queues in {path} has confirmed changes that their leader lacks, because \
                 other founders were started from older files. It is set aside as soon as a majority of the founders \
                 without this one has a leader. If there can be no such majority, run `dchan recover` on one founder"
            ),
            State::Foreign(owner) => format!(
                "the copy of the replicated queues in {path} belongs to another node, which ran at {owner}. It is set \
                 aside and replaced as soon as a majority of the founders without this one has a leader. If there can \
                 be no such majority, run `dchan recover` on one founder"
            ),
            State::Damaged(reason, _) => format!(
                "the copy of the replicated queues in {path} is damaged ({reason}). It stays as it is until a \
                 majority of the founders without this one has a leader, and is then replaced. If there can be no \
                 such majority, run `dchan recover` on a founder with an intact copy. If this is the only copy, \
                 stop the node and run `dchan salvage` on its data directory"
            ),
            State::Unsupported(reason) => format!(
                "this version of dchan cannot use the copy of the replicated queues in {path} ({reason}): start \
                 the version that the other founders run, or a later one"
            ),
            State::Closed if self.is_ahead() => format!(
                "the copy of the replicated queues in {path} belongs to a recovery that was not finished: stop the \
                 node, and repeat `dchan recover`"
            ),
            State::Absent(Some(since)) if since.elapsed() >= INVITATION_TIMEOUT => {
                "this founder has no copy of the replicated queues, and gets one as soon as a majority of their \
                 copies has a leader. `dchan top` shows whether they have one, and why it sends none"
                    .into()
            }
            State::Absent(_) | State::Running(..) => return None,
            State::Unread(_) | State::Closed => format!(
                "the copy of the replicated queues in {path} has stopped, and is opened again shortly. Check the \
                 disk and its free space: {}",
                self.error.as_ref()?
            ),
        })
    }
}

impl State {
    /// Waits until a running copy has ended. The caller must then change the state.
    async fn ended(&mut self) -> Option<Failure> {
        let Self::Running(running, task) = self else {
            return pending().await;
        };
        match task.await {
            Ok(failure) => failure,
            Err(error) => {
                running.store.disk.fail(&error.into());
                running.store.disk.failure()
            }
        }
    }
}
