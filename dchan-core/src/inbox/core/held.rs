//! Batches that stay unsettled while the receiver goes on to the next one.
//!
//! With `settle_on_next`, one `recv_many` returns the messages of several batches, and only the next call settles them.
//! All but the last of these batches are *held* until then.

use super::{Core, State};
use crate::{
    inbox::Batch,
    lane::{AccountId, Volume},
};

/// A batch that a closing receiver has begun.
pub(crate) struct BegunBatch {
    /// The unsettled messages that the application keeps.
    pub(crate) taken: Volume,
    /// The messages behind them.
    pub(crate) rest: Batch,
}

impl Core {
    /// Holds the current batch, of which the application has got all messages, and returns the next one. Changes
    /// nothing if no batch can follow.
    pub(crate) fn hold_batch(&mut self) -> Option<Batch> {
        // The receiver drops a retained broadcast that is stale. As a value, it could then not go back to its sender
        // together with the messages before it.
        if self.state == State::Stopped || self.queue.front()?.begins_with_retained_value() {
            return None;
        }

        self.held.extend(self.current.take());
        self.next_batch()
    }

    /// Settles all held batches as taken. This must precede settling any message of the current batch.
    pub(crate) fn settle_held(&mut self) {
        for batch in std::mem::take(&mut self.held) {
            self.settle_taken(batch.account, batch.total.saturating_sub(batch.settled));
            self.ack_soon(batch.account);
        }

        // Only the current batch makes sure of an acknowledgement with the next heartbeat.
        self.send_pending_acks();
    }

    /// Closes the receiver, and hands back all messages that the application does not keep. `begun` has the held batches
    /// and the current one, oldest first.
    pub(crate) fn hand_back_begun(&mut self, begun: Vec<BegunBatch>) {
        // A node that stops settles all that the application has got.
        if self.state != State::Stopped {
            self.held.clear();
            for batch in &begun {
                self.settle_taken(batch.rest.account, batch.taken);
            }
        }

        for batch in begun.into_iter().rev() {
            self.queue.push_front(batch.rest);
        }
        let oldest = self.queue.pop_front();
        self.hand_back(oldest, State::Closed);
    }

    fn settle_taken(&mut self, account: AccountId, taken: Volume) {
        if taken.messages > 0 {
            self.settle_messages(account, taken, None);
        }
    }
}
