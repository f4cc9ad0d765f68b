//! Reads and salvages the replicated queues in the files of a stopped founder, or in a copy that was set aside.

use std::{io, path::Path};

use dchan_core::{JobId, Namespace};
use dchan_raft::internal::{DIR_NAME, StoppedCopy};

use crate::{
    JobState,
    base::content,
    entry::JobNumber,
    info::exported::ExportedJob,
    leader::describe_for_export,
    state::{Job, Phase, State, group_time},
};

/// The replicated queues as one copy has them, including entries that may not be committed. Its methods block.
#[expect(missing_debug_implementations, reason = "it holds all jobs")]
pub struct StoppedQueues(StoppedCopy<State>);

impl StoppedQueues {
    /// Reads a data directory, its subdirectory for replicated queues, or a copy that was set aside in that.
    ///
    /// # Errors
    ///
    /// Fails if the node is running, if there is no copy, or if its checkpoint is damaged.
    pub fn open(dir: &Path) -> io::Result<Self> {
        let within = dir.join(DIR_NAME);
        StoppedCopy::open(if within.is_dir() { &within } else { dir }).map(Self)
    }

    /// Returns whether a data directory has a copy that its node uses.
    pub fn exist_in(data_dir: &Path) -> bool {
        data_dir.join(DIR_NAME).join("copy").exists()
    }

    /// Reads the content of all jobs, and returns the first damage in the copy.
    pub fn find_damage(&self) -> Option<String> {
        let jobs = self.0.state().jobs();
        let numbers = self.names().into_iter().flat_map(|name| self.numbers(&name));
        let mut blobs =
            numbers.filter_map(|number| Some(jobs.get(number)?.blobs(number))).flatten();
        let in_log = self.damage().map(String::from);
        in_log.or_else(|| blobs.find_map(|blob| Some(self.0.read_blob(blob).err()?.to_string())))
    }

    /// Replaces the copy by what can be read of it, and sets the old one aside. Returns the number of lost contents or
    /// parts of them. Their jobs fail when it is their turn.
    ///
    /// # Errors
    ///
    /// Fails with [`InvalidInput`](io::ErrorKind::InvalidInput) if other founders have copies, which may be better.
    pub fn salvage(self) -> io::Result<usize> {
        self.0.salvage().map(|lost| lost.len())
    }

    /// Returns why the copy may lack changes that it has had.
    pub fn damage(&self) -> Option<&str> {
        self.0.damage()
    }

    /// Returns the names of all queues.
    pub fn names(&self) -> Vec<Namespace> {
        let state = self.0.state();
        state
            .queues_after(None)
            .filter_map(|queue| Some(state.queue(queue)?.name.clone()))
            .collect()
    }

    /// Reads the jobs of a queue in push order. None of them is running, as only a leader knows that. A last attempt that
    /// a worker may have had is failed.
    pub fn jobs(
        &self,
        queue: &Namespace,
    ) -> impl Iterator<Item = (JobId, io::Result<ExportedJob>)> {
        let read = |number| {
            self.0.state().jobs().get(number).map(|job| (job.id(), self.read(number, job)))
        };
        self.numbers(queue).into_iter().filter_map(read)
    }

    fn numbers(&self, queue: &Namespace) -> Vec<JobNumber> {
        let (jobs, queue) = (self.0.state().jobs(), self.0.state().number_of(queue));
        let of =
            |queue| Phase::ALL.into_iter().flat_map(move |phase| jobs.in_phase(queue, phase, 0));
        let mut numbers: Vec<_> = queue.into_iter().flat_map(of).collect();
        numbers.retain(|number| !jobs.options(*number).is_cancelled);
        numbers.sort_unstable();
        numbers
    }

    fn read(&self, number: JobNumber, job: &Job) -> io::Result<ExportedJob> {
        let mut whole = Vec::new();
        for blob in job.blobs(number) {
            let part =
                self.0.read_blob(blob)?.ok_or_else(|| io::Error::other("its content is lost"))?;
            whole.extend_from_slice(&part);
        }
        let (headers, message) = content::decode(&whole.into())
            .ok_or_else(|| io::Error::other("its content is malformed"))?;
        let state = self.0.state();
        let shown = if state.is_last_loan(number, job) {
            JobState::Running
        } else {
            job.phase.idle_state()
        };
        Ok(ExportedJob::new(
            describe_for_export(state, number, job, shown, group_time(self.0.now())),
            self.0.state().jobs().retries(number).clone(),
            headers,
            message,
        ))
    }
}
