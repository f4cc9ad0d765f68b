//! `dchan serve`: runs a command for each call, and replies with its output.

use std::sync::Arc;

use dchan::{CallContext, Headers, JobId, Namespace, Node};
use dchan_report::internal::Text;
use futures::FutureExt;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio_util::task::TaskTracker;
use tracing::info;

use crate::{
    args::ServeArgs,
    escape::{Escaped, Excerpt},
    exit::{Exit, Failure},
    log::{TARGET, warn_limited},
    node::{not_ready, shut_down, start_with_http, wait_until_broken},
    payload::Payload,
    resident::Resident,
    service::largest_payload,
    stop::Stop,
    subprocess::{JobCommand, JobRunner, Outcome, Watchdog},
    wait_report::report_while_waiting,
};

/// The output of a command or the JSON of a resident one, or why there is none.
type Answer = Result<Payload, String>;

/// Runs `dchan serve`.
pub(crate) async fn run(args: ServeArgs, stop: Stop) -> Result<Exit, Failure> {
    let command = JobCommand::new(args.command.clone())?;
    let runner = Arc::new(JobRunner::new(command, Watchdog::start()?, args.time_limit));
    let variable = ("DCHAN_SERVICE", args.service.as_str());
    let resident = args
        .keep_running
        .then(|| Resident::start(runner.clone(), variable, &stop))
        .transpose()?;
    args.forms.apply();
    let node = start_with_http(&args.node, &args.http, &stop).await?;
    let serving = serve(&node, &args, runner.clone(), resident, &stop);
    let done = runner.watchdog().outlast(&stop, serving).await;
    shut_down(node).await;
    done
}

/// Serves until this process is told to stop, or cannot go on. Then finishes the calls that have begun, unless the node
/// is broken.
async fn serve(
    node: &Node,
    args: &ServeArgs,
    runner: Arc<JobRunner>,
    resident: Option<Resident>,
    stop: &Stop,
) -> Result<Exit, Failure> {
    let (start_failed, mut start_failure) = mpsc::channel(1);
    let service = Arc::new(CommandService {
        name: args.service.clone(),
        runner,
        resident,
        free: Semaphore::new(args.at_once as usize),
        running: TaskTracker::new(),
        start_failed,
    });
    let handler = {
        let service = service.clone();
        move |request: Text| service.clone().answer(request)
    };
    let opening = node.serve(args.service.as_str(), handler).at_once(args.at_once as usize);
    // For as long as there is no quorum, this waits.
    let opening =
        report_while_waiting(opening, || not_ready(node, "the server cannot be opened yet"));
    let server = stop
        .unless_requested(opening)
        .await?
        .map_err(|error| Failure::new(Exit::Start, error))?;
    info!(target: TARGET, addr = %node.addr(), service = %args.service, "ready");
    let done = tokio::select! {
        () = stop.requested() => Ok(Exit::Done),
        failure = wait_until_broken(node) => Err(failure),
        // The service has the other end, so there is one.
        Some(failure) = start_failure.recv() => Err(failure),
    };
    let finishing = async {
        server.close().await;
        service.running.close();
        service.running.wait().await;
        if let Some(resident) = &service.resident {
            resident.finish().await;
        }
    };
    let finishing = report_while_waiting(finishing, || match service.running.len() {
        0 => "waits for the end of the command".into(),
        1 => "waits for the end of 1 call".into(),
        count => format!("waits for the end of {count} calls"),
    });
    tokio::select! {
        () = finishing => done,
        // No answer would reach its caller.
        failure = wait_until_broken(node) => Err(failure),
    }
}

/// A service whose answers a command writes.
struct CommandService {
    name: Namespace,
    runner: Arc<JobRunner>,
    /// The command, if it keeps running.
    resident: Option<Resident>,
    /// A permit for each command that may run. One that is being ended has its permit until it has ended.
    free: Semaphore,
    running: TaskTracker,
    /// Where it is said that the command cannot be started: then no other call can be answered either.
    start_failed: mpsc::Sender<Failure>,
}

impl CommandService {
    /// Handles a call. If the future is dropped, as the caller does not wait any more, the command is ended.
    async fn answer(self: Arc<Self>, request: Text) -> Answer {
        let (reply, answer) = oneshot::channel();
        let context = CallContext::current();
        let trace = context
            .iter()
            .flat_map(|it| [("traceparent", it.traceparent()), ("tracestate", it.tracestate())]);
        let headers = trace.filter_map(|(key, value)| Some((key, value?))).collect();
        self.running.spawn(self.clone().run_command(request, headers, reply));
        answer.await.unwrap_or_else(|_| Err("the server has lost the command".into()))
    }

    /// Answers a call: runs the program that `dchan serve` was given, with `request` as its input, and sends its output
    /// to `reply`. Waits first while as many programs run as are allowed.
    async fn run_command(
        self: Arc<Self>,
        request: Text,
        headers: Headers,
        mut reply: oneshot::Sender<Answer>,
    ) {
        let _permit = tokio::select! {
            permit = self.free.acquire() => permit,
            () = reply.closed() => return,
        };
        let variables = [("DCHAN_SERVICE", self.name.as_str())];
        let cancelled = async {
            reply.closed().await;
            "its caller does not wait any more".to_owned()
        };
        let outcome = match &self.resident {
            Some(resident) => ask(resident, &request, &headers, cancelled).await,
            None => {
                self.runner
                    .run_for_output(&request, &variables, largest_payload(), cancelled)
                    .await
            }
        };
        let answer = match outcome {
            Outcome::Done(answer) => Payload::read(answer, self.resident.is_some(), None),
            Outcome::Snoozed(_) => {
                Err("the command has answered `snooze`, which only jobs can do".into())
            }
            Outcome::Interrupted(reason) => Err(reason),
            Outcome::Unread => Err("the server stops; the request has not run".into()),
            Outcome::Failed(reason) => {
                // Further lines are those of the command's stderr, which are there already.
                let line = reason.lines().next().unwrap_or_default().trim_end_matches(':');
                warn_limited(
                    "failed call",
                    format_args!("call {} has failed: {}", Excerpt(&request), Escaped(line)),
                );
                Err(reason)
            }
            Outcome::Refused(reason) => {
                warn_limited(
                    "refused call",
                    format_args!("call {} is refused: {}", Excerpt(&request), Escaped(&reason)),
                );
                Err(format!("the request is refused: {reason}"))
            }
            // Its caller has gone while the command waited to be started.
            Outcome::NotStarted(_) if reply.is_closed() => return,
            Outcome::NotStarted(error) => {
                let failure = self.runner.command().start_failure(&error);
                let reason = format!("{}; the request has not run", failure.error);
                // If there is one already, that says it.
                let _told = self.start_failed.try_send(failure);
                Err(reason)
            }
        };
        // The caller may not wait any more.
        let _gone = reply.send(answer);
    }
}

/// Hands a request to a resident command, and to its next process if this one ends without having read it.
async fn ask(
    resident: &Resident,
    request: &[u8],
    headers: &Headers,
    cancelled: impl Future<Output = String>,
) -> Outcome {
    let (id, cancelled) = (JobId(fastrand::u128(..)), cancelled.shared());
    loop {
        match resident.run((id, 1, headers), request, cancelled.clone()).await {
            Outcome::Unread if !resident.is_closed() && cancelled.peek().is_none() => {}
            outcome => return outcome,
        }
    }
}
