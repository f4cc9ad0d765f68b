//! Decides whether a channel's broadcasts are worth a stream, and whether the stream is worth a tree.
//!
//! A stream costs a round trip for the confirmation, and a tree adds a hop for each level. Both pay only where copies
//! would otherwise queue on the origin's uplink.
//!
//! The *origin* is the node that broadcasts. Without a stream, each lane sends its own *direct* copy. With a stream, a
//! node gets the bytes once, and its lanes send short *references* to them. In a tree, the nodes also pass the bytes on
//! to each other. The *hold* is the time for which a mode stays although it is not needed.

use std::time::Duration;

use super::Rules;

/// A tree begins when direct copies would exceed this threshold.
const TREE_BEGINS: Threshold = Threshold { time: Duration::from_millis(200), bytes: 128 * 1024 };
/// A tree ends when direct copies would not exceed this threshold.
const TREE_ENDS: Threshold = Threshold { time: Duration::from_millis(50), bytes: 32 * 1024 };
/// A stream begins when it saves this many bytes on connections with several lanes.
const STREAM_BEGINS_BYTES: u64 = 64 * 1024;
/// A stream ends when it saves fewer bytes than this.
const STREAM_ENDS_BYTES: u64 = 16 * 1024;
/// A reference is no shorter than a message of this size.
const REFERENCE_BYTES: u64 = 64;

// These times are multiples of `Rules::patience`, which is 750 ms by default.

/// The hold doubles if a mode is needed again within this time after its end.
const QUICK_RETURN: u32 = 4;
/// The hold doubles up to this time.
const MAX_HOLD: u32 = 8;
/// A mode that was needed for long outlasts a pause of up to this time.
const MAX_PAUSE: u32 = 4;

/// A threshold for the direct copies to all nodes together. They exceed it only if they exceed both fields.
#[derive(Clone, Copy, Debug)]
struct Threshold {
    /// How long the copies need to leave the origin.
    time: Duration,
    bytes: u64,
}

/// How broadcasts reach the nodes. A later variant is a *higher* mode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Mode {
    /// Each lane sends its own copy.
    #[default]
    Direct,
    /// Nodes with several receivers follow the stream, and the origin is the parent of each.
    Star,
    /// All nodes follow the stream, and relay it to each other.
    Tree,
}

/// What waits to be sent to the nodes that could follow a stream.
#[derive(Debug)]
pub(crate) struct Load {
    /// The bytes of the stream that have not reached these nodes.
    pub(crate) waiting: u64,
    pub(crate) nodes: Vec<NodeLoad>,
}

/// The state of the connection to one node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NodeLoad {
    /// The channel's lanes to the node.
    pub(crate) lanes: usize,
    /// The bytes of any channel that queue for the connection.
    pub(crate) queued: u64,
    /// The measured rate in bytes per second, or 0 if nothing was measured yet.
    pub(crate) rate: u64,
}

impl Load {
    /// Estimates what one connection carries in a second. That is the second highest rate, as the highest may be that
    /// of a burst, and so 0 for a single node.
    pub(crate) fn rate(&self) -> u64 {
        self.nth_highest(1, |node| node.rate)
    }

    /// Whether direct copies to all nodes would exceed the threshold.
    fn exceeds(&self, threshold: Threshold) -> bool {
        // The median leaves out nodes that are slow themselves, which a tree would not help.
        let median_queued = self.nth_highest(self.nodes.len() / 2, |node| node.queued);
        let per_node = median_queued.max(self.waiting);
        let total = per_node.saturating_mul(self.nodes.len() as u64);

        let sent_in_time = (self.rate() as f64 * threshold.time.as_secs_f64()) as u64;
        total > sent_in_time.max(threshold.bytes)
    }

    /// The bytes that are saved if each node gets one copy, and its further lanes get references.
    fn saved_by_stream(&self) -> u64 {
        let further_lanes: usize = self.nodes.iter().map(|node| node.lanes.saturating_sub(1)).sum();
        let saved_per_lane = self.waiting.saturating_sub(REFERENCE_BYTES);
        saved_per_lane.saturating_mul(further_lanes as u64)
    }

    /// The `nth` highest `value` of all nodes, counted from 0. Returns 0 if there are too few nodes.
    fn nth_highest(&self, nth: usize, value: impl Fn(&NodeLoad) -> u64) -> u64 {
        let mut values: Vec<_> = self.nodes.iter().map(value).collect();
        values.sort_unstable_by(|a, b| b.cmp(a));
        values.get(nth).copied().unwrap_or(0)
    }
}

/// Chooses the [`Mode`], with hysteresis. Times count from any fixed start.
#[derive(Debug)]
pub(crate) struct Demand {
    rules: Rules,
    mode: Mode,
    /// When the present mode began.
    began_at: Duration,
    /// When the present mode was last needed.
    needed_at: Duration,
    /// The least time for which a mode is kept after it was last needed.
    hold: Duration,
    /// When a mode last gave way to a lower one.
    ended_at: Option<Duration>,
}

impl Demand {
    pub(crate) fn new(rules: Rules) -> Self {
        Self {
            rules,
            mode: Mode::Direct,
            began_at: Duration::ZERO,
            needed_at: Duration::ZERO,
            hold: Duration::ZERO,
            ended_at: None,
        }
    }

    pub(crate) fn mode(&self) -> Mode {
        self.mode
    }

    /// Changes to a higher mode at once, and to a lower one after the hold. Returns the new mode.
    pub(crate) fn update(&mut self, load: &Load, now: Duration) -> Mode {
        let needed = self.needed(load);

        if needed > self.mode {
            self.hold = self.next_hold(now);
            self.began_at = now;
        }

        if needed >= self.mode {
            self.mode = needed;
            self.needed_at = now;
        } else if self.is_hold_over(now) {
            self.mode = needed;
            self.ended_at = Some(now);
            self.began_at = now;
            self.needed_at = now;
        }

        self.mode
    }

    /// The hold of a higher mode that begins now. It doubles if the need has returned soon after the last mode ended,
    /// so that a series of bursts does not build a new tree for each burst.
    fn next_hold(&self, now: Duration) -> Duration {
        let patience = self.rules.patience;
        let has_returned_quickly =
            self.ended_at.is_some_and(|at| now.saturating_sub(at) < QUICK_RETURN * patience);
        if has_returned_quickly {
            (2 * self.hold).min(MAX_HOLD * patience)
        } else {
            patience / 8
        }
    }

    /// Whether the present mode has been unneeded for long enough to end.
    fn is_hold_over(&self, now: Duration) -> bool {
        // A mode that was needed for long also outlasts a pause, such as the wait for a receiver that was killed.
        let needed_for = self.needed_at.saturating_sub(self.began_at);
        let hold = needed_for.min(MAX_PAUSE * self.rules.patience).max(self.hold);
        now.saturating_sub(self.needed_at) > hold
    }

    /// The mode that this load calls for. The present mode needs less load to stay than it needed to begin.
    fn needed(&self, load: &Load) -> Mode {
        if load.waiting == 0 {
            return Mode::Direct;
        }

        let has_enough_nodes = self.rules.min_nodes.is_some_and(|least| load.nodes.len() >= least);
        let threshold = if self.mode == Mode::Tree {
            TREE_ENDS
        } else {
            TREE_BEGINS
        };
        if has_enough_nodes && (self.rules.is_eager || load.exceeds(threshold)) {
            return Mode::Tree;
        }

        let min_saved = if self.mode == Mode::Direct {
            STREAM_BEGINS_BYTES
        } else {
            STREAM_ENDS_BYTES
        };
        if self.rules.is_eager || load.saved_by_stream() >= min_saved {
            return Mode::Star;
        }

        Mode::Direct
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Config;

    const MB: u64 = 1_000_000;

    fn load(waiting: u64, nodes: usize, lanes: usize, rate: u64) -> Load {
        Load { waiting, nodes: vec![NodeLoad { lanes, queued: 0, rate }; nodes] }
    }

    fn demand() -> Demand {
        Demand::new(Rules::of(&Config::default()))
    }

    #[test]
    fn a_stream_is_used_only_where_copies_would_queue() {
        let cases = [
            (load(200, 16, 1, 0), Mode::Direct, "a lone small message"),
            (load(4 * MB, 16, 1, 0), Mode::Tree, "a large message on new connections"),
            (load(4 * MB, 3, 1, 0), Mode::Direct, "too few nodes"),
            (load(MB, 4, 1, 500 * MB), Mode::Direct, "a burst on a fast network"),
            (load(MB, 16, 1, MB), Mode::Tree, "the same on a slow one"),
            (load(1000, 1, 2000, 500 * MB), Mode::Star, "many receivers in one process"),
            (load(40, 1, 2000, 0), Mode::Direct, "references would be longer"),
        ];
        for (load, expected, case) in cases {
            assert_eq!(demand().update(&load, Duration::ZERO), expected, "{case}");
        }
    }

    #[test]
    fn one_slow_node_starts_no_tree() {
        let mut load = load(100, 16, 1, MB);
        load.nodes[3].queued = 100 * MB;
        assert_eq!(demand().update(&load, Duration::ZERO), Mode::Direct);
    }

    #[test]
    fn a_tree_outlasts_a_pause_only_if_it_was_needed_for_as_long() {
        for (needed_millis, expected) in [(20, Mode::Direct), (3000, Mode::Tree)] {
            let mut demand = demand();
            for (waiting, millis) in [(MB, 0), (MB, needed_millis), (0, needed_millis + 2000)] {
                demand.update(&load(waiting, 16, 1, 0), Duration::from_millis(millis));
            }
            assert_eq!(demand.mode(), expected);
        }
    }

    #[test]
    fn a_tree_that_is_needed_again_and_again_is_kept() {
        let (mut demand, mut ends) = (demand(), 0);
        for tick in 0..6000 {
            let waiting = if tick % 100 == 0 { 4 * MB } else { 0 };
            let before = demand.mode();
            let now = demand.update(&load(waiting, 16, 1, 0), Duration::from_millis(10 * tick));
            ends += u32::from(now < before);
        }
        assert!((1..=5).contains(&ends), "it ended {ends} times in 60 bursts");
        assert_eq!(demand.update(&load(0, 16, 1, 0), Duration::from_secs(70)), Mode::Direct);
    }
}
