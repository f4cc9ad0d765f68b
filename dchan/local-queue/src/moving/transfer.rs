//! Adds jobs from a disk to a replicated queue, in order, and each once.

use dchan_core::{Headers, JobId, Namespace};
use dchan_jobs::internal::{
    Arrival, Client, ClientError, Millis, NewJob, Origin, Outcome, PART_LEN, Past, hash_u64, millis,
};
use futures::{StreamExt, stream::FuturesOrdered};
use tokio::task::coop::unconstrained;
use tracing::warn;

use crate::{
    copies::{kept::Orphan, takeover::TAKEOVER_RETENTION},
    home::Unstored,
    queues::Queues,
    targets,
};

/// The number of pushes for a job whose id or key is taken, before the transfer pauses.
const MAX_CONFLICTS: usize = 8;

/// A job on its way.
pub(super) struct Outgoing {
    pub(super) job: Unstored,
    pub(super) origin: Origin,
    pub(super) past: Option<Past>,
}

pub(super) enum Fate {
    /// The replicated queue has the job, or has had it.
    Arrived,
    /// The replicated queue will never take the job, for this reason.
    Refused(String),
}

pub(super) struct Transfer<'a> {
    queues: &'a Queues,
    queue: &'a Namespace,
    /// How long the receipts stay, unless they are released.
    keep: Millis,
}

impl<'a> Transfer<'a> {
    pub(super) fn new(queues: &'a Queues, queue: &'a Namespace, keep: Millis) -> Self {
        Self { queues, queue, keep }
    }

    /// Returns the fates of the jobs, up to the first error. The jobs after that may have arrived, too.
    pub(super) async fn send(&self, jobs: &[Outgoing]) -> (Vec<Fate>, Result<(), ClientError>) {
        let (mut fates, mut most) = (Vec::new(), jobs.len());
        while fates.len() < jobs.len() {
            let (before, rest) = (fates.len(), &jobs[fates.len()..]);
            // Smaller jobs would overtake a large one, and be refused for that.
            let large = rest.iter().position(|outgoing| outgoing.job.size() > PART_LEN as u64);
            let count = large.map_or(rest.len(), |at| at + 1).min(most);
            if let Err(error) = self.send_chain(&rest[..count], &mut fates).await {
                return (fates, Err(error));
            }
            // Each conflict wastes the rest of its chain, so chains are short while there are many.
            most = 2 * (fates.len() - before);
        }
        (fates, Ok(()))
    }

    /// Pushes jobs together, of which each is added only after its predecessor. Adds the fates up to that of the first
    /// job that is not simply taken.
    async fn send_chain(
        &self,
        jobs: &[Outgoing],
        fates: &mut Vec<Fate>,
    ) -> Result<(), ClientError> {
        let mut pushes = FuturesOrdered::new();
        for (at, outgoing) in jobs.iter().enumerate() {
            let after = at.checked_sub(1).map(|before| jobs[before].origin);
            pushes.push_back(self.push(outgoing, self.new_job(outgoing, after)));
        }
        for outgoing in jobs {
            let fate = match pushes.next().await {
                Some(Ok(Outcome::Added | Outcome::Moved)) => {
                    fates.push(Fate::Arrived);
                    continue;
                }
                Some(Err(error @ (ClientError::TooLarge { .. } | ClientError::Refused(_)))) => {
                    Fate::Refused(error.to_string())
                }
                Some(Err(error)) => return Err(error),
                _ => {
                    // The later jobs must have been refused before this one gets its receipt.
                    while pushes.next().await.is_some() {}
                    self.send_alone(outgoing).await?
                }
            };
            fates.push(fate);
            break;
        }
        Ok(())
    }

    /// Pushes a job whose id or key may be taken. Both jobs were acknowledged, so both are kept unless they are equal.
    async fn send_alone(&self, outgoing: &Outgoing) -> Result<Fate, ClientError> {
        let (job, mut new) = (&outgoing.job, self.new_job(outgoing, None));
        for _ in 0..MAX_CONFLICTS {
            match self.push(outgoing, new.clone()).await? {
                Outcome::Added => {
                    self.warn_of_changes(job, &new);
                    return Ok(Fate::Arrived);
                }
                // An id that is remembered beyond its job is an idempotency key.
                Outcome::Moved | Outcome::Known { state: None, .. } => return Ok(Fate::Arrived),
                Outcome::Known { id, .. } if id != new.id => new.unique = None,
                Outcome::Known { id, .. } => match self.client().read(self.queue, id).await? {
                    Some((headers, message))
                        if message == job.message && are_alike(&headers, &job.headers) =>
                    {
                        return Ok(Fate::Arrived);
                    }
                    Some(_) => new.id = other_id(id, outgoing.origin),
                    None => {}
                },
                _ => break,
            }
        }
        Err(ClientError::Refused(format!("job {} finds no free id", job.id)))
    }

    fn new_job(&self, Outgoing { job, origin, past }: &Outgoing, after: Option<Origin>) -> NewJob {
        let arrival = Arrival::Moved { origin: *origin, after, keep: self.keep };
        NewJob { past: past.clone(), ..arriving(job, arrival) }
    }

    async fn push(
        &self,
        Outgoing { job, .. }: &Outgoing,
        new: NewJob,
    ) -> Result<Outcome, ClientError> {
        // If tokio's cooperative scheduling deferred the first poll, later pushes would overtake this one.
        unconstrained(self.client().push(self.queue, new, &job.headers, job.message.clone())).await
    }

    fn warn_of_changes(&self, job: &Unstored, new: &NewJob) {
        let queue = self.queue;
        if new.id != job.id {
            warn!(target: targets::MOVING_TRANSFER, %queue, job = %job.id, new_id = %new.id, "a job has moved under a new id, because a different job has its id");
        }
        if new.unique != job.unique
            && let Some(held) = self.queues.replicated_names.log.pass("key")
        {
            warn!(target: targets::MOVING_TRANSFER, %queue, job = %new.id, key = job.unique.as_deref(), suppressed = held.lines(), "a job has moved without its unique key, because another job has that key");
        }
    }

    fn client(&self) -> &Client {
        self.queues.replicated().client()
    }
}

impl Queues {
    /// Adds the copies that a lost home has left to the replicated queue. Returns the jobs that have arrived, and an
    /// error if some have not.
    pub(crate) async fn move_orphans(
        &self,
        queue: &Namespace,
        orphans: Vec<Orphan>,
    ) -> (Vec<JobId>, Result<(), String>) {
        let outgoing = |Orphan { job, mark, .. }| {
            let origin = Origin { number: mark.map(|mark| mark.number), ..origin_of(queue, &job) };
            Outgoing { job, origin, past: None }
        };
        let jobs: Vec<_> = orphans.into_iter().map(outgoing).collect();
        let (fates, result) =
            Transfer::new(self, queue, millis(TAKEOVER_RETENTION)).send(&jobs).await;
        let (mut arrived, mut result) = (Vec::new(), result.map_err(|error| error.to_string()));
        for (Outgoing { job, .. }, fate) in jobs.iter().zip(fates) {
            match fate {
                Fate::Arrived => arrived.push(job.id),
                Fate::Refused(reason) => result = Err(format!("job {}: {reason}", job.id)),
            }
        }
        (arrived, result)
    }
}

/// Returns a job as it is pushed to the replicated queue.
pub(super) fn arriving(job: &Unstored, arrival: Arrival) -> NewJob {
    let (delay, unique, arrival) = (millis(job.delay), job.unique.clone(), Some(Box::new(arrival)));
    NewJob { delay, unique, arrival, ..NewJob::new(job.id) }
}

/// Returns the origin that matches all jobs with this id and content. It must never change, because a move can span
/// an upgrade.
pub(super) fn origin_of(queue: &Namespace, job: &Unstored) -> Origin {
    let mut content = crc32fast::Hasher::new();
    let texts = job.headers.iter().flat_map(|(key, value)| [key, value]).map(str::as_bytes);
    for part in texts.chain([&job.message.schema[..], &job.message.value[..]]) {
        content.update(&(part.len() as u64).to_le_bytes());
        content.update(part);
    }
    let (queue, content) = (crc32fast::hash(queue.as_str().as_bytes()), content.finalize());
    Origin { queue, id: job.id, content, number: None, pushed_at: None }
}

/// Returns the id for a job whose id is taken.
fn other_id(taken: JobId, origin: Origin) -> JobId {
    let high = hash_u64((taken.0 >> 64) as u64 ^ u64::from(origin.content) ^ (1 << 63));
    JobId(u128::from(high) << 64 | u128::from(taken.0 as u64))
}

/// Compares headers, except the trace context, which differs between two pushes of one job.
fn are_alike(a: &Headers, b: &Headers) -> bool {
    let matters = |(key, _): &(&str, &str)| !["traceparent", "tracestate"].contains(key);
    a.iter().filter(matters).eq(b.iter().filter(matters))
}
