//! Opens a node's port before the node starts, and lends the listener to each attempt to start it.

use std::{
    future::poll_fn,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    sync::{Arc, Weak},
    task::Poll,
};

use async_trait::async_trait;
use dchan_core::{
    Addr, Connection, ErrorKind, Expiries, Incoming, Listener, StartError, Transport,
    TransportError as Error,
};
use parking_lot::Mutex;

/// A transport that starts listening before its node starts. This lets the node put its actual address into the list of
/// founders even if it was configured with port 0.
#[derive(Debug)]
pub(crate) struct PreboundTransport {
    transport: Arc<dyn Transport>,
    slot: Weak<ListenerSlot>,
}

/// What [`PreboundTransport::listen`] returns.
pub(crate) struct Prebound {
    pub(crate) transport: Arc<PreboundTransport>,
    /// The only strong reference to the slot.
    pub(crate) slot: Arc<ListenerSlot>,
    /// The address on which the transport listens.
    pub(crate) local: Addr,
}

/// Holds the listener while no node has it. As long as the slot exists, a node that has failed to start leaves its port
/// open for the next attempt.
pub(crate) type ListenerSlot = Mutex<Option<Box<dyn Listener>>>;

/// The listener while a node has it. When dropped, it returns to its slot if that still exists, and closes otherwise.
#[derive(Debug)]
struct LentListener {
    /// `None` only while it is dropped.
    listener: Option<Box<dyn Listener>>,
    local: Addr,
    slot: Weak<ListenerSlot>,
}

impl PreboundTransport {
    /// Starts listening at this address.
    pub(crate) async fn listen(
        transport: Arc<dyn Transport>,
        at: &Addr,
    ) -> Result<Prebound, StartError> {
        let listener = listen(&*transport, at).await?.map_err(StartError::Listen)?;
        let local = listener.local_addr();

        let slot = Arc::new(Mutex::new(Some(listener)));
        let transport = Arc::new(Self { transport, slot: Arc::downgrade(&slot) });
        Ok(Prebound { transport, slot, local })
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
    let listened =
        poll_fn(|cx| match catch_unwind(AssertUnwindSafe(|| listening.as_mut().poll(cx))) {
            Ok(polled) => polled.map(Ok),
            Err(panic) => Poll::Ready(Err(panic)),
        });
    let panic = match listened.await {
        Ok(listener) => return Ok(listener),
        Err(panic) => panic,
    };

    // Only the message tells tokio's panics from any other, which must go on unwinding.
    let message = match panic.downcast_ref::<&str>() {
        Some(literal) => *literal,
        None => panic.downcast_ref::<String>().map_or("", String::as_str),
    };
    let missing = if message.contains("enable_io") {
        "it has no I/O: build it with `enable_all`"
    } else if message.contains("enable_time") {
        "it has no timer: build it with `enable_all`"
    } else {
        resume_unwind(panic)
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
        let Some(listener) = self.slot.upgrade().and_then(|slot| slot.lock().take()) else {
            return Err(Error::new(ErrorKind::InUse, "listen at", at));
        };
        let local = listener.local_addr();
        Ok(Box::new(LentListener { listener: Some(listener), local, slot: self.slot.clone() }))
    }

    async fn dial(&self, to: &Addr) -> Result<Connection, Error> {
        self.transport.dial(to).await
    }

    fn certificate_expiries(&self) -> Option<Expiries> {
        self.transport.certificate_expiries()
    }
}

#[async_trait]
impl Listener for LentListener {
    fn local_addr(&self) -> Addr {
        self.local.clone()
    }

    async fn accept(&mut self) -> Result<Incoming, Error> {
        let listener = self.listener.as_mut().expect("it is taken only when this is dropped");
        listener.accept().await
    }
}

impl Drop for LentListener {
    fn drop(&mut self) {
        if let Some(slot) = self.slot.upgrade() {
            *slot.lock() = self.listener.take();
        }
    }
}
