//! One connection to one peer: the handshake, failure detection, flow control and fair queuing, and the tasks that read
//! and write it (see `docs/internals/protocol/links.md`).
//!
//! A connection begins with the `handshake`, and `rank` decides between two connections to the same process. The tasks
//! of a `session` then serve it. All that is sent passes through the `outbox`, in which `fair_queue` chooses the next
//! lane and `flow` limits the bytes in flight.

mod alert;
mod error;
mod fair_queue;
mod flow;
mod handshake;
mod heartbeat_schedule;
mod hello;
mod inline_task;
mod liveness;
mod outbox;
mod rank;
mod repeats;
mod session;
mod side;

pub(crate) use self::repeats::on_messages_for_task;
pub(crate) use alert::{Alert, AlertGuard};
pub(crate) use error::ProtocolError;
pub(crate) use handshake::{HandshakeError, exchange_hello, expect_hello, refuse, welcome};
pub(crate) use inline_task::InlineTask;
pub(crate) use liveness::PeerHealth;
pub(crate) use outbox::{Backpressure, DueWrite, Outbox, Polled, ReadyLane};
pub(crate) use rank::{Rank, Ranks};
pub(crate) use session::{DisconnectReason, Endpoint, Session};
pub(crate) use side::Side;
