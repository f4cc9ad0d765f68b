use std::time::Duration;

use anyhow::Context;
use dchan::{Headers, Node, Receipt, Receiver, Sender, Server, ShutdownError};
use tokio::{
    sync::oneshot,
    time::{Instant, sleep},
};

use super::incoming::Incoming;
use crate::{Msg, Side, node};

/// How long the last messages may take to be settled.
const SETTLED_WITHIN: Duration = Duration::from_secs(60);

/// One end of a channel: a node, and what it has opened.
pub(crate) struct End {
    pub(super) node: Node,
    pub(super) sender: Option<Sender<Msg>>,
    pub(super) way: Way,
    pub(super) receiver: Option<Incoming>,
    pub(super) stalled: Option<Receiver<Msg>>,
    pub(super) answering: Option<Server>,
    pub(super) leave: Leave,
}

/// How an end sends.
#[derive(Clone, Copy)]
pub(super) enum Way {
    Plain,
    /// Each message has one.
    WithHeader,
    /// Each message goes to all receivers.
    ToAll,
}

/// How an end leaves its node.
pub(super) enum Leave {
    /// It stops it.
    AtOnce,
    /// It stops it when all others have gone: they need it to leave the list.
    Last,
    /// The other end is on the same node, and stops it when it hears that this one is done.
    ToTheOther(oneshot::Sender<()>),
    /// The other way round.
    AfterTheOther(oneshot::Receiver<()>),
}

impl End {
    /// Sends a message, and gives a receipt for it.
    pub(crate) async fn send_tracked(&mut self, message: Msg) -> anyhow::Result<Receipt> {
        let sender = self.sender.as_ref().context("this side does not send")?;
        sender.send_tracked(message).await.map_err(|error| error.without_value().into())
    }
}

impl Side for End {
    async fn send(&mut self, message: Msg) -> anyhow::Result<()> {
        self.send_all(std::iter::once(message)).await
    }

    async fn send_all(&mut self, messages: impl Iterator<Item = Msg> + Send) -> anyhow::Result<()> {
        let sender = self.sender.as_ref().context("this side does not send")?;
        for message in messages {
            match self.way {
                Way::Plain => sender.send(message).await,
                Way::WithHeader => {
                    sender.send_with(Headers::from_iter([("shop", "eu")]), message).await
                }
                Way::ToAll => sender.broadcast(message).await.map(drop),
            }
            .map_err(|error| error.without_value())?;
        }
        Ok(())
    }

    async fn recv(&mut self) -> anyhow::Result<Option<Msg>> {
        let receiver = self.receiver.as_mut().context("this side does not receive")?;
        receiver.recv().await
    }

    async fn recv_while(
        &mut self,
        take: impl FnMut(&Msg) -> anyhow::Result<bool> + Send,
    ) -> anyhow::Result<()> {
        let receiver = self.receiver.as_mut().context("this side does not receive")?;
        receiver.recv_while(take).await
    }

    async fn end(self) -> anyhow::Result<()> {
        if let Some(sender) = self.sender {
            sender.flush().await?;
            // That has not waited for a receiver that may miss copies.
            let deadline = Instant::now() + SETTLED_WITHIN;
            while sender.ledger().in_flight > 0 && Instant::now() < deadline {
                sleep(Duration::from_millis(10)).await;
            }
            let ledger = sender.ledger();
            // A receiver that may miss copies may also leave before it has taken them. The driver counts the others.
            let done = ledger.taken + ledger.dropped.left;
            anyhow::ensure!(ledger.balances() && done == ledger.accepted, "{ledger}");
        }
        drop((self.receiver, self.stalled, self.answering));
        match self.leave {
            Leave::AtOnce => {}
            Leave::Last => node::wait_until_alone(&self.node).await?,
            Leave::ToTheOther(done) => {
                return done.send(()).ok().context("the other end has failed");
            }
            Leave::AfterTheOther(done) => done.await.context("the other end has failed")?,
        }
        match self.node.shutdown().await {
            // What a stalled receiver hands back has no other: that is as it should be. Of the channel
            // that is measured, all was taken.
            Err(ShutdownError::Astray { unknown: 0, .. }) => Ok(()),
            ended => Ok(ended?),
        }
    }
}
