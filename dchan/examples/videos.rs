//! A web service that transcodes the videos of many tenants, and writes a report each night:
//!
//! ```sh
//! cargo run --release --example videos
//! curl --data cat.mp4 http://127.0.0.1:8080/tenants/acme/videos    # prints the id of the job
//! curl --data dog.mp4 http://127.0.0.1:8080/tenants/acme/previews  # goes before all videos
//! curl http://127.0.0.1:8080/jobs/ID                               # waits for its end
//! curl -X DELETE http://127.0.0.1:8080/jobs/ID                     # cancels it
//! ```
//!
//! The tenants take turns, and each has at most two jobs running. You can kill the server at any time: no job is lost, a
//! cancelled one does not run again, and a report that was missed is made up.

#![allow(clippy::print_stdout, reason = "this is what it is for")]

use std::{error::Error, fmt::Display, time::Duration};

use axum::{
    Router,
    extract::{Path, State},
    http::StatusCode,
    routing::{get, post},
};
use dchan::{Cron, Job, JobId, Node, Priority, ReplicatedQueue};
use serde::{Deserialize, Serialize};
use tokio::{net::TcpListener, time::sleep};

#[derive(Serialize, Deserialize)]
struct Video {
    file: String,
}

type Videos = ReplicatedQueue<Video>;
type Reply = Result<String, (StatusCode, String)>;

const MINUTE: Duration = Duration::from_secs(60);

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut args = std::env::args().skip(1);
    let data = args.next().unwrap_or_else(|| "target/videos".into());
    let listener =
        TcpListener::bind(args.next().unwrap_or_else(|| "127.0.0.1:8080".into())).await?;
    let node = Node::builder("127.0.0.1:0").data_dir(data).start().await?;

    let videos = node.jobs("videos").at_once_per_group(2).rate(600, MINUTE).await?;
    let reports = node.jobs::<()>("reports").await?;
    reports.schedule("nightly", Cron::new("0 3 * * *")?.zone("Europe/Berlin")?, ()).await?;

    let app = Router::new()
        .route("/tenants/{tenant}/videos", post(add_video))
        .route("/tenants/{tenant}/previews", post(add_preview))
        .route("/jobs/{id}", get(wait).delete(cancel))
        .with_state(videos);
    println!("listening on http://{}", listener.local_addr()?);
    let serving = async {
        let served = tokio::select! {
            served = axum::serve(listener, app) => served,
            interrupted = tokio::signal::ctrl_c() => interrupted,
        };
        node.clone().shutdown().await?;
        Ok::<_, Box<dyn Error>>(served?)
    };
    // The workers return once the node has shut down.
    let transcoder = node.worker("videos").at_once(8).within(10 * MINUTE);
    let (served, transcoded, reported) =
        tokio::join!(serving, transcoder.run(transcode), node.worker("reports").run(report));
    served?;
    Ok(transcoded.and(reported)?)
}

async fn transcode(video: Job<Video>) -> std::io::Result<()> {
    println!("transcoding {}", video.file);
    sleep(Duration::from_secs(5)).await; // a cancellation or the time limit stops the handler here
    println!("{} is ready", video.file);
    Ok(())
}

async fn report(_tick: Job<()>) -> std::io::Result<()> {
    println!("writing the nightly report");
    Ok(())
}

async fn add_video(
    State(videos): State<Videos>,
    Path(tenant): Path<String>,
    file: String,
) -> Reply {
    let pushed = videos.push(Video { file }).group(tenant).await;
    Ok(format!("{}\n", pushed.map_err(unavailable)?.id()))
}

/// Somebody is waiting for a preview, so it is urgent, and useless after a minute.
async fn add_preview(
    State(videos): State<Videos>,
    Path(tenant): Path<String>,
    file: String,
) -> Reply {
    let push = videos.push(Video { file }).group(tenant).priority(Priority::High);
    Ok(format!("{}\n", push.expires_after(MINUTE).await.map_err(unavailable)?.id()))
}

async fn wait(State(videos): State<Videos>, Path(id): Path<String>) -> Reply {
    Ok(format!("{:?}\n", videos.outcome(parse(&id)?).await.map_err(unavailable)?))
}

async fn cancel(State(videos): State<Videos>, Path(id): Path<String>) -> Reply {
    Ok(format!("{:?}\n", videos.cancel(parse(&id)?).await.map_err(unavailable)?))
}

fn parse(id: &str) -> Result<JobId, (StatusCode, String)> {
    id.parse().map_err(|_| (StatusCode::BAD_REQUEST, "expected the id of a job\n".into()))
}

fn unavailable(error: impl Display) -> (StatusCode, String) {
    (StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n"))
}
