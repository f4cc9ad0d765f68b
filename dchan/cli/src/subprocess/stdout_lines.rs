//! Makes each line of a child's stdout an item of a stream.

use std::{process::ChildStdout, time::Duration};

use bytes::Bytes;
use tokio::time::timeout;

use super::{
    answer_check::{Finding, find_in_output},
    output::{DRAIN_IDLE_TIMEOUT, ReadStdout, StdoutPipe},
    runner::wait_for_limit,
};
use crate::{
    item_buffer::ItemWriter,
    lines::{Line, LineSplitter},
};

/// Reads a command's stdout only as fast as the items are taken, so that a slow caller blocks the command's writes.
#[derive(Debug)]
pub(super) struct StdoutLines<'a> {
    pipe: StdoutPipe,
    splitter: LineSplitter,
    /// The most bytes that a line may have.
    limit: u64,
    items: ItemWriter,
    /// The command's job, as long as the lines are checked for an answer that was meant for `--keep-running`.
    checked_job: Option<&'a [u8]>,
    has_answered: bool,
}

impl<'a> StdoutLines<'a> {
    pub(super) fn new(
        stdout: Option<ChildStdout>,
        limit: u64,
        items: ItemWriter,
        checked_job: Option<&'a [u8]>,
    ) -> Self {
        Self {
            pipe: StdoutPipe::new(stdout),
            splitter: LineSplitter::new(b'\n', limit),
            limit,
            items,
            checked_job,
            has_answered: false,
        }
    }

    /// Whether the command has answered as one that keeps running would.
    pub(super) fn has_answered(&self) -> bool {
        self.has_answered
    }

    /// Passes on the whole lines that a failed command has left. A process that has escaped its termination may add to
    /// them until it pauses for [`DRAIN_IDLE_TIMEOUT`]. The wait for the caller is no such pause.
    pub(super) async fn pass_on_rest(&mut self) -> Result<(), String> {
        while self.wait_for_caller().await {
            match timeout(DRAIN_IDLE_TIMEOUT, self.read()).await {
                Ok(read) => read?,
                Err(_idle) => break,
            }
        }
        Ok(())
    }

    /// Waits until the items so far are taken. Returns whether there is more to read, and somebody to take it.
    async fn wait_for_caller(&self) -> bool {
        if !self.pipe.is_open() {
            return false;
        }

        self.items.drained().await;
        self.items.is_open()
    }

    /// Reads once, and passes on the lines that this completes. Cancel safe.
    async fn read(&mut self) -> Result<(), String> {
        let mut chunk = Vec::new();
        self.pipe.read(&mut chunk).await?;

        let mut lines = Vec::new();
        self.splitter.push(chunk.into(), &mut lines);
        lines.into_iter().try_for_each(|line| self.pass_on(line))
    }

    fn pass_on(&mut self, line: Line) -> Result<(), String> {
        let Line::Whole(line) = line else {
            // No later line may follow, because the stream would have a hole.
            self.pipe.discard_rest();
            return Err(format!("wrote a line of more than {} bytes", self.limit));
        };

        if let Some(job) = self.checked_job {
            self.has_answered |= find_in_output(&line, job) == Finding::NullId;
        }
        self.items.push(line);
        Ok(())
    }
}

impl ReadStdout for StdoutLines<'_> {
    async fn read_to_end(&mut self) -> Result<(), String> {
        while self.wait_for_caller().await {
            self.read().await?;
        }
        Ok(())
    }

    /// Reads until every process that holds stdout has closed it, because any of them may write further items. A last
    /// line without a newline is an item only here, because that of a failed command may be incomplete.
    async fn finish(&mut self, time_limit: Option<Duration>) -> Result<Bytes, String> {
        let abandoned = self.items.closed();
        tokio::select! {
            biased;
            () = abandoned => {}
            read = self.read_to_end() => read?,
            limit = wait_for_limit(time_limit) => {
                return Err(format!("has ended, but its output took longer than {limit:?}"));
            }
        }

        // The command's group is terminated only after a failure, and something in it may still write.
        if !self.items.is_open() {
            return Err("has ended, and its caller does not wait any more".into());
        }

        let splitter = std::mem::replace(&mut self.splitter, LineSplitter::new(b'\n', self.limit));
        if let Some(line) = splitter.finish() {
            self.pass_on(line)?;
        }
        Ok(Bytes::new())
    }
}
