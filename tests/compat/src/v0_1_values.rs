//! Names, numbers, settings and what else is only a value.

use std::error::Error;
use std::fmt::Debug;
use std::hash::Hash;
use std::time::Duration;

use bytes::Bytes;
use dchan::core::{
    Addr, Ask, Boot, Call, ClusterId, Config, ConfigError, ErrorKind, Held, Identify, Incarnation,
    LaneId, Limits, LogLimit, Namespace, NamespaceError, NodeId, PeerInfo, Question, ReceiverId,
    RequestError, Requests, Sleep, Timers, Times,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::{has, is};

pub fn config_fields(it: Config) {
    is::<(String, Times, Limits, u64)>((it.cluster_name, it.times, it.limits, it.seed));
}

pub fn times_fields(it: Times) {
    is::<(Duration, Duration, Duration, Duration, Duration, (Duration, Duration))>((
        it.heartbeat,
        it.suspect,
        it.silence,
        it.lane,
        it.handshake,
        it.redial,
    ));
}

pub fn limits_fields(it: Limits) {
    is::<(u64, u64, u64, usize, usize, usize, usize)>((
        it.message,
        it.retained,
        it.link,
        it.lanes,
        it.handshakes,
        it.questions,
        it.strangers,
    ));
}

pub fn config_error_new(
    field: &'static str,
    found: impl Into<String>,
    expected: impl Into<String>,
) -> ConfigError {
    ConfigError::new(field, found, expected)
}

pub fn config_check(this: &Config) -> Result<(), ConfigError> {
    Config::check(this)
}

pub const LANE_ID_CONTROL: LaneId = LaneId::CONTROL;

pub const LANE_ID_REQUESTS: LaneId = LaneId::REQUESTS;

pub const LANE_ID_FIRST: LaneId = LaneId::FIRST;

pub fn lane_id_is_data(this: LaneId) -> bool {
    LaneId::is_data(this)
}

pub fn receiver_id_fields(it: ReceiverId) {
    let ReceiverId { boot, counter } = it;
    is::<(Boot, u64)>((boot, counter));
}

pub const NAMESPACE_MAX: usize = Namespace::MAX;

pub fn namespace_new(name: &str) -> Result<Namespace, NamespaceError> {
    Namespace::new(name)
}

pub fn namespace_as_str(this: &Namespace) -> &str {
    Namespace::as_str(this)
}

pub fn namespace_error_variants(it: NamespaceError) {
    match it {
        NamespaceError::Empty => {}
        NamespaceError::TooLong { len } => is::<(usize,)>((len,)),
        NamespaceError::Reserved { name, found } => is::<(String, char)>((name, found)),
    }
}

pub const fn log_limit_new(lines: u32, interval: Duration) -> LogLimit {
    LogLimit::new(lines, interval)
}

pub fn log_limit_pass(this: &LogLimit, kind: &'static str) -> Option<Held> {
    LogLimit::pass(this, kind)
}

pub fn log_limit_overdue(this: &LogLimit) -> Vec<(&'static str, u64)> {
    LogLimit::overdue(this)
}

pub fn held_lines(this: Held) -> Option<u64> {
    Held::lines(this)
}

pub fn peer_info_fields(it: PeerInfo) {
    let PeerInfo { id, boot, incarnation, addr, cluster } = it;
    is::<(NodeId, Boot, Incarnation, Addr, Option<ClusterId>)>((
        id,
        boot,
        incarnation,
        addr,
        cluster,
    ));
}

pub fn call_variants(it: Call) {
    match it {
        Call::Identify(it) => is::<Identify>(it),
        Call::Ask(it) => is::<Ask>(it),
    }
}

pub fn identify_fields(it: Identify) {
    let Identify { at, deadline, reply } = it;
    is::<(Addr, Instant, oneshot::Sender<Result<PeerInfo, RequestError>>)>((at, deadline, reply));
}

pub fn ask_fields(it: Ask) {
    let Ask { to, at, body, deadline, reply } = it;
    is::<(NodeId, Addr, Bytes, Instant, oneshot::Sender<Result<Bytes, RequestError>>)>((
        to, at, body, deadline, reply,
    ));
}

pub fn question_fields(it: Question) {
    let Question { from, body, reply } = it;
    is::<(NodeId, Bytes, oneshot::Sender<Bytes>)>((from, body, reply));
}

pub fn request_error_variants(it: RequestError) {
    match it {
        RequestError::Unreachable { at, kind, reason } => {
            is::<(Addr, ErrorKind, String)>((at, kind, reason))
        }
        RequestError::TimedOut => {}
        RequestError::Broken => {}
        RequestError::Busy => {}
        RequestError::TooLarge { len } => is::<(usize,)>((len,)),
        RequestError::Stopped => {}
        _ => {}
    }
}

pub const REQUESTS_MAX: usize = Requests::MAX;

pub fn requests_channel(queue: usize) -> (Requests, mpsc::Receiver<Call>) {
    Requests::channel(queue)
}

pub fn requests_identify(
    this: &Requests,
    at: &Addr,
    within: Duration,
) -> impl Future<Output = Result<PeerInfo, RequestError>> + Send {
    Requests::identify(this, at, within)
}

pub fn requests_ask(
    this: &Requests,
    to: NodeId,
    at: &Addr,
    body: Bytes,
    within: Duration,
) -> impl Future<Output = Result<Bytes, RequestError>> + Send {
    Requests::ask(this, to, at, body, within)
}

pub fn timers_sleep(this: &Timers, time: Duration) -> Sleep {
    Timers::sleep(this, time)
}

pub fn timers_sleep_until(this: &Timers, deadline: Instant) -> Sleep {
    Timers::sleep_until(this, deadline)
}

pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    dchan::core::decode(bytes)
}

has!(Config: Send + Clone + Debug);
has!(Times: Send + Clone + Copy + Debug + PartialEq + Eq);
has!(Limits: Send + Clone + Copy + Debug + PartialEq + Eq);
has!(ConfigError: Send + Clone + Debug + PartialEq + Eq + Error);
has!(ReceiverId: Send + Clone + Copy + Debug + PartialEq + Eq + PartialOrd + Ord + Hash + Serialize + DeserializeOwned);
has!(Namespace: Send + Clone + PartialEq + Eq + PartialOrd + Ord + Hash + Serialize + DeserializeOwned);
has!(NamespaceError: Send + Clone + Debug + PartialEq + Eq + Error);
has!(LogLimit: Send + Debug);
has!(Held: Send + Clone + Copy + Debug + PartialEq + Eq);
has!(Requests: Send + Clone + Debug);
has!(PeerInfo: Send + Clone + Debug + PartialEq + Eq);
has!(Call: Send + Debug);
has!(Identify: Send + Debug);
has!(Ask: Send + Debug);
has!(Question: Send + Debug);
has!(RequestError: Send + Clone + Debug + PartialEq + Eq + Error);
has!(Timers: Send + Clone + Debug + Default);
has!(Sleep: Send + Debug);
