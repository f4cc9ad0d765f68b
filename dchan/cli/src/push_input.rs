//! The input of `dchan push` and `dchan publish`.

use std::sync::Arc;

use anyhow::anyhow;
use bytes::Bytes;
use tokio::sync::mpsc;

use crate::{
    args::InputArgs,
    exit::{Exit, Failure},
    input::{Format, Input, Message, Source, largest_message},
    input_counts::InputCounts,
    job_line,
    lines::Line,
    payload::Payload,
};

/// Converts a message of the input into a job or an event. JSON is read up to `limit` encoded bytes. An error follows the name
/// of the message.
pub(crate) fn payload_of(message: Bytes, args: &InputArgs, limit: u64) -> Result<Payload, String> {
    // A worker would get the line in place of the job that it describes. A file is meant as content, whatever it holds.
    if args.files.is_empty() && job_line::is_exported_job(&message) {
        return Err(
            "is an exported job: `dchan push NAME --import` adds those, and --file takes any content as it is".into()
        );
    }
    Payload::read_within(message, args.json, None, limit)
}

/// An input that stays unread until it is needed, so that a command that fails to start consumes none of it.
pub(crate) struct PushInput {
    pub(crate) source: Source,
    format: Format,
    /// The maximum size of a message in bytes.
    limit: u64,
    counts: Arc<InputCounts>,
    /// All messages, if [`expect_at_most_one`](Self::expect_at_most_one) has read them.
    read_ahead: Option<Vec<Message>>,
}

impl PushInput {
    pub(crate) fn new(args: &InputArgs) -> Self {
        Self {
            source: Source::new(args.files.clone(), args.null),
            format: Format::new(args.json, args.text),
            limit: largest_message(),
            counts: Arc::default(),
            read_ahead: None,
        }
    }

    /// The input of `--import`.
    pub(crate) fn of_export(args: &InputArgs) -> Self {
        Self { format: Format::Json, limit: job_line::longest_line(), ..Self::new(args) }
    }

    /// Reads ahead, and fails unless the input has exactly one message. `rule` says which option needs that.
    pub(crate) async fn expect_one(&mut self, rule: &str) -> Result<(), Failure> {
        self.expect_at_most_one(rule).await?;
        if self.count() == 0 {
            return Err(Failure::new(Exit::Usage, anyhow!("{rule}, but the input has none")));
        }
        Ok(())
    }

    /// Like [`expect_one`](Self::expect_one), but accepts an empty input.
    pub(crate) async fn expect_at_most_one(&mut self, rule: &str) -> Result<(), Failure> {
        let mut input = self.read().map_err(|error| Failure::new(Exit::Broken, error))?;
        let read_ahead = self.read_ahead.insert(Vec::new());

        while let Some(messages) = input.recv().await {
            let messages = messages.map_err(|error| Failure::new(Exit::Broken, error))?;
            for (number, message) in messages {
                if !read_ahead.is_empty() {
                    let name = self.source.name(number);
                    let error = anyhow!("{rule}, but {name} is a second one; nothing is added");
                    return Err(Failure::new(Exit::Usage, error));
                }

                // The push refuses such a message, whose end may never come.
                let is_too_long = message == Line::TooLong;
                read_ahead.push((number, message));
                if is_too_long {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// Begins to read the messages, or returns those that were read ahead.
    pub(crate) fn read(&mut self) -> anyhow::Result<Input> {
        if let Some(messages) = self.read_ahead.take() {
            let (sender, input) = mpsc::channel(1);
            sender.try_send(Ok(messages))?;
            return Ok(input);
        }

        let counts = self.counts.clone();
        let source = self.source.clone();
        Ok(source.read(self.format, self.limit, move |messages| counts.add_read(messages))?)
    }

    /// Returns how many messages were read.
    pub(crate) fn count(&self) -> u64 {
        self.counts.read()
    }
}
