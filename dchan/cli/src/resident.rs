//! `--keep-running`: one *resident* command handles many jobs or calls, and exchanges a line of JSON for each.
//!
//! A *task* is a job or a call, which may be a stream. [`Resident`] submits tasks to the [`Supervisor`], which owns the
//! command's process and starts it again if it ends. A task is *settled* when its submitter has been sent an
//! [`Outcome`].
//!
//! The worker or server is open only while the command is *up*, which the module [`probation`] decides.

mod child;
mod multiline;
mod open_stream;
mod open_tasks;
mod probation;
mod protocol;
mod supervisor;

use std::{future::pending, sync::Arc};

use anyhow::anyhow;
use bytes::Bytes;
use dchan::{Headers, Job, JobId, Namespace, Node};
use dchan_core::internal::environment;
use dchan_report::internal::{Style, Text};
use tokio::sync::{
    mpsc::{self, error::SendError},
    oneshot, watch,
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use self::{
    open_stream::{FIRST_CREDIT, OpenStream},
    supervisor::Supervisor,
};
use crate::{
    exit::{Exit, Failure},
    item_buffer::ItemWriter,
    node::wait_until_broken,
    stop::Stop,
    subprocess::{JobRunner, Outcome},
    wait_report::report_while_waiting,
};

/// A command that keeps running, and is started again if it ends.
#[derive(Clone, Debug)]
pub(crate) struct Resident {
    tasks: mpsc::Sender<Task>,
    phases: Phases,
    is_up: watch::Receiver<bool>,
    /// Tracks only the supervisor. Unlike a join handle, it lets every clone wait for the supervisor's end.
    supervisor: TaskTracker,
}

/// Where the tasks of a resident command come from.
#[derive(Debug)]
pub(crate) enum Origin {
    /// The tasks are the jobs of this channel or queue.
    Channel(Namespace),
    /// The tasks are the calls of this service.
    Service(Namespace),
    /// The tasks are the calls of this service, each of which is a stream.
    Streams(Namespace),
}

impl Origin {
    fn is_service(&self) -> bool {
        matches!(self, Self::Service(_) | Self::Streams(_))
    }
}

/// The steps in which a resident command is stopped.
#[derive(Clone, Debug, Default)]
struct Phases {
    /// No task is handed to the command any more.
    closed: CancellationToken,
    /// The command is to end.
    finished: CancellationToken,
}

/// A job or a call.
#[derive(Debug)]
struct Task {
    id: JobId,
    /// The line for the command's stdin. Empty once a job is handed to a process.
    line: Bytes,
    /// Only a stream has this.
    stream: Option<OpenStream>,
    /// Gets the reason if the task is cancelled.
    cancelled: oneshot::Receiver<String>,
    outcome: oneshot::Sender<Outcome>,
}

impl Task {
    fn settle(self, outcome: Outcome) {
        // The submitter may be gone if this process is ending.
        let _gone = self.outcome.send(outcome);
    }
}

/// The submitter's end of a task.
#[derive(Debug)]
pub(crate) struct Submitted {
    cancel: oneshot::Sender<String>,
    outcome: oneshot::Receiver<Outcome>,
}

impl Submitted {
    /// Waits until the task is settled. [`Outcome::Done`] has the answer as JSON. If `cancelled` returns a reason, the
    /// command is told, and is ended unless it answers in time.
    pub(crate) async fn outcome(mut self, cancelled: impl Future<Output = String>) -> Outcome {
        let outcome = tokio::select! {
            biased;
            outcome = &mut self.outcome => outcome,
            reason = cancelled => {
                // This fails only if the task is settled already.
                let _settled = self.cancel.send(reason);
                // The command may work on the task until the supervisor settles it.
                self.outcome.await
            }
        };
        outcome.unwrap_or_else(|_| Outcome::Interrupted("this process ends".into()))
    }
}

impl Resident {
    /// Starts the command and its supervisor. From then on, this process reads all messages as JSON. The caller has at
    /// most `at_once` tasks at a time, and so never waits to submit one.
    pub(crate) fn start(
        runner: Arc<JobRunner>,
        origin: Origin,
        at_once: u32,
        stop: &Stop,
    ) -> Result<Self, Failure> {
        if runner.command().has_placeholder() {
            let error =
                anyhow!("with --keep-running, the command reads its jobs from stdin: remove {{}}");
            return Err(Failure::new(Exit::Usage, error));
        }

        // Each job becomes a value within a line of JSON.
        Text::set_style(Style::OnlyJson);

        let (tasks, submitted) = mpsc::channel(at_once as usize);
        let phases = Phases::default();
        let supervisor = Supervisor::new(runner.clone(), origin, submitted, phases.clone());
        // The first process is started here, so that the caller fails if the command cannot run at all.
        let first = supervisor
            .spawn_process()
            .map_err(|error| runner.command().start_failure(&error))?;

        let is_up = supervisor.watch_command();
        let tracker = TaskTracker::new();
        tracker.spawn(supervisor.run(first, stop.clone()));
        tracker.close();
        Ok(Self { tasks, phases, is_up, supervisor: tracker })
    }

    /// Waits until the command is up. A command that is started for each task always is. Fails if the node breaks
    /// meanwhile. Cancel safe.
    pub(crate) async fn wait_until_up(resident: Option<&Self>, node: &Node) -> Result<(), Failure> {
        let Some(resident) = resident else {
            return Ok(());
        };

        let up = report_while_waiting(resident.wait_until_up_is(true), || {
            "takes no jobs or calls until the command keeps running".into()
        });
        tokio::select! {
            () = up => Ok(()),
            failure = wait_until_broken(node) => Err(failure),
        }
    }

    /// Waits until the command is not up. Cancel safe.
    pub(crate) async fn wait_until_down(resident: Option<&Self>) {
        match resident {
            Some(resident) => resident.wait_until_up_is(false).await,
            None => pending().await,
        }
    }

    async fn wait_until_up_is(&self, wanted: bool) {
        let mut is_up = self.is_up.clone();
        let has_supervisor_ended = is_up.wait_for(|is_up| *is_up == wanted).await.is_err();
        if has_supervisor_ended {
            // That happens only while this process ends.
            pending::<()>().await;
        }
    }

    /// Submits the request of a call, which is JSON, as the first attempt of a job.
    pub(crate) async fn submit_call(&self, headers: &Headers, request: &[u8]) -> Submitted {
        let id = JobId(environment::unique_id());
        let line = protocol::job_line(id, 1, None, None, headers, request);
        self.submit(id, line, None).await
    }

    /// Submits the request of a stream, which is JSON. Its items go to `items`, also as JSON.
    pub(crate) async fn submit_stream(
        &self,
        headers: &Headers,
        request: &[u8],
        items: ItemWriter,
    ) -> Submitted {
        let id = JobId(environment::unique_id());
        // The first credit stays with the request, so that the next process gets both if this one reads neither.
        let lines =
            [protocol::stream_line(id, headers, request), protocol::credit_line(id, FIRST_CREDIT)];
        self.submit(id, lines.concat().into(), Some(OpenStream::new(items))).await
    }

    /// Submits the job of a worker, which may have been published to a `topic`. The command gets the jobs in the order
    /// of these calls.
    pub(crate) async fn submit_job(&self, job: &Job<Text>, topic: Option<&str>) -> Submitted {
        let key = Job::idempotency_key(job);
        let line =
            protocol::job_line(job.id(), job.attempt(), Some(key), topic, job.headers(), job);
        self.submit(job.id(), line, None).await
    }

    /// Passes the line of a task to the supervisor.
    async fn submit(&self, id: JobId, line: Bytes, stream: Option<OpenStream>) -> Submitted {
        let (cancel_sender, cancel_receiver) = oneshot::channel();
        let (outcome_sender, outcome_receiver) = oneshot::channel();
        let task = Task { id, line, stream, cancelled: cancel_receiver, outcome: outcome_sender };
        if let Err(SendError(task)) = self.tasks.send(task).await {
            task.settle(Outcome::Unread);
        }

        Submitted { cancel: cancel_sender, outcome: outcome_receiver }
    }

    /// Gives back the tasks that the command has not got yet, and all later ones, as [`Outcome::Unread`].
    pub(crate) fn close(&self) {
        self.phases.closed.cancel();
    }

    /// Closes the command's stdin, and waits for its end. A command that goes on is terminated.
    pub(crate) async fn finish(&self) {
        self.close();
        self.phases.finished.cancel();
        self.supervisor.wait().await;
    }
}
