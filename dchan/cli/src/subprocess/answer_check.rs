//! Notices a command that was written for `--keep-running`, and is run without it.
//!
//! Such a command writes an *answer* such as `{"id": …, "outcome": "fail"}`, and exits with status 0, which would complete
//! the job. To see that, this process passes on the stdout of its commands, until one has succeeded without an answer.
//! Later commands inherit stdout.

use std::{
    io::{self, IsTerminal, Write},
    process::Stdio,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};

use bytes::Bytes;
use memchr::memmem;
use rustix::io::Errno;
use serde_json::{Map, Value};
use tokio::{net::unix::pipe, sync::oneshot, task::spawn_blocking};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::{command::JobCommand, pseudo_terminal};
use crate::{
    lines::{Line, LineSplitter},
    log::warn_limited,
    output::stdout,
    pipe::Blocking,
};

/// How much is read at once, in bytes. A pipe holds no more, so a read does not end within a write of the command.
const READ_SIZE: usize = 64 << 10;
/// A longer line is not taken for an answer.
const MAX_ANSWER_LEN: u64 = 64 << 10;
/// A pipe of Linux never mixes a write of up to so many bytes with those of other processes.
const ATOMIC_WRITE: usize = 4096;
/// The most bytes that a command can leave in its stdout when it ends.
const PIPE_CAPACITY: usize = 1 << 20;
/// The fields that an answer can have besides its id.
const ANSWER_FIELDS: [&str; 4] = ["outcome", "reason", "seconds", "answer"];

/// How much a command's output looks like an answer. The strongest finding of all its lines counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Finding {
    Nothing,
    /// It says `done`, which its exit status says too.
    Success,
    /// It says `fail`, `refuse` or `snooze`.
    Failure,
    /// Its id is `null`, so the command has looked for the id in the bare job.
    NullId,
}

/// Whether the stdout of commands is still checked.
#[derive(Debug)]
pub(super) struct AnswerCheck {
    is_on: AtomicBool,
}

impl AnswerCheck {
    pub(super) fn new(command: &JobCommand) -> Self {
        // `--keep-running` allows no placeholder.
        Self { is_on: AtomicBool::new(!command.has_placeholder()) }
    }

    pub(super) fn is_on(&self) -> bool {
        self.is_on.load(Relaxed)
    }

    /// Notes that a command has done this job without an answer. A blank job shows nothing, as it has no line to answer.
    pub(super) fn note_success(&self, job: &[u8]) {
        if !job.trim_ascii().is_empty() {
            self.is_on.store(false, Relaxed);
        }
    }
}

/// Copies a command's stdout to that of this process, and looks for answers in it.
#[derive(Debug)]
pub(super) struct CheckedStdout {
    finding: oneshot::Receiver<io::Result<Finding>>,
    /// Dropping this tells the copying task that the command has ended.
    running: DropGuard,
}

impl CheckedStdout {
    /// Also returns the stdout for the command. It is a terminal if that of this process is one.
    pub(super) fn start(job: &[u8]) -> io::Result<(Self, Stdio)> {
        // This takes the descriptor for the copying now, while a shortage only delays the command. Later it would fail
        // the job.
        stdout()?;

        let (ours, theirs) = if io::stdout().is_terminal() {
            pseudo_terminal::open_like_stdout()?
        } else {
            let (reader, writer) = io::pipe()?;
            (reader.into(), writer.into())
        };
        rustix::io::ioctl_fionbio(&ours, true)?;
        // tokio waits for a terminal as it does for a pipe.
        let output = pipe::Receiver::from_owned_fd_unchecked(ours)?;

        let ended = CancellationToken::new();
        let (verdict, finding) = oneshot::channel();
        tokio::spawn(forward(output, job.to_vec(), ended.clone(), verdict));
        Ok((Self { finding, running: ended.drop_guard() }, theirs.into()))
    }

    /// Waits until all that the command has written is passed on, and returns what was found in it. To be called when
    /// the command has ended.
    pub(super) async fn finish(self) -> io::Result<Finding> {
        drop(self.running);
        self.finding.await.map_err(io::Error::other)?
    }
}

/// Copies stdout to its end. Sends the verdict once the output of the command itself is copied.
async fn forward(
    output: pipe::Receiver,
    job: Vec<u8>,
    ended: CancellationToken,
    verdict: oneshot::Sender<io::Result<Finding>>,
) {
    let finding = copy_and_check(&output, &job, &ended).await;
    let has_failed = finding.is_err();

    // Sending fails only if the job does not wait any more.
    let _gone = verdict.send(finding);
    if !has_failed && let Err(error) = copy_rest(&output).await {
        warn_limited("lost output", format_args!("cannot write to stdout: {error}"));
    }
}

/// Copies all that the command writes before it has `ended`, and returns what is found in it.
async fn copy_and_check(
    output: &pipe::Receiver,
    job: &[u8],
    ended: &CancellationToken,
) -> io::Result<Finding> {
    let find = |line: &Line| match line {
        Line::Whole(line) => find_in_line(line, job),
        _ => Finding::Nothing,
    };
    let mut splitter = LineSplitter::new(b'\n', MAX_ANSWER_LEN);
    let mut finding = Finding::Nothing;
    let mut is_last = false;

    while !is_last {
        let chunk = tokio::select! {
            biased;
            () = ended.cancelled() => {
                is_last = true;
                read_buffered(output)?
            }
            chunk = read(output) => chunk?,
        };
        is_last |= chunk.is_empty();

        let mut lines = Vec::new();
        splitter.push(chunk.clone(), &mut lines);
        finding = lines.iter().map(find).fold(finding, Finding::max);
        print(chunk).await?;
    }

    Ok(splitter.finish().iter().map(find).fold(finding, Finding::max))
}

/// Copies the output of processes that the command has left behind.
async fn copy_rest(output: &pipe::Receiver) -> io::Result<()> {
    loop {
        let chunk = read(output).await?;
        if chunk.is_empty() {
            return Ok(());
        }
        print(chunk).await?;
    }
}

/// Waits for output. Returns nothing at its end. Cancel safe.
async fn read(output: &pipe::Receiver) -> io::Result<Bytes> {
    loop {
        output.readable().await?;
        match output.try_io(|| read_now(output)) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            read => return read,
        }
    }
}

/// Reads without waiting. Returns nothing at the end of the output.
fn read_now(output: &pipe::Receiver) -> io::Result<Bytes> {
    let mut chunk = vec![0; READ_SIZE];
    let len = match rustix::io::read(output, &mut chunk[..]) {
        // This is how a terminal ends.
        Err(Errno::IO) => 0,
        read => read?,
    };
    chunk.truncate(len);
    Ok(chunk.into())
}

/// Returns what can be read now. The end may never come, because other processes can hold the output open.
fn read_buffered(output: &pipe::Receiver) -> io::Result<Bytes> {
    let mut buffered = Vec::new();
    while buffered.len() < PIPE_CAPACITY {
        match read_now(output) {
            Ok(chunk) if chunk.is_empty() => break,
            Ok(chunk) => buffered.extend_from_slice(&chunk),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
            Err(error) => return Err(error),
        }
    }
    Ok(buffered.into())
}

/// Writes to stdout. A large chunk is written line by line, so that the output of other commands splits no line.
async fn print(chunk: Bytes) -> io::Result<()> {
    let writing = move || {
        let mut to = Blocking(stdout()?);
        if chunk.len() <= ATOMIC_WRITE {
            return to.write_all(&chunk);
        }
        chunk
            .split_inclusive(|byte| *byte == b'\n')
            .try_for_each(|line| to.write_all(line))
    };
    spawn_blocking(writing).await?
}

/// Looks for answers in the whole output of a command.
pub(super) fn find_in_output(output: &[u8], job: &[u8]) -> Finding {
    output
        .split(|byte| *byte == b'\n')
        .map(|line| find_in_line(line, job))
        .fold(Finding::Nothing, Finding::max)
}

fn find_in_line(line: &[u8], job: &[u8]) -> Finding {
    if memmem::find(line, b"\"outcome\"").is_none() {
        return Finding::Nothing;
    }
    let Ok(fields) = serde_json::from_slice::<Map<String, Value>>(line) else {
        return Finding::Nothing;
    };

    // A command such as `tee` or `jq .` prints its job, which must not be able to stop the worker.
    let is_job = memmem::find(job, line.trim_ascii()).is_some()
        || serde_json::from_slice(job).is_ok_and(|job: Map<String, Value>| job == fields);
    if is_job {
        return Finding::Nothing;
    }

    // An answer may lack its id here. But an object with other fields and no id is the command's own output.
    let id = fields.get("id");
    if id.is_none() && fields.keys().any(|field| !ANSWER_FIELDS.contains(&field.as_str())) {
        return Finding::Nothing;
    }

    match fields.get("outcome").and_then(Value::as_str) {
        Some("done" | "fail" | "refuse" | "snooze") if id == Some(&Value::Null) => Finding::NullId,
        Some("fail" | "refuse" | "snooze") => Finding::Failure,
        Some("done") => Finding::Success,
        _ => Finding::Nothing,
    }
}
