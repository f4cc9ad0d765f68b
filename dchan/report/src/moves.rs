//! What a node reports about the local queues in its data directory, which releases up to 0.8 have stored there.

use serde::{Deserialize, Serialize};

/// A local queue whose jobs move into the queue of its name. It is reported until it has moved, and then for as long as
/// its pause holds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveReport {
    /// The name of the queue.
    pub queue: String,
    /// The directory of the local queue, which `dchan jobs NAME --export --from` reads.
    pub dir: String,
    /// The jobs that have not moved. It is `None` until they are counted, and for a queue that cannot be read.
    pub left: Option<u64>,
    /// Whether the local queue was paused, and has therefore paused the whole queue.
    pub has_paused: bool,
    /// Why the jobs do not move.
    pub obstacle: Option<Obstacle>,
}

impl MoveReport {
    /// Returns whether all jobs have moved, so that only the pause is left to report.
    pub fn is_over(&self) -> bool {
        self.left == Some(0) && self.obstacle.is_none()
    }
}

/// Why the jobs of a local queue stay on their disk. Each text is the cause, without the way out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Obstacle {
    /// The founders take no jobs now, because they are absent or full, or this disk fails. The move goes on by itself
    /// when that ends.
    Waiting(String),
    /// The founders refuse the jobs that are left, for example for their size. All others have moved. The next start of
    /// the node tries again.
    Refused(String),
    /// The files are damaged or incomplete, so no job moves. The readable ones can be exported.
    Damaged(String),
    /// The jobs are copies of those of another node. They never move, because some may be finished.
    Copies,
}
