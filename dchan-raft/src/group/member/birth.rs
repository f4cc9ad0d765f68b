//! The birth of a group, by ballots as in Paxos, with all founders as the quorum.
//!
//! 1. A founder surveys all founders and all other nodes with a data directory. None of them may know a group.
//! 2. It binds itself, and then the others: each stores the promise to take part in no birth with a lower ballot.
//! 3. If its own promise is still for this birth, it creates the first copy. That decides the birth.
//! 4. The other first voters create their copies as soon as a member addresses them.
//!
//! Of two founders that try at once, each binds itself before it asks the other, so at most one gets to step 3. A
//! founder that is killed before step 3 leaves only promises behind, which the next ballot replaces.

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
        types::{GroupId, Host, MemberId, TARGET},
    },
    types::election_hold::DISK_TIMEOUT,
};

/// The tag of the nodes that have a data directory.
const DIRECTORY_TAG: &str = "dchan.queues";

/// The time for which a node without the group's services may be one that is only just starting.
const PATIENCE: Duration = Duration::from_millis(1500);

/// The range of the pause between two attempts, in milliseconds.
const MIN_PAUSE: u64 = 20;
const MAX_PAUSE: u64 = 250;

/// A node that takes part in a birth.
#[derive(Clone)]
struct Party {
    node: NodeId,
    addr: Addr,
    is_founder: bool,
    is_listed: bool,
    has_directory: bool,
}

/// Why an attempt has failed.
enum Setback {
    /// Another attempt follows at once.
    Passing(String),
    Lasting(FoundError),
}

/// Makes sure that the cluster has a group. On slow disks, an attempt goes on after this has returned.
pub(crate) async fn found(engine: &Arc<Engine>) -> Result<(), FoundError> {
    let began = Instant::now();
    let deadline = began + PATIENCE + engine.timing.request * 2;
    let mut last = "the founders have not answered in time".to_owned();
    let attempts = async {
        let mut turn = engine.founding.clone().lock_owned().await;
        loop {
            let own = engine.clone();
            let attempting = async move {
                let outcome = own.closed.run_until_cancelled(attempt(&own, began)).await;
                Some((outcome?, turn))
            };
            let Ok(Some((outcome, kept))) =
                tokio::spawn(environment::task(attempting.boxed())).await
            else {
                return Err(FoundError::Unanswered("the node has stopped".into()));
            };
            turn = kept;
            match outcome {
                Ok(()) => return Ok(()),
                Err(Setback::Lasting(error)) => return Err(error),
                Err(Setback::Passing(reason)) => last = reason,
            }
            let pause = MIN_PAUSE + environment::unpredictable() % (MAX_PAUSE - MIN_PAUSE);
            sleep(Duration::from_millis(pause)).await;
        }
    };
    let outcome = timeout_at(deadline, attempts).await;
    outcome.unwrap_or(Err(FoundError::Unanswered(last)))
}

async fn attempt(engine: &Engine, began: Instant) -> Result<(), Setback> {
    let epoch = engine.epoch();
    let is_known =
        matches!(engine.report().standing, Standing::Known(group) if group.epoch == epoch);
    if is_known || !engine.tagged().is_empty() {
        return Ok(());
    }
    let parties = parties(engine).await?;
    let Some(mut reports) = survey(engine, &parties, epoch, began).await? else {
        return Ok(());
    };
    if reports
        .iter()
        .any(|(_, report)| matches!(report.standing, Standing::Founding { .. }))
    {
        // The first survey may have reached the founder of that group just before it began.
        let Some(again) = survey(engine, &parties, epoch, began).await? else {
            return Ok(());
        };
        reports = again;
        if can_finish(&reports) {
            return check_majority(&reports).map_err(Setback::Lasting);
        }
    }
    let ballots = reports.iter().map(|(_, report)| match report.standing {
        Standing::Free { ballot, .. } => ballot,
        _ => 0,
    });
    let ballot = ballots.max().unwrap_or(0).saturating_add(1);
    let group = GroupId { epoch, random: environment::unpredictable() };
    let voters = bind(engine, &reports, ballot, group).await?;
    engine
        .order(Order::Begin { group, voters: voters.clone() })
        .await
        .map_err(Setback::Passing)?;
    announce(engine, group, &voters).await;
    Ok(())
}

/// Returns the founders and the other nodes with a data directory, this node first.
async fn parties(engine: &Engine) -> Result<Vec<Party>, Setback> {
    let unable = |error| FoundError::Unable(format!("replicated queues need founders: {error}"));
    let founders = engine.node.founders().await.map_err(|error| Setback::Lasting(unable(error)))?;
    let (view, me) = (engine.node.view().borrow().clone(), engine.node.id());
    if founders.iter().all(|founder| founder.id != me) {
        let reason = format!("{} is not a founder", engine.node.addr());
        return Err(Setback::Lasting(FoundError::Unanswered(reason)));
    }
    let party = |node: NodeId, addr: &Addr| Party {
        node,
        addr: addr.clone(),
        is_founder: founders.iter().any(|founder| founder.id == node),
        is_listed: view.nodes.contains_key(&node),
        has_directory: view
            .nodes
            .get(&node)
            .is_some_and(|entry| entry.tags.contains_key(DIRECTORY_TAG)),
    };
    let others = view.nodes.iter().map(|(node, entry)| party(*node, &entry.addr));
    let others = others.filter(|party| party.has_directory && !party.is_founder);
    let mut parties: Vec<_> = founders
        .iter()
        .map(|founder| party(founder.id, &founder.addr))
        .chain(others)
        .collect();
    parties.sort_by_key(|party| party.node != me);
    Ok(parties)
}

/// Returns the reports of all parties that can keep a copy, or `None` if one of them knows a group.
async fn survey(
    engine: &Engine,
    parties: &[Party],
    epoch: u32,
    began: Instant,
) -> Result<Option<Vec<(Party, Report)>>, Setback> {
    let answers =
        join_all(parties.iter().map(|party| report_of(engine, party, Request::Survey))).await;
    for report in answers.iter().flatten() {
        if let Standing::Known(group) = report.standing
            && group.epoch == epoch
        {
            return engine.order(Order::Learn(group)).await.map(|_| None).map_err(Setback::Passing);
        }
    }
    let is_patient = began.elapsed() < PATIENCE;
    let judged = parties
        .iter()
        .zip(answers)
        .map(|(party, answer)| judge(party, answer, epoch, is_patient));
    let mut judged: Vec<_> = judged.filter_map(Result::transpose).collect();
    // The error that waiting does not cure is the one to report.
    if let Some(at) = judged
        .iter()
        .position(|it| matches!(it, Err(Setback::Lasting(FoundError::Unable(_)))))
    {
        judged.swap(0, at);
    }
    judged.into_iter().collect::<Result<_, _>>().map(Some)
}

/// Returns the report of a party that has one, or `None` for a node that need not take part.
fn judge(
    party: &Party,
    answer: Result<Report, AskError>,
    epoch: u32,
    is_patient: bool,
) -> Result<Option<(Party, Report)>, Setback> {
    let role = if party.is_founder { "founder" } else { "node" };
    let name = format!("the {role} {}", party.addr);
    let unanswered = |reason: &str| {
        format!("{name} must answer before the first replicated queue is created, but {reason}")
    };
    match answer {
        Ok(report) => match report.standing {
            Standing::Free { epoch: of, .. }
            | Standing::Founding { group: GroupId { epoch: of, .. }, .. }
                if of == epoch =>
            {
                Ok(Some((party.clone(), report)))
            }
            _ => Err(Setback::Passing(unanswered(
                report.fault.as_deref().unwrap_or("it is not ready"),
            ))),
        },
        Err(AskError::NoService) if !party.is_listed => {
            Err(Setback::Lasting(FoundError::Unanswered(unanswered("it is down"))))
        }
        Err(AskError::NoService) if !party.has_directory => {
            Err(Setback::Lasting(FoundError::Unable(format!(
                "{name} cannot keep replicated queues: start it with a data directory, and with this version of dchan"
            ))))
        }
        Err(AskError::NoService) if is_patient => {
            Err(Setback::Passing(unanswered("it is not ready")))
        }
        // Nothing tells these causes apart, and two of them pass, so this is no final refusal.
        Err(AskError::NoService) if party.is_founder => {
            Err(Setback::Lasting(FoundError::Unanswered(unanswered(
                "it is starting or stopping, or runs an earlier version of dchan and needs an upgrade",
            ))))
        }
        Err(AskError::NoService) => Ok(None),
        Err(error) => Err(Setback::Lasting(FoundError::Unanswered(unanswered(&error.to_string())))),
    }
}

/// Returns whether an unfinished birth may have had a leader, or can still elect one.
fn can_finish(reports: &[(Party, Report)]) -> bool {
    // A node whose copy is gone has nothing that a birth could destroy. It prevents one only if no founder is free, so
    // that a sole founder reports its loss.
    let has_free_founder = reports.iter().any(|(party, report)| {
        party.is_founder && matches!(report.standing, Standing::Free { .. })
    });
    // No job is stored before each founder has an entry, so one without any shows that a damaged copy has no jobs.
    let has_no_jobs = reports.iter().any(|(_, report)| {
        matches!(
            report.standing,
            Standing::Free { ballot: 1.., .. } | Standing::Founding { is_blank: true, .. }
        )
    });
    reports.iter().any(|(_, report)| match &report.standing {
        Standing::Founding { .. } if report.copy == CopyState::Unusable => !has_no_jobs,
        Standing::Founding { .. } if report.copy == CopyState::Absent => {
            !has_no_jobs && !has_free_founder
        }
        Standing::Founding { is_blank, voters, .. } => !is_blank || has_majority(reports, voters),
        _ => false,
    })
}

/// Fails if a birth that must not be replaced has lost so many copies that the others cannot elect a leader.
fn check_majority(reports: &[(Party, Report)]) -> Result<(), FoundError> {
    let is_founding = |report: &Report| matches!(report.standing, Standing::Founding { .. });
    let is_lost = |report: &Report| {
        is_founding(report) && matches!(report.copy, CopyState::Unusable | CopyState::Absent)
    };
    let addrs = |is_meant: &dyn Fn(&Report) -> bool| {
        let meant = reports.iter().filter(|(_, report)| is_meant(report));
        meant.map(|(party, _)| party.addr.as_str()).collect::<Vec<_>>().join(", ")
    };
    let may_elect = reports.iter().any(|(_, report)| match &report.standing {
        Standing::Founding { voters, .. } => {
            report.copy == CopyState::Unavailable || has_majority(reports, voters)
        }
        _ => false,
    });
    let has_own_fault = reports.first().is_some_and(|(_, own)| is_lost(own));
    let lost = addrs(&is_lost);
    // A copy that cannot name its group may be an old one full of jobs, and its own fault tells how to save them.
    let mut groups = reports.iter().filter_map(|(_, report)| report.standing.group());
    let may_be_old = groups.any(|group| group == GroupId::unnamed(group.epoch));
    if may_elect || may_be_old || has_own_fault || lost.is_empty() {
        return Ok(());
    }
    Err(FoundError::Unanswered(format!(
        "the replicated queues cannot be set up, because their first copies on {lost} are damaged or gone, and no \
         majority is left. Start any former founder that is down. If there is none, stop {}, move `replicated` out \
         of their data directories, and start them again. `dchan jobs NAME --export --from DIR` reads any jobs from \
         what you have moved",
        addrs(&is_founding)
    )))
}

/// Returns whether most of these voters still exist.
fn has_majority(reports: &[(Party, Report)], voters: &[MemberId]) -> bool {
    let exists = |voter: &&MemberId| reports.iter().any(|(_, report)| report.member == **voter);
    voters.iter().filter(exists).count() > voters.len() / 2
}

/// Gets the promises of all parties, first that of this node. Returns the first voters.
async fn bind(
    engine: &Engine,
    reports: &[(Party, Report)],
    ballot: u64,
    group: GroupId,
) -> Result<BTreeMap<MemberId, Host>, Setback> {
    let mut voters = BTreeMap::new();
    let (own, others) = reports.split_at(reports.len().min(1));
    for parties in [own, others] {
        let promises = parties.iter().map(|(party, report)| {
            let bind =
                Bind { ballot, group, votes: party.is_founder, replaces: report.standing.group() };
            report_of(engine, party, Request::Bind(bind))
        });
        for ((party, _), promise) in parties.iter().zip(join_all(promises).await) {
            let refused = |error| {
                format!("{} has not agreed to the first replicated queue: {error}", party.addr)
            };
            let promise = promise.map_err(|error| Setback::Passing(refused(error)))?;
            if party.is_founder {
                voters.insert(promise.member, Host::new(party.node, &party.addr));
            }
        }
    }
    Ok(voters)
}

/// Has the other first voters create their copies, and stands for election. All of this also happens by itself, later.
async fn announce(engine: &Engine, group: GroupId, voters: &BTreeMap<MemberId, Host>) {
    let within = engine.timing.election_max;
    let told =
        voters
            .iter()
            .filter(|(_, host)| host.id() != engine.node.id())
            .map(|(member, host)| {
                let request = Request::Member { group, member: *member, rpc: Rpc::Begin };
                async move { ask(&engine.node, host.id(), &request, within, within).await }
            });
    for error in join_all(told).await.into_iter().filter_map(Result::err) {
        debug!(target: TARGET, %error, "a first voter has not begun yet");
    }
    if let Some(running) = engine.running()
        && let Err(error) = engine.scope(running.raft.trigger().elect(true)).await
    {
        debug!(target: TARGET, %error, "the first election has not begun");
    }
}

async fn report_of(engine: &Engine, party: &Party, request: Request) -> Result<Report, AskError> {
    let silence = engine.timing.request;
    let within = if matches!(request, Request::Bind(_)) {
        DISK_TIMEOUT
    } else {
        silence
    };
    let response = match party.node == engine.node.id() {
        true => server::answer(engine, request).await.map_err(AskError::Refused)?,
        false => ask(&engine.node, party.node, &request, silence, within).await?,
    };
    if let Response::Report(report) = response {
        Ok(report)
    } else {
        Err(AskError::UNEXPECTED)
    }
}
