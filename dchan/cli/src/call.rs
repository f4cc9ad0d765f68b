//! `dchan call`: sends a request to one server or to all, and prints the replies.

mod stream;

use std::time::Duration;

use anyhow::anyhow;
use bytes::Bytes;
use dchan::{CallError, Client, Namespace, Node, NodeId};
use dchan_core::internal::counted;
use dchan_report::internal::{JsonAnswer, WithTextForms};
use futures::StreamExt;
use serde::de::DeserializeOwned;
use tokio::time::{sleep, timeout};

use crate::{
    args::CallArgs,
    escape::{Escaped, Quoted},
    exit::{Exit, Failure},
    input::{Format, Source},
    lines::Line,
    node::{shut_down, start},
    output::{Destination, Output, write_to_stdout},
    payload::Payload,
    service::{Answer, channel_of, largest_payload, nodes_of_servers},
    stop::Stop,
    wait_report::report_while_waiting,
};

/// How long `--all` waits until it can reach the servers that are in the view.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a server may take to end a cancelled call.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(1);

/// The error of a call that is stopped before any server has the request.
const EARLY_STOP: &str = "stopped before a server was asked; the request has not run";
/// The error of a call that is stopped when a server may have the request.
const LATE_STOP: &str = "stopped before the answer came; the request may have run";

/// A type that an answer is decoded as: bytes, or one of the forms of JSON.
trait IntoAnswer: Into<Answer> + DeserializeOwned + Send + 'static {}
impl<A: Into<Answer> + DeserializeOwned + Send + 'static> IntoAnswer for A {}

/// Runs `dchan call`.
pub(crate) async fn run(args: CallArgs, stop: Stop) -> Result<Exit, Failure> {
    let bytes = read_request(Format::new(args.json, false), &stop).await?;
    let request = Payload::read(bytes, args.json, None)
        .map_err(|why| Failure::new(Exit::Usage, anyhow!("the request {}", Escaped(&why))))?;

    let Ok(started) = timeout(args.within, start(&args.node, &stop)).await else {
        let error = anyhow!("no cluster in {:?}; the request has not run", args.within);
        return Err(Failure::new(Exit::Start, error));
    };
    let node = started?;

    let done = if args.stream {
        stream::call(&node, &args, request, &stop).await
    } else if !args.json {
        open_and_call::<Answer>(&node, &args, request, &stop).await
    } else if args.forms.text_forms {
        open_and_call::<WithTextForms<JsonAnswer>>(&node, &args, request, &stop).await
    } else {
        open_and_call::<JsonAnswer>(&node, &args, request, &stop).await
    };

    // Nothing else would end the handler of a stream soon, because it has no deadline.
    if done
        .as_ref()
        .is_err_and(|failure| args.stream || failure.exit == Exit::Interrupted)
    {
        // The dropped call sends a cancellation to its servers, which would be lost if the node stopped at once.
        let _late = timeout(CANCEL_TIMEOUT, wait_until_settled(&node, &args.service)).await;
    }

    // A failure is printed before the shutdown, which can take a while.
    let exit = done.unwrap_or_else(|failure| failure.report());

    shut_down(node).await;
    Ok(exit)
}

/// Reads all of stdin.
async fn read_request(format: Format, stop: &Stop) -> Result<Bytes, Failure> {
    let limit = largest_payload();
    let reading = async {
        let mut input = Source::Files(vec!["-".into()]).read(format, limit, |_| {})?;
        let messages = input.recv().await.unwrap_or_else(|| Ok(Vec::new()))?;
        messages
            .into_iter()
            .next()
            .ok_or_else(|| anyhow!("nothing was read from stdin"))
    };
    let reading = report_while_waiting(reading, || "reads the request from stdin".into());

    match stop.unless_stopped(reading).await? {
        Ok((_, Line::Whole(request))) => Ok(request),
        Ok((_, Line::TooLong)) => {
            let error = anyhow!("the request is too long: expected at most {limit} bytes");
            Err(Failure::new(Exit::Usage, error))
        }
        Err(error) => Err(Failure::new(Exit::Broken, error)),
    }
}

/// Opens a client, and calls one server or all. Each answer comes as an `A`.
async fn open_and_call<A: IntoAnswer>(
    node: &Node,
    args: &CallArgs,
    request: Payload,
    stop: &Stop,
) -> Result<Exit, Failure> {
    let opening = node.client::<Payload, A>(args.service.as_str());
    let client = stop
        .unless_stopped(opening)
        .await?
        .map_err(|error| Failure::new(Exit::Start, error))?;

    if args.all {
        call_all(node, &client, args, request, stop).await
    } else {
        call_one(&client, args, request, stop).await
    }
}

/// Waits until no server works on a request of this process any more.
async fn wait_until_settled(node: &Node, service: &Namespace) {
    // Requests are messages on the channel of the service, so its ledger counts those that have no outcome yet.
    let channel = channel_of(service);
    while node.ledger(&channel).in_flight > 0 {
        sleep(Duration::from_millis(1)).await;
    }
}

/// Asks one server, and writes its answer to stdout.
async fn call_one<A: IntoAnswer>(
    client: &Client<Payload, A>,
    args: &CallArgs,
    request: Payload,
    stop: &Stop,
) -> Result<Exit, Failure> {
    let mut call = client.call(request).within(args.within);
    if args.idempotent {
        call = call.idempotent();
    }

    let name = Quoted(args.service.as_str());
    let call = report_while_waiting(call, || format!("no answer of {name} yet"));
    let answer = stop.interrupt(call, LATE_STOP).await?;

    write_to_stdout(bytes_of(answer)?, stop).await?;
    if args.json {
        write_to_stdout("\n", stop).await?;
    }
    Ok(Exit::Done)
}

/// Asks one server on each node. Writes the answers to stdout, and reports the servers that do not answer.
async fn call_all<A: IntoAnswer>(
    node: &Node,
    client: &Client<Payload, A>,
    args: &CallArgs,
    request: Payload,
    stop: &Stop,
) -> Result<Exit, Failure> {
    let listed_nodes = || nodes_of_servers(&node.view().borrow(), &args.service);
    // `call_all` asks only the servers that this node can reach, so first wait for all that the view lists, or for one
    // if it lists none yet.
    let connecting = client.wait_for_servers(listed_nodes().len().max(1));
    // A server that cannot be reached in time is reported at the end.
    let _late = stop.interrupt(timeout(CONNECT_TIMEOUT, connecting), EARLY_STOP).await?;

    // Each answer or error removes its node from this list, which leaves the nodes that were not asked.
    let mut unheard = listed_nodes();
    let mut answers = client.call_all(request).within(args.within);
    if unheard.is_empty() && answers.servers() == 0 {
        return Err(call_failure(&CallError::NoServer { name: client.name().into() }));
    }

    let mut output = Output::new(Destination::Stdout { end: args.terminator() });
    let mut exit = Exit::Done;
    let mut pending = answers.servers();
    loop {
        let next = report_while_waiting(answers.next(), || {
            format!("waits for {}", counted(pending as u64, "answer"))
        });
        let Some((from, answer)) = stop.interrupt(next, LATE_STOP).await? else {
            break;
        };
        pending = pending.saturating_sub(1);
        unheard.retain(|id| *id != from);

        match bytes_of(answer) {
            Ok(mut answer) => {
                // The output ends each answer with a newline, so the answer's own would make an empty line.
                if !args.null && answer.ends_with(b"\n") {
                    answer.truncate(answer.len() - 1);
                }
                output.write(&[answer], stop).await?;
            }
            Err(failure) => {
                let code = report_server_failure(node, from, failure);
                exit = exit.max(code);
            }
        }
    }

    // The list is sorted, and has a node once for each of its servers.
    unheard.dedup();
    for id in unheard {
        let error = anyhow!("the server cannot be reached; the request has not run");
        let code = report_server_failure(node, id, Failure::new(Exit::NotCalled, error));
        exit = exit.max(code);
    }
    Ok(exit)
}

/// Prints the failure of the server on the node `server` under that node's address, and returns its exit code.
fn report_server_failure(node: &Node, server: NodeId, mut failure: Failure) -> Exit {
    failure.error = failure.error.context(addr_of(node, server));
    failure.report()
}

/// The bytes that a server has answered, or why there are none.
fn bytes_of(answer: Result<impl IntoAnswer, CallError>) -> Result<Bytes, Failure> {
    let answer: Answer = answer.map_err(|error| call_failure(&error))?.into();
    answer.map_err(|reason| handler_failure(&reason))
}

/// The failure to report for the error that a handler has returned.
fn handler_failure(reason: &str) -> Failure {
    // The reason has the stderr of a failed command. Its line breaks are kept, and other control characters are
    // escaped, so that they cannot act on the terminal.
    let lines: Vec<_> = reason.lines().map(|line| Escaped(line).to_string()).collect();
    Failure::new(Exit::CallFailed, anyhow!(lines.join("\n")))
}

/// The failure to report for a call without an answer. It says whether the request may have run.
fn call_failure(error: &CallError) -> Failure {
    let exit = match error {
        CallError::Unencodable { .. } => Exit::Usage,
        CallError::NodeStopped { .. } => Exit::Broken,
        _ if error.may_have_run() => Exit::NoAnswer,
        _ => Exit::NotCalled,
    };
    let ran = if error.may_have_run() {
        "the request may have run"
    } else {
        "the request has not run"
    };

    // The error's own advice is for Rust programs.
    let what = match error {
        CallError::WrongKind { is_stream: true } => "the server answers with a stream: add --stream".into(),
        CallError::WrongKind { is_stream: false } => {
            "the server does not answer with a stream: remove --stream, or give it to `dchan serve` too".into()
        }
        _ => error.to_string(),
    };
    Failure::new(exit, anyhow!("{what}; {ran}"))
}

/// The address of a node, or its id if the membership view no longer has the node.
fn addr_of(node: &Node, id: NodeId) -> String {
    let view = node.view();
    let view = view.borrow();
    match view.nodes.get(&id) {
        Some(entry) => entry.addr.to_string(),
        None => format!("node {id}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_exit_code_says_whether_a_request_may_have_run() {
        let name = || "x".to_owned();
        let within = Duration::from_secs(1);
        for (error, exit) in [
            (CallError::NoServer { name: name() }, Exit::NotCalled),
            (CallError::Busy { name: name(), within }, Exit::NotCalled),
            (CallError::WrongRequest, Exit::NotCalled),
            (CallError::TimedOut { within }, Exit::NoAnswer),
            (CallError::ServerLost, Exit::NoAnswer),
            (CallError::Panicked, Exit::NoAnswer),
            (CallError::NodeStopped { may_have_run: true }, Exit::Broken),
        ] {
            let failure = call_failure(&error);
            assert_eq!(failure.exit, exit, "{error}");
            let said = if error.may_have_run() {
                "may have run"
            } else {
                "has not run"
            };
            assert!(failure.error.to_string().ends_with(said), "{}", failure.error);
        }
    }

    #[test]
    fn the_lines_of_a_failure_stay_apart_and_command_no_terminal() {
        let failure =
            bytes_of(Ok::<Answer, _>(Err("it failed:\na\x1b[2J\n  b".into()))).unwrap_err();
        assert_eq!(failure.exit, Exit::CallFailed);
        assert_eq!(failure.error.to_string(), "it failed:\na\\u{1b}[2J\n  b");
    }
}
