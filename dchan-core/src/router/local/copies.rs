//! Delivers broadcast copies to a receiver in the same process.

use super::LocalLane;
use crate::{
    inbox::Stream,
    lane::Message,
    router::{LocalItem, values::Payload},
    wire::ReceiverKind,
};

impl LocalLane {
    /// Returns the kind of receiver.
    pub(in crate::router) fn kind(&self) -> ReceiverKind {
        self.kind
    }

    /// Whether the receiver has buffer capacity for a copy that it may miss. Requests credit if the lane has none,
    /// because other lanes may hold all of it unused. For the lock, see [`admit_copy_or_ask`](Self::admit_copy_or_ask).
    pub(in crate::router) fn admit_missable_or_ask(&self) -> bool {
        self.inbox.with_deferred_effects(|core| {
            if self.free(core) == 0 {
                core.request_local_credit(self.slot);
            }
            self.free(core) > 0 || (self.is_open() && core.has_room())
        })
    }

    /// Whether the lane may accept a copy, which may go ahead of the credit once the copy before it is covered. If not,
    /// requests credit. The caller holds the lock of the router's state, and calls
    /// [`run_deferred_effects`](Self::run_deferred_effects) once that is free.
    pub(in crate::router) fn admit_copy_or_ask(&self) -> bool {
        self.inbox.with_deferred_effects(|core| {
            let is_covered = core.covers_local(self.slot, self.copied.lock().end());
            let admits = self.free(core) > 0 || is_covered;
            if !admits {
                core.request_local_credit(self.slot);
            }
            admits
        })
    }

    /// Puts a copy into the inbox, and counts it. Returns it if the receiver accepts no more messages. For the lock, see
    /// [`admit_copy_or_ask`](Self::admit_copy_or_ask).
    pub(in crate::router) fn put_copy(
        &self,
        value: &mut dyn Payload,
        item: LocalItem<()>,
    ) -> Result<(), LocalItem<()>> {
        self.inbox.with_deferred_effects(|core| {
            if !self.is_open() || !core.takes_local(self.slot) {
                return Err(item);
            }
            self.append(core, value, item);
            self.copied.lock().on_copy(core.local_received(self.slot));
            Ok(())
        })
    }

    /// As [`put_copy`](Self::put_copy), for the kept broadcast.
    pub(in crate::router) fn put_kept(&self, copy: Message) -> Result<(), Box<Message>> {
        self.inbox.with_deferred_effects(|core| {
            self.adopt_in(core, copy)?;
            self.copied.lock().on_copy(core.local_received(self.slot));
            Ok(())
        })
    }

    /// Returns the number that follows the last message other than a broadcast copy.
    pub(in crate::router) fn end_of_others(&self) -> u64 {
        self.inbox
            .read(|core| self.copied.lock().end_of_others(core.local_received(self.slot).messages))
    }

    /// Tells the receiver that it has missed the broadcasts of `stream` between its last one and the number `next`. Returns
    /// `false`, and does nothing, while messages are unsettled: the receiver must have counted its last one.
    pub(in crate::router) fn tell_missed(&self, stream: Stream, next: u64) -> bool {
        let is_settled = self.ledger().in_flight == 0;
        if is_settled {
            self.inbox.missed.record(stream, next);
        }
        is_settled
    }
}
