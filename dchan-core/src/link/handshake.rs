//! The connection handshake: each node identifies itself, and accepts or refuses the other (rule `link-handshake`).
//!
//! The dialling node sends `Hello`, and the listening node answers `Welcome` or `Refuse`. Both answers contain the
//! listener's own hello, and the dialling node may still answer a `Welcome` with `Refuse`.

use bytes::Bytes;

use super::ProtocolError;
use crate::{
    Addr, Breach, ErrorKind, Frame, FrameBatch, LaneId, NodeId, Received, TransportError,
    transport::{Connection, FrameSink, FrameStream},
    wire::{Control, Hello, Refusal, VERSION, shown},
};

/// Why a connection was not established.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HandshakeError {
    #[error(transparent)]
    Transport(#[from] TransportError),
    #[error(transparent)]
    Protocol(#[from] ProtocolError),
    /// One of the two nodes refused. The peer's hello is included if the peer refused and can be trusted.
    #[error("{0}")]
    Refused(Refusal, Option<Box<Hello>>),
}

impl HandshakeError {
    /// The kind of violation to count, also for a connection that failed or was too slow. `None` for a refusal if
    /// neither node did anything wrong.
    pub(crate) fn breach(&self) -> Option<Breach> {
        match self {
            Self::Transport(error) => match error.kind {
                ErrorKind::Protocol => Some(Breach::Malformed),
                ErrorKind::TimedOut => Some(Breach::Late),
                _ => Some(Breach::Unfinished),
            },
            Self::Protocol(error) => Some(error.kind),
            Self::Refused(refusal, _) => refusal.breach(),
        }
    }

    /// The label for metrics.
    pub(crate) fn word(&self) -> &'static str {
        match self {
            Self::Transport(error) => error.kind.word(),
            Self::Protocol(_) => ErrorKind::Protocol.word(),
            Self::Refused(refusal, _) => refusal.word(),
        }
    }
}

/// Performs the dialling node's half of the handshake. The caller must limit the time. Returns the peer's hello.
///
/// `listed` returns the address that a node has in the membership view, if any. The peer's certificate must cover that
/// address, too.
pub(crate) async fn exchange_hello(
    mut connection: Connection,
    mine: &Hello,
    listed: impl FnOnce(NodeId) -> Option<Addr>,
) -> Result<(Hello, Connection), HandshakeError> {
    send_control(&mut *connection.sink, &Control::Hello(mine.clone())).await?;

    // This check fails if the listener's certificate is for any host of another cluster, and not for the dialled host.
    // Even then the answer is read, because it may say that the listener is in another cluster.
    let listener_check = mine.check_listener(connection.identity.as_ref(), &connection.peer);

    match recv_control(&mut *connection.stream, &connection.peer).await? {
        Control::Welcome(theirs) => {
            let identity = connection.identity.as_ref();
            let listed_addr = listed(theirs.node);
            let checked =
                listener_check.and_then(|()| mine.check(&theirs, identity, listed_addr.as_ref()));
            if let Err(refusal) = checked {
                refuse(connection, refusal.clone(), mine.clone()).await;
                return Err(HandshakeError::Refused(refusal, None));
            }

            Ok((theirs, connection))
        }
        Control::Refuse(refusal, theirs) => Err(match listener_check {
            // `mirrored` swaps `ours` and `theirs` in the refusal, so that it reads from this node's side.
            Ok(()) => HandshakeError::Refused(refusal.mirrored(), Some(theirs)),
            // The listener's certificate is for another cluster, so this is the only refusal that is believed. Its
            // hello is left out, as it could pass for that of a member.
            Err(_) if matches!(refusal, Refusal::ClusterName { .. }) => {
                HandshakeError::Refused(refusal.mirrored(), None)
            }
            Err(ours) => HandshakeError::Refused(ours, None),
        }),
        other => Err(unexpected("welcome", &other).into()),
    }
}

/// Reads the dialling node's hello, without [checking](Hello::check) it. The caller must limit the time. A peer with
/// another protocol version is reported as such, whatever else its hello holds.
pub(crate) async fn expect_hello(connection: &mut Connection) -> Result<Hello, HandshakeError> {
    match recv_control(&mut *connection.stream, &connection.peer).await? {
        Control::Hello(theirs) => Ok(theirs),
        other => Err(unexpected("hello", &other).into()),
    }
}

/// Accepts the connection: the last step of the listening node's half, after it has [checked](Hello::check) the peer's
/// hello. The caller must limit the time.
pub(crate) async fn welcome(sink: &mut dyn FrameSink, mine: &Hello) -> Result<(), TransportError> {
    send_control(sink, &Control::Welcome(mine.clone())).await
}

/// Refuses the connection, tells the peer why, and waits until the peer has closed it: the caller must limit the time.
/// Errors are ignored, as there is no connection in either case.
pub(crate) async fn refuse(connection: Connection, refusal: Refusal, mine: Hello) {
    let Connection { mut stream, mut sink, .. } = connection;
    let refusal = Control::Refuse(refusal, Box::new(mine));
    if send_control(&mut *sink, &refusal).await.is_err() {
        return;
    }
    if sink.close().await.is_err() {
        return;
    }

    // Dropping the connection before the peer has closed it could discard the refusal before the peer has read it.
    let mut batch = FrameBatch::new();
    while let Ok(Received::Frames) = stream.recv(&mut batch).await {
        batch = FrameBatch::new();
    }
}

/// The error for a peer that has sent another control message than the handshake requires.
fn unexpected(expected: &str, found: &Control) -> ProtocolError {
    handshake_violation(&format!("expected a {expected}, found {}", shown(&format!("{found:?}"))))
}

/// The error for a peer that has violated the rules of the handshake.
fn handshake_violation(what: &str) -> ProtocolError {
    ProtocolError::new(Breach::Handshake, what)
}

/// Sends a message of the handshake, and flushes the transport, as the peer waits for it.
async fn send_control(sink: &mut dyn FrameSink, control: &Control) -> Result<(), TransportError> {
    let mut batch = FrameBatch::new();
    batch.push(Frame::new(LaneId::CONTROL, control.encode(Vec::new()).into()));
    while !batch.is_empty() {
        sink.send(&mut batch).await?;
    }

    // The peer sends nothing before it has this frame, so the frame must not wait in a buffer.
    if !sink.is_flushed() {
        sink.send(&mut batch).await?;
    }
    Ok(())
}

/// Reads the peer's first control frame, which must come alone. Frames of other lanes can overtake the control lane, so
/// neither node sends any before it knows that the peer has read this frame.
async fn recv_control(
    stream: &mut dyn FrameStream,
    peer: &Addr,
) -> Result<Control, HandshakeError> {
    let mut batch = FrameBatch::new();
    while batch.is_empty() {
        let received = stream.recv(&mut batch).await?;
        if received == Received::End {
            let error = TransportError::new(ErrorKind::Broken, "complete the handshake with", peer);
            return Err(error.into());
        }
    }

    let Some(Frame { lane: LaneId::CONTROL, payload, .. }) = batch.pop() else {
        let what = "expected a handshake message, found a frame of another lane";
        return Err(handshake_violation(what).into());
    };
    if !batch.is_empty() {
        return Err(handshake_violation("expected one handshake message, found more frames").into());
    }

    let mut rest: Bytes = payload.clone();
    let decoded = Control::decode_next(&mut rest);
    if let Ok(Some(control)) = decoded
        && rest.is_empty()
    {
        return Ok(control);
    }

    // A hello of another version may have other fields. Its version number is always in the same place.
    if let Some(theirs) = Hello::version_of(&payload)
        && theirs != VERSION
    {
        return Err(HandshakeError::Refused(Refusal::Version { ours: VERSION, theirs }, None));
    }

    let what = format!("expected a handshake message, found {} other bytes", payload.len());
    Err(handshake_violation(&what).into())
}

#[cfg(test)]
mod tests {
    use std::{sync::Arc, time::Duration};

    use tokio::time::timeout;

    use super::*;
    use crate::{Addr, Boot, Identity, Incarnation, MemoryNetwork, Transport};

    fn hello(node: u64, addr: &Addr) -> Hello {
        Hello {
            version: VERSION,
            cluster_name: "test".into(),
            cluster: None,
            transport: "memory".into(),
            node: NodeId(node),
            incarnation: Incarnation(1),
            boot: Boot(node),
            addr: addr.clone(),
            attempt: 1,
            wanted: None,
        }
    }

    fn identity(name: &str) -> Identity {
        Identity { names: vec![name.into()], certificate: Bytes::new() }
    }

    /// Both ends of a connection between `a` and `b`.
    async fn connect(a: &Addr, b: &Addr) -> (Connection, Connection) {
        let network = MemoryNetwork::new(1);
        let [from, to]: [Arc<dyn Transport>; 2] = [network.transport(a), network.transport(b)];
        let mut listener = to.listen(b).await.unwrap();
        let accepted = async { listener.accept().await.unwrap().ready.await.unwrap() };
        let (dialled, accepted) = tokio::join!(from.dial(b), accepted);
        (dialled.unwrap(), accepted)
    }

    #[test]
    fn a_name_that_was_not_proved_is_refused() {
        let [a, b] = ["a:1", "b:1"].map(|addr| addr.parse::<Addr>().unwrap());
        let (mine, theirs) = (hello(1, &a), hello(2, &b));
        assert_eq!(mine.check(&theirs, None, Some(&a)), Ok(()));
        for listed in [None, Some(&b)] {
            assert_eq!(mine.check(&theirs, Some(&identity("b")), listed), Ok(()));
        }
        let place_of_another = mine.check(&theirs, Some(&identity("b")), Some(&a)).unwrap_err();
        assert_eq!(place_of_another, Refusal::Name { names: vec!["b".into()], host: "a".into() });
        let refusal = mine.check(&theirs, Some(&identity("c")), None).unwrap_err();
        assert_eq!(refusal, Refusal::Name { names: vec!["c".into()], host: "b".into() });
        assert!(!refusal.is_transient());
        let said = refusal.to_string();
        assert_eq!(said, "the certificate is for c, and its node advertises b");
    }

    #[test]
    fn a_certificate_for_any_host_counts_in_its_own_cluster_only() {
        let [a, b] = ["a:1", "b:1"].map(|addr| addr.parse::<Addr>().unwrap());
        let (mine, theirs) = (hello(1, &a), hello(2, &b));
        let [own, other] = ["dchan://any-host/test", "dchan://any-host/other"].map(identity);
        assert_eq!(mine.check(&theirs, Some(&own), Some(&a)), Ok(()));
        assert!(matches!(mine.check(&theirs, Some(&other), None), Err(Refusal::Name { .. })));
        let honest = Hello { cluster_name: "other".into(), ..theirs };
        let refusal = mine.check(&honest, Some(&other), None);
        assert!(matches!(refusal, Err(Refusal::ClusterName { .. })));
    }

    #[tokio::test(start_paused = true)]
    async fn a_listener_of_another_cluster_does_not_pass_for_a_member() {
        let [a, b, c] = ["a:1", "b:1", "c:1"].map(|addr| addr.parse::<Addr>().unwrap());
        // Its certificate covers the host in its hello, but not the one that was dialled.
        let (mine, theirs) = (hello(1, &a), hello(2, &c));
        let names = vec!["dchan://any-host/other".to_owned(), "c".to_owned()];
        let identity = Identity { names: names.clone(), certificate: Bytes::new() };
        let expected = Refusal::Name { names, host: "b".into() };
        for answer in
            [Control::Welcome(theirs.clone()), Control::Refuse(Refusal::Busy, Box::new(theirs))]
        {
            let (dialled, mut accepted) = connect(&a, &b).await;
            let listening = async move {
                expect_hello(&mut accepted).await.unwrap();
                send_control(&mut *accepted.sink, &answer).await.unwrap();
                let _refusal_or_end = expect_hello(&mut accepted).await;
            };
            let greeting = exchange_hello(dialled.with_identity(identity.clone()), &mine, |_| None);
            let both = async { tokio::join!(greeting, listening) };
            let (greeted, ()) = timeout(Duration::from_secs(5), both).await.unwrap();
            assert!(
                matches!(greeted, Err(HandshakeError::Refused(said, None)) if said == expected)
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_dialler_that_refuses_says_why() {
        let [a, b, d] = ["a:1", "b:1", "d:1"].map(|addr| addr.parse::<Addr>().unwrap());
        // First a certificate for another host, then a valid one of a node that claims the id of a node at another
        // host.
        for (proved, listed, host) in [("c", None, "b"), ("b", Some(d), "d")] {
            let refusal = Refusal::Name { names: vec![proved.into()], host: host.into() };
            dialler_refuses(&a, &b, proved, listed, refusal).await;
        }
    }

    async fn dialler_refuses(
        a: &Addr,
        b: &Addr,
        proved: &str,
        listed: Option<Addr>,
        refusal: Refusal,
    ) {
        let (dialled, accepted) = connect(a, b).await;
        let dialled = dialled.with_identity(identity(proved));
        let (mine, theirs) = (hello(1, a), hello(2, b));
        let listening = async {
            let mut accepted = accepted;
            assert_eq!(expect_hello(&mut accepted).await.unwrap(), mine);
            welcome(&mut *accepted.sink, &theirs).await.unwrap();
            recv_control(&mut *accepted.stream, a).await.unwrap()
        };
        let greeting = exchange_hello(dialled, &mine, |_| listed);
        let both = async { tokio::join!(greeting, listening) };
        let (greeted, heard) = timeout(Duration::from_secs(5), both).await.unwrap();
        assert!(matches!(greeted, Err(HandshakeError::Refused(said, None)) if said == refusal));
        assert_eq!(heard, Control::Refuse(refusal, Box::new(mine.clone())));
    }
}
