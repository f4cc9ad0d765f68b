//! Turns messages that are given up into dead letters, and sends these on the dead-letter channel.
//!
//! A dead letter is the failed message, wrapped with the reason, its attempts and its origin. The wrapping works on the
//! encoded bytes, because the type of the message is not known here.

use std::sync::{Arc, atomic::Ordering};

use bytes::Bytes;
use tracing::warn;

use super::{
    AttemptRules, Router,
    backlog::{MAX_LETTER_BYTES, MAX_LETTERS},
};
use crate::{
    Namespace, NodeId,
    base::secrets::without_quoted_value,
    codec::schema::Described,
    lane::{Content, Encoding, Message, Meta},
    wire::Flags,
};

/// The policy for failed messages. All senders of a channel on a node share it.
#[derive(Default)]
pub(crate) struct Policy {
    pub(crate) rules: AttemptRules,
    /// The channel that gets messages that are given up.
    pub(crate) dead_letters: Option<Arc<Router>>,
}

/// The first fields of a [`DeadLetter`](crate::DeadLetter): all but the last one, which is the message.
#[derive(serde::Serialize)]
struct Letter<'a> {
    reason: &'a str,
    attempts: u8,
    channel: &'a Namespace,
    from: NodeId,
}

impl Policy {
    /// Whether the policy has these settings.
    pub(crate) fn is(&self, rules: &AttemptRules, dead_letters: Option<&Namespace>) -> bool {
        let own_dead_letters = self.dead_letters.as_ref().map(|router| &router.namespace);
        self.rules == *rules && own_dead_letters == dead_letters
    }
}

impl Router {
    /// Sends a message as a dead letter, or logs it if there is no dead-letter channel. The state must not be locked,
    /// because another router accepts the letter.
    pub(super) fn send_dead_letter(&self, message: Message, reason: &str) {
        if self.namespace.is_service() || self.choice.is_for_queue() {
            // The caller or the queue gets the error.
            return;
        }

        let shared = &self.peers.shared;
        let attempts = message.flags.attempts();
        let Some(dead_letters) = self.policy.get().and_then(|policy| policy.dead_letters.as_ref())
        else {
            if let Some(held) = shared.log.pass("given up") {
                let suppressed = held.lines();
                let reason = &*without_quoted_value(reason);
                warn!(namespace = %self.namespace, attempts, reason, suppressed, "message given up");
            }
            return;
        };

        let letter = Letter { reason, attempts, channel: &self.namespace, from: shared.me.id };
        let receipt = message.meta.receipt.clone();
        if let Some(enclosed) = letter.enclose(message, self.max_message) {
            // If the letter is lost too, its own channel counts that.
            self.losses.on_dead_letter(receipt.as_deref());
            dead_letters.accept_letter(enclosed);
        }
    }

    /// Accepts a dead letter of another channel. Logs only the first time that older letters are dropped for a new one.
    fn accept_letter(&self, letter: Message) {
        let has_dropped = self.change(|dispatch| dispatch.accept_letter(letter));
        if !has_dropped {
            return;
        }

        let has_logged = self.has_dropped_letters.swap(true, Ordering::Relaxed);
        if !has_logged {
            warn!(namespace = %self.namespace, most = MAX_LETTERS, bytes = MAX_LETTER_BYTES, "nobody receives dead letters: the oldest are dropped");
        }
    }
}

impl Letter<'_> {
    /// Encodes a [`DeadLetter`](crate::DeadLetter): the encoding of the message follows that of the other fields.
    ///
    /// Returns `None` if the message is a value that cannot be encoded, or has more than `max` bytes. It has never left
    /// the process then, and no other one could have got it.
    fn enclose(&self, Message { content, meta, .. }: Message, max: u64) -> Option<Message> {
        let (pieces, encoding) = match (content.describe(), content) {
            (None, Content::Value(_)) => return None,
            (Some(sent), Content::Value(_)) if sent.message.len() as u64 > max => return None,
            (Some(sent), _) => self.enclose_described(sent)?,
            // The schema of the message is not known, so the letter has none either.
            (None, Content::Encoded { mut pieces, .. }) => {
                let first_fields = postcard::to_vec(self).ok()?;
                pieces.insert(0, first_fields.into());
                (pieces, Encoding::Unknown)
            }
        };

        let meta = Meta { headers: meta.headers, job: meta.job, ..Meta::default() };
        Some(Message::encoded(Flags::AT_LEAST_ONCE, pieces, encoding, meta))
    }

    /// As [`enclose`](Self::enclose), for a message with a known schema. Returns the pieces of the letter.
    fn enclose_described(&self, sent: Described) -> Option<(Vec<Bytes>, Encoding)> {
        let letter = sent.enclose(self, "DeadLetter", "message")?;
        let schema = letter.prefix().into();
        let message = letter.message.into();
        Some((vec![schema, message], Encoding::SelfDescribing))
    }
}
