//! Relays the rows of a table in PostgreSQL to the queues and topics of dchan (the transactional outbox pattern).
//!
//! Applications use this crate through `dchan::Node::outbox`.
//!
//! # The path of a row
//!
//! 1. `relay` polls the table, and reconnects after any fault. `connection` finds the primary, and `status` tells how it goes.
//! 2. Each `pass` works under a lock that keeps other relays out. `database` has its statements.
//! 3. The pass selects the first rows of each queue and topic, and makes them durable. `row` turns them into jobs and
//!    events, and `numbers` finds what that would round.
//! 4. It pushes the rows that it can delete, in their order, and deletes those that the founders have confirmed.
//! 5. `holds` slows down the rows of a queue or topic that has refused one.
//!
//! There is no cursor over the rows, because one with a lower number can commit later. A relay that dies between a push
//! and its commit leaves the rows in the table. The next one pushes them again, and the queues know their ids.

mod connection;
mod database;
mod fault;
mod holds;
mod numbers;
mod outbox;
mod pass;
mod relay;
mod relays;
mod row;
mod status;
mod table;

pub use outbox::{Outbox, OutboxError};
#[doc(hidden)]
pub use relays::{Answer, Relays};

/// The target of all log lines.
const TARGET: &str = "dchan::outbox";
