//! One server with a tonic service of the application, `tonic-health` and dchan, on one port with mutual TLS. Each order
//! becomes a durable job, which any instance ships:
//!
//! ```sh
//! dchan certs init && dchan certs issue 127.0.0.1
//! for n in 1 2 3; do
//!     cargo run --release --features mount --example mounted -- certs target/mounted/$n 127.0.0.1:700$n 127.0.0.1:700{1,2,3} &
//! done
//! printf '\0\0\0\0\6\n\4book' | curl --cacert certs/ca.pem -H 'content-type: application/grpc' --data-binary @- \
//!     https://127.0.0.1:7001/shop.Orders/Place
//! ```
//!
//! The arguments are the directory with the certificates, the instance's data directory, its address, and the founders.
//! Clients of the application need no certificate. dchan's service admits only those that have one.

#![allow(clippy::print_stdout, reason = "this is what it is for")]

use std::{
    convert::Infallible,
    path::PathBuf,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use anyhow::Context as _;
use dchan::{
    Addr, Job, Node, ReplicatedQueue,
    grpc::{GrpcTransport, MountedServer, TlsConnections},
    tls::Tls,
};
use tokio::net::TcpListener;
use tonic::{
    Request, Response, Status,
    body::Body,
    codegen::{BoxFuture, Service, http},
    server::{Grpc, NamedService},
    service::Routes,
};
use tonic_prost::ProstCodec;

/// How long the application's requests may take after a SIGTERM.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    run(std::env::args().skip(1)).await
}

pub(crate) async fn run(mut args: impl Iterator<Item = String>) -> anyhow::Result<()> {
    let mut next = || args.next().context("expected: CERTIFICATES DATA ADDRESS FOUNDER...");
    let certs = PathBuf::from(next()?);
    let data = next()?;
    let addr: Addr = next()?.parse()?;
    let own = |kind| certs.join(format!("{}.{kind}", addr.host()));
    let tls = Tls::from_files(certs.join("ca.pem"), own("pem"), own("key"))?;

    // The server starts first, because the node finds its cluster through it.
    let (transport, dchan) = GrpcTransport::new().tls(tls.clone()).mounted();
    let connections = TlsConnections::new(TcpListener::bind(addr.as_str()).await?, tls)?;
    let server = MountedServer::start(connections, dchan);
    let builder = Node::builder(&addr).transport(Arc::new(transport));
    let node = builder.founders(args).data_dir(data).start().await?;

    // Before this, and during the drain, orders and health checks get the status UNAVAILABLE.
    let orders = Orders { queue: node.jobs("orders").await? };
    let (health, health_service) = tonic_health::server::health_reporter();
    health.set_serving::<Orders>().await;
    server.serve(Routes::new(orders).add_service(health_service).into_axum_router());

    let shipping = async { anyhow::Ok(node.worker("orders").run(ship).await?) };
    let stopping = async {
        println!("serving at {addr}");
        terminated().await?;

        // The orders in progress still need the node.
        health.set_not_serving::<Orders>().await;
        if let Err(error) = server.drain(DRAIN_TIMEOUT).await {
            println!("{error}");
        }
        anyhow::Ok(node.clone().shutdown().await?)
    };
    tokio::try_join!(shipping, stopping)?;

    // The server stops last, because the node hands its work over through it.
    server.stop().await;
    Ok(())
}

async fn ship(item: Job<String>) -> Result<(), Infallible> {
    println!("shipped {:?}", *item);
    Ok(())
}

/// Waits for Ctrl-C, or for the SIGTERM of a deploy.
async fn terminated() -> std::io::Result<()> {
    #[cfg(unix)]
    {
        use tokio::signal::unix::{SignalKind, signal};
        let mut sigterm = signal(SignalKind::terminate())?;
        tokio::select! {
            _ = sigterm.recv() => Ok(()),
            interrupted = tokio::signal::ctrl_c() => interrupted,
        }
    }
    #[cfg(not(unix))]
    tokio::signal::ctrl_c().await
}

/// The application's own service.
#[derive(Clone)]
struct Orders {
    queue: ReplicatedQueue<String>,
}

impl Orders {
    async fn place(&self, order: Request<Order>) -> Result<Response<()>, Status> {
        let pushed = self.queue.push(order.into_inner().item).await;
        pushed.map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(Response::new(()))
    }
}

// An application would generate the rest from its `.proto` file.

#[derive(Clone, prost::Message)]
pub(crate) struct Order {
    #[prost(string, tag = "1")]
    pub(crate) item: String,
}

impl NamedService for Orders {
    const NAME: &str = "shop.Orders";
}

impl Service<http::Request<Body>> for Orders {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Self::Response, Infallible>;

    fn poll_ready(&mut self, _cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        if request.uri().path() != "/shop.Orders/Place" {
            return Box::pin(async { Ok(Status::unimplemented("").into_http()) });
        }

        let orders = self.clone();
        let place = tower::service_fn(move |order| {
            let orders = orders.clone();
            async move { orders.place(order).await }
        });
        Box::pin(async move { Ok(Grpc::new(ProstCodec::default()).unary(place, request).await) })
    }
}
