//! The handles that applications use: senders, receivers and workers.
//!
//! A sender passes its messages to the channel's router. A receiver or a worker takes messages from its inbox, and
//! decodes them. The application compiles each generic function here once for each of its message types.

mod dead_letter;
mod decode;
mod error;
mod failure_log;
mod handler;
mod host;
mod job;
mod job_info;
mod passed;
mod permit;
mod receipt;
mod receiver;
mod sender;
mod worker;

pub use dead_letter::DeadLetter;
pub(crate) use decode::convert_answer;
pub use error::{
    FlushError, OpenError, PermitError, ReceiptError, RecvError, SendError, SendTimeoutError,
    TryRecvError, TrySendError,
};
pub(crate) use failure_log::log_suppressed_failures;
pub use handler::describe_panic;
pub(crate) use host::HostNode;
pub(crate) use job::OpenJob;
pub use job::{Done, Job};
pub(crate) use job_info::FailureHook;
pub use job_info::{FailedAttempt, FailureKind, JobInfo};
pub(crate) use passed::{Keeper, PassedSender, decode, decode_by};
pub use permit::{OwnedPermit, Permit};
pub use receipt::Receipt;
pub use receiver::{DecodedValues, Delivery, Receiver, recv_reusing};
pub(crate) use receiver::{Filter, Filtered, RawReceiver, Settings};
pub(crate) use sender::KeyOf;
pub use sender::{Sender, losing_senders};
pub use worker::Worker;
