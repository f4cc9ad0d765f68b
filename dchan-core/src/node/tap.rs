//! Taps, which observe the messages of a channel without consuming them.
//!
//! A tap is a receiver on a second channel, to which the senders broadcast copies of their messages
//! (rule `broadcast-taps`).

use std::sync::Arc;

use futures::future::BoxFuture;
use serde::de::DeserializeOwned;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

use super::{Inner, Node, OpenReceiver, guard::NodeGuard};
use crate::{
    Boot, Namespace, NodeId, ReceiverId, View,
    base::Erased,
    channel::{HostNode, PassedSender},
    inbox::{Inbox, Round},
    lane::Passed,
    router::{Choice, Router},
};

impl Node {
    /// Opens a tap: a receiver that observes a channel without consuming its messages.
    ///
    /// The tap gets a copy of every message, job and broadcast that any node sends to the channel. The channel's
    /// receivers and workers still get everything that they would get without it. A tap never applies backpressure to
    /// senders; it [misses](crate::Delivery::missed) messages while its [buffer](OpenReceiver::capacity) is full.
    ///
    /// Senders of [private channels](Node::channel) inside the copies are closed. While a channel is tapped, its
    /// senders encode each message one additional time.
    ///
    /// # Errors
    ///
    /// Returns an [`OpenError`](crate::OpenError) if the tap cannot be opened, or the name has more than 250 bytes.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, no tap is opened.
    pub fn tap<T: DeserializeOwned + Send + 'static>(&self, name: &str) -> OpenReceiver<T> {
        self.receiver(name).into_tap()
    }
}

impl Inner {
    /// Makes the routers of a channel send copies to its taps if this view has any, and stops the copies otherwise.
    pub(super) fn update_tap(self: &Arc<Self>, view: &View, channel: &Namespace) {
        let tap_channel = channel.tap();
        let is_tapped = view.receivers_of(&tap_channel).next().is_some();

        for router in &self.routers_of(channel) {
            if router.is_tapped() == is_tapped {
                continue;
            }

            // Each tapped router holds the router of the taps, like a sender.
            let tap_router = if is_tapped {
                // An error means that the node is stopping.
                self.hold_router(view, tap_channel.clone(), Choice::default()).ok()
            } else {
                None
            };
            if let Some(previous) = router.set_tap(tap_router) {
                self.release_router(&previous);
            }
        }
    }
}

/// The host of a tap. It closes the senders of private channels that arrive in copied messages, because the working
/// senders go to the channel's real receivers.
pub(super) struct TapHost(pub(super) Arc<NodeGuard>);

impl HostNode for TapHost {
    fn closing(&self) -> &CancellationToken {
        self.0.closing()
    }

    fn jobs_given_up(&self) -> &CancellationToken {
        self.0.jobs_given_up()
    }

    fn release_router(&self, router: &Arc<Router>) {
        // The closed routers that `open_passed` creates for private channels are not in the node's table.
        if !router.namespace.is_unlisted() {
            self.0.release_router(router);
        }
    }

    fn announce_finished(&self, router: &Arc<Router>) -> Erased<'static, ()> {
        self.0.announce_finished(router)
    }

    fn expect_sender(&self, inbox: &Arc<Inbox>) {
        self.0.expect_sender(inbox);
    }

    fn ask_for_senders(&self, inbox: &Arc<Inbox>, round: Round) {
        self.0.ask_for_senders(inbox, round);
    }

    fn unregister_receiver(&self, inbox: &Arc<Inbox>) {
        self.0.unregister_receiver(inbox);
    }

    fn unregister_worker(&self, inbox: &Arc<Inbox>) {
        self.0.unregister_worker(inbox);
    }

    fn receiver_unregistered<'a>(&'a self, inbox: &'a Inbox) -> BoxFuture<'a, ()> {
        self.0.receiver_unregistered(inbox)
    }

    fn runtime(&self) -> &Handle {
        self.0.runtime()
    }

    fn process(&self) -> (NodeId, Boot) {
        self.0.process()
    }

    fn keep_sender(
        &self,
        receiver: (ReceiverId, NodeId),
        sender: Arc<dyn Send + Sync>,
    ) -> (u64, Arc<dyn Passed>) {
        self.0.keep_sender(receiver, sender)
    }

    fn open_passed(&self, sender: &PassedSender) -> Option<Arc<Router>> {
        let is_private = sender.receiver.is_some();
        if is_private {
            Some(self.0.inner().closed_router(sender.channel.clone()))
        } else {
            self.0.open_passed(sender)
        }
    }
}
