//! The checks for a [`Transport`]: one async function for each rule in `docs/contract.md`, named after that rule.

mod arriving;
mod ending;
mod fixture;
pub mod ip;
mod meeting;
mod pair;
mod refusing;
mod script;
mod sending;
mod suite;
pub mod udp;

pub use arriving::*;
pub use ending::*;
pub use fixture::{Breakable, Held, TransportFixture};
pub use meeting::*;
pub use refusing::*;
pub use sending::*;
pub use suite::RULES;

#[cfg(doc)]
use dchan_core::Transport;
