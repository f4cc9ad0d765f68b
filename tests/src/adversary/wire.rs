//! An independent implementation of `docs/internals/wire.md`. It lets tests send frames that a real node never would, and
//! verifies that the document is correct.

use serde::{Deserialize, Serialize};

/// The wire version.
pub const VERSION: u16 = 2;

/// The lane of control messages.
pub const CONTROL: u64 = 0;
/// The lane of requests and responses.
pub const REQUESTS: u64 = 1;
/// The first data lane.
pub const FIRST: u64 = 16;

/// A control message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Control {
    /// The handshake of the dialling node.
    Hello(Hello),
    /// The handshake of the listening node.
    Welcome(Hello),
    /// Refuses the connection.
    Refuse(Refusal, Hello),
    /// A heartbeat.
    Beat {
        /// The sender's clock, in microseconds.
        sent: u64,
        /// The peer's most recent `sent`, and the time since it arrived.
        echo: Option<(u64, u64)>,
        /// The version of the sender's view.
        version: u64,
        /// No channel uses the connection.
        is_idle: bool,
    },
    /// The number of bytes received on data lanes.
    Received(u64),
    /// An acknowledgement and new credit.
    Credit(Credit),
    /// The answer to an [`Attach`].
    Resumed {
        /// The first frame that has not arrived.
        next_frame: u64,
        /// The size of the largest message that the receiver accepts.
        largest: u64,
        /// The credit from that frame on.
        credit: Credit,
    },
    /// Asks the sender to return credit.
    Reclaim(u64),
    /// Asks the sender to stop sending on the lane.
    Stop(u64),
    /// The lane is closed.
    Closed {
        /// The lane.
        lane: u64,
        /// Messages below this number are settled.
        taken: u64,
        /// The settled messages that could not be decoded, as pairs of a gap and a run length.
        skipped: Vec<(u64, u64)>,
    },
    /// The lane is unknown.
    NotFound(u64),
    /// Announces the end of the connection.
    Bye,
    /// The outcomes of jobs at a worker.
    Report(Report),
    /// The answer to a [`Report`].
    ReportAck {
        /// The lane.
        lane: u64,
        /// The number of the report.
        number: u64,
        /// Whether its outcomes count.
        counted: bool,
    },
    /// A lane, and the kind of its receiver. It can share a frame with the lane's credit.
    Kind(u64, ReceiverKind),
}

/// The outcomes of the jobs of one lane.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "dchan-core/src/wire has them")]
pub struct Report {
    pub lane: u64,
    pub number: u64,
    pub done: Vec<(u64, u64)>,
    pub nacked: Vec<(u64, NackReason)>,
}

/// Why a job is not done.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "dchan-core/src/wire has them")]
pub enum NackReason {
    Returned,
    Failed(String),
    Refused(String),
    Undecodable,
    Later(String, u64),
}

/// The kind of a receiver, which decides which broadcasts it gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "dchan-core/src/wire has them")]
pub enum ReceiverKind {
    Plain,
    Worker,
    MayMiss,
}

/// A node's identity in the handshake.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "dchan-core/src/wire has them")]
pub struct Hello {
    pub version: u16,
    pub cluster_name: String,
    pub cluster: Option<u128>,
    pub transport: String,
    pub node: u64,
    pub incarnation: u64,
    pub boot: u64,
    pub addr: String,
    pub attempt: u64,
    pub wanted: Option<u64>,
}

/// The reason for refusing a connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "dchan-core/src/wire has them")]
pub enum Refusal {
    Version { ours: u16, theirs: u16 },
    ClusterName { ours: String, theirs: String },
    Cluster { ours: u128, theirs: u128 },
    Transport { ours: String, theirs: String },
    Oneself,
    Established { attempt: u64, dialler: u64 },
    Outdated { ours: u64, theirs: u64 },
    Busy,
    OtherNode { wanted: u64, found: u64 },
    Name { names: Vec<String>, host: String },
    Duplicate { ours: u64, theirs: u64 },
}

/// The acknowledgement and the credit of a lane.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "dchan-core/src/wire has them")]
pub struct Credit {
    pub lane: u64,
    pub taken: u64,
    pub limit_messages: u64,
    pub limit_bytes: u64,
    pub skipped: Vec<(u64, u64)>,
}

/// The frame that opens a lane.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "dchan-core/src/wire has them")]
pub struct Attach {
    pub namespace: String,
    pub receiver: (u64, u64),
    pub fresh: bool,
    pub taken: u64,
    pub wanting: bool,
}

/// The credit that the sender of a lane requests and returns.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "dchan-core/src/wire has them")]
pub struct Want {
    pub returned_messages: u64,
    pub returned_bytes: u64,
    pub wanting: bool,
    pub need_bytes: u64,
    pub hurry: u64,
}

/// The header of data frames and chunks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "dchan-core/src/wire has them")]
pub struct Stamp {
    pub frame_no: u64,
    pub first_seq: u64,
    pub count: u32,
    pub settled: u64,
}

/// Encodes a sequence of control messages.
pub fn controls(controls: &[Control]) -> Vec<u8> {
    controls.iter().flat_map(encode).collect()
}

/// Encodes the frame that opens a lane.
pub fn attach(attach: &Attach) -> Vec<u8> {
    [vec![1], encode(attach)].concat()
}

/// Encodes the frame that requests credit.
pub fn want(want: &Want) -> Vec<u8> {
    [vec![4], encode(want)].concat()
}

/// Encodes the frame that ends a lane.
pub fn fin() -> Vec<u8> {
    vec![5]
}

/// Builds a data frame from encoded messages.
pub fn data(stamp: Stamp, messages: &[Vec<u8>]) -> Vec<u8> {
    let mut frame = stamped(2, stamp);
    for message in messages {
        frame.extend_from_slice(&(message.len() as u32).to_le_bytes()[..3]);
        frame.push(0);
        frame.extend_from_slice(message);
    }
    frame
}

/// Builds a frame with one part of a large message.
pub fn chunk(stamp: Stamp, first: bool, last: bool, total: u64, body: &[u8]) -> Vec<u8> {
    let mut frame = stamped(3, stamp);
    frame.extend_from_slice(&[u8::from(first) | (u8::from(last) << 1), 0]);
    frame.extend_from_slice(&total.to_le_bytes());
    frame.extend_from_slice(body);
    frame
}

/// Builds a frame with one part of a request or response.
pub fn request(number: u64, kind: u8, part: &[u8]) -> Vec<u8> {
    [&number.to_le_bytes()[..], &[kind], part].concat()
}

/// Encodes a value with postcard.
///
/// # Panics
///
/// If the value cannot be encoded.
pub fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    postcard::to_vec(value).expect("a value that can be encoded")
}

/// Decodes the control messages of a frame, up to the first malformed one.
pub fn decode(mut payload: &[u8]) -> Vec<Control> {
    let mut controls = Vec::new();
    while !payload.is_empty() {
        let Ok((control, rest)) = postcard::take_from_bytes(payload) else {
            break;
        };
        controls.push(control);
        payload = rest;
    }
    controls
}

fn stamped(kind: u8, stamp: Stamp) -> Vec<u8> {
    let Stamp { frame_no, first_seq, count, settled } = stamp;
    let mut frame = vec![kind];
    frame.extend_from_slice(&frame_no.to_le_bytes());
    frame.extend_from_slice(&first_seq.to_le_bytes());
    frame.extend_from_slice(&count.to_le_bytes());
    frame.extend_from_slice(&settled.to_le_bytes());
    frame
}
