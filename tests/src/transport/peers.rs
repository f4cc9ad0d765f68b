//! Rules for peers that come, go and come back.

use std::time::Duration;

use dchan_core::{Addr, Config, ErrorKind, Listener, Transport};
use futures::FutureExt;
use tokio::time::sleep;

use super::{
    TransportFixture,
    pair::{Pair, Role, any_frame, fill, is_alive, is_over, meet, sends_fail},
};
use crate::{
    bounded::{bounded, some_polls},
    failure::{Failure, Outcome, ensure},
};

/// The number of connections in T-ACCEPT-3. Both of their ends must fit into the 256 descriptors that macOS allows.
const CONNECTIONS: usize = 40;

/// T-DIAL-4: Where no process listens, the error of a dial satisfies `TransportError::is_port_closed`. Nodes recognise
/// a killed process by that.
pub async fn t_dial_4(fixture: &dyn TransportFixture) -> Outcome {
    let dead = fixture.dead().await;
    let Err(error) = bounded("dial", fixture.transport().dial(&dead.addr)).await? else {
        return Err(Failure("a dial to nobody gave a connection".into()));
    };

    ensure!(
        error.is_port_closed(),
        "no `io::Error` of the kind `ConnectionRefused` is among the causes of {error:?}: keep it with \
         `TransportError::io`, or add one with `TransportError::because`"
    );
    Ok(())
}

/// T-DIAL-5: A failed dial does not affect later ones, so a node that restarts at its address is reached again.
pub async fn t_dial_5(fixture: &dyn TransportFixture) -> Outcome {
    let Pair { transport, listener, at, dialled, accepted } = Pair::new(fixture).await?;
    drop(listener);
    let refused = bounded("a dial to a listener that was dropped", transport.dial(&at)).await?;
    ensure!(refused.is_err(), "a listener that was dropped was dialled");

    let mut listener = listen_when_free(&*transport, &at).await?;
    drop((dialled, accepted));
    let met = meet(&transport, &mut listener, &at).await;
    let (mut dialled, mut accepted) =
        met.map_err(|failure| failure.when("an earlier dial to this address had failed"))?;
    is_alive(&mut dialled, &mut accepted).await
}

/// T-DIAL-6: A dial never fails with `Broken`, even if the listener hangs up during the transport's own handshake.
pub async fn t_dial_6(fixture: &dyn TransportFixture) -> Outcome {
    let transport = fixture.transport();
    let mut listener = transport.listen(&fixture.listen_at()).await?;
    let at = listener.local_addr();

    let hanging_up = async {
        drop(listener.accept().await?);
        Outcome::Ok(())
    };
    let (dialled, ()) = tokio::try_join!(bounded("the dial", transport.dial(&at)), hanging_up)?;

    // A transport without a handshake has connected by then.
    if let Err(error) = dialled {
        ensure!(
            error.kind != ErrorKind::Broken,
            "the dial gave {error:?}: convert it with `TransportError::before_it_stood`"
        );
    }
    Ok(())
}

/// T-LISTEN-4: Dropping the future of `listen` frees its address in bounded time.
pub async fn t_listen_4(fixture: &dyn TransportFixture) -> Outcome {
    let transport = fixture.transport();
    let at = transport.listen(&fixture.listen_at()).await?.local_addr();

    for polls in 1..4 {
        drop(some_polls(transport.listen(&at), polls).await);
        let again = listen_when_free(&*transport, &at).await;
        again.map_err(|failure| failure.when("the future of `listen` was dropped"))?;
    }
    Ok(())
}

async fn listen_when_free(transport: &dyn Transport, at: &Addr) -> Outcome<Box<dyn Listener>> {
    let listening = async {
        loop {
            match transport.listen(at).await {
                Err(error) if error.kind == ErrorKind::InUse => {}
                outcome => return outcome,
            }
            sleep(Duration::from_millis(2)).await;
        }
    };
    Ok(bounded("the address is free again", listening).await??)
}

/// T-ACCEPT-3: A listener keeps many connections open at once, because each node connects to the founders. The check
/// opens 40.
pub async fn t_accept_3(fixture: &dyn TransportFixture) -> Outcome {
    let transport = fixture.transport();
    let mut listener = transport.listen(&fixture.listen_at()).await?;
    let at = listener.local_addr();

    let mut connections = Vec::new();
    for open in 0..CONNECTIONS {
        let met = meet(&transport, &mut listener, &at).await;
        let circumstance = format!("{open} connections were open");
        connections.push(met.map_err(|failure| failure.when(&circumstance))?);
    }

    for (dialled, accepted) in &mut connections {
        let used = is_alive(dialled, accepted).await;
        used.map_err(|failure| failure.when("later connections had been opened"))?;
    }
    Ok(())
}

/// T-ABORT-3: Dropping the future of `close` counts as dropping the sink. Once the stream is dropped too, the peer
/// detects it in bounded time.
pub async fn t_abort_3(fixture: &dyn TransportFixture) -> Outcome {
    let [one, other] = Role::BOTH.map(|role| gives_up_closing(fixture, role));
    let noticed = tokio::try_join!(one, other);
    noticed.map_err(|failure| failure.when("the future of `close` was dropped"))?;
    Ok(())
}

async fn gives_up_closing(fixture: &dyn TransportFixture, role: Role) -> Outcome {
    let (mut from, mut to, _listener) = Pair::new(fixture).await?.by(role);

    // Full buffers make `close` wait.
    fill(&mut from.sink, 64 << 20, |_| any_frame(64 * 1024)).await?;
    from.sink.close().now_or_never().transpose()?;
    drop(from.stream);

    is_over(&mut to.stream).await?;
    sends_fail(&mut to.sink).await
}

/// T-PEER-2: If a connection has an `identity`, that is for the peer's host. In the suite, both ends are on the host of
/// `listen_at`. An identity for any host of the cluster `dchan` passes too.
pub async fn t_peer_2(fixture: &dyn TransportFixture) -> Outcome {
    let pair = Pair::new(fixture).await?;
    let host = pair.at.host();
    let cluster = Config::default().cluster_name;

    for connection in [&pair.dialled, &pair.accepted] {
        if let Some(identity) = &connection.identity {
            ensure!(
                identity.is_for(host) || identity.is_for_any_host(&cluster),
                "the identity names {:?}, so nodes would refuse a peer on {host}",
                identity.names
            );
        }
    }
    Ok(())
}
