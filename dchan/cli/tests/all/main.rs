//! The command line, end to end: real processes, real files.
//!
//! A module needs Unix if it sends signals, runs a shell, `dchan work` or `dchan serve`, or expects the system's words
//! for an error. It needs Linux for `/proc`, `LD_PRELOAD` or a terminal.
#![allow(clippy::unwrap_used, clippy::print_stderr)]

#[cfg(unix)]
mod accidents;
#[cfg(unix)]
mod answers;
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
#[cfg(target_os = "linux")]
mod clock;
#[cfg(unix)]
mod commands;
#[cfg(unix)]
mod defaults;
#[cfg(unix)]
mod deploy_files;
#[cfg(unix)]
mod disks;
#[cfg(unix)]
mod done;
#[cfg(unix)]
mod fields;
mod files;
#[cfg(unix)]
mod gateway;
#[cfg(unix)]
mod headers;
#[cfg(unix)]
mod identity;
#[cfg(unix)]
mod input;
#[cfg(unix)]
mod job_control;
#[cfg(unix)]
mod json;
#[cfg(target_os = "linux")]
mod keep_running;
#[cfg(unix)]
mod languages;
#[cfg(unix)]
mod list;
#[cfg(unix)]
mod log;
#[cfg(target_os = "linux")]
mod machines;
#[cfg(unix)]
mod many_jobs;
#[cfg(unix)]
mod membership;
#[cfg(unix)]
mod mounted;
#[cfg(target_os = "linux")]
mod open_files;
#[cfg(unix)]
mod outbox;
#[cfg(unix)]
mod paths;
#[cfg(unix)]
mod placeholders;
#[cfg_attr(not(unix), allow(dead_code, unused_imports, reason = "most of its users need Unix"))]
mod process;
#[cfg(target_os = "linux")]
mod progress;
#[cfg(unix)]
mod queue_files;
#[cfg(unix)]
mod queues;
#[cfg(unix)]
mod replicated;
#[cfg(unix)]
mod safe_pushes;
mod secrets;
mod secure;
#[cfg(unix)]
mod selections;
#[cfg(target_os = "linux")]
mod starts;
#[cfg(unix)]
mod stopping;
#[cfg(unix)]
mod stored_exports;
#[cfg(unix)]
mod streams;
mod subjects;
#[cfg(unix)]
mod texts;
#[cfg(unix)]
mod timeouts;
#[cfg(unix)]
mod top;
#[cfg(unix)]
mod topics_and_batches;
#[cfg(unix)]
mod usage;
mod version;
#[cfg(unix)]
mod votes;
#[cfg(unix)]
mod waiting;
#[cfg(unix)]
mod waits;
#[cfg(unix)]
mod web;
#[cfg(unix)]
mod work;
