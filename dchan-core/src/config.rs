//! The settings of a node.

use std::time::Duration;

/// The settings of a node. All have defaults.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Config {
    /// The name of the cluster. Nodes of other clusters are refused. Default `dchan`.
    pub cluster_name: String,
    /// Intervals and timeouts.
    pub times: Times,
    /// Limits on sizes and counts.
    pub limits: Limits,
    /// The seed of all random choices, such as jitter and the first receiver of each sender. Random by default.
    pub seed: u64,
    /// Whether this node matches the fields of messages, jobs, requests and answers by their names only. Default `false`:
    /// a field whose name the receiver lacks is matched by its position if all fields have kept their places and kinds,
    /// with a warning. That keeps a renamed field, and takes a field that was replaced by another one for that.
    ///
    /// With `true`, such a field counts as removed, and a renamed one needs `#[serde(alias)]`. A message that a node of
    /// version 0.3 sends without its schema is refused, so upgrade all nodes first.
    pub strict_field_names: bool,
}

/// Intervals and timeouts. They must be in this order: `heartbeat ≤ suspect ≤ silence ≤ lane`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Times {
    /// How often each end of a connection sends a heartbeat. Default 250 ms. Shorter intervals detect failures sooner,
    /// and cost one small frame per connection each time.
    pub heartbeat: Duration,
    /// After so much silence, no new messages are sent to a peer. Default 750 ms. Raise this and `silence` if processes
    /// or networks pause for longer.
    pub suspect: Duration,
    /// After so much silence, a connection is closed and established again. Default 3 s.
    pub silence: Duration,
    /// After so long without a connection, a peer is given up: whether messages that were sent to it were taken is
    /// unknown. Default 30 s. Longer times survive longer outages, and keep sent messages in memory meanwhile.
    pub lane: Duration,
    /// How long a handshake may take. Default 5 s. Unknown hosts can use one of `limits.handshakes` for so long.
    pub handshake: Duration,
    /// The first and the longest pause between attempts to connect. The pause doubles each time. Default 50 ms and 2 s.
    /// After an outage, a peer is found again within the longest pause.
    pub redial: (Duration, Duration),
    /// How long the receiver of a private channel waits for each message: see
    /// [`Receiver::item_within`](crate::Receiver::item_within). Default: as long as it takes.
    pub item: Option<Duration>,
}

/// Limits on sizes and counts, which bound the memory of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Limits {
    /// The largest encoded message in bytes. Default 64 MiB. The lower limit of both nodes applies, but every receiver
    /// accepts messages of up to 64 KiB. Use the same value on all nodes: a message that one receiver returns is
    /// dropped if it is too large for the others. Worst case memory: one such message beyond the capacity of each
    /// receiver, and one for each receiver that the node sends to.
    pub message: u64,
    /// The memory for messages that were accepted for other nodes and are not taken, in bytes. Default 256 MiB. When it
    /// is used up, senders wait, and continue in turn as messages are taken.
    ///
    /// In addition, each receiver that is sent to may use 64 KiB, so that a stopped receiver does not block the others,
    /// and one message for each receiver and each permit may exceed the limit, as its size is not known before it is
    /// encoded. Messages for receivers in the same process are not encoded and do not count: the capacity of those
    /// receivers limits them.
    ///
    /// Jobs at workers may use the same amount again. It is counted separately, so that long jobs do not block other
    /// channels.
    pub retained: u64,
    /// The most bytes in flight to one peer. Default 4 MiB. Below this limit, the amount follows the rate and the round
    /// trip of the path: one with 1 Gbit/s and a round trip of 100 ms holds 12 MiB, and needs up to five times as much if
    /// it loses packets. Transports have their own limits: gRPC 4 MiB, QUIC 3 MiB for one channel and 6 MiB for all.
    ///
    /// In addition, messages that the connection can send within 100 ms may wait: at least 4 times and at most 16 times
    /// this limit. Beyond that, senders wait until half of it is sent, even if receivers have room. A channel without
    /// waiting messages may still send one.
    pub link: u64,
    /// How many lanes one peer may open to this node, including closed ones that it has not confirmed. Default 65,536,
    /// of about 300 bytes each.
    pub lanes: usize,
    /// How many connections may be in their handshake at a time. Default 256, of about 16 KiB each.
    pub handshakes: usize,
    /// How many requests of one peer may be open at a time. Default 256, of up to
    /// [`Requests::MAX`](crate::Requests::MAX) each.
    pub questions: usize,
    /// How many peers that are not in the membership view may be connected, or have been and left closed lanes behind.
    /// These are nodes that are about to join, and any host that claims to be one. Default 1,024, of about 10 KiB each
    /// in addition to what each peer may use. Raise it if more nodes join at once.
    pub strangers: usize,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            cluster_name: "dchan".into(),
            times: Times::default(),
            limits: Limits::default(),
            seed: fastrand::u64(..),
            strict_field_names: false,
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
            message: 64 << 20,
            retained: 256 << 20,
            link: 4 << 20,
            lanes: 65_536,
            handshakes: 256,
            questions: 256,
            strangers: 1024,
        }
    }
}

/// One year. Much longer durations would overflow an `Instant`.
const LONGEST: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// A setting that is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{field} is {found}: expected {expected}")]
pub struct ConfigError {
    field: &'static str,
    found: String,
    expected: String,
}

impl ConfigError {
    /// Creates an error for a setting: its name, its value, and what was expected.
    pub fn new(field: &'static str, found: impl Into<String>, expected: impl Into<String>) -> Self {
        Self { field, found: found.into(), expected: expected.into() }
    }
}

impl Config {
    /// Checks all settings, and that they fit each other.
    pub fn check(&self) -> Result<(), ConfigError> {
        let name = self.cluster_name.len();
        if !(1..=255).contains(&name) {
            return Err(ConfigError::new(
                "cluster_name",
                format!("{name} bytes long"),
                "1 to 255 bytes",
            ));
        }
        self.times.check()?;
        let Limits { message, retained, link, lanes, handshakes, questions, strangers } =
            self.limits;
        let ranges = [
            ("limits.message", message, 1, 1 << 30),
            ("limits.retained", retained, 64 << 10, 1 << 50),
            ("limits.link", link, 256 << 10, 1 << 30),
            ("limits.lanes", lanes as u64, 1, 1 << 24),
            ("limits.handshakes", handshakes as u64, 1, 1 << 16),
            ("limits.questions", questions as u64, 1, 1 << 16),
            ("limits.strangers", strangers as u64, 1, 1 << 20),
        ];
        for (field, found, least, most) in ranges {
            if !(least..=most).contains(&found) {
                let expected = format!("{least} to {most}");
                return Err(ConfigError::new(field, found.to_string(), expected));
            }
        }
        Ok(())
    }
}

impl Times {
    /// Checks that each time is at least 1 ms, at least as long as the one that must end before it, and at most a year.
    /// `item` may have any value.
    fn check(&self) -> Result<(), ConfigError> {
        let least = Duration::from_millis(1);
        let order = [
            ("times.heartbeat", self.heartbeat, least),
            ("times.suspect", self.suspect, self.heartbeat),
            ("times.silence", self.silence, self.suspect),
            ("times.lane", self.lane, self.silence),
            ("times.handshake", self.handshake, least),
            ("times.redial.0", self.redial.0, least),
            ("times.redial.1", self.redial.1, self.redial.0),
        ];
        for (field, found, above) in order {
            if found < above {
                let expected = format!("at least {above:?}");
                return Err(ConfigError::new(field, format!("{found:?}"), expected));
            }
            if found > LONGEST {
                let expected = format!("at most {LONGEST:?}");
                return Err(ConfigError::new(field, format!("{found:?}"), expected));
            }
        }
        Ok(())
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
