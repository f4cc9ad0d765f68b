//! `dchan recv` and `dchan tap`: write the messages of a channel to stdout or to files.
//!
//! A *tap* is a receiver that gets copies, and takes nothing away from the others. A tap, and a receiver of broadcasts
//! with `--may-miss`, *misses* the messages that it is too slow for, instead of making their sender wait. A *dead
//! letter* is a job that has finally failed, with the reason.

use std::{
    fs::OpenOptions,
    io,
    path::{Path, PathBuf},
    pin::pin,
    time::Duration,
};

use anyhow::{Context, anyhow};
use dchan::{Node, OpenError, Receiver, RecvError, core::DeadLetter};
use dchan_core::internal::counted;
use dchan_report::internal::Text;
use tokio::time::{MissedTickBehavior, interval, sleep};
use tracing::{error, info, warn};

use crate::{
    args::{CAPACITY, RecvArgs},
    errors::{report_recv_error, write_failure},
    escape::Quoted,
    exit::{Exit, Failure},
    inlet::Inlet,
    input::is_stdio,
    log::TARGET,
    missed::{Missed, MissedReport},
    node::{not_ready, shut_down, start_with_http, wait_until_broken},
    output::{Destination, Output, WriteError},
    progress::Progress,
    received::{Printable, Received},
    stderr,
    stop::Stop,
    wait_report::{REPORT_AFTER, report_while_waiting},
};

/// The most messages that are written at once. A frame holds this many if they are empty.
const MAX_BATCH: usize = 16 * 1024;

/// How often missed messages and unreported gaps are checked for while no message arrives.
const MISSED_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Runs `dchan recv`.
pub(crate) async fn run(mut args: RecvArgs, stop: Stop) -> Result<Exit, Failure> {
    // A relay passes large broadcasts on to other receiving nodes, to spare their sender the copies.
    args.node.broadcasts.relay = !args.no_relay;
    check_files(&args.files)?;
    args.forms.apply();

    let node = start_with_http(&args.node, &args.http, &stop).await?;
    let done = if args.dead_letters {
        open_and_receive::<DeadLetter<Text>>(&node, &args, &stop).await
    } else {
        open_and_receive::<Text>(&node, &args, &stop).await
    };

    // The shutdown also removes the receiver from the view. It has a time limit, because that cannot succeed without a
    // quorum.
    shut_down(node).await;
    done
}

/// Opens a receiver of messages or dead letters, and writes what it receives.
async fn open_and_receive<T: Printable>(
    node: &Node,
    args: &RecvArgs,
    stop: &Stop,
) -> Result<Exit, Failure> {
    let inlet = match &args.pattern {
        Some(pattern) => subscribe::<T>(node, pattern, args, stop).await?,
        None => Inlet::Receiver(Box::new(open_receiver(node, args, stop).await?)),
    };
    write_messages(node, inlet, args, stop).await
}

/// Checks that the files can be written. Creates none, as their messages may never come.
fn check_files(files: &[PathBuf]) -> Result<(), Failure> {
    for path in files.iter().filter(|path| !is_stdio(path)) {
        check_file(path)
            .with_context(|| format!("cannot write to {}", path.display()))
            .map_err(|error| Failure::new(Exit::Usage, error))?;
    }
    Ok(())
}

/// Checks that a file can be written, or created in its directory.
fn check_file(path: &Path) -> io::Result<()> {
    match path.metadata() {
        Ok(metadata) if metadata.is_file() => OpenOptions::new().write(true).open(path).map(drop),
        Ok(metadata) if metadata.is_dir() => Err(io::ErrorKind::IsADirectory.into()),
        // Opening a named pipe as a test would wait until another process reads it.
        Ok(_) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            // The parent of a bare file name is the empty path.
            let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
            check_can_create(parent.unwrap_or(Path::new(".")))
        }
        Err(error) => Err(error),
    }
}

/// Checks that this process has the permission to create files in a directory. Creates none.
#[cfg(unix)]
fn check_can_create(dir: &Path) -> io::Result<()> {
    use rustix::fs::Access;

    Ok(rustix::fs::access(dir, Access::WRITE_OK | Access::EXEC_OK)?)
}

/// Checks that a directory exists: whether files can be created in it shows when the first one is.
#[cfg(not(unix))]
fn check_can_create(dir: &Path) -> io::Result<()> {
    dir.metadata().map(drop)
}

/// Opens the receiver of a command without `--subject`.
async fn open_receiver<T: Printable>(
    node: &Node,
    args: &RecvArgs,
    stop: &Stop,
) -> Result<Receiver<T>, Failure> {
    let name = args.namespace.as_str();
    let opening = if args.is_tap {
        node.tap(name)
    } else {
        node.receiver(name)
    };
    // A message is acknowledged only by the next receive, which comes after the message has been written.
    let mut opening = opening.settle_on_next();
    if args.may_miss {
        opening = opening.may_miss();
    }
    if let Some(capacity) = capacity(args) {
        opening = opening.capacity(capacity);
    }

    let mut receiver = wait_until_open(node, opening, stop).await?;
    if args.until_done {
        receiver.close_when_done();
    }

    info!(target: TARGET, addr = %node.addr(), namespace = %args.namespace, "ready");
    if !args.dead_letters && !args.is_tap {
        report_other_receivers(node, &receiver);
    }
    Ok(receiver)
}

/// Opens the channel's subjects, and subscribes to a pattern.
async fn subscribe<T: Printable>(
    node: &Node,
    pattern: &str,
    args: &RecvArgs,
    stop: &Stop,
) -> Result<Inlet<T>, Failure> {
    let subjects = wait_until_open(node, node.subjects::<T>(args.namespace.as_str()), stop).await?;
    let mut subscription =
        subjects.subscribe(pattern).map_err(|error| Failure::new(Exit::Start, error))?;
    if let Some(capacity) = capacity(args) {
        subscription = subscription.capacity(capacity);
    }

    info!(target: TARGET, addr = %node.addr(), namespace = %args.namespace, subject = pattern, "ready");
    Ok(Inlet::Subscription { subscription, error: None })
}

/// Returns `--capacity`, within what a receiver can have.
fn capacity(args: &RecvArgs) -> Option<usize> {
    let capacity = args.capacity?;
    let most = *CAPACITY.end();
    if capacity > most {
        warn!(target: TARGET, "--capacity {capacity} is more than a receiver can have: it is {most}");
    }
    Some(capacity.min(most) as usize)
}

/// Awaits an opening, which needs a quorum, and logs what it waits for.
async fn wait_until_open<T>(
    node: &Node,
    opening: impl IntoFuture<Output = Result<T, OpenError>>,
    stop: &Stop,
) -> Result<T, Failure> {
    let opening =
        report_while_waiting(opening, || not_ready(node, "the receiver cannot be opened yet"));
    let opened = stop.unless_stopped(opening).await?;
    opened.map_err(|error| Failure::new(Exit::Start, error))
}

/// Logs that this receiver competes with others for the messages. The view does not tell which of those are workers.
fn report_other_receivers<T: Printable>(node: &Node, receiver: &Receiver<T>) {
    let view = node.view();
    let name = receiver.namespace();
    let others = view.borrow().receivers_of(name).filter(|(id, _)| *id != receiver.id()).count();
    if others > 0 {
        let name = Quoted(name.as_str());
        let receivers = counted(others as u64, "other receiver");
        info!(
            target: TARGET,
            "{name} has {receivers}. Each message goes to one receiver, so no worker does the jobs that \
             come here"
        );
    }
}

/// Where the options say that messages are written.
fn destination(args: &RecvArgs) -> Destination {
    match args.files.as_slice() {
        [] => Destination::Stdout { end: if args.null { 0 } else { b'\n' } },
        files => Destination::Files(files.iter().cloned().collect()),
    }
}

/// Writes messages until the command is to stop, has enough, or the senders have ended. Messages that are not written
/// go to other receivers.
async fn write_messages<T: Printable>(
    node: &Node,
    mut inlet: Inlet<T>,
    args: &RecvArgs,
    stop: &Stop,
) -> Result<Exit, Failure> {
    let mut output = Output::new(destination(args));
    // How many messages are still wanted: one for each `--file`, or `--count`, or else no limit.
    let mut remaining = output.remaining_files().or(args.count).unwrap_or(u64::MAX);
    let mut node_broken = pin!(wait_until_broken(node));
    let mut stdout_closed = pin!(output.closed());

    // If nothing arrives at first, the log says so once.
    let mut silence = pin!(sleep(REPORT_AFTER));
    let mut reports_silence = true;

    let mut messages = Received::new(args.headers);
    let progress = Progress::new(output.is_file());
    let mut exit = Exit::Done;
    let mut missed = MissedReport::new(Missed::Messages);
    let mut missed_checks = interval(MISSED_CHECK_INTERVAL);
    missed_checks.set_missed_tick_behavior(MissedTickBehavior::Delay);

    // The other receivers have asked for a stream that may have gaps.
    let needs_all = args.pattern.is_none() && !args.may_miss && !args.is_tap;
    let causes = if needs_all {
        "this node was frozen or unreachable"
    } else {
        "the output was too slow, this node was unreachable, or a publisher was lost"
    };
    let mut gaps = MissedReport::new(Missed::Gaps { causes });

    while remaining > 0 {
        let limit = usize::try_from(remaining).unwrap_or(MAX_BATCH).min(MAX_BATCH);
        let received = tokio::select! {
            biased;
            () = stop.requested() => {
                // A script that asked for all messages must notice that some may be missing.
                if args.until_done || output.next_file().is_some() {
                    exit = Exit::Incomplete;
                }
                break;
            }
            failure = &mut node_broken => return Err(failure),
            () = &mut stdout_closed => return Err(write_failure("stdout", io::ErrorKind::BrokenPipe.into())),
            received = messages.receive(&mut inlet, limit) => received,
            () = &mut silence, if reports_silence => {
                info!(target: TARGET, "no message on {} yet", Quoted(args.namespace.as_str()));
                reports_silence = false;
                continue;
            }
            // Missed messages are counted with the next message that arrives, but there may be none.
            _ = missed_checks.tick(), if args.may_miss || gaps.has_unreported() => {
                missed.add(inlet.take_missed());
                gaps.add(0);
                continue;
            }
        };
        reports_silence = false;

        match received {
            // The receiver has closed, because its senders are done.
            Ok(0) => {
                if let Some(file) = output.next_file() {
                    error!(target: TARGET, "the senders have ended, and nothing came for {}", file.display());
                    exit = Exit::Incomplete;
                }
                break;
            }
            Ok(count) => {
                remaining -= count as u64;
                missed.add(messages.missed());
                gaps.add(0);
            }
            Err(RecvError::Gap) => {
                if needs_all {
                    exit = Exit::Incomplete;
                }
                gaps.add(1);
                continue;
            }
            Err(error) => {
                // After an undecodable message or a lost sender, the command goes on, and only its exit code changes.
                exit = report_recv_error(error)?;
                continue;
            }
        }

        let outcome = write_batch(&messages, &mut output, &progress, stop).await;
        if let Err((written, failure)) = outcome {
            inlet.hand_back(messages.into_rest(written));
            return Err(failure);
        }
    }

    missed.add(inlet.take_missed());
    Ok(exit)
}

/// Writes these messages. If that fails, returns how many of them were written, and the failure. If the write is stuck
/// when the command is to stop, ends the process.
async fn write_batch<T: Printable>(
    messages: &Received<T>,
    output: &mut Output,
    progress: &Progress,
    stop: &Stop,
) -> Result<(), (usize, Failure)> {
    let lines = messages.to_lines();
    match output.write(&lines, stop).await {
        Ok(()) => {
            let bytes = lines.iter().map(|line| line.len() as u64 + 1).sum();
            progress.add(lines.len() as u64, bytes);
            Ok(())
        }
        Err(WriteError::Failed { written, to, error }) => {
            Err((written, write_failure(&to.display().to_string(), error)))
        }
        Err(WriteError::Stuck) => exit_with_unknown_fate(),
    }
}

/// Ends the process abruptly while a write is stuck. Some of the messages may have been written, so their sender must
/// count them as unknown, which it would not do after a graceful shutdown.
fn exit_with_unknown_fate() -> ! {
    let reason = anyhow!("stdout takes nothing: what was being written has an unknown fate");
    error!(target: TARGET, "{reason}");
    stderr::flush();
    std::process::exit(Exit::Broken as i32)
}
