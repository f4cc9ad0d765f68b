//! `dchan web`: serves the web dashboard on loopback.

use std::net::{Ipv4Addr, SocketAddr};

use crate::{
    args::WebArgs,
    exit::{Exit, Failure},
    node::{shut_down, start_built, viewer, wait_until_broken},
    output::write_to_stdout,
    stop::Stop,
};

/// Runs `dchan web`.
pub(crate) async fn run(args: WebArgs, stop: Stop) -> Result<Exit, Failure> {
    let page = SocketAddr::from((Ipv4Addr::LOCALHOST, args.port));
    let builder = viewer(&args.node)?.http(page);
    let node = start_built(builder, &args.node, &stop).await?;
    let page = node.http_addr().unwrap_or(page);
    let done = async {
        write_to_stdout(format!("http://{page}/\n"), &stop).await?;
        tokio::select! {
            () = stop.requested() => Ok(Exit::Done),
            failure = wait_until_broken(&node) => Err(failure),
        }
    };
    let done = done.await;
    shut_down(node).await;
    done
}
