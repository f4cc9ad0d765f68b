//! Rules against needless waits.
//!
//! A busy machine delays frames too, but at random. So these checks fail only for a delay that is systematic.

use std::{future::poll_fn, pin::pin, time::Duration};

use dchan_core::{Connection, Frame, FrameBatch, Received};
use tokio::{sync::oneshot, task::JoinSet, time::Instant};

use super::{
    TransportFixture,
    pair::{Pair, Role, any_frame, fill, is_alive, one_frame},
};
use crate::{
    bounded::{BOUNDED_TIME, bounded},
    failure::{Failure, Outcome, ensure},
};

/// Half of the 40 ms for which Linux delays an acknowledgement, and far more than a frame needs within one machine.
const NOTICEABLE_DELAY: Duration = Duration::from_millis(20);
/// TCP acknowledges the first segments of a connection at once, so these round trips are not measured.
const WARM_UP_ROUNDS: usize = 20;
/// The number of pairs of frames that T-PROMPT-2 compares.
const MEASURED_ROUNDS: usize = 40;

/// T-PROMPT-1: A flushed frame does not wait for a timer. It is enough that one of the frames that are sent in bounded
/// time arrives within 20 ms.
pub async fn t_prompt_1(fixture: &dyn TransportFixture) -> Outcome {
    for role in Role::BOTH {
        let (mut from, mut to, _listener) = Pair::new(fixture).await?.by(role);
        is_alive(&mut from, &mut to).await?;

        let start = Instant::now();
        let mut fastest = Duration::MAX;
        while fastest >= NOTICEABLE_DELAY {
            ensure!(
                start.elapsed() < BOUNDED_TIME,
                "the fastest frame took {fastest:?}: does the transport poll, or wait for a batch to fill?"
            );
            fastest = fastest.min(time_frame(&mut from, &mut to).await?);
            one_frame(&mut to.sink, &mut from.stream).await?;
        }
    }
    Ok(())
}

/// T-PROMPT-2: A small frame does not wait until the one before it is acknowledged, as it does with Nagle's algorithm.
/// The check fails if the second of two frames is much slower than the first in more than three of four rounds.
pub async fn t_prompt_2(fixture: &dyn TransportFixture) -> Outcome {
    for role in Role::BOTH {
        let (mut from, mut to, _listener) = Pair::new(fixture).await?.by(role);
        for _ in 0..WARM_UP_ROUNDS {
            is_alive(&mut from, &mut to).await?;
        }

        let mut delayed = 0;
        for _ in 0..MEASURED_ROUNDS {
            let first = time_frame(&mut from, &mut to).await?;
            let second = time_frame(&mut from, &mut to).await?;
            if second > 4 * first + NOTICEABLE_DELAY {
                delayed += 1;
            }

            // The reply acknowledges both frames, and makes TCP go on delaying its acknowledgements.
            one_frame(&mut to.sink, &mut from.stream).await?;
        }

        ensure!(
            delayed <= MEASURED_ROUNDS * 3 / 4,
            "the second of two frames was delayed in {delayed} of {MEASURED_ROUNDS} rounds ({role:?}): turn \
             Nagle's algorithm off with `set_nodelay(true)`, for dialled and for accepted sockets"
        );
    }
    Ok(())
}

async fn time_frame(from: &mut Connection, to: &mut Connection) -> Outcome<Duration> {
    let start = Instant::now();
    one_frame(&mut from.sink, &mut to.stream).await?;
    Ok(start.elapsed())
}

/// T-WAKE-1: A waiting `accept`, `recv` or `send` wakes its task when it can go on, and `recv` also when the peer drops
/// the connection. Each waits in a task of its own here, so that no other event hides a lost wake-up.
pub async fn t_wake_1(fixture: &dyn TransportFixture) -> Outcome {
    accept_wakes(fixture).await?;
    for role in Role::BOTH {
        recv_wakes(fixture, role).await?;
    }

    // These run at the same time, because most of it is waiting.
    let [one, other] = Role::BOTH.map(|role| send_wakes(fixture, role));
    tokio::try_join!(one, other)?;
    Ok(())
}

async fn accept_wakes(fixture: &dyn TransportFixture) -> Outcome {
    let transport = fixture.transport();
    let mut listener = transport.listen(&fixture.listen_at()).await?;
    let at = listener.local_addr();

    let accepting = async move { Ok(listener.accept().await?.ready.await?) };
    let waiter = Waiter::start(accepting).await?;
    let dialling = async { Outcome::Ok(transport.dial(&at).await?) };
    tokio::try_join!(waiter.finish("`accept` wakes its task for a peer"), dialling)?;
    Ok(())
}

async fn recv_wakes(fixture: &dyn TransportFixture, role: Role) -> Outcome {
    let (mut from, to, _listener) = Pair::new(fixture).await?.by(role);
    let mut stream = to.stream;

    let receiving = async move {
        stream.recv(&mut FrameBatch::new()).await?;
        Ok(stream)
    };
    let waiter = Waiter::start(receiving).await?;
    let mut batch = FrameBatch::new();
    batch.push(any_frame(1));
    from.sink.send(&mut batch).await?;
    from.sink.send(&mut batch).await?;
    let mut stream = waiter.finish("`recv` wakes its task for a frame").await?;

    let ending = async move {
        let received = stream.recv(&mut FrameBatch::new()).await;
        ensure!(!matches!(received, Ok(Received::Frames)), "a frame arrived that was not sent");
        Ok(())
    };
    let waiter = Waiter::start(ending).await?;
    drop(from);
    waiter.finish("`recv` wakes its task when the peer drops the connection").await
}

async fn send_wakes(fixture: &dyn TransportFixture, role: Role) -> Outcome {
    let (from, mut to, _listener) = Pair::new(fixture).await?.by(role);
    let mut sink = from.sink;
    fill(&mut sink, 64 << 20, |_| any_frame(Frame::MAX)).await?;

    let sending = async move {
        let mut batch = FrameBatch::new();
        batch.push(any_frame(Frame::MAX));
        sink.send(&mut batch).await?;
        Ok(sink)
    };
    let waiter = Waiter::start(sending).await?;
    let reading = async {
        while to.stream.recv(&mut FrameBatch::new()).await? == Received::Frames {}
        Err(Failure("the stream ended".into()))
    };

    tokio::select! {
        biased;
        sent = waiter.finish("`send` wakes its task when the peer reads again") => sent.map(drop),
        failed = reading => failed,
    }
}

/// An operation in a task of its own, which is aborted if this is dropped.
struct Waiter<T>(JoinSet<Outcome<T>>);

impl<T: Send + 'static> Waiter<T> {
    /// Returns after the first poll of the operation.
    async fn start(operation: impl Future<Output = Outcome<T>> + Send + 'static) -> Outcome<Self> {
        let (tell, polled) = oneshot::channel();
        let mut task = JoinSet::new();
        task.spawn(async move {
            let mut operation = pin!(operation);
            let mut tell = Some(tell);
            let watched = poll_fn(|cx| {
                let poll = operation.as_mut().poll(cx);
                if let Some(tell) = tell.take() {
                    // Nobody listens if the check has failed meanwhile.
                    let _unheard = tell.send(());
                }
                poll
            });
            watched.await
        });

        ensure!(polled.await.is_ok(), "the transport panicked");
        Ok(Self(task))
    }

    async fn finish(mut self, what: &str) -> Outcome<T> {
        match bounded(what, self.0.join_next()).await? {
            Some(Ok(outcome)) => outcome,
            _ => Err(Failure("the transport panicked".into())),
        }
    }
}
