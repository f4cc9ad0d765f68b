use std::{
    fs::OpenOptions,
    io,
    path::{Path, PathBuf},
    pin::pin,
    time::Duration,
};

use anyhow::{Context, anyhow};
use dchan::{Node, Receiver, core::DeadLetter};
use dchan_report::internal::{Style, Text};
use tokio::time::{interval, sleep};
use tracing::{error, info, warn};

use crate::{
    args::{CAPACITY, RecvArgs},
    errors::{report_recv_error, write_failure},
    escape::Quoted,
    exit::{Exit, Failure},
    input::is_standard,
    log::TARGET,
    missed::MissedReport,
    node::{not_ready, shut_down, start_with_http, wait_until_broken},
    output::{Destination, Output, WriteError},
    progress::Progress,
    received::{Printable, Received},
    stderr,
    stop::Stop,
    wait_report::{REPORT_AFTER, report_while_waiting},
};

/// How many messages are written at once, at most: a frame of empty ones.
const MAX_BATCH: usize = 16 * 1024;

/// Runs `dchan recv`.
pub(crate) async fn run(mut args: RecvArgs, stop: Stop) -> Result<Exit, Failure> {
    args.node.broadcasts.relay = !args.no_relay;
    check_files(&args.files)?;
    if !args.json && !args.dead_letters {
        Text::set_style(Style::OnlyTexts);
    }
    args.forms.apply();
    let node = start_with_http(&args.node, &args.http, &stop).await?;
    let done = if args.dead_letters {
        open_and_receive::<DeadLetter<Text>>(&node, &args, &stop).await
    } else {
        open_and_receive::<Text>(&node, &args, &stop).await
    };
    // This also removes the receiver from the membership, within a time limit: without a quorum that cannot succeed.
    shut_down(node).await;
    done
}

/// Opens a receiver of messages or dead letters, and writes what it receives.
async fn open_and_receive<T: Printable>(
    node: &Node,
    args: &RecvArgs,
    stop: &Stop,
) -> Result<Exit, Failure> {
    let receiver = open_receiver::<T>(node, args, stop).await?;
    write_messages(node, receiver, args, stop).await
}

/// Checks that the files can be written. Creates none, as their messages may never come.
fn check_files(files: &[PathBuf]) -> Result<(), Failure> {
    for path in files.iter().filter(|path| !is_standard(path)) {
        let checked =
            check_file(path).with_context(|| format!("cannot write to {}", path.display()));
        checked.map_err(|error| Failure::new(Exit::Usage, error))?;
    }
    Ok(())
}

/// Checks that a file can be written, or created in its directory.
fn check_file(path: &Path) -> io::Result<()> {
    match path.metadata() {
        // To open a pipe would wait until another process reads it.
        Ok(known) if known.is_file() => OpenOptions::new().write(true).open(path).map(drop),
        Ok(known) if known.is_dir() => Err(io::ErrorKind::IsADirectory.into()),
        Ok(_) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let above = path.parent().filter(|above| !above.as_os_str().is_empty());
            check_can_create(above.unwrap_or(Path::new(".")))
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

/// Opens the receiver, and logs what that waits for.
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
    let mut opening = opening.settle_on_next();
    if args.may_miss {
        opening = opening.may_miss();
    }
    if let Some(capacity) = args.capacity {
        let most = *CAPACITY.end();
        if capacity > most {
            warn!(target: TARGET, "--capacity {capacity} is more than a receiver can have: it is {most}");
        }
        opening = opening.capacity(capacity.min(most) as usize);
    }
    // Without a quorum, this waits until there is one.
    let opening =
        report_while_waiting(opening, || not_ready(node, "the receiver cannot be opened yet"));
    let mut receiver = stop
        .unless_requested(opening)
        .await?
        .map_err(|error| Failure::new(Exit::Start, error))?;
    if args.until_done {
        receiver.close_when_done();
    }
    info!(target: TARGET, addr = %node.addr(), namespace = %args.namespace, "ready");
    if !args.dead_letters && !args.is_tap {
        report_other_receivers(node, &receiver);
    }
    Ok(receiver)
}

/// Logs that other receivers would have got the messages. The membership view does not tell which of them are workers.
fn report_other_receivers<T: Printable>(node: &Node, receiver: &Receiver<T>) {
    let (view, name) = (node.view(), receiver.namespace());
    let others = view.borrow().receivers_of(name).filter(|(id, _)| *id != receiver.id()).count();
    if others > 0 {
        let name = Quoted(name.as_str());
        let receivers = if others == 1 { "receiver" } else { "receivers" };
        info!(
            target: TARGET,
            "{name} has {others} other {receivers}. Each message goes to one receiver, so no worker does the jobs that \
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
    mut receiver: Receiver<T>,
    args: &RecvArgs,
    stop: &Stop,
) -> Result<Exit, Failure> {
    let mut output = Output::new(destination(args));
    let mut left = output.remaining_files().or(args.count).unwrap_or(u64::MAX);
    let (mut broken, mut closed) = (pin!(wait_until_broken(node)), pin!(output.closed()));
    let (mut nothing_comes, mut waits) = (pin!(sleep(REPORT_AFTER)), true);
    let mut messages = Received::new(args.headers);
    let progress = Progress::new(output.is_file());
    let (mut exit, mut missed) = (Exit::Done, MissedReport::default());
    let mut idle = interval(Duration::from_secs(1));
    while left > 0 {
        let limit = usize::try_from(left).unwrap_or(MAX_BATCH).min(MAX_BATCH);
        let got = tokio::select! {
            biased;
            () = stop.requested() => {
                // A script that asked for all messages must notice that some may be missing.
                if args.until_done || output.next_file().is_some() {
                    exit = Exit::NotAllTaken;
                }
                break;
            }
            failure = &mut broken => return Err(failure),
            () = &mut closed => return Err(write_failure("stdout", io::ErrorKind::BrokenPipe.into())),
            got = messages.receive(&mut receiver, limit) => got,
            () = &mut nothing_comes, if waits => {
                info!(target: TARGET, "no message on {} yet", Quoted(args.namespace.as_str()));
                waits = false;
                continue;
            }
            // No message may follow the last ones that were missed.
            _ = idle.tick(), if args.may_miss => {
                missed.add(receiver.take_missed());
                continue;
            }
        };
        waits = false;
        match got {
            Ok(0) => {
                if let Some(file) = output.next_file() {
                    error!(target: TARGET, "the senders have ended, and nothing came for {}", file.display());
                    exit = Exit::NotAllTaken;
                }
                break;
            }
            Ok(count) => {
                left -= count as u64;
                missed.add(messages.missed());
            }
            Err(error) => {
                exit = report_recv_error(error)?;
                continue;
            }
        }
        if let Err((written, failure)) = write_batch(&messages, &mut output, &progress, stop).await
        {
            drop(receiver.hand_back_with(messages.into_rest(written)));
            return Err(failure);
        }
    }
    missed.add(receiver.take_missed());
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

/// Ends the process abruptly while a write is stuck. Some messages may have been written: their sender counts them as
/// unknown, and would not after a shutdown.
fn exit_with_unknown_fate() -> ! {
    let reason = anyhow!("stdout takes nothing: what was being written has an unknown fate");
    error!(target: TARGET, "{reason}");
    stderr::flush();
    std::process::exit(Exit::Broken as i32)
}
