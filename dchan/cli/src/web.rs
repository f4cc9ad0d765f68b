//! `dchan web`: serves the web dashboard on loopback.

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::anyhow;
use rustls::crypto::ring;

use crate::{
    args::{WebArgs, http_token},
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

    // Every user of the machine can reach the port, and must not get what only a token or a certificate grants.
    let mut login = String::new();
    if let Some(token) = http_token() {
        builder = builder.http_page_token(&token);
    } else if builder.has_certificates() {
        let token = new_token()?;
        builder = builder.http_page_token(&token);
        login = format!("dchan:{token}@");
    }
    let node = start_built(builder, &args.node, &stop).await?;

    // If port 0 was requested, only the node knows the real port.
    let addr = node.http_addr().unwrap_or(requested_addr);
    let serving = async {
        write_to_stdout(format!("http://{login}{addr}/\n"), &stop).await?;
        tokio::select! {
            () = stop.requested() => Ok(Exit::Done),
            failure = wait_until_broken(&node) => Err(failure),
        }
    };
    let done = serving.await;

    shut_down(node).await;
    done
}

/// Returns 128 random bits from the operating system, as hexadecimal digits.
#[expect(deprecated, reason = "ring lacks post-quantum algorithms, which random bytes do not need")]
fn new_token() -> Result<String, Failure> {
    let mut bytes = [0; 16];
    let filled = ring::default_provider().secure_random.fill(&mut bytes);
    filled.map_err(|_| {
        Failure::new(Exit::Start, anyhow!("the operating system gives no random bytes for a token"))
    })?;
    Ok(format!("{:032x}", u128::from_be_bytes(bytes)))
}
