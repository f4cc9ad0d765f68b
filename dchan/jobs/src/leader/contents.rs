//! Reads the contents of many listed jobs for one answer (rule `queue-lists`).

use bytes::Bytes;
use dchan_core::{Namespace, internal::environment};

use super::Leader;
use crate::{
    base::content,
    entry::JobNumber,
    info::{excerpt::excerpt, listed::Extent},
    protocol::{Answer, Content},
    state::State,
};

/// No further job is read for an answer once so many bytes are.
const PAGE_BYTES: usize = 512 << 10;

/// Answers with the contents of the first jobs. Returns `None` if this member cannot read its files, or has lost its
/// majority meanwhile.
pub(super) async fn answer(
    leader: &Leader,
    queue: &Namespace,
    jobs: &[JobNumber],
    extent: Extent,
) -> Option<Answer> {
    let blobs = leader.raft.read(|state| blobs_before_large_job(state, queue, jobs));
    let present = blobs.iter().flatten().copied().collect();
    let mut read = leader.raft.read_blobs(present, PAGE_BYTES).await.ok()?.into_iter();

    let mut stored = Vec::new();
    for blob in blobs {
        if blob.is_none() {
            stored.push(None);
            continue;
        }
        let Some(content) = read.next() else {
            break;
        };
        stored.push(content);
    }

    // An excerpt decodes its job, which is too much work for the runtime.
    let converting = environment::spawn_reading(move || {
        stored.into_iter().map(|content| convert(content, extent)).collect()
    });
    let contents = converting.await.ok()?;

    // A member that no longer leads may have dropped the state that it has just read.
    leader.term.has_majority().then_some(Answer::Contents(contents))
}

/// Returns the blob of each job, or `None` for one that is over. The list ends before the first job with parts.
fn blobs_before_large_job(
    state: &State,
    queue: &Namespace,
    jobs: &[JobNumber],
) -> Vec<Option<u64>> {
    let queue = state.number_of(queue);

    let mut blobs = Vec::with_capacity(jobs.len());
    for &number in jobs {
        match state.jobs().get(number).filter(|job| Some(job.queue) == queue) {
            Some(job) if job.has_parts() => break,
            Some(_) => blobs.push(Some(number)),
            None => blobs.push(None),
        }
    }
    blobs
}

fn convert(stored: Option<Bytes>, extent: Extent) -> Content {
    let Some(stored) = stored else {
        return Content::Missing;
    };

    match extent {
        Extent::Whole => Content::Whole(stored),
        Extent::Excerpt => match content::decode(&stored) {
            Some((_headers, message)) => Content::Excerpt(excerpt(&message)),
            None => Content::Missing,
        },
    }
}
