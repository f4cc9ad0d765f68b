//! Transports that deliver their frames, and still harm a cluster.

use std::{
    collections::HashSet,
    future::pending,
    io, mem,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use dchan_core::{
    Addr, Connection, ErrorKind, Frame, FrameBatch, FrameSink, FrameStream, Identity, Incoming,
    LaneId, Listener, Received, Transport, TransportError,
};
use futures::FutureExt;
use parking_lot::Mutex;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    task::yield_now,
    time::{Instant, sleep, sleep_until},
};

const MAX_LANES: usize = 1024;
const MAX_CONNECTIONS: usize = 32;
const PACKET_BYTES: usize = 1200;
const DELAY: Duration = Duration::from_millis(40);

/// How a transport is harmful.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Harm {
    None,
    /// Reports a refused dial without its cause.
    HidesRefusals,
    /// Lets a new lane wait while too many are unfinished.
    CapsLanes,
    /// Delays a small frame unless the peer has replied to the one before, like Nagle's algorithm.
    AwaitsAcks,
    /// Delays every small frame, in case more follow.
    Lingers,
    /// Takes the frames of reserved lanes to fit into one packet.
    CutsReservedLanes,
    /// Never tries an address again after a refusal.
    RemembersRefusals,
    CapsConnections,
    /// Notices a break, but does not wake the task that waits in `recv`.
    SleepsThroughBreaks,
    /// Reports a failed handshake as a broken connection.
    BreaksInDial,
    LeaksDroppedListens,
    LeaksDroppedCloses,
    /// Reports the name of a certificate's issuer as the peer's.
    NamesTheIssuer,
}

/// A transport that is harmful in one way.
#[derive(Debug)]
pub(super) struct Harmful {
    harm: Harm,
    inner: Arc<dyn Transport>,
    refused: Mutex<HashSet<Addr>>,
}

impl Harmful {
    pub(super) fn new(harm: Harm, inner: Arc<dyn Transport>) -> Self {
        Self { harm, inner, refused: Mutex::default() }
    }
}

#[async_trait]
impl Transport for Harmful {
    fn name(&self) -> &'static str {
        "harmful"
    }

    async fn listen(&self, at: &Addr) -> Result<Box<dyn Listener>, TransportError> {
        let mut inner = self.inner.listen(at).await?;
        if self.harm == Harm::LeaksDroppedListens {
            inner = leak_if_cancelled(inner).await;
        }

        let slots = match self.harm {
            Harm::CapsConnections => MAX_CONNECTIONS,
            _ => Semaphore::MAX_PERMITS,
        };
        let slots = Arc::new(Semaphore::new(slots));
        Ok(Box::new(HarmfulListener { harm: self.harm, inner, slots }))
    }

    async fn dial(&self, to: &Addr) -> Result<Connection, TransportError> {
        if self.harm == Harm::RemembersRefusals && self.refused.lock().contains(to) {
            return Err(TransportError::io("dial", to, io::ErrorKind::ConnectionRefused.into()));
        }

        let mut connection = match self.inner.dial(to).await {
            Ok(connection) => connection,
            Err(mut error) => {
                self.refused.lock().insert(to.clone());
                if self.harm == Harm::HidesRefusals {
                    error.source = None;
                }
                return Err(error);
            }
        };

        if self.harm == Harm::BreaksInDial {
            // This stands for a handshake. No listener sends before the dial has returned, so it can only have hung up.
            sleep(Duration::from_millis(1)).await;
            if connection.stream.recv(&mut FrameBatch::new()).now_or_never().is_some() {
                return Err(TransportError::new(ErrorKind::Broken, "dial", to));
            }
        }
        Ok(wrap(self.harm, connection, None))
    }
}

async fn leak_if_cancelled<T>(value: T) -> T {
    let value = mem::ManuallyDrop::new(value);
    yield_now().await;
    mem::ManuallyDrop::into_inner(value)
}

#[derive(Debug)]
struct HarmfulListener {
    harm: Harm,
    inner: Box<dyn Listener>,
    slots: Arc<Semaphore>,
}

#[async_trait]
impl Listener for HarmfulListener {
    fn local_addr(&self) -> Addr {
        self.inner.local_addr()
    }

    async fn accept(&mut self) -> Result<Incoming, TransportError> {
        let slot = self.slots.clone().acquire_owned().await.unwrap();
        let Incoming { peer, ready, .. } = self.inner.accept().await?;
        let harm = self.harm;
        Ok(Incoming::new(peer, async move { Ok(wrap(harm, ready.await?, Some(slot))) }))
    }
}

fn wrap(harm: Harm, inner: Connection, slot: Option<OwnedSemaphorePermit>) -> Connection {
    let owes_ack = Arc::<AtomicBool>::default();
    let sink = HarmfulSink {
        harm,
        inner: inner.sink,
        owes_ack: owes_ack.clone(),
        unfinished: HashSet::new(),
        taken: FrameBatch::new(),
    };
    let stream = HarmfulStream {
        harm,
        inner: inner.stream,
        owes_ack,
        held: FrameBatch::new(),
        due: None,
        _slot: slot,
    };

    let mut connection = Connection::new(sink, stream, inner.peer);
    if harm == Harm::NamesTheIssuer {
        let names = vec!["authority".into()];
        connection.identity = Some(Identity { names, certificate: "certificate".into() });
    }
    connection
}

#[derive(Debug)]
struct HarmfulSink {
    harm: Harm,
    inner: Box<dyn FrameSink>,
    /// Whether this end has received a frame since it last sent one.
    owes_ack: Arc<AtomicBool>,
    unfinished: HashSet<LaneId>,
    taken: FrameBatch,
}

impl HarmfulSink {
    async fn send_within_cap(&mut self, batch: &mut FrameBatch) -> Result<(), TransportError> {
        self.send_taken().await?;
        while let Some(frame) = batch.take_where(|frame| self.has_room_for(frame.lane)) {
            if frame.last {
                self.unfinished.remove(&frame.lane);
            } else {
                self.unfinished.insert(frame.lane);
            }
            self.taken.push(frame);
        }

        if self.taken.is_empty() && !batch.is_empty() {
            return pending().await;
        }
        self.send_taken().await
    }

    fn has_room_for(&self, lane: LaneId) -> bool {
        self.unfinished.len() < MAX_LANES || self.unfinished.contains(&lane)
    }

    async fn send_taken(&mut self) -> Result<(), TransportError> {
        while !self.taken.is_empty() {
            self.inner.send(&mut self.taken).await?;
        }
        Ok(())
    }
}

#[async_trait]
impl FrameSink for HarmfulSink {
    async fn send(&mut self, batch: &mut FrameBatch) -> Result<(), TransportError> {
        self.owes_ack.store(false, Ordering::Relaxed);

        // What is too large is for the inner sink to refuse.
        let fits = batch.iter().all(|frame| frame.payload.len() <= Frame::MAX);
        if self.harm == Harm::CapsLanes && fits {
            return self.send_within_cap(batch).await;
        }
        self.inner.send(batch).await
    }

    async fn close(mut self: Box<Self>) -> Result<(), TransportError> {
        self.send_taken().await?;
        let mut inner = self.inner;
        if self.harm == Harm::LeaksDroppedCloses {
            inner = leak_if_cancelled(inner).await;
        }
        inner.close().await
    }
}

#[derive(Debug)]
struct HarmfulStream {
    harm: Harm,
    inner: Box<dyn FrameStream>,
    owes_ack: Arc<AtomicBool>,
    /// Frames that have arrived, and are handed on when they are `due`.
    held: FrameBatch,
    due: Option<Instant>,
    _slot: Option<OwnedSemaphorePermit>,
}

impl HarmfulStream {
    async fn receive_into_held(&mut self) -> Result<Received, TransportError> {
        let mut receiving = self.inner.recv(&mut self.held);
        if let Some(received) = (&mut receiving).now_or_never() {
            return received;
        }

        let received = receiving.await;
        if self.harm == Harm::SleepsThroughBreaks && received.is_err() {
            futures::pending!();
        }
        received
    }
}

#[async_trait]
impl FrameStream for HarmfulStream {
    async fn recv(&mut self, batch: &mut FrameBatch) -> Result<Received, TransportError> {
        if self.held.is_empty() {
            if self.receive_into_held().await? == Received::End {
                return Ok(Received::End);
            }

            let owed_ack = self.owes_ack.swap(true, Ordering::Relaxed);
            let delays = self.harm == Harm::Lingers || self.harm == Harm::AwaitsAcks && owed_ack;
            let is_small = self.held.len() == 1 && self.held.bytes() < PACKET_BYTES;
            self.due = (delays && is_small).then(|| Instant::now() + DELAY);
        }
        if let Some(due) = self.due {
            sleep_until(due).await;
        }

        while let Some(mut frame) = self.held.pop() {
            if self.harm == Harm::CutsReservedLanes && !frame.lane.is_data() {
                frame.payload.truncate(PACKET_BYTES);
            }
            batch.push(frame);
        }
        Ok(Received::Frames)
    }
}
