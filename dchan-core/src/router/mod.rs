//! Routing and load balancing: assigns each message of a namespace to one of its receivers (rule `lane-routing`).
//!
//! All senders of a namespace on a node that have the same [routing options](choice) share one [`Router`]. It keeps a
//! lane to each receiver in the membership view. A [`Route`] is such a lane, to another process or within this one.
//!
//! # The parts
//!
//! The [`coordinator`] has the `Router`, and is the only module that sees its fields. Each other module is a part that
//! keeps its own state private, and reaches another part only if it gets that as an argument. Three of them call the
//! router back: the timer, the losses, and the lanes within this process ([`local`]).
//!
//! | part | what it owns | under the router's lock |
//! |---|---|---|
//! | [`gate`] | whether new messages are accepted | no |
//! | [`selection`] | whose turn it is among the lanes, and the size limit | no |
//! | [`admission`] | the senders and requests that wait for credit | no |
//! | [`breaker`] | the failures and pauses of receivers | no |
//! | [`receivers`] | the copy of the lanes that senders read | no |
//! | [`taps`] | the router that gets copies of all messages | no |
//! | [`losses`] | the lost messages that nobody has been told of | no |
//! | [`timer`] | the next deadline of the dispatcher | no |
//! | [`keys`] | the lane of each hash slot | yes, with a copy for senders |
//! | [`broadcast`] | the numbers of broadcasts, and the retained one | yes, except the waiting |
//! | [`lanes`] | the lanes that are active or draining | yes |
//! | [`backlog`] | the messages that are in no lane | yes |
//! | [`flush`] | what each flush waits for | yes |
//! | [`holders`] | the number of senders | yes |
//!
//! # Who calls what, in which order
//!
//! 1. **The node** creates the router for its first sender, and calls [`Router::hold`] for each sender. It passes each
//!    change of the view to [`Router::update`], which opens and stops lanes (`coordinator/receivers`).
//! 2. **A sender** calls [`Router::assign`] or one of its variants (`coordinator/send`). The balancer offers the
//!    message to the lanes, and the first lane with credit accepts it. This *fast path* takes only the lock of that
//!    lane. If no lane has credit, the sender calls [`Router::assign_in_line`], and waits in the line ([`admission`]).
//!    Keyed messages and the jobs of queues have entry points of their own, as have requests (`coordinator/calls`) and
//!    broadcasts (`coordinator/broadcast`).
//! 3. **A lane** reports to `coordinator/events` when it has gained credit, has settled messages, gives messages back,
//!    or ends. New credit goes to the [`backlog`] first, and then to the line. For a message that comes back, [`fate`]
//!    decides whether it is rerouted, retried or given up. The circuit [`breaker`] pauses a receiver that keeps
//!    failing. A job of a durable queue that a worker has failed, returned or lost goes back to its queue, which
//!    schedules the next attempt.
//! 4. **The dispatcher** (`coordinator/dispatch`) has no task: it runs inside these calls, and when its timer expires.
//!    It alone changes the backlog and the set of lanes. After each change, it moves what it can from the backlog into
//!    lanes ([`placement`]), and wakes waiting tasks.
//! 5. **The node** retires the router after the [release](Router::release) of its last sender: it waits in
//!    [`Router::drain`], and then calls [`Router::close`] and [`Router::end_lanes`]. A shutdown calls `close` first,
//!    then [`Router::drain_or_drop`], gives up what is left, and calls `end_lanes`.
//!
//! # The states of a message
//!
//! ```text
//!                 fast path                  acknowledged
//! send ──────────────────────────▶ lane ──────────────────────▶ settled
//!   │                              ▲  │                            ▲
//!   │ keyed jobs, queued jobs,     │  │ returned, failed or lost   │
//!   │ dead letters        dispatch │  ▼                            │
//!   │                              │ fate ─────────────────────────┘
//!   │                              │  │             given up
//!   │                              │  ▼ rerouted or retried
//!   └────────────────────────────▶ backlog
//! ```
//!
//! An accepted message that is not settled is either in a lane or in the backlog. [`backlog`] and [`fate`] are pure:
//! they take no lock, and read no clock.
//!
//! # Words
//!
//! - *Credit* is a receiver's permission for a lane to send more. A message is *settled* once its outcome is final.
//! - A *worker* is a receiver that reports the outcome of each message, a *job*, by itself. The server of a call is a
//!   worker too, and its requests are jobs.
//! - A *plain* receiver is one that is not a worker. It settles its messages in order.
//! - A receiver has *answered* once it has responded to the opening of its lane. Only then is its kind known.
//! - A *slot* is one unit of a worker's concurrency: one message of its credit. A *hash slot* is a group of keys.
//! - A function named `…_or_ask` checks whether a lane may accept a message, and requests what the lane lacks if not.
//!   The lane reports to the router when the request is met.
//!
//! # Locks
//!
//! The router's state is locked before a lane or an inbox. The application's `Drop` and `Clone` must not run under
//! that lock, because they may send messages. What senders need of the state on the fast path is published to parts
//! that they read without it: `Routes`, `Receivers`, `Demand`, `Keys` and `Gate`.

mod admission;
mod backlog;
mod breaker;
mod broadcast;
mod choice;
mod coordinator;
mod dead_letter;
mod encode;
mod fate;
mod flush;
mod gate;
mod holders;
mod keys;
mod lanes;
mod local;
mod losses;
mod placement;
mod receivers;
mod route;
mod selection;
mod taps;
mod timer;
mod values;

pub use self::choice::Pick;
use self::route::Route;
pub(crate) use self::{
    admission::must_yield,
    choice::Choice,
    coordinator::{PlaceForOne, Router, follow_round_trips},
    dead_letter::Policy,
    encode::{encode_ahead, is_encoding, is_sending, log_len_for, on_private_sender, pass},
    fate::AttemptRules,
    local::LocalLane,
    losses::Losses,
    receivers::LaneSnapshot,
    selection::{LinePosition, OpenCall, Outgoing, Reserved, Unassigned},
    values::{LocalItem, Values},
};
