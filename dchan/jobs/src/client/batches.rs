//! The commands and queries for batches. Their jobs are added by ordinary pushes.

use dchan_core::{JobId, Namespace, internal::Erased};

use super::{Client, ClientError};
use crate::{
    BatchCounts,
    entry::Outcome,
    protocol::{Action, Answer, Query},
    state::MAX_BATCHES_AT_ONCE,
};

impl Client {
    /// Returns `None` if there is no such batch.
    pub fn batch_counts(
        &self,
        batch: JobId,
    ) -> Erased<'_, Result<Option<BatchCounts>, ClientError>> {
        Erased::new(async move {
            if !self.is_in_use().await? {
                return Ok(None);
            }
            match self.query(Query::BatchCounts(batch)).await? {
                Answer::BatchCounts(counts) => Ok(counts),
                _ => Err(ClientError::unexpected()),
            }
        })
    }

    /// Forgets a batch on which no job depends, and returns whether there was one.
    pub fn forget_batch(&self, batch: JobId) -> Erased<'_, Result<bool, ClientError>> {
        Erased::new(async move { Ok(self.forget(Action::ForgetBatch(batch)).await? > 0) })
    }

    /// Forgets all batches that have ended and have no follow-up any more, or are abandoned. Returns their number.
    pub fn forget_batches(&self) -> Erased<'_, Result<usize, ClientError>> {
        Erased::new(async move {
            let mut total = 0;
            loop {
                let forgotten = match self.forget(Action::ForgetUnusedBatches).await {
                    Ok(forgotten) => forgotten,
                    Err(error) if total == 0 => return Err(error),
                    // By itself, the error might say that nothing has changed.
                    Err(error) => {
                        return Err(ClientError::Unconfirmed(format!(
                            "after {total} batches, {error}"
                        )));
                    }
                };

                total += forgotten;
                if forgotten < MAX_BATCHES_AT_ONCE {
                    return Ok(total);
                }
            }
        })
    }

    /// Submits a command that forgets batches, and returns their number.
    async fn forget(&self, action: Action) -> Result<usize, ClientError> {
        if !self.is_in_use().await? {
            return Ok(0);
        }

        // Each command names a queue. A batch belongs to none, so the leader ignores this name.
        let any_name =
            Namespace::new("batches").map_err(|error| ClientError::Refused(error.to_string()))?;
        match self.submit(&any_name, action).await? {
            Outcome::Changed { jobs, .. } => Ok(jobs as usize),
            Outcome::BatchInUse => Err(ClientError::Refused(
                "the batch still has unfinished members or its follow-up, or is being restored"
                    .into(),
            )),
            _ => Err(ClientError::unexpected()),
        }
    }
}
