//! Ids of nodes, processes, connections, lanes and receivers, and names of channels.

use std::{cell::RefCell, fmt, num::ParseIntError, str::FromStr, sync::Arc};

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::text::{TextForm, escape, quoted};

/// Defines an id that wraps an integer, is serialized as that integer, and is displayed in the given format.
macro_rules! number {
    ($(#[$doc:meta])* $name:ident, $int:ty, $format:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[derive(Default)]
        #[serde(transparent)]
        pub struct $name(pub $int);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, $format, self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!(stringify!($name), "(", $format, ")"), self.0)
            }
        }
    };
}

number!(
    /// The id of a node: 64 random bits, generated when its data directory is created and stored there.
    NodeId,
    u64,
    "{:016x}"
);
number!(
    /// The id of one process of a node: 64 random bits, generated at every start.
    ///
    /// If a node appears with a new boot id, the process with the previous boot id is gone.
    Boot,
    u64,
    "{:016x}"
);
number!(
    /// The incarnation number (epoch) of a node.
    ///
    /// It is stored in the data directory. The node increments it at every start, and whenever it finds that it was
    /// removed from the membership view.
    Incarnation,
    u64,
    "{}"
);
number!(
    /// The id of a cluster: 128 random bits, generated when the cluster is created.
    ClusterId,
    u128,
    "{:032x}"
);
number!(
    /// The id of a job, which is the same in every attempt: see [`Job::id`](crate::Job::id).
    ///
    /// For JSON, use `#[serde(with = "dchan::hex_id")]` or `to_string`. Both give the 32 hexadecimal digits that the command line and
    /// the HTTP API use. The id's own serde form is a number of 128 bits, which `serde_json::Value` refuses and most
    /// readers of JSON round.
    JobId,
    u128,
    "{:032x}"
);
number!(
    /// The id of a lane: the ordered, flow-controlled stream from one sending node to one receiver.
    ///
    /// The sending node chooses the id, and never reuses it within one [`Boot`].
    LaneId,
    u64,
    "{}"
);

/// The version of a membership view: the number of changes applied to it.
///
/// Two views of the same cluster with the same version are equal.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Version(pub u64);

/// The number of a connection among those that this node has had to one peer, counted from 1 across all processes of
/// that peer. Each of the two nodes counts for itself, so the number is never sent.
///
/// Lanes outlive connections, and the tasks of an old connection may still run beside the next one. So whatever belongs
/// to a connection carries its number, and is dropped if it comes too late. A lane never returns to an older
/// connection, so the number keeps increasing for as long as any lane remembers one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ConnectionNumber(pub(crate) u64);

impl ConnectionNumber {
    /// Stands for no connection, and is lower than the number of any. It is the default.
    pub(crate) const NONE: Self = Self(0);

    /// The number of the connection that follows this one.
    pub(crate) fn next(self) -> Self {
        Self(self.0 + 1)
    }

    /// The number of the connection before this one, or [`NONE`](Self::NONE) for the first.
    pub(crate) fn previous(self) -> Self {
        Self(self.0 - 1)
    }
}

impl JobId {
    /// Derives the id of a job that a handler pushes. The result depends only on this id and the label, in every release.
    ///
    /// A handler can run twice. If it pushes with `Job::idempotency_key(&job).child("mail")`, and has the queue remember
    /// that id, the second push adds nothing. Each push of a handler to one queue needs a label of its own.
    #[must_use]
    pub fn child(self, label: &str) -> Self {
        self.derive("dchan child of a job id", label)
    }

    /// Returns the idempotency key of the job that the event with this id has in a queue. Applications store such keys,
    /// so the result must never change.
    pub(crate) fn in_queue(self, queue: &Namespace) -> Self {
        self.derive("dchan job of an event in a queue", queue.as_str())
    }

    fn derive(self, context: &str, label: &str) -> Self {
        let material = [&self.0.to_be_bytes(), label.as_bytes()].concat();
        let hash = blake3::derive_key(context, &material);

        let mut id = [0; 16];
        id.copy_from_slice(&hash[..16]);
        Self(u128::from_be_bytes(id))
    }
}

impl FromStr for JobId {
    type Err = ParseIntError;

    /// Parses an id in the format in which it is displayed: 32 hexadecimal digits.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        u128::from_str_radix(text, 16).map(Self)
    }
}

/// A hash of the identity of a lane: its sending process and its id in that process. The ids of the lane's jobs are
/// derived from it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct JobOrigin(u128);

impl JobOrigin {
    /// Creates the origin of the jobs that the process `sender` sends on a lane. `lane` holds numbers that identify the
    /// lane within that process.
    pub(crate) fn new(sender: Boot, lane: &[u64]) -> Self {
        let mut origin = mix(u128::from(sender.0));
        for number in lane {
            origin = mix(origin ^ u128::from(*number));
        }
        Self(origin)
    }

    /// Returns the id of the job with this number in the lane.
    pub(crate) fn job(self, number: u64) -> JobId {
        JobId(mix(self.0 ^ u128::from(number)))
    }
}

/// A bijective mixing function that spreads each input bit over all 128 output bits. It must never change, because the
/// sending node and the processing node both compute the id of a job.
fn mix(number: u128) -> u128 {
    const MULTIPLIER: u128 = 0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835;

    // A multiplication carries each bit only upwards, so each round first folds the high half into the low half.
    let round = |state: u128| (state ^ (state >> 64)).wrapping_mul(MULTIPLIER);
    let mixed = round(round(number ^ MULTIPLIER));
    mixed ^ (mixed >> 64)
}

impl LaneId {
    /// The lane for heartbeats, credit and other control messages.
    pub const CONTROL: LaneId = LaneId(0);
    /// The lane for node-to-node requests and their answers, such as those of Raft.
    pub const REQUESTS: LaneId = LaneId(1);
    /// The lane for the parts of broadcast streams.
    pub(crate) const STREAMS: LaneId = LaneId(2);
    /// The lowest id of a lane for channel messages.
    pub const FIRST: LaneId = LaneId(16);

    /// Returns `true` if this lane carries the messages of a channel.
    pub fn is_data(self) -> bool {
        self >= Self::FIRST
    }
}

/// The id of a receiver. Ids are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ReceiverId {
    /// The process that opened the receiver.
    pub boot: Boot,
    /// The number of the receiver within its process, starting at 0. For a receiver with
    /// [`may_miss`](crate::OpenReceiver::may_miss), 2⁴⁰ is added, and for that of [subjects](crate::subjects) also 2⁴¹.
    pub counter: u64,
}

impl ReceiverId {
    /// Added to the counter, so that the view tells senders of a receiver that may miss broadcasts
    /// (rule `broadcast-may-miss`). The sum is still exact in JavaScript.
    pub(crate) const MAY_MISS: u64 = 1 << 40;
    /// Added instead for the receiver of subjects, which may miss broadcasts and would drop any other message.
    pub(crate) const SUBJECTS: u64 = 3 << 40;

    /// The counter of a process's receiver for the answers of its calls.
    pub(crate) const ANSWERS: u64 = u64::MAX;
    /// The counter of its receiver for large answers. The 256 node services lie between the two receivers for answers.
    pub(crate) const LARGE_ANSWERS: u64 = u64::MAX - 257;
    /// The counter of a process's service for the greetings of subjects.
    pub(crate) const GREETINGS: u64 = u64::MAX - 4;

    /// Whether the id says that the receiver may miss broadcasts.
    pub(crate) fn says_may_miss(self) -> bool {
        self.counter / Self::MAY_MISS == 1 || self.takes_only_broadcasts()
    }

    pub(crate) fn takes_only_broadcasts(self) -> bool {
        self.counter / Self::MAY_MISS == Self::SUBJECTS / Self::MAY_MISS
    }

    /// Returns the number of the node service whose receiver this is. Such a service runs no code of the application.
    pub(crate) fn node_service(self) -> Option<u8> {
        let number = (Self::ANSWERS - 1).checked_sub(self.counter)?;
        number.try_into().ok()
    }

    /// Whether subjects keep a lane to this receiver open, even while they have nothing to send (rule `link-idle`).
    pub(crate) fn serves_subjects(self) -> bool {
        self.takes_only_broadcasts() || matches!(self.counter, Self::GREETINGS | Self::ANSWERS)
    }
}

impl fmt::Display for ReceiverId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.boot, self.counter)
    }
}

/// The name of a channel, which connects its senders and receivers. Other systems call this a subject, a topic or a
/// queue name.
///
/// A name is 1 to [`Namespace::MAX`] bytes of UTF-8. The characters `*` and `>` are reserved.
#[derive(Clone, Eq, PartialOrd, Ord)]
#[doc(alias = "topic")]
#[doc(alias = "queue")]
#[doc(alias = "subject")]
pub struct Namespace(Arc<str>);

impl Namespace {
    /// The maximum length of a name, in bytes.
    pub const MAX: usize = 255;

    /// Creates a channel name.
    ///
    /// # Errors
    ///
    /// Returns a [`NamespaceError`] if `name` is empty, is longer than [`MAX`](Self::MAX) bytes, or contains `*` or
    /// `>`.
    pub fn new(name: &str) -> Result<Self, NamespaceError> {
        if name.is_empty() {
            return Err(NamespaceError::Empty);
        }
        if name.len() > Self::MAX {
            return Err(NamespaceError::TooLong { len: name.len() });
        }
        if let Some(found) = name.chars().find(|char| matches!(char, '*' | '>')) {
            return Err(NamespaceError::Reserved { name: name.into(), found });
        }

        Ok(Self(name.into()))
    }

    /// Returns the name as a string slice.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns a value that sorts before all names, as the start of a range. It is no valid name itself.
    pub(crate) fn lowest() -> Self {
        Self(Arc::default())
    }

    /// Creates a name for a new private channel. The name is random, because any process that knows it can send to the
    /// channel.
    pub(crate) fn private() -> Self {
        let random = crate::base::environment::unpredictable;
        Self(format!("{}{:016x}{:016x}", Self::PRIVATE, random(), random()).into())
    }

    /// Returns whether this is the name of a private channel.
    pub(crate) fn is_private(&self) -> bool {
        self.0.starts_with(Self::PRIVATE)
    }

    /// The prefix of the name of a private channel.
    const PRIVATE: &str = "\u{1}private/";

    /// Returns whether the name belongs to a private channel, an answer receiver or a single-node service, which are not
    /// in the membership view, or to a list of [publishers](Self::publishers). Metrics list none of these.
    pub(crate) fn is_unlisted(&self) -> bool {
        if !self.is_internal() {
            return false;
        }

        // Among the internal names, only an application's services and taps are listed.
        match self.service() {
            Some(service) => service.starts_with(Self::INTERNAL),
            None => self.tapped().is_none(),
        }
    }

    /// Returns the tap channel, which carries copies of this channel's messages.
    pub(crate) fn tap(&self) -> Self {
        Self(format!("{}{}{self}", Self::INTERNAL, Self::TAP).into())
    }

    /// Returns the channel that this channel taps, or `None` if this is not a tap channel.
    pub(crate) fn tapped(&self) -> Option<Self> {
        let name = self.0.strip_prefix(Self::INTERNAL)?.strip_prefix(Self::TAP)?;
        Some(Self(name.into()))
    }

    /// What follows [`INTERNAL`](Self::INTERNAL) in the name of a tap channel. The tapped channel's name is last.
    const TAP: &str = "tap/";

    /// Returns the channel whose receivers stand for the processes that publish to this channel's subjects. It carries
    /// no messages. A long name is cut to fit, and then shares that channel with others, which does no harm.
    pub(crate) fn publishers(&self) -> Self {
        let mut name = format!("{}subjects/{self}", Self::INTERNAL);
        while name.len() > Self::MAX {
            name.pop();
        }
        Self(name.into())
    }

    /// Returns whether this is the request channel of a service.
    pub(crate) fn is_service(&self) -> bool {
        self.service().is_some()
    }

    /// Returns the name of the service whose requests go through this channel, or `None` for all other channels.
    pub(crate) fn service(&self) -> Option<&str> {
        self.0.strip_prefix(Self::SERVICE)
    }

    /// The prefix of the name of a request channel. The name of the service follows it.
    #[doc(hidden)]
    pub const SERVICE: &str = "\u{1}call/";

    /// Returns whether this is a name that nodes generate themselves, as for calls and private channels.
    pub(crate) fn is_internal(&self) -> bool {
        self.0.starts_with(Self::INTERNAL)
    }

    /// The prefix of internal names. It is a control character, so that names typed by users do not collide with them.
    pub(crate) const INTERNAL: char = '\u{1}';
}

/// The error returned for an invalid channel name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NamespaceError {
    /// The name is empty.
    #[error("the name is empty: expected 1 to {} bytes", Namespace::MAX)]
    Empty,
    /// The name is longer than [`Namespace::MAX`] bytes.
    #[error("the name has {len} bytes: expected 1 to {}", Namespace::MAX)]
    TooLong {
        /// The length of the name, in bytes.
        len: usize,
    },
    /// The name contains a character that is reserved for patterns.
    #[error("the name {} contains {found:?}, which is reserved", quoted(.name))]
    Reserved {
        /// The invalid name.
        name: String,
        /// The reserved character.
        found: char,
    },
}

impl Serialize for Namespace {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.0)
    }
}

impl PartialEq for Namespace {
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        // The names of consecutive jobs mostly share their allocation, so their bytes need not be compared.
        Arc::ptr_eq(&self.0, &other.0) || self.0 == other.0
    }
}

impl std::hash::Hash for Namespace {
    fn hash<H: std::hash::Hasher>(&self, hasher: &mut H) {
        self.0.hash(hasher);
    }
}

impl<'de> Deserialize<'de> for Namespace {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_string(NameVisitor)
    }
}

thread_local! {
    /// The name that this thread has deserialized last. Each job carries the name of its queue, and consecutive jobs
    /// mostly have the same one, so they can share one allocation.
    static LAST_READ: RefCell<Option<Namespace>> = const { RefCell::new(None) };
}

/// Returns the name in `last` if it equals `name`. Otherwise creates the name, and stores it in `last`.
fn reuse_or_create(last: &mut Option<Namespace>, name: &str) -> Result<Namespace, NamespaceError> {
    if let Some(last) = last
        && last.as_str() == name
    {
        return Ok(last.clone());
    }

    let created = Namespace::new(name)?;
    *last = Some(created.clone());
    Ok(created)
}

/// Deserializes and validates a [`Namespace`].
struct NameVisitor;

impl de::Visitor<'_> for NameVisitor {
    type Value = Namespace;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string")
    }

    fn visit_str<E: de::Error>(self, name: &str) -> Result<Namespace, E> {
        let reused = LAST_READ.try_with(|last| reuse_or_create(&mut last.borrow_mut(), name));
        let result = match reused {
            Ok(result) => result,
            Err(_thread_is_exiting) => Namespace::new(name),
        };
        result.map_err(E::custom)
    }

    fn visit_bytes<E: de::Error>(self, name: &[u8]) -> Result<Namespace, E> {
        self.visit_str(str::from_utf8(name).map_err(E::custom)?)
    }
}

impl TryFrom<String> for Namespace {
    type Error = NamespaceError;
    fn try_from(name: String) -> Result<Self, Self::Error> {
        Self::new(&name)
    }
}

impl From<Namespace> for String {
    fn from(name: Namespace) -> Self {
        name.0.as_ref().into()
    }
}

/// Invisible characters, such as controls, are escaped. [`Namespace::as_str`] returns the name as it is.
impl fmt::Display for Namespace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Internal names are displayed without their prefix, which is a control character.
        let name = self.0.strip_prefix(Self::INTERNAL).unwrap_or(&self.0);
        f.write_str(&escape(name, TextForm::Line))
    }
}

impl fmt::Debug for Namespace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&quoted(&self.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_of_jobs_are_calculated_alike_in_all_versions() {
        let origin = JobOrigin::new(Boot(7), &[16]);
        let recorded = "2ba12cb9507d60b3265ae9f47aebe8c4";
        assert_eq!(origin.job(300).to_string(), recorded);
        assert_eq!(recorded.parse(), Ok(origin.job(300)));
        assert!("seven".parse::<JobId>().is_err());
        let mut ids = std::collections::HashSet::new();
        for (boot, lane, number) in (0..4096).map(|n| (n & 15, n >> 4 & 15, n >> 8)) {
            assert!(
                ids.insert(JobOrigin::new(Boot(boot), &[lane]).job(number).0 as u32),
                "{ids:?}"
            );
        }
        assert_ne!(JobOrigin::new(Boot(7), &[16, 0]), origin);
    }

    #[test]
    fn names_are_checked() {
        assert!(Namespace::new("orders.eu").is_ok());
        assert!(Namespace::new(&"x".repeat(255)).is_ok());
        assert_eq!(Namespace::new(""), Err(NamespaceError::Empty));
        assert_eq!(Namespace::new(&"x".repeat(256)), Err(NamespaceError::TooLong { len: 256 }));
        assert!(matches!(
            Namespace::new("orders.*"),
            Err(NamespaceError::Reserved { found: '*', .. })
        ));
    }

    #[test]
    fn a_name_is_displayed_without_control_characters() {
        let name = Namespace::new("ä\n\u{1b}[2J\u{202e}").unwrap();
        assert_eq!(name.to_string(), r"ä\n\u{1b}[2J\u{202e}");
    }
}
