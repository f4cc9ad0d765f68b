//! Stores arriving messages in the inbox, from other nodes and from local senders.

use std::sync::Arc;

use super::{Core, InLane, with_node_entries};
use crate::{
    inbox::{AnnouncedType, Batch, Body, InPlace},
    lane::{Arrival, ArrivalBody, Epoch, ErasedQueue, LaneFault, SlotId, Volume},
    wire::{Chunk, DataHeader, Flags, MessageType, Records, TypeSchema, Want},
};

impl Core {
    /// Stores the small messages of a frame, unless the lane is not in connection `epoch`. Returns an error if the
    /// sending node has violated the protocol.
    pub(crate) fn on_data(
        &mut self,
        slot: SlotId,
        epoch: Epoch,
        header: &DataHeader,
        records: Records,
        in_place: &InPlace,
    ) -> Result<(), LaneFault> {
        let Some(lane) = self.lanes.get_mut(&slot) else {
            return Ok(());
        };
        let records = in_place.keep_or_copy(records, self.queue.is_empty());
        let admit = |volume| self.window.on_received(slot, volume);
        let Some((arrival, bytes)) = lane.inbound.on_data(epoch, header, records, admit)? else {
            return Ok(());
        };
        self.deliver(slot, arrival, bytes)
    }

    /// As [`on_data`](Self::on_data), for a part of a large message, which is queued for the receiver after its last
    /// part.
    pub(crate) fn on_chunk(
        &mut self,
        slot: SlotId,
        epoch: Epoch,
        header: &DataHeader,
        chunk: Chunk,
    ) -> Result<(), LaneFault> {
        let Some(lane) = self.lanes.get_mut(&slot) else {
            return Ok(());
        };
        let (total, has_headers) = (chunk.total, chunk.flags.has(Flags::HEADERS));
        let max = self.max_message;
        let max = if has_headers { with_node_entries(max) } else { max };
        let chunk = Chunk { body: InPlace::put_piece(chunk.body), ..chunk };
        let admit = |volume| self.window.on_received(slot, volume);
        match lane.inbound.on_chunk(epoch, header, chunk, max, admit)? {
            Some(Some(arrival)) => self.deliver(slot, arrival, total),
            Some(None) | None => Ok(()),
        }
    }

    /// Queues messages for the receiver, or returns them if it is a worker that takes no new jobs. An error means that
    /// no correct node would have sent them now; the messages are handled regardless.
    fn deliver(&mut self, slot: SlotId, arrival: Arrival, bytes: u64) -> Result<(), LaneFault> {
        let Some(lane) = self.lanes.get(&slot) else {
            return Ok(());
        };
        let unconfirmed = lane.inbound.check_unconfirmed(self.window.max_unconfirmed());
        let from = lane.source.node();
        let body = match arrival.body {
            ArrivalBody::Records(records) => Body::Records(records),
            ArrivalBody::Large { flags, pieces } => Body::Single { flags, pieces, meta: None },
        };
        let count = u64::from(arrival.count);
        let first = lane.inbound.received() - count;
        let announced_type = lane.types.unverified();
        self.queue
            .push_back(Batch { slot, from, first, count, bytes, body, announced_type });
        let reports = self.on_jobs(slot, count);
        if self.takes_no_jobs {
            // They were on their way when the worker closed, and it may be gone by now.
            self.return_unbegun();
        }
        self.wake();
        unconfirmed.and(reports)
    }

    /// Whether the lane of a sender in this process still accepts messages: neither has the sender finished, nor has
    /// the receiver begun to close. `true` does not mean that there is credit.
    pub(crate) fn takes_local(&self, slot: SlotId) -> bool {
        self.lanes.get(&slot).is_some_and(|lane| !lane.ended)
    }

    /// Stores a message of a sender in this process. The caller has checked that there is credit, and that the lane
    /// [accepts](Self::takes_local) the message. `announced_type`: that of an encoded message, if it
    /// must be compared with the receiver's. `put` gets the last batch if that is of the same lane, and an empty
    /// queue for reuse, if there is one. It appends the message to the batch, or returns the body of a new one.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn put_local(
        &mut self,
        slot: SlotId,
        bytes: u64,
        announced_type: Option<Arc<AnnouncedType>>,
        put: impl FnOnce(Option<&mut Body>, &mut Option<Box<dyn ErasedQueue>>) -> Option<Body>,
    ) {
        let Some(lane) = self.lanes.get_mut(&slot) else {
            return;
        };
        let first = lane.inbound.received();
        lane.inbound.receive_local(1);
        let from = lane.source.node();
        self.window.on_received_local(slot, Volume::new(1, bytes));
        let mut last = self.queue.back_mut().filter(|batch| batch.slot == slot);
        let body = put(last.as_mut().map(|batch| &mut batch.body), &mut self.spare);
        if let Some(body) = body {
            self.queue.push_back(Batch {
                slot,
                from,
                first,
                count: 1,
                bytes,
                body,
                announced_type,
            });
        } else if let Some(batch) = last {
            batch.count += 1;
            batch.bytes += bytes;
        }
        if self.is_worker {
            let _local = self.on_jobs(slot, 1);
        }
        if self.window.excess() > 0 {
            // Other lanes may have unused slots.
            self.balance(None);
        }
        self.wake();
    }

    /// The type of the next message of a sender in this process, whose trace this is, and of others after it.
    pub(crate) fn describe_local(&self, slot: SlotId, trace: &[u8]) -> Option<Arc<AnnouncedType>> {
        let (inbox, lane) = (self.inbox.upgrade()?, self.lanes.get(&slot)?);
        let (from, next) = (lane.source.node(), lane.inbound.received());
        Some(Arc::new(AnnouncedType::new(&inbox.namespace, from, next, trace)))
    }

    /// Records the type that the sending node has announced for the next messages of a lane. The receiver compares it
    /// with its own type when it decodes them.
    pub(crate) fn on_message_type(
        &mut self,
        slot: SlotId,
        epoch: Epoch,
        message_type: &MessageType,
    ) {
        let Some(lane) = self.lanes.get_mut(&slot) else {
            return;
        };
        if let Some(inbox) = self.inbox.upgrade().filter(|_| lane.inbound.is_attached(epoch)) {
            let (from, next) = (lane.source.node(), lane.inbound.received());
            lane.types.on_announced(message_type, |trace| {
                AnnouncedType::new(&inbox.namespace, from, next, trace)
            });
        }
    }

    /// As [`on_message_type`](Self::on_message_type), for a type with a schema.
    pub(crate) fn on_schema(&mut self, slot: SlotId, epoch: Epoch, schema: &TypeSchema) {
        let Some(lane) = self.lanes.get_mut(&slot) else {
            return;
        };
        if let Some(inbox) = self.inbox.upgrade().filter(|_| lane.inbound.is_attached(epoch)) {
            let from = lane.source.node();
            lane.types.on_schema(schema, |has_schema| {
                AnnouncedType::with_schema(&inbox.namespace, from, has_schema)
            });
        }
    }

    /// Handles a `Want`: the sending node returns credit, requests some, or asks for an early report of taken messages.
    /// Returns an error if no correct node can have sent it.
    pub(crate) fn on_want(
        &mut self,
        slot: SlotId,
        epoch: Epoch,
        want: &Want,
    ) -> Result<(), LaneFault> {
        // A lane that has ended has no credit to return.
        let speaks = |lane: &InLane| lane.inbound.is_attached(epoch) && !lane.ended;
        if !self.lanes.get(&slot).is_some_and(speaks) {
            return Ok(());
        }
        self.window.on_want(slot, want)?;
        self.balance(None);
        if self.window.is_ack_awaited(slot) {
            self.send_credit(slot);
        }
        Ok(())
    }

    /// Whether a sender in this process has sent more messages than it had credit for, and these wait.
    pub(crate) fn is_local_overdrawn(&self, slot: SlotId) -> bool {
        self.window.is_overdrawn(slot)
    }

    /// Whether a sender in this process has credit for all that it had sent when `received` was the sum.
    pub(crate) fn covers_local(&self, slot: SlotId, received: Volume) -> bool {
        self.window.covers(slot, received)
    }

    /// How much a sender in this process has sent.
    pub(crate) fn local_received(&self, slot: SlotId) -> Volume {
        self.window.received(slot)
    }

    /// How many messages a sender in this process has unused credit for, including credit that permits have reserved.
    pub(crate) fn local_credit(&self, slot: SlotId) -> u64 {
        self.window.unused(slot)
    }
}
