//! `dchan batch`: shows the counts of a batch, waits for its end, or forgets batches.

use std::{
    io::{self, IsTerminal},
    time::Duration,
};

use anyhow::anyhow;
use dchan::{BatchCounts, JobId, Node, QueueError, internal};
use dchan_core::internal::counted;
use tokio::time::sleep;
use tracing::{info, warn};

use crate::{
    args::BatchArgs,
    errors::{change_failure, queue_failure},
    escape::{Escaped, to_json},
    exit::{Exit, Failure},
    log::TARGET,
    node::{give_up_when_cut_off, shut_down, start_viewer},
    output::write_to_stdout,
    progress::{Progress, bar},
    stop::{STOPPED_WITHOUT_ANSWER, Stop},
    table::table,
};

/// How often `--wait` asks for the counts.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Runs `dchan batch`.
pub(crate) async fn run(args: BatchArgs, stop: Stop) -> Result<Exit, Failure> {
    let node = start_viewer(&args.node, &stop).await?;
    let _watching = give_up_when_cut_off(&node, &stop);

    let ended = match args.batch {
        Some(id) if !args.forget => {
            stop.interrupt(show(&node, id, &args, &stop), "stopped before it was done")
                .await
        }
        id => stop.interrupt(forget(&node, id, &stop), STOPPED_WITHOUT_ANSWER).await,
    };
    shut_down(node).await;

    // No signal has interrupted the command, and the log has the reason.
    if stop.has_given_up() {
        return Ok(Exit::Broken);
    }
    ended??;
    Ok(Exit::Done)
}

/// Prints the counts. With `--wait`, it does so at the end of the batch, and then fails unless all members are done.
async fn show(node: &Node, id: JobId, args: &BatchArgs, stop: &Stop) -> Result<(), Failure> {
    let counts = node.batch(id).counts().await.map_err(queue_failure)?;
    let mut counts = counts.ok_or_else(|| no_such_batch(id))?;
    if args.wait && !counts.has_ended {
        counts = wait(node, id, counts).await?;
    }

    let text = if args.json {
        to_json(&internal::describe_batch(id, &counts))
    } else {
        describe(id, &counts)
    };
    write_to_stdout(text, stop).await?;

    let BatchCounts { done, total, .. } = counts;
    if args.wait && done < total {
        let error = anyhow!("the batch has ended with only {done} of {total} done");
        return Err(Failure::new(Exit::Incomplete, error));
    }
    Ok(())
}

/// Polls a batch that had these counts until it has ended, and returns its final counts.
async fn wait(node: &Node, id: JobId, mut counts: BatchCounts) -> Result<BatchCounts, Failure> {
    if counts.is_closed {
        info!(target: TARGET, "waits for the end of the batch");
    } else {
        info!(target: TARGET, "waits for the end of the batch, which is still open: `dchan push NAME --after-batch {id}` closes it");
    }

    let progress = Progress::of_batch(finished(&counts), counts.total);
    let mut has_leader = true;
    while !counts.has_ended {
        sleep(POLL_INTERVAL).await;

        match node.batch(id).counts().await {
            Ok(answer) => {
                has_leader = true;
                counts = answer.ok_or_else(|| no_such_batch(id))?;
                progress.set(finished(&counts), counts.total);
            }
            // The batch outlives an outage of any length, and so does the wait.
            Err(QueueError::NoQuorum(why) | QueueError::Unconfirmed(why)) => {
                if has_leader {
                    warn!(target: TARGET, "{}; the wait goes on", Escaped(&why));
                }
                has_leader = false;
            }
            Err(error) => return Err(queue_failure(error)),
        }
    }
    Ok(counts)
}

/// Forgets one batch or, without an id, all that have ended or were abandoned.
async fn forget(node: &Node, id: Option<JobId>, stop: &Stop) -> Result<(), Failure> {
    if let Some(id) = id {
        let existed = node.batch(id).forget().await.map_err(change_failure)?;
        if !existed {
            return Err(no_such_batch(id));
        }
        return write_to_stdout("forgotten\n", stop).await;
    }

    let forgotten = internal::queue_client(node).forget_batches().await;
    let count = forgotten.map_err(|error| change_failure(error.into()))?;
    write_to_stdout(format!("{} forgotten\n", counted(count as u64, "batch")), stop).await
}

fn describe(id: JobId, counts: &BatchCounts) -> String {
    let state = if counts.has_ended {
        "ended"
    } else if counts.is_closed {
        "closed"
    } else {
        "open"
    };

    let mut rows = vec![
        ["batch".into(), id.to_string()],
        ["state".into(), state.into()],
        ["total".into(), counts.total.to_string()],
        ["done".into(), counts.done.to_string()],
        ["failed".into(), counts.failed.to_string()],
        ["removed".into(), counts.removed.to_string()],
        ["unfinished".into(), counts.unfinished().to_string()],
    ];
    if io::stdout().is_terminal()
        && let Some(bar) = bar(finished(counts), counts.total)
    {
        rows.push(["progress".into(), bar]);
    }
    table(&rows)
}

fn finished(counts: &BatchCounts) -> u64 {
    counts.total - counts.unfinished()
}

fn no_such_batch(id: JobId) -> Failure {
    let error = anyhow!("there is no batch {id}: it has no job yet, or it is forgotten");
    Failure::new(Exit::Incomplete, error)
}
