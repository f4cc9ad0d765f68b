//! The job queues of dchan: one queue of a name for the whole cluster, which the founders keep by Raft.
//!
//! Applications use these types through the crate `dchan`, starting with `node.jobs(name)`. What this page does not list
//! is shared with the other dchan crates only, and can change in any release.
//!
//! # How it works
//!
//! All queues are one state machine in one Raft group, which `dchan-raft` provides. The log holds entries (`entry`), from
//! which each member builds the same `state`. The member that is the `leader` decides what goes into the log, and hands
//! jobs to workers. Each node has a `client`, which sends the requests of the `protocol` to the leader.
//!
//! | other modules | role |
//! |---|---|
//! | `api` | what an application calls: queues, topics, batches, singletons and backups |
//! | `node` | `Replicated`, which each node owns: its client and, on a disk, its `member` of the group |
//! | `local` | reads the local queues of earlier releases, and moves their jobs here |
//! | `admin` | what an operator does: changes of the founders, and salvage |
//! | `options`, `info`, `error` | what a program sets, and what it is told |
//! | `push` | the options of one push, and their conversion to requests and entries |
//! | `view` | the tags by which nodes announce their disks and their memory |
//! | `base` | small helpers |
//! | `internal` | the list of what the other dchan crates use |
//!
//! ```text
//! push:    api/handle → client/session (bundle) ⇒ node/member → leader/proposer (one entry, fsync on a majority) → state → answer
//! deliver: state (lent) → leader/feeder (reserve a slot, read the job) → router → lane ⇒ Worker
//! finish:  Job::done ⇒ leader/feeder → leader/agenda → the next entry → state (the job's content is released)
//! ```
//!
//! 1. **Bundle.** `client/session` sends all pushes that have gathered on a node as one request. A job above 256 KiB first
//!    sends its parts, on another service.
//! 2. **Propose.** The leader commits one entry at a time. `leader/proposal` fills it with the outcomes and requests on
//!    the agenda, and `leader/lending` adds the *loans* of the next jobs. A job is usually lent in the entry of its push.
//! 3. **Apply.** Each member applies the entry. The job's content stays in the log's files, and the state holds 48 bytes
//!    and its indexes. `state/sessions` recognises a bundle that a client has repeated.
//! 4. **Deliver.** The queue's feeder sends lent jobs to workers. Only the leader knows which lent jobs are running
//!    (`leader/loans`).
//! 5. **Finish.** The outcome waits up to 25 ms for an entry. The job counts as running until that entry is committed.
//!
//! `leader/turns` chooses the next jobs by priority and group. It is a pure function of `state/ready`, an index of the
//! jobs that may be lent. `leader/pacer` enforces the rate, `leader/timetable` makes the ticks of schedules, and
//! `leader/canceller` tells workers of cancellations. Only a job with a priority, a group or an expiry has a record for
//! these. After a failover, `leader/search` fences the workers and asks them for the jobs that are lent.
//!
//! `leader/group_pacers` enforces the rate of each group, through marks that are the leader's only change to the state
//! outside an entry (`state/paced`). `state/tombstones` cancels a group. An `api/singleton` runs under a lease from
//! `leader/leases`. `api/backup` writes the frames that `leader/backups` reads from a snapshot of the state, and sends
//! their records back to `state/restore`.
//!
//! Events, the members of batches and their follow-ups are ordinary jobs with a *role*. `leader/fan_out` finds the queues
//! for an event, and `state/topics` adds its jobs. `state/batch_rules` keeps the counts of batches, and ends them.
//!
//! A *selection* (`info/selection`) names jobs by conditions. `client/scan` asks `leader/scanner` for one page of them after
//! the other, and sends their numbers back to change them. `leader/filter` checks the conditions both times, and
//! `leader/action_log` logs who has changed what.
//!
//! `state/usage` counts the memory and the disk that each queue takes. `leader/capacity` compares that with the founders'
//! budget (`view/budget`), and refuses the pushes that do not fit. `leader/content_pool` does the same for running jobs, and
//! `client/list` stops a list at its first refusal. Pushes that wait instead stay in `client/session/room`, until `leader/room`
//! grants their node some room. `leader/losses` has the policy for a job that may kill its workers.

#![cfg_attr(docsrs, feature(doc_cfg))]

mod admin;
mod api;
mod base;
#[allow(missing_docs, reason = "only `internal` exports its items")]
mod client;
#[allow(missing_docs, reason = "only `internal` exports its items")]
mod entry;
mod error;
#[cfg(feature = "fuzzing")]
mod fuzzing;
mod info;
#[doc(hidden)]
pub mod internal;
mod leader;
mod local;
mod node;
mod options;
mod protocol;
#[allow(missing_docs, reason = "only `internal` exports its items")]
mod push;
#[cfg(test)]
mod recorded_tests;
mod state;
mod view;

pub use api::{
    backup::{Backup, BackupError, BackupSummary},
    batch::Batch,
    handle::{
        DeclareSchedule, JobGroup, JobSelection, PushAll, PushAllError, ReplicatedPush,
        ReplicatedQueue,
    },
    open::OpenJobs,
    singleton::{Lease, Singleton, SingletonError},
    topic::{Publish, Topic},
};
pub use error::{OpenQueueError, PushError, QueueError};
pub use info::{
    JobState, PushOutcome, QueueChange, QueueJob, QueueStatus,
    batch::BatchCounts,
    status::{JobEnd, JobStatus, ScheduleStatus},
    topic::{Published, SubscriptionStatus},
};
#[cfg(feature = "cron")]
pub use options::timing::{Cron, CronError};
pub use options::{
    priority::Priority,
    timing::{Timing, every},
};
