use std::time::Duration;

use async_trait::async_trait;
use tokio::{sync::mpsc, task::yield_now, time::timeout};

use super::*;
use crate::wire::{Closed, Skipped};

/// A sink whose peer reads nothing.
#[derive(Debug)]
struct Stuck;

#[async_trait]
impl FrameSink for Stuck {
    async fn send(&mut self, _: &mut FrameBatch) -> Result<(), TransportError> {
        std::future::pending().await
    }

    async fn close(self: Box<Self>) -> Result<(), TransportError> {
        Ok(())
    }
}

/// A sink that accepts everything, and has a lane that makes no progress.
#[derive(Debug)]
struct Blocked(mpsc::Sender<Frame>);

#[async_trait]
impl FrameSink for Blocked {
    async fn send(&mut self, batch: &mut FrameBatch) -> Result<(), TransportError> {
        if batch.is_empty() {
            std::future::pending::<()>().await;
        }
        while let Some(frame) = batch.pop() {
            self.0.try_send(frame).unwrap();
        }
        Ok(())
    }

    fn is_flushed(&self) -> bool {
        false
    }

    async fn close(self: Box<Self>) -> Result<(), TransportError> {
        Ok(())
    }
}

struct Nothing;

impl Endpoint for Nothing {
    fn on_frame(&self, _: ConnectionNumber, _: Frame) -> Result<u64, ProtocolError> {
        Ok(0)
    }

    fn on_peer_health(&self, _: ConnectionNumber, _: PeerHealth) -> Result<(), ProtocolError> {
        Ok(())
    }

    fn heartbeat(&self) -> Heartbeat {
        Heartbeat { sent: 0, echo: None, version: Default::default(), is_idle: false }
    }

    fn is_idle(&self) -> bool {
        false
    }

    fn alert(&self) -> &Alert {
        unreachable!("it is not idle")
    }

    fn credit(&self, _: ConnectionNumber, _: &[LaneId], _: &mut VecDeque<Control>) {}
}

fn session() -> Session {
    Session {
        connection: ConnectionNumber(1),
        outbox: Arc::new(Outbox::new(ConnectionNumber(1), 1 << 20)),
        endpoint: Arc::new(Nothing),
        times: Times::default(),
        timers: Timers::default(),
        activity: Arc::default(),
        counters: Arc::default(),
    }
}

#[tokio::test(start_paused = true)]
async fn a_lane_that_is_blocked_in_the_transport_keeps_nothing_else_back() {
    let (session, (sender, mut sent)) = (session(), mpsc::channel(1));
    let outbox = session.outbox.clone();
    let writing = tokio::spawn(session.write(Box::new(Blocked(sender)), Side::Dialler));
    let mut first = sent.recv().await.unwrap().payload;
    assert!(matches!(Control::decode_next(&mut first), Ok(Some(Control::Heartbeat(_)))));
    for lane in [17, 18] {
        outbox.control(Control::NotFound(LaneId(lane)));
        let frame = timeout(Duration::from_secs(1), sent.recv()).await.expect("it goes out");
        assert_eq!(frame.unwrap().lane, LaneId::CONTROL);
    }
    writing.abort();
}

/// Whether a session is disconnected after `most` answers that the peer does not read. The writer runs after each
/// `burst`.
async fn overflows(answer: Control, burst: usize, most: usize) -> bool {
    let session = session();
    let outbox = session.outbox.clone();
    let writing = tokio::spawn(session.write(Box::new(Stuck), Side::Dialler));
    for _ in 0..most / burst {
        (0..burst).for_each(|_| outbox.control(answer.clone()));
        yield_now().await;
    }
    writing.abort();
    outbox.has_overflowed()
}

#[tokio::test]
async fn answers_that_nobody_reads_count_wherever_they_wait() {
    assert!(overflows(Control::NotFound(LaneId(16)), 100, 200_000).await);
    // Half a megabyte each.
    let skipped = (0..32_000).map(|n| 2 * n).collect::<Skipped>();
    let closed = Closed { lane: LaneId(16), settled: 64_000, skipped };
    assert!(overflows(Control::Closed(closed), 1, 200).await);
}
