//! A test peer that can send arbitrary frames over any transport.

pub mod wire;

use std::{sync::Arc, time::Duration};

use dchan_core::{
    Addr, Connection, Frame, FrameBatch, FrameSink, FrameStream, LaneId, Received, Receiver,
    Transport,
};
use dchan_test_support::Wait;
use parking_lot::Mutex;
use tokio::task::JoinHandle;

use crate::cluster::{PATIENCE, until};
use wire::{Attach, Control, Credit, Hello, Refusal};

const WAIT: Wait = Wait::at_most(PATIENCE).every(Duration::from_millis(5));

/// A connected peer that is not bound by the protocol. It records incoming frames in the background.
#[derive(Debug)]
pub struct Adversary {
    sink: Sink,
    heard: Arc<Mutex<Heard>>,
    /// Listening, and saying that it is there.
    tasks: [JoinHandle<()>; 2],
    /// The `Hello` of the node under test.
    pub theirs: Hello,
}

type Sink = Arc<tokio::sync::Mutex<Box<dyn FrameSink>>>;

/// What the other side said.
#[derive(Debug, Default)]
struct Heard {
    controls: Vec<Control>,
    /// Frames of other lanes than that of control messages.
    frames: Vec<(u64, Vec<u8>)>,
    ended: bool,
}

impl Hello {
    /// Returns a valid `Hello`.
    pub fn decent(transport: &dyn Transport, node: u64) -> Self {
        Self {
            version: wire::VERSION,
            cluster_name: "dchan".into(),
            cluster: None,
            transport: transport.name().into(),
            node,
            incarnation: 1,
            boot: fastrand::u64(..),
            addr: "127.0.0.1:9".into(),
            attempt: 1,
            wanted: None,
        }
    }
}

/// Dials until a connection is established. A single attempt may time out on a busy machine.
///
/// # Panics
///
/// If no attempt succeeds for a long time.
pub async fn reach(transport: &dyn Transport, to: &Addr) -> Connection {
    WAIT.until_async("a connection", async || transport.dial(to).await).await
}

impl Adversary {
    /// Dials a node and performs the handshake. `Err` holds the node's refusal, or `None` if the connection ended
    /// without one.
    ///
    /// # Panics
    ///
    /// If no connection can be established, or the answer times out.
    #[expect(clippy::result_large_err, reason = "it is returned once for a connection")]
    pub async fn meet(
        transport: &dyn Transport,
        to: &Addr,
        hello: Hello,
    ) -> Result<Self, Option<(Refusal, Hello)>> {
        Self::meet_in(reach(transport, to).await, hello).await
    }

    /// Performs the handshake on an existing connection.
    ///
    /// # Panics
    ///
    /// If the answer times out.
    #[expect(clippy::result_large_err, reason = "it is returned once for a connection")]
    pub async fn meet_in(
        connection: Connection,
        hello: Hello,
    ) -> Result<Self, Option<(Refusal, Hello)>> {
        let Connection { mut sink, stream, .. } = connection;
        let heard = Arc::<Mutex<Heard>>::default();
        let listening = tokio::spawn(listen(stream, heard.clone()));
        let mut batch = FrameBatch::new();
        batch.push(Frame::new(LaneId(0), wire::encode(&Control::Hello(hello)).into()));
        if sink.send(&mut batch).await.is_err() || sink.send(&mut batch).await.is_err() {
            listening.abort();
            return Err(None);
        }
        until("the hello is answered", || {
            let heard = heard.lock();
            heard.ended || !heard.controls.is_empty()
        })
        .await;
        let first = heard.lock().controls.first().cloned();
        match first {
            Some(Control::Welcome(theirs)) => {
                let sink = Arc::new(tokio::sync::Mutex::new(sink));
                let beating = tokio::spawn(beat(sink.clone()));
                Ok(Self { sink, heard, tasks: [listening, beating], theirs })
            }
            Some(Control::Refuse(refusal, theirs)) => {
                listening.abort();
                Err(Some((refusal, theirs)))
            }
            Some(other) => panic!("a hello is answered with {other:?}"),
            None => Err(None),
        }
    }

    /// Sends a frame. Returns `false` if the connection has ended.
    pub async fn frame(&mut self, lane: u64, payload: Vec<u8>) -> bool {
        self.frames([(lane, payload)]).await
    }

    /// Sends frames. Returns `false` if the connection has ended.
    ///
    /// # Panics
    ///
    /// If the other side neither reads nor closes the connection.
    pub async fn frames(&mut self, frames: impl IntoIterator<Item = (u64, Vec<u8>)>) -> bool {
        let mut batch = FrameBatch::new();
        for (lane, payload) in frames {
            batch.push(Frame::new(LaneId(lane), payload.into()));
        }
        let sending = send(&self.sink, batch);
        WAIT.soon("they read, or hang up", sending).await
    }

    /// Sends control messages.
    pub async fn say(&mut self, controls: &[Control]) -> bool {
        self.frame(wire::CONTROL, wire::controls(controls)).await
    }

    /// Opens a lane to a receiver, and waits for its first credit.
    pub async fn open<T: Send + 'static>(&mut self, lane: u64, to: &Receiver<T>) -> Credit {
        self.frame(lane, wire::attach(&attach_to(to))).await;
        self.hear("a lane is answered", |control| match control {
            Control::Resumed { credit, .. } if credit.lane == lane => Some(credit.clone()),
            _ => None,
        })
        .await
    }

    /// Waits for a control message for which `is` returns a value.
    ///
    /// # Panics
    ///
    /// If none arrives in time.
    pub async fn hear<R>(&mut self, what: &str, is: impl Fn(&Control) -> Option<R>) -> R {
        let heard = || {
            let found = self.heard.lock().controls.iter().rev().find_map(&is);
            assert!(found.is_some() || !self.has_ended(), "the connection ended before {what}");
            found
        };
        WAIT.until(what, heard).await
    }

    /// Returns the number of received control messages that match `is`.
    pub fn count(&self, is: impl Fn(&Control) -> bool) -> usize {
        self.heard.lock().controls.iter().filter(|control| is(control)).count()
    }

    /// Returns the most recent credit for a lane, in messages.
    pub fn granted(&self, lane: u64) -> u64 {
        let granted = |control: &Control| match control {
            Control::Credit(credit) | Control::Resumed { credit, .. } if credit.lane == lane => {
                Some(credit.limit_messages)
            }
            _ => None,
        };
        self.heard.lock().controls.iter().rev().find_map(granted).unwrap_or(0)
    }

    /// Returns the frames received on a lane.
    pub fn frames_of(&self, lane: u64) -> Vec<Vec<u8>> {
        let heard = self.heard.lock();
        heard
            .frames
            .iter()
            .filter(|(of, _)| *of == lane)
            .map(|(_, bytes)| bytes.clone())
            .collect()
    }

    /// Returns the lanes that the other side has opened, each with its `Attach`.
    pub fn attached(&self) -> Vec<(u64, Attach)> {
        let heard = self.heard.lock();
        let attach = |(lane, bytes): &(u64, Vec<u8>)| match bytes.split_first() {
            Some((1, rest)) if *lane >= wire::FIRST => {
                Some((*lane, postcard::from_bytes(rest).ok()?))
            }
            _ => None,
        };
        heard.frames.iter().filter_map(attach).collect()
    }

    /// Returns whether the other side has ended the connection.
    pub fn has_ended(&self) -> bool {
        self.heard.lock().ended
    }

    /// Waits until the other side ends the connection.
    pub async fn cut(&self) {
        until("the connection is cut", || self.has_ended()).await;
    }
}

impl Drop for Adversary {
    fn drop(&mut self) {
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}

/// Returns a valid `Attach` for a lane to `receiver`.
pub fn attach_to<T: Send + 'static>(receiver: &Receiver<T>) -> Attach {
    let id = receiver.id();
    Attach {
        namespace: receiver.namespace().as_str().into(),
        receiver: (id.boot.0, id.counter),
        fresh: true,
        taken: 0,
        wanting: true,
    }
}

/// Whether all of it went.
async fn send(sink: &Sink, mut batch: FrameBatch) -> bool {
    let mut sink = sink.lock().await;
    while !batch.is_empty() {
        if sink.send(&mut batch).await.is_err() {
            return false;
        }
    }
    sink.send(&mut batch).await.is_ok()
}

async fn beat(sink: Sink) {
    let payload = wire::encode(&Control::Beat { sent: 0, echo: None, version: 0, is_idle: false });
    loop {
        let mut batch = FrameBatch::new();
        batch.push(Frame::new(LaneId(wire::CONTROL), payload.clone().into()));
        if !send(&sink, batch).await {
            return;
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

async fn listen(mut stream: Box<dyn FrameStream>, heard: Arc<Mutex<Heard>>) {
    let mut batch = FrameBatch::new();
    while let Ok(Received::Frames) = stream.recv(&mut batch).await {
        let mut heard = heard.lock();
        while let Some(Frame { lane, payload, .. }) = batch.pop() {
            if lane.0 == wire::CONTROL {
                heard.controls.extend(wire::decode(&payload));
            } else {
                heard.frames.push((lane.0, payload.to_vec()));
            }
        }
    }
    heard.lock().ended = true;
}
