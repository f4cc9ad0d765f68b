//! Why a relay cannot work, in words for an operator.

use std::{error::Error, time::Duration};

use dchan_core::internal::shortened;
use dchan_jobs::internal::ClientError;
use tokio_postgres::error::{DbError, SqlState};

/// The most characters that are kept of each part of the database's message. A detail can have a whole row in it.
const MAX_PART_LEN: usize = 500;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Fault {
    #[error("{0}")]
    Database(String),
    #[error("the connection to the database has closed")]
    Closed,
    #[error("the database has not answered for {0:?}")]
    Silent(Duration),
    /// A text is not valid in the database's encoding, or has no equivalent in UTF-8.
    #[error("{0}")]
    Encoding(String),
    #[error("cannot push: {0}")]
    Founders(#[from] ClientError),
    #[error(
        "cannot push: the founders have not answered yet, and the relay has given its locks to a transaction that waited for them"
    )]
    GaveWay,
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
    #[error(
        "a row has no `number`: expected that column to be generated, as in `dchan outbox --schema`"
    )]
    NoNumber,
    #[error(
        "rows have no `destination`: expected that column and `size` to be generated, as in `dchan outbox --schema`"
    )]
    NoDestination,
}

impl From<tokio_postgres::Error> for Fault {
    fn from(error: tokio_postgres::Error) -> Self {
        match error.as_db_error() {
            Some(refusal) => refusal.into(),
            None if error.is_closed() => Self::Closed,
            None => Self::Database(format!("cannot use the database: {}", with_causes(&error))),
        }
    }
}

impl From<&DbError> for Fault {
    fn from(refusal: &DbError) -> Self {
        let mut text = format!("the database says: {}", all_of(refusal));
        if let Some(advice) = advice(refusal) {
            text += &format!(" ({advice})");
        }

        match *refusal.code() {
            SqlState::CHARACTER_NOT_IN_REPERTOIRE | SqlState::UNTRANSLATABLE_CHARACTER => {
                Self::Encoding(text)
            }
            _ => Self::Database(text),
        }
    }
}

/// Returns the database's message with its detail, its hint and its context, in one line.
pub(crate) fn all_of(refusal: &DbError) -> String {
    let mut text = short_line(refusal.message());
    for (label, part) in
        [("detail", refusal.detail()), ("hint", refusal.hint()), ("context", refusal.where_())]
    {
        if let Some(part) = part {
            text += &format!("; {label}: {}", short_line(part));
        }
    }
    text
}

fn short_line(part: &str) -> String {
    shortened(&part.trim_end_matches('.').replace('\n', " "), MAX_PART_LEN)
}

fn advice(refusal: &DbError) -> Option<&'static str> {
    if *refusal.code() == SqlState::LOCK_NOT_AVAILABLE {
        return Some("the relay gives way to another transaction, such as a migration");
    }

    // An error with a context comes from a trigger or a function, and is not about the outbox itself.
    if refusal.where_().is_some() {
        return None;
    }

    let is_about_table = ["for table", "for view"].iter().any(|it| refusal.message().contains(it));
    match *refusal.code() {
        SqlState::UNDEFINED_TABLE => {
            Some("create it with `dchan outbox --schema`, or name it as SCHEMA.TABLE")
        }
        SqlState::UNDEFINED_COLUMN | SqlState::UNDEFINED_FUNCTION => {
            Some("`dchan outbox --schema` prints the table that the relay needs")
        }
        SqlState::INSUFFICIENT_PRIVILEGE if refusal.routine() == Some("check_enable_rls") => {
            Some("a policy could hide rows, so give the relay's role BYPASSRLS")
        }
        SqlState::INSUFFICIENT_PRIVILEGE if is_about_table => {
            Some("the relay needs SELECT, UPDATE and DELETE on the outbox")
        }
        SqlState::INSUFFICIENT_PRIVILEGE if refusal.message().contains("for schema") => {
            Some("the relay needs USAGE on it")
        }
        _ => None,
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
