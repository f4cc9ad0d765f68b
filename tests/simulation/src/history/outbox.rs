//! What happens to the rows of an outbox, which are named by their positions.

use dchan_jobs::internal::Fate;

#[derive(Clone, Debug)]
pub(crate) enum OutboxEvent {
    /// A relay has pushed the rows from this one on, with these fates.
    Pushed(usize, Vec<Fate>),
    /// The queue has these rows, each with the number of its job.
    Listed(Vec<(usize, u64)>),
    /// A relay is through all rows, and the queue was listed afterwards.
    Finished,
}
