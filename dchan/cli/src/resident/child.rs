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

/// A process and its pipes. They are separate values, so that one `select!` can wait for all of them.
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
        let (stdin, input) = io::pipe()?;
        let (output, stdout) = io::pipe()?;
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
                is_broken: false,
            },
            output: Output {
                pipe: output,
                read: 0,
                splitter: Some(LineSplitter::new(b'\n', largest_message())),
            },
        })
    }
}

#[derive(Debug)]
pub(super) struct Process {
    child: process::Child,
    /// SIGCHLD, which arrives when any child of this process ends.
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
    /// `None` once it is closed.
    pipe: Option<pipe::Sender>,
    unwritten: BytesMut,
    written: u64,
    /// Whether a write has failed. The pipe is kept, because it still tells how far the command has read.
    is_broken: bool,
}

impl Input {
    /// Queues a line, and returns its position.
    pub(super) fn push(&mut self, line: &[u8]) -> u64 {
        let position = self.written + self.unwritten.len() as u64;
        self.unwritten.extend_from_slice(line);
        position
    }

    /// Whether the line at this position has begun to go into the pipe.
    pub(super) fn has_written(&self, position: u64) -> bool {
        self.written > position
    }

    /// Writes all that is queued, and then stays pending. Returns only the first error of the pipe. Cancel safe.
    pub(super) async fn write(&mut self) -> io::Error {
        while let Some(pipe) = &self.pipe
            && !self.unwritten.is_empty()
            && !self.is_broken
        {
            let ready = pipe.writable().await;
            match ready.and_then(|()| pipe.try_write(&self.unwritten)) {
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

    /// Returns how far the command has read. If the pipe is closed or the system does not tell, all that is written counts
    /// as read.
    pub(super) fn read_position(&self) -> u64 {
        let Some(pipe) = &self.pipe else {
            return self.written;
        };

        let still_in_pipe = rustix::io::ioctl_fionread(pipe).unwrap_or(0);
        self.written.saturating_sub(still_in_pipe)
    }

    /// Closes the pipe. The command can still read what is written.
    pub(super) fn close(&mut self) {
        self.pipe = None;
    }
}

/// The command's stdout.
#[derive(Debug)]
pub(super) struct Output {
    pipe: pipe::Receiver,
    /// How many bytes have been read.
    read: u64,
    /// `None` after the end of the output, and after an error.
    splitter: Option<LineSplitter>,
}

impl Output {
    pub(super) fn is_open(&self) -> bool {
        self.splitter.is_some()
    }

    /// Returns how many bytes the command has written so far, as far as the system tells.
    pub(super) fn write_position(&self) -> u64 {
        self.read + rustix::io::ioctl_fionread(&self.pipe).unwrap_or(0)
    }

    pub(super) fn has_read_to(&self, position: u64) -> bool {
        self.read >= position
    }

    /// Waits for more output or its end, and returns the lines that this completes. Cancel safe.
    pub(super) async fn read(&mut self) -> io::Result<Vec<Line>> {
        let mut chunk = BytesMut::with_capacity(READ_SIZE);
        let len = match self.pipe.read_buf(&mut chunk).await {
            Ok(len) => len,
            Err(error) => {
                self.splitter = None;
                return Err(error);
            }
        };

        self.read += len as u64;

        let mut lines = Vec::new();
        if len == 0 {
            // The output has ended. Its last line may lack a newline.
            let splitter = self.splitter.take();
            lines.extend(splitter.and_then(LineSplitter::finish));
        } else if let Some(splitter) = &mut self.splitter {
            splitter.push(chunk.freeze(), &mut lines);
        }
        Ok(lines)
    }
}
