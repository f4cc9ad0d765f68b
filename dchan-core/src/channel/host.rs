use std::sync::Arc;

use futures::future::BoxFuture;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

use super::PassedSender;
use crate::{
    Boot, NodeId, ReceiverId, codec::FieldMatching, inbox::Inbox, lane::Passed, router::Router,
};

/// What a channel needs of the node that opened it. Holding it keeps the node running.
pub(crate) trait HostNode: Send + Sync {
    /// Cancelled when the node accepts no more messages.
    fn closing(&self) -> &CancellationToken;

    /// Counts one sender of the router less. The last one makes the node deliver what is left, and drop the router.
    fn release_router(&self, router: &Arc<Router>);

    /// Removes a receiver from the membership view, in the background, as it takes no more messages. Its inbox is
    /// removed, too, unless it is still closing: then call this again once it is closed.
    fn unregister_receiver(&self, inbox: &Arc<Inbox>);

    /// Removes a worker from the membership view, in the background, as it takes no more jobs. Its inbox stays until
    /// the jobs that it has are settled.
    fn unregister_worker(&self, inbox: &Arc<Inbox>);

    /// Waits until the membership view no longer has the receiver, or the node has stopped.
    fn receiver_unregistered<'a>(&'a self, inbox: &'a Inbox) -> BoxFuture<'a, ()>;

    /// The runtime of the node.
    fn runtime(&self) -> &Handle;

    /// The node and this process of it.
    fn process(&self) -> (NodeId, Boot);

    /// How the node matches the fields of messages, and where it has done so by position.
    fn field_matching(&self) -> &FieldMatching;

    /// Keeps a sender of a private channel while another one is on its way in a message. Returns the number by which
    /// the other process reports the arrival of that one, and the object that must learn the outcome of the message.
    /// `receiver`: that of the channel, and its node.
    fn keep_sender(
        &self,
        receiver: (ReceiverId, NodeId),
        sender: Arc<dyn Send + Sync>,
    ) -> (u64, Arc<dyn Passed>);

    /// Opens a sender that has come in a message, and returns its router, which is [held](Router::hold) for the sender.
    /// `None` if the node shuts down. If a process keeps another sender meanwhile, it is told of the arrival later,
    /// when the channel's receiver has answered or is gone.
    fn open_passed(&self, sender: &PassedSender) -> Option<Arc<Router>>;
}
