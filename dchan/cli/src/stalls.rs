//! Reports why a sender makes no progress.
//!
//! A message is *waiting* from when it is read until the sender *accepts* it. It is then *in flight* until a receiver
//! has *taken* it, that is, handed it to its application, or until it is lost. The node's *ledger* counts all but the
//! waiting ones.

use std::sync::Arc;

use dchan::{Namespace, Node};
use tracing::info;

use crate::{escape::Quoted, input_counts::InputCounts, log::TARGET, wait_report::REPORT_AFTER};

/// Logs what a sender waits for, if it waits for long.
#[derive(Debug)]
pub(crate) struct StallReporter {
    node: Node,
    namespace: Namespace,
    counts: Arc<InputCounts>,
}

/// Why a sender waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stall {
    NoReceiver,
    /// No receiver has room for another message.
    NoCredit,
    /// Receivers have the messages, and have not taken them.
    NotTaken,
}

/// A sender that waits, and its counts. If two samples in a row are equal, it has made no progress between them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Sample {
    stall: Stall,
    accepted: u64,
    taken: u64,
}

impl StallReporter {
    pub(crate) fn new(node: Node, namespace: Namespace, counts: Arc<InputCounts>) -> Self {
        Self { node, namespace, counts }
    }

    /// Logs why the sender waits whenever it makes no progress for [`REPORT_AFTER`], each reason once. Never returns.
    pub(crate) async fn run(self) {
        let mut previous = None;
        let mut reported = Vec::new();

        loop {
            let ledger = self.node.ledger(self.namespace.as_str());
            let stall = self.find_stall(ledger.accepted, ledger.in_flight);
            let current =
                stall.map(|stall| Sample { stall, accepted: ledger.accepted, taken: ledger.taken });

            if let Some(stall) = stall
                && current == previous
                && !reported.contains(&stall)
            {
                reported.push(stall);
                self.report(stall, ledger.in_flight);
            }

            previous = current;
            tokio::time::sleep(REPORT_AFTER).await;
        }
    }

    /// Returns what a sender with these counts in its ledger waits for, or `None` if it has nothing to deliver.
    fn find_stall(&self, accepted: u64, in_flight: u64) -> Option<Stall> {
        let waiting = self.counts.waiting(accepted);
        let view = self.node.view();
        let has_receivers = view.borrow().receivers_of(&self.namespace).next().is_some();

        if waiting + in_flight == 0 {
            None
        } else if !has_receivers {
            Some(Stall::NoReceiver)
        } else if waiting > 0 {
            Some(Stall::NoCredit)
        } else {
            Some(Stall::NotTaken)
        }
    }

    fn report(&self, stall: Stall, in_flight: u64) {
        let name = Quoted(self.namespace.as_str());
        match stall {
            Stall::NoReceiver => info!(target: TARGET, "no receiver for {name} yet"),
            Stall::NoCredit => info!(target: TARGET, "no receiver of {name} has room for more yet"),
            Stall::NotTaken => {
                let messages = match in_flight {
                    1 => "a message".into(),
                    count => format!("{count} messages"),
                };
                info!(target: TARGET, "receivers of {name} have {messages} that they have not taken yet");
            }
        }
    }
}
