//! Finds the edges of a tree that are stalled or slow, and decides which of their two nodes is at fault.
//!
//! No message has a deadline, because on a full uplink all are late and direct copies would only add to the load. An
//! edge is judged by the lag between a parent and its child instead.

use std::time::Duration;

use super::{Event, Exit, Follower, Plan};
use crate::NodeId;

/// An edge is slow only if its child is more than this many bytes behind throughout a period.
const MIN_SLOW_LAG: u64 = 64 * 1024;
/// The number of consecutive periods after which a slow edge is repaired. One lost packet can spoil a single period.
const SLOW_PERIODS: u32 = 2;

/// The state of the stream at its origin.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Flow {
    /// The offset up to which the followers can get the stream.
    pub(crate) head: u64,
    /// More bytes wait for the window.
    pub(crate) is_held_up: bool,
    /// What one of the origin's connections can carry, in bytes per second.
    pub(crate) rate: u64,
}

/// The interval of one `patience` over which rates are compared.
#[derive(Debug, Default)]
pub(super) struct Period {
    began: Duration,
    floor: u64,
    last_tick: Duration,
}

impl Period {
    pub(super) fn new(floor: u64, now: Duration) -> Self {
        Self { began: now, floor, last_tick: now }
    }
}

/// What the origin has observed of one follower.
#[derive(Debug, Default)]
pub(super) struct Progress {
    /// What the follower had at the last tick.
    seen: u64,
    /// When it last advanced, or had all that its parent has.
    fed_at: Duration,
    /// When it last advanced, or had the whole stream.
    served_at: Duration,
    /// When it got its parent.
    moved_at: Duration,
    /// When it reported that it cannot reach that parent.
    cut_at: Option<Duration>,
    /// A parent was blamed for its last stall, or for its last slow periods. The next time, it is blamed itself.
    has_stalled: bool,
    was_slow: bool,
    /// What it had when the period began, and its least lag behind its parent since then.
    at_start: u64,
    least_lag: u64,
    /// It was behind its parent throughout the last period.
    was_behind: bool,
    slow_periods: u32,
}

impl Progress {
    pub(super) fn new(from: u64, now: Duration) -> Self {
        Self { seen: from, at_start: from, fed_at: now, served_at: now, ..Self::default() }
    }

    pub(super) fn on_new_parent(&mut self, now: Duration) {
        (self.fed_at, self.moved_at, self.cut_at) = (now, now, None);
        (self.least_lag, self.slow_periods) = (0, 0);
    }

    /// Whether the edge to the parent has failed. A new edge has twice the time, because it needs a connection. A report
    /// waits a little for that of the sibling.
    fn is_stalled(&self, patience: Duration, now: Duration) -> bool {
        let is_cut = self.cut_at.is_some_and(|at| now >= at + patience / 8);
        is_cut || now >= (self.fed_at + patience).max(self.moved_at + 2 * patience)
    }

    fn may_be_stalled(&self, patience: Duration, now: Duration) -> bool {
        self.cut_at.is_some() || now >= self.fed_at + patience / 2
    }
}

impl Plan {
    /// Records that a follower cannot connect to `parent`.
    pub(crate) fn on_unreachable(&mut self, node: NodeId, parent: NodeId, now: Duration) {
        if let Some(follower) = self.followers.get_mut(&node).filter(|it| it.parent == Some(parent))
        {
            follower.progress.cut_at.get_or_insert(now);
        }
    }

    /// Checks all edges. Call this at each tick, remove the followers that it evicts, and then [arrange](Self::arrange)
    /// the others.
    pub(crate) fn judge(&mut self, flow: Flow, now: Duration) -> Vec<Event> {
        self.observe(flow.head, now);
        self.repair_stalls(now);
        let mut events = self.rescue_starved(now);
        if flow.is_held_up {
            events.extend(self.missers_behind().map(|node| Event::Evict(node, Exit::Behind)));
        }
        if now >= self.period.began + self.rules.patience {
            self.end_period(flow.rate, now);
            events.extend(self.repair_slowest(flow.rate, now));
        }
        events
    }

    fn observe(&mut self, head: u64, now: Duration) {
        // An origin that did not run has not read its followers' confirmations either.
        let was_frozen = now > self.period.last_tick + self.rules.patience / 2 + self.rules.tick();
        self.period.last_tick = now;
        let lag =
            |it: &Follower| self.relay_of(it).map_or(head, |it| it.have).saturating_sub(it.have);
        let lags: Vec<_> = self.followers.values().map(lag).collect();
        for (follower, lag) in self.followers.values_mut().zip(lags) {
            let progress = &mut follower.progress;
            let has_advanced = std::mem::replace(&mut progress.seen, follower.have) < follower.have;
            progress.has_stalled &= !has_advanced;
            progress.least_lag = if was_frozen { 0 } else { progress.least_lag.min(lag) };
            if has_advanced || was_frozen || lag == 0 {
                progress.fed_at = now;
            }
            if has_advanced || was_frozen || follower.have >= head {
                progress.served_at = now;
            }
        }
    }

    /// Blames a stall on the relay if none of its children gets anything, and otherwise on the child. A node that reaches
    /// no child will hardly reach a new parent, so the origin feeds it in either case.
    fn repair_stalls(&mut self, now: Duration) {
        let patience = self.rules.patience;
        let is_stalled = |it: &Follower| it.progress.is_stalled(patience, now);
        for (node, relay) in self.edges_where(is_stalled) {
            if !self.may_relay(relay, now) {
                // The node gets another parent anyway.
                continue;
            }
            let is_cut_off = |it: &Follower| it.progress.may_be_stalled(patience, now);
            let was_orphaned =
                self.penalties.get(&node).is_some_and(|it| !it.orphaned.is_forgiven(now));
            let is_suspect = was_orphaned || self.followers[&node].progress.has_stalled;
            if self.children(relay).all(is_cut_off) && !is_suspect {
                self.orphan(relay, now);
                self.update_children(relay, |progress| progress.has_stalled = true);
            } else {
                self.orphan(node, now);
            }
        }
    }

    /// Bounds the wait of a follower if many edges fail at once, as on a network where only the origin reaches all nodes.
    fn rescue_starved(&mut self, now: Duration) -> Vec<Event> {
        let limit = 4 * self.rules.patience;
        let starved = self.followers.iter().filter(|(_, it)| now >= it.progress.served_at + limit);
        let starved: Vec<_> =
            starved.map(|(node, it)| (*node, self.relay_of(it).is_some())).collect();
        let mut evicted = Vec::new();
        for (node, has_relay) in starved {
            if has_relay {
                self.orphan(node, now);
            } else {
                evicted.push(Event::Evict(node, Exit::Behind));
            }
        }
        evicted
    }

    /// Makes the origin a follower's parent for a while, and the follower a leaf.
    fn orphan(&mut self, node: NodeId, now: Duration) {
        let penalties = self.penalties.entry(node).or_default();
        penalties.orphaned.impose(16 * self.rules.patience, now);
        penalties.demoted.impose(32 * self.rules.patience, now);
        if let Some(follower) = self.followers.get_mut(&node) {
            follower.progress.served_at = now;
        }
    }

    /// The followers that are half a window behind the leading quarter, and for which no sender has to wait.
    fn missers_behind(&self) -> impl Iterator<Item = NodeId> {
        let mut haves: Vec<_> = self.followers.values().map(|follower| follower.have).collect();
        haves.sort_unstable();
        let leading = haves.get(haves.len() * 3 / 4).copied().unwrap_or(0);
        let least = leading.saturating_sub(self.window() / 2);
        let behind = self.followers.iter().filter(move |(_, it)| it.may_miss && it.have < least);
        behind.map(|(node, _)| *node)
    }

    /// Counts the periods in which each edge was slow, and adapts the window to the rate.
    fn end_period(&mut self, origin_rate: u64, now: Duration) {
        let (seconds, floor) = ((now - self.period.began).as_secs_f64(), self.floor().unwrap_or(0));
        let (possible, window) = ((origin_rate as f64 * seconds) as u64, self.window());
        let gain = |it: &Follower| it.have - it.progress.at_start;
        let is_slow = |child: &Follower| {
            let Some(relay) = self.relay_of(child) else {
                return false;
            };
            let lag = child.progress.least_lag;
            let falls_behind = lag > MIN_SLOW_LAG && 3 * gain(child) < gain(relay);
            // Once the window is full, all followers advance at the rate of the slowest edge.
            let holds_window = lag > window / 2 && 5 * gain(child) < possible;
            falls_behind || holds_window
        };
        let verdicts: Vec<_> = self.followers.values().map(is_slow).collect();
        for (follower, is_slow) in self.followers.values_mut().zip(verdicts) {
            let progress = &mut follower.progress;
            progress.was_slow &= is_slow || now < progress.moved_at + 8 * self.rules.patience;
            progress.was_behind = progress.least_lag > 0;
            progress.slow_periods = if is_slow { progress.slow_periods + 1 } else { 0 };
            (progress.at_start, progress.least_lag) = (follower.have, u64::MAX);
        }
        let per_second = (floor.saturating_sub(self.period.floor) as f64 / seconds) as u64;
        self.recent_bytes = per_second.max(self.recent_bytes / 2);
        self.period = Period::new(floor, now);
        self.penalties.retain(|_, penalties| !penalties.are_forgiven(now));
    }

    /// Demotes at most one slow relay. If a quarter of the followers seem slow, the cause is not in single nodes. All
    /// relays are then given up if the origin alone would be faster.
    fn repair_slowest(&mut self, origin_rate: u64, now: Duration) -> Option<Event> {
        let slow = self.edges_where(|it| it.progress.slow_periods >= SLOW_PERIODS);
        let most = self.followers.len() / 4;
        if slow.len() > most.max(self.rules.fan_out) || self.slow_relays(now).count() >= most.max(1)
        {
            let direct_rate = origin_rate / self.followers.len().max(1) as u64;
            let is_flat = !slow.is_empty() && self.recent_bytes < direct_rate;
            is_flat.then(|| self.flat.impose(40 * self.rules.patience, now))?;
            return Some(Event::Flat);
        }
        let culprit = slow.into_iter().find_map(|(node, relay)| {
            // Children share their relay's uplink, so on a full one none of them catches up.
            let is_uplink_full = self.children(relay).all(|it| it.progress.was_behind);
            if is_uplink_full && !self.followers[&node].progress.was_slow {
                return Some(relay);
            }
            // The node receives slowly, which matters only to its own children.
            self.children(node).next().map(|_| node)
        })?;
        self.demote(culprit, now);
        self.penalties
            .entry(culprit)
            .or_default()
            .slow
            .impose(40 * self.rules.patience, now);
        self.update_children(culprit, |progress| progress.was_slow = true);
        Some(Event::Slow(culprit))
    }

    /// The follower's parent, unless that is the origin or has left.
    fn relay_of(&self, follower: &Follower) -> Option<&Follower> {
        self.followers.get(&follower.parent?)
    }

    /// The followers that meet a condition and whose parent is a relay, each with that relay.
    fn edges_where(&self, is_so: impl Fn(&Follower) -> bool) -> Vec<(NodeId, NodeId)> {
        let fed = self.followers.iter().filter(|(_, it)| is_so(it) && self.relay_of(it).is_some());
        fed.filter_map(|(node, it)| Some((*node, it.parent?))).collect()
    }

    fn children(&self, relay: NodeId) -> impl Iterator<Item = &Follower> {
        self.followers.values().filter(move |follower| follower.parent == Some(relay))
    }

    fn update_children(&mut self, relay: NodeId, update: impl Fn(&mut Progress)) {
        let children = self.followers.values_mut().filter(|it| it.parent == Some(relay));
        children.for_each(|child| update(&mut child.progress));
    }
}
