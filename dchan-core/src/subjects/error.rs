//! The errors of subscribing and publishing.

use std::fmt;

use crate::SendError;

/// The error returned by [`Subjects::subscribe`](super::Subjects::subscribe) and
/// [`Subjects::inbox`](super::Subjects::inbox).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SubscribeError {
    /// The pattern is invalid.
    #[error("{reason}")]
    Pattern {
        /// What is wrong with the pattern.
        reason: String,
    },
    /// The subjects were opened with [`publish_only`](crate::OpenSubjects::publish_only).
    #[error("these subjects get no messages: expected them to be opened without `publish_only`")]
    PublishOnly,
    /// The node has stopped.
    #[error("the node has stopped")]
    NodeStopped,
}

/// The error returned by [`Subjects::publish`](super::Subjects::publish). Contains the message, which nobody has got.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum PublishError<T> {
    /// The subject is invalid, or has a wildcard.
    Subject {
        /// The message that was not published.
        value: T,
        /// What is wrong with the subject.
        reason: String,
    },
    /// The message is too large or cannot be encoded, or the node has stopped.
    Send(SendError<T>),
}

impl<T> PublishError<T> {
    /// Consumes the error and returns the message that was not published.
    pub fn into_inner(self) -> T {
        match self {
            Self::Subject { value, .. } => value,
            Self::Send(error) => error.into_inner(),
        }
    }
}

impl<T> fmt::Display for PublishError<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Subject { reason, .. } => f.write_str(reason),
            Self::Send(SendError::Closed(_)) => f.write_str("the node has stopped"),
            Self::Send(error) => error.fmt(f),
        }
    }
}

impl<T> fmt::Debug for PublishError<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PublishError({self})")
    }
}

impl<T> std::error::Error for PublishError<T> {}
