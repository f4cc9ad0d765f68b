//! The shortest programs lose nothing, and give no wrong result in silence.

mod attempt_causes;
#[cfg(feature = "cron")]
mod cron;
mod directories;
mod doubtful_pushes;
mod failed_jobs;
mod founders;
mod gaps;
mod incomplete_batches;
mod lost_messages;
mod moving_keys;
mod quorums;
mod remembered_ids;
mod restored_jobs;
mod return_from_main;
mod selections;
mod sent_jobs;
mod unreadable_messages;
