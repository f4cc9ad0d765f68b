//! The settings of a member, and the times that follow from them.

use std::{path::PathBuf, time::Duration};

use crate::Times;

/// The lease with the default times. A killed leader has no successor until it has ended. The part of it that the
/// leader relies on must cover a heartbeat's interval and the longest round trip for these times, which is 75 ms.
const SHORT_LEASE: Duration = Duration::from_millis(200);

/// The settings of a member.
#[derive(Clone, Debug)]
pub struct GroupConfig {
    /// The directory for the member's files. It is created when a group first needs this node.
    pub dir: PathBuf,
    /// The times of the membership's Raft, from which those of the group are derived.
    pub times: Times,
    /// Whether writes are fsynced. Only clusters for tests switch this off.
    pub fsync: bool,
    /// The size at which the log continues in a new file, in bytes, from 1 KiB to 1 GiB. Checkpoints, the log that is
    /// kept for slow followers and the disk's reserve are multiples of it.
    pub segment: u64,
}

impl GroupConfig {
    /// Returns the default settings.
    pub fn new(dir: PathBuf) -> Self {
        Self { dir, times: Times::default(), fsync: true, segment: 16 << 20 }
    }
}

/// The intervals and timeouts of the group.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timing {
    /// The interval between heartbeats, unless the lease is short, and between the leader's other duties. A follower gets
    /// the next heartbeat only when the last has been answered or has failed.
    pub(crate) heartbeat: Duration,
    pub(crate) election_min: Duration,
    /// The maximum election timeout, which is also the time for which a follower of a connected leader refuses to vote.
    pub(crate) election_max: Duration,
    /// The time for which this member, as the leader, relies on its followers' promise to vote for nobody.
    pub(crate) lease: Duration,
    /// The timeout of a small request, and the time for which a node may be silent during a large one.
    pub(crate) request: Duration,
}

impl Timing {
    /// Derives the times. Heartbeats share their connections with large entries, so they get more time than those of
    /// the membership.
    pub(crate) fn new(times: &Times) -> Self {
        let heartbeat = times.heartbeat.max(Duration::from_millis(2)) * 5 / 2;

        // openraft demands that the three times ascend, in whole milliseconds. As the heartbeat has at least 5 ms, a
        // fifth more is enough for that.
        let above_heartbeat = heartbeat * 6 / 5;
        let election_min = times.election_min.max(above_heartbeat);
        let election_max = times.election_max.max(election_min + above_heartbeat);

        // Whoever has set the times has done so for a network or disks that the short lease may not fit.
        let lease = if Self::are_default(times) {
            SHORT_LEASE
        } else {
            election_max
        };

        Self { heartbeat, election_min, election_max, lease, request: times.request }
    }

    /// Whether the times that decide an election are the default ones.
    fn are_default(times: &Times) -> bool {
        let default = Times::default();
        times.heartbeat == default.heartbeat
            && times.election_min == default.election_min
            && times.election_max == default.election_max
    }

    pub(crate) fn has_short_lease(&self) -> bool {
        self.lease < self.election_max
    }

    /// Converts the times for openraft. Elections are off until the member switches them on.
    pub(crate) fn for_openraft(&self) -> Result<openraft::Config, openraft::ConfigError> {
        // openraft takes its maximum election timeout for the lease. `Loyalty` keeps it from standing that early.
        let (heartbeat, election_min) = if self.has_short_lease() {
            (self.lease * 2 / 5, self.lease * 3 / 5)
        } else {
            (self.heartbeat, self.election_min)
        };

        let millis = |time: Duration| time.as_millis() as u64;
        openraft::Config {
            cluster_name: "replicated".into(),
            heartbeat_interval: millis(heartbeat),
            election_timeout_min: millis(election_min),
            election_timeout_max: millis(self.lease),
            max_payload_entries: 4096,
            // openraft's policies count entries and not bytes, so the member takes checkpoints and purges by itself.
            snapshot_policy: openraft::SnapshotPolicy::Never,
            // Keeping all entries switches off openraft's own purging.
            max_in_snapshot_log_to_keep: u64::MAX,
            api_channel_size: Some(1024),
            notification_channel_size: Some(4096),
            enable_elect: false,
            enable_pre_vote: Some(true),
            // A restarted leader must be elected again: openraft is not told the commit index, and the fencing token of
            // a term must not be used by two processes.
            enable_leader_restore: Some(false),
            // A follower that has lost entries becomes a new member instead.
            allow_log_reversion: Some(false),
            backoff: Some("50ms 100ms 200ms ...500ms".into()),
            ..openraft::Config::default()
        }
        .validate()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_times_of_every_valid_membership_are_valid() {
        let millis = Duration::from_millis;
        let mut shortest = Times::default();
        (shortest.heartbeat, shortest.election_min, shortest.election_max) =
            (millis(5), millis(10), millis(11));
        for times in [shortest, Times::default(), Times::for_round_trip(millis(10_000))] {
            Timing::new(&times).for_openraft().unwrap();
        }
    }
}
