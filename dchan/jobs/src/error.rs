//! The errors of opening a queue, of a push, and of any other request.

use std::fmt;

use dchan_core::{HeadersError, NamespaceError, OpenError};

/// What a push says that was not sent, because its list has stopped.
pub(crate) const SKIPPED: &str = "it was not added, because an earlier one of its list has failed";

/// The error returned when a queue cannot be opened.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenQueueError {
    /// The name is not valid.
    #[error(transparent)]
    Name(#[from] NamespaceError),
    /// The node has stopped, or cannot open the channel.
    #[error(transparent)]
    Node(#[from] OpenError),
    /// The founders cannot keep a [replicated](crate::ReplicatedQueue) queue, for example because one
    /// of them has no data directory. The message names that founder.
    #[error("the queue cannot be replicated: {0}")]
    NotReplicable(String),
    /// Too few founders have answered to open a [replicated](crate::ReplicatedQueue) queue. The
    /// message says what each one has answered. It is safe to try again.
    #[error("{0}")]
    NoQuorum(String),
    /// A limit or another option of a replicated queue is out of range, or a topic or a pattern is malformed.
    #[error("{0}")]
    Limit(String),
}

/// The error returned when a push fails. All variants except `Headers` give the job back.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum PushError<T> {
    /// The job cannot be encoded. For example, a job that contains a [`Sender`](dchan_core::Sender)
    /// cannot be stored on disk.
    #[error("the job cannot be encoded: {reason}")]
    Encode {
        /// The job that was pushed.
        job: T,
        /// The error message of the encoder.
        reason: String,
    },
    /// A header is not valid.
    #[error(transparent)]
    Headers(HeadersError),
    /// The job is larger than `limits.message` or than the founders have memory for, or an event is larger than 256 KiB.
    #[error(
        "the job has {size} bytes: expected at most {limit}. Store the content elsewhere, or raise `limits.message` or the founders' memory unless it is an event"
    )]
    TooLarge {
        /// The job that was pushed.
        job: T,
        /// The encoded size of the job, in bytes.
        size: u64,
        /// The maximum size, in bytes.
        limit: u64,
    },
    /// The job could not be stored, for example because the disks or the memory of the founders are too full, or the
    /// queue is being restored.
    #[error("{reason}")]
    Disk {
        /// The job that was pushed.
        job: T,
        /// The cause of the error, and its remedy.
        reason: String,
    },
    /// The job may or may not have been added, because a node that received it has not answered, or could not fsync it.
    ///
    /// Retry the push [with the same id](crate::ReplicatedPush::id).
    #[error("{reason}")]
    Unconfirmed {
        /// The job that was pushed.
        job: T,
        /// A description of the last failure.
        reason: String,
    },
    /// The job was not added, because no majority of the founders keeps the
    /// [replicated queue](super::ReplicatedQueue) at the moment. It is safe to push it again.
    #[error("{reason}")]
    NoQuorum {
        /// The job that was pushed.
        job: T,
        /// What each founder has answered.
        reason: String,
    },
    /// The job was not added to a [replicated queue](super::ReplicatedQueue), and another attempt
    /// would fail in the same way. For example, its unique key is empty or too long.
    #[error("{reason}")]
    Refused {
        /// The job that was pushed.
        job: T,
        /// The cause of the error.
        reason: String,
    },
    /// The job was not added, because its queue has as many unfinished jobs as [`at_most`](crate::OpenJobs::at_most)
    /// allows. It is safe to push it again.
    #[error("{reason}")]
    Full {
        /// The job that was pushed.
        job: T,
        /// The queue, its bound, and the remedy.
        reason: String,
    },
    /// An earlier push of the same list has failed. [`PushAllError`](crate::PushAllError) has such jobs as `unsent`.
    #[doc(hidden)]
    #[error("{SKIPPED}")]
    Skipped {
        /// The job that was pushed.
        job: T,
    },
}

impl<T> fmt::Debug for PushError<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PushError({:?})", self.to_string())
    }
}

/// The error returned when a request to inspect or change a queue fails.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum QueueError {
    /// The request was refused. The message gives the reason and the remedy.
    #[error("{0}")]
    Refused(String),
    /// No leader of the [replicated queues](super::ReplicatedQueue) has answered. Nothing was
    /// changed.
    #[error("{0}")]
    NoQuorum(String),
    /// The leader of the replicated queues has not confirmed a change, which may have been applied.
    #[error("{0}; the change may have been applied")]
    Unconfirmed(String),
    /// A job cannot be decoded as the requested type.
    #[error("the job cannot be read: {0}")]
    Unreadable(String),
}
