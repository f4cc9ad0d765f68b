//! `dchan serve`: runs a command for each call, and replies with its output, or streams that line by line.
//!
//! The *command* is the user's program. It is started once for each call or, with `--keep-running`, is *resident*: one
//! process gets all calls as lines of JSON. The *watchdog* is a second process, which terminates the commands if this
//! one is killed.

use std::sync::Arc;

use dchan::{CallContext, Headers, ItemError, Items, Namespace, Node, Server};
use dchan_core::internal::counted;
use dchan_report::internal::Text;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio_util::task::TaskTracker;
use tracing::info;

use crate::{
    args::ServeArgs,
    escape::Escaped,
    exit::{Exit, Failure},
    item_buffer::{ItemReader, ItemWriter, item_buffer},
    log::{TARGET, warn_limited},
    node::{not_ready, shut_down, start_with_http, wait_until_broken},
    payload::Payload,
    resident::{Origin, Resident},
    service::largest_payload,
    stop::Stop,
    subprocess::{JobCommand, JobRunner, Outcome, STREAM, Watchdog},
    turns::{Turn, Turns},
    wait_report::report_while_waiting,
};

/// The reply to a call: the command's stdout, or the JSON `answer` of a resident command. An error says why there is none.
/// That of a stream only tells whether it is whole.
type Answer = Result<Payload, String>;

/// Runs `dchan serve`.
pub(crate) async fn run(args: ServeArgs, stop: Stop) -> Result<Exit, Failure> {
    let command = JobCommand::new(args.command.clone())?;
    let runner = Arc::new(JobRunner::new(command, Watchdog::start()?, args.time_limit));
    let resident = if args.keep_running {
        let name = args.service.clone();
        let origin = if args.stream {
            Origin::Streams(name)
        } else {
            Origin::Service(name)
        };
        Some(Resident::start(runner.clone(), origin, args.at_once, &stop)?)
    } else {
        None
    };
    // With `--text-forms`, this sets the style in which the process reads all messages. Only the first style that is
    // set counts, and `Resident::start` sets its own, so this call comes second.
    args.forms.apply();

    let node = start_with_http(&args.node, &args.http, &stop).await?;
    let serving = serve(&node, &args, runner.clone(), resident, &stop);
    let done = runner.watchdog().end_commands_after(&stop, serving).await;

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
    let (command_failed, mut command_failure) = mpsc::channel(1);
    let service = Arc::new(CommandService {
        name: args.service.clone(),
        runner,
        resident,
        turns: Turns::default(),
        slots: Semaphore::new(args.at_once as usize),
        running: TaskTracker::new(),
        command_failed,
    });

    let resident = service.resident.as_ref();
    let opened = stop.unless_stopped(open_server(node, args, &service)).await;
    let opened = opened.and_then(|opened| opened);
    if let Some(resident) = resident
        && opened.is_err()
    {
        resident.close();
    }

    let mut server = Some(opened?);
    let done = tokio::select! {
        () = stop.requested() => Ok(Exit::Done),
        failure = wait_until_broken(node) => Err(failure),
        // `service` holds the sender, so this channel never closes.
        Some(failure) = command_failure.recv() => Err(failure),
        failure = follow_command(node, args, &service, &mut server) => Err(failure),
    };

    // A stream has no time limit, so it might keep this process for ever. The node's shutdown gives each some seconds.
    let stops_node_first = args.stream;
    let finishing = async {
        if stops_node_first {
            shut_down(node.clone()).await;
        } else if let Some(server) = server {
            server.close().await;
        }
        // Closing the server waits only for the calls. A command whose caller has left may still be ending.
        service.running.close();
        service.running.wait().await;
        if let Some(resident) = resident {
            resident.finish().await;
        }
    };
    let finishing = report_while_waiting(finishing, || match service.running.len() {
        0 => "waits for the end of the command".into(),
        count => format!("waits for the end of {}", counted(count as u64, "call")),
    });

    tokio::select! {
        () = finishing => done,
        // A broken node cannot deliver the answers to their callers.
        failure = wait_until_broken(node), if !stops_node_first => Err(failure),
    }
}

/// Opens the server, once its command is up. If that takes long, logs what it waits for.
async fn open_server(
    node: &Node,
    args: &ServeArgs,
    service: &Arc<CommandService>,
) -> Result<Server, Failure> {
    Resident::wait_until_up(service.resident.as_ref(), node).await?;

    let service = service.clone();
    let name = args.service.as_str();
    let at_once = args.at_once as usize;
    let opening = async {
        if args.stream {
            let handler = move |request: Text, items| service.clone().stream(request, items);
            node.serve_stream(name, handler).at_once(at_once).await
        } else {
            let handler = move |request: Text| service.clone().answer(request, None);
            node.serve(name, handler).at_once(at_once).await
        }
    };
    // Without a quorum, this waits until there is one.
    let opening =
        report_while_waiting(opening, || not_ready(node, "the server cannot be opened yet"));
    let server = opening.await.map_err(|error| Failure::new(Exit::Start, error))?;

    info!(target: TARGET, addr = %node.addr(), service = %args.service, "ready");
    Ok(server)
}

/// Drops the server whenever a resident command is not up, so that new calls go to other servers. The calls that it has
/// taken still wait for the command. Returns only if no new server can be opened.
async fn follow_command(
    node: &Node,
    args: &ServeArgs,
    service: &Arc<CommandService>,
    server: &mut Option<Server>,
) -> Failure {
    loop {
        Resident::wait_until_down(service.resident.as_ref()).await;
        *server = None;

        match open_server(node, args, service).await {
            Ok(opened) => *server = Some(opened),
            Err(failure) => return failure,
        }
    }
}

/// A service that answers each call by running a command.
struct CommandService {
    name: Namespace,
    runner: Arc<JobRunner>,
    /// The command, if it keeps running.
    resident: Option<Resident>,
    /// Calls get their slots, and reach a resident command, in the order of their arrival.
    turns: Turns,
    /// Enforces `--at-once`. A command that is being terminated keeps its slot until it has ended, though its call is over.
    slots: Semaphore,
    /// A task for each call, which lasts until the command of that call has ended.
    running: TaskTracker,
    /// Tells [`serve`] to stop if the command can answer no call, for example because it cannot be started.
    command_failed: mpsc::Sender<Failure>,
}

impl CommandService {
    /// Handles a stream, which is whole only if the command succeeds. If the future is dropped, the command is ended.
    fn stream(
        self: Arc<Self>,
        request: Text,
        items: Items<Payload>,
    ) -> impl Future<Output = Result<(), String>> {
        let is_json = self.resident.is_some();
        let (writer, reader) = item_buffer();
        let answer = self.answer(request, Some(writer));

        async move {
            send_items(reader, is_json, &items).await?;
            answer.await.map(drop)
        }
    }

    /// Handles a call, which is a stream if it has `items`. If the future is dropped because the caller has given up,
    /// the command is ended.
    fn answer(
        self: Arc<Self>,
        request: Text,
        items: Option<ItemWriter>,
    ) -> impl Future<Output = Answer> {
        // The server calls this function in order, but polls the futures in any order.
        let turn = self.turns.next();
        let (reply, answer) = oneshot::channel();
        let headers = trace_headers();

        // The command has a task of its own, which can still terminate it after this future is dropped.
        self.running
            .spawn(self.clone().run_command(turn, request, headers, items, reply));
        async { answer.await.unwrap_or_else(|_| Err("the server has lost the command".into())) }
    }

    /// Answers a call: runs the program that `dchan serve` was given, with `request` as its input, and sends its output
    /// to `reply`, or to `items`. First waits for its turn and a free slot.
    async fn run_command(
        self: Arc<Self>,
        turn: Turn,
        request: Text,
        headers: Headers,
        items: Option<ItemWriter>,
        mut reply: oneshot::Sender<Answer>,
    ) {
        let slot = async {
            turn.wait().await;
            self.slots.acquire().await
        };
        let _permit = tokio::select! {
            biased;
            () = reply.closed() => return,
            permit = slot => permit,
        };

        let is_stream = items.is_some();
        let cancelled = async {
            reply.closed().await;
            "its caller does not wait any more".to_owned()
        };
        let outcome = match &self.resident {
            Some(resident) => {
                let submitted = match items {
                    Some(items) => resident.submit_stream(&headers, &request, items).await,
                    None => resident.submit_call(&headers, &request).await,
                };
                drop(turn);
                submitted.outcome(cancelled).await
            }
            None => {
                drop(turn);
                self.run_process(&request, items, cancelled).await
            }
        };

        let answer = match outcome {
            // Leaving is an ordinary way to end a stream. A handler that has ended it has logged the reason.
            Outcome::Failed(_) if is_stream && reply.is_closed() => return,
            // A command that handles SIGTERM may stop early, and still report success.
            Outcome::Done(_) if self.runner.watchdog().is_ending_commands() => {
                Err("the command was terminated, because its server stops at once".into())
            }
            // The answer of a resident command is sent as JSON, and the stdout of any other as bytes.
            Outcome::Done(answer) => Payload::read(answer, self.resident.is_some(), None)
                .map_err(|why| format!("the answer {why}")),
            Outcome::Snoozed(_) => {
                Err("the command has answered `snooze`, which only jobs can do".into())
            }
            Outcome::Interrupted(reason) => Err(reason),
            // The resident repeats an unread request, unless it is closed or the caller has left.
            Outcome::Unread => Err("the server stops; the request has not run".into()),
            Outcome::Failed(reason) => {
                warn_of_failure(&reason);
                Err(reason)
            }
            Outcome::Refused(reason) => {
                warn_limited(
                    "refused call",
                    format_args!("a call is refused: {}", Escaped(&reason)),
                );
                Err(format!("the request is refused: {reason}"))
            }
            Outcome::NeedsKeepRunning => Err(self.stop_with(self.runner.keep_running_failure())),
            // The caller has left while the command waited for the resources to start. The server can go on.
            Outcome::NotStarted(_) if reply.is_closed() => return,
            Outcome::NotStarted(error) => {
                let failure = self.runner.command().start_failure(&error);
                Err(format!("{}; the request has not run", self.stop_with(failure)))
            }
        };

        // The caller may have left.
        let _gone = reply.send(answer);
    }

    /// Runs a process of the command for one call.
    async fn run_process(
        &self,
        request: &[u8],
        items: Option<ItemWriter>,
        cancelled: impl Future<Output = String>,
    ) -> Outcome {
        let service = ("DCHAN_SERVICE", self.name.as_str());
        let limit = largest_payload();
        match items {
            Some(items) => {
                let variables = [service, (STREAM, "1")];
                self.runner.run_for_lines(request, &variables, limit, items, cancelled).await
            }
            None => self.runner.run_for_output(request, &[service], limit, cancelled).await,
        }
    }

    /// Stops the server with this failure, and returns its text for the caller.
    fn stop_with(&self, failure: Failure) -> String {
        let reason = failure.error.to_string();
        // If the channel is full, the failure of another call stops the server.
        let _told = self.command_failed.try_send(failure);
        reason
    }
}

/// Sends the items of a command to the caller, as JSON or as bytes, until the command has ended.
async fn send_items(
    mut reader: ItemReader,
    is_json: bool,
    items: &Items<Payload>,
) -> Result<(), String> {
    let reason = loop {
        let item = match reader.next().await {
            Ok(Some(item)) => item,
            Ok(None) => return Ok(()),
            Err(reason) => break reason,
        };
        let item = match Payload::read(item, is_json, None) {
            Ok(item) => item,
            Err(why) => break format!("an item {why}"),
        };

        match items.send(item).await {
            Ok(()) => {}
            Err(error @ (ItemError::CallerLeft | ItemError::Ended)) => {
                return Err(error.to_string());
            }
            Err(error) => break error.to_string(),
        }
    };

    warn_of_failure(&reason);
    Err(reason)
}

/// Logs the first line of a reason. The others are from the command's stderr, which is forwarded anyway.
fn warn_of_failure(reason: &str) {
    let line = reason.lines().next().unwrap_or_default().trim_end_matches(':');
    warn_limited("failed call", format_args!("a call has failed: {}", Escaped(line)));
}

/// Returns the trace context of the call that the current task handles, as headers.
fn trace_headers() -> Headers {
    let Some(context) = CallContext::current() else {
        return Headers::default();
    };

    let fields = [("traceparent", context.traceparent()), ("tracestate", context.tracestate())];
    fields.into_iter().filter_map(|(key, value)| Some((key, value?))).collect()
}
