//! Sends, follows and relays [streams of broadcasts](crate::tree) on the connections of a node.
//!
//! On the origin, each router has a [`Source`]. A node that follows a stream has a [`Follower`] for it. Both keep the
//! stream's bytes in a [`Feeder`], which passes them on to the node's children.
//!
//! The *origin* is the node that broadcasts. A follower gets the stream in *parts* from its *parent*, which is the
//! origin or another follower. The origin's lanes then send it *references*, which name a range of the stream in place
//! of the bytes. The origin sends *orders*, and a follower answers with a *status*. Both carry a *ticket*, which tells
//! one stay of a node in the stream, from `Join` to `Leave`, from the next.
//!
//! The locks here come after a lane's lock and before an outbox's: first [`Streams`] or a [`Source`], then a follower,
//! then a feeder.

mod feeder;
mod follower;
mod source;

use std::{
    collections::BTreeMap,
    ops::RangeInclusive,
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use parking_lot::Mutex;

pub(crate) use self::source::Source;
use self::{feeder::Feeder, follower::Follower};
use super::{Shared, call_back::OtherPeers, current::CurrentConnection};
use crate::{
    Breach, NodeId,
    id::ConnectionNumber,
    link::ProtocolError,
    tree::StreamLog,
    wire::{Control, Order, Part, Reference, Status, StreamId, Ticket, TreeNote},
};

/// The maximum number of one peer's streams that this node follows at a time.
const MAX_FOLLOWED_STREAMS: usize = 1024;

/// The streams that a node sends or follows.
#[derive(Debug, Default)]
pub(super) struct Streams {
    /// This node's streams that have followers, by their numbers.
    sources: Mutex<BTreeMap<u64, Weak<Source>>>,
    /// The streams of other nodes that this node follows.
    followers: Mutex<BTreeMap<FollowerKey, Arc<Follower>>>,
    /// The memory of all followed streams, in bytes.
    memory: Arc<AtomicU64>,
}

/// Identifies a follower. By the order of the fields, the followers of one origin sort together, oldest connection
/// first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct FollowerKey {
    origin: NodeId,
    /// The connection to the origin.
    connection: ConnectionNumber,
    ticket: Ticket,
}

impl FollowerKey {
    /// The keys of the followers of one origin in its connections up to `last`.
    fn all_of(origin: NodeId, last: ConnectionNumber) -> RangeInclusive<Self> {
        let lowest = Ticket { stream: 0, serial: 0 };
        let highest = Ticket { stream: u64::MAX, serial: u64::MAX };

        let first = Self { origin, connection: ConnectionNumber::NONE, ticket: lowest };
        first..=Self { origin, connection: last, ticket: highest }
    }
}

impl Streams {
    /// The memory of all followed streams, in bytes.
    pub(super) fn memory(&self) -> u64 {
        self.memory.load(Relaxed)
    }

    fn source(&self, number: u64) -> Option<Arc<Source>> {
        self.sources.lock().get(&number)?.upgrade()
    }

    fn follower(&self, key: FollowerKey) -> Option<Arc<Follower>> {
        self.followers.lock().get(&key).cloned()
    }

    /// The follower with the newest ticket for a stream. Earlier ones only wait for their last references.
    fn newest(&self, stream: StreamId, connection: ConnectionNumber) -> Option<Arc<Follower>> {
        let key = |serial| FollowerKey {
            origin: stream.origin,
            connection,
            ticket: Ticket { stream: stream.number, serial },
        };
        let followers = self.followers.lock();
        let (_, newest) = followers.range(key(0)..=key(u64::MAX)).next_back()?;
        Some(newest.clone())
    }

    /// Passes an order from `connection` to its follower. `Join` creates that follower, and any other order without a
    /// follower is ignored.
    fn on_order(
        &self,
        origin: &PeerStreams,
        connection: ConnectionNumber,
        ticket: Ticket,
        order: Order,
    ) {
        let key = FollowerKey { origin: origin.id, connection, ticket };
        let mut followers = self.followers.lock();
        if let Some(follower) = followers.get(&key).cloned() {
            drop(followers);
            follower.on_order(&order);
            return self.drop_if_over(&follower);
        }

        let Order::Join { from, digest } = order else {
            return;
        };
        // The connection is checked under the lock, so that nothing is added after its followers were dropped.
        let Some(outbox) = origin.current.outbox_of(connection) else {
            return;
        };

        let followed = followers.range(FollowerKey::all_of(origin.id, connection)).count();
        let status = if followed < MAX_FOLLOWED_STREAMS {
            let log = StreamLog::new(from, digest);
            followers.insert(key, Follower::start(origin, &outbox, ticket, log, &self.memory));
            Status::Joined { may_relay: origin.shared.config.broadcasts.relay }
        } else {
            Status::Full
        };
        outbox.control(Control::Tree(TreeNote::Status(ticket, status)));
    }

    /// Drops a follower once it has left and all its references have arrived.
    fn drop_if_over(&self, follower: &Follower) {
        if follower.is_over() {
            self.followers.lock().remove(&follower.key());
        }
    }

    /// Stops and drops the followers of `origin` in its connections up to `last`.
    fn drop_followers(&self, origin: NodeId, last: ConnectionNumber) {
        let mut followers = self.followers.lock();
        let ended = followers.range(FollowerKey::all_of(origin, last));
        let keys: Vec<_> = ended.map(|(key, _)| *key).collect();
        for key in keys {
            if let Some(follower) = followers.remove(&key) {
                follower.stop();
            }
        }
    }
}

/// Passes what one peer says about streams to the node's [`Streams`]. Of the peer, it touches only the outbox of the
/// current connection.
pub(super) struct PeerStreams {
    id: NodeId,
    shared: Arc<Shared>,
    others: Weak<dyn OtherPeers>,
    current: Arc<CurrentConnection>,
}

impl PeerStreams {
    pub(super) fn new(
        id: NodeId,
        shared: Arc<Shared>,
        others: Weak<dyn OtherPeers>,
        current: Arc<CurrentConnection>,
    ) -> Self {
        Self { id, shared, others, current }
    }

    /// Handles a note from the peer. A note about a stream that has ended here is ignored.
    pub(super) fn on_note(&self, connection: ConnectionNumber, note: TreeNote) {
        let Some(others) = self.others.upgrade() else {
            return;
        };
        let streams = others.streams();

        match note {
            // The peer is the origin.
            TreeNote::Order(ticket, order) => streams.on_order(self, connection, ticket, order),
            // The peer is a follower, and this node the origin.
            TreeNote::Status(ticket, status) => {
                if let Some(source) = streams.source(ticket.stream) {
                    source.on_status(self.id, ticket, status);
                }
            }
            // The peer is a child of this node.
            TreeNote::Subscribe(stream, from) => {
                if let Some(feeder) = self.feeder_of(stream)
                    && let Some(outbox) = self.current.outbox_of(connection)
                {
                    feeder.subscribe(self.id, &outbox, from);
                }
            }
            TreeNote::Unsubscribe(stream) => {
                if let Some(feeder) = self.feeder_of(stream) {
                    feeder.unsubscribe(self.id, connection);
                }
            }
        }
    }

    /// The feeder of a stream that this node sends, or follows and may relay.
    fn feeder_of(&self, stream: StreamId) -> Option<Arc<Feeder>> {
        if stream.origin == self.shared.me.id {
            let others = self.others.upgrade()?;
            return Some(others.streams().source(stream.number)?.feeder());
        }

        if !self.shared.config.broadcasts.relay {
            return None;
        }
        Some(self.follower_of(stream)?.feeder())
    }

    /// This node's current follower of a stream. The origin of the stream need not be this peer.
    fn follower_of(&self, stream: StreamId) -> Option<Arc<Follower>> {
        let others = self.others.upgrade()?;
        let connection = others.get(stream.origin)?.connection();
        others.streams().newest(stream, connection)
    }

    /// Handles a part of a stream. It is ignored unless the peer is this node's parent for that stream.
    pub(super) fn on_part(&self, payload: &[u8]) -> Result<(), ProtocolError> {
        let part = Part::decode(payload)?;
        if let Some(follower) = self.follower_of(part.stream) {
            follower.on_part(self.id, part);
        }
        Ok(())
    }

    /// Returns the bytes for a reference. `None` if its connection has ended. `is_chunk`: other lanes will refer to the
    /// same range.
    pub(super) fn resolve(
        &self,
        connection: ConnectionNumber,
        reference: &Reference,
        is_chunk: bool,
    ) -> Result<Option<Bytes>, ProtocolError> {
        let Some(others) = self.others.upgrade() else {
            return Ok(None);
        };
        let streams = others.streams();

        let key = FollowerKey { origin: self.id, connection, ticket: reference.ticket };
        let Some(follower) = streams.follower(key) else {
            // Followers end with their connection, so only a reference in the current one is a violation.
            return match self.current.outbox_of(connection) {
                Some(_) => Err(unresolved(reference)),
                None => Ok(None),
            };
        };

        let body = follower.resolve(reference, is_chunk).ok_or_else(|| unresolved(reference))?;
        streams.drop_if_over(&follower);
        Ok(Some(body))
    }

    /// Stops following the peer's streams in its connections up to `last`. A frame whose reference comes later is
    /// dropped. Call this after the lanes were detached, so that they ignore the frames behind that gap too.
    pub(super) fn drop_followers(&self, last: ConnectionNumber) {
        if let Some(others) = self.others.upgrade() {
            others.streams().drop_followers(self.id, last);
        }
    }
}

/// The error for a reference to bytes that this node does not have.
fn unresolved(reference: &Reference) -> ProtocolError {
    let Reference { len, offset, .. } = reference;
    let what = format!("a reference to {len} bytes at {offset} of a stream, which are not here");
    ProtocolError::new(Breach::Future, what)
}

#[cfg(test)]
mod tests;
