//! A transport that can be silenced, so that a node dies without last words.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use async_trait::async_trait;
use dchan_core::{
    Addr, Connection, ErrorKind, FrameBatch, FrameSink, Incoming, Listener, Transport,
    TransportError,
};

/// The transport of one node, or one of its listeners or sinks.
#[derive(Debug)]
pub(super) struct Killable<T> {
    inner: T,
    at: Addr,
    is_killed: Arc<AtomicBool>,
}

impl<T> Killable<T> {
    pub(super) fn new(inner: T, at: Addr) -> Self {
        Self { inner, at, is_killed: Arc::default() }
    }

    /// Makes all further sends of the node fail.
    pub(super) fn kill(&self) {
        self.is_killed.store(true, Ordering::SeqCst);
    }

    /// Wraps another part of the same node.
    fn part<U>(&self, inner: U) -> Killable<U> {
        Killable { inner, at: self.at.clone(), is_killed: self.is_killed.clone() }
    }

    fn wrap(&self, mut connection: Connection) -> Connection {
        connection.sink = Box::new(self.part(connection.sink));
        connection
    }

    fn check_alive(&self) -> Result<(), TransportError> {
        if self.is_killed.load(Ordering::SeqCst) {
            return Err(TransportError::new(ErrorKind::Broken, "send from", &self.at));
        }
        Ok(())
    }
}

#[async_trait]
impl<T: Transport> Transport for Killable<Arc<T>> {
    fn name(&self) -> &'static str {
        self.inner.name()
    }

    async fn listen(&self, at: &Addr) -> Result<Box<dyn Listener>, TransportError> {
        let listener = self.inner.listen(at).await?;
        Ok(Box::new(self.part(listener)))
    }

    async fn dial(&self, to: &Addr) -> Result<Connection, TransportError> {
        let connection = self.inner.dial(to).await?;
        Ok(self.wrap(connection))
    }
}

#[async_trait]
impl Listener for Killable<Box<dyn Listener>> {
    fn local_addr(&self) -> Addr {
        self.inner.local_addr()
    }

    async fn accept(&mut self) -> Result<Incoming, TransportError> {
        let Incoming { peer, ready, .. } = self.inner.accept().await?;
        let node = self.part(());
        Ok(Incoming::new(peer, async move { Ok(node.wrap(ready.await?)) }))
    }
}

#[async_trait]
impl FrameSink for Killable<Box<dyn FrameSink>> {
    async fn send(&mut self, batch: &mut FrameBatch) -> Result<(), TransportError> {
        self.check_alive()?;
        self.inner.send(batch).await
    }

    fn is_flushed(&self) -> bool {
        self.inner.is_flushed()
    }

    async fn close(self: Box<Self>) -> Result<(), TransportError> {
        self.check_alive()?;
        self.inner.close().await
    }
}
