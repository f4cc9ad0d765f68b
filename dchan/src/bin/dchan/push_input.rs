//! The input of `dchan push` and `dchan publish`.

use std::sync::Arc;

use anyhow::anyhow;
use tokio::sync::mpsc;

use crate::{
    args::InputArgs,
    exit::{Exit, Failure},
    input::{Format, Input, Message, Source, largest_message},
    input_counts::InputCounts,
    job_line,
    lines::Line,
};

/// An input that stays unread until it is needed, so that a command that fails to start consumes none of it.
pub(crate) struct PushInput {
    pub(crate) source: Source,
    format: Format,
    /// The maximum size of a message in bytes.
    limit: u64,
    counts: Arc<InputCounts>,
    /// The message that [`expect_one`](Self::expect_one) has read.
    only: Option<Message>,
}

impl PushInput {
    pub(crate) fn new(args: &InputArgs) -> Self {
        Self {
            source: Source::new(args.files.clone(), args.null),
            format: Format::new(args.json, args.text),
            limit: largest_message(),
            counts: Arc::default(),
            only: None,
        }
    }

    /// The input of `--import`.
    pub(crate) fn of_export(args: &InputArgs) -> Self {
        Self { format: Format::Json, limit: job_line::longest_line(), ..Self::new(args) }
    }

    /// Reads ahead, and fails unless the input has exactly one message. `rule` says which option needs that.
    pub(crate) async fn expect_one(&mut self, rule: &str) -> Result<(), Failure> {
        let mut input = self.read().map_err(|error| Failure::new(Exit::Broken, error))?;

        while let Some(messages) = input.recv().await {
            let messages = messages.map_err(|error| Failure::new(Exit::Broken, error))?;
            for (number, message) in messages {
                if self.only.is_some() {
                    let name = self.source.name(number);
                    let error = anyhow!("{rule}, but {name} is a second one; nothing is added");
                    return Err(Failure::new(Exit::Usage, error));
                }

                // The push refuses such a message, whose end may never come.
                let is_too_long = message == Line::TooLong;
                self.only = Some((number, message));
                if is_too_long {
                    return Ok(());
                }
            }
        }

        if self.only.is_none() {
            return Err(Failure::new(Exit::Usage, anyhow!("{rule}, but the input has none")));
        }
        Ok(())
    }

    /// Begins to read the messages, or returns the one that was read ahead.
    pub(crate) fn read(&mut self) -> anyhow::Result<Input> {
        if let Some(message) = self.only.take() {
            let (sender, input) = mpsc::channel(1);
            sender.try_send(Ok(vec![message]))?;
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
