//! The messages of the control lane, and their encoding.
//!
//! A *lane* is an ordered stream of frames within a connection. Each data lane carries the messages of one channel from
//! the *sending node* to one receiver, and numbers them from 0. All that the receiving node says about a data lane
//! travels in the control lane.
//!
//! - A message is *settled* when its outcome is final, usually because the application has taken it.
//! - *Credit* is the number of messages and bytes that the receiver allows a lane to send.
//! - A lane is *given up* if its sending node has abandoned it, for example after a long time without a connection.

use bytes::{Buf, Bytes};
use serde::{Deserialize, Serialize};

use super::{
    Counted, Heartbeat, LateDone, Report, ReportAck, Skipped, TreeNote, UpdatePart, WireError,
    encode,
};
use crate::{
    Addr, Boot, Breach, ClusterId, Incarnation, LaneId, NodeId, Version,
    text::{TextForm, escape, shortened},
};

/// The most characters of a text from a peer that are shown.
const MAX_SHOWN_CHARS: usize = 64;
/// The most names of a certificate that are shown from a peer's refusal.
const MAX_SHOWN_NAMES: usize = 8;
/// The index of the variant [`Control::Hello`], with which a hello of any version begins.
const HELLO_VARIANT: u32 = 0;

/// A control message, about a connection or about the lanes that arrive on it. A frame of the control lane holds one or
/// more.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Control {
    /// The first frame of the dialling node.
    Hello(Hello),
    /// The listening node accepts the connection. It sends more only after the next frame of the dialling node, because
    /// frames of other lanes could overtake the `Welcome`.
    Welcome(Hello),
    /// The listening node refuses the connection, or the dialling node does so after the `Welcome`. The `Hello`
    /// identifies the node that refuses.
    Refuse(Refusal, Box<Hello>),
    Heartbeat(Heartbeat),
    /// The total bytes of data lanes that were received through this connection. Sent whenever another 16 KiB have
    /// arrived, as the peer limits what is in flight.
    Received(u64),
    /// Acknowledges messages of a lane, and grants credit for more.
    Credit(Credit),
    /// Answers [`Attach`](super::Attach).
    Resumed(Resumed),
    /// Asks the sending node to return the credit of this lane that it does not need.
    Reclaim(LaneId),
    /// Tells the sending node to send no more messages on this lane: its receiver is closing.
    Stop(LaneId),
    /// Tells the sending node that a lane has ended, and which of its messages are settled.
    Closed(Closed),
    /// The receiving node does not know the lane of an `Attach`, or has reached its limit of lanes. The outcome of
    /// messages that were sent on the lane is unknown.
    NotFound(LaneId),
    /// The last control message of a node: nothing follows, and no answer is due.
    Bye,
    /// Outcomes of jobs at a worker.
    Report(Report),
    /// Answers a `Report` that has outcomes.
    ReportAck(ReportAck),
    /// The kind of a lane's receiver. It is sent once per connection, close to `Resumed`.
    Kind(LaneId, ReceiverKind),
    /// Jobs that a worker has finished after their lane was given up.
    LateDone(LateDone),
    /// Tells a worker whether its completion of certain jobs was counted.
    Counted(Counted),
    /// A message about a stream of broadcasts.
    Tree(TreeNote),
    /// As [`Notice::View`](super::Notice::View), for the reports that follow.
    View(Version),
    /// How busy the server of a lane is. Only lanes that have [asked](super::Notice::FollowLoad) get this.
    Load(LaneId, Load),
    /// What a receiver of subjects wants. Only lanes that have [offered](super::Notice::Filter) to filter get this.
    Summary(LaneId, Box<UpdatePart>),
}

/// The busy slots of a server, as it reports them to one lane (rule `call-load`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Load {
    /// How many slots the server has.
    pub(crate) slots: u64,
    pub(crate) busy: Busy,
}

/// The number of a server's slots that requests occupy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Busy {
    /// The slots that the requests of all lanes occupied, when `arrived` requests of this lane had arrived.
    Total { slots: u64, arrived: u64 },
    /// The slots that other lanes occupy. The requests of this lane come and go faster than reports, so the client
    /// knows their number better.
    Others { slots: u64 },
}

/// The kind of a receiver, which decides which broadcasts it gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum ReceiverKind {
    /// Receives all broadcasts.
    Plain,
    /// Receives no broadcasts.
    Worker,
    /// Receives the broadcasts that fit into its buffer.
    MayMiss,
}

/// Identifies a node in the handshake.
///
/// A refusal of the version contains a hello, and must be readable by nodes of all versions. So this encoding is fixed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hello {
    pub(crate) version: u16,
    pub(crate) cluster_name: String,
    /// `None` if the node does not know the id of its cluster yet.
    pub(crate) cluster: Option<ClusterId>,
    pub(crate) transport: String,
    pub(crate) node: NodeId,
    /// A counter that orders the successive lives of the node.
    pub(crate) incarnation: Incarnation,
    /// The random id of the node's process, which is new at each start.
    pub(crate) boot: Boot,
    pub(crate) addr: Addr,
    /// One more than the highest attempt to connect these two nodes that the dialling node knows of. Of two connections
    /// between the same processes, the one with the higher number is kept.
    pub(crate) attempt: u64,
    /// The node that the dialling node expects. `None`: any node.
    pub(crate) wanted: Option<NodeId>,
}

/// Why a connection is not established. On the wire, `ours` is the value of the node that refuses; the other node calls
/// `mirrored` to get its own view.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("protocol version: {theirs} there, {ours} here")]
    Version { ours: u16, theirs: u16 },
    #[error("cluster name: \"{}\" there, \"{}\" here", shown(.theirs), shown(.ours))]
    ClusterName { ours: String, theirs: String },
    #[error("{}: {theirs} there, {ours} here", crate::base::OTHER_CLUSTER)]
    Cluster { ours: ClusterId, theirs: ClusterId },
    #[error("transport: \"{}\" there, \"{}\" here", shown(.theirs), shown(.ours))]
    Transport { ours: String, theirs: String },
    #[error("the address leads to this node itself")]
    Oneself,
    /// A connection with the same or a higher [rank](crate::link::Rank) exists already.
    #[error("there is a connection already: attempt {attempt}, dialled by {dialler}")]
    Established { attempt: u64, dialler: NodeId },
    #[error("incarnation {theirs} of the node: incarnation {ours} is connected already")]
    Outdated { ours: Incarnation, theirs: Incarnation },
    #[error("too many connections are being made")]
    Busy,
    /// Another node has this address now.
    #[error("expected node {wanted} at this address, found node {found}")]
    OtherNode { wanted: NodeId, found: NodeId },
    /// The certificate is not valid for the host that the node advertises.
    #[error("{}", describe_names(names, host))]
    Name { names: Vec<String>, host: String },
    /// Two running processes have the same node id, as after a data directory was copied.
    #[error(
        "process {theirs} of the node: process {ours} of the same incarnation is connected already"
    )]
    Duplicate { ours: Boot, theirs: Boot },
}

impl Refusal {
    /// The same refusal as the other node sees it: `ours` and `theirs` are swapped, and its texts are made safe to
    /// print.
    pub(crate) fn mirrored(self) -> Self {
        match self {
            Self::Version { ours, theirs } => Self::Version { ours: theirs, theirs: ours },
            Self::ClusterName { ours, theirs } => {
                Self::ClusterName { ours: shown(&theirs), theirs: shown(&ours) }
            }
            Self::Cluster { ours, theirs } => Self::Cluster { ours: theirs, theirs: ours },
            Self::Transport { ours, theirs } => {
                Self::Transport { ours: shown(&theirs), theirs: shown(&ours) }
            }
            Self::Name { names, host } => {
                let names = names.iter().take(MAX_SHOWN_NAMES).map(|name| shown(name)).collect();
                Self::Name { names, host: shown(&host) }
            }
            Self::Outdated { ours, theirs } => Self::Outdated { ours: theirs, theirs: ours },
            Self::Duplicate { ours, theirs } => Self::Duplicate { ours: theirs, theirs: ours },
            other => other,
        }
    }

    /// The kind of violation to count. `None` if neither node did anything wrong.
    pub(crate) fn breach(&self) -> Option<Breach> {
        match self {
            Self::Version { .. } => Some(Breach::Version),
            Self::ClusterName { .. } | Self::Cluster { .. } => Some(Breach::Cluster),
            Self::Transport { .. } => Some(Breach::Transport),
            Self::Name { .. } => Some(Breach::Name),
            Self::Outdated { .. } => Some(Breach::Outdated),
            Self::Duplicate { .. } => Some(Breach::Duplicate),
            Self::Busy => Some(Breach::Stranger),
            Self::Oneself => Some(Breach::Oneself),
            Self::Established { .. } | Self::OtherNode { .. } => None,
        }
    }

    /// The label for metrics.
    pub(crate) fn word(&self) -> &'static str {
        match self {
            Self::Version { .. } => "version",
            Self::ClusterName { .. } => "cluster_name",
            Self::Cluster { .. } => "cluster",
            Self::Transport { .. } => "transport",
            Self::Oneself => "oneself",
            Self::Established { .. } => "established",
            Self::Outdated { .. } => "outdated",
            Self::Busy => "busy",
            Self::OtherNode { .. } => "other_node",
            Self::Name { .. } => "name",
            Self::Duplicate { .. } => "duplicate",
        }
    }

    /// Whether dialling again may succeed without a change of configuration.
    pub(crate) fn is_transient(&self) -> bool {
        matches!(
            self,
            Self::Established { .. }
                | Self::Outdated { .. }
                | Self::Duplicate { .. }
                | Self::Busy
                | Self::OtherNode { .. }
        )
    }
}

/// Describes a certificate that does not cover `host`.
fn describe_names(names: &[String], host: &str) -> String {
    if names.is_empty() {
        return format!("the certificate names no host, and its node advertises {host}");
    }
    format!("the certificate is for {}, and its node advertises {host}", names.join(", "))
}

/// Makes text from a peer safe for a log line: escaped, and cut after [`MAX_SHOWN_CHARS`] characters.
pub(crate) fn shown(text: &str) -> String {
    shortened(&escape(text, TextForm::Line), MAX_SHOWN_CHARS)
}

impl Hello {
    /// Reads the protocol version out of a hello of any version. `None` if the payload is no hello.
    pub(crate) fn version_of(payload: &[u8]) -> Option<u16> {
        // The version is the first field, so it can be read even if the other fields cannot.
        match postcard::take_from_bytes::<(u32, u16)>(payload) {
            Ok(((HELLO_VARIANT, version), _)) => Some(version),
            _ => None,
        }
    }
}

/// A cumulative acknowledgement and the credit limits of a lane. All numbers count from the lane's first message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Credit {
    pub(crate) lane: LaneId,
    /// All messages below this number are settled: taken by the application, or listed in `skipped`. At a worker that
    /// sends [`Report`]s they have only arrived.
    pub(crate) settled: u64,
    /// The total number of messages that the sending node may send, less the credit returned in [`Want`](super::Want).
    pub(crate) limit_messages: u64,
    /// The total number of bytes that the sending node may send, less the credit that it has returned. Messages that
    /// are not sent in chunks may exceed this by one [`CHUNK`](super::CHUNK) in all.
    pub(crate) limit_bytes: u64,
    /// The messages that could not be decoded. Each is repeated until the sending node has confirmed that it is
    /// settled.
    pub(crate) skipped: Skipped,
}

/// Where a lane resumes in a new connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Resumed {
    /// The number of the first frame that the receiving node does not have.
    pub(crate) next_frame: u64,
    /// The largest message that the receiver accepts, in bytes. Messages that fit into one frame are always accepted.
    pub(crate) largest: u64,
    pub(crate) credit: Credit,
}

/// The final state of a closed lane. Unsettled messages return to the sending node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Closed {
    pub(crate) lane: LaneId,
    pub(crate) settled: u64,
    pub(crate) skipped: Skipped,
}

impl Control {
    /// Returns the lane that this message refers to, if the node that receives the message is that lane's sender. Lane
    /// ids are assigned by sending nodes, so a message from a lane's sender uses another id space and gives `None`.
    pub(crate) fn outgoing_lane(&self) -> Option<LaneId> {
        match self {
            Self::Credit(credit) => Some(credit.lane),
            Self::Resumed(resumed) => Some(resumed.credit.lane),
            Self::Closed(closed) => Some(closed.lane),
            Self::Report(report) => Some(report.lane),
            Self::LateDone(late) => Some(late.lane),
            Self::Reclaim(lane) | Self::Stop(lane) | Self::NotFound(lane) => Some(*lane),
            Self::Kind(lane, _) | Self::Load(lane, _) | Self::Summary(lane, _) => Some(*lane),
            _ => None,
        }
    }

    /// The size in memory of the lists in this message, in bytes. All other parts are small.
    pub(crate) fn listed(&self) -> usize {
        match self {
            Self::Credit(credit) => credit.skipped.held(),
            Self::Resumed(resumed) => resumed.credit.skipped.held(),
            Self::Closed(closed) => closed.skipped.held(),
            Self::Report(report) => report.held(),
            Self::LateDone(LateDone { jobs, .. }) | Self::Counted(Counted { jobs, .. }) => {
                size_of_val(jobs.as_slice())
            }
            _ => 0,
        }
    }

    /// Appends the encoding of `self`.
    pub(crate) fn encode(&self, out: Vec<u8>) -> Vec<u8> {
        encode(self, out)
    }

    /// Decodes the next message of a control frame and removes it from `payload`. `None` at the end.
    pub(crate) fn decode_next(payload: &mut Bytes) -> Result<Option<Self>, WireError> {
        if payload.is_empty() {
            return Ok(None);
        }

        let (control, rest) = postcard::take_from_bytes(payload)
            .map_err(|_| WireError::Undecodable { what: "control message", len: payload.len() })?;
        let control_len = payload.len() - rest.len();
        payload.advance(control_len);
        Ok(Some(control))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_holds_many() {
        let credit = Credit {
            lane: LaneId(16),
            settled: 7,
            limit_messages: 9,
            limit_bytes: 1 << 40,
            skipped: Skipped::from_iter([3]),
        };
        let all = [Control::Bye, Control::Credit(credit), Control::Received(5)];
        let encoded = all.iter().fold(Vec::new(), |out, control| control.encode(out));
        let mut payload = Bytes::from(encoded);
        let mut decoded = Vec::new();
        while let Some(control) = Control::decode_next(&mut payload).unwrap() {
            decoded.push(control);
        }
        assert_eq!(decoded, all);
    }

    #[test]
    fn noise_is_an_error() {
        for noise in [&[200u8, 1, 2][..], &[3], &[5, 16, 7, 9]] {
            let mut payload = Bytes::copy_from_slice(noise);
            assert!(Control::decode_next(&mut payload).is_err(), "{noise:?}");
        }
    }
}
