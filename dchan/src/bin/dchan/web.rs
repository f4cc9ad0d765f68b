//! `dchan web`: serves the web dashboard on loopback.

use std::net::{Ipv4Addr, SocketAddr};

use crate::{
    args::WebArgs,
    exit::{Exit, Failure},
    node::{shut_down, start_built, viewer_builder, wait_until_broken},
    output::write_to_stdout,
    stop::Stop,
};

/// Runs `dchan web`.
pub(crate) async fn run(args: WebArgs, stop: Stop) -> Result<Exit, Failure> {
    let requested_addr = SocketAddr::from((Ipv4Addr::LOCALHOST, args.port));
    let mut builder = viewer_builder(&args.node)?.http(requested_addr);
    if let Some(only) = args.http_only {
        builder = builder.http_only(only);
    }
    let node = start_built(builder, &args.node, &stop).await?;

    // If port 0 was requested, only the node knows the real port.
    let addr = node.http_addr().unwrap_or(requested_addr);
    let serving = async {
        write_to_stdout(format!("http://{addr}/\n"), &stop).await?;
        tokio::select! {
            () = stop.requested() => Ok(Exit::Done),
            failure = wait_until_broken(&node) => Err(failure),
        }
    };
    let done = serving.await;

    shut_down(node).await;
    done
}
