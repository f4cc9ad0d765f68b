//! Captures a child's stdout and stderr when they are not simply inherited.

use std::{
    io,
    os::fd::OwnedFd,
    process::{ChildStderr, ChildStdout},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::{
    io::AsyncReadExt,
    net::unix::pipe,
    task::JoinHandle,
    time::{Instant, timeout},
};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::stderr;

/// How much of a command's output is read at once, in bytes.
const READ_SIZE: usize = 8192;
/// How long processes that a command has left behind may pause while they write to its stdout.
pub(super) const DRAIN_IDLE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long after the end of a command the processes that it has left behind can add to its output.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// How much of a command's stderr is kept, in bytes.
const STDERR_TAIL_SIZE: usize = 2048;
/// How long a process that has left the command's group, and still holds its stderr, may delay a failure.
const STDERR_TIMEOUT: Duration = Duration::from_secs(1);
/// The most bytes that a command can leave in the pipe of its stderr when it ends.
const PIPE_CAPACITY: usize = 1 << 20;

/// What reads the stdout of a command. Each error is the rest of a sentence that begins with the command's name.
pub(super) trait ReadStdout {
    /// Reads while the command runs. Cancel safe: what was read is kept.
    async fn read_to_end(&mut self) -> Result<(), String>;

    /// Reads the rest once the command has succeeded, and returns what was not passed on yet. If that could go on for
    /// ever, it fails after the command's `time_limit`.
    async fn finish(&mut self, time_limit: Option<Duration>) -> Result<Bytes, String>;
}

/// The stdout of a command, if that is a pipe to this process.
#[derive(Debug, Default)]
pub(super) struct StdoutPipe {
    /// The pipe until the first read registers it with the runtime.
    unregistered: Option<ChildStdout>,
    /// The pipe from the first read on, until every process that held stdout has closed it.
    pipe: Option<pipe::Receiver>,
}

impl StdoutPipe {
    pub(super) fn new(stdout: Option<ChildStdout>) -> Self {
        Self { unregistered: stdout, pipe: None }
    }

    pub(super) fn is_open(&self) -> bool {
        self.unregistered.is_some() || self.pipe.is_some()
    }

    /// Waits for more output or its end, and appends it to `to`. Cancel safe.
    pub(super) async fn read(&mut self, to: &mut Vec<u8>) -> Result<(), String> {
        let unreadable = |error| format!("wrote what cannot be read: {error}");
        if let Some(stdout) = self.unregistered.take() {
            let pipe = pipe::Receiver::from_owned_fd(OwnedFd::from(stdout));
            self.pipe = Some(pipe.map_err(unreadable)?);
        }

        if let Some(pipe) = &mut self.pipe {
            to.reserve(READ_SIZE);
            let len = pipe.read_buf(to).await.map_err(unreadable)?;
            if len == 0 {
                self.pipe = None;
            }
        }
        Ok(())
    }

    /// Reads and drops all further output. If the pipe were closed, the next write would end the processes that hold it.
    pub(super) fn discard_rest(&mut self) {
        if let Some(mut pipe) = self.pipe.take() {
            tokio::spawn(async move { tokio::io::copy(&mut pipe, &mut tokio::io::sink()).await });
        }
    }
}

/// All that a command has written to stdout, if that is a pipe to this process.
#[derive(Debug, Default)]
pub(super) struct CapturedStdout {
    pipe: StdoutPipe,
    captured: Vec<u8>,
    /// The most bytes that the command may write.
    limit: usize,
}

impl CapturedStdout {
    /// The stdout of a command, which was started with a pipe. It must not write more than `limit` bytes.
    pub(super) fn new(stdout: Option<ChildStdout>, limit: u64) -> Self {
        let limit = usize::try_from(limit).unwrap_or(usize::MAX);
        Self { pipe: StdoutPipe::new(stdout), captured: Vec::new(), limit }
    }
}

impl ReadStdout for CapturedStdout {
    /// Reads until every process that holds stdout has closed it. Fails above the limit.
    async fn read_to_end(&mut self) -> Result<(), String> {
        while self.pipe.is_open() {
            self.pipe.read(&mut self.captured).await?;
            if self.captured.len() > self.limit {
                return Err(format!("wrote more than {} bytes", self.limit));
            }
        }

        Ok(())
    }

    /// Returns everything that was written. Processes that the command has left behind, and that still hold its stdout,
    /// may add to it until they pause for [`DRAIN_IDLE_TIMEOUT`], and for [`DRAIN_TIMEOUT`] at most.
    async fn finish(&mut self, _time_limit: Option<Duration>) -> Result<Bytes, String> {
        let begun = Instant::now();
        loop {
            let len_before = self.captured.len();
            if let Ok(result) = timeout(DRAIN_IDLE_TIMEOUT, self.read_to_end()).await {
                result?;
                break;
            }

            let is_idle = self.captured.len() == len_before;
            if is_idle || begun.elapsed() >= DRAIN_TIMEOUT {
                break;
            }
        }

        self.pipe.discard_rest();
        Ok(std::mem::take(&mut self.captured).into())
    }
}

/// Copies a command's stderr to that of this process, and keeps the end of it.
///
/// A slow stderr slows down a running command. What a command leaves in its pipe is treated as log lines are: it is never
/// waited for, so that an ended command holds neither a slot of `--at-once` nor a file descriptor.
#[derive(Debug)]
pub(crate) struct ForwardedStderr {
    /// The last bytes of stderr.
    kept: Arc<Mutex<Vec<u8>>>,
    /// The task goes on after this handle is dropped, because processes that the command has left behind may write more.
    forwarding: JoinHandle<io::Result<()>>,
    /// Dropping this tells the task that the command has ended.
    running: DropGuard,
}

impl ForwardedStderr {
    /// Begins to copy the stderr of a command, which was started with a pipe.
    pub(crate) fn start(stderr: ChildStderr) -> Self {
        let kept = Arc::new(Mutex::new(Vec::new()));
        let ended = CancellationToken::new();
        let forwarding = tokio::spawn(forward(stderr, kept.clone(), ended.clone()));
        Self { kept, forwarding, running: ended.drop_guard() }
    }

    /// Returns the last lines of stderr as the end of an error text: with a colon before them, or empty if there are
    /// none. The lines have at most `max_len` bytes. To be called when the command has ended.
    pub(crate) async fn last_lines(self, max_len: usize) -> String {
        drop(self.running);

        // After a timeout or a read error, the lines that have arrived so far will do.
        let _ended = timeout(STDERR_TIMEOUT, self.forwarding).await;
        last_lines(&self.kept.lock(), max_len.min(STDERR_TAIL_SIZE))
    }
}

/// Copies stderr to its end, and keeps the last bytes.
async fn forward(
    stderr: ChildStderr,
    kept: Arc<Mutex<Vec<u8>>>,
    ended: CancellationToken,
) -> io::Result<()> {
    let mut stderr = pipe::Receiver::from_owned_fd(OwnedFd::from(stderr))?;
    // After the command has ended, this many bytes are copied without waiting. Any further ones are from processes that it
    // has left behind, which can wait for a slow stderr.
    let mut left_in_pipe = PIPE_CAPACITY;

    loop {
        let mut chunk = Vec::with_capacity(READ_SIZE);
        let len = stderr.read_buf(&mut chunk).await?;
        if len == 0 {
            return Ok(());
        }

        keep_tail(&mut kept.lock(), &chunk);

        tokio::select! {
            biased;
            () = stderr::forward(&chunk) => {}
            () = ended.cancelled(), if left_in_pipe > 0 => {
                left_in_pipe = left_in_pipe.saturating_sub(len);
                stderr::print_if_room(&chunk);
            }
        }
    }
}

/// Appends a chunk to `kept`, and drops the oldest bytes. One byte more than [`STDERR_TAIL_SIZE`] stays, for [`tail`].
fn keep_tail(kept: &mut Vec<u8>, chunk: &[u8]) {
    kept.extend_from_slice(chunk);
    let excess = kept.len().saturating_sub(STDERR_TAIL_SIZE + 1);
    kept.drain(..excess);
}

/// Returns at most the last `max_len` bytes of `kept`. They begin with a whole line, if any line begins among them.
fn tail(kept: &[u8], max_len: usize) -> &[u8] {
    if kept.len() <= max_len {
        return kept;
    }

    // The window has one byte more, which tells whether a line begins right after it.
    let window = &kept[kept.len() - max_len - 1..];
    match memchr::memchr(b'\n', window) {
        Some(newline) if newline + 1 < window.len() => &window[newline + 1..],
        _ => &window[1..],
    }
}

/// Returns the last lines as the end of an error: one line behind a colon, or several below it. They are taken from the
/// last `max_len` bytes of `kept`.
fn last_lines(kept: &[u8], max_len: usize) -> String {
    let text = String::from_utf8_lossy(tail(kept, max_len));
    match text.trim_end().trim_start_matches('\n') {
        "" => String::new(),
        lines if lines.contains('\n') => format!(":\n{lines}"),
        line => format!(": {}", line.trim_start()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_ends_with_the_last_whole_lines() {
        assert_eq!(last_lines(b"one\ntwo\nend\n", 8), ":\ntwo\nend");
        assert_eq!(last_lines(b"one\ntwo\nend\n", 7), ": end");
        let last_lines = |kept: &[u8]| last_lines(kept, STDERR_TAIL_SIZE);
        assert_eq!(last_lines(b""), "");
        assert_eq!(last_lines(b" \n\n"), "");
        assert_eq!(last_lines(b"no such picture\n"), ": no such picture");
        assert_eq!(last_lines(b"\n  a\n  b\xff\n"), ":\n  a\n  b\u{fffd}");
        let cut = [&[b'x'; STDERR_TAIL_SIZE - 3][..], b"\nend"].concat();
        assert_eq!(last_lines(&cut), ": end");
        let endless = [b'x'; STDERR_TAIL_SIZE + 1];
        assert_eq!(last_lines(&endless).len(), STDERR_TAIL_SIZE + 2);
    }
}
