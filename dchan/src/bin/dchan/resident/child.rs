//! One process of a resident command, and its pipes.

use std::{
    io::{self, IsTerminal},
    os::fd::OwnedFd,
    process::{self, Command, ExitStatus, Stdio},
};

use bytes::{Buf, BytesMut};
use tokio::{
    io::AsyncReadExt,
    net::unix::pipe,
    signal::unix::{Signal, SignalKind, signal},
};

use crate::{
    input::largest_message,
    lines::{Line, LineSplitter},
    subprocess::{ForwardedStderr, ProcessGroup, wait_for_exit},
};

/// How much of the command's stdout is read at once, in bytes.
const READ_SIZE: usize = 64 << 10;

#[derive(Debug)]
pub(super) struct Child {
    pub(super) process: Process,
    pub(super) input: Input,
    pub(super) output: Output,
    /// `None` if stderr is a terminal, which the command inherits.
    pub(super) stderr: Option<ForwardedStderr>,
}

impl Child {
    pub(super) fn spawn(command: &mut Command) -> io::Result<Self> {
        let ((stdin, input), (output, stdout)) = (io::pipe()?, io::pipe()?);
        let input = pipe::Sender::from_owned_fd(OwnedFd::from(input))?;
        let output = pipe::Receiver::from_owned_fd(OwnedFd::from(output))?;
        let stderr = if io::stderr().is_terminal() {
            Stdio::inherit()
        } else {
            Stdio::piped()
        };
        let exits = signal(SignalKind::child())?;
        let mut child = command.stdin(stdin).stdout(stdout).stderr(stderr).spawn()?;
        Ok(Self {
            stderr: child.stderr.take().map(ForwardedStderr::start),
            process: Process { child, exits },
            input: Input {
                pipe: Some(input),
                unwritten: BytesMut::new(),
                written: 0,
                read: 0,
                is_broken: false,
            },
            output: Output {
                pipe: output,
                splitter: Some(LineSplitter::new(b'\n', largest_message())),
            },
        })
    }
}

#[derive(Debug)]
pub(super) struct Process {
    child: process::Child,
    exits: Signal,
}

impl Process {
    pub(super) fn group(&self) -> ProcessGroup {
        ProcessGroup::led_by(&self.child)
    }

    /// Waits until the process has ended. Cancel safe.
    pub(super) async fn exit(&mut self) -> io::Result<ExitStatus> {
        wait_for_exit(&mut self.child, &mut self.exits).await
    }

    /// Ends the process and all that it has started.
    pub(super) async fn terminate(&mut self) {
        self.group().terminate(|| _ = self.child.try_wait()).await;
    }
}

/// The command's stdin. Positions count the bytes since its start.
#[derive(Debug)]
pub(super) struct Input {
    pipe: Option<pipe::Sender>,
    unwritten: BytesMut,
    written: u64,
    /// The result of [`position`](Self::position) when the pipe was closed.
    read: u64,
    is_broken: bool,
}

impl Input {
    /// Queues a line, and returns its position.
    pub(super) fn push(&mut self, line: &[u8]) -> u64 {
        let position = self.written + self.unwritten.len() as u64;
        self.unwritten.extend_from_slice(line);
        position
    }

    /// Writes all that is queued, and returns only if that fails, and only once. Cancel safe.
    pub(super) async fn write(&mut self) -> io::Error {
        while let Some(pipe) =
            self.pipe.as_ref().filter(|_| !self.unwritten.is_empty() && !self.is_broken)
        {
            match pipe.writable().await.and_then(|()| pipe.try_write(&self.unwritten)) {
                Ok(len) => {
                    self.unwritten.advance(len);
                    self.written += len as u64;
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => {
                    self.is_broken = true;
                    return error;
                }
            }
        }
        std::future::pending().await
    }

    /// Returns how far the command has read. Where the system does not tell, all that is written counts as read.
    pub(super) fn position(&self) -> u64 {
        let Some(pipe) = &self.pipe else {
            return self.read;
        };
        self.written.saturating_sub(rustix::io::ioctl_fionread(pipe).unwrap_or(0))
    }

    /// Closes the pipe. The command can still read what is written.
    pub(super) fn close(&mut self) {
        (self.pipe, self.read) = (None, self.written);
    }
}

/// The command's stdout.
#[derive(Debug)]
pub(super) struct Output {
    pipe: pipe::Receiver,
    /// `None` after the end.
    splitter: Option<LineSplitter>,
}

impl Output {
    pub(super) fn is_open(&self) -> bool {
        self.splitter.is_some()
    }

    /// Waits for more output or its end, and returns the lines that this completes. Cancel safe.
    pub(super) async fn read(&mut self) -> io::Result<Vec<Line>> {
        let (mut chunk, mut lines) = (BytesMut::with_capacity(READ_SIZE), Vec::new());
        let read = self.pipe.read_buf(&mut chunk).await.inspect_err(|_| self.splitter = None)?;
        match &mut self.splitter {
            Some(splitter) if read > 0 => splitter.push(chunk.freeze(), &mut lines),
            splitter => lines.extend(splitter.take().and_then(LineSplitter::finish)),
        }
        Ok(lines)
    }
}
