//! The checks for a [`Transport`]: one async function for each rule in `docs/contract.md`, named after that rule.

mod arriving;
mod byte_stream_fixture;
mod ending;
mod fixture;
pub mod ip;
mod lanes;
mod meeting;
mod nodes;
mod pair;
mod peers;
mod refusing;
mod script;
mod sending;
mod suite;
mod tcp_fixture;
pub mod udp;
mod waiting;

pub use arriving::*;
pub use byte_stream_fixture::{ByteStreamFixture, MALFORMED_FRAMES};
pub use ending::*;
pub use fixture::{Breakable, Held, TransportFixture};
pub use lanes::*;
pub use meeting::*;
pub use nodes::*;
pub use peers::*;
pub use refusing::*;
pub use sending::*;
pub use suite::{FURTHER_RULES, RULES};
pub use tcp_fixture::TcpFixture;
pub use waiting::*;

#[cfg(doc)]
use dchan_core::Transport;
