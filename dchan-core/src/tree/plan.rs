//! The origin's choice of a parent for each follower.
//!
//! The followers form a heap, in the order in which they have answered. A follower's parent is its nearest ancestor that
//! may relay, or else the origin, so there is never a cycle. A follower that may not relay is swapped with a leaf.

mod judge;
mod penalty;
#[cfg(test)]
mod sim;
#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, time::Duration};

pub(crate) use self::judge::Flow;
use self::{
    judge::{Period, Progress},
    penalty::{Penalties, Penalty},
};
use super::Rules;
use crate::{NodeId, wire::Order};

/// The window is at least this many bytes, plus some [steps](Plan::step).
const MIN_WINDOW: u64 = 512 * 1024;

/// The followers of one stream, and their parents. Times count from any fixed start.
#[derive(Debug)]
pub(crate) struct Plan {
    origin: NodeId,
    rules: Rules,
    followers: BTreeMap<NodeId, Follower>,
    /// The followers that have answered.
    heap: Vec<NodeId>,
    /// They outlast a follower's time in the plan.
    penalties: BTreeMap<NodeId, Penalties>,
    /// The origin feeds all followers itself, because the relays together were slower than that.
    flat: Penalty,
    /// What the slowest follower gets in about a second.
    recent_bytes: u64,
    period: Period,
}

#[derive(Debug)]
struct Follower {
    /// The offset at which it has joined.
    from: u64,
    /// It has confirmed the stream up to this offset.
    have: u64,
    may_relay: bool,
    /// All its receivers may miss broadcasts.
    may_miss: bool,
    parent: Option<NodeId>,
    progress: Progress,
}

/// A decision of the plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Event {
    /// The follower must be told its parent. `is_move`: it had another one.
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
        let (followers, heap, penalties, flat, period) = Default::default();
        Self { origin, rules, followers, heap, penalties, flat, recent_bytes: 0, period }
    }

    /// Whether the node may join. One that has failed gets direct copies for a while.
    pub(crate) fn admits(&self, node: NodeId, now: Duration) -> bool {
        !self.penalties.get(&node).is_some_and(|it| it.excluded.holds(now))
    }

    /// Adds a node that was asked to join at the offset `from`. It gets a parent once it has answered.
    pub(crate) fn add(&mut self, node: NodeId, from: u64, now: Duration) {
        if self.followers.is_empty() {
            self.period = Period::new(from, now);
        }
        let progress = Progress::new(from, now);
        let follower = Follower {
            from,
            have: from,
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
    pub(crate) fn on_have(&mut self, node: NodeId, offset: u64) {
        if let Some(follower) = self.followers.get_mut(&node) {
            follower.have = follower.have.max(offset);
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
        if let Some(at) = self.heap.iter().position(|other| *other == node) {
            self.heap.swap_remove(at);
        }
        let patience = self.rules.patience;
        if exit != Exit::Unneeded {
            let penalties = self.penalties.entry(node).or_default();
            penalties.excluded.impose(patience, now);
            penalties.demoted.impose(8 * patience, now);
        }
        if exit == Exit::Altered
            && let Some(parent) = follower.parent.filter(|parent| *parent != self.origin)
        {
            self.demote(parent, now);
        }
    }

    /// The offset up to which a follower has confirmed the stream.
    pub(crate) fn have(&self, node: NodeId) -> Option<u64> {
        self.followers.get(&node).map(|follower| follower.have)
    }

    pub(crate) fn parent(&self, node: NodeId) -> Option<NodeId> {
        self.followers.get(&node)?.parent
    }

    /// Whether any follower gets the stream from another one.
    pub(crate) fn has_relays(&self) -> bool {
        self.followers
            .values()
            .any(|it| it.parent.is_some_and(|parent| parent != self.origin))
    }

    /// The offset up to which all followers have confirmed the stream. `None` without followers.
    pub(crate) fn floor(&self) -> Option<u64> {
        self.followers.values().map(|follower| follower.have).min()
    }

    /// How far the stream may be ahead of the [floor](Self::floor), in bytes. This bounds the memory of relays.
    pub(crate) fn window(&self) -> u64 {
        self.recent_bytes.min(self.rules.max_window).max(MIN_WINDOW + 4 * self.step())
    }

    /// How often followers must confirm. Each confirmation costs the origin a reference, so many followers confirm less
    /// often than few.
    pub(crate) fn pace(&self) -> Order {
        let gap = Duration::from_micros(2500) * self.followers.len().min(40) as u32;
        let gap = if self.followers.len() < 4 { Duration::ZERO } else { gap };
        let micros = gap.min(self.rules.patience / 8).as_micros() as u32;
        Order::Pace { bytes: self.step() as u32, micros }
    }

    /// The bytes after which a follower confirms at once.
    fn step(&self) -> u64 {
        4096 * self.followers.len().clamp(16, 1024) as u64
    }

    /// The followers that have recently been too slow as relays.
    pub(crate) fn slow_relays(&self, now: Duration) -> impl Iterator<Item = NodeId> {
        let is_slow = move |node: &NodeId| {
            self.penalties.get(node).is_some_and(|penalties| penalties.slow.holds(now))
        };
        self.followers.keys().copied().filter(is_slow)
    }

    /// Gives each follower that has answered its parent. Without `has_relays`, that is the origin.
    pub(crate) fn arrange(&mut self, has_relays: bool, now: Duration) -> Vec<Event> {
        let has_relays = has_relays && !self.flat.holds(now);
        self.move_relays_up(now);
        let mut events = Vec::new();
        for at in 0..self.heap.len() {
            let node = self.heap[at];
            let relay = has_relays.then(|| self.relay_for(at, now)).flatten();
            let parent = relay.unwrap_or(self.origin);
            let Some(follower) = self.followers.get_mut(&node) else {
                continue;
            };
            let before = follower.parent.replace(parent);
            if before != Some(parent) {
                follower.progress.on_new_parent(now);
                events.push(Event::Parent { node, parent, is_move: before.is_some() });
            }
        }
        events
    }

    /// Swaps each follower that has children and may not relay with the last one that may.
    fn move_relays_up(&mut self, now: Duration) {
        let floor = self.floor().unwrap_or(0);
        let with_children = self.heap.len().div_ceil(self.rules.fan_out).saturating_sub(1);
        for at in 0..with_children {
            if self.may_relay(self.heap[at], now) {
                continue;
            }
            let relays = (at + 1..self.heap.len()).filter(|it| self.may_relay(self.heap[*it], now));
            // One that has joined late lacks what its children need next.
            let has_all = |it: &usize| self.followers[&self.heap[*it]].from <= floor;
            let Some(relay) = relays.max_by_key(has_all) else {
                return;
            };
            self.heap.swap(at, relay);
        }
    }

    /// The nearest ancestor that can feed the follower at this position.
    fn relay_for(&self, at: usize, now: Duration) -> Option<NodeId> {
        let node = self.heap[at];
        if self.penalties.get(&node).is_some_and(|penalties| penalties.orphaned.holds(now)) {
            return None;
        }
        let up = |at: &usize| (at / self.rules.fan_out).checked_sub(1);
        let mut ancestors = std::iter::successors(up(&at), up).map(|at| self.heap[at]);
        let have = self.followers[&node].have;
        ancestors.find(|relay| self.may_relay(*relay, now) && self.followers[relay].from <= have)
    }

    fn may_relay(&self, node: NodeId, now: Duration) -> bool {
        let is_demoted = self.penalties.get(&node).is_some_and(|it| it.demoted.holds(now));
        self.followers[&node].may_relay && !is_demoted
    }

    /// Keeps a node from relaying for a while.
    fn demote(&mut self, node: NodeId, now: Duration) {
        self.penalties
            .entry(node)
            .or_default()
            .demoted
            .impose(40 * self.rules.patience, now);
    }
}
