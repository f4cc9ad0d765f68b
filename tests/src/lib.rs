//! Conformance suites and examples for implementers of [`Transport`](dchan_core::Transport) and
//! [`Membership`](dchan_core::Membership).
//!
//! - [`transport_suite!`] and [`membership_suite!`] test every rule of `docs/contract.md`. The former also runs whole
//!   clusters over the transport.
//! - [`tcp`] is an example transport over plain TCP, and `unary` is one built from unary gRPC calls.
//! - [`adversary`] is a peer that deliberately violates the protocol.
//!
//! The default feature `unary` enables the second example and its dependencies, including tonic and hyper. Disable it
//! if you need only the suites.

#![cfg_attr(docsrs, feature(doc_cfg))]

pub mod adversary;
pub mod alone;
mod bounded;
pub mod cluster;
mod failure;
#[cfg(feature = "unary")]
mod hyper_channel;
pub mod membership;
pub mod rule;
pub mod seed;
pub mod tcp;
pub mod transport;
#[cfg(feature = "unary")]
pub mod unary;

#[cfg(feature = "unary")]
pub use hyper_channel::HyperChannel;
#[doc(hidden)]
pub use {membership_suite as full_membership_suite, transport_suite as full_transport_suite};

/// The manual's transport compiles. The tests of the contract run it.
#[cfg(doctest)]
#[doc = include_str!("../../docs/writing-a-transport.md")]
struct WritingATransport;
