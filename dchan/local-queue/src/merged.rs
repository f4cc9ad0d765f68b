//! Shows the replicated queues as queues of the node that leads them, beside that node's own.
//!
//! [`QueueAt`](super::QueueAt) merges the two on the asking node. Release 0.3 knows only a node's own queues, so the
//! leader merges them in its answers to that release.

use std::sync::Arc;

use dchan_core::{
    Namespace,
    internal::{Erased, environment},
};
use dchan_jobs::{JobState, QueueError, QueueJob, QueueStatus, internal::Client};
use tracing::warn;

use crate::{
    answer::{self, MAX_LISTED},
    queues::Queues,
    service::{Answer, QUEUES, Request},
    targets,
};

/// This bit is set in the numbers of replicated jobs, so that they are listed after those of the node's own queue.
const REPLICATED: u64 = 1 << 63;

impl Queues {
    /// Offers the queue services once the cluster has replicated queues. Release 0.3 asks for them there, also on a
    /// founder that has no queues of its own.
    pub fn offer_with_replicated(self: &Arc<Self>) {
        let this = self.clone();
        self.runtime().spawn(environment::task(async move {
            let is_known = tokio::select! {
                biased;
                () = this.node().closing() => false,
                is_known = this.replicated().known_here() => is_known,
            };
            if is_known && let Err(error) = answer::offer(&this) {
                warn!(target: targets::MERGED, %error, "nodes of dchan 0.3 cannot see the replicated queues here");
            }
        }));
    }

    /// Answers a request for this node's own queues and, if it comes from release 0.3, for those that the node leads.
    pub(crate) async fn answer_all(
        self: &Arc<Self>,
        service: u8,
        request: Request,
    ) -> Result<Answer, String> {
        let is_old = service == QUEUES && self.replicated().is_known_here();
        let Some(again) = is_old.then(|| request.for_replicated()).flatten() else {
            return self.try_answer(service, request).await;
        };
        let (own, client) = (self.try_answer(service, request).await?, self.replicated().client());
        if !client.is_leader(self.node().id()).await.map_err(|error| error.to_string())? {
            return Ok(own);
        }
        Ok(match merge(client, again, Some(own)).await.map_err(|error| error.to_string())? {
            Answer::Status(queues) => Answer::Status(one_per_name(queues)),
            answer => answer,
        })
    }
}

impl Request {
    /// Returns a copy of the request if it is one of release 0.3 that concerns the replicated queues, too.
    fn for_replicated(&self) -> Option<Self> {
        Some(match self {
            Self::Status => Self::Status,
            &Self::Jobs { ref queue, state, after, most } => {
                Self::Jobs { queue: queue.clone(), state, after, most }
            }
            Self::Change { queue, change } => {
                Self::Change { queue: queue.clone(), change: change.clone() }
            }
            Self::Read { queue, job } => Self::Read { queue: queue.clone(), job: *job },
            _ => return None,
        })
    }
}

/// Applies a request to the replicated queues, and adds the result to the answer for a node's `own` queues.
pub(crate) fn merge(
    client: &Client,
    request: Request,
    own: Option<Answer>,
) -> Erased<'_, Result<Answer, QueueError>> {
    Erased::new(async move {
        let changed = if let Some(Answer::Changed(jobs)) = own { jobs } else { 0 };
        Ok(match (request, own) {
            (_, Some(found @ (Answer::Read(Some(_)) | Answer::Excerpt(Some(_))))) => found,
            (Request::Status, own) => {
                let own = if let Some(Answer::Status(queues)) = own {
                    queues
                } else {
                    Vec::new()
                };
                Answer::Status([own, client.queues().await?].concat())
            }
            (Request::Jobs { queue, state, after, most }, own) => {
                let own = if let Some(Answer::Jobs(jobs)) = own {
                    jobs
                } else {
                    Vec::new()
                };
                let most = most.min(MAX_LISTED).saturating_sub(own.len());
                Answer::Jobs([own, jobs(client, &queue, state, after, most).await?].concat())
            }
            (Request::Read { queue, job }, _) => {
                let read = client.read(&queue, job).await?;
                Answer::Read(read.map(|(_, message)| (message.schema, message.value)))
            }
            (Request::Excerpt { queue, job }, _) => {
                Answer::Excerpt(client.excerpt(&queue, job).await?)
            }
            (Request::Change { queue, change }, _) => Answer::Changed(
                changed.saturating_add(client.change(&queue, change).await?.unwrap_or(0)),
            ),
            (Request::Delete { queue }, _) => {
                Answer::Changed(changed.saturating_add(client.delete(&queue).await?))
            }
            (_, own) => own.ok_or(QueueError::Unsupported)?,
        })
    })
}

async fn jobs(
    client: &Client,
    queue: &Namespace,
    state: JobState,
    after: Option<u64>,
    most: usize,
) -> Result<Vec<QueueJob>, QueueError> {
    let after = after.and_then(|after| after.checked_sub(REPLICATED));
    let mut jobs = client.jobs(queue, state, after, most).await?;
    jobs.iter_mut().for_each(|job| job.number |= REPLICATED);
    Ok(jobs)
}

/// Adds up the queues with the same name. Release 0.3 would list their jobs once for each entry.
fn one_per_name(mut queues: Vec<QueueStatus>) -> Vec<QueueStatus> {
    queues.sort_by(|a, b| a.name.cmp(&b.name));
    queues.dedup_by(|other, sum| {
        let is_same = other.name == sum.name;
        if is_same {
            sum.jobs.waiting += other.jobs.waiting;
            sum.jobs.delayed += other.jobs.delayed;
            sum.jobs.running += other.jobs.running;
            sum.jobs.failed += other.jobs.failed;
            sum.is_paused |= other.is_paused;
        }
        is_same
    });
    queues
}
