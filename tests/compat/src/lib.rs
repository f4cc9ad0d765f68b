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

pub mod by_hand;
pub mod channel;
pub mod facade;
pub mod fifth;
pub mod fourth;
pub mod membership;
pub mod metrics;
pub mod node;
pub mod overview;
pub mod own;
pub mod queues;
pub mod raft;
pub mod second;
pub mod seventh;
pub mod sixth;
pub mod third;
pub mod tls;
pub mod transport;
pub mod values;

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
