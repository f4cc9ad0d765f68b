//! The publisher of `dchan send --broadcast --subject`.

use std::time::Duration;

use dchan::{Headers, Ledger, Namespace, Node, SendError, Subjects, subjects::PublishError};
use tokio::time::{Instant, sleep};
use tracing::warn;

use crate::{
    escape::Quoted,
    exit::{Exit, Failure},
    log::TARGET,
    node::not_ready,
    payload::Payload,
    stop::Stop,
    wait_report::report_while_waiting,
};

/// For how long no subscriber may take a copy before the command stops waiting.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(2);
/// How often the ledger is read while copies are on their way.
const LEDGER_INTERVAL: Duration = Duration::from_millis(5);

/// Publishes to one subject, and counts the messages. The ledger counts their copies.
pub(crate) struct Publisher {
    node: Node,
    subjects: Subjects<Payload>,
    subject: String,
    published: u64,
    /// How many of the published messages had no copy.
    unheard: u64,
}

impl Publisher {
    /// Opens the name, which needs a quorum. This process receives none of its messages.
    pub(crate) async fn open(
        node: &Node,
        name: &Namespace,
        subject: &str,
        stop: &Stop,
    ) -> Result<Self, Failure> {
        let opening = node.subjects(name.as_str()).publish_only();
        let opening =
            report_while_waiting(opening, || not_ready(node, "the subjects cannot be opened yet"));
        let opened = stop.unless_stopped(opening).await?;
        let subjects = opened.map_err(|error| Failure::new(Exit::Start, error))?;

        Ok(Self { node: node.clone(), subjects, subject: subject.into(), published: 0, unheard: 0 })
    }

    /// Publishes a message, also if no process has the name open.
    pub(crate) async fn publish(
        &mut self,
        headers: Headers,
        message: Payload,
    ) -> Result<(), SendError<Payload>> {
        let copies = match self.subjects.publish_with(&self.subject, headers, message).await {
            Ok(copies) => copies,
            Err(PublishError::Send(error)) => return Err(error),
            Err(error) => {
                let reason = error.to_string();
                return Err(SendError::Encode { value: error.into_inner(), reason });
            }
        };

        self.published += 1;
        if copies == 0 {
            self.unheard += 1;
        }
        Ok(())
    }

    /// Waits until the receivers that can be reached have their copies. A shutdown would give plain receivers with
    /// `may_miss` less than a second, however steadily they take them.
    pub(crate) async fn wait_until_taken(&self) {
        // The two run together, so that a silent receiver is waited for only once. The flush fails if some copies were
        // lost, which the ledger shows anyway.
        let (_lost, ()) = tokio::join!(self.subjects.flush(), self.wait_while_copies_settle());
    }

    /// Waits until all copies are settled, or none has been for [`PROGRESS_TIMEOUT`]. Unlike a flush, this includes those
    /// for receivers with `may_miss`.
    async fn wait_while_copies_settle(&self) {
        let mut in_flight = self.ledger().in_flight;
        let mut last_progress = Instant::now();
        while in_flight > 0 && last_progress.elapsed() < PROGRESS_TIMEOUT {
            sleep(LEDGER_INTERVAL).await;

            let left = self.ledger().in_flight;
            if left < in_flight {
                last_progress = Instant::now();
            }
            in_flight = left;
        }
    }

    pub(crate) fn ledger(&self) -> Ledger {
        self.node.ledger(self.subjects.name().as_str())
    }

    /// Returns how many messages were published.
    pub(crate) fn published(&self) -> u64 {
        self.published
    }

    /// Warns of messages without a copy, and of copies that were not taken. Returns the number of those copies.
    pub(crate) fn report_misses(&self, ledger: &Ledger) -> u64 {
        if self.unheard > 0 {
            let name = Quoted(self.subjects.name().as_str());
            warn!(target: TARGET, messages = self.unheard, "messages have reached no process: none had {name} open, or had room for them");
        }

        let untaken = ledger.accepted.saturating_sub(ledger.taken);
        if untaken > 0 {
            warn!(target: TARGET, copies = untaken, "copies were not confirmed: their subscribers were silent, have left, or could not decode them");
        }
        untaken
    }
}
