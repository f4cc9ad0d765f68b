//! `dchan jobs`: lists the cluster's queues and their jobs, and retries, discards, exports, pauses or deletes them.
//!
//! An *action* changes the jobs of a *selection*, for which the leader scans the queue page by page.

mod action;
mod change;
mod job_rows;
mod list;
mod near_miss;
mod one_job;
mod printer;
mod queue_rows;
mod search;

use std::time::SystemTime;

use dchan::{Namespace, Node, QueueStatus, internal};
use dchan_core::internal::counted;
use dchan_jobs::internal::Selection;
use dchan_report::internal::{Style, Text};
use tracing::warn;

use self::search::Search;
pub(crate) use self::{
    job_rows::name_of_worker,
    near_miss::{log as log_near_miss, report as report_near_miss},
};
use crate::{
    args::{AllOrOne, JobsArgs},
    errors::{queue_failure, refusal},
    escape::Quoted,
    exit::{Exit, Failure},
    export::Exporter,
    log::TARGET,
    node::{NO_LEADER, has_quorum, shut_down, start_viewer},
    output::write_to_stdout,
    stop::Stop,
    subscriptions,
};

const STOPPED_EARLY: &str = "stopped before it was done";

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
        let exporter = Exporter::new(&stop);
        return stop.interrupt(exporter.export_files(path, selection), if_stopped).await?;
    }

    let node = start_viewer(&args.node, &stop).await?;
    if !has_quorum(&node) {
        warn!(target: TARGET, "{NO_LEADER}");
    }

    let text = match (args.selection(), args.change_of_many()) {
        // This is not dropped at a signal, because it has to say how far it has come.
        (Some(selection), Some(change)) if !args.scan.dry_run => {
            change::many(&node, &args, selection, change, &stop).await
        }
        _ => stop.interrupt(dispatch(&node, &args, &stop), if_stopped).await.flatten(),
    };
    shut_down(node).await;

    write_to_stdout(text?, &stop).await?;
    Ok(Exit::Done)
}

/// Does what the arguments ask for, unless that is to change many jobs. Returns the text to print.
async fn dispatch(node: &Node, args: &JobsArgs, stop: &Stop) -> Result<String, Failure> {
    let Some(selection) = args.selection() else {
        let queues = node.queues().await.map_err(queue_failure)?;
        return queue_rows::show(node, &queues, args.json).await;
    };
    let name = &selection.queue;

    // Only these two create the queue. Setting a limit would too, without the check that follows.
    if args.replicate {
        return change::create(node, name).await;
    }
    if let Some(pattern) = &args.subscribe {
        return subscriptions::subscribe(node, name, pattern, args.may_miss).await;
    }
    let queue = status_of(node, name).await?;

    if let Some(job) = &args.job {
        return one_job::show(node, name, job, args.json).await;
    }
    if let Some(job) = args.wait {
        return one_job::wait(node, name, job).await;
    }
    if let Some(AllOrOne::One(job)) = &args.cancel {
        return one_job::cancel(node, name, job).await;
    }
    if let Some(AllOrOne::One(job)) = &args.run_now {
        return one_job::run_now(node, name, job).await;
    }

    if args.scan.dry_run {
        return Search::new(node, name, args).dry_run(&selection, stop).await;
    }
    if args.export {
        export(node, args, selection, stop).await?;
        return Ok(String::new());
    }

    if let Some(pattern) = &args.unsubscribe {
        return subscriptions::unsubscribe(node, name, pattern).await;
    }
    if args.limits.is_set() {
        return change::set_limits(node, name, &args.limits).await;
    }
    if args.delete {
        return change::delete(node, name).await;
    }
    if let Some(change) = args.queue_change() {
        return change::apply(node, &queue, change).await;
    }

    if args.needs_scan() {
        return Search::new(node, name, args).list(&selection, stop).await;
    }
    list::show(node, queue, args, stop).await
}

/// Writes the selected jobs to stdout.
async fn export(
    node: &Node,
    args: &JobsArgs,
    selection: Selection,
    stop: &Stop,
) -> Result<(), Failure> {
    let client = internal::queue_client(node);
    let exporter = Exporter::new(stop);
    if args.needs_scan() {
        exporter.export_selected(client, selection).await
    } else {
        exporter
            .export_queue(client, &selection.queue, args.state.map(Into::into))
            .await
    }
}

/// Returns the status of a queue. Fails if there is no such queue.
async fn status_of(node: &Node, name: &Namespace) -> Result<QueueStatus, Failure> {
    let queues = node.queues().await.map_err(queue_failure)?;
    queues
        .into_iter()
        .find(|queue| queue.name == *name)
        .ok_or_else(|| no_such_queue(name))
}

fn no_such_queue(name: &Namespace) -> Failure {
    let name = Quoted(name.as_str());
    refusal(&format!("there is no queue {name}: `dchan push NAME` creates one, even without input"))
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
    counted(count as u64, "job")
}
