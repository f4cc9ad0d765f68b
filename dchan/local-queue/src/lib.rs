//! The local queues of dchan: job queues on the disk of one node.
//!
//! Applications use these types through the crate `dchan`, starting with `node.local_queue(name)`. What this page does not list
//! is shared with that crate only, and can change in any release.
//!
//! # How it works
//!
//! A local queue is a write-ahead log in front of an ordinary channel with workers. The log decides which job is next and
//! records its outcome; the router and the lanes of `dchan-core` deliver it. The node that stores a queue on its disk is
//! the queue's *home*. Nodes do not share a log: each node with a disk has its own queue of a given name, and all of these
//! feed the same workers.
//!
//! | module | role |
//! |---|---|
//! | `open`, `queue`, `push` | the public API |
//! | `queues` | opens each queue of a node once, and starts its tasks |
//! | `home`, `store`, `feeder` | one queue: its settings, its log and index, and the task that hands out its jobs |
//! | `pauses` | finds the pause that a new queue inherits, also from a replicated queue |
//! | `keepers` | pushes from a node without a disk, and their deduplication |
//! | `copies` | copies of jobs on other keepers, and the takeover of a lost home |
//! | `moving` | moves jobs into replicated queues |
//! | `stranded` | tells three other nodes how many jobs are on this disk, so that they are missed when this node is gone |
//! | `service`, `answer`, `at` | requests about queues between nodes: their format, server and client |
//! | `merged` | shows the replicated queues as queues of their leader, for `Node::queues_at` and for release 0.3 |
//! | `export` | lets the export of `dchan-jobs` read a local queue |
//! | `internal` | the list of what the crate `dchan` uses |
//!
//! ```text
//! push:    Queue::push → home → writer thread (append, fsync) → index: waiting → the push returns
//! deliver: feeder (reserve a slot) → store (append "begun") → router → lane ⇒ network ⇒ inbox → Worker
//! finish:  Job::done → report ⇒ network ⇒ lane → feeder → store (append "finished") → compaction
//! ```
//!
//! 1. **Encode.** `push` encodes the value together with its schema, so that a later version of the program can read it.
//! 2. **Append and fsync.** The store's writer thread (`store/writer`) appends all waiting pushes in one write, and fsyncs
//!    once (group commit). The push returns, and workers can get the job, only after the fsync.
//! 3. **Wait.** The job's content stays on disk. The index (`store/index`) holds its position and its state.
//! 4. **Reserve a slot.** The `feeder` takes a job out of the store only when a worker has a free slot, so a backlog stays
//!    on disk, where it can be listed, paused and discarded.
//! 5. **Begin the attempt.** The store appends a record of the attempt before the job is sent, so the attempt counts even
//!    if the job crashes the process.
//! 6. **Deliver.** Core sends the job through a lane like any other message, but only to workers. The worker's node
//!    repeats its report of the outcome until that is acknowledged.
//! 7. **Record the outcome.** Records of attempts and outcomes are written at once, but fsynced only with the next batch
//!    of pushes or within a second. After a power failure in that second, a finished job runs again.
//! 8. **Compact.** When the log holds too much obsolete data, the writer thread copies the unfinished jobs of the oldest
//!    segment to the end of the log, and deletes that segment (`store/clean`).
//!
//! | outcome | what the feeder records | uses an attempt |
//! |---|---|---|
//! | done | the job is finished, and leaves the index | |
//! | failed | a retry, after exponential backoff with jitter or the delay that the worker asked for | yes |
//! | the worker was lost | an immediate retry | yes |
//! | either of these in the last attempt, or the worker refused the job | the job has failed, and stays until it is retried or discarded | yes |
//! | returned before the worker began it | an immediate retry | no |
//! | no worker can decode it | a delayed retry | no |
//!
//! When a queue is opened, `store/replay` rebuilds the index from all segments and verifies their checksums, and
//! `store/watermark` detects missing or truncated segments. A damaged queue does not open until it is [salvaged](salvage).
//! Jobs that were running when the previous process ended are not redelivered at once: the queue asks all nodes about them,
//! records the outcomes that workers remember, waits for jobs that still run, and redelivers the rest (protocol rule 46).

#![allow(rustdoc::private_intra_doc_links, reason = "the items of `internal` link to private ones")]

mod activity;
mod answer;
mod at;
mod copies;
mod excerpt;
mod export;
mod faults;
mod feeder;
#[cfg(test)]
mod hanging_disk_tests;
#[allow(missing_docs, reason = "only `internal` exports its items")]
mod home;
mod info;
#[doc(hidden)]
pub mod internal;
#[allow(missing_docs, reason = "only `internal` exports its items")]
mod keepers;
mod merged;
mod moving;
mod offload;
mod open;
mod open_replicated;
mod pauses;
mod push;
mod queue;
mod queues;
#[cfg(test)]
mod recorded_tests;
mod seen;
#[allow(missing_docs, reason = "only `internal` exports its items")]
mod service;
mod store;
mod stranded;
mod targets;

pub use at::QueueAt;
pub use open::OpenQueue;
pub use open_replicated::OpenReplicatedQueue;
pub use push::Push;
pub use queue::Queue;
pub use store::salvage;
pub use stranded::StrandedJobs;
