//! Turns messages that are given up into dead letters, and sends these on the dead-letter channel.

use std::sync::{Arc, atomic::Ordering};

use tracing::warn;

use super::{AttemptRules, Router, backlog::MAX_LETTERS};
use crate::{
    Namespace, NodeId,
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
        let letters = self.dead_letters.as_ref().map(|router| &router.namespace);
        (&self.rules, letters) == (rules, dead_letters)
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
        let (attempts, shared) = (message.flags.attempts(), &self.peers.shared);
        if let Some(to) = self.policy.get().and_then(|policy| policy.dead_letters.as_ref()) {
            let letter = Letter { reason, attempts, channel: &self.namespace, from: shared.me.id };
            if let Some(letter) = letter.enclose(message, self.max_message) {
                to.accept_letter(letter);
            }
        } else if let Some(held) = shared.log.pass("given up") {
            let suppressed = held.lines();
            warn!(namespace = %self.namespace, attempts, reason, suppressed, "message given up");
        }
    }

    fn accept_letter(&self, letter: Message) {
        let has_dropped = self.change(|dispatch| dispatch.accept_letter(letter));
        if has_dropped && !self.has_dropped_letters.swap(true, Ordering::Relaxed) {
            let (most, bytes) = MAX_LETTERS;
            warn!(namespace = %self.namespace, most, bytes, "nobody receives dead letters: the oldest are dropped");
        }
    }
}

impl Letter<'_> {
    /// Encodes a [`DeadLetter`](crate::DeadLetter): the encoding of the message follows that of the other fields.
    ///
    /// Returns `None` if the message is a value that cannot be encoded, or has more than `max` bytes. It has never left
    /// the process then, and no other one could have got it.
    fn enclose(&self, Message { content, meta, .. }: Message, max: u64) -> Option<Message> {
        let is_short = |sent: &Described| sent.message.len() as u64 <= max;
        let (pieces, encoding) = match (content.describe(), content) {
            (sent, Content::Value(_)) => self.enclose_described(sent.filter(is_short)?)?,
            (Some(sent), _) => self.enclose_described(sent)?,
            (None, Content::Encoded { mut pieces, .. }) => {
                pieces.insert(0, postcard::to_allocvec(self).ok()?.into());
                (pieces, Encoding::Letter(None))
            }
        };
        let meta = Meta { headers: meta.headers, job: meta.job, ..Meta::default() };
        Some(Message::encoded(Flags::AT_LEAST_ONCE, pieces, encoding, meta))
    }

    fn enclose_described(&self, sent: Described) -> Option<(Vec<bytes::Bytes>, Encoding)> {
        let is_named = sent.is_named();
        let letter = sent.enclose(self, "DeadLetter", "message")?;
        let (schema, message) = (letter.prefix().into(), letter.message.into());
        // Receivers of earlier versions can read a message without its schema, unless it is written with names.
        Some(if is_named {
            (vec![schema, message], Encoding::SelfDescribing)
        } else {
            (vec![message], Encoding::Letter(Some(schema)))
        })
    }
}
