use std::{
    future::poll_fn,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    sync::{Arc, Weak},
    task::Poll,
};

use async_trait::async_trait;
use dchan_core::{
    Addr, Connection, ErrorKind, Incoming, Listener, StartError, Transport, TransportError as Error,
};
use parking_lot::Mutex;

/// A transport that starts listening before its node starts. This lets the node put its actual address into the list of
/// founders even if it was configured with port 0.
#[derive(Debug)]
pub(crate) struct PreboundTransport {
    transport: Arc<dyn Transport>,
    port: Weak<Port>,
}

/// Holds the listener while no node has it. As long as this exists, a node that has failed to start leaves its port
/// open for the next attempt.
pub(crate) type Port = Mutex<Option<Box<dyn Listener>>>;

/// The listener of a node.
#[derive(Debug)]
struct LentListener {
    /// `None` only while it is dropped.
    listener: Option<Box<dyn Listener>>,
    local: Addr,
    port: Weak<Port>,
}

impl PreboundTransport {
    /// Starts listening, and returns the transport, its port and the address of that.
    pub(crate) async fn listen(
        transport: Arc<dyn Transport>,
        at: &Addr,
    ) -> Result<(Arc<Self>, Arc<Port>, Addr), StartError> {
        let listener = listen(&*transport, at).await?.map_err(StartError::Listen)?;
        let local = listener.local_addr();
        let port = Arc::new(Mutex::new(Some(listener)));
        Ok((Arc::new(Self { transport, port: Arc::downgrade(&port) }), port, local))
    }
}

/// Starts listening. The inner error comes from the transport. The outer error is [`StartError::Runtime`], which means
/// that the runtime has no I/O driver or no timer. tokio reports this with a panic, which is caught here but still
/// printed by the panic hook.
async fn listen(
    transport: &dyn Transport,
    at: &Addr,
) -> Result<Result<Box<dyn Listener>, Error>, StartError> {
    let mut listening = transport.listen(at);
    let listened = poll_fn(|cx| {
        let polled = catch_unwind(AssertUnwindSafe(|| listening.as_mut().poll(cx)));
        polled.map_or_else(|panic| Poll::Ready(Err(panic)), |polled| polled.map(Ok))
    });
    let panic = match listened.await {
        Ok(listener) => return Ok(listener),
        Err(panic) => panic,
    };
    let text = panic.downcast_ref::<&str>().copied();
    let text = text.or(panic.downcast_ref::<String>().map(String::as_str)).unwrap_or_default();
    let missing = match text {
        text if text.contains("enable_io") => "it has no I/O: build it with `enable_all`",
        text if text.contains("enable_time") => "it has no timer: build it with `enable_all`",
        _ => resume_unwind(panic),
    };
    Err(StartError::Runtime { missing })
}

#[async_trait]
impl Transport for PreboundTransport {
    fn name(&self) -> &'static str {
        self.transport.name()
    }

    /// Returns the listener that was created before the node started. Fails while a node has it.
    async fn listen(&self, at: &Addr) -> Result<Box<dyn Listener>, Error> {
        let listener = self.port.upgrade().and_then(|port| port.lock().take());
        let listener = listener.ok_or_else(|| Error::new(ErrorKind::InUse, "listen at", at))?;
        let local = listener.local_addr();
        Ok(Box::new(LentListener { listener: Some(listener), local, port: self.port.clone() }))
    }

    async fn dial(&self, to: &Addr) -> Result<Connection, Error> {
        self.transport.dial(to).await
    }
}

#[async_trait]
impl Listener for LentListener {
    fn local_addr(&self) -> Addr {
        self.local.clone()
    }

    async fn accept(&mut self) -> Result<Incoming, Error> {
        self.listener
            .as_mut()
            .expect("it is taken only when this is dropped")
            .accept()
            .await
    }
}

impl Drop for LentListener {
    fn drop(&mut self) {
        if let Some(port) = self.port.upgrade() {
            *port.lock() = self.listener.take();
        }
    }
}
