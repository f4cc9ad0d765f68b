//! `dchan jobs`: lists the cluster's queues and their jobs, and retries, discards, exports, pauses or deletes them.
//!
//! One name can stand for several queues: a *local* queue on the disk of each of several nodes, and the *replicated*
//! queue of the founders. The command works with those that it can reach, prints the result, and then fails if any
//! could not be asked. *Stranded* jobs are in the local queues of nodes that have left the cluster; users know them as
//! out of reach.
//!
//! - A *keeper* is a node that stores local queues for nodes without a disk. The library calls the local queues on a
//!   node's disk its *own* queues.
//! - A queue is *open* unless its node has failed to open it. The jobs of a *closed* one are neither counted nor
//!   delivered.
//! - A *change* is a retry, a discard, a pause or a resume.
//! - An *action* changes the jobs of a *selection*, for which the leader scans a replicated queue.

mod action;
mod change;
mod errors;
mod job_rows;
mod list;
mod near_miss;
mod plain;
mod queue_rows;
mod queues;
mod search;

use std::time::SystemTime;

use anyhow::anyhow;
use dchan::{Addr, Namespace, Node, StrandedJobs, internal};
use dchan_jobs::internal::{Change, Selection};
use dchan_report::internal::{Style, Text};
use tracing::warn;

use self::{change::Changer, errors::Errors, plain::PlainChange, queues::Queues, search::Search};
pub(crate) use self::{
    job_rows::name_of_worker, near_miss::log as log_near_miss, search::complete_id,
};
use crate::{
    args::JobsArgs,
    exit::{Exit, Failure},
    export::Exporter,
    job_control,
    log::TARGET,
    node::{NO_LEADER, has_quorum, shut_down, start_viewer},
    output::write_to_stdout,
    plural,
    stop::Stop,
    wait_report::report_while_waiting,
};

const STOPPED_EARLY: &str = "stopped before it was done";
const STOPPED_UNCHANGED: &str = "stopped before it has changed a job";

/// Runs `dchan jobs`.
pub(crate) async fn run(args: JobsArgs, stop: Stop) -> Result<Exit, Failure> {
    // Where a payload is shown as JSON, its uuids and addresses are strings. This holds for the whole process.
    Text::set_style(Style::TextForms);
    let if_stopped = if args.export {
        "stopped: the export is incomplete"
    } else {
        STOPPED_EARLY
    };

    // Files need no cluster.
    if let Some(path) = &args.from {
        let Some(selection) = args.selection() else {
            return stop.interrupt(crate::export::list_files(path, &stop), if_stopped).await?;
        };
        let exporter = Exporter::new(None, &stop);
        return stop.interrupt(exporter.export_files(path, selection), if_stopped).await?;
    }

    let node = start_viewer(&args.node, &stop).await?;
    if !has_quorum(&node) {
        warn!(target: TARGET, "{NO_LEADER}");
    }

    let mut errors = Errors::new(&node);
    let finished = match (args.selection(), args.change_of_many()) {
        // These two are not dropped at a signal, because they have to say how far they have come.
        (Some(selection), Some(change)) if !args.needs_scan() => {
            let plain = PlainChange { node: &node, selection, change, stop: &stop };
            plain.run(&args, &mut errors).await
        }
        (Some(selection), Some(change)) if !args.scan.dry_run => {
            act(&node, &args, selection, change, &mut errors, &stop).await
        }
        (Some(selection), _) if args.needs_scan() => {
            stop.interrupt(read_selected(&node, &args, selection, &mut errors, &stop), if_stopped)
                .await
        }
        _ => stop.interrupt(dispatch(&node, &args, &mut errors, &stop), if_stopped).await,
    };
    let incomplete = errors.into_failure();
    shut_down(node).await;

    let result = finished?;
    if let Ok(text) = &result {
        write_to_stdout(text.clone(), &stop).await?;
    }

    // This failure takes precedence, because a queue or job that was not found may be on a node that has not answered.
    if let Some(failure) = incomplete {
        return Err(failure);
    }
    result.map(|_| Exit::Done)
}

/// Changes the jobs of a selection. The inner error says that no fitting queue was found, which `errors` may explain.
async fn act(
    node: &Node,
    args: &JobsArgs,
    selection: Selection,
    change: Change,
    errors: &mut Errors,
    stop: &Stop,
) -> Result<Result<String, Failure>, Failure> {
    let queues = stop.interrupt(Queues::find(node, args, errors), STOPPED_UNCHANGED).await?;
    if let Err(refusal) = queues.only_replicated(&selection.queue) {
        return Ok(Err(refusal));
    }

    action::run(internal::queue_client(node), selection, change, stop).await?;
    Ok(Ok(String::new()))
}

/// Counts, exports or lists the jobs of a selection, and returns the text to print.
async fn read_selected(
    node: &Node,
    args: &JobsArgs,
    selection: Selection,
    errors: &mut Errors,
    stop: &Stop,
) -> Result<String, Failure> {
    let queues = Queues::find(node, args, errors).await;
    let queue = queues.only_replicated(&selection.queue)?;

    if args.scan.dry_run {
        return Search::new(node, queue, args).dry_run(selection, stop).await;
    }
    if !args.export {
        return Search::new(node, queue, args).list(selection, stop).await;
    }

    let mut exporter = Exporter::new(None, stop);
    let client = internal::queue_client(node);
    let exported = exporter.export_selected(client, selection.clone()).await?;
    if exported.is_ok() && exporter.has_met_no_job() {
        near_miss::report(client, &selection, stop).await;
    }

    errors.record_replicated(exported);
    finish_export(&queues, exporter, errors).await
}

/// Does what the remaining arguments ask for, and returns the text to print.
async fn dispatch(
    node: &Node,
    args: &JobsArgs,
    errors: &mut Errors,
    stop: &Stop,
) -> Result<String, Failure> {
    // These options need no search for the queues.
    if let Some(addr) = &args.forget {
        return forget(node, addr, args.queue.as_ref()).await;
    }
    if args.replicate
        && let Some(name) = &args.queue
    {
        return replicate(node, name).await;
    }
    // This handles the options that only a replicated queue has, such as `--cancel` and `--wait`.
    if let Some(result) = job_control::run(node, args).await {
        return result;
    }

    let queues = Queues::find(node, args, errors).await;
    let Some(name) = &args.queue else {
        return Ok(queue_rows::show(&queues, args.json, errors).await);
    };
    if queues.found.is_empty() {
        return Err(queues.not_found(name));
    }

    if args.delete {
        return Ok(Changer { queues: &queues, errors }.delete(name).await);
    }
    if args.export {
        let exporter = Exporter::new(args.state.map(Into::into), stop);
        return export(&queues, name, exporter, errors).await;
    }
    if let Some(change) = args.queue_change() {
        return Changer { queues: &queues, errors }.change(name, &change).await;
    }
    list::show(queues, name, args, errors, stop).await
}

/// Writes the jobs of all queues with this name to stdout. There is nothing else to print, so the text is empty.
async fn export(
    queues: &Queues<'_>,
    name: &Namespace,
    mut exporter: Exporter<'_>,
    errors: &mut Errors,
) -> Result<String, Failure> {
    // The local queues come first, so that a job that moves to the replicated queue meanwhile is not missed.
    for queue in queues.found.iter().filter(|queue| !queue.status.is_replicated) {
        let exported = exporter.export(&queue.store(queues.node), name).await?;
        errors.record_local(queue.node, exported);
    }

    // Such a move may have created the replicated queue since the search, so `found` does not decide this.
    let answer = internal::has_replicated_queues(queues.node).await;
    let has_replicated_queues = errors.record_replicated(answer).unwrap_or(false);
    if has_replicated_queues {
        let exported =
            exporter.export_replicated(internal::queue_client(queues.node), name).await?;
        errors.record_replicated(exported);
    }

    finish_export(queues, exporter, errors).await
}

async fn finish_export(
    queues: &Queues<'_>,
    exporter: Exporter<'_>,
    errors: &mut Errors,
) -> Result<String, Failure> {
    let stranded = queues.stranded.iter().map(StrandedJobs::count).fold(0, usize::saturating_add);
    if stranded > 0 {
        let fault = format!("the export lacks {} (out of reach)", count_jobs(stranded));
        errors.add_fault(fault);
    }

    exporter.finish(errors.is_complete()).await?;
    Ok(String::new())
}

/// Runs `--replicate`: moves the jobs of the local queues with this name into the replicated queue.
async fn replicate(node: &Node, queue: &Namespace) -> Result<String, Failure> {
    let moving = report_while_waiting(node.replicate_queue(queue), || {
        "waits for running jobs to end, and for the others to move".into()
    });
    let jobs = moving.await.map_err(job_control::queue_failure)?;
    Ok(format!("replicated, {} moved\n", count_jobs(jobs)))
}

/// Runs `--forget`: makes the cluster stop reporting the stranded jobs of the node at `addr`.
async fn forget(node: &Node, addr: &Addr, queue: Option<&Namespace>) -> Result<String, Failure> {
    match node.forget_stranded_jobs(addr, queue).await {
        Ok(0) => Err(Failure::new(Exit::Incomplete, anyhow!("no jobs are out of reach on {addr}"))),
        Ok(jobs) => Ok(format!("{} forgotten\n", count_jobs(jobs))),
        Err(error) => {
            let error =
                anyhow!(error).context("cannot ask any founder or keeper to forget the jobs");
            Err(Failure::new(Exit::Broken, error))
        }
    }
}

/// Returns the seconds since `then`, or 0 if that is in the future.
#[expect(clippy::disallowed_methods, reason = "another process has read the same clock")]
pub(crate) fn seconds_since(then: SystemTime) -> u64 {
    SystemTime::now().duration_since(then).unwrap_or_default().as_secs()
}

/// Formats a duration in the largest unit of which it has at least two, such as `90s` or `3h`.
pub(crate) fn format_seconds(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds}s"),
        120..7200 => format!("{}m", seconds / 60),
        7200..172_800 => format!("{}h", seconds / 3600),
        _ => format!("{}d", seconds / 86_400),
    }
}

/// The number of jobs in words.
pub(crate) fn count_jobs(count: usize) -> String {
    plural::count(count as u64, "job")
}
