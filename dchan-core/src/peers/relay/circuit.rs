//! One end of a relayed connection, with sliding-window flow control.
//!
//! Frames travel in numbered batches, the *parcels*. Each goes as a request to the relay, the peer `through`, which
//! passes it on to the node `far`. The answer to that request says that `far` has read the parcel.

use std::{collections::BTreeMap, fmt, sync::Arc};

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore, oneshot};
use tokio_util::sync::CancellationToken;

use super::{
    RelayRequest, answer,
    parcel::{CircuitId, Parcel, put_frames, take_frames},
};
use crate::{
    Addr, Connection, ErrorKind, FrameBatch, FrameSink, FrameStream, NodeId, Received,
    TransportError, peers::Peer,
};

/// The maximum number of parcels in flight in one direction. The other end acknowledges each parcel when it is read, so
/// the relay never holds more than this.
const WINDOW: u64 = 8;

/// The receive buffer at one end of a relayed connection. It restores the order of the parcels.
pub(crate) struct Circuit {
    /// The node at the other end.
    pub(super) far: NodeId,
    arrived: Mutex<Arrived>,
    /// Notified when a parcel arrives.
    changed: Notify,
    /// Cancelled when the connection is broken.
    broken: CancellationToken,
}

#[derive(Default)]
struct Arrived {
    /// The number of the next parcel to read.
    next: u64,
    /// The frames of each parcel, and the reply that confirms it when it is read. They are kept by number, as the relay
    /// may change the order.
    parcels: BTreeMap<u64, (Bytes, oneshot::Sender<Bytes>)>,
}

impl Circuit {
    /// Adds a parcel. If its number is outside the window, its sender gets no answer, which breaks the connection.
    pub(super) fn deliver(&self, parcel: Parcel, reply: oneshot::Sender<Bytes>) {
        let mut arrived = self.arrived.lock();
        if (arrived.next..arrived.next + WINDOW).contains(&parcel.number) {
            arrived.parcels.insert(parcel.number, (parcel.frames, reply));
            drop(arrived);
            self.changed.notify_one();
        }
    }

    /// Removes the next parcel in order, if it has arrived. Returns its frames, and the reply that confirms it.
    fn take_next(&self) -> Option<(Bytes, oneshot::Sender<Bytes>)> {
        let mut arrived = self.arrived.lock();
        let number = arrived.next;
        let parcel = arrived.parcels.remove(&number)?;
        arrived.next += 1;
        Some(parcel)
    }
}

/// Makes one end of a connection to the node `far` at `addr`, whose frames `through` passes on.
pub(super) fn connect(
    id: CircuitId,
    far: NodeId,
    addr: &Addr,
    through: Arc<Peer>,
) -> (Arc<Circuit>, Connection) {
    let broken = CancellationToken::new();
    let circuit = Arc::new(Circuit {
        far,
        arrived: Mutex::default(),
        changed: Notify::new(),
        broken: broken.clone(),
    });
    let sink = RelaySink {
        id,
        far,
        through,
        next: 0,
        window: Arc::new(Semaphore::new(WINDOW as usize)),
        broken,
        addr: addr.clone(),
    };
    let stream = RelayStream { circuit: circuit.clone(), addr: addr.clone() };
    (circuit, Connection::new(sink, stream, addr.clone()))
}

/// Sends the frames of a relayed connection as parcels.
struct RelaySink {
    id: CircuitId,
    far: NodeId,
    through: Arc<Peer>,
    /// The number of the next parcel.
    next: u64,
    /// Each parcel holds a permit until the other end has read it.
    window: Arc<Semaphore>,
    broken: CancellationToken,
    addr: Addr,
}

/// Reads the frames of a relayed connection from its circuit.
struct RelayStream {
    circuit: Arc<Circuit>,
    addr: Addr,
}

impl RelaySink {
    /// Waits for space in the window, and then sends what `content` returns. `content` is called only after the wait,
    /// so a cancelled send has taken no frames.
    async fn post(&mut self, content: impl FnOnce() -> Bytes) -> Result<(), TransportError> {
        let acquiring = self.broken.run_until_cancelled(self.window.clone().acquire_owned());
        let Some(Ok(permit)) = acquiring.await else {
            return Err(TransportError::new(
                ErrorKind::Broken,
                "send through a relay to",
                &self.addr,
            ));
        };

        let parcel = Parcel { circuit: self.id, number: self.next, frames: content() };
        self.next += 1;
        let request = RelayRequest::Forward(self.far, parcel);

        // A task waits for the answer, so that the next parcels can follow at once.
        let through = self.through.clone();
        let broken = self.broken.clone();
        self.through.shared.spawn_until_stopped(async move {
            let was_read = request.send(&through).await;
            if !was_read {
                broken.cancel();
            }
            drop(permit);
        });
        Ok(())
    }
}

#[async_trait]
impl FrameSink for RelaySink {
    async fn send(&mut self, batch: &mut FrameBatch) -> Result<(), TransportError> {
        if batch.is_empty() {
            return Ok(());
        }
        self.post(|| put_frames(batch)).await
    }

    fn is_flushed(&self) -> bool {
        true
    }

    async fn close(mut self: Box<Self>) -> Result<(), TransportError> {
        // An empty parcel ends the direction.
        self.post(Bytes::new).await?;

        // Everything has been read once the whole window is free again.
        let whole_window = self.window.acquire_many(WINDOW as u32);
        match self.broken.run_until_cancelled(whole_window).await {
            Some(Ok(_)) => Ok(()),
            _ => {
                Err(TransportError::new(ErrorKind::Broken, "close the relayed way to", &self.addr))
            }
        }
    }
}

#[async_trait]
impl FrameStream for RelayStream {
    async fn recv(&mut self, batch: &mut FrameBatch) -> Result<Received, TransportError> {
        let error = |kind| TransportError::new(kind, "receive through a relay from", &self.addr);
        loop {
            if let Some((frames, reply)) = self.circuit.take_next() {
                // An error means that the other end does not wait any more.
                let _gone = reply.send(answer(true));
                if frames.is_empty() {
                    return Ok(Received::End);
                }
                take_frames(frames, batch).ok_or_else(|| error(ErrorKind::Protocol))?;
                return Ok(Received::Frames);
            }

            let changed = self.circuit.changed.notified();
            if self.circuit.broken.run_until_cancelled(changed).await.is_none() {
                return Err(error(ErrorKind::Broken));
            }
        }
    }
}

impl fmt::Debug for RelaySink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RelaySink").field("to", &self.addr).finish_non_exhaustive()
    }
}

impl fmt::Debug for RelayStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RelayStream").field("from", &self.addr).finish_non_exhaustive()
    }
}
