//! Durable jobs, which the founders keep on their disks until a worker has finished them.
//!
//! [`Node::jobs`](crate::Node::jobs) opens a [`ReplicatedQueue`], which pushes, lists, retries and cancels jobs.
//! [`Node::worker`](crate::Node::worker) runs them.
//!
//! ```no_run
//! use std::time::Duration;
//!
//! async fn remind(node: dchan::Node) -> Result<(), Box<dyn std::error::Error>> {
//!     let reminders = node.jobs::<String>("reminders").attempts(5).await?;
//!     reminders.push("ann@example.org".into()).after(Duration::from_secs(3600)).await?;
//!     Ok(())
//! }
//! ```
//!
//! | For | See |
//! |---|---|
//! | The attempts, backoff and limits of a queue | [`OpenJobs`] |
//! | The delay, key, priority and group of one job | [`ReplicatedPush`], [`PushError`] |
//! | Handlers, their concurrency and their time limit | [`OpenWorker`](crate::OpenWorker), [`Job`](crate::Job) |
//! | Recurring jobs | [`ReplicatedQueue::schedule`], [`Cron`], [`every`] |
//! | An event for several queues, and a job after many others | [`Topic`], [`Batch`] |
//! | A job in a transaction of PostgreSQL | [`Outbox`] |
//! | The jobs of one tenant | [`JobGroup`] |
//! | A task that runs on one node at a time | [`Singleton`] |

pub use dchan_core::{JobCounts, JobId};
pub use dchan_jobs::{
    Backup, BackupError, BackupSummary, Batch, BatchCounts, DeclareSchedule, JobEnd, JobGroup,
    JobSelection, JobState, JobStatus, Lease, OpenJobs, OpenQueueError, Priority, Publish,
    Published, PushAll, PushAllError, PushError, PushOutcome, QueueChange, QueueError, QueueJob,
    QueueStatus, ReplicatedPush, ReplicatedQueue, ScheduleStatus, Singleton, SingletonError,
    SubscriptionStatus, Timing, Topic, every,
};
#[cfg(feature = "cron")]
pub use dchan_jobs::{Cron, CronError};
#[cfg(feature = "postgres")]
pub use dchan_outbox::{Outbox, OutboxError};
