//! The files of a data directory.

/// The version of the directory's format.
pub(super) const FORMAT: &str = "format";
/// The node's id and incarnation.
pub(super) const IDENTITY: &str = "identity";
/// The database with the log.
pub(super) const LOG: &str = "raft.redb";
/// The latest snapshot.
pub(super) const SNAPSHOT: &str = "snapshot";
/// The number of the last acknowledged transaction of the database.
pub(super) const WATERMARK: &str = "raft.mark";
/// The directories in which other parts of a node store jobs.
pub(super) const WITH_JOBS: [&str; 4] = ["replicated", "replicated/copy", "queues", "queue-copies"];
