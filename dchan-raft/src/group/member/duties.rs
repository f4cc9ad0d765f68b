//! What the leader does besides replication: it opens its term for writes, and makes the members follow the founders.

use std::{collections::BTreeMap, convert::Infallible, sync::Arc};

use dchan_core::{Founder, NodeId};
use futures::future::join_all;
use openraft::{ChangeMembers, async_runtime::watch::WatchReceiver};
use tokio::time::timeout;
use tracing::{debug, info, warn};

use super::{
    engine::{Engine, Order},
    leadership::Leadership,
    running::Running,
    stalls::Stalls,
    voters::{Seat, Step, next_step},
};
use crate::group::{
    network::{
        AskError, ask, comparing_process,
        followers::Follower,
        messages::{CopyState, Report, Request, Response, Rpc},
    },
    status::{Replica, ReplicaState},
    types::{Data, Host, LogId, MemberId, StoredMembership, TARGET},
};

/// A leader hands over if its writes are so many times slower than those of a majority.
const SLOWER: u32 = 3;

/// Why a copy is missing, if no more is known.
const SILENT: &str = "it does not answer";

/// Runs for as long as the term lasts.
pub(super) async fn run(engine: &Engine, running: &Running, term: &Arc<Leadership>) -> Infallible {
    let committed = running.metrics(|now| now.local_committed);
    let mut duties = Duties { engine, running, term, committed, stalls: Stalls::default() };
    let opening = async {
        if open_term(engine, running, term).await.is_none() {
            term.ended.cancel();
        }
    };
    let rounds = async {
        loop {
            let pause = tokio::select! {
                biased;
                is_busy = duties.round() => if is_busy { 1 } else { 8 },
                never = report_missing_copies(engine, running) => match never {},
            };
            engine.timers.sleep(engine.timing.heartbeat / 4 * pause).await;
        }
    };
    let ((), never) = tokio::join!(opening, rounds);
    never
}

/// Keeps the published copies true during a round, which can wait for seconds on a slow disk or node. An operator who
/// sees all copies in step may destroy one.
async fn report_missing_copies(engine: &Engine, running: &Running) -> Infallible {
    loop {
        engine.timers.sleep(engine.timing.heartbeat).await;
        let copies = engine.status.borrow().copies.clone();
        publish(engine, running, copies);
    }
}

/// Publishes the copies. Those that were in step, and have stopped answering or run out of room since, are missing.
fn publish(engine: &Engine, running: &Running, mut copies: Vec<Replica>) {
    let members = running.metrics(|now| now.membership_config.clone());
    let own = members.get_node(&running.store.member).map(Host::id);
    let in_step = copies.iter_mut().filter(|copy| copy.state == ReplicaState::InStep);
    for copy in in_step.filter(|copy| Some(copy.node) != own) {
        let answering =
            members_on(&members, copy.node).find_map(|it| running.followers.answering(it));
        copy.state = match answering {
            None => ReplicaState::Missing(SILENT.into()),
            Some(follower) if follower.is_full() => without_room(&follower),
            Some(_) => continue,
        };
    }
    engine.update_status(|status| status.copies = copies);
}

/// Returns the state of a copy whose disk is full.
fn without_room(follower: &Follower) -> ReplicaState {
    ReplicaState::Missing(follower.describe_lack("the node"))
}

/// Offers the term to the user, once the state has all earlier entries and the group is established.
async fn open_term(engine: &Engine, running: &Running, term: &Arc<Leadership>) -> Option<()> {
    let mut metrics = running.raft.metrics();
    while !has_applied_own_entry(running, term) {
        metrics.changed().await.ok()?;
    }
    if !running.store.applied.lock().header.is_established {
        while !have_all_founders_an_entry(engine, running, term).await {
            metrics.changed().await.ok()?;
        }
        term.write(Data::Established).await.ok()?;
        info!(target: TARGET, group = %running.store.group, "the group of the replicated queues is founded");
    }
    if !engine.status.borrow().is_known {
        engine.order(Order::Learn(running.store.group)).await.ok()?;
    }
    engine.offer(term.clone());
    Some(())
}

fn has_applied_own_entry(running: &Running, term: &Leadership) -> bool {
    running
        .metrics(|now| now.last_applied)
        .is_some_and(|last| last.leader_id.term == term.term())
}

/// Returns whether no founder is blank any more, so that none of them can help to found another group.
async fn have_all_founders_an_entry(engine: &Engine, running: &Running, term: &Leadership) -> bool {
    let founders = engine.node.founders().await.unwrap_or_default();
    let members = running.metrics(|now| now.membership_config.clone());
    let has_entry = |member| {
        let matched = running.followers.matched(member, term.term());
        member == term.me() || matched.is_some_and(|last| last.index > 0)
    };
    !founders.is_empty()
        && founders.iter().all(|founder| members_on(&members, founder.id).any(has_entry))
}

/// Returns the members on a node, voters first.
fn members_on(members: &StoredMembership, node: NodeId) -> impl Iterator<Item = MemberId> {
    let all = members.voter_ids().chain(members.membership().non_write_voter_ids());
    all.filter(move |member| members.get_node(member).is_some_and(|host| host.id() == node))
}

struct Duties<'a> {
    engine: &'a Engine,
    running: &'a Running,
    term: &'a Leadership,
    /// The last committed entry after the previous round. A member that has it is in step.
    committed: Option<LogId>,
    stalls: Stalls,
}

impl Duties<'_> {
    /// Publishes the state of the copies, and takes one step. Returns whether the next round should follow soon.
    async fn round(&mut self) -> bool {
        self.hand_over_if_unfit().await;
        let founders = match self.engine.node.founders().await {
            Ok(founders) => founders,
            Err(error) => {
                debug!(target: TARGET, %error, "the founders are unknown");
                return false;
            }
        };
        let found = join_all(founders.iter().map(|founder| self.examine(founder))).await;
        let (seats, mut states): (Vec<_>, Vec<_>) = found.into_iter().unzip();
        for ((founder, seat), state) in founders.iter().zip(&seats).zip(&mut states) {
            self.stalls.observe(founder, seat.member, state, &self.running.followers);
        }
        let stalled = self.stalls.among(&founders);
        self.engine.update_status(|status| status.stalled = stalled);

        let (members, committed) = self.running.metrics(|now| {
            (now.membership_config.clone(), now.committed_membership_config.clone())
        });
        let copies = self.copies(&seats, states, &members, &committed);
        let is_catching_up = copies.iter().any(|copy| copy.state == ReplicaState::CatchingUp);
        publish(self.engine, self.running, copies);
        let may_change = members.log_id() == committed.log_id()
            && self.term.has_lease()
            && has_applied_own_entry(self.running, self.term);
        let is_in_step = |member| self.state_of(member) == Some(ReplicaState::InStep);
        let step = next_step(self.term.me(), members.membership(), &seats, is_in_step);
        let has_changed = may_change && self.take(step, &members).await;
        self.committed = self.running.metrics(|now| now.local_committed);
        has_changed || is_catching_up
    }

    /// Hands over if the node is about to shut down, or if its disk holds the group up and another one would not.
    async fn hand_over_if_unfit(&self) {
        let disk = &self.running.store.disk;
        let has_to = self.engine.is_leaving() || disk.reads.hanging().is_some();
        let anyone = has_to.then(|| self.term.successor(|_| true)).flatten();
        if let Some(successor) = anyone.or_else(|| self.faster_successor()) {
            if let Some(reason) = disk.slowness() {
                warn!(target: TARGET, reason, "the disk of this node is too slow to lead the replicated queues");
            }
            self.term.hand_over(successor).await;
        } else if let Some(successor) = self.successor_with_room() {
            warn!(target: TARGET, "the disk of this node is too full to lead the replicated queues");
            self.term.hand_over(successor).await;
        }
    }

    /// Returns a voter of a majority that writes much faster than this leader, whose writes are slow.
    fn faster_successor(&self) -> Option<MemberId> {
        let own = self.running.store.disk.writes.slow()?;
        let followers = &self.running.followers;
        let is_faster = |voter: MemberId| {
            followers.answering(voter).is_some_and(|follower| !follower.is_full())
                && followers.appends(voter).worst().is_some_and(|time| time * SLOWER <= own)
        };
        let members = self.running.metrics(|now| now.membership_config.clone());
        let faster = members.voter_ids().filter(|voter| is_faster(*voter)).count();
        (faster > members.voter_ids().count() / 2).then(|| self.term.successor(is_faster))?
    }

    /// Returns a voter that could take the payloads which this leader refuses. It must have room to spare, so that the
    /// leadership does not go round while all disks fill up together.
    fn successor_with_room(&self) -> Option<MemberId> {
        let followers = &self.running.followers;
        let has_spare = |voter| {
            let condition = followers.answering(voter).map(|follower| follower.condition);
            condition.is_some_and(|condition| condition.free / 3 >= condition.reserve / 2)
        };
        let is_alone = self.term.lack_of_room().is_some() && followers.lack_of_room().is_none();
        is_alone.then(|| self.term.successor(has_spare))?
    }

    /// Returns how far a member is, or `None` if it does not answer.
    fn state_of(&self, member: MemberId) -> Option<ReplicaState> {
        if member == self.term.me() {
            return Some(ReplicaState::InStep);
        }
        let follower = self.running.followers.answering(member)?;
        let matched = follower.matched(self.term.term());
        Some(if follower.is_full() {
            without_room(&follower)
        } else if matched.is_some() && matched >= self.committed {
            ReplicaState::InStep
        } else {
            ReplicaState::CatchingUp
        })
    }

    /// Finds the member of a founder, and invites the founder if it has none.
    async fn examine(&self, founder: &Founder) -> (Seat, ReplicaState) {
        let members = self.running.metrics(|now| now.membership_config.clone());
        let with_state = |member| Some((Some(member), self.state_of(member)?));
        let answering = members_on(&members, founder.id).find_map(with_state);
        let (member, state) = match answering {
            Some(found) => found,
            None => {
                let configured = members_on(&members, founder.id).next();
                self.interpret(self.survey_or_invite(founder.id).await, configured, founder)
            }
        };
        let host = Host::new(founder.id, &founder.addr);
        (Seat { host, member, is_in_step: state == ReplicaState::InStep }, state)
    }

    fn interpret(
        &self,
        report: Result<Report, AskError>,
        configured: Option<MemberId>,
        founder: &Founder,
    ) -> (Option<MemberId>, ReplicaState) {
        let (member, reason) = match report {
            // Later releases notice that themselves, unless the copy is still empty.
            Ok(report) if self.is_ours(&report) && self.is_elsewhere(report.member, founder.id) => {
                (None, "it has the copy of another node: stop it, and move its directory `replicated` away".into())
            }
            Ok(report) if self.is_ours(&report) => {
                return (Some(report.member), ReplicaState::CatchingUp);
            }
            Ok(Report { copy: CopyState::Unavailable, fault, .. }) => {
                (configured, fault.unwrap_or_else(|| "it is opening its copy".into()))
            }
            Ok(report) => (None, report.fault.unwrap_or_else(|| "it has no copy yet".into())),
            Err(AskError::NoService) if !founder.listed => (configured, "it is down".into()),
            Err(AskError::NoService) if configured.is_none() => {
                (None, "it has no data directory, or runs an earlier version of dchan".into())
            }
            Err(error) => (configured, error.to_string()),
        };
        (member, ReplicaState::Missing(reason))
    }

    fn is_ours(&self, report: &Report) -> bool {
        report.copy == CopyState::Running
            && report.standing.group() == Some(self.running.store.group)
    }

    /// Returns whether the configuration has a follower on another node than this one.
    fn is_elsewhere(&self, member: MemberId, node: NodeId) -> bool {
        let host = self
            .running
            .metrics(|now| now.membership_config.get_node(&member).map(Host::id));
        member != self.term.me() && host.is_some_and(|host| host != node)
    }

    async fn survey_or_invite(&self, node: NodeId) -> Result<Report, AskError> {
        let report = self.ask(node, Request::Survey).await?;
        if report.version < self.running.store.applied.lock().state.version_any() {
            return Err(AskError::Refused(
                "its dchan is too old for the format of the queues: upgrade it".into(),
            ));
        }
        self.stop_if_diverged(node, &report).await?;

        // A node gives up a damaged copy only for a leader that has a majority without it.
        let is_needed = !self.is_ours(&report) && report.copy != CopyState::Unavailable;
        if is_needed && self.term.has_lease() && self.term.confirm().await.is_ok() {
            return self.ask(node, Request::Invite(self.running.store.group)).await;
        }
        Ok(report)
    }

    /// Stops the copy that a node has reported, if it has entries which this leader lacks. The node then keeps its files
    /// when it is invited or dismissed. An error means that the copy may have such entries.
    async fn stop_if_diverged(&self, node: NodeId, report: &Report) -> Result<(), AskError> {
        if !self.is_ours(report) || comparing_process(&self.engine.node, node)?.is_none() {
            return Ok(());
        }
        let store = &self.running.store;
        let Response::Summary(theirs) = self.ask_member(node, report.member, Rpc::Summary).await?
        else {
            return Err(AskError::UNEXPECTED);
        };
        if store.summary().covers(&theirs) {
            return Ok(());
        }

        // A leader that has been deposed lacks entries for a good reason.
        if self.term.confirm().await.is_ok() {
            self.ask_member(node, report.member, Rpc::Diverged).await?;
        }
        Err(AskError::Refused("it has confirmed changes that their leader lacks".into()))
    }

    async fn ask(&self, node: NodeId, request: Request) -> Result<Report, AskError> {
        match self.send(node, request).await? {
            Response::Report(report) => Ok(report),
            _ => Err(AskError::UNEXPECTED),
        }
    }

    async fn ask_member(
        &self,
        node: NodeId,
        member: MemberId,
        rpc: Rpc,
    ) -> Result<Response, AskError> {
        self.send(node, Request::Member { group: self.running.store.group, member, rpc })
            .await
    }

    async fn send(&self, node: NodeId, request: Request) -> Result<Response, AskError> {
        let timing = self.engine.timing;
        ask(&self.engine.node, node, &request, timing.election_max, timing.request).await
    }

    /// Describes the copies of the founders, and then the other members.
    fn copies(
        &self,
        seats: &[Seat],
        states: Vec<ReplicaState>,
        members: &StoredMembership,
        committed: &StoredMembership,
    ) -> Vec<Replica> {
        let describe = |host: &Host, member: Option<MemberId>, is_founder, state| Replica {
            node: host.id(),
            addr: host.addr.parse().ok(),
            is_founder,
            votes: committed.voter_ids().any(|voter| Some(voter) == member),
            state,
        };
        let mut others: BTreeMap<_, _> = committed.nodes().chain(members.nodes()).collect();
        others.retain(|member, _| seats.iter().all(|seat| seat.member != Some(**member)));
        let others = others.into_iter().map(|(member, host)| {
            // A founder that has lost its whole disk returns at its address with a new id.
            let is_lost = seats
                .iter()
                .any(|seat| seat.host.node == host.node || seat.host.addr == host.addr);
            let state = match self.state_of(*member) {
                _ if is_lost => ReplicaState::Missing("the node has lost this copy".into()),
                Some(state) => state,
                None => ReplicaState::Missing(SILENT.into()),
            };
            describe(host, Some(*member), false, state)
        });
        let founders = seats.iter().zip(states);
        founders
            .map(|(seat, state)| describe(&seat.host, seat.member, true, state))
            .chain(others)
            .collect()
    }

    /// Takes a step, and returns whether it has changed the configuration.
    async fn take(&self, step: Step, members: &StoredMembership) -> bool {
        let change = match step {
            Step::AddLearner(member, host) => ChangeMembers::AddNodes([(member, host)].into()),
            Step::RemoveLearners(learners) => ChangeMembers::RemoveNodes(learners),
            Step::SetVoters(voters) => ChangeMembers::ReplaceAllVoters(voters),
            Step::HandOver(voters) => {
                if let Some(successor) = self.term.successor(|voter| voters.contains(&voter)) {
                    self.term.hand_over(successor).await;
                }
                return false;
            }
            Step::Done => {
                self.dismiss_others(members).await;
                return false;
            }
            Step::Wait => return false,
        };
        let changing = self.running.raft.change_membership(change, false);
        match timeout(self.engine.timing.request, changing).await {
            Ok(Ok(_)) => {
                let members = self.running.metrics(|now| now.membership_config.clone());
                let (voters, all) = (members.voter_ids().count(), members.nodes().count());
                info!(target: TARGET, voters, learners = all - voters, "the members of the replicated queues have changed");
                return true;
            }
            Ok(Err(error)) => debug!(target: TARGET, %error, "the members have not changed"),
            Err(_) => debug!(target: TARGET, "the change of the members is not committed yet"),
        }
        false
    }

    /// Tells the nodes that still have a copy, and are no members, that it is not needed.
    async fn dismiss_others(&self, members: &StoredMembership) {
        let (group, mut others) = (self.running.store.group, self.engine.tagged());
        others.retain(|(node, of)| *of == group && members_on(members, *node).next().is_none());
        let Some(since) = members.log_id().filter(|_| !others.is_empty()) else {
            return;
        };
        if self.term.confirm().await.is_ok() {
            let asked = others.iter().map(|(node, _)| self.dismiss(*node, since));
            for error in join_all(asked).await.into_iter().filter_map(Result::err) {
                debug!(target: TARGET, %error, "a former member keeps its copy");
            }
        }
    }

    /// A node may have become a founder after the files from which this leader was started, so its copy is compared first.
    async fn dismiss(&self, node: NodeId, since: LogId) -> Result<Report, AskError> {
        let report = self.ask(node, Request::Survey).await?;
        self.stop_if_diverged(node, &report).await?;
        self.ask(node, Request::Dismiss { group: self.running.store.group, since })
            .await
    }
}
