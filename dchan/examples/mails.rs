//! A web server that pushes emails to a queue and responds immediately. Each email stays
//! on disk until a worker has sent it:
//!
//! ```sh
//! cargo run --release --example mails
//! curl --data ann@example.org http://127.0.0.1:8080
//! ```
//!
//! You can kill the server at any time and restart it: every email that it accepted is still sent.
//! Here one process is the only founder and has the worker. In a cluster with three founders, the
//! same code survives the loss of a machine, and workers can run on any node.

#![allow(clippy::print_stdout, reason = "this is what it is for")]

use std::{convert::Infallible, error::Error, time::Duration};

use dchan::{Node, ReplicatedQueue};
use http_body_util::{BodyExt, Limited};
use hyper::{
    Request, Response, StatusCode, body::Incoming, server::conn::http1, service::service_fn,
};
use hyper_util::rt::TokioIo;
use serde::{Deserialize, Serialize};
use tokio::net::TcpListener;

#[derive(Serialize, Deserialize)]
struct Mail {
    to: String,
}

/// The maximum length of an email address, in bytes.
const LONGEST: usize = 254;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error + Send + Sync>> {
    let data = std::env::args().nth(1).unwrap_or_else(|| "target/mails".into());
    let node = Node::builder("127.0.0.1:0").data_dir(data).start().await?;
    let mails = node.jobs::<Mail>("mails").await?;
    let sending = tokio::spawn(send_mails(node.clone()));

    let listener = TcpListener::bind("127.0.0.1:8080").await?;
    println!("POST an address to http://{}", listener.local_addr()?);
    let serving = async {
        loop {
            let (connection, _) = listener.accept().await?;
            let mails = mails.clone();
            let answer = service_fn(move |request| accept(request, mails.clone()));
            tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(connection), answer));
        }
    };
    let done: Result<(), std::io::Error> = tokio::select! {
        done = serving => done,
        _ = tokio::signal::ctrl_c() => Ok(()),
    };
    node.shutdown().await?;
    sending.await??;
    Ok(done?)
}

/// Pushes an email to the queue. Status 202 means that the job is fsynced and will be sent.
async fn accept(
    request: Request<Incoming>,
    mails: ReplicatedQueue<Mail>,
) -> Result<Response<String>, Infallible> {
    let body = Limited::new(request.into_body(), LONGEST).collect().await;
    let to = body.ok().and_then(|body| String::from_utf8(body.to_bytes().into()).ok());
    let (status, text) = match to.filter(|to| to.contains('@')) {
        None => (StatusCode::BAD_REQUEST, "expected an address\n".into()),
        // `unique` deduplicates: while an email to this address is in the queue, another push adds
        // nothing and returns the id of the existing job.
        Some(to) => match mails.push(Mail { to: to.clone() }).unique(to).await {
            Ok(pushed) => (StatusCode::ACCEPTED, format!("{}\n", pushed.id())),
            Err(error) => (StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n")),
        },
    };
    let mut response = Response::new(text);
    *response.status_mut() = status;
    Ok(response)
}

/// Sends the queued emails until the node shuts down.
async fn send_mails(node: Node) -> Result<(), Box<dyn Error + Send + Sync>> {
    let mut mails = node.worker::<Mail>("mails").at_once(4).await?;
    while let Some(mail) = mails.recv().await? {
        tokio::spawn(async move {
            // A real worker would contact a mail server here. On an error, returning early with `?`
            // or calling `mail.fail(reason)` schedules a retry.
            tokio::time::sleep(Duration::from_millis(200)).await;
            println!("sent mail {} to {}", mail.id(), mail.to);
            mail.done();
        });
    }
    Ok(())
}
