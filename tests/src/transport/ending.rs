//! Rules for closing and for failures.

use dchan_core::{FrameBatch, FrameSink, FrameStream, Received};

use super::{
    TransportFixture,
    pair::{Pair, Role, any_frame, fill, is_alive, is_over, meet, one_frame, sends_fail},
    script::{Checker, Script},
};
use crate::{
    bounded::bounded,
    failure::{Outcome, ensure},
};

/// T-CLOSE-1: Every frame taken before `close`, even by a cancelled `send`, reaches the peer before the peer's stream
/// ends. This holds as long as the closing side keeps its own stream until that stream has ended.
pub async fn t_close_1(fixture: &dyn TransportFixture) -> Outcome {
    let large = Script { lanes: 3, per_lane: 500, sizes: &[60_000, 0, 10] };
    let small = Script { lanes: 1, per_lane: 1, sizes: &[5] };
    for (role, script) in Role::BOTH.into_iter().flat_map(|role| [(role, small), (role, large)]) {
        let (mut from, mut to, _listener) = Pair::new(fixture).await?.by(role);
        let closing = async {
            let mut batch = FrameBatch::new();
            (0..script.total()).for_each(|at| batch.push(script.frame(at)));
            // No flush: what was taken is the sink's to finish.
            while !batch.is_empty() {
                from.sink.send(&mut batch).await?;
            }
            from.sink.close().await?;
            is_over(&mut from.stream).await
        };
        let both =
            async { tokio::try_join!(closing, receive_all(to.sink, &mut to.stream, script)) };
        let ((), seen) = bounded("closing", both).await??;
        ensure!(seen == script.total(), "{seen} of {} frames came before the end", script.total());
    }
    let [one, other] = Role::BOTH.map(|role| closes_after_a_dropped_send(fixture, role));
    tokio::try_join!(one, other)?;
    Ok(())
}

/// What a `send` has taken before it was dropped is for `close` to finish.
async fn closes_after_a_dropped_send(fixture: &dyn TransportFixture, role: Role) -> Outcome {
    let script = Script { lanes: 2, per_lane: 512, sizes: &[64 * 1024] };
    let (mut from, mut to, _listener) = Pair::new(fixture).await?.by(role);
    let taken = fill(&mut from.sink, 64 << 20, |at| script.frame(at)).await?;
    let closing = async {
        from.sink.close().await?;
        is_over(&mut from.stream).await
    };
    let both = async { tokio::try_join!(closing, receive_all(to.sink, &mut to.stream, script)) };
    let closed = bounded("closing", both).await.flatten();
    let ((), seen) =
        closed.map_err(|failure| failure.when("a `send` was dropped before `close`"))?;
    ensure!(seen == taken, "{seen} frames came before the end, and sends had taken {taken}");
    Ok(())
}

/// Receives up to the end, and closes this side, too. Returns how many frames came.
async fn receive_all(
    sink: Box<dyn FrameSink>,
    stream: &mut Box<dyn FrameStream>,
    script: Script,
) -> Outcome<usize> {
    let mut checker = Checker::new(script);
    while checker.recv_some(stream).await? {}
    sink.close().await?;
    Ok(checker.seen)
}

/// T-CLOSE-2: After its last frame, a stream that the peer has closed returns `End` on every call.
pub async fn t_close_2(fixture: &dyn TransportFixture) -> Outcome {
    for role in Role::BOTH {
        let (mut from, mut to, _listener) = Pair::new(fixture).await?.by(role);
        one_frame(&mut from.sink, &mut to.stream).await?;
        tokio::try_join!(async { Outcome::Ok(from.sink.close().await?) }, async {
            for _ in 0..3 {
                let mut batch = FrameBatch::new();
                let got = bounded("the end", to.stream.recv(&mut batch)).await??;
                ensure!(got == Received::End && batch.is_empty(), "{got:?} came, not the end");
            }
            Outcome::Ok(())
        })?;
    }
    Ok(())
}

/// T-CLOSE-3: `close` ends only one direction. The other direction carries frames until it is closed too.
pub async fn t_close_3(fixture: &dyn TransportFixture) -> Outcome {
    let script = Script { lanes: 2, per_lane: 200, sizes: &[1000, 10_000] };
    for role in Role::BOTH {
        let (mut from, mut to, _listener) = Pair::new(fixture).await?.by(role);
        one_frame(&mut to.sink, &mut from.stream).await?;
        tokio::try_join!(async { Outcome::Ok(from.sink.close().await?) }, is_over(&mut to.stream))?;
        tokio::try_join!(script.send(&mut to.sink), script.recv(&mut from.stream))?;
        tokio::try_join!(async { Outcome::Ok(to.sink.close().await?) }, async {
            let got = from.stream.recv(&mut FrameBatch::new()).await?;
            ensure!(got == Received::End, "the second close was not seen as the end");
            Outcome::Ok(())
        })?;
    }
    Ok(())
}

/// T-ABORT-1: When one side drops both halves without `close`, the other side's `recv` fails or ends in bounded time,
/// and its `send` fails.
pub async fn t_abort_1(fixture: &dyn TransportFixture) -> Outcome {
    for role in Role::BOTH {
        let (mut from, mut to, _listener) = Pair::new(fixture).await?.by(role);
        is_alive(&mut from, &mut to).await?;
        drop(from);
        is_over(&mut to.stream).await?;
        sends_fail(&mut to.sink).await?;
        // A peer that is sending and not reading must notice too.
        let (from, mut to, _listener) = Pair::new(fixture).await?.by(role);
        drop(from);
        sends_fail(&mut to.sink).await?;
    }
    Ok(())
}

/// T-ABORT-2: Buffered frames do not keep a dropped connection alive. Once the peer reads, T-ABORT-1 holds even if the
/// halves were dropped while the peer was not reading and all buffers were full.
pub async fn t_abort_2(fixture: &dyn TransportFixture) -> Outcome {
    for role in Role::BOTH {
        let (mut from, mut to, _listener) = Pair::new(fixture).await?.by(role);
        fill(&mut from.sink, 64 << 20, |_| any_frame(64 * 1024)).await?;
        fill(&mut to.sink, 64 << 20, |_| any_frame(64 * 1024)).await?;
        drop(from);
        is_over(&mut to.stream).await?;
        sends_fail(&mut to.sink).await?;
    }
    Ok(())
}

/// T-BREAK-1: When the underlying connection breaks, both sides report it in bounded time: `send` fails, and `recv`
/// fails or ends after a gapless prefix of each lane. A byte stream that ends in the middle of a frame counts as a
/// break, and no part of that frame is delivered.
pub async fn t_break_1(fixture: &dyn TransportFixture) -> Outcome {
    // At the same time: over some transports it is noticed late.
    let [one, other] = Role::BOTH.map(|role| breaks_while_sending(fixture, role));
    tokio::try_join!(one, other)?;
    Ok(())
}

async fn breaks_while_sending(fixture: &dyn TransportFixture, role: Role) -> Outcome {
    let script = Script { lanes: 3, per_lane: 100_000, sizes: &[3000, 100] };
    let transport = fixture.transport();
    let mut listener = transport.listen(&fixture.listen_at()).await?;
    let road = fixture.breakable(&listener.local_addr()).await;
    let (dialled, accepted) = meet(&transport, &mut listener, &road.addr).await?;
    let (mut from, mut to) = match role {
        Role::DiallerSends => (dialled, accepted),
        Role::AcceptorSends => (accepted, dialled),
    };
    // Fails in mid-script: that is what this is about.
    let sending = async { Outcome::Ok(script.send(&mut from.sink).await.is_err()) };
    let receiving = async {
        let mut checker = Checker::new(script);
        let mut cut = Some(road.cut);
        loop {
            let mut batch = FrameBatch::new();
            let Ok(got) = to.stream.recv(&mut batch).await else {
                return Ok(());
            };
            if !checker.check(got, &mut batch)? {
                return Outcome::Ok(());
            }
            if let Some(cut) = cut.take_if(|_| checker.seen > 500) {
                cut();
            }
        }
    };
    let both = async { tokio::try_join!(sending, receiving) };
    let (failed, ()) = bounded("noticing a break while sending", both).await??;
    ensure!(failed, "the whole script was sent through a broken connection");
    is_over(&mut from.stream).await?;
    sends_fail(&mut from.sink).await?;
    sends_fail(&mut to.sink).await?;
    let at = listener.local_addr();
    let (mut dialled, mut accepted) = meet(&transport, &mut listener, &at).await?;
    is_alive(&mut dialled, &mut accepted).await?;
    Ok(())
}
