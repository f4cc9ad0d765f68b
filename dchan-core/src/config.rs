//! Node configuration: defaults and validation.

use std::{ops::RangeInclusive, time::Duration};

use crate::base::environment;

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;
const PIB: u64 = 1 << 50;

/// The configuration of a node. Every setting has a default.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Config {
    /// The name of the cluster. The node refuses connections from nodes with another cluster name. Default `dchan`.
    pub cluster_name: String,
    /// Intervals and timeouts.
    pub times: Times,
    /// Limits on sizes and counts.
    pub limits: Limits,
    /// Whether broadcasts pass through other nodes.
    pub broadcasts: Broadcasts,
    /// The seed for all random choices, such as backoff jitter and the first receiver that each sender uses. Random by
    /// default. Ids are unique whatever the seed is.
    pub seed: u64,
}

/// The intervals and timeouts of a node.
///
/// The values must satisfy `heartbeat ≤ suspect ≤ silence ≤ lane`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Times {
    /// The interval at which each side of a connection sends a heartbeat. Default 250 ms.
    ///
    /// A shorter interval detects failures sooner. Each heartbeat costs one small frame per connection.
    pub heartbeat: Duration,
    /// How long a peer may be silent before the node stops sending new messages to it. Default 750 ms.
    ///
    /// Raise this and `silence` if your processes or networks can pause for longer.
    pub suspect: Duration,
    /// How long a peer may be silent before the node closes the connection and reconnects. Default 3 s.
    pub silence: Duration,
    /// How long a peer may stay disconnected before the node gives up on it. Default 30 s.
    ///
    /// The outcome of the unacknowledged messages sent to that peer is then unknown. A longer timeout tolerates longer
    /// outages, but keeps those messages in memory for longer.
    pub lane: Duration,
    /// The timeout for the handshake of a connection. Default 5 s.
    ///
    /// An unknown host can occupy one of the `limits.handshakes` slots for this long.
    pub handshake: Duration,
    /// The initial and the maximum delay between connection attempts. Default 50 ms and 2 s.
    ///
    /// The node uses exponential backoff with jitter: the delay doubles after each attempt, and the actual wait is
    /// between half of the delay and all of it. After an outage, the node tries a peer again within the maximum delay.
    pub redial: (Duration, Duration),
    /// How long the receiver of a private channel waits for each message: see
    /// [`Receiver::item_within`](crate::Receiver::item_within). By default there is no timeout.
    pub item: Option<Duration>,
}

/// Limits on sizes and counts, which bound the memory of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Limits {
    /// The maximum size of an encoded message, in bytes. Default 64 MiB.
    ///
    /// The lower of the sending and the receiving node's limits applies, but every receiver accepts messages of up to
    /// 64 KiB. Use the same value on all nodes: if one receiver hands a message back and it is too large for the other
    /// receivers, the message is dropped.
    ///
    /// Worst-case memory: one message of this size beyond the capacity of each receiver, and one for each receiver that
    /// the node sends to.
    pub message: u64,
    /// The memory, in bytes, for messages that this node has accepted for other nodes and that are not yet taken.
    /// Default 256 MiB.
    ///
    /// When this budget is exhausted, senders wait (backpressure). They resume in turn as messages are taken.
    ///
    /// The node can exceed the budget in these ways:
    ///
    /// - Each receiver that the node sends to may use another 64 KiB, so that a stalled receiver does not block the
    ///   others.
    /// - One message per receiver and per permit may exceed the limit, because its size is unknown until it is encoded.
    /// - Jobs that workers hold have a separate budget of the same size, so that long-running jobs do not block other
    ///   channels.
    ///
    /// The broadcasts that this node holds for its receivers and as a relay have a third budget of the same size. When
    /// that is exhausted, the node gets direct copies.
    ///
    /// Publishers to [subjects](crate::subjects) keep their recent messages for new subscriptions, up to an eighth of this
    /// size and 1 MiB more for each name.
    ///
    /// Messages for receivers in the same process are not encoded and do not count. The capacity of those receivers
    /// limits them.
    pub retained: u64,
    /// The maximum number of bytes in flight to one peer (the flow control window). Default 4 MiB.
    ///
    /// Below this limit, the window adapts to the throughput and the round-trip time of the path. A path with 1 Gbit/s
    /// and a round-trip time of 100 ms holds 12 MiB, and needs up to five times as much if it loses packets. Transports
    /// have their own limits: 4 MiB for gRPC, and for QUIC 3 MiB per channel and 6 MiB in total.
    ///
    /// In addition, the node buffers as many messages as the connection can send in 100 ms: at least 4 times and at
    /// most 16 times this limit. When that buffer is full, senders wait until half of it has been sent, even if
    /// receivers have free capacity. A channel that has no buffered messages may still send one.
    pub link: u64,
    /// The maximum number of lanes that one peer may open to this node. Default 65,536.
    ///
    /// A lane is the ordered, flow-controlled stream from one sending node to one receiver. A closed lane counts until
    /// the peer confirms that it is closed. Each lane uses about 300 bytes.
    pub lanes: usize,
    /// The maximum number of concurrent connection handshakes. Default 256. Each uses about 16 KiB.
    pub handshakes: usize,
    /// The maximum number of concurrent [`Requests`](crate::Requests) from one peer. Default 256. Each uses up to
    /// [`Requests::MAX`](crate::Requests::MAX) bytes.
    pub questions: usize,
    /// The maximum number of peers outside the membership view (the node's cached membership list). Default 1,024.
    ///
    /// These peers are nodes that are about to join, and any host that claims to be such a node. A peer counts while it
    /// is connected, and afterwards if it has left closed lanes behind. Each uses about 10 KiB in addition to the
    /// memory that any peer may use. Raise the limit if more nodes join at the same time.
    pub strangers: usize,
}

/// The settings for broadcasts that pass through a tree of the receiving nodes.
///
/// A sending node uses a tree by itself when copies for four or more nodes would queue on its uplink.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Broadcasts {
    /// Whether this node may send its broadcasts through a tree. Default `true`.
    ///
    /// With `false`, it sends one copy to each receiving node itself.
    pub tree: bool,
    /// Whether this node relays the broadcasts that it receives to other nodes. Default `true`.
    ///
    /// A relay usually sends twice as many bytes as it receives. With `false`, the node is always a leaf of a tree.
    pub relay: bool,
    /// For tests: every broadcast passes through a chain of the receiving nodes, however small it is.
    #[doc(hidden)]
    pub eager: bool,
}

impl Default for Broadcasts {
    fn default() -> Self {
        Self { tree: true, relay: true, eager: false }
    }
}

impl Default for Config {
    fn default() -> Self {
        Self {
            cluster_name: "dchan".into(),
            times: Times::default(),
            limits: Limits::default(),
            broadcasts: Broadcasts::default(),
            seed: environment::unpredictable(),
        }
    }
}

impl Default for Times {
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_millis(250),
            suspect: Duration::from_millis(750),
            silence: Duration::from_secs(3),
            lane: Duration::from_secs(30),
            handshake: Duration::from_secs(5),
            redial: (Duration::from_millis(50), Duration::from_secs(2)),
            item: None,
        }
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            message: 64 * MIB,
            retained: 256 * MIB,
            link: 4 * MIB,
            lanes: 65_536,
            handshakes: 256,
            questions: 256,
            strangers: 1024,
        }
    }
}

/// The lower bound for every interval and timeout.
const MIN_DURATION: Duration = Duration::from_millis(1);
/// The upper bound for every interval and timeout: one year. Much longer durations would overflow an `Instant`.
const MAX_DURATION: Duration = Duration::from_hours(365 * 24);

/// The error returned for an invalid setting.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{field} is {found}: expected {expected}")]
pub struct ConfigError {
    field: &'static str,
    found: String,
    expected: String,
}

impl ConfigError {
    /// Creates an error from the name of a setting, its value, and a description of the expected value.
    pub fn new(field: &'static str, found: impl Into<String>, expected: impl Into<String>) -> Self {
        Self { field, found: found.into(), expected: expected.into() }
    }
}

impl Config {
    /// Validates each setting, and checks that the settings are consistent with each other.
    ///
    /// # Errors
    ///
    /// Returns a [`ConfigError`] that names the first invalid setting, its value and the expected range.
    pub fn check(&self) -> Result<(), ConfigError> {
        let name_len = self.cluster_name.len();
        if !(1..=255).contains(&name_len) {
            let found = format!("{name_len} bytes long");
            return Err(ConfigError::new("cluster_name", found, "1 to 255 bytes"));
        }

        self.times.check()?;
        self.limits.check()
    }
}

impl Limits {
    /// Checks that each limit is within its range.
    fn check(&self) -> Result<(), ConfigError> {
        let Self { message, retained, link, lanes, handshakes, questions, strangers } = *self;

        check_limit("limits.message", message, 1..=GIB)?;
        check_limit("limits.retained", retained, 64 * KIB..=PIB)?;
        check_limit("limits.link", link, 256 * KIB..=GIB)?;
        check_limit("limits.lanes", lanes as u64, 1..=16_777_216)?;
        check_limit("limits.handshakes", handshakes as u64, 1..=65_536)?;
        check_limit("limits.questions", questions as u64, 1..=65_536)?;
        check_limit("limits.strangers", strangers as u64, 1..=1_048_576)
    }
}

/// Checks that the value of the setting `field` is within `range`.
fn check_limit(
    field: &'static str,
    value: u64,
    range: RangeInclusive<u64>,
) -> Result<(), ConfigError> {
    if range.contains(&value) {
        return Ok(());
    }
    let expected = format!("{} to {}", range.start(), range.end());
    Err(ConfigError::new(field, value.to_string(), expected))
}

impl Times {
    /// Checks that each duration is between 1 ms and one year, and no shorter than the duration that must expire before
    /// it. `item` may have any value.
    fn check(&self) -> Result<(), ConfigError> {
        check_duration("times.heartbeat", self.heartbeat, MIN_DURATION)?;
        check_duration("times.suspect", self.suspect, self.heartbeat)?;
        check_duration("times.silence", self.silence, self.suspect)?;
        check_duration("times.lane", self.lane, self.silence)?;

        check_duration("times.handshake", self.handshake, MIN_DURATION)?;

        let (first_delay, max_delay) = self.redial;
        check_duration("times.redial.0", first_delay, MIN_DURATION)?;
        check_duration("times.redial.1", max_delay, first_delay)
    }
}

/// Checks that the value of the setting `field` is between `min` and [`MAX_DURATION`].
fn check_duration(field: &'static str, value: Duration, min: Duration) -> Result<(), ConfigError> {
    if value < min {
        let expected = format!("at least {min:?}");
        return Err(ConfigError::new(field, format!("{value:?}"), expected));
    }
    if value > MAX_DURATION {
        let expected = format!("at most {MAX_DURATION:?}");
        return Err(ConfigError::new(field, format!("{value:?}"), expected));
    }
    Ok(())
}

/// Which size limit applies to a message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SizeLimit {
    /// [`Limits::message`].
    #[default]
    Configured,
    /// At least 4 MiB. The node services that replicate queues need this, whatever limit the application has set.
    Large,
}

impl SizeLimit {
    /// Returns the limit in bytes, given [`Limits::message`].
    pub(crate) fn bytes(self, configured: u64) -> u64 {
        match self {
            Self::Configured => configured,
            Self::Large => configured.max(4 * MIB),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_names_field_value_and_range() {
        let mut config = Config::default();
        config.check().unwrap();
        config.times.suspect = Duration::from_millis(100);
        let error = config.check().unwrap_err().to_string();
        assert_eq!(error, "times.suspect is 100ms: expected at least 250ms");
        let mut config = Config::default();
        config.times.lane = Duration::MAX;
        let error = config.check().unwrap_err().to_string();
        assert!(error.ends_with("expected at most 31536000s"), "{error}");
        let mut config = Config::default();
        config.limits.message = 0;
        let error = config.check().unwrap_err().to_string();
        assert_eq!(error, "limits.message is 0: expected 1 to 1073741824");
        let mut config = Config::default();
        config.limits.retained = 1000;
        let error = config.check().unwrap_err().to_string();
        assert_eq!(error, "limits.retained is 1000: expected 65536 to 1125899906842624");
    }
}
