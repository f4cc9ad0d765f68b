//! Reads the local queues that releases up to 0.8 have stored, and moves their jobs into the queues of those names
//! (rules `move-receipts` and `move-pages`).
//!
//! A *local queue* is a write-ahead log in `queues/NAME` of one node's data directory. `queue-copies/NODE/NAME` has the
//! same format, and holds *copies* of the jobs of another node. Nothing writes to these logs any more.
//!
//! | module | role |
//! |---|---|
//! | `record`, `segment`, `watermark` | the format of the log |
//! | `replay` | finds the unfinished jobs in the log, and any damage |
//! | `directory`, `progress` | where the queues are, their small files, and which jobs have moved |
//! | `queue` | one local queue, as the mover and an export read it |
//! | `transfer`, `mover`, `start` | the move of one page of jobs, of one queue, and of all queues of a node |

mod directory;
mod mover;
mod progress;
mod queue;
mod record;
mod replay;
mod segment;
mod start;
#[cfg(test)]
mod tests;
mod transfer;
mod watermark;

pub use self::{directory::LocalDir, queue::LocalQueue, start::move_local_queues};
