//! Lists or counts the jobs of a selection. Nothing here changes a job.

use dchan::{Namespace, Node, internal};
use dchan_jobs::internal::{Change, Condition, Scan, Selection, WorkerSearch};
use serde::Serialize;
use tracing::info;

use super::{
    action::{
        past_participle, removes_jobs, warn_of_follow_ups, warn_of_running, warn_of_scheduled,
    },
    count_jobs,
    job_rows::{JobRow, JobTable, add_workers},
    list::payload,
    near_miss,
};
use crate::{
    args::JobsArgs,
    errors::{client_failure, queue_failure},
    escape::to_json,
    exit::Failure,
    log::TARGET,
    output::write_to_stdout,
    progress::Progress,
    stop::Stop,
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

        let mut table = JobTable::default();
        let mut json_rows = Vec::new();
        while !scan.is_over() {
            let rows = self.next_rows(&mut scan, count).await?;
            if self.args.json {
                json_rows.extend(rows);
            } else {
                write_to_stdout(table.add(&rows), stop).await?;
            }
        }

        if !scan.has_seen_all() {
            info!(target: TARGET, "--count has ended the list after {}, and more may match: --dry-run counts them", count_jobs(count));
        }
        let has_no_match = scan.has_seen_all() && scan.progress().matched == 0;
        if has_no_match {
            near_miss::report(client, selection, stop).await;
        }

        if self.args.json {
            return Ok(to_json(&json_rows));
        }
        if has_no_match {
            return Ok("No job matches.\n".into());
        }
        Ok(String::new())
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
            jobs.extend(self.next_rows(&mut scan, DRY_RUN_JOBS - jobs.len()).await?);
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
    async fn next_rows(
        &mut self,
        scan: &mut Scan<'_>,
        most: usize,
    ) -> Result<Vec<JobRow>, Failure> {
        // The line is gone again before the rows are printed.
        let progress = Progress::of_scan(scan);
        let mut views = Vec::new();
        while views.is_empty() && !scan.is_over() {
            views = scan.list_next().await.map_err(client_failure)?;
            progress.follow(scan);
        }

        let mut rows = Vec::new();
        for view in views.into_iter().take(most) {
            let text = if self.args.json {
                payload(self.node, self.queue, &view.job, true).await.map_err(queue_failure)?
            } else {
                view.excerpt.clone()
            };

            let mut row = JobRow::new(self.queue, view.job.clone(), text, Some(&view));
            if self.args.scan.contains.is_some() {
                row.matched = view.excerpt;
            }
            rows.push(row);
        }

        add_workers(&mut self.workers, &mut rows).await;
        Ok(rows)
    }
}
