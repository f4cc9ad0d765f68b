//! The commands and queries for topics.

use dchan_core::{
    Headers, Namespace, StoredMessage,
    internal::{Erased, QueueHost},
};
use tracing::warn;

use super::{Client, ClientError};
use crate::{
    Published, SubscriptionStatus,
    base::content,
    entry::{Event, Outcome},
    options::topic::MAX_EVENT_LEN,
    protocol::{Action, Answer, Query},
    push::Push,
    state::MAX_SUBSCRIPTIONS,
};

const NO_SUBSCRIBER: &str = "an event has reached no queue, because none subscribes to its topic";

impl Client {
    /// Creates a queue unless it exists, and subscribes it to the topics that match a pattern. Unlike an opening, this
    /// always takes a commit, and keeps its place among the node's other commands.
    pub async fn subscribe(
        &self,
        queue: &Namespace,
        pattern: &str,
        may_miss: bool,
    ) -> Result<(), ClientError> {
        let action = Action::Subscribe { pattern: pattern.into(), may_miss };
        self.configure(queue, action).await
    }

    /// Removes a subscription, and returns whether there was one.
    pub fn unsubscribe<'a>(
        &'a self,
        queue: &'a Namespace,
        pattern: &'a str,
    ) -> Erased<'a, Result<bool, ClientError>> {
        let unsubscribing = self.change_one(queue, Action::Unsubscribe(pattern.into()));
        Erased::new(self.doubts.watch(unsubscribing))
    }

    /// Returns the subscriptions of a queue, in the order of their patterns.
    pub fn subscriptions<'a>(
        &'a self,
        queue: &'a Namespace,
    ) -> Erased<'a, Result<Vec<SubscriptionStatus>, ClientError>> {
        Erased::new(async move {
            let mut all: Vec<SubscriptionStatus> = Vec::new();
            // An empty page ends the list. The limit ends it even if the pages never do.
            while all.len() <= MAX_SUBSCRIPTIONS {
                let after = all.last().map(|last| last.pattern.as_str().into());
                match self.query(Query::Subscriptions { queue: queue.clone(), after }).await? {
                    Answer::Subscriptions(page) if page.is_empty() => break,
                    Answer::Subscriptions(page) => all.extend(page),
                    _ => return Err(ClientError::unexpected()),
                }
            }
            Ok(all)
        })
    }

    /// Adds the job of an event to each queue that subscribes to its topic.
    pub(crate) fn publish<'a>(
        &'a self,
        topic: &'a Namespace,
        event: Event,
        has_chosen_id: bool,
        headers: Headers,
        message: StoredMessage,
        waits_for_room: bool,
    ) -> Erased<'a, Result<Published, ClientError>> {
        Erased::new(async move {
            let id = event.id;
            let size = (message.schema.len() + message.value.len()) as u64;
            self.check_event_size(size)?;
            self.check_push(&Push::from(&event), size)?;

            let content = content::encode(&headers, &message);
            let publish = Action::Publish { event, has_chosen_id, size, content };
            let outcome = if waits_for_room {
                self.submit_waiting(topic, publish, false).await?
            } else {
                self.submit(topic, publish).await?
            };

            let published = match outcome {
                Outcome::Published { added, known, missed } => {
                    Published { id, added, known, missed }
                }
                Outcome::TooLarge { limit } => return Err(ClientError::TooLarge { size, limit }),
                _ => return Err(ClientError::unexpected()),
            };

            if published.queues() + published.missed() == 0
                && let Some(held) = self.log.pass(NO_SUBSCRIBER)
            {
                warn!(%topic, suppressed = held.lines(), "{NO_SUBSCRIBER}");
            }
            Ok(published)
        })
    }

    /// Refuses an event whose message has too many bytes.
    pub(super) fn check_event_size(&self, size: u64) -> Result<(), ClientError> {
        let limit = QueueHost(&self.node).max_message().min(MAX_EVENT_LEN as u64);
        if size > limit {
            return Err(ClientError::TooLarge { size, limit });
        }
        Ok(())
    }
}
