//! Writes messages and results to stdout or to files, on a blocking thread, so that a full pipe cannot stall the node.

use std::{
    collections::VecDeque,
    fs::File,
    io::{self, Write},
    path::{Path, PathBuf},
    sync::OnceLock,
    time::Duration,
};

use anyhow::anyhow;
use bytes::Bytes;

use crate::{
    errors::write_failure,
    exit::{Exit, Failure},
    input::is_stdio,
    pipe::{Blocking, wait_until_closed},
    stop::Stop,
};

/// How long a write may delay the end of a command that is to stop.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// The permission bit that lets all users read a file.
#[cfg(unix)]
const WORLD_READABLE: u32 = 0o004;

/// Where messages are written.
#[derive(Clone, Debug)]
pub(crate) enum Destination {
    /// All messages go to stdout, each followed by this byte.
    Stdout { end: u8 },
    /// Each message goes to the next of these files.
    Files(VecDeque<PathBuf>),
}

/// Writes messages.
#[derive(Debug)]
pub(crate) struct Output {
    destination: Destination,
    /// The bytes of the last write to stdout, kept for their allocation.
    buffer: Vec<u8>,
}

/// Why not all messages were written.
#[derive(Debug)]
pub(crate) enum WriteError {
    /// The first `written` messages were written, and then writing to `to` failed.
    Failed { written: usize, to: PathBuf, error: io::Error },
    /// The output is not read. It is unknown how many messages were written.
    Stuck,
}

impl From<WriteError> for Failure {
    fn from(error: WriteError) -> Self {
        match error {
            WriteError::Failed { to, error, .. } => write_failure(&to.display().to_string(), error),
            WriteError::Stuck => Self::new(Exit::Broken, anyhow!("stdout takes nothing")),
        }
    }
}

impl Output {
    pub(crate) fn new(destination: Destination) -> Self {
        Self { destination, buffer: Vec::new() }
    }

    /// Whether all messages are written to files. Stdout counts as one if it is redirected to a file.
    pub(crate) fn is_file(&self) -> bool {
        if !self.uses_stdout() {
            return true;
        }
        let metadata = stdout().and_then(|stdout| stdout.metadata());
        metadata.is_ok_and(|metadata| metadata.is_file())
    }

    fn uses_stdout(&self) -> bool {
        match &self.destination {
            Destination::Stdout { .. } => true,
            Destination::Files(files) => files.iter().any(|path| is_stdio(path)),
        }
    }

    /// The first of the files that have no message yet. `None` if each file has its message, or all messages go to
    /// stdout.
    pub(crate) fn next_file(&self) -> Option<&Path> {
        match &self.destination {
            Destination::Stdout { .. } => None,
            Destination::Files(files) => files.front().map(PathBuf::as_path),
        }
    }

    /// How many more messages can be written. `None` without a limit.
    pub(crate) fn remaining_files(&self) -> Option<u64> {
        match &self.destination {
            Destination::Stdout { .. } => None,
            Destination::Files(files) => Some(files.len() as u64),
        }
    }

    /// Waits until stdout is closed by its reader. Never returns if the system does not tell, or nothing is written
    /// there.
    pub(crate) fn closed(&self) -> impl Future<Output = ()> + use<> {
        let uses_stdout = self.uses_stdout();
        async move {
            if !uses_stdout {
                std::future::pending::<()>().await;
            }
            stdout_closed().await;
        }
    }

    /// Writes these messages to stdout, or each one to the next file, of which
    /// [enough must be left](Self::remaining_files). Once the command is to stop, a write that blocks fails after some
    /// seconds.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, some of the messages may be written.
    pub(crate) async fn write<M>(&mut self, messages: &[M], stop: &Stop) -> Result<(), WriteError>
    where
        M: AsRef<[u8]> + Clone + Send + 'static,
    {
        match &mut self.destination {
            Destination::Stdout { end } => {
                let end = *end;
                self.write_to_stdout(messages, end, stop).await
            }
            Destination::Files(files) => {
                let paths = files.drain(..messages.len());
                let contents: Vec<_> = paths.zip(messages.iter().cloned()).collect();
                write_blocking(move || write_files(contents), stop).await?
            }
        }
    }

    /// Writes these messages to stdout, each followed by the byte `end`.
    async fn write_to_stdout(
        &mut self,
        messages: &[impl AsRef<[u8]>],
        end: u8,
        stop: &Stop,
    ) -> Result<(), WriteError> {
        let mut buffer = std::mem::take(&mut self.buffer);
        buffer.clear();
        for message in messages {
            buffer.extend_from_slice(message.as_ref());
            buffer.push(end);
        }

        // The buffer moves to the writing thread, and comes back with the outcome.
        let writing = move || {
            let outcome = match stdout() {
                Ok(to) => write_counted(Blocking(to), &buffer),
                Err(error) => (0, Err(error)),
            };
            (buffer, outcome)
        };
        let (buffer, outcome) = write_blocking(writing, stop).await?;
        self.buffer = buffer;

        let (bytes_written, result) = outcome;
        result.map_err(|error| WriteError::Failed {
            written: count_complete(messages, bytes_written),
            to: "stdout".into(),
            error,
        })
    }
}

/// Writes a text to stdout as it is.
pub(crate) async fn write_to_stdout(text: impl Into<Bytes>, stop: &Stop) -> Result<(), Failure> {
    // The file `-` is stdout, and gets its message without a byte at the end.
    let mut stdout = Output::new(Destination::Files(["-".into()].into()));
    Ok(stdout.write(&[text.into()], stop).await?)
}

/// Runs `writing` on a thread of its own. Gives up [`WRITE_TIMEOUT`] after the command was told to stop: a pipe that is
/// not read blocks for ever.
async fn write_blocking<T: Send + 'static>(
    writing: impl FnOnce() -> T + Send + 'static,
    stop: &Stop,
) -> Result<T, WriteError> {
    let timed_out = async {
        stop.requested().await;
        tokio::time::sleep(WRITE_TIMEOUT).await;
    };
    tokio::select! {
        done = tokio::task::spawn_blocking(writing) => done.map_err(|_| WriteError::Stuck),
        () = timed_out => Err(WriteError::Stuck),
    }
}

/// Waits until stdout is closed by its reader. Never returns if the system does not tell.
pub(crate) async fn stdout_closed() {
    let (sender, closed) = tokio::sync::oneshot::channel();
    // The runtime would wait for the end of a blocking task, which nothing can stop. This thread ends with the process.
    let watching = std::thread::Builder::new().name("stdout".into()).spawn(move || {
        if wait_until_closed(&io::stdout()) {
            // The command may have ended meanwhile.
            let _ended = sender.send(());
        }
    });

    // Without the thread, or if it cannot tell, a closed stdout shows only when a write fails.
    if watching.is_err() || closed.await.is_err() {
        std::future::pending::<()>().await;
    }
}

/// Writes each message to its file, and stops at the first error.
fn write_files(contents: Vec<(PathBuf, impl AsRef<[u8]>)>) -> Result<(), WriteError> {
    for (written, (path, message)) in contents.into_iter().enumerate() {
        if let Err(error) = write_file(&path, message.as_ref()) {
            let to = if is_stdio(&path) { "stdout".into() } else { path };
            return Err(WriteError::Failed { written, to, error });
        }
    }
    Ok(())
}

/// Writes a message as the whole content of a file, or to stdout if the path is `-`.
fn write_file(to: &Path, message: &[u8]) -> io::Result<()> {
    if is_stdio(to) {
        return Blocking(stdout()?).write_all(message);
    }
    File::create(to)?.write_all(message)
}

/// Returns stdout without the buffer of [`io::Stdout`], whose content would count as written when a later write fails.
///
/// Only the first success takes a file descriptor, so later writes work even if the process has run out of them.
pub(crate) fn stdout() -> io::Result<&'static File> {
    static STDOUT: OnceLock<File> = OnceLock::new();
    if let Some(stdout) = STDOUT.get() {
        return Ok(stdout);
    }

    #[cfg(unix)]
    let duplicate = std::os::fd::AsFd::as_fd(&io::stdout()).try_clone_to_owned();
    #[cfg(windows)]
    let duplicate = std::os::windows::io::AsHandle::as_handle(&io::stdout()).try_clone_to_owned();
    let file = File::from(duplicate?);
    Ok(STDOUT.get_or_init(|| file))
}

/// Warns if stdout is a file that every user of the machine can read. The mode is left as it is, because it is the
/// choice of whoever created the file.
pub(crate) fn warn_if_stdout_is_public() {
    #[cfg(unix)]
    if let Ok(file) = stdout().and_then(|stdout| stdout.metadata())
        && file.is_file()
        && std::os::unix::fs::MetadataExt::mode(&file) & WORLD_READABLE != 0
    {
        crate::stderr::print(
            "warning: the jobs go to a file that all users may read: run `chmod 600` on it, or `umask 077` first\n",
        );
    }
}

/// Writes all bytes, unless a write fails. Returns how many were written, too.
fn write_counted(mut to: impl Write, bytes: &[u8]) -> (usize, io::Result<()>) {
    let mut written = 0;
    while written < bytes.len() {
        match to.write(&bytes[written..]) {
            Ok(0) => return (written, Err(io::ErrorKind::WriteZero.into())),
            Ok(len) => written += len,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return (written, Err(error)),
        }
    }
    (written, Ok(()))
}

/// Returns how many messages lie wholly within the first `bytes` bytes of the output, in which a byte ends each message.
fn count_complete<M: AsRef<[u8]>>(messages: &[M], bytes: usize) -> usize {
    let mut end = 0;
    for (index, message) in messages.iter().enumerate() {
        end += message.as_ref().len() + 1;
        if end > bytes {
            return index;
        }
    }
    messages.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_lines_count_as_written() {
        let lines = [Bytes::from_static(b"one"), Bytes::new(), Bytes::from_static(b"two")];
        let counts: Vec<usize> = (0..=9).map(|bytes| count_complete(&lines, bytes)).collect();
        assert_eq!(counts, [0, 0, 0, 0, 1, 2, 2, 2, 2, 3]);
    }

    #[test]
    fn a_failed_write_returns_how_many_bytes_were_written() {
        let mut room = [0; 4];
        let (written, result) = write_counted(&mut room[..], b"one\ntwo\n");
        assert_eq!((written, result.unwrap_err().kind()), (4, io::ErrorKind::WriteZero));
    }
}
