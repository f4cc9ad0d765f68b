//! The *birth* (the founding) of a group, by ballots as in Paxos, with all founders as the quorum (rule `raft-birth`).
//!
//! 1. A founder surveys all founders and all other nodes with a data directory. None of them may know a group.
//! 2. It *binds* itself, and then the others: each stores the promise to take part in no birth with a lower ballot.
//! 3. If its own promise is still for this birth, it creates the first replica. That decides the birth.
//! 4. All founders are the group's *first voters*. The others create their replicas as soon as a member addresses them.
//!
//! Of two founders that try at once, each binds itself before it asks the other, so at most one gets to step 3. A
//! founder that is killed before step 3 leaves only promises behind, which the next ballot replaces.
//!
//! A node's `Standing` in a survey is `Free` if it knows no group, although it may have made a promise. It is
//! `Founding` if it has had a first voter's replica, and its birth is then *unfinished*. It is `Known` once the node has
//! stored that the group exists, which the leader does before it takes any job. A replica is *blank* until it has had an
//! entry of a leader.
//!
//! All of that holds for one *epoch*: a number in the cluster's view, which each `dchan recover` raises.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use dchan_core::{Addr, NodeId, internal::environment};
use futures::{FutureExt, future::join_all};
use tokio::time::{Instant, sleep, timeout_at};
use tracing::debug;

use super::{
    engine::{Engine, Order},
    server,
};
use crate::{
    group::{
        network::{
            AskError, ask,
            messages::{Bind, CopyState, Report, Request, Response, Rpc, Standing},
        },
        status::FoundError,
        types::{GroupId, Host, MemberId},
    },
    types::election_hold::DISK_TIMEOUT,
};

/// The tag of the nodes that have a data directory.
const DIRECTORY_TAG: &str = "dchan.queues";

/// The time for which a node without the group's services may be one that is only just starting.
const STARTUP_GRACE: Duration = Duration::from_millis(1500);

/// The range of the pause between two attempts. It is random, so that two founders do not keep outbidding each other.
const MIN_PAUSE_MILLIS: u64 = 20;
const MAX_PAUSE_MILLIS: u64 = 250;

/// A node that takes part in a birth.
#[derive(Clone)]
struct Participant {
    node: NodeId,
    addr: Addr,
    is_founder: bool,
    /// Whether the node is in the view. A founder that is down is not.
    is_listed: bool,
    has_directory: bool,
}

/// A participant that has answered a survey.
struct Surveyed {
    participant: Participant,
    report: Report,
}

/// The result of a survey.
enum Survey {
    /// A participant knows a group, and this node has learned of it.
    GroupExists,
    /// Nobody knows a group. These are the participants, this node first.
    NoGroup(Vec<Surveyed>),
}

/// Why an attempt has failed.
enum AttemptError {
    /// Another attempt follows after a short pause.
    Retry(String),
    /// The caller gets this error.
    Final(FoundError),
}

impl Surveyed {
    /// Whether the node takes part in an earlier birth that is not finished.
    fn is_founding(&self) -> bool {
        matches!(self.report.standing, Standing::Founding { .. })
    }

    /// Whether the node's replica from such a birth is damaged or gone.
    fn has_lost_replica(&self) -> bool {
        self.is_founding() && matches!(self.report.copy, CopyState::Unusable | CopyState::Absent)
    }

    /// The ballot that the node has promised, or 0 if it has no promise. Ballots begin at 1.
    fn ballot(&self) -> u64 {
        match self.report.standing {
            Standing::Free { ballot, .. } => ballot,
            _ => 0,
        }
    }
}

/// Makes sure that the cluster has a group. On slow disks, an attempt goes on after this has returned.
pub(crate) async fn found(engine: &Arc<Engine>) -> Result<(), FoundError> {
    let began = Instant::now();
    let deadline = began + STARTUP_GRACE + engine.timing.request * 2;

    let mut last_failure = "the founders have not answered in time".to_owned();
    let outcome = timeout_at(deadline, keep_attempting(engine, began, &mut last_failure)).await;
    outcome.unwrap_or(Err(FoundError::Unanswered(last_failure)))
}

/// Makes attempts until one succeeds or fails for good. Stores the reason for each retry in `last_failure`.
async fn keep_attempting(
    engine: &Arc<Engine>,
    began: Instant,
    last_failure: &mut String,
) -> Result<(), FoundError> {
    let mut guard = engine.founding.clone().lock_owned().await;
    loop {
        // An attempt runs in a task of its own, so that it is finished even if slow disks make it miss the caller's
        // deadline. The task holds the guard meanwhile, which keeps the next caller from beginning another attempt.
        let task_engine = engine.clone();
        let attempting = async move {
            let outcome =
                task_engine.closed.run_until_cancelled(attempt(&task_engine, began)).await;
            outcome.map(|outcome| (outcome, guard))
        };
        let joined = tokio::spawn(environment::task(attempting.boxed())).await;
        let Ok(Some((outcome, returned_guard))) = joined else {
            return Err(FoundError::Unanswered("the node has stopped".into()));
        };
        guard = returned_guard;

        match outcome {
            Ok(()) => return Ok(()),
            Err(AttemptError::Final(error)) => return Err(error),
            Err(AttemptError::Retry(reason)) => *last_failure = reason,
        }

        let jitter = environment::unpredictable() % (MAX_PAUSE_MILLIS - MIN_PAUSE_MILLIS);
        sleep(Duration::from_millis(MIN_PAUSE_MILLIS + jitter)).await;
    }
}

/// Goes through the steps of a birth once. Also succeeds if a group exists, or if an earlier birth is left to finish.
async fn attempt(engine: &Engine, began: Instant) -> Result<(), AttemptError> {
    let epoch = engine.epoch();
    // No birth is needed if this node knows a group, or if another node announces a replica with its tag.
    let is_known =
        matches!(engine.report().standing, Standing::Known(group) if group.epoch == epoch);
    if is_known || !engine.tagged_nodes().is_empty() {
        return Ok(());
    }

    let participants = participants(engine).await?;
    let Survey::NoGroup(mut surveyed) = survey(engine, &participants, epoch, began).await? else {
        return Ok(());
    };

    if surveyed.iter().any(Surveyed::is_founding) {
        // An earlier birth is not finished. The first survey may have reached its founder just before that created the
        // first replica, so only a second survey shows whether that birth may be replaced.
        let Survey::NoGroup(again) = survey(engine, &participants, epoch, began).await? else {
            return Ok(());
        };
        surveyed = again;
        if must_keep_birth(&surveyed) {
            return check_majority(&surveyed).map_err(AttemptError::Final);
        }
    }

    let highest_ballot = surveyed.iter().map(Surveyed::ballot).max().unwrap_or(0);
    let ballot = highest_ballot.saturating_add(1);
    let group = GroupId { epoch, random: environment::unpredictable() };
    let voters = bind(engine, &surveyed, ballot, group).await?;

    // This is step 3. The supervisor refuses it if this node has promised a later ballot meanwhile.
    let begin = Order::Begin { group, voters: voters.clone() };
    engine.order(begin).await.map_err(AttemptError::Retry)?;

    announce(engine, group, &voters).await;
    Ok(())
}

/// Returns the founders and the other nodes with a data directory, this node first.
async fn participants(engine: &Engine) -> Result<Vec<Participant>, AttemptError> {
    let founders = engine.node.founders().await.map_err(|error| {
        AttemptError::Final(FoundError::Unable(format!("replicated queues need founders: {error}")))
    })?;
    let view = engine.node.view().borrow().clone();
    let me = engine.node.id();
    if founders.iter().all(|founder| founder.id != me) {
        let reason = format!("{} is not a founder", engine.node.addr());
        return Err(AttemptError::Final(FoundError::Unanswered(reason)));
    }

    let mut participants = Vec::new();
    for founder in &founders {
        let entry = view.nodes.get(&founder.id);
        participants.push(Participant {
            node: founder.id,
            addr: founder.addr.clone(),
            is_founder: true,
            is_listed: entry.is_some(),
            has_directory: entry.is_some_and(|entry| entry.tags.contains_key(DIRECTORY_TAG)),
        });
    }

    // Any other node with a data directory may be a former founder that knows a group.
    for (node, entry) in view.nodes.iter() {
        let is_founder = founders.iter().any(|founder| founder.id == *node);
        if !is_founder && entry.tags.contains_key(DIRECTORY_TAG) {
            participants.push(Participant {
                node: *node,
                addr: entry.addr.clone(),
                is_founder: false,
                is_listed: true,
                has_directory: true,
            });
        }
    }

    participants.sort_by_key(|participant| participant.node != me);
    Ok(participants)
}

/// Asks all participants what they know of a group in this epoch.
async fn survey(
    engine: &Engine,
    participants: &[Participant],
    epoch: u32,
    began: Instant,
) -> Result<Survey, AttemptError> {
    let asking = participants
        .iter()
        .map(|participant| report_of(engine, participant, Request::Survey));
    let answers = join_all(asking).await;

    // One node that knows a group decides the survey, even if others have not answered.
    for report in answers.iter().flatten() {
        if let Standing::Known(group) = report.standing
            && group.epoch == epoch
        {
            engine.order(Order::Learn(group)).await.map_err(AttemptError::Retry)?;
            return Ok(Survey::GroupExists);
        }
    }

    let may_be_starting = began.elapsed() < STARTUP_GRACE;
    let mut surveyed = Vec::new();
    let mut first_error = None;
    for (participant, answer) in participants.iter().zip(answers) {
        match check_answer(participant, answer, epoch, may_be_starting) {
            Ok(report) => surveyed.push(Surveyed { participant: participant.clone(), report }),
            // An error that waiting does not cure is reported before any other.
            Err(error @ AttemptError::Final(FoundError::Unable(_))) => return Err(error),
            Err(error) => first_error = first_error.or(Some(error)),
        }
    }

    match first_error {
        Some(error) => Err(error),
        None => Ok(Survey::NoGroup(surveyed)),
    }
}

/// Returns the report of a participant that is ready for a birth.
fn check_answer(
    participant: &Participant,
    answer: Result<Report, AskError>,
    epoch: u32,
    may_be_starting: bool,
) -> Result<Report, AttemptError> {
    let role = if participant.is_founder { "founder" } else { "node" };
    let name = format!("the {role} {}", participant.addr);
    let explain = |reason: &str| {
        format!("{name} must answer before the first replicated queue is created, but {reason}")
    };
    let retry = |reason: &str| AttemptError::Retry(explain(reason));
    let give_up = |reason: &str| AttemptError::Final(FoundError::Unanswered(explain(reason)));

    match answer {
        Ok(report) if is_ready(&report, epoch) => Ok(report),
        Ok(report) => Err(retry(report.fault.as_deref().unwrap_or("it is not ready"))),
        Err(AskError::NoService) if !participant.is_listed => Err(give_up("it is down")),
        Err(AskError::NoService) if !participant.has_directory => {
            Err(AttemptError::Final(FoundError::Unable(format!(
                "{name} cannot keep replicated queues: start it with a data directory (`dchan node --data DIR`, or \
                 `Builder::data_dir`)"
            ))))
        }
        Err(AskError::NoService) if may_be_starting => Err(retry("it is not ready")),
        // Both causes pass by themselves, so the error is not `Unable`.
        Err(AskError::NoService) => Err(give_up("it is starting or stopping")),
        Err(error) => Err(give_up(&error.to_string())),
    }
}

/// Returns whether a node has read its directory, is in this epoch, and knows no finished birth.
fn is_ready(report: &Report, epoch: u32) -> bool {
    match &report.standing {
        Standing::Free { epoch: its_epoch, .. } => *its_epoch == epoch,
        Standing::Founding { group, .. } => group.epoch == epoch,
        Standing::Unread | Standing::Known(_) => false,
    }
}

/// Returns whether an unfinished birth must not be replaced, because it may have had a leader or can still elect one.
fn must_keep_birth(surveyed: &[Surveyed]) -> bool {
    let has_free_founder = surveyed.iter().any(|node| {
        node.participant.is_founder && matches!(node.report.standing, Standing::Free { .. })
    });
    // No job is stored before each founder has had an entry. So a node that has only promised, or whose replica is blank,
    // shows that the birth has stored no jobs.
    let has_no_jobs = surveyed.iter().any(|node| {
        matches!(
            node.report.standing,
            Standing::Free { ballot: 1.., .. } | Standing::Founding { is_blank: true, .. }
        )
    });

    surveyed.iter().any(|node| {
        let Standing::Founding { is_blank, voters, .. } = &node.report.standing else {
            return false;
        };
        match node.report.copy {
            CopyState::Unusable => !has_no_jobs,
            // A node whose replica is gone has nothing that a new birth could destroy. It prevents a new birth only if no
            // founder is free, so that a sole founder reports its loss.
            CopyState::Absent => !has_no_jobs && !has_free_founder,
            // A replica that is not blank has had a leader. One that is not open is never reported as blank.
            CopyState::Running | CopyState::Unavailable => {
                !is_blank || has_majority(surveyed, voters)
            }
        }
    })
}

/// Fails if a birth that must not be replaced has lost so many replicas that the others cannot elect a leader.
fn check_majority(surveyed: &[Surveyed]) -> Result<(), FoundError> {
    let may_elect = surveyed.iter().any(|node| match &node.report.standing {
        // A replica that is not open does not name the voters, so their majority cannot be ruled out.
        Standing::Founding { .. } if node.report.copy == CopyState::Unavailable => true,
        Standing::Founding { voters, .. } => has_majority(surveyed, voters),
        _ => false,
    });
    let lost = list_addrs(surveyed, Surveyed::has_lost_replica);
    if may_elect || lost.is_empty() {
        return Ok(());
    }

    // In two cases, the fault of a node has better advice than the error below. This node may have lost its own replica.
    // Or a replica cannot name its group: it may be an old one full of jobs, and its fault tells how to save them.
    let has_own_fault = surveyed.first().is_some_and(Surveyed::has_lost_replica);
    let mut groups = surveyed.iter().filter_map(|node| node.report.standing.group());
    let has_unnamed_group = groups.any(|group| group == GroupId::unnamed(group.epoch));
    if has_own_fault || has_unnamed_group {
        return Ok(());
    }

    let founding = list_addrs(surveyed, Surveyed::is_founding);
    Err(FoundError::Unanswered(format!(
        "the replicated queues cannot be set up, because their first copies on {lost} are damaged or gone, and no \
         majority is left. Start any former founder that is down. If there is none, stop {founding}, move `replicated` \
         out of their data directories, and start them again. `dchan jobs NAME --export --from DIR` reads any jobs \
         from what you have moved"
    )))
}

/// Lists the addresses of the nodes that `is_included` selects, with commas between them.
fn list_addrs(surveyed: &[Surveyed], is_included: fn(&Surveyed) -> bool) -> String {
    let included = surveyed.iter().filter(|node| is_included(node));
    let addrs: Vec<_> = included.map(|node| node.participant.addr.as_str()).collect();
    addrs.join(", ")
}

/// Returns whether most of these voters still exist: a node runs that replica, or is ready to create it.
fn has_majority(surveyed: &[Surveyed], voters: &[MemberId]) -> bool {
    let existing = voters
        .iter()
        .filter(|voter| surveyed.iter().any(|node| node.report.member == **voter));
    existing.count() > voters.len() / 2
}

/// Gets the promises of all participants. Returns the first voters.
async fn bind(
    engine: &Engine,
    surveyed: &[Surveyed],
    ballot: u64,
    group: GroupId,
) -> Result<BTreeMap<MemberId, Host>, AttemptError> {
    let mut voters = BTreeMap::new();

    // This node must have stored its own promise before it asks the others, or two founders could both succeed.
    let (own, others) = surveyed.split_at(surveyed.len().min(1));
    for nodes in [own, others] {
        let asking = nodes.iter().map(|node| {
            let votes = node.participant.is_founder;
            let replaces = node.report.standing.group();
            let request = Request::Bind(Bind { ballot, group, votes, replaces });
            report_of(engine, &node.participant, request)
        });
        let answers = join_all(asking).await;

        for (Surveyed { participant, .. }, answer) in nodes.iter().zip(answers) {
            let promise = answer.map_err(|error| {
                AttemptError::Retry(format!(
                    "{} has not agreed to the first replicated queue: {error}",
                    participant.addr
                ))
            })?;
            if participant.is_founder {
                voters.insert(promise.member, Host::new(participant.node, &participant.addr));
            }
        }
    }
    Ok(voters)
}

/// Has the other first voters create their replicas, and stands for election. This only saves time: all of it also
/// happens by itself later, so errors are merely logged.
async fn announce(engine: &Engine, group: GroupId, voters: &BTreeMap<MemberId, Host>) {
    let within = engine.timing.election_max;
    let others = voters.iter().filter(|(_, host)| host.id() != engine.node.id());
    let telling = others.map(|(member, host)| {
        let request = Request::Member { group, member: *member, rpc: Rpc::Begin };
        async move { ask(&engine.node, host.id(), &request, within, within).await }
    });
    for answer in join_all(telling).await {
        if let Err(error) = answer {
            debug!(%error, "a first voter has not begun yet");
        }
    }

    let Some(running) = engine.running() else {
        return;
    };
    let with_pre_vote = true;
    let triggered = engine.scope(running.raft.trigger().elect(with_pre_vote)).await;
    if let Err(error) = triggered {
        debug!(%error, "the first election has not begun");
    }
}

/// Sends a request that is answered with a report. The participant may be this node itself.
async fn report_of(
    engine: &Engine,
    participant: &Participant,
    request: Request,
) -> Result<Report, AskError> {
    // A node fsyncs its promise before it answers. That may take long, as long as the node is not silent.
    let silence = engine.timing.request;
    let within = if matches!(request, Request::Bind(_)) {
        DISK_TIMEOUT
    } else {
        silence
    };

    let response = if participant.node == engine.node.id() {
        server::answer(engine, request).await.map_err(AskError::Refused)?
    } else {
        ask(&engine.node, participant.node, &request, silence, within).await?
    };
    match response {
        Response::Report(report) => Ok(report),
        _ => Err(AskError::UNEXPECTED),
    }
}
