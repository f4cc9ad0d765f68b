//! Queues on the disk of one node, for a device that must accept jobs while it is offline.
//!
//! A push to a local [`Queue`] needs no founder. In return, its jobs wait while their node is down. Services should use
//! the replicated queues of [`jobs`](crate::jobs).
//!
//! ```no_run
//! async fn record(node: dchan::Node) -> Result<(), Box<dyn std::error::Error>> {
//!     let readings = node.local_queue::<f32>("readings").await?;
//!     readings.push(21.5).await?;
//!     Ok(())
//! }
//! ```

pub use dchan_local_queue::{
    OpenQueue, OpenReplicatedQueue, Push, Queue, QueueAt, StrandedJobs, salvage,
};
