//! Transports and memberships keep the contract.

use crate::founders;

mod grpc;
mod membership;
mod memory;
mod quic;
mod rules;
mod tcp;
#[cfg(feature = "unary")]
mod unary;
#[cfg(unix)]
mod unix;
#[cfg(unix)]
mod unix_paths;
