//! Logs the changes of single jobs at a bounded rate, because a program may cancel thousands each second.
//!
//! A *source* is a node that changes the jobs of a queue. In each interval, its first changes get a line each, and the others
//! one line at the end. Each kind of change has its own limits, so that the cancellations of programs hide no operator's discard.

use std::{collections::BTreeMap, time::Duration};

use dchan_core::{JobId, Namespace, NodeId};
use tokio::time::Instant;
use tracing::info;

use super::TARGET;

const INTERVAL: Duration = Duration::from_secs(60);
/// So many changes of a source get a line each.
const MAX_LINES: usize = 5;
/// The line for its other changes names so many jobs.
const MAX_NAMED_JOBS: usize = 20;
/// The changes of further sources are only counted.
const MAX_SOURCES: usize = 16;

#[derive(Default)]
pub(super) struct Singles {
    /// The changes of this interval, by what they have done.
    kinds: BTreeMap<&'static str, Changes>,
    /// An interval begins with its first change.
    ends_at: Option<Instant>,
}

#[derive(Default)]
struct Changes {
    sources: BTreeMap<(Namespace, Option<NodeId>), Source>,
    of_further_sources: usize,
}

struct Source {
    /// The name and the address of its node, which may have left when the interval ends.
    node: String,
    jobs: usize,
    /// The first of the jobs that have got no line of their own.
    held_back: Vec<JobId>,
}

impl Singles {
    /// Notes that the node `from` has changed a job. `name` returns how people know that node.
    pub(super) fn add(
        &mut self,
        what: &'static str,
        queue: &Namespace,
        job: JobId,
        from: Option<NodeId>,
        name: impl FnOnce() -> String,
    ) {
        self.ends_at.get_or_insert_with(|| Instant::now() + INTERVAL);

        let changes = self.kinds.entry(what).or_default();
        let key = (queue.clone(), from);
        if changes.sources.len() >= MAX_SOURCES && !changes.sources.contains_key(&key) {
            changes.of_further_sources += 1;
            return;
        }

        let new_source = || Source { node: name(), jobs: 0, held_back: Vec::new() };
        let source = changes.sources.entry(key).or_insert_with(new_source);
        source.jobs += 1;
        if source.jobs <= MAX_LINES {
            let queue = queue.as_str();
            info!(target: TARGET, queue, jobs = 1, from = source.node, "{what}: id {job}");
        } else if source.held_back.len() < MAX_NAMED_JOBS {
            source.held_back.push(job);
        }
    }

    /// Ends the interval if it is over, and returns when to look again.
    pub(super) fn write_overdue(&mut self) -> Option<Instant> {
        if self.ends_at? <= Instant::now() {
            self.end_interval();
        }
        self.ends_at
    }

    /// Writes the lines for the changes that have got none.
    pub(super) fn end_interval(&mut self) {
        for (what, changes) in std::mem::take(self).kinds {
            for ((queue, _), source) in changes.sources {
                source.write_rest(what, queue.as_str());
            }

            let jobs = changes.of_further_sources;
            if jobs > 0 {
                info!(target: TARGET, jobs, "{what}: by their ids, in further queues or from further nodes");
            }
        }
    }
}

impl Source {
    fn write_rest(&self, what: &str, queue: &str) {
        let jobs = self.jobs.saturating_sub(MAX_LINES);
        if jobs == 0 {
            return;
        }

        let ids: Vec<_> = self.held_back.iter().map(JobId::to_string).collect();
        let mut ids = ids.join(", ");
        if jobs > MAX_NAMED_JOBS {
            ids += &format!(" and {} more", jobs - MAX_NAMED_JOBS);
        }
        info!(target: TARGET, queue, jobs, from = self.node, "{what}: ids {ids}");
    }
}
