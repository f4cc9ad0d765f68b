//! `dchan work`: runs a command for each job of a channel or queue.
//!
//! The *command* is the user's program. It is started once for each job or, with `--keep-running`, is *resident*: one
//! process gets all jobs as lines of JSON. The *watchdog* is a second process, which terminates the commands if this
//! one is killed.
//!
//! To *settle* a job is to tell its sender or queue how the attempt has ended. A job that is *handed back* is delivered
//! again, and has used no attempt.

use std::{cell::Cell, io, pin::pin, sync::Arc};

use dchan::{
    Namespace, Node,
    core::{Job, Worker},
};
use dchan_report::internal::Text;
use futures::FutureExt;
use tokio::{
    task::{JoinError, JoinSet},
    time::sleep,
};
use tokio_util::sync::CancellationToken;
use tracing::{error, info};

use crate::{
    args::WorkArgs,
    errors::{report_recv_error, write_failure},
    escape::{Lines, Quoted},
    exit::{Exit, Failure},
    jobs::count_jobs,
    log::{TARGET, warn_limited},
    node::{not_ready, shut_down, start_with_http, wait_until_broken},
    output::stdout_closed,
    progress::{Counts, Progress},
    resident::{Origin, Resident},
    stop::Stop,
    subprocess::{JobCommand, JobRunner, Outcome, Watchdog, watchdog::SETTLE_TIMEOUT},
    wait_report::{REPORT_AFTER, report_while_waiting},
};

/// A job that shows that the command can do no job, and the failure with which `dchan work` then ends.
type UndoableJob = (Job<Text>, Failure);

/// Runs `dchan work`.
pub(crate) async fn run(args: WorkArgs, stop: Stop) -> Result<Exit, Failure> {
    let command = JobCommand::new(args.command.clone())?;
    let runner = Arc::new(JobRunner::new(command, Watchdog::start()?, args.time_limit));
    let resident = if args.keep_running {
        let origin = Origin::Channel(args.namespace.clone());
        Some(Resident::start(runner.clone(), origin, args.at_once, &stop)?)
    } else {
        None
    };
    // With `--text-forms`, this sets the style in which the process reads all messages. Only the first style that is
    // set counts, and `Resident::start` sets its own, so this call comes second.
    args.forms.apply();

    let node = start_with_http(&args.node, &args.http, &stop).await?;
    let working = async {
        let opening = open_worker(&node, &args, resident.as_ref());
        let opened = stop.unless_stopped(opening).await.and_then(|opened| opened);
        if let Some(resident) = &resident
            && opened.is_err()
        {
            resident.close();
        }

        let work = WorkLoop {
            node: &node,
            worker: opened?,
            args: &args,
            runner: runner.clone(),
            resident,
            running: JoinSet::new(),
            progress: Progress::of_jobs(),
            closed: CancellationToken::new(),
        };
        work.run(&stop).await
    };
    let _delay = stop.delay_exit();
    let done = runner.watchdog().end_commands_after(&stop, working).await;

    // After a second signal, the shutdown has a moment to report the jobs that were cut off, so that they keep their attempts.
    let hurried = stop.requested_at_once().then(|()| sleep(SETTLE_TIMEOUT));
    tokio::select! {
        () = shut_down(node) => done,
        () = hurried => Ok(Exit::Interrupted),
    }
}

/// Opens the worker, once its command is up. If that takes long, logs what it waits for.
async fn open_worker(
    node: &Node,
    args: &WorkArgs,
    resident: Option<&Resident>,
) -> Result<Worker<Text>, Failure> {
    Resident::wait_until_up(resident, node).await?;

    let opening = node.worker(args.namespace.as_str()).at_once(args.at_once as usize);
    // Without a quorum, this waits until there is one.
    let opening =
        report_while_waiting(opening, || not_ready(node, "the worker cannot be opened yet"));
    let worker = opening.await.map_err(|error| Failure::new(Exit::Start, error))?;

    info!(target: TARGET, addr = %node.addr(), namespace = %args.namespace, "ready");
    Ok(worker)
}

/// A worker, and the jobs that it is running.
struct WorkLoop<'a> {
    node: &'a Node,
    worker: Worker<Text>,
    args: &'a WorkArgs,
    runner: Arc<JobRunner>,
    /// The command, if it keeps running.
    resident: Option<Resident>,
    /// A task for each job. A task settles its job, or returns it if the command can do no job.
    running: JoinSet<Option<UndoableJob>>,
    progress: Progress,
    /// Cancelled when the worker is closed. A job that still waits for the resources to start its command then gives up.
    closed: CancellationToken,
}

impl WorkLoop<'_> {
    /// Takes jobs until `dchan work` is to stop or cannot go on. Then waits for the end of those that are running,
    /// unless the node is broken.
    async fn run(mut self, stop: &Stop) -> Result<Exit, Failure> {
        let mut undoable = None;
        let done = self.take_jobs(stop, &mut undoable).await;

        // The worker is closed first, so that jobs that are handed back do not return to it.
        self.worker.close();
        self.closed.cancel();
        if let Some(resident) = &self.resident {
            resident.close();
        }
        if let Some(job) = undoable {
            job.hand_back();
        }

        // The failure is printed at the exit, but the running jobs may delay the exit for long.
        if let Err(failure) = &done
            && !self.running.is_empty()
        {
            error!(target: TARGET, "{:#}; no new jobs are begun", failure.error);
        }

        // The report cannot ask `self.running` for this number, because `finishing` borrows the set.
        let jobs_left = Cell::new(self.running.len());
        let finishing = async {
            while let Some(ended) = self.running.join_next().await {
                if let Some((job, _)) = undoable_job(ended) {
                    job.hand_back();
                }
                jobs_left.set(self.running.len());
            }
            if let Some(resident) = &self.resident {
                resident.finish().await;
            }
        };
        let finishing = report_while_waiting(finishing, || match jobs_left.get() {
            0 => "waits for the end of the command".into(),
            jobs => format!("waits for the end of {}", count_jobs(jobs)),
        });

        tokio::select! {
            () = finishing => done,
            // A broken node cannot report the results of the jobs.
            failure = wait_until_broken(self.node) => Err(failure),
        }
    }

    /// Starts each job that arrives, until `dchan work` is to stop or cannot go on. If a job shows that the command can
    /// do none, puts the job into `undoable` and returns the failure. The worker is closed while a resident command is
    /// not up.
    async fn take_jobs(
        &mut self,
        stop: &Stop,
        undoable: &mut Option<Job<Text>>,
    ) -> Result<Exit, Failure> {
        let mut broken = pin!(wait_until_broken(self.node));
        let mut stdout_gone = pin!(stdout_closed());
        // The user is told once if the first job takes long to arrive.
        let mut idle_report = pin!(sleep(REPORT_AFTER));
        let mut may_report_idle = true;
        let mut exit = Exit::Done;

        loop {
            let received = tokio::select! {
                biased;
                () = stop.requested() => return Ok(exit),
                failure = &mut broken => return Err(failure),
                // Commands inherit stdout, and would all fail.
                () = &mut stdout_gone => return Err(write_failure("stdout", io::ErrorKind::BrokenPipe.into())),
                () = Resident::wait_until_down(self.resident.as_ref()) => {
                    self.worker.close();
                    let opening = open_worker(self.node, self.args, self.resident.as_ref());
                    self.worker = tokio::select! {
                        () = stop.requested() => return Ok(exit),
                        opened = opening => opened?,
                    };
                    continue;
                }
                Some(ended) = self.running.join_next() => {
                    let Some((job, failure)) = undoable_job(ended) else {
                        continue;
                    };
                    *undoable = Some(job);
                    return Err(failure);
                }
                received = self.worker.recv() => received,
                () = &mut idle_report, if may_report_idle => {
                    info!(target: TARGET, "no job on {} yet", Quoted(self.args.namespace.as_str()));
                    may_report_idle = false;
                    continue;
                }
            };

            may_report_idle = false;
            match received {
                Ok(Some(job)) => self.spawn_job(job, stop.clone()).await,
                // The worker is closed.
                Ok(None) => return Ok(exit),
                // The worker outlives some errors, such as a job that cannot be decoded. They change only the exit code.
                Err(error) => exit = report_recv_error(error)?,
            }
        }
    }

    /// Runs a job in a task of its own.
    async fn spawn_job(&mut self, job: Job<Text>, stop: Stop) {
        let runner = self.runner.clone();
        let channel = self.args.namespace.clone();
        let counts = self.progress.counts();
        let closed = self.closed.clone();
        let topic = Job::info(&job).and_then(|info| info.topic);

        // Tasks begin in any order, so the job takes its place in the stdin of a resident command first.
        let submitted = match &self.resident {
            Some(resident) => Some(resident.submit_job(&job, topic.as_deref()).await),
            None => None,
        };

        self.running.spawn(async move {
            let cancelled = job
                .cancelled()
                .map(|()| "its job was cancelled, or has gone to another worker".into());
            let outcome = match submitted {
                Some(submitted) => submitted.outcome(cancelled).await,
                None => {
                    let variables = [
                        ("DCHAN_CHANNEL", channel.as_str()),
                        ("DCHAN_ATTEMPT", &job.attempt().to_string()),
                        ("DCHAN_JOB_ID", &job.id().to_string()),
                        ("DCHAN_IDEMPOTENCY_KEY", &Job::idempotency_key(&job).to_string()),
                        // It is set for every job, so that no command inherits the topic of another.
                        ("DCHAN_TOPIC", topic.as_deref().unwrap_or_default()),
                    ];
                    // Without the box, the tasks of a resident command would have the size of this future, too.
                    Box::pin(runner.run(&job, &variables, closed.cancelled(), cancelled)).await
                }
            };

            // The second signal has ended the command, which is not the job's fault.
            let is_cut_off = stop.requested_at_once().now_or_never().is_some();
            if is_cut_off && matches!(outcome, Outcome::Failed(_) | Outcome::Interrupted(_)) {
                Job::abort_for_shutdown(job);
                return None;
            }

            settle(job, outcome, &runner, &channel, &counts)
        });
    }
}

/// Settles a job by the outcome of its command. Returns the job if the command can do none.
fn settle(
    job: Job<Text>,
    outcome: Outcome,
    runner: &JobRunner,
    channel: &Namespace,
    counts: &Counts,
) -> Option<UndoableJob> {
    // The log names a job by its id, because its content may be personal data.
    let id = job.id();
    let number = job.attempt();
    let is_told_to_stop = job.cancelled().now_or_never().is_some();

    match outcome {
        // A command that fails after a cancellation is not at fault, so no failed attempt is reported.
        Outcome::Failed(reason) if is_told_to_stop => {
            info!(target: TARGET, "attempt {number} of job {id} is stopped: {}", Lines(&reason));
            job.hand_back();
        }
        Outcome::Done(_) => {
            job.done();
            counts.add(1, 0);
        }
        Outcome::Failed(reason) => {
            let why = Lines(&reason);
            warn_limited(
                "failed attempt",
                format_args!("{channel}: attempt {number} of job {id} has failed: {why}"),
            );
            job.fail(reason);
        }
        Outcome::Refused(reason) => {
            warn_limited(
                "refused job",
                format_args!("{channel}: job {id} is refused: {}", Lines(&reason)),
            );
            job.refuse(reason);
        }
        Outcome::Snoozed(time) => job.snooze(time),
        // The resident command was ended because of another job. That uses no attempt, except that a last one fails, as
        // it may have had effects.
        Outcome::Interrupted(_) => Job::interrupt(job),
        // No process of the resident command has read this job.
        Outcome::Unread => job.hand_back(),
        Outcome::NotStarted(error) => return Some((job, runner.command().start_failure(&error))),
        Outcome::NeedsKeepRunning => return Some((job, runner.keep_running_failure())),
    }

    None
}

/// Returns the job of a task whose command can do none.
fn undoable_job(ended: Result<Option<UndoableJob>, JoinError>) -> Option<UndoableJob> {
    match ended {
        Ok(undoable) => undoable,
        Err(error) => {
            // The task has dropped its job, which counts as a failed attempt.
            error!(target: TARGET, "an attempt was cut off: {error}");
            None
        }
    }
}
