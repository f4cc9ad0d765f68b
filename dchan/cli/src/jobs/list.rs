//! Lists the first jobs in each state.

use dchan::{JobState, Node, QueueStatus, internal};
use dchan_jobs::internal::{Extent, JobTexts, JobView, WorkerSearch};
use tokio::sync::OnceCell;
use tracing::info;

use super::{
    job_rows::{JobRow, add_workers, explain_unreadable, why_unreadable},
    near_miss,
    printer::JobPrinter,
    queue_rows,
};
use crate::{
    args::JobsArgs, errors::queue_failure, escape::Escaped, exit::Failure, log::TARGET, stop::Stop,
};

/// So many jobs are listed before their contents are read.
const PAGE_LEN: usize = 1000;

/// A list while it is being printed.
struct List<'a> {
    node: &'a Node,
    queue: &'a QueueStatus,
    args: &'a JobsArgs,
    workers: WorkerSearch<'a>,
    printer: JobPrinter<'a>,
    /// It is looked up for the first job that no worker can read.
    why_unreadable: OnceCell<Option<String>>,
}

/// Lists the jobs of a queue, and returns the rest of the text to print. As text, the list follows the queue's job counts.
pub(super) async fn show(
    node: &Node,
    mut queue: QueueStatus,
    args: &JobsArgs,
    stop: &Stop,
) -> Result<String, Failure> {
    if let Some(group) = &args.group {
        // The group's counts are shown in place of the queue's. `unopened` is a handle that does not create the queue.
        let counts = internal::unopened(node, &queue.name).group(group).counts().await;
        queue.jobs = counts.map_err(queue_failure)?;
        queue.sought = 0;
    }

    let printer = if args.json {
        JobPrinter::json(stop)
    } else {
        let counts = queue_rows::show(node, std::slice::from_ref(&queue), false).await?;
        JobPrinter::table(counts, stop)
    };
    let mut list = List {
        node,
        queue: &queue,
        args,
        workers: WorkerSearch::new(node),
        printer,
        why_unreadable: OnceCell::new(),
    };

    let states = match args.state {
        Some(state) => vec![state.into()],
        None => vec![JobState::Failed, JobState::Running, JobState::Delayed, JobState::Waiting],
    };
    let mut listed = 0;
    for state in states {
        listed += list.add_state(state).await?;
    }

    let has_empty_group = args.group.is_some() && listed == 0 && args.count > 0;
    if has_empty_group && let Some(selection) = args.selection() {
        near_miss::report(internal::queue_client(node), &selection, stop).await;
    }

    let mut text = list.printer.finish();
    if let Some(Some(why)) = list.why_unreadable.get()
        && !args.json
    {
        text += &format!("\nWhy no worker can read them: {}\n", Escaped(why));
    }
    Ok(text)
}

impl List<'_> {
    /// Lists up to `--count` jobs in one state, page by page. Returns their number.
    async fn add_state(&mut self, state: JobState) -> Result<usize, Failure> {
        let client = internal::queue_client(self.node);
        let group = self.args.group.as_deref();
        let count = self.args.count;

        let mut listed = 0;
        let mut after = None;
        while listed < count {
            let most = PAGE_LEN.min(count - listed);
            let page = client.views_of(&self.queue.name, group, state, after, most).await;
            let page = page.map_err(|error| queue_failure(error.into()))?;

            let is_last = page.len() < most;
            listed += page.len();
            after = page.last().map(|view| view.job.number);
            self.add_page(page).await?;
            if is_last {
                return Ok(listed);
            }
        }

        let total = count_in(self.queue, state);
        if count > 0 && total > count {
            let state = format!("{state:?}").to_lowercase();
            info!(target: TARGET, "--count limits the list to {count} of {total} {state} jobs");
        }
        Ok(listed)
    }

    /// Prints jobs with their workers and their payloads: the whole for JSON, and the beginning for a table.
    async fn add_page(&mut self, views: Vec<JobView>) -> Result<(), Failure> {
        let name = &self.queue.name;
        let extent = if self.args.json { Extent::Whole } else { Extent::Excerpt };
        let mut texts = JobTexts::new(internal::queue_client(self.node), name, &views, extent);

        let mut rows: Vec<_> = views.into_iter().map(|view| JobRow::new(name, view)).collect();
        add_workers(&mut self.workers, &mut rows).await;
        if rows.iter().any(JobRow::is_unreadable) {
            let why = self.why_unreadable.get_or_init(|| why_unreadable(self.node, name)).await;
            if let Some(why) = why {
                explain_unreadable(&mut rows, why);
            }
        }

        for mut row in rows {
            row.read_text(&mut texts).await?;
            self.printer.add(row).await?;
        }
        Ok(())
    }
}

fn count_in(queue: &QueueStatus, state: JobState) -> usize {
    let counts = queue.jobs;
    match state {
        JobState::Waiting => counts.waiting,
        JobState::Delayed => counts.delayed,
        JobState::Running => counts.running,
        JobState::Failed => counts.failed,
        _ => 0,
    }
}
