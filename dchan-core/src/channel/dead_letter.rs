//! The message that takes the place of a job which has failed for good.

use serde::{Deserialize, Serialize};

use crate::{Namespace, NodeId};

/// A message that could not be processed: a worker [refused](crate::Job::refuse) it, or all of its
/// [attempts](crate::OpenSender::attempts) failed.
///
/// The sending node forwards dead letters to the channel set with [`dead_letters`](crate::OpenSender::dead_letters)
/// (the dead-letter queue). To receive them, open a worker or a receiver of `DeadLetter<T>` on that channel, where `T`
/// is the type of the original messages.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct DeadLetter<T> {
    /// The reason why the last attempt failed.
    pub reason: String,
    /// The number of attempts that were made.
    pub attempts: u8,
    /// The channel that the message was sent to.
    pub channel: Namespace,
    /// The node that sent the message.
    pub from: NodeId,
    /// The original message. This must remain the last field, because its encoding is appended to that of the other
    /// fields.
    pub message: T,
}
