//! The interface through which channel handles reach their node, which is in a higher layer.

use std::sync::Arc;

use futures::future::BoxFuture;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

use super::PassedSender;
use crate::{
    Boot, NodeId, ReceiverId,
    base::Erased,
    inbox::{Inbox, Round},
    lane::Passed,
    router::Router,
};

/// The services that a channel handle needs from the node that opened it. Holding a `HostNode` keeps the node running.
pub(crate) trait HostNode: Send + Sync {
    /// Returns a token that is cancelled when the node stops accepting messages.
    fn closing(&self) -> &CancellationToken;

    /// Returns a token that is cancelled when the node no longer waits for running jobs.
    fn jobs_given_up(&self) -> &CancellationToken;

    /// Decrements the router's count of senders. After the last sender, the node delivers the remaining messages and
    /// drops the router.
    fn release_router(&self, router: &Arc<Router>);

    /// If the router's last sender has finished, waits for a limited time until all receivers know of it.
    fn announce_finished(&self, router: &Arc<Router>) -> Erased<'static, ()>;

    /// Logs a warning later if the receiver still waits for its first sender.
    fn expect_sender(&self, inbox: &Arc<Inbox>);

    /// Asks all nodes for senders in the background, and closes the receiver if there are none in this round.
    fn ask_for_senders(&self, inbox: &Arc<Inbox>, round: Round);

    /// Removes a receiver that accepts no more messages from the membership view, in the background. Also removes its
    /// inbox, unless the inbox is still closing. In that case, call this again once it is closed.
    fn unregister_receiver(&self, inbox: &Arc<Inbox>);

    /// Removes a worker that accepts no more jobs from the membership view, in the background. Its inbox stays until
    /// its remaining jobs are settled.
    fn unregister_worker(&self, inbox: &Arc<Inbox>);

    /// Waits until the membership view no longer has the receiver, or the node has stopped.
    fn receiver_unregistered<'a>(&'a self, inbox: &'a Inbox) -> BoxFuture<'a, ()>;

    /// Returns the runtime of the node.
    fn runtime(&self) -> &Handle;

    /// Returns the id of the node and the boot id of this process.
    fn process(&self) -> (NodeId, Boot);

    /// Keeps a sender of a private channel alive while another sender of that channel is in transit in a message.
    /// `receiver` is the channel's receiver and its node.
    ///
    /// Returns the number with which the receiving process reports the sender's arrival, and the object that must be
    /// notified of the message's outcome.
    fn keep_sender(
        &self,
        receiver: (ReceiverId, NodeId),
        sender: Arc<dyn Send + Sync>,
    ) -> (u64, Arc<dyn Passed>);

    /// Opens a sender that arrived in a message, and returns its router, which is [held](Router::hold) for the sender.
    /// Returns `None` if the node is shutting down.
    ///
    /// If another process keeps a sender alive for the transfer, it is notified of the arrival later, once the
    /// channel's receiver has responded or is gone.
    fn open_passed(&self, sender: &PassedSender) -> Option<Arc<Router>>;
}
