//! `dchan outbox`: relays the rows of a table in PostgreSQL, or prints that table.

use anyhow::anyhow;
use dchan::{Outbox, OutboxError};
use tracing::info;

use crate::{
    args::OutboxArgs,
    exit::{Exit, Failure},
    log::TARGET,
    node::{shut_down, start_with_http, wait_until_broken},
    output::write_to_stdout,
    stop::Stop,
};

/// Runs `dchan outbox`.
pub(crate) async fn run(args: OutboxArgs, stop: Stop) -> Result<Exit, Failure> {
    if args.schema {
        write_to_stdout(Outbox::schema(&args.table).map_err(usage)?, &stop).await?;
        return Ok(Exit::Done);
    }

    let Some(url) = &args.url else {
        return Err(Failure::new(
            Exit::Usage,
            anyhow!("name the database in DCHAN_OUTBOX_URL, or with --url"),
        ));
    };
    Outbox::check(url, &args.table, args.poll).map_err(usage)?;

    let node = start_with_http(&args.node, &args.http, &stop).await?;
    info!(target: TARGET, addr = %node.addr(), "ready");

    // The relay goes on into the shutdown, to delete the rows that it has just pushed.
    let relaying = node.outbox(url).table(&args.table).poll(args.poll).run();
    let supervising = async {
        let done = tokio::select! {
            () = stop.requested() => Ok(Exit::Done),
            failure = wait_until_broken(&node) => Err(failure),
        };
        shut_down(node).await;
        done
    };

    let (relayed, done) = tokio::join!(relaying, supervising);
    relayed.map_err(usage)?;
    done
}

fn usage(error: OutboxError) -> Failure {
    Failure::new(Exit::Usage, error)
}
