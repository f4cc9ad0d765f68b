//! Turns messages that are given up into dead letters. It touches nothing but the message.
//!
//! A dead letter is the failed message, wrapped with the reason, its attempts and its origin. The wrapping works on the
//! encoded bytes, because the type of the message is not known here.

use std::sync::Arc;

use bytes::Bytes;

use super::{AttemptRules, Router};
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
pub(super) struct Letter<'a> {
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

impl<'a> Letter<'a> {
    /// Describes a message of `channel` that the node `from` has given up.
    pub(super) fn new(reason: &'a str, attempts: u8, channel: &'a Namespace, from: NodeId) -> Self {
        Self { reason, attempts, channel, from }
    }

    /// Encodes a [`DeadLetter`](crate::DeadLetter): the encoding of the message follows that of the other fields.
    ///
    /// Returns `None` if the message is a value that cannot be encoded, or has more than `max` bytes. It has never left
    /// the process then, and no other one could have got it.
    pub(super) fn enclose(
        &self,
        Message { content, meta, .. }: Message,
        max: u64,
    ) -> Option<Message> {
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
