//! Sending a [`Sender`] inside a message (rule `passed-sender`).
//!
//! A sender in a message is encoded as the channel that it belongs to. The process that decodes the message opens its
//! own sender and reports the arrival. Until then, the process that sent the message keeps a sender alive. Otherwise
//! the receiver could lose its last sender and close while another sender is still in transit.

use std::{
    cell::{Cell, RefCell},
    sync::Arc,
};

use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser};

use super::{HostNode, Sender};
use crate::{Boot, Namespace, NodeId, ReceiverId, codec::schema::DecodeSlot, router};

/// The encoding of a sender in a message.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct PassedSender {
    pub(crate) channel: Namespace,
    /// The receiver of a private channel, and its node. `None` for other channels, whose receivers are in the
    /// membership view.
    pub(crate) receiver: Option<(ReceiverId, NodeId)>,
    at_least_once: bool,
    /// The process that keeps a sender alive until this one has arrived.
    pub(crate) keeper: Keeper,
}

/// A process that keeps a sender alive during a transfer.
///
/// It is never optional, so that all senders are encoded as values of the same type.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Keeper {
    pub(crate) node: NodeId,
    pub(crate) process: Boot,
    /// The number of the kept sender, or [`NONE_KEPT`].
    pub(crate) number: u64,
}

/// The [`Keeper::number`] of a sender for which no other one is kept alive.
const NONE_KEPT: u64 = 0;

thread_local! {
    /// The node that opens senders while this thread decodes a message.
    static HOST: RefCell<Option<Arc<dyn HostNode>>> = const { RefCell::new(None) };
    /// Set when decoding failed because the message contains a sender and `HOST` was not set.
    static LACKS_HOST: Cell<bool> = const { Cell::new(false) };
}

/// Decodes a message into `slot`, and returns whether that has succeeded. `host` opens the senders in it.
///
/// The first attempt does not set `host`: few messages contain senders, and the others should not pay for them.
#[cfg_attr(not(debug_assertions), inline(always))]
pub(crate) fn decode(slot: &mut dyn DecodeSlot, bytes: &[u8], host: &Arc<dyn HostNode>) -> bool {
    slot.decode_plain(bytes) || decode_with_senders(slot, bytes, host)
}

/// Decodes a message again, with `host`, if [`decode`] has just failed because there are senders in it. Otherwise
/// returns `false`.
#[cold]
fn decode_with_senders(slot: &mut dyn DecodeSlot, bytes: &[u8], host: &Arc<dyn HostNode>) -> bool {
    retry_with_host(host, || slot.decode_plain(bytes)) == Some(true)
}

/// Like [`decode`], with a custom function that decodes the message.
pub(crate) fn decode_by<T, E>(
    host: &Arc<dyn HostNode>,
    mut decode: impl FnMut() -> Result<T, E>,
) -> Result<T, E> {
    decode().or_else(|why| retry_with_host(host, decode).unwrap_or(Err(why)))
}

/// Calls `decode` with `host`, if decoding has just failed because the message has senders.
fn retry_with_host<R>(host: &Arc<dyn HostNode>, decode: impl FnOnce() -> R) -> Option<R> {
    let has_lacked_host = LACKS_HOST.take();
    if !has_lacked_host {
        return None;
    }

    let previous = HOST.replace(Some(host.clone()));
    let _restore_on_drop = HostGuard(previous);
    Some(decode())
}

/// Restores the earlier `HOST` when it is dropped, also if a user's `Deserialize` panics.
struct HostGuard(Option<Arc<dyn HostNode>>);

impl Drop for HostGuard {
    fn drop(&mut self) {
        HOST.replace(self.0.take());
    }
}

impl<T> Serialize for Sender<T> {
    /// Encodes the sender as part of a dchan message. If the channel is private, this node keeps it open until the
    /// encoded sender has arrived. Fails with any other serializer.
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if !router::is_encoding() {
            return Err(ser::Error::custom(
                "a `Sender` can only travel in a message or a call of dchan, and no queue or topic can store it",
            ));
        }

        let router = self.router();
        let host = self.host();
        let receiver = router.only_receiver();

        // Only a private channel closes when it has no senders, so other channels need no kept sender.
        let mut number = NONE_KEPT;
        if let Some(receiver) = receiver {
            // Each receiver of a broadcast reports an arrival of its own, so they cannot share one encoding.
            router::on_private_sender();
            // A value is also encoded to measure or describe it. No sender is in transit then.
            if router::is_sending() {
                let (kept, passed) = host.keep_sender(receiver, self.keep_open());
                // This attaches `passed` to the message that is being encoded, so that it learns the outcome and can
                // release the kept sender.
                router::pass(passed);
                number = kept;
            }
        }

        let (node, process) = host.process();
        let keeper = Keeper { node, process, number };
        let at_least_once = self.is_at_least_once();
        let channel = router.namespace.clone();
        PassedSender { channel, receiver, at_least_once, keeper }.serialize(serializer)
    }
}

impl<'de, T> Deserialize<'de> for Sender<T> {
    /// Opens the sender on the node that is decoding the message. Fails outside a dchan message, where there is no
    /// node.
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let passed = PassedSender::deserialize(deserializer)?;
        let Some(host) = HOST.with_borrow(Clone::clone) else {
            // If this is a dchan message, `retry_with_host` sees the flag and decodes it again.
            LACKS_HOST.set(true);
            return Err(de::Error::custom("a Sender can only come in a message of dchan"));
        };

        let router = host
            .open_passed(&passed)
            .ok_or_else(|| de::Error::custom("the node has stopped"))?;
        Ok(Self::new(router, host, passed.at_least_once))
    }
}
