//! Counts and logs messages that cannot be decoded as their receiver's type.

use std::sync::atomic::{AtomicU64, Ordering};

use tracing::warn;

use super::{Inbox, announced_type::MAX_REASON_CHARS};
use crate::{LogLimit, NodeId, log::ErrorChain};

/// Why a message cannot be decoded as the type of its receiver.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum DecodeError {
    /// The sender has another type. The text says how it differs, and has names that a peer may have chosen.
    #[error("{0}")]
    Type(String),
    #[error(
        "it has a value that the receiver's type lacks, such as a new variant, or is nested too deeply"
    )]
    Value,
    /// The text is that of the application's error.
    #[error("its `Deserialize` has failed: {0}")]
    Refused(String),
    #[error("its `Deserialize` panicked")]
    Panicked,
}

impl DecodeError {
    /// Returns the error for a `Deserialize` that has failed for this reason, which may quote a long message.
    pub(crate) fn refused(reason: &str) -> Self {
        Self::Refused(reason.chars().take(MAX_REASON_CHARS).collect())
    }
}

/// Counts the messages that the receivers of a channel in this process could not decode. All private channels of a node
/// share one counter, because a peer can cause many such channels to exist.
#[derive(Debug, Default)]
pub(crate) struct UndecodableMessages {
    count: AtomicU64,
    log: LogLimit,
}

impl UndecodableMessages {
    /// The number of undecodable messages so far.
    pub(crate) fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }

    /// How many log lines were suppressed in an interval that is over: see [`LogLimit::overdue`].
    pub(crate) fn overdue(&self) -> Vec<(&'static str, u64)> {
        self.log.overdue()
    }
}

impl Inbox {
    /// Counts an undecodable message from the node `peer`, and logs it, subject to the channel's log rate limit. The
    /// caller settles the message.
    pub(crate) fn on_undecodable(&self, peer: NodeId, why: &DecodeError) {
        self.undecodable.count.fetch_add(1, Ordering::Relaxed);

        let Some(held) = self.undecodable.log.pass("undecodable") else {
            return;
        };
        let suppressed = held.lines();

        // The cluster overview shows the last reason that was logged.
        self.core.lock().on_unreadable(why.to_string().into());

        let is_worker = self.core.lock().is_worker();
        let namespace = &self.namespace;
        let text = match why {
            _ if is_worker => "a job does not fit the type of this worker",
            DecodeError::Type(_) => "messages skipped: sender and receiver have different types",
            DecodeError::Value | DecodeError::Refused(_) | DecodeError::Panicked => {
                "message skipped: it cannot be decoded"
            }
        };
        warn!(%peer, %namespace, why = %ErrorChain(why), suppressed, "{text}");
    }
}
