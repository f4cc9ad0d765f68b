//! Why a relay cannot work, in words for an operator.

use std::error::Error;

use dchan_jobs::internal::ClientError;
use tokio_postgres::error::{DbError, SqlState};

#[derive(Debug, thiserror::Error)]
pub(crate) enum Fault {
    #[error("{0}")]
    Database(String),
    #[error("cannot push: {0}")]
    Founders(#[from] ClientError),
    #[error("this relay has been so slow that another one may have taken over its rows")]
    Overtaken,
    #[error(
        "the database has deleted only {deleted} of {pushed} pushed rows: remove the trigger or rule that keeps them"
    )]
    Undeleted { deleted: u64, pushed: u64 },
    #[error(
        "several rows have the number {0}: expected `number` to be generated and unique, as in `dchan outbox --schema`"
    )]
    SharedNumber(i64),
}

impl From<tokio_postgres::Error> for Fault {
    fn from(error: tokio_postgres::Error) -> Self {
        let Some(refusal) = error.as_db_error() else {
            let mut cause = with_causes(&error);
            if cause.contains("invalid peer certificate") {
                cause +=
                    " (expected one with a subjectAltName, from an authority in `sslrootcert`)";
            }
            return Self::Database(format!("cannot use the database: {cause}"));
        };

        let advice = match *refusal.code() {
            SqlState::UNDEFINED_TABLE
            | SqlState::UNDEFINED_COLUMN
            | SqlState::UNDEFINED_FUNCTION => {
                " (`dchan outbox --schema` prints the table that the relay needs)"
            }
            SqlState::READ_ONLY_SQL_TRANSACTION => " (the relay needs the primary, not a standby)",
            SqlState::INSUFFICIENT_PRIVILEGE => {
                " (the relay needs SELECT, UPDATE and DELETE on all rows)"
            }
            _ => "",
        };
        Self::Database(format!("the database says: {}{advice}", refusal.message()))
    }
}

/// Returns whether a statement has failed for a reason that says nothing about its rows.
pub(crate) fn is_transient(refusal: &DbError) -> bool {
    // These classes are deadlocks, a lack of resources, and timeouts or a shutdown.
    let class = refusal.code().code().get(..2);
    matches!(class, Some("40" | "53" | "57")) || *refusal.code() == SqlState::LOCK_NOT_AVAILABLE
}

/// Describes an error with its causes. By themselves, the driver's errors name only the step that has failed.
pub(crate) fn with_causes(error: &dyn Error) -> String {
    match error.source() {
        Some(cause) => format!("{error}: {}", with_causes(cause)),
        None => error.to_string(),
    }
}
