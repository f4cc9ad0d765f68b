//! Moves the jobs of queues on disks into replicated queues (protocol rules 63 and 64).
//!
//! Keepers follow the [`names`] of the replicated queues, and [pass on](pass_on) the pushes for these. A move begins
//! with a plan in the queue's directory, the [`departure`]. The [`mover`] then [transfers](transfer) the jobs, and
//! removes them after the commit. Any node can have all nodes move their jobs, by a [`request`].

mod departure;
mod mover;
mod names;
mod pass_on;
mod request;
mod transfer;

pub use self::request::replicate_everywhere;
pub(crate) use self::{departure::Departure, names::ReplicatedNames};
