//! Dead letters: jobs that have finally failed, together with the failure reason.
//!
//! With `dchan send --dead-letters`, the node sends them to a second channel by itself. A *ledger* is the node's count
//! for one channel: of the messages that it has *accepted* for sending, and of those that receivers have *taken*.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use dchan::{Namespace, Node, OpenError, Sender, core::DeadLetter};
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use crate::stalls::StallReporter;

/// Watches the channel that the dead letters of another sender go to. This process keeps them until they are taken.
#[derive(Debug)]
pub(crate) struct DeadLetterSender(Sender<DeadLetter<Bytes>>);

impl DeadLetterSender {
    /// Opens a sender of the dead letter channel `channel`. It sends nothing itself: its ledger counts the dead letters
    /// that this node sends there.
    pub(crate) async fn open(node: &Node, channel: &Namespace) -> Result<Self, OpenError> {
        node.sender(channel.as_str()).await.map(Self)
    }

    /// Waits until this node has sent `count` dead letters since its start, and each is taken or lost. Logs what it
    /// waits for.
    pub(crate) async fn wait_until_taken(&self, count: u64, node: &Node) {
        let stalls = StallReporter::new(node.clone(), self.0.namespace().clone(), Arc::default());
        let _stalls = AbortOnDropHandle::new(tokio::spawn(stalls.run()));

        // `count` comes from the other sender's ledger, which counts a failed job a moment before its dead letter is
        // accepted. A flush before that would not wait for the dead letter.
        while self.0.ledger().accepted < count {
            sleep(Duration::from_millis(1)).await;
        }

        // Lost dead letters are reported at the end.
        let _lost = self.0.flush().await;
    }

    /// How many dead letters of this node are not known to be taken: those that are lost, and those on their way.
    pub(crate) fn untaken(&self) -> u64 {
        let ledger = self.0.ledger();
        ledger.accepted - ledger.taken
    }
}
