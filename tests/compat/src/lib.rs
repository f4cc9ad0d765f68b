//! Everything public of the first release (commit d53dd5f), used as programs use it: each function with its arguments and
//! what it returns, each field and variant with its type, each trait that a type has. The modules were made from the
//! sources of that commit, and compile with them.
//!
//! Nothing here is ever edited, but for new files beside it. If it does not compile, then a program that was written for
//! that release does not either: mend the library.

#![allow(
    warnings,
    clippy::all,
    reason = "it is never edited: no later lint, or deprecation, may ask for that"
)]

pub mod v0_1_by_hand;
pub mod v0_1_channel;
pub mod v0_1_facade;
pub mod v0_1_membership;
pub mod v0_1_metrics;
pub mod v0_1_node;
pub mod v0_1_own;
pub mod v0_1_raft;
pub mod v0_1_tls;
pub mod v0_1_transport;
pub mod v0_1_values;
pub mod v0_2;
pub mod v0_2_calls;
pub mod v0_3;
pub mod v0_3_overview;
pub mod v0_3_queues;
pub mod v0_4;
pub mod v0_5;
pub mod v0_6;
pub mod v0_7;

/// Whether a value has that type.
fn is<T>(_: T) {}

/// Whether a type has those traits.
macro_rules! has {
    ($type:ty: $($trait:tt)+) => {
        const _: fn() = || {
            fn has<T: $($trait)+>() {}
            has::<$type>();
        };
    };
}
use has;
