//! Lists or counts the jobs of a selection. Nothing here changes a job.

use std::vec;

use dchan::{Namespace, Node, internal};
use dchan_jobs::internal::{Change, Condition, Extent, JobTexts, Scan, Selection, WorkerSearch};
use serde::Serialize;
use tracing::info;

use super::{
    action::{
        past_participle, removes_jobs, warn_of_follow_ups, warn_of_running, warn_of_scheduled,
    },
    count_jobs,
    job_rows::{JobRow, JobTable, add_workers},
    near_miss,
    printer::JobPrinter,
};
use crate::{
    args::JobsArgs, errors::client_failure, escape::to_json, exit::Failure, log::TARGET,
    progress::Progress, stop::Stop,
};

/// How many jobs a dry run shows.
const DRY_RUN_JOBS: usize = 5;

/// A search in a queue.
pub(super) struct Search<'a> {
    node: &'a Node,
    queue: &'a Namespace,
    args: &'a JobsArgs,
    workers: WorkerSearch<'a>,
}

/// The matches of one page. Their contents could be too much for the memory, so they are read as the rows are taken.
struct Matches<'a> {
    rows: vec::IntoIter<JobRow>,
    /// Only JSON has whole contents. A table shows the excerpts that come with the page.
    texts: Option<JobTexts<'a>>,
}

/// The result of a dry run in JSON. Fields are never renamed or removed, as programs read them.
#[derive(Serialize)]
struct DryRun {
    count: usize,
    jobs: Vec<JobRow>,
}

impl<'a> Search<'a> {
    pub(super) fn new(node: &'a Node, queue: &'a Namespace, args: &'a JobsArgs) -> Self {
        Self { node, queue, args, workers: WorkerSearch::new(node) }
    }

    /// Lists up to `--count` matches. A table is printed as they are found. Returns the rest of the text to print.
    pub(super) async fn list(
        mut self,
        selection: &Selection,
        stop: &Stop,
    ) -> Result<String, Failure> {
        let count = self.args.count;
        let client = internal::queue_client(self.node);
        let mut scan = Scan::new(client, selection.clone()).at_most(count);

        let mut printer = if self.args.json {
            JobPrinter::json(stop)
        } else {
            JobPrinter::table(String::new(), stop)
        };
        while !scan.is_over() {
            let mut matches = self.next_matches(&mut scan, count).await?;
            while let Some(row) = matches.next_row().await? {
                printer.add(row).await?;
            }
            if !self.args.json {
                printer.flush().await?;
            }
        }

        if !scan.has_seen_all() {
            info!(target: TARGET, "--count has ended the list after {}, and more may match: --dry-run counts them", count_jobs(count));
        }
        let has_no_match = scan.has_seen_all() && scan.progress().matched == 0;
        if has_no_match {
            near_miss::report(client, selection, stop).await;
        }

        if has_no_match && !self.args.json {
            return Ok("No job matches.\n".into());
        }
        Ok(printer.finish())
    }

    /// Counts the jobs that the command is for, and returns the text to print.
    pub(super) async fn dry_run(
        mut self,
        selection: &Selection,
        stop: &Stop,
    ) -> Result<String, Failure> {
        let client = internal::queue_client(self.node);
        let change = self.args.change_of_many();
        let mut affected = selection.clone();
        affected.conditions.extend(change.map(Condition::Allows));

        let mut scan = Scan::new(client, affected.clone());
        if change == Some(Change::RunNow) {
            scan.check_run_now().await.map_err(client_failure)?;
        }

        let mut jobs = Vec::new();
        while !scan.is_over() && jobs.len() < DRY_RUN_JOBS {
            let mut matches = self.next_matches(&mut scan, DRY_RUN_JOBS - jobs.len()).await?;
            while let Some(row) = matches.next_row().await? {
                jobs.push(row);
            }
        }

        let progress = Progress::of_scan(&scan);
        while !scan.is_over() {
            scan.count_next().await.map_err(client_failure)?;
            progress.follow(&scan);
        }
        drop(progress);

        if change.is_some_and(removes_jobs) {
            warn_of_follow_ups(&scan.progress().follow_ups);
        }
        let has_spared = match change {
            Some(Change::Discard) => warn_of_running(client, selection.clone(), &scan).await,
            Some(Change::RunNow) => warn_of_scheduled(client, selection, &scan).await,
            _ => false,
        };

        let count = scan.progress().matched;
        if count == 0 && !has_spared {
            near_miss::report(client, &affected, stop).await;
        }

        if self.args.json {
            return Ok(to_json(&DryRun { count, jobs }));
        }
        let table = JobTable::default().add(&jobs);
        let done = change.map_or("selected", past_participle);
        Ok(format!("{table}{} would be {done}; nothing has changed\n", count_jobs(count)))
    }

    /// Goes on to the next page that has matches, and returns up to `most` of them.
    async fn next_matches(
        &mut self,
        scan: &mut Scan<'_>,
        most: usize,
    ) -> Result<Matches<'a>, Failure> {
        // The line is gone again before the rows are printed.
        let progress = Progress::of_scan(scan);
        let mut views = Vec::new();
        while views.is_empty() && !scan.is_over() {
            views = scan.list_next().await.map_err(client_failure)?;
            progress.follow(scan);
        }
        views.truncate(most);

        let client = internal::queue_client(self.node);
        let texts =
            self.args.json.then(|| JobTexts::new(client, self.queue, &views, Extent::Whole));

        let mut rows: Vec<_> =
            views.into_iter().map(|view| JobRow::new(self.queue, view)).collect();
        if self.args.scan.contains.is_some() {
            rows.iter_mut().for_each(JobRow::mark_excerpt_as_match);
        }
        add_workers(&mut self.workers, &mut rows).await;
        Ok(Matches { rows: rows.into_iter(), texts })
    }
}

impl Matches<'_> {
    async fn next_row(&mut self) -> Result<Option<JobRow>, Failure> {
        let Some(mut row) = self.rows.next() else {
            return Ok(None);
        };
        if let Some(texts) = &mut self.texts {
            row.read_text(texts).await?;
        }
        Ok(Some(row))
    }
}
