//! The state that the tasks of one membership share. Each task gets an `Arc` of [`Shared`], which holds the other types
//! of this module.

mod address_claim;
mod leader_hint;
mod leases;
mod member_changes;
mod shared;
mod watchers;
mod watching;

pub(crate) use address_claim::AddressClaim;
pub(crate) use leader_hint::LeaderHint;
pub(crate) use leases::Leases;
pub(crate) use member_changes::MemberChanges;
pub(crate) use shared::{LogErased, Proposal, Shared, State, Tasks};
pub(crate) use watchers::{Notification, WatcherProgress, Watchers};
pub(crate) use watching::{Watching, raise_version};
