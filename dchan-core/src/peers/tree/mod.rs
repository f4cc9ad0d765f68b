//! Sends, follows and relays [streams of broadcasts](crate::tree) on the connections of a node.
//!
//! The locks here come after a lane's lock and before an outbox's: first [`Streams`] or a [`Source`], then a follower,
//! then a feeder.

mod feeder;
mod follower;
mod source;

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak, atomic::AtomicU64},
};

use bytes::Bytes;
use parking_lot::Mutex;

pub(crate) use self::source::Source;
use self::{feeder::Feeder, follower::Follower};
use super::Peer;
use crate::{
    Breach, NodeId,
    lane::Epoch,
    link::ProtocolError,
    wire::{Control, Order, Part, Reference, Status, StreamId, Ticket, TreeNote},
};

/// The maximum number of one peer's streams that this node follows at a time.
const MAX_FOLLOWED_STREAMS: usize = 1024;

/// The streams that a node sends or follows.
#[derive(Debug, Default)]
pub(super) struct Streams {
    /// This node's streams that have followers, by their numbers.
    sources: Mutex<BTreeMap<u64, Weak<Source>>>,
    /// By the origin, its connection, and the ticket.
    followers: Mutex<BTreeMap<(NodeId, Epoch, Ticket), Arc<Follower>>>,
    /// The memory of all followed streams, in bytes.
    memory: Arc<AtomicU64>,
}

impl Streams {
    /// The memory of all followed streams, in bytes.
    pub(super) fn memory(&self) -> u64 {
        self.memory.load(std::sync::atomic::Ordering::Relaxed)
    }

    fn source(&self, number: u64) -> Option<Arc<Source>> {
        self.sources.lock().get(&number)?.upgrade()
    }

    /// The follower with the newest ticket for a stream. Earlier ones only wait for their last references.
    fn newest(&self, stream: StreamId, epoch: Epoch) -> Option<Arc<Follower>> {
        let key = |serial| (stream.origin, epoch, Ticket { stream: stream.number, serial });
        self.followers
            .lock()
            .range(key(0)..=key(u64::MAX))
            .next_back()
            .map(|(_, it)| it.clone())
    }

    /// Drops a follower once it has left and all its references have arrived.
    fn drop_if_over(&self, follower: &Follower) {
        if follower.is_over() {
            self.followers.lock().remove(&follower.key());
        }
    }
}

/// The keys of the followers of one origin in its connections up to `last`.
fn keys_of(origin: NodeId, last: Epoch) -> std::ops::RangeInclusive<(NodeId, Epoch, Ticket)> {
    let ticket = |number| Ticket { stream: number, serial: number };
    (origin, 0, ticket(0))..=(origin, last, ticket(u64::MAX))
}

impl Peer {
    /// Handles a note from the peer. One about a stream that has ended here is ignored.
    pub(super) fn on_tree_note(self: &Arc<Self>, epoch: Epoch, note: TreeNote) {
        let Some(others) = self.others.upgrade() else {
            return;
        };
        let streams = others.streams();
        match note {
            TreeNote::Order(ticket, order) => self.on_order(streams, epoch, ticket, order),
            TreeNote::Status(ticket, status) => {
                streams
                    .source(ticket.stream)
                    .inspect(|it| it.on_status(self.id, ticket, status));
            }
            TreeNote::Subscribe(stream, from) => {
                if let Some((feeder, outbox)) = self.feeder_of(stream).zip(self.outbox_of(epoch)) {
                    feeder.subscribe(self.id, &outbox, from);
                }
            }
            TreeNote::Unsubscribe(stream) => {
                self.feeder_of(stream).inspect(|feeder| feeder.unsubscribe(self.id, epoch));
            }
        }
    }

    fn on_order(self: &Arc<Self>, streams: &Streams, epoch: Epoch, ticket: Ticket, order: Order) {
        let (key, mut followers) = ((self.id, epoch, ticket), streams.followers.lock());
        if let Some(follower) = followers.get(&key).cloned() {
            drop(followers);
            follower.on_order(&order);
            return streams.drop_if_over(&follower);
        }
        // Checked under the lock, so that nothing is added after the connection's followers were dropped.
        let (Order::Join { from, digest }, Some(outbox)) = (order, self.outbox_of(epoch)) else {
            return;
        };
        let status = if followers.range(keys_of(self.id, epoch)).count() < MAX_FOLLOWED_STREAMS {
            let log = crate::tree::StreamLog::new(from, digest);
            followers.insert(key, Follower::start(self, &outbox, ticket, log, &streams.memory));
            Status::Joined { may_relay: self.shared.config.broadcasts.relay }
        } else {
            Status::Full
        };
        outbox.control(Control::Tree(TreeNote::Status(ticket, status)));
    }

    /// The feeder of a stream that this node sends, or follows and may relay.
    fn feeder_of(&self, stream: StreamId) -> Option<Arc<Feeder>> {
        if stream.origin == self.shared.me.id {
            return Some(self.others.upgrade()?.streams().source(stream.number)?.feeder());
        }
        let follower = self.follower_of(stream).filter(|_| self.shared.config.broadcasts.relay)?;
        Some(follower.feeder())
    }

    fn follower_of(&self, stream: StreamId) -> Option<Arc<Follower>> {
        let others = self.others.upgrade()?;
        others.streams().newest(stream, others.get(stream.origin)?.epoch())
    }

    /// Handles a part of a stream. It is ignored unless the peer is this node's parent for that stream.
    pub(super) fn on_part(&self, payload: &[u8]) -> Result<(), ProtocolError> {
        let part = Part::decode(payload)?;
        self.follower_of(part.stream)
            .inspect(|follower| follower.on_part(self.id, part));
        Ok(())
    }

    /// Returns the bytes for a reference. `None` if its connection has ended. `is_chunk`: other lanes will refer to the
    /// same range.
    pub(super) fn resolve(
        &self,
        epoch: Epoch,
        reference: &Reference,
        is_chunk: bool,
    ) -> Result<Option<Bytes>, ProtocolError> {
        let Some(others) = self.others.upgrade() else {
            return Ok(None);
        };
        let (streams, key) = (others.streams(), (self.id, epoch, reference.ticket));
        let Some(follower) = streams.followers.lock().get(&key).cloned() else {
            return self.outbox_of(epoch).map_or(Ok(None), |_| Err(unresolved(reference)));
        };
        let body = follower.resolve(reference, is_chunk).ok_or_else(|| unresolved(reference))?;
        streams.drop_if_over(&follower);
        Ok(Some(body))
    }

    /// Stops following the peer's streams in its connections up to `last`. Call this after the lanes were detached, so
    /// that they ignore what follows a reference that is not resolved.
    pub(super) fn drop_followers(&self, last: Epoch) {
        let Some(others) = self.others.upgrade() else {
            return;
        };
        let mut followers = others.streams().followers.lock();
        let keys: Vec<_> = followers.range(keys_of(self.id, last)).map(|(key, _)| *key).collect();
        keys.iter()
            .filter_map(|key| followers.remove(key))
            .for_each(|follower| follower.stop());
    }
}

fn unresolved(reference: &Reference) -> ProtocolError {
    let Reference { len, offset, .. } = reference;
    let what = format!("a reference to {len} bytes at {offset} of a stream, which are not here");
    ProtocolError::new(Breach::Future, what)
}

#[cfg(test)]
mod tests;
