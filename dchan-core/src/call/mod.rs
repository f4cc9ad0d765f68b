//! Calls: request/reply on top of channels (protocol rules 33 to 36).
//!
//! A request is a message on an internal channel whose receivers are servers: [workers](crate::Worker) that run a
//! handler for each job. The name of such a channel begins with a control character, so a plain receiver with the name
//! of the service gets no requests.
//!
//! The answer goes directly to the calling process. Each process has one receiver for answers, which is not in the
//! membership view. The node drains it on the thread on which the answers arrive, so an answer never waits behind a
//! request or for the application.

mod answers;
mod attempt;
mod calls;
mod client;
mod context;
mod envelope;
mod error;
mod everyone;
mod handling;
mod outcome;
mod pending;
mod retries;
mod running;
mod server;
mod waiting;

pub(crate) use self::{
    calls::Calls,
    envelope::{Request, service, size_limit_of},
    server::Serving,
};
pub use self::{
    client::Client,
    context::CallContext,
    error::{CallError, QuorumError},
    everyone::Answers,
    pending::PendingCall,
    server::Server,
};
