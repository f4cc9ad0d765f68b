//! Calls: request/reply on top of channels (see `docs/internals/protocol/calls.md`).
//!
//! A request is a message on an internal channel whose receivers are servers: [workers](crate::Worker) that run a
//! handler for each job. The name of such a channel begins with a control character, so a plain receiver with the name
//! of the service gets no requests.
//!
//! The answer goes directly to the calling process. Each process has one receiver for answers, which is not in the
//! membership view. The node drains it on the thread on which the answers arrive, so an answer never waits behind a
//! request or for the application.
//!
//! A *call* is what the application awaits. It sends one *request*, or several if it is retried or hedged. An *answer*
//! is what a handler returns. A *response* is any message to the receiver for answers: an answer, or a notification
//! such as a cancellation.
//!
//! A call passes through these modules:
//!
//! 1. `pending` collects its options, or `scatter_gather` if it goes to all servers.
//! 2. `client` opens a request (`attempt`), registers it in the table of `waiting` calls, and sends it. A request
//!    for one particular server may wait in `server_queues`, and `given_up` reports it if it is lost after a quorum.
//! 3. `server` receives the request and calls the handler, and `handling` polls the handler to its end. Meanwhile,
//!    `running` lets the caller cancel the handler. Handlers that must begin in order do so in `turns`.
//! 4. `answerer` sends the answer, in the server's lane of `answer_lanes`. For a quorum, `err_probe` finds out whether it
//!    is an `Err`. In the calling process, `answers` receives it and passes it to the waiting call.
//! 5. `outcome` turns the answer, the timeout or the loss of the server into the result of the call.
//!
//! A call whose answer is a sequence of items takes the same way to its handler. `stream` has what differs from there on.

mod answer;
mod answer_lanes;
mod answerer;
mod answers;
mod attempt;
mod calls;
mod client;
mod context;
mod envelope;
mod err_probe;
mod error;
mod given_up;
mod handling;
mod outcome;
mod pending;
mod retries;
mod running;
mod scatter_gather;
mod server;
mod server_queues;
mod stream;
mod turns;
mod waiting;

#[cfg(feature = "fuzzing")]
pub(crate) use self::stream::fuzzing::CheckedCaller;
pub(crate) use self::{
    calls::{Calls, Transfer},
    envelope::{Request, service, size_limit_of},
    server::{Handler, Order, Serving},
    stream::StreamHandler,
};
pub use self::{
    client::Client,
    context::CallContext,
    error::{CallError, QuorumError},
    pending::PendingCall,
    scatter_gather::Answers,
    server::Server,
    stream::{ItemError, ItemStream, Items, PendingStream, StreamClient},
};
