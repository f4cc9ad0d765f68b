//! Fault injection with real processes and networks.
#![allow(clippy::print_stdout, clippy::unwrap_used)]

#[cfg(target_os = "linux")]
mod paths;
mod short;
