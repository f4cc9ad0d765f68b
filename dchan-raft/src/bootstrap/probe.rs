//! Probes the founders to find out which cluster they belong to.
//!
//! *The list* is the list of founders in this node's settings. The voters of a cluster may differ from it. The *initial
//! founders* of a cluster are those that have formed it. A node that runs no Raft gets the view from a *source*: a
//! founder of its cluster.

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
    /// The node has no cluster, or the list uses other names than the cluster does.
    Unknown,
}

impl FounderStatus {
    pub(super) fn cluster(&self) -> Option<ClusterId> {
        match &self.status {
            ClusterStatus::Joined { cluster, .. } => Some(*cluster),
            ClusterStatus::NotJoined { .. } => None,
        }
    }

    /// Whether the founder belongs to this cluster. Always false for `None`.
    pub(super) fn is_in(&self, cluster: Option<ClusterId>) -> bool {
        cluster.is_some() && self.cluster() == cluster
    }

    /// The initial cluster that the founder has accepted, if it is one of its cluster's initial founders.
    pub(super) fn initial(&self) -> Option<&InitialCluster> {
        match &self.status {
            ClusterStatus::Joined { initial, .. } => initial.as_ref(),
            ClusterStatus::NotJoined { .. } => None,
        }
    }

    /// How many of these addresses belong to initial founders of the founder's cluster, as far as it knows them.
    fn initial_founders_among(&self, founders: &[Addr]) -> usize {
        let Some(initial) = self.initial() else {
            return 0;
        };
        founders.iter().filter(|addr| initial.founders.contains_key(*addr)).count()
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
        // A firewall that is open only for the cluster's transport drops the packets of another one in silence.
        CallError::Request(RequestError::TimedOut) => FounderError::Other(format!(
            "{text}: is the peer running and reachable, with the same transport?"
        )),
        _ => FounderError::Other(text),
    }
}

/// Returns the founders whose status is unknown, each with its error.
pub(super) fn missing_founders(probes: &ProbeResults) -> MissingFounders {
    let mut missing = MissingFounders::new();
    for (addr, probe) in probes {
        let error = match probe {
            Ok(_) => continue,
            Err(ProbeError::Unavailable(error)) => error.clone(),
            Err(error) => FounderError::Other(error.to_string()),
        };
        missing.insert(addr.clone(), error);
    }
    missing
}

/// Asks the other founders which cluster they belong to. A founder asks all of them, because it needs every response to
/// form a cluster. Any other node asks them one after another, until it is sure of its cluster and has found a
/// member of it. If it has been in the cluster before, it also asks the voters that it knew then.
pub(super) async fn probe_founders(shared: &Shared) -> ProbeResults {
    let mut others = shared.contacts();
    if shared.is_founder() {
        return join_all(others.into_iter().map(|addr| probe_with_addr(shared, addr))).await;
    }

    // A random order spreads the starting nodes over the founders.
    shared.state.rng.lock().shuffle(&mut others);
    let mut unasked = others.into_iter();
    let mut in_flight = FuturesUnordered::new();
    let mut results = Vec::new();
    loop {
        // Each round asks one more founder. It ends with a result, or when the next founder is due.
        if let Some(addr) = unasked.next() {
            in_flight.push(probe_with_addr(shared, addr));
        }
        let has_more = unasked.len() > 0;
        tokio::select! {
            biased;
            result = in_flight.next() => match result {
                Some(result) => results.push(result),
                None => break,
            },
            () = tokio::time::sleep(NEXT_FOUNDER_DELAY), if has_more => {}
        }

        // A node that knows its cluster needs only a source of the view, and `probe` notes the first one that it finds.
        if shared.state.watching.first_source().is_some() || is_conclusive(shared, &results) {
            break;
        }
    }

    results.sort_by(|(one, _), (other, _)| one.cmp(other));
    results
}

/// Whether a node without a cluster need not ask further founders: a member of a cluster has answered, and a
/// majority of the node's list has founded that cluster or is in it.
fn is_conclusive(shared: &Shared, probes: &ProbeResults) -> bool {
    if shared.peers.cluster().is_some() {
        return false;
    }

    let founders = &shared.config.founders;
    answered(probes).any(|founder| {
        if founder.cluster().is_none() {
            return false;
        }
        let members = answered(probes).filter(|other| other.cluster() == founder.cluster()).count();
        let initial_founders = founder.initial_founders_among(founders);
        members.max(initial_founders) > founders.len() / 2
    })
}

/// The founders that answered.
pub(super) fn answered(probes: &ProbeResults) -> impl Iterator<Item = &FounderStatus> {
    probes.iter().filter_map(|(_, probe)| probe.as_ref().ok())
}

/// Notes a founder as the first source of the view, if it is in this node's cluster.
pub(super) fn note_source(shared: &Shared, addr: &Addr, founder: &FounderStatus) {
    if founder.is_in(shared.peers.cluster()) {
        shared.state.watching.set_first_source(founder.id, addr.clone());
    }
}

/// Like [`probe`], but returns an element of [`ProbeResults`].
async fn probe_with_addr(shared: &Shared, addr: Addr) -> (Addr, Result<FounderStatus, ProbeError>) {
    let result = probe(shared, &addr).await;
    (addr, result)
}

/// Asks the node at a founder's address for its id, and which cluster it belongs to.
async fn probe(shared: &Shared, addr: &Addr) -> Result<FounderStatus, ProbeError> {
    let PeerInfo { id, addr: advertised, .. } = identify(shared, addr).await?;
    let status = shared.peers.status_of(id, addr, probe_timeout(shared)).await?;
    let mut founder = FounderStatus { id, status, standing: Standing::Unknown };

    // The standing matters only while this node still has to choose its cluster.
    if founder.cluster().is_some() && shared.peers.cluster().is_none() {
        founder.standing = standing(shared, addr, &advertised, &founder).await?;
    }

    note_source(shared, addr, &founder);
    Ok(founder)
}

/// Judges the cluster of the founder at `addr`, whose own settings give it the address `advertised`. Asks for the
/// founder's profile unless its status is enough.
async fn standing(
    shared: &Shared,
    addr: &Addr,
    advertised: &Addr,
    founder: &FounderStatus,
) -> Result<Standing, CallError> {
    let founders = &shared.config.founders;
    let is_majority = |count| count > founders.len() / 2;
    // A list with a single address can mean no other cluster than the one that is there.
    if founders.len() == 1 || is_majority(founder.initial_founders_among(founders)) {
        return Ok(Standing::Established);
    }

    // The profile has the cluster's present and past voters.
    let profile = shared.peers.profile_of(founder.id, addr, probe_timeout(shared)).await?;
    let PastVoters::Known(past) = &profile.past_voters else {
        return Ok(Standing::Established);
    };

    let have_voted = founders
        .iter()
        .filter(|listed| profile.voters.contains(listed) || past.contains(listed))
        .count();
    if is_majority(have_voted) {
        return Ok(Standing::Established);
    }

    // The list may name the same nodes differently than they name themselves. The addresses cannot be compared then.
    let uses_other_names = have_voted == 0 && !profile.voters.is_empty() && advertised != addr;
    if uses_other_names {
        return Ok(Standing::Unknown);
    }
    Ok(Standing::Doubtful)
}

/// Identifies the node at an address. Fails if it has the id of this node.
async fn identify(shared: &Shared, addr: &Addr) -> Result<PeerInfo, ProbeError> {
    let identified = shared.peers.requests.identify(addr, probe_timeout(shared)).await;
    let info = identified.map_err(CallError::from)?;

    if info.id != shared.me.id {
        Ok(info)
    } else if info.boot == shared.me.boot {
        Err(ProbeError::SameProcess)
    } else {
        Err(ProbeError::SameIdentity)
    }
}

/// How long to wait for a founder's answer. Shorter than for other requests, as all results wait for the slowest
/// founder.
fn probe_timeout(shared: &Shared) -> Duration {
    shared.config.times.request / 2
}

/// Returns the reasons of the founders that refuse this node, if the remaining `founders` (which may include this node)
/// are not a majority. The node can then never join their cluster. If fewer founders refuse, their own settings may be
/// wrong, and they may be restarted with the right ones.
pub(super) fn majority_refusal<'a>(
    founders: usize,
    refusals: impl Iterator<Item = (&'a Addr, &'a str)>,
) -> Option<String> {
    let reasons: Vec<String> = refusals.map(|(addr, reason)| format!("{addr}: {reason}")).collect();

    let remaining = founders.saturating_sub(reasons.len());
    if reasons.is_empty() || remaining > founders / 2 {
        return None;
    }
    Some(reasons.join("; "))
}

/// Probes the voters until so many have settings that conflict with this node's that the remaining voters are not a
/// majority. Returns their reasons as an error. This is for a node that already belongs to their cluster.
pub(crate) async fn wait_for_refusal(shared: &Shared) -> MembershipError {
    let mut backoff = shared.backoff(shared.config.times.backoff_max);
    loop {
        tokio::time::sleep(MAX_PAUSE + backoff.next_wait()).await;

        let voters = shared.expected_voter_addrs();
        let others = voters.iter().filter(|addr| **addr != shared.me.addr);
        let asked = others.map(|addr| async move { (addr, identify(shared, addr).await) });
        let answers = join_all(asked).await;

        let refusals = answers.iter().filter_map(|(addr, answer)| match answer {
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
