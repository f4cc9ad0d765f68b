//! Finds the edges of a tree that are stalled or slow, and decides which of their two nodes is at fault.
//!
//! An *edge* leads from a parent to a child that it feeds with the stream. The parent is the *origin*, which
//! broadcasts, or another follower, a *relay*. The origin sees progress by the offset up to which each follower has
//! *confirmed* the stream.
//!
//! No message has a deadline, because on a full uplink all are late and direct copies would only add to the load. An
//! edge is judged by the *lag* instead: the bytes that the parent has confirmed and its child has not. Stalls are
//! checked at each tick, and rates once in each *period*, which lasts one `patience`: 750 ms by default, or 24 ticks.
//! Rule `tree-repair` has the resulting times.
//!
//! The remedies last for a while. A *demoted* node relays nothing. An *orphaned* node is also fed by the origin. In a
//! *flat* plan the origin feeds all followers. An *evicted* node leaves the stream, and its lanes send it the bytes.

use std::time::Duration;

use super::{DEMOTED_AS_RELAY, Event, Exit, Follower, Plan};
use crate::NodeId;

/// An edge is slow only if its child is more than this many bytes behind throughout a period.
const MIN_SLOW_LAG: u64 = 64 * 1024;
/// The number of consecutive periods after which a slow edge is repaired. One lost packet can spoil a single period.
const SLOW_PERIODS: u32 = 2;

// These times are multiples of `Rules::patience`.

/// A follower that has got nothing for this long is fed by the origin, or evicted if the origin feeds it already.
const STARVED_AFTER: u32 = 4;
/// The origin feeds an orphaned follower for at least this long.
const ORPHANED_FOR: u32 = 16;
/// An orphaned follower stays a leaf for at least this long.
const DEMOTED_AS_ORPHAN: u32 = 32;
/// The origin feeds all followers for at least this long, if the relays were slower than direct copies.
const FLAT_FOR: u32 = 40;
/// A follower whose parent was blamed for its slowness is cleared once it is not slow, but no sooner than this long
/// after it got a new parent.
const PROBATION: u32 = 8;

/// The state of the stream at its origin.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StreamState {
    /// The offset up to which the followers can get the stream.
    pub(crate) head: u64,
    /// The window is full: the stream cannot grow until the slowest follower confirms more.
    pub(crate) is_held_up: bool,
    /// What one of the origin's connections can carry, in bytes per second.
    pub(crate) rate: u64,
}

/// The interval of one `patience` over which rates are compared.
#[derive(Debug, Default)]
pub(super) struct Period {
    began: Duration,
    /// The offset that all followers had confirmed when the period began.
    floor: u64,
    last_tick: Duration,
}

impl Period {
    pub(super) fn new(floor: u64, now: Duration) -> Self {
        Self { began: now, floor, last_tick: now }
    }
}

/// A follower and the relay that feeds it.
#[derive(Clone, Copy, Debug)]
struct Edge {
    relay: NodeId,
    child: NodeId,
}

/// What the origin has observed of one follower.
#[derive(Debug, Default)]
pub(super) struct Progress {
    /// The offset that the follower had confirmed at the last tick.
    at_last_tick: u64,
    /// When the follower last advanced, or had all that its parent has. A stall of its edge is timed from here.
    fed_at: Duration,
    /// When the follower last advanced, or had the whole stream. Starvation is timed from here, which also covers a
    /// parent that gets nothing itself.
    served_at: Duration,
    /// When the follower got its parent.
    moved_at: Duration,
    /// When the follower reported that it cannot reach that parent.
    unreachable_at: Option<Duration>,
    /// A parent was blamed for the follower's last stall. If the stall goes on, the follower itself is blamed.
    parent_blamed_for_stall: bool,
    /// A parent was blamed for the follower's last slow periods. If it is slow again, the follower itself is blamed.
    parent_blamed_for_slowness: bool,
    /// The offset that the follower had confirmed when the period began.
    at_period_start: u64,
    /// The follower's least lag in this period. `u64::MAX` until the period's first tick, and 0 if the period must not
    /// count.
    least_lag: u64,
    /// The follower was behind its parent throughout the last period.
    was_behind: bool,
    /// The number of consecutive periods in which the edge to the parent was slow.
    slow_periods: u32,
}

impl Progress {
    pub(super) fn new(from: u64, now: Duration) -> Self {
        Self {
            at_last_tick: from,
            at_period_start: from,
            fed_at: now,
            served_at: now,
            ..Self::default()
        }
    }

    /// Forgets what was observed of the edge to the previous parent.
    pub(super) fn on_new_parent(&mut self, now: Duration) {
        self.fed_at = now;
        self.moved_at = now;
        self.unreachable_at = None;
        // The new edge has not had the whole period, and with this lag it cannot count as slow.
        self.least_lag = 0;
        self.slow_periods = 0;
    }

    /// Whether the edge to the parent has failed.
    fn is_stalled(&self, patience: Duration, now: Duration) -> bool {
        // A report counts only after a short wait, in which the follower's sibling can report the same parent.
        if self.unreachable_at.is_some_and(|at| now >= at + patience / 8) {
            return true;
        }

        // A new edge has twice the time, because it needs a connection.
        now >= self.fed_at + patience && now >= self.moved_at + 2 * patience
    }

    /// Whether the edge shows the first signs of a stall. The edges of one relay rarely time out at the same tick, so
    /// this is enough for the sibling of a stalled follower.
    fn may_be_stalled(&self, patience: Duration, now: Duration) -> bool {
        self.unreachable_at.is_some() || now >= self.fed_at + patience / 2
    }
}

impl Follower {
    /// The bytes that the follower has confirmed in this period.
    fn gain(&self) -> u64 {
        self.confirmed - self.progress.at_period_start
    }
}

impl Plan {
    /// Records that a follower cannot connect to `parent`.
    pub(crate) fn on_unreachable(&mut self, node: NodeId, parent: NodeId, now: Duration) {
        // The report may be about a former parent.
        if let Some(follower) = self.followers.get_mut(&node)
            && follower.parent == Some(parent)
        {
            follower.progress.unreachable_at.get_or_insert(now);
        }
    }

    /// Checks all edges. Call this at each tick, remove the followers that it evicts, and then [arrange](Self::arrange)
    /// the others.
    pub(crate) fn judge(&mut self, stream: StreamState, now: Duration) -> Vec<Event> {
        self.observe(stream.head, now);
        self.repair_stalls(now);

        let mut events = self.rescue_starved(now);
        if stream.is_held_up {
            for node in self.evictable_laggards() {
                events.push(Event::Evict(node, Exit::Behind));
            }
        }

        if now >= self.period.began + self.rules.patience {
            self.end_period(stream.rate, now);
            if let Some(event) = self.repair_slowest(stream.rate, now) {
                events.push(event);
            }
        }

        events
    }

    /// Updates the progress of each follower at a tick. The origin has the stream up to `head`.
    fn observe(&mut self, head: u64, now: Duration) {
        // If this tick is very late, the origin did not run, and has not read its followers' confirmations either. The
        // pause then counts against nobody.
        let was_frozen = now > self.period.last_tick + self.rules.patience / 2 + self.rules.tick();
        self.period.last_tick = now;

        let lags: Vec<_> =
            self.followers.values().map(|follower| self.lag(follower, head)).collect();
        for (follower, lag) in self.followers.values_mut().zip(lags) {
            let progress = &mut follower.progress;
            let has_advanced = follower.confirmed > progress.at_last_tick;
            progress.at_last_tick = follower.confirmed;
            progress.least_lag = if was_frozen { 0 } else { progress.least_lag.min(lag) };

            if has_advanced {
                progress.parent_blamed_for_stall = false;
            }
            if has_advanced || was_frozen || lag == 0 {
                progress.fed_at = now;
            }
            if has_advanced || was_frozen || follower.confirmed >= head {
                progress.served_at = now;
            }
        }
    }

    /// The bytes by which a follower is behind its parent. The origin has the stream up to `head`.
    fn lag(&self, follower: &Follower, head: u64) -> u64 {
        let parent_has = self.relay_of(follower).map_or(head, |relay| relay.confirmed);
        parent_has.saturating_sub(follower.confirmed)
    }

    /// Blames a stall on the relay if none of its children gets anything, and otherwise on the child. The origin feeds
    /// the blamed node in either case, because a relay that reaches no child will hardly reach a new parent.
    fn repair_stalls(&mut self, now: Duration) {
        let patience = self.rules.patience;
        let stalled = self.edges_where(|progress| progress.is_stalled(patience, now));

        for Edge { relay, child } in stalled {
            if !self.may_relay(relay, now) {
                // The relay has been demoted, so the child gets another parent anyway.
                continue;
            }

            // A child that has stalled before must not get one parent after another demoted.
            let was_orphaned = self
                .penalties
                .get(&child)
                .is_some_and(|penalties| !penalties.orphaned.is_forgiven(now));
            let is_child_suspect =
                was_orphaned || self.followers[&child].progress.parent_blamed_for_stall;
            let feeds_nobody = self
                .children(relay)
                .all(|sibling| sibling.progress.may_be_stalled(patience, now));

            if feeds_nobody && !is_child_suspect {
                self.orphan(relay, now);
                for sibling in self.children_mut(relay) {
                    sibling.progress.parent_blamed_for_stall = true;
                }
            } else {
                self.orphan(child, now);
            }
        }
    }

    /// Orphans the followers that have got nothing for `STARVED_AFTER`. That bounds their wait if many edges fail at
    /// once, as on a network where only the origin reaches all nodes. Returns the evictions of the followers that get
    /// nothing even from the origin.
    fn rescue_starved(&mut self, now: Duration) -> Vec<Event> {
        let limit = STARVED_AFTER * self.rules.patience;
        let mut orphans = Vec::new();
        let mut evictions = Vec::new();
        for (node, follower) in &self.followers {
            if now < follower.progress.served_at + limit {
                continue;
            }
            if self.relay_of(follower).is_some() {
                orphans.push(*node);
            } else {
                evictions.push(Event::Evict(*node, Exit::Behind));
            }
        }

        for node in orphans {
            self.orphan(node, now);
        }
        evictions
    }

    /// Makes the origin a follower's parent for a while, and the follower a leaf.
    fn orphan(&mut self, node: NodeId, now: Duration) {
        let penalties = self.penalties.entry(node).or_default();
        penalties.orphaned.impose(ORPHANED_FOR * self.rules.patience, now);
        penalties.demoted.impose(DEMOTED_AS_ORPHAN * self.rules.patience, now);

        // The origin gets the full time to feed the follower, before the follower is evicted as starved.
        if let Some(follower) = self.followers.get_mut(&node) {
            follower.progress.served_at = now;
        }
    }

    /// The followers that are half a window behind the leading quarter, and for which no sender has to wait, because
    /// all their receivers may miss broadcasts.
    fn evictable_laggards(&self) -> impl Iterator<Item = NodeId> {
        let mut offsets: Vec<_> =
            self.followers.values().map(|follower| follower.confirmed).collect();
        offsets.sort_unstable();
        let leading = offsets.get(offsets.len() * 3 / 4).copied().unwrap_or(0);
        let least = leading.saturating_sub(self.window() / 2);

        self.followers
            .iter()
            .filter(move |(_, follower)| follower.may_miss && follower.confirmed < least)
            .map(|(node, _)| *node)
    }

    /// Counts the periods in which each edge was slow, adapts the window to the rate, and begins the next period.
    fn end_period(&mut self, origin_rate: u64, now: Duration) {
        let seconds = (now - self.period.began).as_secs_f64();
        let possible_gain = (origin_rate as f64 * seconds) as u64;

        // All verdicts come first, because each needs the gain of the parent, which the loop resets.
        let verdicts: Vec<_> = self
            .followers
            .values()
            .map(|follower| self.is_edge_slow(follower, possible_gain))
            .collect();
        for (follower, is_slow) in self.followers.values_mut().zip(verdicts) {
            let progress = &mut follower.progress;
            if !is_slow && now >= progress.moved_at + PROBATION * self.rules.patience {
                progress.parent_blamed_for_slowness = false;
            }
            progress.was_behind = progress.least_lag > 0;
            progress.slow_periods = if is_slow { progress.slow_periods + 1 } else { 0 };

            progress.at_period_start = follower.confirmed;
            progress.least_lag = u64::MAX;
        }

        // The window is computed from this rate, which rises at once, and falls by at most half in a period.
        let floor = self.floor().unwrap_or(0);
        let floor_rate = (floor.saturating_sub(self.period.floor) as f64 / seconds) as u64;
        self.floor_rate = floor_rate.max(self.floor_rate / 2);

        self.period = Period::new(floor, now);
        self.penalties.retain(|_, penalties| !penalties.are_forgiven(now));
    }

    /// Whether a relay has fed this child too slowly in this period, in which one of the origin's connections could
    /// have carried `possible_gain` bytes.
    fn is_edge_slow(&self, child: &Follower, possible_gain: u64) -> bool {
        let Some(relay) = self.relay_of(child) else {
            return false;
        };

        let lag = child.progress.least_lag;
        let falls_behind = lag > MIN_SLOW_LAG && 3 * child.gain() < relay.gain();
        // Once the window is full, all followers advance at the rate of the slowest edge. The child then gains as much
        // as its relay, so it is compared with the origin.
        let holds_window = lag > self.window() / 2 && 5 * child.gain() < possible_gain;
        falls_behind || holds_window
    }

    /// Demotes at most one slow relay, or gives up all relays.
    fn repair_slowest(&mut self, origin_rate: u64, now: Duration) -> Option<Event> {
        let slow_edges = self.edges_where(|progress| progress.slow_periods >= SLOW_PERIODS);

        // If a quarter of the followers seem slow, the cause is not in single nodes. All relays are then given up if
        // the origin alone would be faster. One slow relay alone can explain `fan_out` slow edges.
        let quarter = self.followers.len() / 4;
        let has_many_slow_edges = slow_edges.len() > quarter.max(self.rules.fan_out);
        let has_many_slow_relays = self.slow_relays(now).count() >= quarter.max(1);
        if has_many_slow_edges || has_many_slow_relays {
            let direct_rate = origin_rate / self.followers.len().max(1) as u64;
            if slow_edges.is_empty() || self.floor_rate >= direct_rate {
                return None;
            }
            self.flat.impose(FLAT_FOR * self.rules.patience, now);
            return Some(Event::Flat);
        }

        let culprit = slow_edges.into_iter().find_map(|edge| self.culprit_of(edge))?;
        self.demote(culprit, now);
        let penalties = self.penalties.entry(culprit).or_default();
        penalties.slow.impose(DEMOTED_AS_RELAY * self.rules.patience, now);
        for child in self.children_mut(culprit) {
            child.progress.parent_blamed_for_slowness = true;
        }
        Some(Event::Slow(culprit))
    }

    /// The node to demote for a slow edge. `None` if that would help nobody.
    fn culprit_of(&self, Edge { relay, child }: Edge) -> Option<NodeId> {
        // Children share their relay's uplink, so none of them catches up if that uplink is full.
        let is_uplink_full = self.children(relay).all(|sibling| sibling.progress.was_behind);
        if is_uplink_full && !self.followers[&child].progress.parent_blamed_for_slowness {
            return Some(relay);
        }

        // The child itself receives slowly, which matters only to its own children.
        let has_children = self.children(child).next().is_some();
        if has_children { Some(child) } else { None }
    }

    /// The follower's parent, unless that is the origin or has left.
    fn relay_of(&self, follower: &Follower) -> Option<&Follower> {
        self.followers.get(&follower.parent?)
    }

    /// The edges from a relay to a child whose progress meets a condition.
    fn edges_where(&self, condition: impl Fn(&Progress) -> bool) -> Vec<Edge> {
        let mut edges = Vec::new();
        for (child, follower) in &self.followers {
            if condition(&follower.progress)
                && let Some(relay) = follower.parent
                && self.followers.contains_key(&relay)
            {
                edges.push(Edge { relay, child: *child });
            }
        }
        edges
    }

    fn children(&self, relay: NodeId) -> impl Iterator<Item = &Follower> {
        self.followers.values().filter(move |follower| follower.parent == Some(relay))
    }

    fn children_mut(&mut self, relay: NodeId) -> impl Iterator<Item = &mut Follower> {
        self.followers
            .values_mut()
            .filter(move |follower| follower.parent == Some(relay))
    }
}
