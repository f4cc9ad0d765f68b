//! The errors of calls, and what each of them means for a retry.

use std::{fmt, time::Duration};

use super::envelope::Status;
use crate::{
    NodeId,
    lane::EncodeFault,
    router::{Choice, Outgoing, Unassigned},
    text::quoted,
};

/// The error returned when a call produces no answer, or a stream is cut short.
///
/// Whatever the handler of a plain call returns is an answer, including an `Err` of the application's own type. Use
/// [`may_have_run`](Self::may_have_run) to find out whether a retry is safe.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CallError {
    /// The service had no server for [`Times::suspect`](crate::Times::suspect) (750 ms by default).
    #[error("no server of {}", quoted(.name))]
    NoServer {
        /// The name of the service. The tags of [`only`](crate::OpenClient::only) follow it, as in `prices (tag zone=a)`.
        name: String,
    },
    /// No server accepted the request before the call timed out. All servers were busy or unreachable.
    #[error("all servers of {} were busy or out of reach for {within:?}", quoted(.name))]
    Busy {
        /// The name of the service, with the tags of [`only`](crate::OpenClient::only) as in [`NoServer`](Self::NoServer).
        name: String,
        /// The timeout of the call.
        within: Duration,
    },
    /// No answer arrived, or no handler of a stream began, before the call timed out. The handler is cancelled at its next `.await`, provided that the
    /// server can be notified and the call does not run [to completion](crate::PendingCall::to_completion).
    #[error("no answer in {within:?}")]
    TimedOut {
        /// The timeout of the call.
        within: Duration,
    },
    /// The server's process is gone, or the two nodes could not reach each other for too long.
    #[error("the server was lost, or has lost this node, before its answer was complete")]
    ServerLost,
    /// The server's node stopped before the handler finished.
    #[error("the server stopped before its answer was complete")]
    ServerStopped,
    /// The handler panicked.
    #[error("the handler panicked")]
    Panicked,
    /// The request cannot be encoded, or is too large.
    #[error("the request cannot be sent: {reason}")]
    Unencodable {
        /// A description of the error.
        reason: String,
    },
    /// The server expects requests of an incompatible type.
    #[error("the server takes requests of another type")]
    WrongRequest,
    /// The type of the answer, or of an item, is incompatible with the client's, or the server cannot encode it.
    #[error("the answer, or an item of it, cannot be {}", if *.is_encoded { "decoded: it has another type than the client expects" } else { "encoded" })]
    WrongAnswer {
        /// `true` if the server encoded the answer but the client could not decode it. `false` if the server could not
        /// encode it or it was too large.
        is_encoded: bool,
    },
    /// This node has stopped.
    #[error("this node has stopped")]
    NodeStopped {
        /// Whether a handler may have started.
        may_have_run: bool,
    },
    /// The answer, or an item, exceeds [`Limits::message`](crate::Limits::message) of the server's node or of this one.
    #[error("the answer is too large: {len} bytes, expected at most {max}")]
    AnswerTooLarge {
        /// The encoded size in bytes, including the few that identify the call.
        len: u64,
        /// The limit in bytes.
        max: u64,
    },
    /// A plain call has reached a server of streams, or the reverse.
    #[error("{}", if *.is_stream { "the server answers with a stream, and the call expects a single answer" } else { "the server gives a single answer, and the call expects a stream" })]
    WrongKind {
        /// `true` if it is the server that has streams.
        is_stream: bool,
    },
    /// The handler of a stream has returned an `Err`.
    #[error("the handler failed: {reason}")]
    HandlerFailed {
        /// The error's text in the alternate form (`{:#}`), shortened to 4,096 characters.
        reason: String,
    },
    /// The caller has waited too long for the next item of a stream, or for its end. The handler is cancelled.
    #[error("no item in {within:?}")]
    ItemTimedOut {
        /// The [limit](crate::PendingStream::item_within) of the call.
        within: Duration,
    },
    /// The server has given up a stream, because the caller's buffer was full and it read nothing for too long.
    #[error("the server has given up the stream, because no item was read for {within:?}")]
    Unread {
        /// The [limit](crate::OpenStreamServer::unread_within) of the server.
        within: Duration,
    },
    /// An item of a stream is missing or has come twice, or the server has exceeded its credit.
    #[error("the stream is broken: an item is missing, or the server has violated the protocol")]
    StreamBroken,
}

impl CallError {
    /// Returns `true` if a handler may have started for this call.
    ///
    /// If this returns `false`, the call is safe to retry even if it is not idempotent.
    pub fn may_have_run(&self) -> bool {
        match self {
            Self::NoServer { .. }
            | Self::Busy { .. }
            | Self::Unencodable { .. }
            | Self::WrongRequest
            | Self::WrongKind { .. } => false,
            Self::TimedOut { .. }
            | Self::ServerLost
            | Self::ServerStopped
            | Self::Panicked
            | Self::WrongAnswer { .. }
            | Self::AnswerTooLarge { .. }
            | Self::HandlerFailed { .. }
            | Self::ItemTimedOut { .. }
            | Self::Unread { .. }
            | Self::StreamBroken => true,
            Self::NodeStopped { may_have_run } => *may_have_run,
        }
    }

    /// Returns the error for a last response that has no answer, and means the same for a plain call and for a stream.
    pub(super) fn of_status(status: Status) -> Self {
        match status {
            Status::Panicked => Self::Panicked,
            Status::TooLarge { len, max } => Self::AnswerTooLarge { len, max },
            // A stream handles this status before, because for it the server is of the other kind.
            Status::WrongKind => Self::WrongKind { is_stream: true },
            // The status is `Unencodable`, unless the server is faulty.
            _ => Self::WrongAnswer { is_encoded: false },
        }
    }

    /// Returns the name of the variant, for spans.
    pub(super) fn kind(&self) -> &'static str {
        match self {
            Self::NoServer { .. } => "NoServer",
            Self::Busy { .. } => "Busy",
            Self::TimedOut { .. } => "TimedOut",
            Self::ServerLost => "ServerLost",
            Self::ServerStopped => "ServerStopped",
            Self::Panicked => Self::PANICKED,
            Self::Unencodable { .. } => "Unencodable",
            Self::WrongRequest => "WrongRequest",
            Self::WrongAnswer { .. } => "WrongAnswer",
            Self::NodeStopped { .. } => "NodeStopped",
            Self::AnswerTooLarge { .. } => "AnswerTooLarge",
            Self::WrongKind { .. } => "WrongKind",
            Self::HandlerFailed { .. } => "HandlerFailed",
            Self::ItemTimedOut { .. } => "ItemTimedOut",
            Self::Unread { .. } => "Unread",
            Self::StreamBroken => "StreamBroken",
        }
    }

    /// The [kind](Self::kind) of a panic, which is also recorded in the handler's span.
    pub(super) const PANICKED: &'static str = "Panicked";

    /// Combines the errors of two requests of one call. Returns `other` if it is the only one whose handler may have
    /// run, so that [`may_have_run`](Self::may_have_run) holds for the whole call. Otherwise returns `self`.
    pub(crate) fn combine(self, other: Option<Self>) -> Self {
        match other {
            Some(other) if other.may_have_run() && !self.may_have_run() => other,
            _ => self,
        }
    }

    /// Returns whether another server might have answered. Such errors count towards the server's circuit breaker.
    pub(super) fn is_fault_of_server(&self) -> bool {
        matches!(
            self,
            Self::TimedOut { .. }
                | Self::ServerLost
                | Self::ServerStopped
                | Self::Panicked
                | Self::WrongAnswer { is_encoded: false }
                | Self::AnswerTooLarge { .. }
                | Self::StreamBroken
        )
    }

    /// Returns whether an idempotent request may be retried after this error: the server was lost, stopped or stalled, and its
    /// handler may have run.
    pub(super) fn is_retryable(&self) -> bool {
        matches!(self, Self::ServerLost | Self::ServerStopped | Self::ItemTimedOut { .. })
    }
}

/// Returns the name of a service, followed by the tags that its client requires. A misspelt tag would otherwise look like a
/// service that is down.
pub(super) fn with_tags(name: &str, choice: &Choice) -> String {
    let tags: Vec<_> = choice.tags().map(|(key, value)| format!("{key}={value}")).collect();
    match &tags[..] {
        [] => name.into(),
        [tag] => format!("{name} (tag {tag})"),
        tags => format!("{name} (tags {})", tags.join(", ")),
    }
}

/// Converts the reason why no lane accepted a request to the service `name` into the error of the call.
pub(super) fn error_of(name: &str, why: Unassigned, message: &Outgoing) -> CallError {
    match why {
        Unassigned::Faulty => {
            let reason = message.fault.as_ref().map_or_else(String::new, reason_of);
            CallError::Unencodable { reason }
        }
        // Only a wait for capacity gets here with `Full`. There it means that the only eligible server is gone.
        Unassigned::Full => CallError::NoServer { name: name.into() },
        Unassigned::Closed => CallError::NodeStopped { may_have_run: false },
    }
}

/// Describes why a request or an answer could not be sent.
pub(super) fn reason_of(fault: &EncodeFault) -> String {
    match fault {
        EncodeFault::Encode(error) => error.to_string(),
        EncodeFault::TooLarge { len, max } => format!("{len} bytes: expected at most {max}"),
    }
}

/// The error returned when too few servers answer a [`call_all`](crate::Client::call_all).
#[derive(Clone)]
#[non_exhaustive]
pub struct QuorumError<Resp> {
    /// The number of answers that were required.
    pub needed: usize,
    /// The number of servers: the number set with [`out_of`](crate::Answers::out_of) or the number that the calling
    /// node knows of, whichever is larger.
    pub servers: usize,
    /// The answers that arrived.
    pub answers: Vec<(NodeId, Resp)>,
    /// How many of the answers did not [count](crate::Answers#what-counts). They are the last ones in `answers`.
    pub uncounted: usize,
    /// The errors of the servers that failed to answer.
    pub errors: Vec<(NodeId, CallError)>,
    /// The servers that had neither answered nor failed when the quorum became impossible.
    pub unanswered: Vec<NodeId>,
    /// Boxed, because the error would otherwise enlarge each result of a quorum.
    pub(super) invalid: Option<Box<InvalidQuorum>>,
}

// Implemented by hand so that the error works with `?` even if `Resp` does not implement `Debug`.
impl<Resp> fmt::Debug for QuorumError<Resp> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = f.debug_struct("QuorumError");
        if let Some(invalid) = &self.invalid {
            fields.field("reason", &invalid.to_string());
        }
        fields
            .field("needed", &self.needed)
            .field("servers", &self.servers)
            .field("answers", &self.answers.len())
            .field("uncounted", &self.uncounted)
            .field("errors", &self.errors)
            .field("unanswered", &self.unanswered)
            .finish()
    }
}

impl<Resp> fmt::Display for QuorumError<Resp> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { needed, servers, answers, uncounted, errors, unanswered, invalid } = self;
        if let Some(invalid) = invalid {
            return write!(f, "{invalid}");
        }

        write!(f, "{} of {servers} servers answered", answers.len())?;
        if *uncounted > 0 {
            write!(f, ", of which {uncounted} did not count")?;
        }
        write!(f, ": expected {needed}")?;
        if errors.is_empty() {
            return Ok(());
        }

        // The first error is often that of a server which has left, and the last one that of the slow server.
        let mut reasons = Vec::new();
        for (node, error) in errors {
            reasons.push(match error {
                // Its own text speaks of all servers.
                CallError::Busy { within, .. } => {
                    format!("node {node}: busy or out of reach for {within:?}")
                }
                error => format!("node {node}: {error}"),
            });
        }
        reasons.extend(unanswered.iter().map(|node| format!("node {node}: no answer yet")));
        write!(f, " ({})", reasons.join("; "))
    }
}

impl<Resp> std::error::Error for QuorumError<Resp> {}

/// Why a quorum fails before any server is asked.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum InvalidQuorum {
    #[error("this node knows of no server of {}", quoted(.name))]
    NoServer { name: String },
    /// Among more servers than the quorum was computed for, two quorums may not overlap.
    #[error(
        "this node knows of more servers ({known}) than `out_of({max_servers})` allows: \
         stop a server before its successor starts"
    )]
    TooManyServers { known: usize, max_servers: usize },
    #[error("a quorum of {} needs {needed} servers, but this node knows of only {known}", quoted(.name))]
    TooFewServers { name: String, known: usize, needed: usize },
    #[error("`at_least(0)` is no quorum: expected 1 or more")]
    Empty,
}

impl InvalidQuorum {
    /// Checks a quorum of `needed` among the `known` servers of `name`, which was computed for at most `max_servers`.
    pub(super) fn check(
        name: &str,
        needed: usize,
        known: usize,
        max_servers: usize,
    ) -> Result<(), Self> {
        if known == 0 {
            Err(Self::NoServer { name: name.into() })
        } else if known > max_servers {
            Err(Self::TooManyServers { known, max_servers })
        } else if known < needed {
            Err(Self::TooFewServers { name: name.into(), known, needed })
        } else if needed == 0 {
            Err(Self::Empty)
        } else {
            Ok(())
        }
    }
}
