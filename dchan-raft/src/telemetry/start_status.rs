//! The progress of a node's start, as a value that programs can match on.

use std::{collections::BTreeMap, fmt, time::Duration};

use dchan_core::Addr;
use tokio::sync::watch;

/// The step that a starting node has reached, and the reason why it is still waiting there.
///
/// [`RaftMembership::report_start`](crate::RaftMembership::report_start) publishes it. `Display` gives a text for
/// people, which may change between releases. If the start fails, the status keeps its last value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum StartStatus {
    /// The node is contacting the founders (the Raft voters), and has no result yet.
    #[default]
    Connecting,
    /// This node is a founder of a new cluster, which needs all founders. The listed ones have not responded.
    FoundersMissing(MissingFounders),
    /// All founders have responded. The one with the lowest address, given here, must now propose the cluster.
    AwaitingProposal(Addr),
    /// This node only joins, and no founder has formed a cluster yet. The listed founders have not responded.
    NoCluster(MissingFounders),
    /// This node is rejoining the cluster that its data directory belongs to, and has found no founder of that cluster.
    /// The listed founders have not responded.
    Rejoining(MissingFounders),
    /// The settings of a founder contradict those of this node. One of the two must be restarted with other settings.
    SettingsConflict {
        /// The address of the founder.
        founder: Addr,
        /// A description of the conflict.
        reason: String,
    },
    /// The node knows its cluster, and is waiting for a leader with a quorum to register it.
    Registering,
    /// The node knows its cluster, but has not reached a leader with a quorum for at least five seconds.
    NoQuorum(QuorumLoss),
    /// The data directory has a cluster in which only this node votes, as after a trial. The founders given here have
    /// never had a vote in it. Each gets one when it starts with a data directory, and this node waits for the first.
    AwaitingSecondVote(Vec<Addr>),
    /// The node is a member of the cluster. The status does not change again.
    Started,
}

/// The founders that gave no usable response, by address.
pub type MissingFounders = BTreeMap<Addr, FounderError>;

/// The reason why a founder gave no usable response. Each variant holds the text of the error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FounderError {
    /// No node answers at the founder's address: the connection attempt failed or timed out.
    #[error("{0}")]
    Unreachable(String),
    /// A node answers, but its certificate is not valid yet. The clock of one of the two machines may be wrong.
    #[error("{0}")]
    CertificateNotYetValid(String),
    /// The request failed for another reason, such as a broken connection or a late response.
    #[error("{0}")]
    Other(String),
}

/// The likely reason why a node cannot reach a leader with a quorum.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum QuorumLoss {
    /// A majority of the founders seems to be down.
    FoundersDown,
    /// Most founders answer this node, but they do not elect a leader.
    NoElection,
    /// The round-trip time between founders is too long for the Raft timeouts. See
    /// [`Times::for_round_trip`](crate::Times::for_round_trip).
    RoundTripTooLong {
        /// The longest round-trip time from this node to a founder.
        measured: Duration,
        /// The limit that follows from the settings.
        allowed: Duration,
    },
    /// So many founders have lost their data directories that the rest are no majority. The cluster needs a
    /// [`Recovery`](crate::Recovery).
    DataLost {
        /// The founders that have lost their data directories.
        lost: Vec<Addr>,
        /// The number of all founders.
        founders: usize,
    },
    /// Most founders now belong to another cluster with the same name, as after all of them were started empty.
    OtherCluster {
        /// The addresses at which nodes of that cluster answer.
        founders: Vec<Addr>,
    },
    /// Founders that are needed for a majority are running, but connections to them are refused for these reasons.
    Refused(String),
    /// The cluster has a leader with a quorum, but this node cannot reach it.
    LeaderUnreachable {
        /// The address that the leader advertises.
        leader: Addr,
        /// The text of the error.
        reason: String,
    },
}

impl fmt::Display for StartStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Connecting => f.write_str("the node is contacting the founders"),
            Self::FoundersMissing(missing) => write_missing(f, "founders are missing", missing),
            Self::AwaitingProposal(by) => write!(f, "all founders are there: {by} proposes"),
            Self::NoCluster(missing) => {
                write_missing(f, "no founder admits this node yet", missing)
            }
            Self::Rejoining(missing) => {
                write_missing(f, "no founder of this node's cluster answers", missing)
            }
            Self::SettingsConflict { founder, reason } => write!(f, "{founder}: {reason}"),
            Self::Registering => f.write_str("no leader has registered this node yet"),
            Self::NoQuorum(loss) => loss.fmt(f),
            Self::AwaitingSecondVote(founders) => write!(
                f,
                "the data directory has a cluster whose only founder is this node, so it waits until another founder \
                 has a vote. Start {} with the same list and with empty data directories. To go on alone, list only \
                 this node (`founders`, `--peers`)",
                join_addrs(founders)
            ),
            Self::Started => f.write_str("the node has started"),
        }
    }
}

/// Writes `summary`, followed by each missing founder with its error.
fn write_missing(
    f: &mut fmt::Formatter<'_>,
    summary: &str,
    missing: &MissingFounders,
) -> fmt::Result {
    f.write_str(summary)?;
    for (index, (addr, error)) in missing.iter().enumerate() {
        let separator = if index == 0 { ':' } else { ',' };
        write!(f, "{separator} {addr} ({error})")?;
    }
    Ok(())
}

impl fmt::Display for QuorumLoss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::FoundersDown => f.write_str(
                "there is no leader with a majority: channels that are open flow on, and opening waits until a \
                 majority of the founders runs again, each with its data directory. If they are running, check the \
                 network, and that this node has the same transport. If they were replaced, restart this \
                 node with the new list (`founders`, `--peers`). If they are lost for good, see `dchan recover --help`",
            ),
            Self::NoElection => f.write_str(
                "there is no leader with a majority, although most founders answer: their logs say why. They may be \
                 too far apart, not reach each other, or be unable to write to their disks",
            ),
            Self::RoundTripTooLong { measured, allowed } => write!(
                f,
                "there is no leader with a majority: a round trip between founders takes {measured:.0?}, and \
                 {allowed:?} is the most. Start all of them with a longer one (`round_trip`, `--round-trip`)"
            ),
            Self::DataLost { lost, founders } => {
                let count = lost.len();
                let addrs = join_addrs(lost);
                write!(
                    f,
                    "{count} of {founders} founders have lost their data directories ({addrs}): the cluster cannot \
                     recover by itself. Stop a founder that still has its directory, run `dchan recover` on that, and \
                     start it again"
                )
            }
            Self::OtherCluster { founders } => {
                let addrs = join_addrs(founders);
                write!(
                    f,
                    "the founders are now another cluster ({addrs}), which was founded without the data directories of \
                     this one. Start them with those directories if they still exist. Otherwise restart this node to \
                     join them, with a new identity if it has a data directory"
                )
            }
            Self::Refused(reasons) => write!(
                f,
                "there is no leader with a majority, because connections to founders are refused. Correct the settings \
                 or certificates: {reasons}"
            ),
            Self::LeaderUnreachable { leader, reason } => write!(
                f,
                "the cluster works, but this node cannot reach its leader at {leader} ({reason}). A node must reach \
                 each founder at the address that the founder advertises, so one forwarded port is not enough"
            ),
        }
    }
}

/// Lists addresses with commas between them.
fn join_addrs(addrs: &[Addr]) -> String {
    addrs.iter().map(Addr::as_str).collect::<Vec<_>>().join(", ")
}

/// Publishes the [`StartStatus`] of one membership.
#[derive(Clone, Debug, Default)]
pub(crate) struct StartReporter(watch::Sender<StartStatus>);

impl StartReporter {
    /// Publishes to `status`, whose value is reset: the channel may have served an earlier start.
    pub(crate) fn new(status: watch::Sender<StartStatus>) -> Self {
        status.send_replace(StartStatus::Connecting);
        Self(status)
    }

    /// Publishes `status` if it differs from the current one. Does nothing once the node has started.
    pub(crate) fn set(&self, status: StartStatus) {
        self.0.send_if_modified(|current| {
            if *current == StartStatus::Started || *current == status {
                return false;
            }
            *current = status;
            true
        });
    }

    /// Takes back a [`StartStatus::NoQuorum`], because a leader has answered.
    pub(crate) fn on_leader_answer(&self) {
        let lacked_quorum = matches!(*self.0.borrow(), StartStatus::NoQuorum(_));
        if lacked_quorum {
            self.set(StartStatus::Registering);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Otherwise founders that are too far apart would keep reporting that the others are missing.
    #[test]
    fn why_there_is_no_leader_replaces_an_earlier_reason() {
        let (sender, mut status) = watch::channel(StartStatus::Started);
        let reporter = StartReporter::new(sender);
        let missing = StartStatus::FoundersMissing(MissingFounders::new());
        reporter.set(missing.clone());
        assert_eq!(status.borrow_and_update().to_string(), "founders are missing");
        reporter.set(missing);
        assert!(!status.has_changed().unwrap());
        let (measured, allowed) = (Duration::from_millis(300), Duration::from_millis(100));
        let too_far = StartStatus::NoQuorum(QuorumLoss::RoundTripTooLong { measured, allowed });
        reporter.set(too_far.clone());
        assert_eq!(*status.borrow(), too_far);
    }
}
