//! The origin's choice of a parent for each follower.
//!
//! The *origin* is the node that broadcasts, a *follower* is a node that gets its stream, and a *relay* is a follower
//! that passes it on.
//!
//! The followers form a tree that is laid out like a heap, in the order in which they have answered. With two children
//! each, positions 0 and 1 are below the origin, 2 and 3 below position 0, and 4 and 5 below position 1. A follower's
//! parent is its nearest ancestor that may relay, or else the origin, so there is never a cycle. A follower that may
//! not relay is swapped with a leaf.
//!
//! The *floor* is the offset up to which all followers have confirmed the stream. A node that fails gets *penalties*,
//! which restrict its role for a while: an *excluded* node may not follow, a *demoted* one may not relay, and an
//! *orphaned* one is fed by the origin.

mod judge;
mod penalty;
#[cfg(test)]
mod sim;
#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, time::Duration};

pub(crate) use self::judge::StreamState;
use self::{
    judge::{Period, Progress},
    penalty::{Penalties, Penalty},
};
use super::Rules;
use crate::{NodeId, wire::Order};

/// The window is at least this many bytes, plus [`MIN_WINDOW_STEPS`].
const MIN_WINDOW: u64 = 512 * 1024;
/// The number of [steps](Plan::step) that the smallest window has in addition to [`MIN_WINDOW`].
const MIN_WINDOW_STEPS: u64 = 4;

/// A [step](Plan::step) has this many bytes for each follower, within the following bounds.
const STEP_PER_FOLLOWER: u64 = 4096;
const MIN_STEP: u64 = 64 * 1024;
const MAX_STEP: u64 = 4 << 20;

/// The interval between two confirmations of less than a step grows by this much with each follower.
const INTERVAL_PER_FOLLOWER: Duration = Duration::from_micros(2500);
/// With fewer followers than this, they confirm without any interval.
const MIN_PACED_FOLLOWERS: usize = 4;
/// With more followers than this, the interval does not grow any more.
const MAX_PACED_FOLLOWERS: usize = 40;

// These are the first lengths of penalties, as multiples of `Rules::patience`, which is 750 ms by default. A penalty
// doubles if it is soon imposed again.

/// A follower that has failed stays a leaf for this long, if it joins again.
const DEMOTED_AFTER_FAILURE: u32 = 8;
/// A relay that was slow, or whose child has confirmed altered bytes, stays a leaf for this long.
const DEMOTED_AS_RELAY: u32 = 40;

/// The followers of one stream, and their parents. Times count from any fixed start.
#[derive(Debug)]
pub(crate) struct Plan {
    origin: NodeId,
    rules: Rules,
    followers: BTreeMap<NodeId, Follower>,
    /// The followers that have answered. The first `fan_out` positions are the children of the origin.
    heap: Vec<NodeId>,
    /// The penalties of each node. They stay when the node is removed, and apply if it joins again.
    penalties: BTreeMap<NodeId, Penalties>,
    /// While this holds, the origin feeds all followers itself, because the relays were slower than direct copies.
    flat: Penalty,
    /// The recent rate of the slowest follower, in bytes per second.
    floor_rate: u64,
    /// The current interval over which rates are measured.
    period: Period,
}

#[derive(Debug)]
struct Follower {
    /// The offset at which the follower has joined. It lacks the stream before that.
    start: u64,
    /// The offset up to which the follower has confirmed the stream.
    confirmed: u64,
    /// The follower is willing to relay. A penalty may still keep it from doing so.
    may_relay: bool,
    /// All receivers of the follower may miss broadcasts. It is then evicted if it holds up the others.
    may_miss: bool,
    /// `None` until the follower has answered and the plan was arranged.
    parent: Option<NodeId>,
    progress: Progress,
}

/// A decision of the plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Event {
    /// The follower must be told its parent. With `is_move`, it had another parent before.
    Parent { node: NodeId, parent: NodeId, is_move: bool },
    /// The follower must be [removed](Plan::remove).
    Evict(NodeId, Exit),
    /// The relay was too slow for its children, and becomes a leaf.
    Slow(NodeId),
    /// Too many relays were slow, so the origin becomes the parent of all followers.
    Flat,
}

/// Why a node stops following a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exit {
    /// It has no receivers, or the stream is no longer worth it.
    Unneeded,
    /// Its connection has ended, or it is silent.
    Lost,
    /// It has no memory for the stream.
    Full,
    /// It confirms nothing, or its receivers may miss broadcasts and it holds up the others.
    Behind,
    /// It has confirmed other bytes than the origin has sent.
    Altered,
}

impl Exit {
    /// The label for metrics.
    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::Unneeded => "unneeded",
            Self::Lost => "lost",
            Self::Full => "full",
            Self::Behind => "behind",
            Self::Altered => "altered",
        }
    }
}

impl Plan {
    pub(crate) fn new(origin: NodeId, rules: Rules) -> Self {
        Self {
            origin,
            rules,
            followers: BTreeMap::new(),
            heap: Vec::new(),
            penalties: BTreeMap::new(),
            flat: Penalty::default(),
            floor_rate: 0,
            period: Period::default(),
        }
    }

    /// Whether the node may join. A node that has failed as a follower gets direct copies for a while.
    pub(crate) fn admits(&self, node: NodeId, now: Duration) -> bool {
        !self.penalties.get(&node).is_some_and(|penalties| penalties.excluded.holds(now))
    }

    /// Adds a node that was asked to join at the offset `from`. It gets a parent once it has answered.
    pub(crate) fn add(&mut self, node: NodeId, from: u64, now: Duration) {
        if self.followers.is_empty() {
            // The time without followers must not count towards their rate.
            self.period = Period::new(from, now);
        }

        let progress = Progress::new(from, now);
        let follower = Follower {
            start: from,
            confirmed: from,
            may_relay: false,
            may_miss: false,
            parent: None,
            progress,
        };
        self.followers.insert(node, follower);
    }

    /// Records the answer of a node that was asked to join.
    pub(crate) fn on_joined(&mut self, node: NodeId, may_relay: bool) {
        if let Some(follower) = self.followers.get_mut(&node)
            && !self.heap.contains(&node)
        {
            follower.may_relay = may_relay;
            self.heap.push(node);
        }
    }

    /// Records a confirmation whose hash was checked.
    pub(crate) fn on_confirmed(&mut self, node: NodeId, offset: u64) {
        if let Some(follower) = self.followers.get_mut(&node) {
            follower.confirmed = follower.confirmed.max(offset);
        }
    }

    /// Records whether all receivers of a follower may miss broadcasts.
    pub(crate) fn set_may_miss(&mut self, node: NodeId, may_miss: bool) {
        if let Some(follower) = self.followers.get_mut(&node) {
            follower.may_miss = may_miss;
        }
    }

    /// Removes a follower. After a failure, it may join again only with backoff, and then as a leaf.
    pub(crate) fn remove(&mut self, node: NodeId, exit: Exit, now: Duration) {
        let Some(follower) = self.followers.remove(&node) else {
            return;
        };
        // The last leaf takes the position, so that few followers get another parent.
        if let Some(position) = self.heap.iter().position(|other| *other == node) {
            self.heap.swap_remove(position);
        }

        if exit != Exit::Unneeded {
            let patience = self.rules.patience;
            let penalties = self.penalties.entry(node).or_default();
            penalties.excluded.impose(patience, now);
            penalties.demoted.impose(DEMOTED_AFTER_FAILURE * patience, now);
        }

        // The follower's relay may be the node that has altered the bytes.
        if exit == Exit::Altered
            && let Some(parent) = follower.parent
            && parent != self.origin
        {
            self.demote(parent, now);
        }
    }

    /// The offset up to which a follower has confirmed the stream.
    pub(crate) fn confirmed(&self, node: NodeId) -> Option<u64> {
        self.followers.get(&node).map(|follower| follower.confirmed)
    }

    pub(crate) fn parent(&self, node: NodeId) -> Option<NodeId> {
        self.followers.get(&node)?.parent
    }

    /// Whether any follower gets the stream from another one.
    pub(crate) fn has_relays(&self) -> bool {
        self.followers
            .values()
            .any(|follower| follower.parent.is_some_and(|parent| parent != self.origin))
    }

    /// The offset up to which all followers have confirmed the stream. `None` without followers.
    pub(crate) fn floor(&self) -> Option<u64> {
        self.followers.values().map(|follower| follower.confirmed).min()
    }

    /// How far the stream may be ahead of the [floor](Self::floor), in bytes. This bounds the memory of relays.
    pub(crate) fn window(&self) -> u64 {
        // The window is what the slowest follower gets in a second. The lower bound prevails over the upper one.
        let least = MIN_WINDOW + MIN_WINDOW_STEPS * self.step();
        self.floor_rate.min(self.rules.max_window).max(least)
    }

    /// How often followers must confirm. Each confirmation costs the origin a reference, so many followers confirm less
    /// often than few.
    pub(crate) fn pace(&self) -> Order {
        let followers = self.followers.len();
        let interval = if followers < MIN_PACED_FOLLOWERS {
            Duration::ZERO
        } else {
            INTERVAL_PER_FOLLOWER * followers.min(MAX_PACED_FOLLOWERS) as u32
        };

        // The interval stays far below the time after which a follower without progress counts as stalled.
        let micros = interval.min(self.rules.patience / 8).as_micros() as u32;
        Order::Pace { bytes: self.step() as u32, micros }
    }

    /// The number of unconfirmed bytes at which a follower confirms at once.
    fn step(&self) -> u64 {
        (STEP_PER_FOLLOWER * self.followers.len() as u64).clamp(MIN_STEP, MAX_STEP)
    }

    /// The followers that have recently been too slow as relays.
    pub(crate) fn slow_relays(&self, now: Duration) -> impl Iterator<Item = NodeId> {
        self.followers.keys().copied().filter(move |node| {
            self.penalties.get(node).is_some_and(|penalties| penalties.slow.holds(now))
        })
    }

    /// Gives each follower that has answered its parent, and returns the changes. Without `wants_relays`, the origin is
    /// the parent of all followers.
    pub(crate) fn arrange(&mut self, wants_relays: bool, now: Duration) -> Vec<Event> {
        let uses_relays = wants_relays && !self.flat.holds(now);
        self.move_relays_up(now);

        let mut events = Vec::new();
        for position in 0..self.heap.len() {
            let node = self.heap[position];
            let relay = if uses_relays {
                self.relay_for(position, now)
            } else {
                None
            };
            let parent = relay.unwrap_or(self.origin);

            let Some(follower) = self.followers.get_mut(&node) else {
                continue;
            };
            let previous = follower.parent.replace(parent);
            if previous != Some(parent) {
                follower.progress.on_new_parent(now);
                events.push(Event::Parent { node, parent, is_move: previous.is_some() });
            }
        }
        events
    }

    /// Swaps each follower that has children in the heap, but may not relay, with a later follower that may.
    fn move_relays_up(&mut self, now: Duration) {
        let floor = self.floor().unwrap_or(0);
        let positions_with_children =
            self.heap.len().div_ceil(self.rules.fan_out).saturating_sub(1);

        for position in 0..positions_with_children {
            if self.may_relay(self.heap[position], now) {
                continue;
            }

            // A follower that has joined beyond the floor may lack what its children need next, so the others are
            // preferred. Among equals, `max_by_key` returns the last, which is most likely a leaf.
            let replacement = (position + 1..self.heap.len())
                .filter(|later| self.may_relay(self.heap[*later], now))
                .max_by_key(|later| self.followers[&self.heap[*later]].start <= floor);
            let Some(replacement) = replacement else {
                return;
            };
            self.heap.swap(position, replacement);
        }
    }

    /// The nearest ancestor that can feed the follower at this position of the heap. `None` if the origin must feed it.
    fn relay_for(&self, mut position: usize, now: Duration) -> Option<NodeId> {
        let node = self.heap[position];
        if self.penalties.get(&node).is_some_and(|penalties| penalties.orphaned.holds(now)) {
            return None;
        }

        let needed_from = self.followers[&node].confirmed;
        while let Some(above) = self.position_above(position) {
            let ancestor = self.heap[above];
            if self.may_relay(ancestor, now) && self.followers[&ancestor].start <= needed_from {
                return Some(ancestor);
            }
            position = above;
        }
        None
    }

    /// The parent of a position in the heap. `None` for the children of the origin, which has no position.
    fn position_above(&self, position: usize) -> Option<usize> {
        (position / self.rules.fan_out).checked_sub(1)
    }

    /// Whether a follower is willing to relay, and no penalty keeps it from doing so.
    fn may_relay(&self, node: NodeId, now: Duration) -> bool {
        let is_demoted =
            self.penalties.get(&node).is_some_and(|penalties| penalties.demoted.holds(now));
        self.followers[&node].may_relay && !is_demoted
    }

    /// Keeps a node from relaying for a while.
    fn demote(&mut self, node: NodeId, now: Duration) {
        let penalties = self.penalties.entry(node).or_default();
        penalties.demoted.impose(DEMOTED_AS_RELAY * self.rules.patience, now);
    }
}
