//! `--keep-running`: one *resident* command handles many jobs or calls, and exchanges a line of JSON for each.

mod child;
mod multiline;
mod open_tasks;
mod protocol;
mod supervisor;

use std::sync::Arc;

use anyhow::anyhow;
use bytes::Bytes;
use dchan::{Headers, JobId};
use dchan_report::internal::{Style, Text};
use tokio::sync::{mpsc, oneshot};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use self::supervisor::Supervisor;
use crate::{
    exit::{Exit, Failure},
    stop::Stop,
    subprocess::{JobRunner, Outcome},
};

/// The number of tasks on their way to the supervisor.
const MAX_SUBMITTED: usize = 256;

/// A command that keeps running, and is started again if it ends.
#[derive(Clone, Debug)]
pub(crate) struct Resident {
    tasks: mpsc::Sender<Task>,
    phases: Phases,
    supervisor: TaskTracker,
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
    line: Bytes,
    /// Gets the reason if the task is cancelled.
    cancelled: oneshot::Receiver<String>,
    outcome: oneshot::Sender<Outcome>,
}

impl Task {
    fn settle(self, outcome: Outcome) {
        // Nobody waits if this process is ending.
        let _gone = self.outcome.send(outcome);
    }
}

impl Resident {
    /// Starts the command with this variable in its environment. From now on, this process reads all messages as JSON.
    pub(crate) fn start(
        runner: Arc<JobRunner>,
        variable: (&'static str, &str),
        stop: &Stop,
    ) -> Result<Self, Failure> {
        if runner.command().has_job() {
            let error =
                anyhow!("with --keep-running, the command reads its jobs from stdin: remove {{}}");
            return Err(Failure::new(Exit::Usage, error));
        }
        Text::set_style(Style::OnlyJson);
        let (tasks, submitted) = mpsc::channel(MAX_SUBMITTED);
        let this = Self { tasks, phases: Phases::default(), supervisor: TaskTracker::new() };
        let supervisor = Supervisor::new(runner.clone(), variable, submitted, this.phases.clone());
        let first = supervisor.spawn().map_err(|error| runner.command().start_failure(&error))?;
        this.supervisor.spawn(supervisor.run(first, stop.clone()));
        this.supervisor.close();
        Ok(this)
    }

    /// Hands a job, which is JSON, to the command, and waits for its outcome. [`Outcome::Done`] has the answer as JSON.
    /// If `cancelled` returns a reason, the command is told, and is ended unless it answers in time.
    pub(crate) async fn run(
        &self,
        (id, attempt, headers): (JobId, u32, &Headers),
        job: &[u8],
        cancelled: impl Future<Output = String>,
    ) -> Outcome {
        let line = protocol::job_line(id, attempt, headers, job);
        let ((cancel, told), (outcome, mut settled)) = (oneshot::channel(), oneshot::channel());
        if self.tasks.send(Task { id, line, cancelled: told, outcome }).await.is_err() {
            return Outcome::Unread;
        }
        let outcome = tokio::select! {
            biased;
            outcome = &mut settled => outcome,
            reason = cancelled => {
                // Otherwise the task is settled already.
                let _settled = cancel.send(reason);
                settled.await
            }
        };
        outcome.unwrap_or_else(|_| Outcome::Interrupted("this process ends".into()))
    }

    /// Gives back the tasks that the command has not got yet, and all later ones, as [`Outcome::Unread`].
    pub(crate) fn close(&self) {
        self.phases.closed.cancel();
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.phases.closed.is_cancelled()
    }

    /// Closes the command's stdin, and waits for its end. A command that goes on is terminated.
    pub(crate) async fn finish(&self) {
        self.close();
        self.phases.finished.cancel();
        self.supervisor.wait().await;
    }
}
