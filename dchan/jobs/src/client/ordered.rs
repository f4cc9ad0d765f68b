//! Pushes and publishes lists of items, so that none overtakes an earlier one of its queue or topic.
//!
//! The node's own session judges each command singly, and sends on after an error. An [`OrderedPusher`] has a session of its
//! own, and sends the consecutive items of each destination as a *run*, which stops at its first refusal (`state/runs`).

use std::fmt;

use dchan_core::{
    Headers, Namespace, StoredMessage,
    internal::{Erased, QueueHost, environment},
};

use super::{Client, ClientError, check_limits, split_first_parts, window};
use crate::{
    base::content::{self, PART_LEN},
    entry::{BundleId, Outcome},
    options::topic::check_topic,
    protocol::{Action, Command, MAX_BUNDLE_COMMANDS, MAX_BUNDLE_WEIGHT},
    push::Push,
};

/// Sends one bundle at a time.
pub struct OrderedPusher<'a> {
    client: &'a Client,
    last_id: BundleId,
}

/// Where an item goes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Destination {
    Queue(Namespace),
    Topic(Namespace),
}

/// A job or an event that is checked and encoded.
pub struct Item {
    destination: Destination,
    action: Action,
}

/// What has become of an item.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fate {
    Added,
    /// Its id or its unique key is taken.
    Known,
    /// Its destination cannot take it now, for this reason.
    Refused(String),
    /// It can never be added, for this reason.
    Invalid(String),
    /// It was not tried, and neither was the rest of its run.
    Untried,
}

/// The commands for one request.
#[derive(Default)]
struct Bundle {
    commands: Vec<Command>,
    /// The position of each item among the commands. The other commands begin runs.
    positions: Vec<usize>,
}

impl<'a> OrderedPusher<'a> {
    pub fn new(client: &'a Client) -> Self {
        Self { client, last_id: window::new_session() }
    }

    /// Returns the maximum size of a job, in bytes.
    pub fn max_size(&self) -> u64 {
        QueueHost(&self.client.node).max_message()
    }

    /// Makes an item, or says why it could never be added. The jobs of an event get the id `id.child(topic)`.
    pub fn item(
        &self,
        destination: Destination,
        push: Push,
        headers: &Headers,
        message: &StoredMessage,
    ) -> Result<Item, String> {
        let size = (message.schema.len() + message.value.len()) as u64;

        headers.check().map_err(|error| error.to_string())?;
        let checked = self.client.check_push(&push, size);
        checked.map_err(|error| error.to_string())?;

        let content = content::encode(headers, message);
        let action = match &destination {
            Destination::Queue(_) => push.into_action(size, content),
            Destination::Topic(topic) => {
                check_topic(topic.as_str())?;
                let has_chosen_id = push.supplement.has_chosen_id;
                let event = push.into_event(topic)?;
                self.client.check_event_size(size).map_err(|error| error.to_string())?;
                Action::Publish { event, has_chosen_id, size, content }
            }
        };

        action.check()?;
        Ok(Item { destination, action })
    }

    /// Sends as many of the first items as one commit takes, and returns their fates. At least one of them is tried.
    ///
    /// The items of a destination must be consecutive. After an error, any of them may still be added, but never before an
    /// earlier one. So a repeat keeps the order if the ids are remembered.
    pub fn push<'b>(
        &mut self,
        items: impl IntoIterator<Item = &'b Item>,
    ) -> Erased<'_, Result<Vec<Fate>, ClientError>> {
        let bundle = Bundle::fill_from(&mut items.into_iter());
        self.send(bundle)
    }

    fn send(&mut self, bundle: Bundle) -> Erased<'_, Result<Vec<Fate>, ClientError>> {
        let Bundle { mut commands, positions } = bundle;
        Erased::new(async move {
            if let [_, Command { action: Action::Push { job, content, .. }, .. }] =
                &mut commands[..]
                && content.len() > PART_LEN
            {
                match self
                    .client
                    .upload(environment::unpredictable(), split_first_parts(content))
                    .await
                {
                    Ok(upload) => job.upload = Some(upload),
                    Err(ClientError::Full(reason)) => return Ok(vec![Fate::Refused(reason)]),
                    // The job exceeds the limit of the leader.
                    Err(ClientError::Refused(reason)) => return Ok(vec![Fate::Invalid(reason)]),
                    Err(error) => return Err(error),
                }
            }

            let results = self.client.session.send_apart(&mut self.last_id, commands).await?;
            Ok(positions
                .into_iter()
                .map(|position| Fate::of(results[position].clone()))
                .collect())
        })
    }
}

impl Bundle {
    fn fill_from(items: &mut dyn Iterator<Item = &Item>) -> Self {
        let mut bundle = Self::default();
        let mut destination = None;
        let mut weight = 0;

        for item in items {
            let command = item.destination.command(item.action.clone());
            weight += command.weight();

            let mut beginning = None;
            if destination != Some(&item.destination) {
                destination = Some(&item.destination);
                weight += beginning.insert(item.destination.command(Action::BeginRun)).weight();
            }

            // A job that needs parts goes alone.
            let is_large =
                matches!(&item.action, Action::Push { content, .. } if content.len() > PART_LEN);
            let is_full =
                weight > MAX_BUNDLE_WEIGHT || bundle.commands.len() + 2 > MAX_BUNDLE_COMMANDS;
            if (is_large || is_full) && !bundle.commands.is_empty() {
                break;
            }

            bundle.commands.extend(beginning);
            bundle.positions.push(bundle.commands.len());
            bundle.commands.push(command);
            if is_large {
                break;
            }
        }
        bundle
    }
}

impl Item {
    pub fn destination(&self) -> &Destination {
        &self.destination
    }
}

impl Fate {
    fn of(result: Result<Outcome, ClientError>) -> Self {
        match result.and_then(check_limits) {
            Ok(Outcome::UNROUTED) => Self::Refused("no queue subscribes to the topic".into()),
            Ok(Outcome::Known { .. } | Outcome::Published { added: 0, known: 1.., .. }) => {
                Self::Known
            }
            Ok(Outcome::Added | Outcome::Published { .. }) => Self::Added,
            Ok(Outcome::OutOfTurn | Outcome::Deferred) => Self::Untried,
            Ok(Outcome::TooLarge { limit }) => Self::Invalid(format!(
                "the job exceeds the {limit} bytes that `limits.message` of the leader and the founders' memory allow"
            )),
            Ok(other) => Self::Refused(format!("the leader has answered {other:?}")),
            Err(error) => Self::Refused(error.to_string()),
        }
    }
}

impl Destination {
    fn name(&self) -> &Namespace {
        let (Self::Queue(name) | Self::Topic(name)) = self;
        name
    }

    fn command(&self, action: Action) -> Command {
        Command::new(self.name().clone(), action)
    }
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Queue(name) => write!(f, "queue {}", name.as_str()),
            Self::Topic(name) => write!(f, "topic {}", name.as_str()),
        }
    }
}
