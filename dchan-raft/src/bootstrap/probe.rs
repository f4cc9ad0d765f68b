//! Probes the founders to find out which cluster they belong to.

use std::{fmt, time::Duration};

use dchan_core::{Addr, ClusterId, ErrorKind, MembershipError, NodeId, PeerInfo, RequestError};
use futures::{StreamExt, future::join_all, stream::FuturesUnordered};

use crate::{
    FounderError, MissingFounders,
    network::{CallError, ClusterStatus},
    state::Shared,
    types::{InitialCluster, PastVoters},
};

/// The longest pause between two probes of the founders, so that the cluster forms soon after the last one has started.
pub(super) const MAX_PAUSE: Duration = Duration::from_millis(300);

/// How long a non-founder waits for one founder before it also asks the next (a hedged request).
const NEXT_FOUNDER_DELAY: Duration = Duration::from_millis(100);

/// The node at a founder's address.
#[derive(Clone, Debug)]
pub(super) struct FounderStatus {
    pub(super) id: NodeId,
    pub(super) status: ClusterStatus,
    pub(super) serves_views: bool,
    pub(super) standing: Standing,
}

/// Whether a founder's cluster can be the one that this node's list of founders means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Standing {
    /// A majority of the list has had a vote in the cluster, or the cluster has no record of its past voters.
    Established,
    /// No majority of the list has had a vote in the cluster, as far as the node knows. Either the list is ahead of the
    /// cluster, or this is a second cluster, which a founder has founded after it lost its directory.
    Doubtful,
    /// The node has no cluster, is of release 0.3 or earlier, or the list uses other names than the cluster does.
    Unknown,
}

impl FounderStatus {
    pub(super) fn cluster(&self) -> Option<ClusterId> {
        match &self.status {
            ClusterStatus::Joined { cluster, .. } => Some(*cluster),
            ClusterStatus::NotJoined { .. } => None,
        }
    }

    /// Whether it has a cluster, and that is this one.
    pub(super) fn is_in(&self, cluster: Option<ClusterId>) -> bool {
        cluster.is_some() && self.cluster() == cluster
    }

    /// The first founders of its cluster, if it is one of them.
    pub(super) fn initial(&self) -> Option<&InitialCluster> {
        match &self.status {
            ClusterStatus::Joined { initial, .. } => initial.as_ref(),
            ClusterStatus::NotJoined { .. } => None,
        }
    }

    /// How many of these addresses belong to the first founders of its cluster, as far as it knows them.
    fn first_founders_among(&self, founders: &[Addr]) -> usize {
        let is_first =
            |addr| self.initial().is_some_and(|initial| initial.founders.contains_key(addr));
        founders.iter().filter(|addr| is_first(*addr)).count()
    }
}

/// Why the status of a founder is unknown.
#[derive(Clone, Debug)]
pub(super) enum ProbeError {
    /// The founder does not answer. It may be down, or not have started yet.
    Unavailable(FounderError),
    /// One of the two nodes refuses the other, because their settings contradict each other.
    Rejected(String),
    /// The address leads to this process, which has another address in its own settings.
    SameProcess,
    /// Another process has the identity of this node.
    SameIdentity,
}

/// The results for all founders but this node, by their addresses.
pub(super) type ProbeResults = Vec<(Addr, Result<FounderStatus, ProbeError>)>;

impl fmt::Display for ProbeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unavailable(error) => error.fmt(f),
            Self::Rejected(reason) => f.write_str(reason),
            Self::SameProcess => f.write_str("it leads to this node itself"),
            Self::SameIdentity => f.write_str("it leads to a copy of this node"),
        }
    }
}

impl From<CallError> for ProbeError {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Request(RequestError::Unreachable { kind, reason, .. })
                if !kind.is_transient() =>
            {
                Self::Rejected(reason)
            }
            error => Self::Unavailable(classify(&error)),
        }
    }
}

/// Classifies a transient error for the start status.
fn classify(error: &CallError) -> FounderError {
    let text = error.to_string();
    match error {
        // Transports report such a certificate as `Unreachable`, so that the dial is retried. Only the text of the TLS
        // error distinguishes it.
        CallError::Request(RequestError::Unreachable { reason, .. })
            if reason.contains("not valid yet") =>
        {
            FounderError::CertificateNotYetValid(text)
        }
        CallError::Request(RequestError::Unreachable {
            kind: ErrorKind::Unreachable | ErrorKind::TimedOut,
            ..
        }) => FounderError::Unreachable(text),
        _ => FounderError::Other(text),
    }
}

/// Returns the founders whose status is unknown, each with its error.
pub(super) fn missing_founders(probes: &ProbeResults) -> MissingFounders {
    let missing = probes.iter().filter_map(|(addr, probe)| match probe.as_ref().err()? {
        ProbeError::Unavailable(error) => Some((addr.clone(), error.clone())),
        error => Some((addr.clone(), FounderError::Other(error.to_string()))),
    });
    missing.collect()
}

/// Asks the other founders which cluster they belong to. A founder asks all of them, because it needs every response to
/// form a cluster. Any other node asks them one after another, until it is sure of its cluster and has found a
/// member that serves the view. If it has been in the cluster before, it also asks the voters that it knew then.
pub(super) async fn probe_founders(shared: &Shared) -> ProbeResults {
    let mut others = shared.contacts();
    let probe = async |addr: Addr| {
        let found = probe(shared, &addr).await;
        (addr, found)
    };
    if shared.is_founder() {
        return join_all(others.into_iter().map(probe)).await;
    }
    shared.state.rng.lock().shuffle(&mut others);
    let (mut others, mut results) = (others.into_iter(), Vec::new());
    let mut probes = FuturesUnordered::new();
    loop {
        probes.extend(others.next().map(probe));
        let has_more = others.len() > 0;
        tokio::select! {
            biased;
            found = probes.next() => match found {
                Some(found) => results.push(found),
                None => break,
            },
            () = tokio::time::sleep(NEXT_FOUNDER_DELAY), if has_more => {}
        }
        if shared.state.watching.first_source().is_some() || is_conclusive(shared, &results) {
            break;
        }
    }
    results.sort_by(|(one, _), (other, _)| one.cmp(other));
    results
}

/// Whether a node without a cluster need not ask further founders: a member of a cluster serves the view, and a
/// majority of the node's list has founded that cluster or is in it.
fn is_conclusive(shared: &Shared, probes: &ProbeResults) -> bool {
    let founders = &shared.config.founders;
    let is_enough = |one: &FounderStatus| {
        let members = found(probes).filter(|other| other.cluster() == one.cluster()).count();
        one.cluster().is_some()
            && members.max(one.first_founders_among(founders)) > founders.len() / 2
    };
    shared.peers.cluster().is_none() && found(probes).any(|one| one.serves_views && is_enough(one))
}

/// The founders that answered.
pub(super) fn found(probes: &ProbeResults) -> impl Iterator<Item = &FounderStatus> {
    probes.iter().filter_map(|(_, probe)| probe.as_ref().ok())
}

/// Notes a founder as the first source of the view, if it is in this node's cluster and serves views.
pub(super) fn note_offer(shared: &Shared, addr: &Addr, founder: &FounderStatus) {
    if founder.serves_views && founder.is_in(shared.peers.cluster()) {
        shared.state.watching.set_first_source(founder.id, addr.clone());
    }
}

/// Asks the node at a founder's address for its id, and which cluster it belongs to.
async fn probe(shared: &Shared, addr: &Addr) -> Result<FounderStatus, ProbeError> {
    let PeerInfo { id, addr: advertised, .. } = identify(shared, addr).await?;
    let (status, serves_views) = shared.peers.status_of(id, addr, timeout(shared)).await?;
    let mut founder = FounderStatus { id, status, serves_views, standing: Standing::Unknown };
    if founder.cluster().is_some() && shared.peers.cluster().is_none() {
        founder.standing = standing(shared, addr, &advertised, &founder).await?;
    }
    note_offer(shared, addr, &founder);
    Ok(founder)
}

/// Judges the cluster of the founder at `addr`, which calls itself `advertised`. Asks for its profile unless its status is enough.
async fn standing(
    shared: &Shared,
    addr: &Addr,
    advertised: &Addr,
    founder: &FounderStatus,
) -> Result<Standing, CallError> {
    let founders = &shared.config.founders;
    let is_majority = |count| count > founders.len() / 2;
    if founders.len() == 1 || is_majority(founder.first_founders_among(founders)) {
        return Ok(Standing::Established);
    }
    let Some(profile) = shared.peers.profile_of(founder.id, addr, timeout(shared)).await? else {
        return Ok(Standing::Unknown);
    };
    let PastVoters::Known(past) = &profile.past_voters else {
        return Ok(Standing::Established);
    };
    let has_voted = |addr: &&Addr| profile.voters.contains(addr) || past.contains(addr);
    let listed = founders.iter().filter(has_voted).count();
    Ok(if is_majority(listed) {
        Standing::Established
    } else if listed == 0 && !profile.voters.is_empty() && advertised != addr {
        Standing::Unknown
    } else {
        Standing::Doubtful
    })
}

/// Identifies the node at an address. Fails if it has the id of this node.
async fn identify(shared: &Shared, addr: &Addr) -> Result<PeerInfo, ProbeError> {
    let info = shared.peers.requests.identify(addr, timeout(shared)).await;
    let info = info.map_err(CallError::from)?;
    match info.id == shared.me.id {
        false => Ok(info),
        true if info.boot == shared.me.boot => Err(ProbeError::SameProcess),
        true => Err(ProbeError::SameIdentity),
    }
}

/// How long to wait for a founder's answer. Shorter than for other requests, as all results wait for the slowest
/// founder.
fn timeout(shared: &Shared) -> Duration {
    shared.config.times.request / 2
}

/// Returns the reasons of the founders that refuse this node, if the remaining `founders` (which may include this node)
/// are not a majority. The node can then never join their cluster. If fewer founders refuse, their own settings may be
/// wrong, and they may be restarted with the right ones.
pub(super) fn majority_refusal<'a>(
    founders: usize,
    refusals: impl Iterator<Item = (&'a Addr, &'a str)>,
) -> Option<String> {
    let refusals: Vec<String> =
        refusals.map(|(addr, reason)| format!("{addr}: {reason}")).collect();
    let others = founders.saturating_sub(refusals.len());
    (!refusals.is_empty() && others <= founders / 2).then(|| refusals.join("; "))
}

/// Probes the voters until so many have settings that conflict with this node's that the remaining voters are not a
/// majority. Returns their reasons as an error. This is for a node that already belongs to their cluster.
pub(crate) async fn wait_for_refusal(shared: &Shared) -> MembershipError {
    let mut backoff = shared.backoff(shared.config.times.backoff_max);
    loop {
        tokio::time::sleep(MAX_PAUSE + backoff.next_wait()).await;
        let voters = shared.expected_voter_addrs();
        let others = voters.iter().filter(|addr| **addr != shared.me.addr);
        let found = others.map(|addr| async move { (addr, identify(shared, addr).await) });
        let found = join_all(found).await;
        let refusals = found.iter().filter_map(|(addr, found)| match found {
            Err(ProbeError::Rejected(reason)) => Some((*addr, reason.as_str())),
            _ => None,
        });
        if let Some(reason) = majority_refusal(voters.len(), refusals) {
            return MembershipError::Refused(reason);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_founder_that_does_not_answer_is_unreachable() {
        let of = |kind, reason: &str| {
            let (at, reason) = ("a:1".parse().unwrap(), reason.into());
            classify(&RequestError::Unreachable { at, kind, reason }.into())
        };
        assert!(matches!(of(ErrorKind::Unreachable, "no"), FounderError::Unreachable(_)));
        assert!(matches!(of(ErrorKind::TimedOut, "no"), FounderError::Unreachable(_)));
        assert!(matches!(of(ErrorKind::Broken, "no"), FounderError::Other(_)));
        let early = of(ErrorKind::TimedOut, "certificate not valid yet");
        assert!(matches!(early, FounderError::CertificateNotYetValid(_)));
    }

    #[test]
    fn a_refusal_counts_when_the_other_founders_are_no_majority() {
        let addr: Addr = "a:1".parse().unwrap();
        let refused_by = |count| majority_refusal(3, std::iter::repeat_n((&addr, "no"), count));
        assert_eq!(refused_by(0), None);
        assert_eq!(refused_by(1), None);
        assert_eq!(refused_by(2).as_deref(), Some("a:1: no; a:1: no"));
        let of = |founders| majority_refusal(founders, [(&addr, "no")].into_iter()).is_some();
        assert_eq!([1, 2, 3].map(of), [true, true, false]);
    }
}
