//! Decides whether a channel's broadcasts are worth a stream, and whether that is worth a tree.
//!
//! A stream costs a round trip for the confirmation, and a tree adds a hop for each level. Both pay only where copies
//! would otherwise queue on the origin's uplink.

use std::time::Duration;

use super::Rules;

/// A tree begins when direct copies would need this long to leave the origin, and have at least this many bytes.
const TREE_BEGINS: (Duration, u64) = (Duration::from_millis(200), 128 * 1024);
/// A tree ends when direct copies would stay below both of these.
const TREE_ENDS: (Duration, u64) = (Duration::from_millis(50), 32 * 1024);
/// A stream begins when it saves this many bytes on connections with several lanes, and ends below the second value.
const STREAM_SAVES: (u64, u64) = (64 * 1024, 16 * 1024);
/// A reference is no shorter than a message of this size.
const REFERENCE_BYTES: u64 = 64;

/// How broadcasts reach the nodes.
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
    /// The measured rate in bytes per second, or 0.
    pub(crate) rate: u64,
}

impl Load {
    /// Estimates what one connection carries in a second. The highest rate is left out, as it may be that of a burst.
    pub(crate) fn rate(&self) -> u64 {
        self.nth_highest(1, |node| node.rate)
    }

    /// Whether direct copies exceed both a time and a size. The median leaves out nodes that are slow themselves.
    fn exceeds(&self, (time, bytes): (Duration, u64)) -> bool {
        let each = self.nth_highest(self.nodes.len() / 2, |node| node.queued).max(self.waiting);
        let in_time = (self.rate() as f64 * time.as_secs_f64()) as u64;
        each.saturating_mul(self.nodes.len() as u64) > in_time.max(bytes)
    }

    /// The bytes that one copy for each node saves.
    fn duplicates(&self) -> u64 {
        let lanes: usize = self.nodes.iter().map(|node| node.lanes.saturating_sub(1)).sum();
        self.waiting.saturating_sub(REFERENCE_BYTES).saturating_mul(lanes as u64)
    }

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
    /// When the present mode began, and when it was last needed.
    began_at: Duration,
    needed_at: Duration,
    /// For how long a mode outlasts its need at least. It doubles if the need returns soon after the end.
    hold: Duration,
    ended_at: Option<Duration>,
}

impl Demand {
    pub(crate) fn new(rules: Rules) -> Self {
        let (began_at, needed_at, hold) = Default::default();
        Self { rules, mode: Mode::Direct, began_at, needed_at, hold, ended_at: None }
    }

    pub(crate) fn mode(&self) -> Mode {
        self.mode
    }

    /// Changes to a higher mode at once, and to a lower one after the hold.
    pub(crate) fn update(&mut self, load: &Load, now: Duration) -> Mode {
        let (needed, patience) = (self.needed(load), self.rules.patience);
        if needed > self.mode {
            let is_back = self.ended_at.is_some_and(|at| now.saturating_sub(at) < 4 * patience);
            self.hold = if is_back {
                (2 * self.hold).min(8 * patience)
            } else {
                patience / 8
            };
            self.began_at = now;
        }
        // A mode that was needed for long also outlasts a pause, such as the wait for a receiver that was killed.
        let hold = self.needed_at.saturating_sub(self.began_at).min(4 * patience).max(self.hold);
        if needed >= self.mode {
            (self.mode, self.needed_at) = (needed, now);
        } else if now.saturating_sub(self.needed_at) > hold {
            (self.mode, self.ended_at) = (needed, Some(now));
            (self.began_at, self.needed_at) = (now, now);
        }
        self.mode
    }

    fn needed(&self, load: &Load) -> Mode {
        let tree = if self.mode == Mode::Tree {
            TREE_ENDS
        } else {
            TREE_BEGINS
        };
        let saves = if self.mode == Mode::Direct {
            STREAM_SAVES.0
        } else {
            STREAM_SAVES.1
        };
        let is_eager = self.rules.is_eager;
        let has_nodes = self.rules.min_nodes.is_some_and(|least| load.nodes.len() >= least);
        if load.waiting == 0 {
            Mode::Direct
        } else if has_nodes && (is_eager || load.exceeds(tree)) {
            Mode::Tree
        } else if is_eager || load.duplicates() >= saves {
            Mode::Star
        } else {
            Mode::Direct
        }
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
