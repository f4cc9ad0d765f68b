//! The errors of channel operations, with one type per operation. Send errors return the message to the caller.

use std::{fmt, time::Duration};

use crate::{MembershipError, Namespace, NamespaceError, NodeId};

const CLOSED_MESSAGE: &str = "the node has stopped, or the receiver of a private channel is gone";

/// The error returned by [`Sender::send`](crate::Sender::send). Contains the message that was not sent.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum SendError<T> {
    /// The node has stopped, or the receiver of a private channel is gone.
    Closed(T),
    /// The encoded message exceeds the size limit of this node or of the receiver.
    TooLarge {
        /// The message that was not sent.
        value: T,
        /// The encoded size of the message, in bytes.
        size: u64,
        /// The lower of the two limits, in bytes: see [`Limits::message`](crate::Limits::message).
        limit: u64,
    },
    /// The message's `Serialize` implementation returned an error, or the message's headers are invalid.
    Encode {
        /// The message that was not sent.
        value: T,
        /// A description of the error.
        reason: String,
    },
}

impl<T> SendError<T> {
    /// Consumes the error and returns the message that was not sent.
    pub fn into_inner(self) -> T {
        match self {
            Self::Closed(value) | Self::TooLarge { value, .. } | Self::Encode { value, .. } => {
                value
            }
        }
    }

    /// Drops the message and returns the remaining error, which is `Send + Sync + 'static` regardless of `T`.
    pub fn without_value(self) -> SendError<()> {
        match self {
            Self::Closed(_) => SendError::Closed(()),
            Self::TooLarge { size, limit, .. } => SendError::TooLarge { value: (), size, limit },
            Self::Encode { reason, .. } => SendError::Encode { value: (), reason },
        }
    }

    /// Returns the name of the variant, for spans.
    pub(crate) fn kind(&self) -> &'static str {
        match self {
            Self::Closed(_) => "Closed",
            Self::TooLarge { .. } => "TooLarge",
            Self::Encode { .. } => "Encode",
        }
    }
}

impl<T> fmt::Display for SendError<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Closed(_) => f.write_str(CLOSED_MESSAGE),
            Self::TooLarge { size, limit, .. } => {
                write!(f, "the message has {size} bytes: expected at most {limit}")
            }
            Self::Encode { reason, .. } => write!(f, "the message cannot be encoded: {reason}"),
        }
    }
}

impl<T> fmt::Debug for SendError<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SendError({self})")
    }
}

impl<T> std::error::Error for SendError<T> {}

/// The error returned by [`Sender::try_send`](crate::Sender::try_send). Contains the message that was not sent.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum TrySendError<T> {
    /// The channel has receivers, but none of them has free capacity at the moment.
    Full(T),
    /// The channel has no receiver.
    NoReceiver(T),
    /// The send failed permanently: trying again later will not help.
    Never(SendError<T>),
}

impl<T> TrySendError<T> {
    /// Consumes the error and returns the message that was not sent.
    pub fn into_inner(self) -> T {
        match self {
            Self::Full(value) | Self::NoReceiver(value) => value,
            Self::Never(error) => error.into_inner(),
        }
    }

    /// Drops the message and returns the remaining error, which is `Send + Sync + 'static` regardless of `T`.
    pub fn without_value(self) -> TrySendError<()> {
        match self {
            Self::Full(_) => TrySendError::Full(()),
            Self::NoReceiver(_) => TrySendError::NoReceiver(()),
            Self::Never(error) => TrySendError::Never(error.without_value()),
        }
    }

    /// Returns the name of the variant, for spans.
    pub(crate) fn kind(&self) -> &'static str {
        match self {
            Self::Full(_) => "Full",
            Self::NoReceiver(_) => "NoReceiver",
            Self::Never(error) => error.kind(),
        }
    }
}

impl<T> fmt::Display for TrySendError<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Full(_) => f.write_str("no receiver has room now"),
            Self::NoReceiver(_) => f.write_str("there is no receiver"),
            Self::Never(error) => error.fmt(f),
        }
    }
}

impl<T> fmt::Debug for TrySendError<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TrySendError({self})")
    }
}

impl<T> std::error::Error for TrySendError<T> {}

/// The error returned by [`Sender::send_timeout`](crate::Sender::send_timeout). Contains the message that was not sent.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum SendTimeoutError<T> {
    /// No receiver had free capacity before the timeout expired.
    Timeout(T),
    /// The send failed permanently: trying again later will not help.
    Never(SendError<T>),
}

impl<T> SendTimeoutError<T> {
    /// Consumes the error and returns the message that was not sent.
    pub fn into_inner(self) -> T {
        match self {
            Self::Timeout(value) => value,
            Self::Never(error) => error.into_inner(),
        }
    }
}

impl<T> fmt::Display for SendTimeoutError<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Timeout(_) => f.write_str("no receiver had room in time"),
            Self::Never(error) => error.fmt(f),
        }
    }
}

impl<T> fmt::Debug for SendTimeoutError<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SendTimeoutError({self})")
    }
}

impl<T> std::error::Error for SendTimeoutError<T> {}

/// The error returned by [`Sender::reserve`](crate::Sender::reserve).
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PermitError {
    /// The node has stopped, or the receiver of a private channel is gone.
    #[error("{CLOSED_MESSAGE}")]
    Closed,
    /// The permit was requested from within the `Serialize` implementation of a message.
    #[error("a permit cannot be reserved while a message is encoded")]
    Encoding,
}

/// The error returned by a [`Receipt`](crate::Receipt) if its message was not taken, or may not have been taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReceiptError {
    /// The message may or may not have been taken. It was sent to a receiver whose process is gone or was unreachable
    /// for too long, or this node stopped after sending it.
    #[error("the receiver no longer answers: the message may have been taken or not")]
    Unknown,
    /// No receiver could [decode](RecvError::Undecodable) the message.
    #[error("the receiver could not decode the message")]
    Undecodable,
    /// The node stopped while the channel had no receiver.
    #[error("the node stopped while there was no receiver")]
    NoReceiver,
    /// A worker refused the message, or all of its attempts failed: see
    /// [`OpenSender::attempts`](crate::OpenSender::attempts).
    #[error("the message was given up: all attempts have failed, or its worker refused it")]
    Failed,
    /// The message was not taken before the timeout expired. It may still be taken, and the receipt can be awaited
    /// again.
    #[error("the message was not taken within {0:?}")]
    TimedOut(Duration),
}

/// The error returned by [`Sender::flush`](crate::Sender::flush) if some messages were not taken, or may not have been
/// taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "since the last flush {unknown} messages may have been taken or not, and {dropped} were dropped"
)]
pub struct FlushError {
    /// The number of messages that may or may not have been taken: see [`ReceiptError::Unknown`].
    pub unknown: u64,
    /// The number of messages that were dropped and will never be taken.
    pub dropped: u64,
}

/// The error returned by [`Receiver::recv`](crate::Receiver::recv), [`Worker::recv`](crate::Worker::recv) and
/// [`Subscription::recv`](crate::subjects::Subscription::recv).
///
/// More messages may follow after any error except [`NodeStopped`](Self::NodeStopped).
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RecvError {
    /// A message cannot be decoded as `T`.
    ///
    /// Its sender offers it to the channel's other receivers. If none can decode it, it waits for a new one for
    /// [`Times::lane`](crate::Times::lane), and is then dropped, which its receipt and a flush report. A broadcast, a
    /// message with a [key](crate::OpenSender::keyed) and one on a private channel are dropped at once.
    ///
    /// If the sender's type is incompatible with the receiver's, none of that sender's messages are delivered here, and a
    /// warning in the log names the field that differs.
    ///
    /// A subscription returns this error, and so does a [`Receiver`](crate::Receiver) without
    /// [`skip_unreadable`](crate::OpenReceiver::skip_unreadable). A [`Worker`](crate::Worker) skips the job and
    /// continues with the next.
    #[error("a message from node {from} cannot be decoded")]
    Undecodable {
        /// The sending node.
        from: NodeId,
    },
    /// A process that sent messages to this receiver is gone without having closed its senders.
    ///
    /// A named channel reports this only on request: see
    /// [`OpenReceiver::report_lost_senders`](crate::OpenReceiver::report_lost_senders). A
    /// [private channel](crate::Node::channel) always does, and also for a sender that is lost to a panic or to the
    /// shutdown of its node.
    #[error("a sender on node {from} is lost, so messages may be missing")]
    SenderLost {
        /// The node of the lost sender.
        from: NodeId,
    },
    /// No message arrived before the timeout expired: see [`Receiver::item_within`](crate::Receiver::item_within).
    #[error("no message in {within:?}")]
    TimedOut {
        /// The timeout that expired.
        within: Duration,
    },
    /// The node has stopped.
    #[error("the node has stopped")]
    NodeStopped,
    /// Broadcasts may have been missed between the previous message and the next one.
    ///
    /// A receiver reports this where the numbers of the broadcasts show a hole. If it has had a broadcast, it also
    /// reports it once after its node was out of the membership view, for example after a pause of 10 s. Ordinary messages
    /// and the values of [`keep_last`](crate::OpenSender::keep_last) never cause it.
    ///
    /// A subscription and a receiver with [`report_gaps`](crate::OpenReceiver::report_gaps) report each place where a
    /// broadcast may be missing. Without that option, a receiver that [may miss](crate::OpenReceiver::may_miss)
    /// broadcasts reports none.
    #[error("some broadcasts may have been missed")]
    Gap,
}

/// The error returned by [`Receiver::try_recv`](crate::Receiver::try_recv).
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TryRecvError {
    /// No message is available at the moment.
    #[error("no message is waiting")]
    Empty,
    /// The receiver is closed, and all of its messages have been taken.
    #[error("the receiver is closed")]
    Closed,
    /// An error that [`Receiver::recv`](crate::Receiver::recv) would also return.
    #[error(transparent)]
    Recv(#[from] RecvError),
}

/// The error returned when a channel cannot be opened.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// The name of the channel is invalid.
    #[error(transparent)]
    Name(#[from] NamespaceError),
    /// The receiver cannot be registered in the cluster's membership.
    #[error("the receiver cannot be registered")]
    Membership(#[from] MembershipError),
    /// Another sender of this channel on this node has different [`attempts`](crate::OpenSender::attempts),
    /// [`retry_after`](crate::OpenSender::retry_after) or [`dead_letters`](crate::OpenSender::dead_letters) settings.
    /// All senders of a channel on one node must use the same values.
    #[error(
        "another sender of '{channel}' on this node has other `attempts`, `retry_after` or `dead_letters`: they \
         must be the same"
    )]
    Conflict {
        /// The name of the channel.
        channel: Namespace,
    },
    /// The senders of this channel on this node already use the maximum number of different rules for choosing
    /// receivers: see [`OpenSender::only`](crate::OpenSender::only).
    #[error(
        "the senders of '{channel}' on this node choose receivers in {max} ways already, which is the most"
    )]
    TooManyChoices {
        /// The name of the channel.
        channel: Namespace,
        /// The maximum number of different rules.
        max: usize,
    },
    /// The node has stopped. For a worker, it is enough that it has [stopped its workers](crate::Node::stop_workers).
    #[error("the node has stopped")]
    NodeStopped,
}
