//! What the command line and the fuzzers use of this crate. It is not part of the public API, and can change in any release.

#[cfg(feature = "queue")]
mod queues;

#[cfg(feature = "fuzzing")]
pub use dchan_jobs::internal::fuzzing;

#[cfg(feature = "queue")]
pub use self::queues::{has_replicated_queues, moves, queue_client, replicas, unopened};
#[cfg(all(feature = "http", feature = "queue"))]
pub use crate::http::describe_batch;
pub use crate::node_name::{check_node_name, name_with_addr, node_name};
#[cfg(feature = "http")]
pub use crate::parse::{age, backoff, delay, duration, job_id, positive, rate, timestamp};
