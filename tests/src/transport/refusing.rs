//! Rules for malformed input and for cleaning up after failed connections.

use std::time::Duration;

use dchan_core::{Addr, ErrorKind, FrameBatch, Listener, Transport};
use tokio::{runtime::Handle, time::timeout};

use super::{
    TransportFixture,
    pair::{Pair, any_frame, fill, is_alive, is_over, meet},
};
use crate::{
    bounded::{bounded, eventually},
    failure::{Failure, Outcome, ensure},
};

/// How many strangers come before the suite looks who is still connected: many more than there are tasks
/// that are about to end.
const STRANGERS: usize = 16;
/// How often each thing is done that could leave a task behind.
const ROUNDS: usize = 3;

/// T-MALFORMED-1: Malformed bytes end only the connection that they arrive on. Either `ready` fails, or `recv` fails
/// with `Protocol`. The peer sees the connection close once the failed `ready` or the connection is dropped. A length
/// that a peer announces does not cause memory to be allocated beyond a fixed limit.
pub async fn t_malformed_1(fixture: &dyn TransportFixture) -> Outcome {
    if !fixture.carries_bytes() {
        return Ok(());
    }
    let transport = fixture.transport();
    let mut listener = transport.listen(&fixture.listen_at()).await?;
    let at = listener.local_addr();
    expect_lasting_strangers(fixture, &mut listener).await?;

    // As long as there are no other connections, the only tasks that come and go are those of strangers.
    let idle = tasks();
    let kinds = refuse_each_kind(fixture, &mut listener).await?;
    for _ in 1..STRANGERS.div_ceil(kinds.max(1)) {
        refuse_each_kind(fixture, &mut listener).await?;
    }
    let gone = "strangers that were refused see the end of their connections";
    eventually(gone, || tasks() <= idle).await?;

    let (mut dialled, mut accepted) = meet(&transport, &mut listener, &at).await?;
    for nth in 0.. {
        if !fixture.garble(&at, nth).await {
            break;
        }
        refuse(&mut listener, nth).await?;
        is_alive(&mut dialled, &mut accepted).await?;
        let (mut dialled, mut accepted) = meet(&transport, &mut listener, &at).await?;
        is_alive(&mut dialled, &mut accepted).await?;
    }
    Ok(())
}

/// Lets a stranger of each kind come, and returns how many there were.
async fn refuse_each_kind(
    fixture: &dyn TransportFixture,
    listener: &mut Box<dyn Listener>,
) -> Outcome<usize> {
    let mut nth = 0;
    while fixture.garble(&listener.local_addr(), nth).await {
        refuse(listener, nth).await?;
        nth += 1;
    }
    Ok(nth)
}

/// Accepts a stranger that has sent the `nth` kind of bytes that are no frames, checks that it is refused,
/// and drops what there is of its connection.
async fn refuse(listener: &mut Box<dyn Listener>, nth: usize) -> Outcome {
    let incoming = bounded("the stranger", listener.accept()).await??;
    let Ok(mut connection) = bounded("ready", incoming.ready).await? else {
        return Ok(());
    };
    let mut batch = FrameBatch::new();
    let got = bounded("the error", connection.stream.recv(&mut batch)).await?;
    let kind = got.as_ref().err().map(|error| error.kind);
    ensure!(
        kind == Some(ErrorKind::Protocol),
        "kind {nth} gave {got:?} and {} frames",
        batch.len()
    );
    ensure!(batch.is_empty(), "frames came out of what is none");
    Ok(())
}

/// T-TIDY-1: No task keeps running after all listeners are dropped and both halves of each connection are closed or
/// dropped. This includes tasks for failed or cancelled dials, and for refused peers.
pub async fn t_tidy_1(fixture: &dyn TransportFixture) -> Outcome {
    // What tasks the fixture has for these are not the transport's.
    let (dead, hole) = (fixture.dead().await, fixture.black_hole().await);
    let before = tasks();
    for _ in 0..ROUNDS {
        connections_end(fixture).await?;
    }
    eventually("no task is left of connections", || tasks() <= before).await?;
    for _ in 0..ROUNDS {
        dials_come_to_nothing(&*fixture.transport(), &dead.addr, &hole.addr).await?;
    }
    let dials = "no task is left of dials that failed or were dropped";
    eventually(dials, || tasks() <= before).await?;
    for _ in 0..ROUNDS {
        peers_are_turned_away(fixture).await?;
    }
    let peers = "no task is left of peers that were refused, nor of one whose `ready` was dropped";
    eventually(peers, || tasks() <= before).await
}

/// Checks that the fixture's strangers stay connected. A connection whose peer has hung up fails whatever that peer had sent.
async fn expect_lasting_strangers(
    fixture: &dyn TransportFixture,
    listener: &mut Box<dyn Listener>,
) -> Outcome {
    /// Tasks from the listener's start may still be ending, so one stranger need not raise the count.
    const MAX_STRANGERS: usize = 8;

    let at = listener.local_addr();
    let before = tasks();
    let mut strangers = 0;
    while strangers == 0 || tasks() <= before {
        ensure!(
            strangers < MAX_STRANGERS,
            "nothing was tested: the fixture's `garble` has hung up before its connection was accepted. It must \
             leave a task that keeps the socket open until the other side ends the connection"
        );
        ensure!(
            fixture.garble(&at, 0).await,
            "nothing was tested: the fixture's `garble` sends no bytes that are no frames, and its \
             `carries_bytes` does not say that there are none"
        );
        strangers += 1;
    }

    for _ in 0..strangers {
        refuse(listener, 0).await?;
    }
    Ok(())
}

fn tasks() -> usize {
    Handle::current().metrics().num_alive_tasks()
}

async fn connections_end(fixture: &dyn TransportFixture) -> Outcome {
    let mut pair = Pair::new(fixture).await?;
    is_alive(&mut pair.dialled, &mut pair.accepted).await?;
    let (dialled, accepted) = meet(&pair.transport, &mut pair.listener, &pair.at).await?;
    drop((dialled, accepted));
    let (mut dialled, accepted) = meet(&pair.transport, &mut pair.listener, &pair.at).await?;
    fill(&mut dialled.sink, 64 << 20, |_| any_frame(64 * 1024)).await?;
    drop((dialled, accepted));
    let Pair { listener, mut dialled, mut accepted, .. } = pair;
    drop(listener);
    tokio::try_join!(
        async { Outcome::Ok(dialled.sink.close().await?) },
        async { Outcome::Ok(accepted.sink.close().await?) },
        is_over(&mut dialled.stream),
        is_over(&mut accepted.stream),
    )?;
    Ok(())
}

async fn dials_come_to_nothing(transport: &dyn Transport, dead: &Addr, hole: &Addr) -> Outcome {
    let failed = bounded("a dial to nobody", transport.dial(dead)).await?;
    ensure!(failed.is_err(), "a dial to nobody gave a connection");
    let hung = timeout(Duration::from_millis(20), transport.dial(hole)).await;
    ensure!(!matches!(hung, Ok(Ok(_))), "a dial that should hang gave a connection");
    Ok(())
}

async fn peers_are_turned_away(fixture: &dyn TransportFixture) -> Outcome {
    let transport = fixture.transport();
    let mut listener = transport.listen(&fixture.listen_at()).await?;
    let at = listener.local_addr();
    for nth in 0.. {
        if !fixture.garble(&at, nth).await {
            break;
        }
        let incoming = bounded("the stranger", listener.accept()).await??;
        if let Ok(mut connection) = bounded("ready", incoming.ready).await? {
            // What comes of it is the matter of T-MALFORMED-1.
            let mut batch = FrameBatch::new();
            let _refused = bounded("the error", connection.stream.recv(&mut batch)).await?;
        }
    }
    let turning_away = async {
        drop(listener.accept().await?.ready);
        Ok::<_, Failure>(())
    };
    let both = async { tokio::join!(transport.dial(&at), turning_away) };
    // Whether the dial sees it at once is not the matter here.
    let (_dialled, turned_away) = bounded("a dial whose `ready` is dropped", both).await?;
    turned_away
}
