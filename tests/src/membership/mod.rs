//! The checks for a [`Membership`]: one async function for each rule in `docs/contract.md`, named after that rule.
//!
//! Each check starts a few nodes on the fixture's network. These nodes only provide connections: the suite itself calls
//! their memberships, as a node normally would.

mod changing;
mod fixture;
mod leaving;
mod listing;
mod member;
mod starting;
mod suite;
mod watching;
mod world;

pub use changing::*;
pub use fixture::{Life, MembershipFixture};
pub use leaving::*;
pub use listing::*;
pub use starting::*;
pub use suite::{FURTHER_RULES, RULES};

#[cfg(doc)]
use dchan_core::Membership;
