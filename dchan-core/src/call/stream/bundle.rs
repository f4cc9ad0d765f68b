//! Sends the small items of a burst in one response (rule `stream-bundles`).
//!
//! For a small item, the head of a response and the lane's work for a message cost more than the item does. A *bundle* has
//! them once for many items. It holds credit of its lane from its first item on, so sending it never has to wait.

use std::{
    collections::BTreeSet,
    convert::Infallible,
    sync::{Arc, Once},
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use postcard::ser_flavors::Flavor;
use serde::{Deserialize, Serialize};
use tokio::{sync::Notify, time::sleep};

use super::{buffer::LENGTH_BYTES, outlet::ItemMessage};
use crate::{
    call::{
        Calls,
        envelope::{Response, Status},
        running::CallKey,
    },
    codec::schema::SentSchema,
    router::{Outgoing, Reserved, Router, Unassigned, encode_ahead, log_len_for},
    wire::Flags,
};

/// Larger items gain little from a bundle.
pub(super) const MAX_BUNDLED_ITEM_BYTES: usize = 1024;
/// The caller keeps this schema for each stream, so a type with a larger one is not bundled.
pub(super) const MAX_BUNDLED_SCHEMA_BYTES: usize = 4096;
/// A bundle is sent once its items have this size.
const FULL_BUNDLE_BYTES: usize = 16 * 1024;
/// No bundle is larger, even with its last item and a schema. Every receiver accepts this size, but a node's own limit may
/// be lower.
const MAX_BUNDLE_BYTES: u64 = 32 * 1024;
/// How soon the task looks again at a bundle to which an item was being added.
const RETRY_DELAY: Duration = Duration::from_millis(1);

/// The body of a response with several items.
#[derive(Serialize, Deserialize)]
pub(super) struct Bundle {
    /// The entries of the items' schema that the earlier bundles of the stream lack.
    pub(super) schema_update: Bytes,
    /// The encoded items, each behind its length.
    pub(super) items: Bytes,
}

/// A bundle that takes further items. It must be [sent](Self::send), which releases its credit.
pub(super) struct OpenBundle {
    reserved: Reserved,
    /// The number of its first item.
    first: u64,
    items: Vec<u8>,
    /// The end of the last whole item. A `Serialize` that has failed or panicked leaves bytes behind it.
    end: usize,
    schema: Arc<SentSchema>,
    /// How much of the schema describes the items.
    schema_len: usize,
    last_shape: Option<u64>,
}

impl OpenBundle {
    /// Begins a bundle for items like this one, from the number `first` on. `None` if their type is written with names, if
    /// the lane has no credit, or if this node sends no messages of that size.
    pub(super) fn begin(router: &Router, item: &dyn ItemMessage, first: u64) -> Option<Self> {
        let schema = SentSchema::of(item.value()?.sent_type());
        if schema.is_named() || router.max_message() < MAX_BUNDLE_BYTES {
            return None;
        }

        let reserved = router.reserve().ok()?;
        Some(Self {
            reserved,
            first,
            items: Vec::new(),
            end: 0,
            schema,
            schema_len: 0,
            last_shape: None,
        })
    }

    /// Adds an item, and returns its size. `None` if the item needs a response of its own, which also reports its faults.
    #[inline]
    pub(super) fn add(&mut self, item: &dyn ItemMessage) -> Option<u64> {
        self.items.truncate(self.end);
        self.items.extend_from_slice(&[0; LENGTH_BYTES]);
        let shape = encode_ahead(|| item.encode(Appender(&mut self.items), &self.schema))?;

        let start = self.end + LENGTH_BYTES;
        let len = self.items.len() - start;
        if len > MAX_BUNDLED_ITEM_BYTES {
            return None;
        }
        if self.last_shape != Some(shape) {
            self.on_shape(item, shape)?;
        }

        self.items[self.end..start].copy_from_slice(&(len as u16).to_le_bytes());
        self.end = self.items.len();
        Some(len as u64)
    }

    /// Extends the schema by what an item of this shape needs. `None` if no small schema describes it.
    fn on_shape(&mut self, item: &dyn ItemMessage, shape: u64) -> Option<()> {
        let schema_len = log_len_for(item.value()?, shape).ok()?;
        if schema_len > MAX_BUNDLED_SCHEMA_BYTES {
            return None;
        }
        self.schema_len = self.schema_len.max(schema_len);
        self.last_shape = Some(shape);
        Some(())
    }

    #[inline]
    pub(super) fn is_full(&self) -> bool {
        self.end >= FULL_BUNDLE_BYTES
    }

    /// Puts the bundle into the lane, as a response to the request `id`. Fails only if the lane has ended. `schema_sent` is
    /// how much of the schema the caller has, and is updated.
    pub(super) fn send(
        mut self,
        router: &Router,
        id: u64,
        schema_sent: &mut usize,
    ) -> Result<(), Unassigned> {
        if self.end == 0 {
            router.unreserve(&self.reserved);
            return Ok(());
        }

        self.items.truncate(self.end);
        let mut update = self.schema.log_from(*schema_sent);
        update.truncate(self.schema_len.saturating_sub(*schema_sent));
        *schema_sent += update.len();
        let bundle = Bundle { schema_update: update.into(), items: self.items.into() };

        let response =
            Response { id, status: Status::Bundle { first: self.first }, body: Some(bundle) };
        router.send_reserved(&self.reserved, &mut Outgoing::new(response, Flags::default(), None))
    }
}

/// Appends an encoding to the items of a bundle.
pub(super) struct Appender<'a>(&'a mut Vec<u8>);

impl Flavor for Appender<'_> {
    type Output = ();
    type PushError = Infallible;
    type FinalizeError = Infallible;

    #[inline]
    fn try_push(&mut self, byte: u8) -> Result<(), Infallible> {
        self.0.push(byte);
        Ok(())
    }

    #[inline]
    fn try_extend(&mut self, bytes: &[u8]) -> Result<(), Infallible> {
        match bytes {
            // A copy of constant length needs no call.
            [byte] => self.0.push(*byte),
            _ => self.0.extend_from_slice(bytes),
        }
        Ok(())
    }

    fn finalize(self) -> Result<(), Infallible> {
        Ok(())
    }
}

/// The streams of a node that may have an open bundle. A task sends those bundles when their senders yield, as a connection
/// does with its messages. The first bundle starts that task.
pub(in crate::call) struct OpenBundles {
    streams: Mutex<BTreeSet<CallKey>>,
    added: Notify,
    started: Once,
}

impl Default for OpenBundles {
    fn default() -> Self {
        Self { streams: Mutex::default(), added: Notify::new(), started: Once::new() }
    }
}

impl OpenBundles {
    /// Has the bundle of a stream sent soon.
    pub(super) fn add(&self, calls: &Arc<Calls>, stream: CallKey) {
        self.started
            .call_once(|| calls.peers.shared.spawn_until_stopped(keep_sending(calls.clone())));
        self.streams.lock().insert(stream);
        self.added.notify_one();
    }

    /// Sends the open bundles, and returns whether that were all. It leaves those to the task that are being added to,
    /// because a `Serialize` may take long.
    pub(in crate::call) fn send_all(&self, calls: &Arc<Calls>) -> bool {
        let streams = std::mem::take(&mut *self.streams.lock());
        let mut are_all_sent = true;
        for stream in streams {
            // A stream that has ended has sent its bundle.
            if calls.streams.outlet(stream).is_some_and(|outlet| !outlet.try_send_bundle()) {
                self.add(calls, stream);
                are_all_sent = false;
            }
        }
        are_all_sent
    }
}

async fn keep_sending(calls: Arc<Calls>) {
    let bundles = &calls.streams.bundles;
    loop {
        bundles.added.notified().await;
        if !bundles.send_all(&calls) {
            sleep(RETRY_DELAY).await;
        }
    }
}
