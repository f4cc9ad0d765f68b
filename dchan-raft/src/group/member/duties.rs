//! What the leader does besides replication: it opens its term for writes, and makes the members follow the founders.
//!
//! The leader works in *rounds*. In each, it finds out what replica each founder has, publishes that, and takes at most
//! one step towards a configuration whose voters are exactly those replicas (rule `raft-members`). A replica is *in
//! step* if it has all entries that were committed at the end of the previous round.
//!
//! A round *invites* a founder without a usable replica, which makes that node create an empty one. It *dismisses* a node
//! that has a replica but is no member any more, which makes that node give the replica up. A replica has *diverged* if it has
//! entries that Raft would never drop and that the leader lacks. That happens if other founders were started from older
//! files, such as a backup.

use std::{collections::BTreeMap, convert::Infallible, sync::Arc, time::Duration};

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
    voters::{ConfigStep, Seat, next_step},
};
use crate::group::{
    network::{
        AskError, ask,
        followers::Follower,
        messages::{CopyState, Report, Request, Response, Rpc},
    },
    status::{Replica, ReplicaState},
    types::{Data, Host, LogId, MemberId, StoredMembership},
};

/// A leader hands over if its writes are so many times slower than those of a majority.
const HANDOVER_SLOWDOWN: u32 = 3;

/// Why a replica is missing, if no more is known.
const SILENT: &str = "it does not answer";

/// When the next round should follow.
#[derive(Clone, Copy)]
enum NextRound {
    /// The configuration has just changed or a replica is catching up, so the next step may be possible in a moment.
    Soon,
    Later,
}

impl NextRound {
    fn pause(self, heartbeat: Duration) -> Duration {
        match self {
            Self::Soon => heartbeat / 4,
            Self::Later => heartbeat * 2,
        }
    }
}

/// Runs for as long as the term lasts.
pub(super) async fn run(engine: &Engine, running: &Running, term: &Arc<Leadership>) -> Infallible {
    let committed = running.metrics(|metrics| metrics.local_committed);
    let mut duties = Duties { engine, running, term, committed, stalls: Stalls::default() };

    let opening = async {
        let opened = open_term(engine, running, term).await;
        if opened.is_none() {
            term.ended.cancel();
        }
    };
    let rounds = async {
        loop {
            let next_round = tokio::select! {
                biased;
                next_round = duties.round() => next_round,
                never = report_missing_replicas(engine, running) => match never {},
            };
            tokio::select! {
                biased;
                () = running.followers.has_lost_one.notified() => {}
                () = engine.timers.sleep(next_round.pause(engine.timing.heartbeat)) => {}
            }
        }
    };

    // The rounds do not wait for the opening, which may need them to bring a founder into the group.
    let ((), never) = tokio::join!(opening, rounds);
    never
}

/// Keeps the published replicas true during a round, which can wait for seconds on a slow disk or node. An operator who
/// sees all replicas in step may destroy one.
async fn report_missing_replicas(engine: &Engine, running: &Running) -> Infallible {
    loop {
        engine.timers.sleep(engine.timing.heartbeat).await;
        publish_again(engine, running);
    }
}

fn publish_again(engine: &Engine, running: &Running) {
    let replicas = engine.status.borrow().copies.clone();
    publish(engine, running, replicas);
}

/// Publishes the replicas. Those that were in step, and have stopped answering or run out of space since, are missing.
fn publish(engine: &Engine, running: &Running, mut replicas: Vec<Replica>) {
    let members = running.members();
    let own_node = members.get_node(&running.store.member).map(Host::id);

    for replica in &mut replicas {
        if replica.state != ReplicaState::InStep || Some(replica.node) == own_node {
            continue;
        }
        let answering = members_on(&members, replica.node)
            .find_map(|member| running.followers.answering(member));
        match answering {
            None => replica.state = ReplicaState::Missing(SILENT.into()),
            Some(follower) if follower.is_full() => replica.state = without_space(&follower),
            Some(_) => {}
        }
    }

    engine.update_status(|status| status.copies = replicas);
}

/// Returns the state of a replica whose disk is full.
fn without_space(follower: &Follower) -> ReplicaState {
    ReplicaState::Missing(follower.describe_lack("the node"))
}

/// Offers the term to the user's `Group::lead`, once the state has all earlier entries and the group is *established*:
/// an entry records that each founder has had an entry of this group. Returns `None` if the term cannot be opened.
async fn open_term(engine: &Engine, running: &Running, term: &Arc<Leadership>) -> Option<()> {
    let mut metrics = running.raft.metrics();
    while !has_applied_own_entry(running, term) {
        metrics.changed().await.ok()?;
    }
    if !running.store.applied.lock().header.is_established {
        // No job may be stored while a founder without any entry could still help to found another group.
        while !has_each_founder_an_entry(engine, running, term).await {
            metrics.changed().await.ok()?;
        }
        term.write(Data::Established).await.ok()?;
        info!(group = %running.store.group, "the group of the replicated queues is founded");
    }

    // Before it takes any job, this node stores that the group exists, and announces that with its tag.
    if !engine.status.borrow().is_known {
        engine.order(Order::Learn(running.store.group)).await.ok()?;
    }

    engine.offer(term.clone());
    Some(())
}

/// Returns whether the leader has applied an entry of its own term, and with it all entries of earlier terms.
fn has_applied_own_entry(running: &Running, term: &Leadership) -> bool {
    let last_applied = running.metrics(|metrics| metrics.last_applied);
    last_applied.is_some_and(|last| last.leader_id.term == term.term())
}

/// Returns whether each founder has an entry of a leader, so that none of them can help to found another group.
async fn has_each_founder_an_entry(engine: &Engine, running: &Running, term: &Leadership) -> bool {
    let founders = engine.node.founders().await.unwrap_or_default();
    if founders.is_empty() {
        // The founders are unknown.
        return false;
    }

    let members = running.members();
    // The entry at index 0 does not count, because the birth has written it and not a leader.
    let has_entry = |member| {
        let matched = running.followers.matched(member, term.term());
        member == term.me() || matched.is_some_and(|last| last.index > 0)
    };
    founders.iter().all(|founder| members_on(&members, founder.id).any(has_entry))
}

/// Returns the members on a node: voters first, and then learners, which openraft calls non-write voters. A node has
/// two while a new replica replaces a lost one.
fn members_on(members: &StoredMembership, node: NodeId) -> impl Iterator<Item = MemberId> {
    let all = members.voter_ids().chain(members.membership().non_write_voter_ids());
    all.filter(move |member| members.get_node(member).is_some_and(|host| host.id() == node))
}

/// What a round has found out about the replica of one founder.
struct Finding {
    /// The member on the founder's node. If the node cannot tell, this is from the configuration.
    member: Option<MemberId>,
    state: ReplicaState,
}

impl Finding {
    fn missing(member: Option<MemberId>, reason: String) -> Self {
        Self { member, state: ReplicaState::Missing(reason) }
    }

    fn seat(&self, founder: &Founder) -> Seat {
        Seat {
            host: Host::new(founder.id, &founder.addr),
            member: self.member,
            is_in_step: self.state == ReplicaState::InStep,
        }
    }
}

/// The state that the rounds of one term share.
struct Duties<'a> {
    engine: &'a Engine,
    running: &'a Running,
    term: &'a Leadership,
    /// The last committed entry after the previous round. A member that has it is in step.
    committed: Option<LogId>,
    stalls: Stalls,
}

impl Duties<'_> {
    /// Publishes the state of the replicas, and takes one step towards the configuration that the founders call for.
    async fn round(&mut self) -> NextRound {
        self.hand_over_if_unfit().await;

        let founders = match self.engine.node.founders().await {
            Ok(founders) => founders,
            Err(error) => {
                debug!(%error, "the founders are unknown");
                return NextRound::Later;
            }
        };
        let mut findings =
            join_all(founders.iter().map(|founder| self.examine_or_invite(founder))).await;

        let mut seats = Vec::new();
        for (founder, finding) in founders.iter().zip(&mut findings) {
            seats.push(finding.seat(founder));
            // This turns a replica that is catching up into a missing one, if it has made no progress for long.
            self.stalls.observe(
                founder,
                finding.member,
                &mut finding.state,
                &self.running.followers,
            );
        }
        let stalled = self.stalls.stalled_among(&founders);
        self.engine.update_status(|status| status.stalled = stalled);

        // Both configurations are read at once, so that they belong together.
        let (members, committed_members) = self.running.metrics(|metrics| {
            (metrics.membership_config.clone(), metrics.committed_membership_config.clone())
        });
        let replicas = self.describe_replicas(&seats, findings, &members, &committed_members);
        let is_catching_up =
            replicas.iter().any(|replica| replica.state == ReplicaState::CatchingUp);
        publish(self.engine, self.running, replicas);

        // Raft allows one change at a time, and only by a leader that has committed an entry of its own term.
        let may_change = members.log_id() == committed_members.log_id()
            && self.term.has_lease()
            && has_applied_own_entry(self.running, self.term);
        let mut next_round = NextRound::Later;
        if may_change {
            let is_in_step = |member| self.state_of(member) == Some(ReplicaState::InStep);
            let step = next_step(self.term.me(), members.membership(), &seats, is_in_step);
            next_round = self.take_step(step, &members).await;
        }

        self.committed = self.running.metrics(|metrics| metrics.local_committed);
        if is_catching_up { NextRound::Soon } else { next_round }
    }

    /// Hands over if the node is about to shut down, or if its disk holds the group up and another one would not.
    async fn hand_over_if_unfit(&self) {
        let disk = &self.running.store.disk;

        // A leader that cannot go on takes any successor. One that is merely slow takes only a faster one.
        let must_hand_over = self.engine.is_leaving() || disk.reads.hanging().is_some();
        let any_successor = if must_hand_over {
            self.term.successor(|_| true)
        } else {
            None
        };
        if let Some(successor) = any_successor.or_else(|| self.faster_successor()) {
            if let Some(reason) = disk.slowness() {
                warn!(reason, "the disk of this node is too slow to lead the replicated queues");
            }
            self.term.hand_over(successor).await;
        } else if let Some(successor) = self.successor_with_space() {
            warn!("the disk of this node is too full to lead the replicated queues");
            self.term.hand_over(successor).await;
        }
    }

    /// Returns a voter that writes much faster than this leader, if the leader's writes are slow
    /// (rule `raft-handover`).
    fn faster_successor(&self) -> Option<MemberId> {
        // `slow` is the usual time of a write, if all writes have been slow for some seconds. `worst` is the longest
        // time that the last few requests with entries have taken, each with the follower's fsync.
        let own_time = self.running.store.disk.writes.slow()?;
        let followers = &self.running.followers;
        let is_faster = |voter: MemberId| {
            followers.answering(voter).is_some_and(|follower| !follower.is_full())
                && followers
                    .appends(voter)
                    .worst()
                    .is_some_and(|time| time * HANDOVER_SLOWDOWN <= own_time)
        };

        // Each commit waits for a majority, so another leader helps only if a majority is faster.
        let members = self.running.members();
        let faster_voters = members.voter_ids().filter(|voter| is_faster(*voter)).count();
        if faster_voters <= members.voter_ids().count() / 2 {
            return None;
        }
        self.term.successor(is_faster)
    }

    /// Returns a voter that could take the payloads which this leader refuses for lack of space on its own disk.
    fn successor_with_space(&self) -> Option<MemberId> {
        let followers = &self.running.followers;
        // The first call reports that the leader's own disk lacks space, or that no majority has space. The second one
        // reports only the latter.
        let is_only_leader_full =
            self.term.lack_of_space().is_some() && followers.lack_of_space().is_none();
        if !is_only_leader_full {
            return None;
        }

        // A member's reserve is the space that new payloads must leave free on its disk. The successor must have one
        // and a half times its reserve, so that the leadership does not go round while all disks fill up together.
        self.term.successor(|voter| {
            let condition = followers.answering(voter).map(|follower| follower.condition);
            condition.is_some_and(|condition| condition.free / 3 >= condition.reserve / 2)
        })
    }

    /// Returns how far a member is, or `None` if it does not answer.
    fn state_of(&self, member: MemberId) -> Option<ReplicaState> {
        if member == self.term.me() {
            return Some(ReplicaState::InStep);
        }
        let follower = self.running.followers.answering(member)?;
        if follower.is_full() {
            return Some(without_space(&follower));
        }

        let matched = follower.matched(self.term.term());
        if matched.is_some() && matched >= self.committed {
            Some(ReplicaState::InStep)
        } else {
            Some(ReplicaState::CatchingUp)
        }
    }

    /// Finds the member of a founder. Invites the founder if it has no usable replica, and stops its replica if that has
    /// diverged.
    async fn examine_or_invite(&self, founder: &Founder) -> Finding {
        // A member that answers the leader's replication needs no further request.
        let members = self.running.members();
        for member in members_on(&members, founder.id) {
            if let Some(state) = self.state_of(member) {
                return Finding { member: Some(member), state };
            }
        }

        // An invitation makes the founder give up its replica, so that must not be shown as in step any longer.
        publish_again(self.engine, self.running);

        let configured = members_on(&members, founder.id).next();
        let answer = self.survey_or_invite(founder.id).await;
        self.interpret(answer, configured, founder)
    }

    /// Turns the answer of a founder into a finding. `configured` is the founder's member in the configuration. The
    /// finding keeps that member unless the answer shows that its replica is gone.
    fn interpret(
        &self,
        answer: Result<Report, AskError>,
        configured: Option<MemberId>,
        founder: &Founder,
    ) -> Finding {
        let report = match answer {
            Ok(report) => report,
            Err(AskError::NoService) if !founder.listed => {
                return Finding::missing(configured, "it is down".into());
            }
            Err(AskError::NoService) if configured.is_none() => {
                let reason = "it has no data directory, or is starting";
                return Finding::missing(None, reason.into());
            }
            Err(error) => return Finding::missing(configured, error.to_string()),
        };

        if self.is_ours(&report) {
            // A node notices by itself that it has another node's replica, unless that replica is empty.
            if self.is_elsewhere(report.member, founder.id) {
                let reason = "it has the copy of another node: stop it, and move its directory `replicated` away";
                return Finding::missing(None, reason.into());
            }
            return Finding { member: Some(report.member), state: ReplicaState::CatchingUp };
        }

        if report.copy == CopyState::Unavailable {
            let reason = report.fault.unwrap_or_else(|| "it is opening its copy".into());
            return Finding::missing(configured, reason);
        }
        let reason = report.fault.unwrap_or_else(|| "it has no copy yet".into());
        Finding::missing(None, reason)
    }

    /// Returns whether a node runs a replica of this leader's group.
    fn is_ours(&self, report: &Report) -> bool {
        report.copy == CopyState::Running
            && report.standing.group() == Some(self.running.store.group)
    }

    /// Returns whether `member` is a follower that the configuration has on another node than `node`.
    fn is_elsewhere(&self, member: MemberId, node: NodeId) -> bool {
        let host = self.running.members().get_node(&member).map(Host::id);
        member != self.term.me() && host.is_some_and(|host| host != node)
    }

    /// Asks a founder for its report. If it has no usable replica, invites it and returns its report after that.
    async fn survey_or_invite(&self, node: NodeId) -> Result<Report, AskError> {
        let report = self.ask_for_report(node, Request::Survey).await?;
        self.stop_if_diverged(node, &report).await?;

        let needs_replica = !self.is_ours(&report) && report.copy != CopyState::Unavailable;
        if !needs_replica || !self.term.has_lease() {
            return Ok(report);
        }

        // The invitation makes the node give up a damaged replica. That is safe only if this leader has a majority without
        // that replica.
        let confirmed = self.term.confirm().await;
        if confirmed.is_err() {
            return Ok(report);
        }
        self.ask_for_report(node, Request::Invite(self.running.store.group)).await
    }

    /// Stops the replica that a node has reported, if it has entries which this leader lacks. The node then keeps its
    /// files when it is invited or dismissed. An error means that the replica may have such entries.
    async fn stop_if_diverged(&self, node: NodeId, report: &Report) -> Result<(), AskError> {
        if !self.is_ours(report) {
            return Ok(());
        }

        let response = self.ask_member(node, report.member, Rpc::Summary).await?;
        let Response::Summary(theirs) = response else {
            return Err(AskError::UNEXPECTED);
        };
        if self.running.store.summary().covers(&theirs) {
            return Ok(());
        }

        // Raft allows a deposed leader to lack entries, so only a leader that still has its majority stops the replica.
        let confirmed = self.term.confirm().await;
        if confirmed.is_ok() {
            self.ask_member(node, report.member, Rpc::Diverged).await?;
        }
        Err(AskError::Refused("it has confirmed changes that their leader lacks".into()))
    }

    async fn ask_for_report(&self, node: NodeId, request: Request) -> Result<Report, AskError> {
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
        let group = self.running.store.group;
        self.send(node, Request::Member { group, member, rpc }).await
    }

    async fn send(&self, node: NodeId, request: Request) -> Result<Response, AskError> {
        let timing = self.engine.timing;
        ask(&self.engine.node, node, &request, timing.election_max, timing.request).await
    }

    /// Describes the replicas of the founders, and then the other members.
    fn describe_replicas(
        &self,
        seats: &[Seat],
        findings: Vec<Finding>,
        members: &StoredMembership,
        committed_members: &StoredMembership,
    ) -> Vec<Replica> {
        let votes = |member: MemberId| committed_members.voter_ids().any(|voter| voter == member);
        let mut replicas = Vec::new();
        for (seat, finding) in seats.iter().zip(findings) {
            replicas.push(Replica {
                node: seat.host.id(),
                addr: seat.host.addr.parse().ok(),
                is_founder: true,
                votes: seat.member.is_some_and(votes),
                state: finding.state,
            });
        }

        // During a change, the members of both configurations are shown.
        let all_members: BTreeMap<_, _> =
            committed_members.nodes().chain(members.nodes()).collect();
        for (&member, host) in all_members {
            if seats.iter().any(|seat| seat.member == Some(member)) {
                continue;
            }

            // A member at a founder that is not the founder's present replica is a lost one. The address is compared too,
            // because a founder that has lost its whole disk returns with a new id.
            let is_lost = seats
                .iter()
                .any(|seat| seat.host.node == host.node || seat.host.addr == host.addr);
            let state = if is_lost {
                ReplicaState::Missing("the node has lost this copy".into())
            } else {
                self.state_of(member).unwrap_or_else(|| ReplicaState::Missing(SILENT.into()))
            };
            replicas.push(Replica {
                node: host.id(),
                addr: host.addr.parse().ok(),
                is_founder: false,
                votes: votes(member),
                state,
            });
        }
        replicas
    }

    /// Takes a step. A step that fails is not repeated here, because the next round decides afresh.
    async fn take_step(&self, step: ConfigStep, members: &StoredMembership) -> NextRound {
        let change = match step {
            ConfigStep::AddLearner(member, host) => {
                ChangeMembers::AddNodes([(member, host)].into())
            }
            ConfigStep::RemoveLearners(learners) => ChangeMembers::RemoveNodes(learners),
            ConfigStep::SetVoters(voters) => ChangeMembers::ReplaceAllVoters(voters),
            ConfigStep::HandOver(voters) => {
                if let Some(successor) = self.term.successor(|voter| voters.contains(&voter)) {
                    self.term.hand_over(successor).await;
                }
                return NextRound::Later;
            }
            ConfigStep::Done => {
                self.dismiss_others(members).await;
                return NextRound::Later;
            }
            ConfigStep::Wait => return NextRound::Later,
        };

        let keeps_removed_voters_as_learners = false;
        let changing =
            self.running.raft.change_membership(change, keeps_removed_voters_as_learners);
        match timeout(self.engine.timing.request, changing).await {
            Ok(Ok(_)) => {
                let changed = self.running.members();
                let voters = changed.voter_ids().count();
                let learners = changed.nodes().count() - voters;
                info!(voters, learners, "the members of the replicated queues have changed");
                NextRound::Soon
            }
            Ok(Err(error)) => {
                debug!(%error, "the members have not changed");
                NextRound::Later
            }
            Err(_) => {
                debug!("the change of the members is not committed yet");
                NextRound::Later
            }
        }
    }

    /// Tells the nodes that still have a replica, but are no members, that their replicas are not needed.
    async fn dismiss_others(&self, members: &StoredMembership) {
        let mut others = self.engine.tagged_nodes();
        others.retain(|(node, group)| {
            let is_member = members_on(members, *node).next().is_some();
            *group == self.running.store.group && !is_member
        });
        if others.is_empty() {
            return;
        }
        let Some(since) = *members.log_id() else {
            return;
        };

        // The nodes delete their replicas, which a deposed leader with an outdated configuration must not cause.
        let confirmed = self.term.confirm().await;
        if confirmed.is_err() {
            return;
        }

        let dismissing = others.iter().map(|(node, _)| self.dismiss(*node, since));
        for answer in join_all(dismissing).await {
            if let Err(error) = answer {
                debug!(%error, "a former member keeps its copy");
            }
        }
    }

    /// Tells one node that the configuration in the entry `since` does not need its replica. Stops the replica instead if it
    /// has diverged.
    async fn dismiss(&self, node: NodeId, since: LogId) -> Result<Report, AskError> {
        // If this leader was started from older files, the node may have been a founder after those, and may have jobs
        // that nobody else has. So its replica is compared first.
        let report = self.ask_for_report(node, Request::Survey).await?;
        self.stop_if_diverged(node, &report).await?;

        let group = self.running.store.group;
        self.ask_for_report(node, Request::Dismiss { group, since }).await
    }
}
