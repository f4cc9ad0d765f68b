//! Notices a command that was written for `--keep-running`, and is run without it.
//!
//! Such a command writes an *answer* such as `{"id": …, "outcome": "fail"}`, and exits with status 0, which completes the
//! job. To see that, this process passes on the stdout of one command at a time, until one has succeeded without an answer.
//! All other commands inherit stdout.

use std::{
    io::{self, IsTerminal, Write},
    os::fd::OwnedFd,
    process::ChildStdout,
};

use bytes::{Bytes, BytesMut};
use serde_json::Value;
use tokio::{
    io::AsyncReadExt,
    net::unix::pipe,
    sync::{Semaphore, SemaphorePermit, oneshot},
    task::spawn_blocking,
};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::command::JobCommand;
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

/// Chooses the commands whose stdout is checked.
#[derive(Debug)]
pub(super) struct AnswerCheck {
    turn: Semaphore,
}

impl AnswerCheck {
    pub(super) fn new(command: &JobCommand) -> Self {
        // `--keep-running` allows no placeholder. A command must be able to detect a terminal, where the user sees answers.
        let is_wanted = !command.has_placeholder() && !io::stdout().is_terminal();
        Self { turn: Semaphore::new(usize::from(is_wanted)) }
    }

    /// Returns a permit if the next command is to be checked. Forgetting the permit ends all checks.
    pub(super) fn take_turn(&self) -> Option<SemaphorePermit<'_>> {
        self.turn.try_acquire().ok()
    }
}

/// Copies a command's stdout to that of this process, and looks for answers in it.
#[derive(Debug)]
pub(super) struct CheckedStdout {
    has_answer: oneshot::Receiver<io::Result<bool>>,
    /// Dropping this tells the copying task that the command has ended.
    running: DropGuard,
}

impl CheckedStdout {
    pub(super) fn start(stdout: ChildStdout) -> Self {
        let ended = CancellationToken::new();
        let (verdict, has_answer) = oneshot::channel();
        tokio::spawn(forward(stdout, ended.clone(), verdict));
        Self { has_answer, running: ended.drop_guard() }
    }

    /// Waits until all that the command has written is passed on, and returns whether it had an answer. To be called when
    /// the command has ended.
    pub(super) async fn finish(self) -> io::Result<bool> {
        drop(self.running);
        self.has_answer.await.map_err(io::Error::other)?
    }
}

/// Copies stdout to its end. Sends the verdict once the output of the command itself is copied.
async fn forward(
    stdout: ChildStdout,
    ended: CancellationToken,
    verdict: oneshot::Sender<io::Result<bool>>,
) {
    let checking = async {
        let mut pipe = pipe::Receiver::from_owned_fd(OwnedFd::from(stdout))?;
        let has_answer = copy_and_check(&mut pipe, &ended).await?;
        Ok((pipe, has_answer))
    };

    // Sending fails only if the job does not wait any more.
    match checking.await {
        Ok((pipe, has_answer)) => {
            let _gone = verdict.send(Ok(has_answer));
            if let Err(error) = copy_rest(pipe).await {
                warn_limited("lost output", format_args!("cannot write to stdout: {error}"));
            }
        }
        Err(error) => {
            let _gone = verdict.send(Err(error));
        }
    }
}

/// Copies all that the command writes before it has `ended`, and returns whether that has an answer.
async fn copy_and_check(pipe: &mut pipe::Receiver, ended: &CancellationToken) -> io::Result<bool> {
    let mut splitter = LineSplitter::new(b'\n', MAX_ANSWER_LEN);
    let mut has_answer = false;
    let mut is_last = false;

    while !is_last {
        let chunk = tokio::select! {
            biased;
            () = ended.cancelled() => {
                is_last = true;
                read_buffered(pipe).await?
            }
            chunk = read(pipe) => chunk?,
        };
        is_last |= chunk.is_empty();

        let mut lines = Vec::new();
        splitter.push(chunk.clone(), &mut lines);
        has_answer |= lines.iter().any(is_answer);
        print(chunk).await?;
    }

    Ok(has_answer || splitter.finish().as_ref().is_some_and(is_answer))
}

/// Copies the output of processes that the command has left behind.
async fn copy_rest(mut pipe: pipe::Receiver) -> io::Result<()> {
    loop {
        let chunk = read(&mut pipe).await?;
        if chunk.is_empty() {
            return Ok(());
        }
        print(chunk).await?;
    }
}

/// Waits for output. Returns nothing at its end. Cancel safe.
async fn read(pipe: &mut pipe::Receiver) -> io::Result<Bytes> {
    let mut chunk = BytesMut::with_capacity(READ_SIZE);
    pipe.read_buf(&mut chunk).await?;
    Ok(chunk.freeze())
}

/// Returns what is in the pipe now. Its end may never come, because other processes can hold it open.
async fn read_buffered(pipe: &mut pipe::Receiver) -> io::Result<Bytes> {
    let len = rustix::io::ioctl_fionread(&*pipe)?;
    let mut chunk = vec![0; len as usize];
    pipe.read_exact(&mut chunk).await?;
    Ok(chunk.into())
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

/// An answer may lack its id here, because the command has looked for that in the job itself.
fn is_answer(line: &Line) -> bool {
    let Line::Whole(line) = line else {
        return false;
    };
    if memchr::memmem::find(line, b"\"outcome\"").is_none() {
        return false;
    }

    serde_json::from_slice::<Value>(line).is_ok_and(|value| {
        matches!(value["outcome"].as_str(), Some("done" | "fail" | "refuse" | "snooze"))
    })
}
