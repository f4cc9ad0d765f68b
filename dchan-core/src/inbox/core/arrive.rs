//! Stores arriving messages in the inbox, from other nodes and from local senders.
//!
//! A *local* sender is one in this process. It uses credit like a sending node, but reads that credit directly, through
//! the methods at the end of this file.

use std::sync::Arc;

use super::{Core, with_node_entries};
use crate::{
    id::ConnectionNumber,
    inbox::{AnnouncedType, Batch, Body, InPlace},
    lane::{AccountId, Arrival, ArrivalBody, ChunkOutcome, ErasedQueue, LaneFault, Volume},
    wire::{Chunk, DataHeader, Flags, Records, TypeSchema, Want},
};

impl Core {
    /// Stores the small messages of a frame, unless the lane is not in `connection`. Returns an error if the sending
    /// node has violated the protocol.
    pub(crate) fn on_data(
        &mut self,
        account: AccountId,
        connection: ConnectionNumber,
        header: &DataHeader,
        records: Records,
        in_place: &InPlace,
    ) -> Result<(), LaneFault> {
        let Some(lane) = self.lanes.get_mut(&account) else {
            return Ok(());
        };

        let has_caught_up = self.queue.is_empty();
        let records = in_place.keep_or_copy(records, has_caught_up);
        let admit = |volume| self.window.on_received(account, volume);
        let Some((arrival, bytes)) = lane.inbound.on_data(connection, header, records, admit)?
        else {
            return Ok(());
        };

        self.enqueue(account, arrival, bytes)
    }

    /// As [`on_data`](Self::on_data), for a part of a large message, which is queued for the receiver after its last
    /// part.
    pub(crate) fn on_chunk(
        &mut self,
        account: AccountId,
        connection: ConnectionNumber,
        header: &DataHeader,
        chunk: Chunk,
    ) -> Result<(), LaneFault> {
        let Some(lane) = self.lanes.get_mut(&account) else {
            return Ok(());
        };

        // The entries that the sending node adds to the headers do not count against the size limit.
        let max = if chunk.flags.has(Flags::HEADERS) {
            with_node_entries(self.max_message)
        } else {
            self.max_message
        };
        let total = chunk.total;
        let chunk = Chunk { body: InPlace::keep_or_copy_chunk(chunk.body), ..chunk };

        let admit = |volume| self.window.on_received(account, volume);
        match lane.inbound.on_chunk(connection, header, chunk, max, admit)? {
            ChunkOutcome::Completed(arrival) => self.enqueue(account, arrival, total),
            ChunkOutcome::Stored => {
                self.window.on_large_part(account, total);
                Ok(())
            }
            ChunkOutcome::Ignored => Ok(()),
        }
    }

    /// Queues messages for the receiver, or returns them if it is a worker that takes no new jobs. An error means that
    /// no correct node would have sent them now; the messages are handled regardless.
    fn enqueue(
        &mut self,
        account: AccountId,
        arrival: Arrival,
        bytes: u64,
    ) -> Result<(), LaneFault> {
        let Some(lane) = self.lanes.get(&account) else {
            return Ok(());
        };
        // The lane lists its undecodable messages until the sending node confirms them. A node that only goes on
        // sending would make that list grow without bound.
        let acks_confirmed = lane.inbound.check_unconfirmed(self.window.max_unconfirmed());

        let from = lane.source.node();
        let body = match arrival.body {
            ArrivalBody::Records(records) => Body::Records(records),
            ArrivalBody::Large { flags, pieces } => Body::Single { flags, pieces, meta: None },
        };
        let count = u64::from(arrival.count);
        // The lane has counted these messages already.
        let first = lane.inbound.received() - count;
        let announced_type = lane.types.unverified();
        self.queue
            .push_back(Batch { account, from, first, count, bytes, body, announced_type });

        let reports_confirmed = self.on_jobs(account, count);
        if !self.is_worker && self.window.has_credit_waiters() {
            // The messages may have filled the share of their lane, which then gets the headroom.
            self.balance(None);
        }
        if self.takes_no_jobs {
            // The jobs were in transit when the worker closed, and the worker may be gone by now.
            self.return_unbegun();
        }
        self.wake();

        acks_confirmed.and(reports_confirmed)
    }

    /// Whether the lane of a sender in this process still accepts messages: neither has the sender finished, nor has
    /// the receiver begun to close. `true` does not mean that there is credit.
    pub(crate) fn takes_local(&self, account: AccountId) -> bool {
        self.lanes.get(&account).is_some_and(|lane| !lane.ended)
    }

    /// Stores a message of a sender in this process. The caller has checked that there is credit, and that the lane
    /// [accepts](Self::takes_local) the message. `announced_type` is the type of an encoded message, if it must be
    /// compared with the receiver's.
    ///
    /// `put` gets the body of the last batch, if that is of the same lane, and the spare queue of values. It either
    /// appends the message to that body and returns `None`, or returns the body of a new batch.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn put_local(
        &mut self,
        account: AccountId,
        bytes: u64,
        announced_type: Option<Arc<AnnouncedType>>,
        put: impl FnOnce(Option<&mut Body>, &mut Option<Box<dyn ErasedQueue>>) -> Option<Body>,
    ) {
        let Some(lane) = self.lanes.get_mut(&account) else {
            return;
        };

        let first = lane.inbound.received();
        lane.inbound.receive_local(1);
        let from = lane.source.node();
        self.window.on_received_local(account, Volume::new(1, bytes));

        let mut last = self.queue.back_mut().filter(|batch| batch.account == account);
        let body = put(last.as_mut().map(|batch| &mut batch.body), &mut self.spare);
        if let Some(body) = body {
            self.queue.push_back(Batch {
                account,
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
            // This fails only for unconfirmed reports, and a local sender gets no reports.
            let _cannot_fail = self.on_jobs(account, 1);
        }
        if self.window.excess() > 0 {
            // The worker has more jobs than slots, because a job that can go to no other worker may be sent ahead of
            // the credit. Other lanes may have unused slots, which can be reclaimed for it.
            self.balance(None);
        }
        self.wake();
    }

    /// Records the type that the sending node has announced for the next messages of a lane. The receiver converts
    /// them to its own type when it decodes them.
    pub(crate) fn on_schema(
        &mut self,
        account: AccountId,
        connection: ConnectionNumber,
        schema: &TypeSchema,
    ) {
        if let Some(lane) = self.lanes.get_mut(&account)
            && lane.inbound.is_attached(connection)
        {
            lane.types.on_schema(lane.source.node(), schema);
        }
    }

    /// Records that the sending node does not know the type of the next messages of a lane.
    pub(crate) fn on_unknown_type(&mut self, account: AccountId, connection: ConnectionNumber) {
        if let Some(lane) = self.lanes.get_mut(&account)
            && lane.inbound.is_attached(connection)
        {
            lane.types.on_unknown(lane.source.node());
        }
    }

    /// Handles a `Want`: the sending node returns credit, requests some, or asks for an early acknowledgement.
    /// Returns an error if no correct node can have sent it.
    pub(crate) fn on_want(
        &mut self,
        account: AccountId,
        connection: ConnectionNumber,
        want: &Want,
    ) -> Result<(), LaneFault> {
        let Some(lane) = self.lanes.get(&account) else {
            return Ok(());
        };
        // A lane that has ended has no credit to return.
        if !lane.inbound.is_attached(connection) || lane.ended {
            return Ok(());
        }

        self.window.on_want(account, want)?;
        self.balance(None);
        if self.window.is_ack_awaited(account) {
            self.send_credit(account);
        }
        Ok(())
    }

    /// Whether a sender in this process has sent more messages than it had credit for, and these wait.
    pub(crate) fn is_local_overdrawn(&self, account: AccountId) -> bool {
        self.window.is_overdrawn(account)
    }

    /// Whether a sender in this process has credit for its messages up to `received`, which is an earlier result of
    /// [`local_received`](Self::local_received).
    pub(crate) fn covers_local(&self, account: AccountId, received: Volume) -> bool {
        self.window.covers(account, received)
    }

    /// How much a sender in this process has sent.
    pub(crate) fn local_received(&self, account: AccountId) -> Volume {
        self.window.received(account)
    }

    /// How many messages a sender in this process has unused credit for, including credit that permits have reserved.
    pub(crate) fn local_credit(&self, account: AccountId) -> u64 {
        self.window.unused(account)
    }
}
