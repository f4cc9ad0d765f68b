//! The job queues of dchan: one queue of a name for the whole cluster, which the founders keep by Raft.
//!
//! Applications use these types through the crate `dchan`, starting with `node.jobs(name)`. What this page does not list
//! is shared with the other dchan crates only, and can change in any release.
//!
//! # How it works
//!
//! All queues are one state machine in one Raft group, which `dchan-raft` provides. The log holds entries (`entry`), from
//! which each `member` builds the same `state`. The member that is the `leader` decides what goes into the log, and hands
//! jobs to workers. Each node has a `client`, which sends the requests of the `protocol` to the leader.
//!
//! ```text
//! push:    push → client/session (batch) ⇒ member → leader/proposer (one entry, fsync on a majority) → state → answer
//! deliver: state (lent) → leader/feeder (reserve a slot, read the job) → router → lane ⇒ Worker
//! finish:  Job::done ⇒ leader/feeder → leader/agenda → the next entry → state (the job's content is released)
//! ```
//!
//! 1. **Batch.** `client/session` sends all pushes that have gathered on a node as one request. A job above 256 KiB first
//!    sends its parts, on another service.
//! 2. **Propose.** The leader commits one entry at a time. `leader/proposal` fills it with the outcomes and requests on
//!    the agenda, and `leader/lending` adds the *loans* of the next jobs. A job is usually lent in the entry of its push.
//! 3. **Apply.** Each member applies the entry. The job's content stays in the log's files, and the state holds 48 bytes
//!    and its indexes. `state/sessions` recognises a batch that a client has repeated.
//! 4. **Deliver.** The queue's feeder sends lent jobs to workers. Only the leader knows which lent jobs are running
//!    (`leader/loans`).
//! 5. **Finish.** The outcome waits up to 5 ms for an entry. The job counts as running until that entry is committed.
//!
//! `leader/turns` chooses the next jobs by priority and group. It is a pure function of `state/ready`, an index of the
//! jobs that may be lent. `leader/pacer` enforces the rate, `leader/timetable` makes the ticks of schedules, and
//! `leader/canceller` tells workers of cancellations. Only a job with a priority, a group or an expiry has a record for
//! these. After a failover, `leader/search` fences the workers and asks them for the jobs that are lent.
//!
//! `leader/group_pacers` enforces the rate of each group, and `state/tombstones` cancels one. A `singleton` runs under a
//! lease from `leader/leases`. `backup` writes the frames that `leader/backups` reads from a snapshot of the state, and
//! sends their records back to `state/restore`.
//!
//! `state/usage` counts the memory and the disk that each queue takes. `leader/capacity` compares that with the founders'
//! `budget`, and refuses the pushes that do not fit.

mod backup;
mod error;
mod handle;
mod info;
mod leader;
mod member;
mod millis;
mod open;
mod priority;
#[cfg(test)]
mod recorded_tests;
mod singleton;
mod state;
mod status;
mod targets;
mod timing;

// For the other dchan crates.
#[doc(hidden)]
pub mod budget;
#[doc(hidden)]
pub mod client;
#[doc(hidden)]
pub mod content;
#[doc(hidden)]
pub mod doubts;
#[doc(hidden)]
pub mod entry;
#[doc(hidden)]
pub mod excerpt;
#[doc(hidden)]
pub mod export;
#[doc(hidden)]
pub mod exported;
#[doc(hidden)]
pub mod founders;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzzing;
#[doc(hidden)]
pub mod limits;
#[doc(hidden)]
pub mod listed;
#[doc(hidden)]
pub mod local;
#[doc(hidden)]
pub mod members;
#[doc(hidden)]
pub mod mix;
#[doc(hidden)]
pub mod protocol;
#[doc(hidden)]
pub mod replicated;
#[doc(hidden)]
pub mod report;
#[doc(hidden)]
pub mod retry;
#[doc(hidden)]
pub mod setbacks;
#[doc(hidden)]
pub mod stopped;
#[doc(hidden)]
pub mod wall_clock;

pub use backup::{Backup, BackupError, BackupSummary};
#[doc(hidden)]
pub use backup::{check_backup, resume_restored};
pub use error::{OpenQueueError, PushError, QueueError};
pub use handle::{
    DeclareSchedule, JobGroup, PushAll, PushAllError, ReplicatedPush, ReplicatedQueue,
};
#[doc(hidden)]
pub use info::{JobPage, truncated};
pub use info::{JobState, PushOutcome, QueueChange, QueueJob, QueueStatus};
pub use open::OpenJobs;
pub use priority::Priority;
pub use singleton::{Lease, Singleton, SingletonError};
pub use status::{JobEnd, JobStatus, ScheduleStatus};
#[cfg(feature = "cron")]
pub use timing::{Cron, CronError};
pub use timing::{Timing, every};
