//! The transport of a mounted node, and its listener.

use std::{
    fmt,
    sync::{Arc, Weak},
    time::Duration,
};

use async_trait::async_trait;
use dchan_core::{
    Addr, Connection, ErrorKind, Expiries, FrameBatch, Identity, Incoming, Listener, Transport,
    TransportError,
    tls::{Tls, identity_of},
};
use futures::future::BoxFuture;
use http::StatusCode;
use tokio::{
    sync::{mpsc, watch},
    time::{sleep, timeout},
};
use tonic::{Status, body::Body};

use super::{
    GrpcService, probe,
    service::{ListenerSlot, MountedCall},
    sink::{MountedSink, ResponseBody},
    stream::MountedStream,
};
use crate::{call::response, error::NoService, http2::MAX_CALLS, transport::GrpcTransport};

/// How often a listener with open calls checks that the server still accepts connections.
const WATCH_INTERVAL: Duration = Duration::from_secs(2);

const NO_CERTIFICATES: &str = "a mounted node admits only peers with a certificate, also on loopback: call \
    GrpcTransport::tls() before mounted(), or GrpcTransport::insecure() if a mesh authenticates all clients of the server";
const NO_PORT: &str =
    "a mounted node binds no port: give it the address of the application's server";
const NO_SERVICE: &str = "the GrpcService has been dropped: add it to a server, start that server before the node, and \
    stop it after the node";
const NO_SERVER: &str = "no server accepts connections there: check the address, and start the server with the \
    GrpcService before the node, in a task of its own";
const OTHER_SERVER: &str = "calls to that address do not reach this node's GrpcService: give the node the address of its own server";
const NO_CLIENT_INFO: &str = "the server passes no certificates to the GrpcService: with axum, serve \
    `app.into_make_service_with_connect_info::<ClientInfo>()`";

impl GrpcTransport {
    /// Splits the transport into one that binds no port, and a service for the application's own tonic or axum server.
    ///
    /// Give the node the address at which that server listens. Mounted nodes and nodes with a port of their own form
    /// one cluster. This needs the Cargo feature `mount`.
    ///
    /// ```no_run
    /// # async fn run() -> Result<(), Box<dyn std::error::Error>> {
    /// use dchan_core::tls::Tls;
    /// use dchan_transport_grpc::{GrpcTransport, MountedServer, TlsConnections};
    /// use tokio::net::TcpListener;
    ///
    /// let tls = Tls::from_files("certs/ca.pem", "certs/10.0.0.1.pem", "certs/10.0.0.1.key")?;
    /// let (transport, service) = GrpcTransport::new().tls(tls.clone()).mounted();
    ///
    /// let connections = TlsConnections::new(TcpListener::bind("10.0.0.1:50051").await?, tls)?;
    /// let server = MountedServer::start(connections, service);
    ///
    /// // Now start the node: `Node::builder("10.0.0.1:50051").transport(Arc::new(transport))`.
    /// // Then pass the application's router to `server.serve`.
    /// # Ok(()) }
    /// ```
    ///
    /// # Who is admitted
    ///
    /// Every node is trusted, so the service admits only clients with a certificate that the transport's
    /// [`tls`](Self::tls) accepts, whatever else the server accepts. That holds for loopback too, because a local proxy
    /// makes every client local. The server must terminate TLS, ask for client certificates, and present a certificate
    /// that nodes accept. [`TlsConnections`](super::TlsConnections) does that, and tonic's `ServerTlsConfig` can too.
    ///
    /// Without certificates, the node starts only with [`insecure`](Self::insecure). Every client of the server can
    /// then act as a node, so use that only behind a mesh that authenticates them.
    ///
    /// # The server's settings
    ///
    /// A [`MountedServer`](super::MountedServer) needs none. On another server, set [`GrpcService::CONNECTION_WINDOW`].
    /// The sockets belong to the server, so only its HTTP/2 keepalive closes those of peers that are frozen or have
    /// vanished. Without one, its graceful shutdown waits for them. A limit on the age of connections makes nodes connect
    /// again.
    ///
    /// # Starting and stopping
    ///
    /// Start the server before the node. The node calls its own address, and fails to start if nothing accepts
    /// connections there within 5 s, or if the server there lacks this service.
    ///
    /// Stop the node before the server, whose graceful shutdown waits for the calls of other nodes. While there are such
    /// calls, the node connects to its own address every 2 s. If the server has stopped accepting, the node logs an
    /// error and ends the calls.
    ///
    /// A node that stops inside a running server leaves no closed port behind. Unless it has shut down gracefully, other
    /// nodes therefore count it as silent, and not as killed.
    pub fn mounted(self) -> (MountedTransport, GrpcService) {
        let slot = Arc::default();
        (MountedTransport { dialler: self, slot: Arc::downgrade(&slot) }, GrpcService { slot })
    }
}

/// The transport of a node that is [mounted](GrpcTransport::mounted) on the application's server.
#[derive(Debug)]
pub struct MountedTransport {
    dialler: GrpcTransport,
    /// It is weak so that the listener's queue closes when the server has dropped the service.
    slot: Weak<ListenerSlot>,
}

impl MountedTransport {
    /// Calls the node's own address, and fails if that shows that the service cannot work. The node would otherwise join its
    /// cluster, although nobody can dial it.
    async fn check_route(
        &self,
        at: &Addr,
        calls: &mut mpsc::Receiver<MountedCall>,
    ) -> Result<(), TransportError> {
        let failed =
            |reason| TransportError::new(ErrorKind::Address, "listen at", at).because(reason);
        let calling = async {
            let mut connection = self.dialler.dial(at).await?;
            let received = connection.stream.recv(&mut FrameBatch::new()).await;
            // Another node takes the call, and ends it when no handshake follows.
            match received {
                Err(error) if error.kind == ErrorKind::Refused => Err(error),
                _ => Ok(()),
            }
        };

        tokio::select! {
            biased;
            // This may also be the call of a peer, which tries again.
            Some(call) = calls.recv() => {
                let lacks_info = self.dialler.tls.is_some() && call.peer.is_none();
                if lacks_info { Err(failed(NO_CLIENT_INFO)) } else { Ok(()) }
            }
            called = timeout(probe::PATIENCE, calling) => match called {
                Ok(Err(error)) if is_without_service(&error) => Err(error),
                // The certificate need not be for this address, if the node advertises another one.
                Ok(Err(_)) => Ok(()),
                Ok(Ok(())) | Err(_) => Err(failed(OTHER_SERVER)),
            },
        }
    }
}

fn is_without_service(error: &TransportError) -> bool {
    error.source.as_ref().is_some_and(|source| source.is::<NoService>())
}

#[async_trait]
impl Transport for MountedTransport {
    fn name(&self) -> &'static str {
        self.dialler.name()
    }

    async fn listen(&self, at: &Addr) -> Result<Box<dyn Listener>, TransportError> {
        let failed = |kind, reason| TransportError::new(kind, "listen at", at).because(reason);

        let tls = self.dialler.tls.clone();
        if tls.is_none() && !self.dialler.insecure {
            return Err(failed(ErrorKind::Refused, NO_CERTIFICATES));
        }
        if at.port() == 0 {
            return Err(failed(ErrorKind::Address, NO_PORT));
        }

        let (sender, mut calls) = mpsc::channel(MAX_CALLS as usize);
        {
            let slot = self.slot.upgrade().ok_or_else(|| failed(ErrorKind::Address, NO_SERVICE))?;
            let mut slot = slot.lock();
            if slot.as_ref().is_some_and(|other| !other.is_closed()) {
                return Err(failed(ErrorKind::InUse, "another node uses this transport"));
            }
            *slot = Some(sender);
        }

        let is_served = probe::starts(at)
            .await
            .map_err(|error| TransportError::io("listen at", at, error))?;
        if !is_served {
            return Err(failed(ErrorKind::Address, NO_SERVER));
        }

        self.check_route(at, &mut calls).await?;

        let cut = watch::Sender::new(());
        let watching = Box::pin(watch_server(at.clone(), cut.clone()));
        Ok(Box::new(MountedListener { local: at.clone(), tls, calls, cut, watching }))
    }

    async fn dial(&self, to: &Addr) -> Result<Connection, TransportError> {
        self.dialler.dial(to).await
    }

    fn certificate_expiries(&self) -> Option<Expiries> {
        self.dialler.certificate_expiries()
    }
}

/// Takes the calls that the service has queued.
struct MountedListener {
    local: Addr,
    /// `None` only if the transport is insecure.
    tls: Option<Tls>,
    calls: mpsc::Receiver<MountedCall>,
    /// Ends all open calls. Each of them holds a receiver.
    cut: watch::Sender<()>,
    /// Runs [`watch_server`] while the node waits for a connection, which is nearly always.
    watching: BoxFuture<'static, ()>,
}

#[async_trait]
impl Listener for MountedListener {
    fn local_addr(&self) -> Addr {
        self.local.clone()
    }

    async fn accept(&mut self) -> Result<Incoming, TransportError> {
        let call = tokio::select! {
            call = self.calls.recv() => call,
            () = &mut self.watching => unreachable!("the watch has no end"),
        };
        let Some(call) = call else {
            // The server may have dropped the service and still wait for its calls.
            self.cut.send_replace(());
            return Err(TransportError::new(ErrorKind::Broken, "accept at", &self.local)
                .because(NO_SERVICE));
        };

        let peer = call.peer.clone().unwrap_or_else(|| self.local_addr());
        let ready = answer(call, peer.clone(), self.tls.clone(), self.cut.subscribe());
        Ok(Incoming::new(peer, ready))
    }
}

impl fmt::Debug for MountedListener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MountedListener")
            .field("local", &self.local)
            .finish_non_exhaustive()
    }
}

/// Ends the open calls whenever the server has stopped accepting connections. Its graceful shutdown would otherwise wait
/// for them for as long as the node runs.
async fn watch_server(at: Addr, cut: watch::Sender<()>) {
    loop {
        sleep(WATCH_INTERVAL).await;
        if cut.receiver_count() > 0 && probe::has_stopped(&at).await {
            tracing::error!(%at, "the server has stopped before its dchan node, which other nodes can no longer dial: shut the node down first");
            cut.send_replace(());
        }
    }
}

/// Admits or refuses a call.
async fn answer(
    call: MountedCall,
    peer: Addr,
    tls: Option<Tls>,
    cut: watch::Receiver<()>,
) -> Result<Connection, TransportError> {
    let identity = match tls.map(|tls| identify(&call, &tls)).transpose() {
        Ok(identity) => identity,
        Err(reason) => {
            // The refusal is what is reported, whether or not the client still waits for it.
            let _sent = call.respond.send(Status::unauthenticated(&reason).into_http());
            return Err(
                TransportError::new(ErrorKind::Refused, "accept from", &peer).because(reason)
            );
        }
    };

    let (body, frames) = mpsc::channel(1);
    let accepted = response(StatusCode::OK).map(|()| Body::new(ResponseBody::new(frames, cut)));
    if call.respond.send(accepted).is_err() {
        return Err(TransportError::new(ErrorKind::Broken, "accept from", &peer));
    }

    let stream = MountedStream::new(call.body, body.clone(), peer.clone());
    let mut connection = Connection::new(MountedSink { body, peer: peer.clone() }, stream, peer);
    // The node compares the identity with the host that the peer advertises.
    connection.identity = identity;
    Ok(connection)
}

/// Returns the identity of the client, or why it is refused.
fn identify(call: &MountedCall, tls: &Tls) -> Result<Identity, String> {
    let Some(chain) = &call.chain else {
        return Err("the client has no certificate, or the server does not ask for one and pass it to the service".to_owned());
    };
    tls.verify_client(chain)
        .map_err(|error| format!("the client's certificate is not one of this cluster: {error}"))?;
    identity_of(chain).ok_or_else(|| "the client's certificate cannot be read".to_owned())
}
