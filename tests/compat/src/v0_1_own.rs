//! A transport and a membership of one's own, as users wrote them: with what the traits asked for, and nothing more.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use dchan::core::{
    Addr, Change, Connection, Context, FrameBatch, FrameSink, FrameStream, Incoming, Listener,
    Membership, MembershipError, Received, Transport, TransportError, Version, View,
};
use tokio::sync::watch;

/// Hands everything on to another transport.
#[derive(Debug)]
pub struct Over(pub Arc<dyn Transport>);

#[derive(Debug)]
struct Listens(Box<dyn Listener>);

#[derive(Debug)]
struct Sends(Box<dyn FrameSink>);

#[derive(Debug)]
struct Hears(Box<dyn FrameStream>);

fn over(connection: Connection) -> Connection {
    let Connection { sink, stream, peer, identity, .. } = connection;
    let connection = Connection::new(Sends(sink), Hears(stream), peer);
    match identity {
        Some(identity) => connection.with_identity(identity),
        None => connection,
    }
}

#[async_trait]
impl Transport for Over {
    fn name(&self) -> &'static str {
        "over"
    }

    async fn listen(&self, at: &Addr) -> Result<Box<dyn Listener>, TransportError> {
        Ok(Box::new(Listens(self.0.listen(at).await?)))
    }

    async fn dial(&self, to: &Addr) -> Result<Connection, TransportError> {
        self.0.dial(to).await.map(over)
    }
}

#[async_trait]
impl Listener for Listens {
    fn local_addr(&self) -> Addr {
        self.0.local_addr()
    }

    async fn accept(&mut self) -> Result<Incoming, TransportError> {
        let Incoming { peer, ready, .. } = self.0.accept().await?;
        Ok(Incoming::new(peer, async move { ready.await.map(over) }))
    }
}

#[async_trait]
impl FrameSink for Sends {
    async fn send(&mut self, batch: &mut FrameBatch) -> Result<(), TransportError> {
        self.0.send(batch).await
    }

    async fn close(self: Box<Self>) -> Result<(), TransportError> {
        self.0.close().await
    }
}

#[async_trait]
impl FrameStream for Hears {
    async fn recv(&mut self, batch: &mut FrameBatch) -> Result<Received, TransportError> {
        self.0.recv(batch).await
    }
}

/// Hands everything on to another membership.
#[derive(Debug)]
pub struct Through(pub Arc<dyn Membership>);

#[async_trait]
impl Membership for Through {
    async fn start(&self, context: Context) -> Result<(), MembershipError> {
        self.0.start(context).await
    }

    async fn apply(&self, changes: Vec<Change>) -> Result<Version, MembershipError> {
        self.0.apply(changes).await
    }

    fn view(&self) -> watch::Receiver<Arc<View>> {
        self.0.view()
    }

    async fn leave(&self, within: Duration) -> Result<(), MembershipError> {
        self.0.leave(within).await
    }
}
