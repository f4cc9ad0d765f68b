//! What tests need to lend jobs as the leader of the queues does.

use serde::Serialize;

use super::jobs::soon;
use crate::{
    Headers, JobId, Node, StoredMessage,
    internal::{Attempt, EncodedJob, JobOutcome, LentJob, Loan, QueueHost, QueueSender},
};

pub(super) fn lender(node: &Node, name: &str) -> QueueSender {
    QueueHost(node).fenced_lender(name).unwrap()
}

/// A job that has had no attempt.
pub(super) fn job<T: Serialize + 'static>(id: u128, value: &T) -> EncodedJob {
    stored_job(id, &StoredMessage::new(value).unwrap())
}

pub(super) fn stored_job(id: u128, message: &StoredMessage) -> EncodedJob {
    let message = message.to_bytes().into();
    EncodedJob { id: JobId(id), attempts: 0, headers: Headers::default(), message }
}

/// The next loan of a job by the leader with this fence, which is also the stamp.
pub(super) fn loan_of(job: &EncodedJob, fence: u64) -> Loan {
    let number = job.attempts + 1;
    let attempt = Attempt { number, is_last: false, pushed_at: 0, group: None, topic: None };
    Loan { fence, stamp: fence, may_have_run: false, attempt: Box::new(attempt) }
}

/// Lends a job with the fence and the stamp 1.
pub(super) fn send(queue: &QueueSender, job: EncodedJob) -> LentJob {
    let loan = loan_of(&job, 1);
    queue.lend_fenced(job, loan, None)
}

/// Waits for an outcome, and returns all that there are.
pub(super) async fn outcomes(queue: &QueueSender) -> Vec<(u128, JobOutcome)> {
    let mut outcomes = Vec::new();
    soon("an outcome", queue.outcomes(&mut outcomes)).await;
    outcomes.into_iter().map(|(job, outcome)| (job.0, outcome)).collect()
}
