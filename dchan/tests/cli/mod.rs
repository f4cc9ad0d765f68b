//! The command line, end to end: real processes, real files.

#[cfg(unix)]
mod accidents;
#[cfg(unix)]
mod backups;
mod binary;
#[cfg(unix)]
mod blocked;
#[cfg(unix)]
mod broadcasts;
#[cfg(unix)]
mod calls;
mod certs;
mod clock;
#[cfg(unix)]
mod commands;
mod defaults;
mod disks;
mod done;
mod files;
#[cfg(unix)]
mod headers;
#[cfg(unix)]
mod identity;
#[cfg(unix)]
mod input;
#[cfg(unix)]
mod job_control;
mod json;
#[cfg(target_os = "linux")]
mod keep_running;
#[cfg(unix)]
mod languages;
mod list;
#[cfg(unix)]
mod log;
#[cfg(target_os = "linux")]
mod machines;
mod membership;
#[cfg(target_os = "linux")]
mod open_files;
#[cfg(unix)]
mod outbox;
#[cfg(unix)]
mod paths;
mod process;
#[cfg(target_os = "linux")]
mod progress;
mod promised;
#[cfg(unix)]
mod promised_fifth;
#[cfg(unix)]
mod promised_fourth;
mod promised_second;
#[cfg(unix)]
mod promised_sixth;
#[cfg(unix)]
mod promised_third;
#[cfg(unix)]
mod queue_files;
#[cfg(unix)]
mod queues;
mod replicated;
mod secrets;
mod secure;
#[cfg(unix)]
mod selections;
mod stopping;
mod timeouts;
mod top;
#[cfg(unix)]
mod topics_and_batches;
mod usage;
mod version;
mod votes;
mod waiting;
mod waits;
mod web;
#[cfg(unix)]
mod work;
