//! An instance of the gateway: its routes, its start and its stop.

use std::time::Duration;

use anyhow::Context;
use axum::{
    Router,
    extract::{DefaultBodyLimit, Path, State},
    http::StatusCode,
    response::{
        IntoResponse, Response, Sse,
        sse::{Event, KeepAlive},
    },
    routing::post,
    serve::ListenerExt,
};
use dchan::Node;
use futures::{StreamExt, stream};
use serde_json::json;
use tokio::{net::TcpListener, time::timeout};
use tokio_util::sync::CancellationToken;

use super::{
    billing::Database,
    relay::{Answer, Piece, Refusal, Relay},
    signal::terminated,
    worker::Prompt,
};

const MAX_PROMPT_SIZE: usize = 64 << 10;
/// How long clients may take to read their last events when the instance stops.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) async fn run(mut args: impl Iterator<Item = String>) -> anyhow::Result<()> {
    let mut next = || args.next().context("expected: instance BILLS DATA HTTP ADDRESS FOUNDER...");
    let database = Database::open(next()?.into())?;
    let data = next()?;
    let listener = TcpListener::bind(next()?).await?;
    let node = Node::builder(next()?).founders(args).data_dir(data).start().await?;
    let relay = Relay::open(&node).await?;

    let serving = async {
        serve(listener, relay).await?;
        // The node stops last, because the answers and their bills need it.
        anyhow::Ok(node.clone().shutdown().await?)
    };
    tokio::try_join!(serving, database.store_bills(node.clone())).map(drop)
}

/// Serves requests until the signal to stop, and then finishes those in progress.
async fn serve(listener: TcpListener, relay: Relay) -> anyhow::Result<()> {
    let routes = Router::new()
        // This belongs behind the login of a real service, whose customer then goes into the bill.
        .route("/models/{model}/answers", post(answer))
        .layer(DefaultBodyLimit::max(MAX_PROMPT_SIZE))
        .with_state(relay.clone());
    let terminated = terminated()?;
    println!("listening on http://{}", listener.local_addr()?);

    // Otherwise, TCP holds a token back until the client has acknowledged the one before.
    let listener = listener.tap_io(|socket| {
        if let Err(error) = socket.set_nodelay(true) {
            println!("the tokens of a client may be delayed: {error}");
        }
    });
    let closing = CancellationToken::new();
    let server = axum::serve(listener, routes);
    let server = server.with_graceful_shutdown(closing.clone().cancelled_owned());
    let server = tokio::spawn(server.into_future());

    terminated.await;
    closing.cancel();
    relay.drain().await;
    match timeout(CLOSE_TIMEOUT, server).await {
        Ok(served) => served??,
        Err(_) => println!("some clients have not read their answers"),
    }
    Ok(())
}

async fn answer(State(relay): State<Relay>, Path(model): Path<String>, text: String) -> Response {
    let Answer { request, mut pieces } = match relay.ask(model, Prompt { text }) {
        Ok(answer) => answer,
        Err(refusal @ Refusal::UnknownModel) => return refuse(StatusCode::NOT_FOUND, refusal),
        Err(refusal @ Refusal::Stopping) => {
            return refuse(StatusCode::SERVICE_UNAVAILABLE, refusal);
        }
    };
    let id = [("x-request-id", request)];

    // The status waits for the first piece, so that a load balancer can try a failed request elsewhere.
    let first = pieces.recv().await;
    if let Some(Piece::Error(reason)) = first {
        return (id, refuse(StatusCode::SERVICE_UNAVAILABLE, reason)).into_response();
    }

    let rest = stream::poll_fn(move |cx| pieces.poll_recv(cx));
    let events = stream::iter(first).chain(rest).map(event);
    (id, Sse::new(events).keep_alive(KeepAlive::default())).into_response()
}

/// The data is JSON, so a token's line break cannot end its event.
fn event(piece: Piece) -> Result<Event, axum::Error> {
    match piece {
        Piece::Token(token) => Event::default().json_data(token),
        Piece::End => Event::default().event("end").json_data(json!({})),
        Piece::Error(reason) => {
            Event::default().event("error").json_data(json!({ "reason": reason }))
        }
    }
}

fn refuse(status: StatusCode, reason: impl std::fmt::Display) -> Response {
    (status, format!("{reason}\n")).into_response()
}
