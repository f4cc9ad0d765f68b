//! Tells the clients that choose the least busy server how busy this one is (rule `call-load`).
//!
//! A lane that has asked for these reports is a *follower*. While there is any, a task samples the server's slots after
//! each change, and then pauses. So a request does no work for the reports, and an idle server sets no timer.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use tokio::time::sleep;

use super::{Core, Inbox, lanes::Lanes};
use crate::{
    id::ConnectionNumber,
    lane::AccountId,
    wire::{Busy, Load},
};

/// The shortest time between two reports to one lane.
const REPORT_INTERVAL: Duration = Duration::from_millis(20);

impl Inbox {
    /// Reports the load of a server until no lane follows it any more.
    pub(crate) async fn report_load(self: Arc<Self>) {
        loop {
            sleep(REPORT_INTERVAL).await;
            self.wait_until(Core::has_load_changed).await;

            let has_followers = self.with(Core::report_load);
            if !has_followers {
                return;
            }
        }
    }
}

/// The followers of a server.
#[derive(Default)]
pub(super) struct LoadReports {
    /// Only [`report`](Self::report) removes any, so a task runs exactly while this is not empty.
    followers: BTreeMap<AccountId, Follower>,
}

struct Follower {
    /// The connection in which the lane has asked. It must ask again in the next one.
    connection: ConnectionNumber,
    sample: Sample,
    /// The newest report.
    load: Load,
    /// The connection's writer has yet to fetch that report.
    is_due: bool,
}

/// The slots of a server at one time, with respect to one lane.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Sample {
    slots: u64,
    busy: u64,
    /// How many requests of the lane have arrived.
    arrived: u64,
    /// How many of those have freed their slots.
    ended: u64,
}

impl LoadReports {
    /// Makes a lane a follower, and sends its first report. Returns whether the caller must start the
    /// [task](Inbox::report_load). Asking again in the same connection has no effect.
    pub(super) fn follow(
        &mut self,
        account: AccountId,
        connection: ConnectionNumber,
        lanes: &mut Lanes,
    ) -> bool {
        let Some(sample) = Sample::take(account, connection, lanes) else {
            return false;
        };
        if self.followers.get(&account).is_some_and(|known| known.connection == connection) {
            return false;
        }

        let is_first = self.followers.is_empty();
        let load = sample.load_since(sample);
        self.followers
            .insert(account, Follower { connection, sample, load, is_due: true });
        lanes.wake_writer(account);
        is_first
    }

    /// Whether [`report`](Self::report) has anything to do.
    pub(super) fn has_changed(&self, lanes: &Lanes) -> bool {
        self.followers.iter().any(|(account, follower)| {
            let lacks_total = matches!(follower.load.busy, Busy::Others { .. });
            lacks_total
                || Sample::take(*account, follower.connection, lanes) != Some(follower.sample)
        })
    }

    /// Sends a report to each follower whose last one is out of date, and forgets those that have left their
    /// connection. Returns whether any follower is left.
    pub(super) fn report(&mut self, lanes: &mut Lanes) -> bool {
        self.followers.retain(|&account, follower| {
            let Some(sample) = Sample::take(account, follower.connection, lanes) else {
                return false;
            };
            let load = sample.load_since(follower.sample);
            follower.sample = sample;

            if load != follower.load {
                follower.load = load;
                follower.is_due = true;
                lanes.wake_writer(account);
            }
            true
        });
        !self.followers.is_empty()
    }

    /// Returns the report that the writer of `connection` must send about a lane, if there is a new one.
    pub(super) fn take_due(
        &mut self,
        account: AccountId,
        connection: ConnectionNumber,
    ) -> Option<Load> {
        let follower = self.followers.get_mut(&account)?;
        if follower.connection != connection || !follower.is_due {
            return None;
        }

        follower.is_due = false;
        Some(follower.load)
    }
}

impl Sample {
    /// Returns `None` if the lane has ended, or is not in `connection`.
    fn take(account: AccountId, connection: ConnectionNumber, lanes: &Lanes) -> Option<Self> {
        let lane = lanes.get(account)?;
        if lane.has_ended() || !lane.inbound.is_attached(connection) {
            return None;
        }

        let arrived = lane.inbound.received();
        Some(Self {
            slots: lanes.window.capacity().messages,
            busy: lanes.window.stored().messages,
            arrived,
            ended: arrived.saturating_sub(lanes.window.untaken(account).messages),
        })
    }

    /// Returns the report for a lane whose sample before this one was `earlier`.
    fn load_since(self, earlier: Self) -> Load {
        let has_turnover = self.arrived > earlier.arrived && self.ended > earlier.ended;
        let busy = if has_turnover {
            let own = self.arrived - self.ended;
            Busy::Others { slots: self.busy.saturating_sub(own) }
        } else {
            Busy::Total { slots: self.busy, arrived: self.arrived }
        };
        Load { slots: self.slots, busy }
    }
}
