//! Adds jobs from a local queue to the queue of that name, in order, and each once.

use std::time::UNIX_EPOCH;

use dchan_core::{Headers, JobId, LogLimit, Namespace};
use futures::{StreamExt, stream::FuturesOrdered};
use tokio::task::coop::unconstrained;
use tracing::warn;

use crate::{
    base::{content::PART_LEN, hash::hash_u64},
    client::{Client, ClientError},
    entry::{Arrival, Millis, Origin, Outcome},
    info::exported::ExportedJob,
    push::Push,
};

/// The number of pushes for a job whose id or key is taken, before the transfer pauses.
const MAX_CLASHES: usize = 8;

/// A job on its way.
pub(super) struct Outgoing {
    /// Its number in the local queue.
    pub(super) number: u64,
    pub(super) job: ExportedJob,
    pub(super) origin: Origin,
}

pub(super) enum Fate {
    /// The queue has the job, or has had it.
    Arrived,
    /// The founders do not take the job, for this reason.
    Refused(String),
}

pub(super) struct Transfer<'a> {
    pub(super) client: &'a Client,
    pub(super) queue: &'a Namespace,
    pub(super) log: &'a LogLimit,
}

impl Outgoing {
    /// The origin must stay what earlier releases have computed, or a move that they have begun would double its jobs.
    pub(super) fn new(queue: &Namespace, number: u64, job: ExportedJob, is_own: bool) -> Self {
        let mut content = crc32fast::Hasher::new();
        let texts = job.headers.iter().flat_map(|(key, value)| [key, value]).map(str::as_bytes);
        for part in texts.chain([&job.message.schema[..], &job.message.value[..]]) {
            content.update(&(part.len() as u64).to_le_bytes());
            content.update(part);
        }

        let pushed_at = job.pushed_at.duration_since(UNIX_EPOCH).unwrap_or_default();

        // Only a program could push an equal job to its disk later. In any other queue, an equal job is the same one,
        // which a failover of its push or a takeover has left there.
        let origin = Origin {
            queue: crc32fast::hash(queue.as_str().as_bytes()),
            id: job.id,
            content: content.finalize(),
            number: is_own.then_some(number),
            pushed_at: is_own.then(|| u32::try_from(pushed_at.as_secs()).unwrap_or(u32::MAX)),
        };
        Self { number, job, origin }
    }

    pub(super) fn size(&self) -> usize {
        let headers: usize =
            self.job.headers.iter().map(|(key, value)| key.len() + value.len()).sum();
        headers + self.job.message.schema.len() + self.job.message.value.len()
    }

    /// Returns a push that adds the job only if the job `after` has arrived. Its receipt stays until it is released.
    fn push(&self, after: Option<Origin>) -> Result<Push, ClientError> {
        let mut push = Push::for_import(&self.job)?;
        let arrival = Arrival::Moved { origin: self.origin, after, keep: Millis::MAX };
        push.job.arrival = Some(Box::new(arrival));
        Ok(push)
    }
}

impl Transfer<'_> {
    /// Adds the fates of the jobs in their order, up to the first error. Later jobs may have arrived too.
    pub(super) async fn send(
        &self,
        jobs: &[Outgoing],
        fates: &mut Vec<Fate>,
    ) -> Result<(), ClientError> {
        let mut max_len = jobs.len();
        while fates.len() < jobs.len() {
            let before = fates.len();
            let rest = &jobs[before..];

            // Smaller jobs would overtake a large one, and be refused for that.
            let large = rest.iter().position(|outgoing| outgoing.size() > PART_LEN);
            let len = large.map_or(rest.len(), |at| at + 1).min(max_len);
            self.send_chain(&rest[..len], fates).await?;

            // Each clash wastes the rest of its chain, so chains are short while there are many.
            max_len = 2 * (fates.len() - before);
        }
        Ok(())
    }

    /// Pushes jobs together, of which each is added only after its predecessor. Adds the fates up to that of the first
    /// job that is not simply taken.
    async fn send_chain(
        &self,
        jobs: &[Outgoing],
        fates: &mut Vec<Fate>,
    ) -> Result<(), ClientError> {
        let mut pushes = FuturesOrdered::new();
        let mut predecessor = None;
        for outgoing in jobs {
            pushes.push_back(self.submit(outgoing, outgoing.push(predecessor)?));
            predecessor = Some(outgoing.origin);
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
                    self.send_alone(outgoing).await?;
                    Fate::Arrived
                }
            };
            fates.push(fate);
            break;
        }
        Ok(())
    }

    /// Pushes a job whose id or key may be taken. Both jobs were confirmed, so both stay unless they are equal.
    async fn send_alone(&self, outgoing: &Outgoing) -> Result<(), ClientError> {
        let mut push = outgoing.push(None)?;
        for _ in 0..MAX_CLASHES {
            match self.submit(outgoing, push.clone()).await? {
                Outcome::Added => {
                    self.warn_of_changes(&outgoing.job, &push);
                    return Ok(());
                }
                Outcome::Moved => return Ok(()),
                Outcome::Known { id, .. } if id != push.job.id => push.job.unique = None,
                // The job that had this id is over, so nothing tells whether it was an equal one.
                Outcome::Known { id, state: None } => push.job.id = other_id(id, outgoing.origin),
                Outcome::Known { id, .. } => match self.client.read(self.queue, id).await? {
                    Some((headers, message))
                        if message == outgoing.job.message
                            && are_alike(&headers, &outgoing.job.headers) =>
                    {
                        return Ok(());
                    }
                    Some(_) => push.job.id = other_id(id, outgoing.origin),
                    // That job has ended meanwhile.
                    None => {}
                },
                _ => return Err(ClientError::unexpected()),
            }
        }
        Err(ClientError::Refused(format!("job {} finds no free id", outgoing.job.id)))
    }

    async fn submit(&self, outgoing: &Outgoing, push: Push) -> Result<Outcome, ClientError> {
        let ExportedJob { headers, message, .. } = &outgoing.job;

        // If tokio's cooperative scheduling deferred the first poll, later pushes would overtake this one.
        unconstrained(self.client.push_with(self.queue, push, headers, message.clone(), false))
            .await
    }

    fn warn_of_changes(&self, job: &ExportedJob, push: &Push) {
        let queue = self.queue;
        if push.job.id != job.id {
            warn!(%queue, job = %job.id, new_id = %push.job.id, "a job has moved under a new id, because another job has its id, or has had it");
        }
        if push.job.unique.as_deref() != job.unique.as_deref()
            && let Some(held) = self.log.pass("key")
        {
            warn!(%queue, job = %push.job.id, key = job.unique.as_deref(), suppressed = held.lines(), "a job has moved without its unique key, because another job has that key");
        }
    }
}

/// Returns the id for a job whose id is taken. Equal jobs on two disks get the same one.
fn other_id(taken: JobId, origin: Origin) -> JobId {
    let high = hash_u64((taken.0 >> 64) as u64 ^ u64::from(origin.content) ^ (1 << 63));
    JobId(u128::from(high) << 64 | u128::from(taken.0 as u64))
}

/// Compares headers, except the trace context, which differs between two pushes of one job.
fn are_alike(one: &Headers, other: &Headers) -> bool {
    fn matters((key, _): &(&str, &str)) -> bool {
        !["traceparent", "tracestate"].contains(key)
    }
    one.iter().filter(matters).eq(other.iter().filter(matters))
}
