//! What a node has made of messages whose types differ from those of its receivers.

use serde::de::DeserializeOwned;

use super::Node;
use crate::{
    Misfit, Namespace, StoredMessage,
    codec::{PositionalMatch, schema::decode_by},
    inbox::finish,
};

impl Node {
    /// Returns the types whose fields this node has matched by their position, in messages, jobs, requests and answers.
    /// The node keeps the 16 most recent types for each of the 512 most recent channels, also after their receivers have
    /// closed.
    pub fn positional_matches(&self) -> Vec<PositionalMatch> {
        self.inner().field_matching.matches()
    }

    /// Decodes a stored message of a queue as a worker of this node does: it follows
    /// [`strict_field_names`](crate::Config::strict_field_names), and reports fields that are matched by position.
    ///
    /// # Errors
    ///
    /// If the message does not fit `T`.
    pub fn read_stored<T: DeserializeOwned>(
        &self,
        queue: &Namespace,
        message: &StoredMessage,
    ) -> Result<T, Misfit> {
        let matching = &self.inner().field_matching;
        let read = decode_by(&message.schema, &message.value, matching.allowed())?;
        Ok(finish(read, queue, self.id(), matching))
    }
}
