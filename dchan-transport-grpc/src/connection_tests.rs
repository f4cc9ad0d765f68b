//! Tests that no wake-up of a connection is lost, regardless of which task polls it.

#![expect(clippy::disallowed_methods, reason = "no application shares this generator")]

use std::{pin::Pin, sync::atomic::AtomicU64};

use futures::task::AtomicWaker;
use tokio::{
    sync::{Notify, watch},
    time::sleep,
};

use super::*;
use crate::waiters::FALLBACK_DELAY;

/// Events of a connection, and how many of them it has noticed.
#[derive(Default)]
struct Events {
    happened: AtomicU64,
    connection: AtomicWaker,
    noticed: AtomicU64,
    /// Woken when the connection notices an event.
    stream: AtomicWaker,
}

/// A connection that only notices events.
struct Counting(Arc<Events>);

impl Future for Counting {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let events = &self.0;
        events.connection.register(cx.waker());
        let happened = events.happened.load(SeqCst);
        if events.noticed.swap(happened, SeqCst) < happened {
            events.stream.wake();
        }
        Poll::Pending
    }
}

impl Http2Future for Counting {
    fn close_when_written(&mut self) {}
}

impl Events {
    /// Waits until the connection has noticed more than `known` events, as a stream reads.
    async fn wait_for_more(&self, connection: &Http2Connection<Counting>, known: u64) -> u64 {
        let poll_noticed = |cx: &mut Context<'_>| {
            self.stream.register(cx.waker());
            let noticed = self.noticed.load(SeqCst);
            if noticed > known {
                Poll::Ready(noticed)
            } else {
                Poll::Pending
            }
        };
        let poll = |cx: &mut Context<'_>| match poll_noticed(cx) {
            Poll::Ready(noticed) => Poll::Ready(noticed),
            Poll::Pending => {
                connection.poll_if_woken();
                poll_noticed(cx)
            }
        };
        connection.wait_to_receive(poll).await
    }
}

/// Runs three tasks: one causes events, one reads, and one writes, waits and is cancelled. Each event is caused only
/// after the reader has seen the previous one, so a lost wake-up stalls all three.
async fn notice_all(count: u64, rng: &mut fastrand::Rng) {
    let (events, poke) = (Arc::new(Events::default()), Arc::new(Notify::new()));
    let connection = Arc::new(Http2Connection::new(Counting(events.clone())));
    let (read, mut seen) = watch::channel(0);
    let reader = tokio::spawn({
        let (events, connection) = (events.clone(), connection.clone());
        async move {
            let mut known = 0;
            while known < count {
                known = events.wait_for_more(&connection, known).await;
                read.send_replace(known);
            }
        }
    });
    let writer = tokio::spawn({
        let (events, poke, mut rng) = (events.clone(), poke.clone(), rng.fork());
        async move {
            loop {
                poke.notified().await;
                connection.poll_after(|| events.connection.wake());
                // Cancel after a number of polls rather than on a timer, whose wake-up would hide a lost one.
                let (mut polls, drives) = (rng.u32(1..4), rng.bool());
                let wait = connection.wait_to_send(|_| {
                    if drives {
                        connection.poll_if_woken();
                    }
                    Poll::<()>::Pending
                });
                let mut wait = pin!(wait);
                poll_fn(|cx| {
                    polls -= 1;
                    let _pending = wait.as_mut().poll(cx);
                    cx.waker().wake_by_ref();
                    if polls == 0 { Poll::Ready(()) } else { Poll::Pending }
                })
                .await;
            }
        }
    });
    for happened in 1..=count {
        poke.notify_one();
        (0..rng.u32(..3000)).for_each(|_| std::hint::spin_loop());
        events.happened.store(happened, SeqCst);
        events.connection.wake();
        let noticed = timeout(Duration::from_secs(20), seen.wait_for(|seen| *seen >= happened));
        noticed.await.expect("the event was missed").expect("the reader reads");
    }
    reader.await.expect("the reader does not panic");
    writer.abort();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 3)]
async fn no_event_is_missed() {
    let seed = fastrand::u64(..);
    println!("seed {seed}");
    notice_all(50_000, &mut fastrand::Rng::with_seed(seed)).await;
}

#[tokio::test(start_paused = true)]
async fn a_connection_is_polled_while_no_task_waits_for_it() {
    let events = Arc::new(Events::default());
    let connection = Http2Connection::new(Counting(events.clone()));
    connection.poll_if_woken();
    for happened in 1..=3 {
        events.happened.store(happened, SeqCst);
        events.connection.wake();
        sleep(2 * FALLBACK_DELAY).await;
        assert_eq!(events.noticed.load(SeqCst), happened);
    }
    // Nothing else keeps it alive.
    drop(connection);
    sleep(2 * FALLBACK_DELAY).await;
    assert_eq!(Arc::strong_count(&events), 1);
}
