//! Reads and salvages the replicated queues in the files of a stopped founder, or in a replica that was set aside.

use std::{io, path::Path, time::Duration};

use bytes::Bytes;
use dchan_core::{JobId, Namespace};
use dchan_raft::internal::{DIR_NAME, StoppedReplica};

use crate::{
    JobState,
    entry::JobNumber,
    info::{
        exported::ExportedJob,
        file_filter::{FileFilter, FiledJob},
        selection::Selection,
    },
    leader::describe_for_export,
    state::{Job, Phase, State, raft_time},
};

/// The replicated queues as one replica has them, including entries that may not be committed. Its methods block.
#[expect(missing_debug_implementations, reason = "it holds all jobs")]
pub struct StoppedQueues(StoppedReplica<State>);

impl StoppedQueues {
    /// Reads a data directory, its subdirectory for replicated queues, or a replica that was set aside in that.
    ///
    /// # Errors
    ///
    /// Fails if the node is running, if there is no replica, or if its checkpoint is damaged.
    pub fn open(dir: &Path) -> io::Result<Self> {
        let subdirectory = dir.join(DIR_NAME);
        let dir = if subdirectory.is_dir() {
            subdirectory.as_path()
        } else {
            dir
        };
        StoppedReplica::open(dir).map(Self)
    }

    /// Returns whether a data directory has a replica that its node uses.
    pub fn exist_in(data_dir: &Path) -> bool {
        data_dir.join(DIR_NAME).join("copy").exists()
    }

    /// Reads the content of all jobs, and returns the first damage in the replica.
    pub fn find_damage(&self) -> Option<String> {
        if let Some(damage) = self.damage() {
            return Some(damage.into());
        }

        let jobs = self.0.state().jobs();
        for name in self.names() {
            for number in self.numbers(&name) {
                let Some(job) = jobs.get(number) else {
                    continue;
                };
                for blob in job.blobs(number) {
                    if let Err(error) = self.0.read_blob(blob) {
                        return Some(error.to_string());
                    }
                }
            }
        }
        None
    }

    /// Replaces the replica by what can be read of it, and sets the old one aside. Returns the number of lost contents or
    /// parts of them. Their jobs fail when it is their turn.
    ///
    /// # Errors
    ///
    /// Fails with [`InvalidInput`](io::ErrorKind::InvalidInput) if other founders have replicas, which may be better.
    pub fn salvage(self) -> io::Result<usize> {
        self.0.salvage().map(|lost| lost.len())
    }

    /// Returns why the replica may lack changes that it has had.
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

    /// Reads the selected jobs in push order. None of them is running, as only a leader knows that. A last attempt that a
    /// worker may have had is failed.
    pub fn jobs(
        &self,
        selection: &Selection,
    ) -> impl Iterator<Item = (JobId, io::Result<ExportedJob>)> {
        let filter = FileFilter::new(selection);
        self.numbers(&selection.queue).into_iter().filter_map(move |number| {
            let job = self.0.state().jobs().get(number)?;
            let selected = filter.export(self.describe(number, job), || self.read(number, job));
            Some((job.id(), selected.transpose()?))
        })
    }

    /// Returns the numbers of the jobs of a queue, in push order.
    fn numbers(&self, queue: &Namespace) -> Vec<JobNumber> {
        let state = self.0.state();
        let Some(queue) = state.number_of(queue) else {
            return Vec::new();
        };

        let jobs = state.jobs();
        let mut numbers: Vec<JobNumber> = Vec::new();
        for phase in Phase::ALL {
            numbers.extend(jobs.in_phase(queue, phase, 0));
        }

        // A cancelled job stays in the state only until its worker has stopped it.
        numbers.retain(|number| !jobs.options(*number).is_cancelled);
        numbers.sort_unstable();
        numbers
    }

    /// Reads the content of a job.
    fn read(&self, number: JobNumber, job: &Job) -> io::Result<Bytes> {
        let mut whole = Vec::new();
        for blob in job.blobs(number) {
            let part =
                self.0.read_blob(blob)?.ok_or_else(|| io::Error::other("its content is lost"))?;
            whole.extend_from_slice(&part);
        }
        Ok(whole.into())
    }

    fn describe(&self, number: JobNumber, job: &Job) -> FiledJob {
        let state = self.0.state();
        let now = raft_time(self.0.now());

        // A worker may have had this last attempt. `describe_for_export` turns a running last attempt into a failed
        // job.
        let shown = if state.is_last_loan(number, job) {
            JobState::Running
        } else {
            job.phase.idle_state()
        };
        let failed_for = if job.phase == Phase::Failed {
            state.jobs().failed_for(number, job, now)
        } else {
            0
        };

        FiledJob {
            job: describe_for_export(state, number, job, shown, now),
            retries: state.jobs().retries(number).clone(),
            background: state.jobs().background(number, job),
            failed_for: Duration::from_millis(failed_for),
            is_retrying: state.is_retrying(number, job, now),
        }
    }
}
