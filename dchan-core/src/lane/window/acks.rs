//! Delayed acknowledgements: decides when taken messages must be reported to their sending nodes.

use super::{MAX_MESSAGES_IN_FRAME, SlotId, Window, slot::Slot};
use crate::lane::Volume;

impl Window {
    /// The credit that a lane was granted, counted from its beginning and with what it has returned in this connection.
    /// The caller sends it together with a report of the messages that were taken, which count as reported from now on.
    pub(crate) fn announce_limit(&mut self, id: SlotId) -> Volume {
        let Some(slot) = self.slots.get_mut(&id) else { return Volume::default() };
        slot.acked = slot.taken;
        slot.granted
    }

    /// Whether some taken messages have not been acknowledged to the sending node.
    pub(crate) fn has_unsent_ack(&self, id: SlotId) -> bool {
        self.slots.get(&id).is_some_and(Slot::has_unsent_ack)
    }

    /// Whether at least [`ACK_BATCH`](crate::lane::ACK_BATCH) messages or bytes were taken and not reported, so that
    /// the report does not wait for a heartbeat.
    pub(crate) fn has_full_ack_batch(&self, id: SlotId) -> bool {
        self.slots.get(&id).is_some_and(Slot::has_full_ack_batch)
    }

    /// Whether the sending node waits for a report of messages that were taken.
    pub(crate) fn is_ack_awaited(&self, id: SlotId) -> bool {
        self.slots
            .get(&id)
            .is_some_and(|slot| slot.has_unsent_ack() && slot.acked.messages < slot.flush_below)
    }

    /// Returns the maximum number of messages that a correct sending node can send before it confirms an earlier
    /// report. Each frame confirms what the node knows, and the node is never granted more than the capacity beyond
    /// that.
    pub(crate) fn max_unconfirmed(&self) -> u64 {
        self.capacity.messages + MAX_MESSAGES_IN_FRAME
    }
}
