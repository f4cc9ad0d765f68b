//! Fault injection with real processes and networks.
#![allow(clippy::print_stdout, clippy::unwrap_used)]

mod paths;
mod short;
