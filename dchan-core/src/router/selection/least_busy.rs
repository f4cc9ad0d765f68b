//! Chooses the server with the fewest busy slots, whoever has filled them (rule `call-load`).
//!
//! A server with few slots lends none in advance to most of its clients. If a request simply took a slot that its
//! client has, it would often pass over an idle server. So it asks the least busy one for a slot, and waits briefly.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::{
    peers::{ServerLoad, Slot},
    router::Route,
};

/// A slot that is lent to another client takes two round trips to arrive. One more allows for their variance.
const ROUND_TRIPS_TO_WAIT: u32 = 3;
/// Is added to those round trips, for the scheduling of three processes.
const MIN_WAIT: Duration = Duration::from_millis(50);
/// How long no request waits after one has waited in vain. By then a frozen server counts as out of reach.
const PAUSE_AFTER_MISS: Duration = Duration::from_secs(1);

/// Returns the least busy of the servers that have lent a slot. Of equal ones, the first wins.
pub(super) fn least_busy_with_slot<'a>(
    servers: impl Iterator<Item = &'a Route>,
) -> Option<&'a Route> {
    let mut least: Option<(u64, &Route)> = None;
    for server in servers {
        let ServerLoad { busy, slot } = server.server_load();
        if slot == Slot::Missing {
            // A server lends slots only to lanes that want them.
            server.ask_for_slot();
        }
        if slot == Slot::Lent && least.is_none_or(|(least_busy, _)| busy < least_busy) {
            least = Some((busy, server));
        }
    }
    least.map(|(_, server)| server)
}

/// Decides whether the requests of a router wait for the least busy server.
#[derive(Default)]
pub(in crate::router) struct Patience {
    last_miss: Mutex<Option<Instant>>,
}

impl Patience {
    /// Asks for a slot of each server that is less busy than all which have lent one. Returns how long a request should
    /// wait for that, or `None` if it should take the first slot that it gets.
    pub(in crate::router) fn ask_least_busy<'a>(
        &self,
        servers: impl Iterator<Item = &'a Route>,
    ) -> Option<Duration> {
        let mut least_with_slot = u64::MAX;
        let mut expected = Vec::new();
        for server in servers {
            let ServerLoad { busy, slot } = server.server_load();
            match slot {
                Slot::Lent => least_with_slot = least_with_slot.min(busy),
                Slot::Expected => expected.push((busy, server)),
                Slot::Missing => {}
            }
        }

        let mut longest_wait = None;
        for (busy, server) in expected {
            if busy < least_with_slot {
                server.ask_for_slot();
                longest_wait = longest_wait.max(Some(server.time_for_slot()));
            }
        }
        longest_wait.filter(|_| !self.has_just_missed())
    }

    /// Records that a request has waited in vain, so that a frozen server does not delay each one.
    pub(in crate::router) fn on_miss(&self) {
        *self.last_miss.lock() = Some(Instant::now());
    }

    fn has_just_missed(&self) -> bool {
        self.last_miss.lock().is_some_and(|at| at.elapsed() < PAUSE_AFTER_MISS)
    }
}

impl Route {
    fn server_load(&self) -> ServerLoad {
        match self {
            Self::Remote(lane) => lane.server_load(),
            Self::Local(lane) => lane.server_load(),
        }
    }

    fn ask_for_slot(&self) {
        self.load_or_ask(true);
    }

    /// How long a working server may take to lend a free slot.
    fn time_for_slot(&self) -> Duration {
        let round_trip = match self {
            Self::Remote(lane) => lane.peer().and_then(|peer| peer.round_trip()),
            Self::Local(_) => None,
        };
        MIN_WAIT + round_trip.unwrap_or_default().saturating_mul(ROUND_TRIPS_TO_WAIT)
    }
}
