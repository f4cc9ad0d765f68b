//! The rules by which broadcasts reach each node once, and pass through a tree of relays
//! (see `docs/internals/protocol/broadcasts.md#streams-and-trees`). This module has no tasks, clocks or I/O.
//!
//! The sending node, the *origin*, appends a channel's broadcasts to a *stream*. A node with receivers *follows* the
//! stream: it gets the bytes from its *parent*, and confirms them to the origin. The lanes to its receivers then send
//! references in place of the bytes, so order, credit and outcomes are those of any lane. A follower that is the parent
//! of others is a *relay*, and a follower without children is a *leaf*.
//!
//! The stream is at most one *window* of bytes ahead of the slowest follower.

mod demand;
mod log;
mod plan;
mod references;

use std::time::Duration;

pub(crate) use self::{
    demand::{Demand, Load, Mode, NodeLoad},
    log::StreamLog,
    plan::{Event, Exit, Plan, StreamState},
    references::{ReceivedReferences, SentReferences},
};
use crate::Config;

/// The number of children of each relay, and of the origin.
const FAN_OUT: usize = 2;
/// The fewest nodes for which a tree is used.
const MIN_TREE_NODES: usize = 4;
/// The upper bound of a stream's window, in bytes, however much memory the node has.
const MAX_WINDOW: u64 = 16 << 20;
/// The number of times that the origin checks its followers within one [`Rules::patience`].
const TICKS_PER_PATIENCE: u32 = 24;

/// The settings of a node's streams.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rules {
    /// For how long a follower may make no progress. This is `times.suspect`, by default 750 ms. All other times are
    /// multiples of it.
    pub(crate) patience: Duration,
    /// The number of children of each relay, and of the origin.
    pub(crate) fan_out: usize,
    /// The fewest nodes for a tree. `None` if trees are turned off.
    pub(crate) min_nodes: Option<usize>,
    /// The upper bound of the window, in bytes.
    pub(crate) max_window: u64,
    /// For tests: every broadcast is worth a stream, and passes through a chain of the receiving nodes.
    pub(crate) is_eager: bool,
}

impl Rules {
    /// Derives the rules from a node's settings.
    pub(crate) fn of(config: &Config) -> Self {
        let is_eager = config.broadcasts.eager;
        // An eager stream forms a chain, in which two nodes are enough for one of them to relay.
        let fan_out = if is_eager { 1 } else { FAN_OUT };
        let min_nodes = if is_eager { 2 } else { MIN_TREE_NODES };

        Self {
            patience: config.times.suspect,
            fan_out,
            min_nodes: config.broadcasts.tree.then_some(min_nodes),
            max_window: (config.limits.retained / 16).min(MAX_WINDOW),
            is_eager,
        }
    }

    /// The interval at which the origin checks its followers.
    pub(crate) fn tick(&self) -> Duration {
        (self.patience / TICKS_PER_PATIENCE).max(Duration::from_millis(1))
    }
}
