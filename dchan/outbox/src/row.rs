//! Turns a row of the table into a job or an event.

use std::{collections::BTreeMap, time::Duration};

use dchan_core::{Headers, JobId, Namespace, StoredMessage};
use dchan_jobs::{
    Priority,
    internal::{Destination, Item, OrderedPusher, Push, millis},
};
use dchan_report::internal::Json;

use crate::numbers::{self, Precision};

/// How long a queue knows the id of a row after its job is over. Each id takes memory on all founders: at 1,000 rows a
/// second, a day would be more than 10 GB.
const REMEMBER: Duration = Duration::from_secs(600);

/// The expressions for the fields of [`Row`] after its version, in their order. The optional column `until_begun` follows them.
pub(crate) const COLUMNS: &str = "number::int8, uuid_send(id), \
    queue::text, topic::text, job::text, date_part('epoch', run_at) - date_part('epoch', statement_timestamp()), \
    priority::text, group_name::text, unique_key::text, attempts::int8, headers::text";

/// A row as it is read. An empty text and zero attempts count as null, as Go, C# and Django write them for unset fields.
pub(crate) struct Row<'a> {
    pub(crate) version: &'a str,
    pub(crate) number: i64,
    id: Option<&'a [u8]>,
    queue: Option<&'a str>,
    topic: Option<&'a str>,
    job: Option<&'a str>,
    /// The seconds until `run_at`, by the clock of the database.
    delay: Option<f64>,
    priority: Option<&'a str>,
    group: Option<&'a str>,
    unique_key: Option<&'a str>,
    attempts: Option<i64>,
    headers: Option<&'a str>,
    until_begun: Option<bool>,
}

/// A row that is ready to be pushed.
pub(crate) struct Prepared {
    pub(crate) number: i64,
    pub(crate) id: JobId,
    pub(crate) item: Item,
    pub(crate) has_unique_key: bool,
    pub(crate) precision: Precision,
}

impl<'a> Row<'a> {
    pub(crate) fn new(row: &'a tokio_postgres::Row) -> Result<Self, tokio_postgres::Error> {
        Ok(Self {
            version: row.try_get(0)?,
            number: row.try_get(1)?,
            id: row.try_get(2)?,
            queue: unless_empty(row.try_get(3)?),
            topic: unless_empty(row.try_get(4)?),
            job: row.try_get(5)?,
            delay: row.try_get(6)?,
            priority: unless_empty(row.try_get(7)?),
            group: unless_empty(row.try_get(8)?),
            unique_key: unless_empty(row.try_get(9)?),
            attempts: row.try_get(10)?,
            headers: row.try_get(11)?,
            until_begun: row.try_get(12)?,
        })
    }

    /// Returns the job or event, or else the text for the column `error`.
    pub(crate) fn prepare(&self, pusher: &OrderedPusher<'_>) -> Result<Prepared, String> {
        let id = self.id.and_then(|id| id.try_into().ok()).ok_or("`id` is null")?;
        let id = JobId(u128::from_be_bytes(id));

        let mut push = Push::new(id);
        push.set_delay(self.delay()?);
        push.job.remember = millis(REMEMBER);
        push.job.unique = self.unique_key.map(Box::from);
        push.options.priority = self.priority()?;
        push.options.group = self.group.map(Box::from);
        push.retries.attempts = self.attempts()?;
        // Each row without a key gets a run of its own anyway, so a table may have this as its default.
        push.until_begun = self.until_begun == Some(true) && self.unique_key.is_some();

        let headers = self.headers()?;
        let job = self.job.ok_or("`job` is null")?;
        let precision = numbers::check(job)?;

        Ok(Prepared {
            number: self.number,
            id,
            item: pusher.item(self.destination()?, push, &headers, &message(job)?)?,
            has_unique_key: self.unique_key.is_some(),
            precision,
        })
    }

    fn destination(&self) -> Result<Destination, String> {
        match (self.queue, self.topic) {
            (Some(queue), None) => Ok(Destination::Queue(name("queue", queue)?)),
            (None, Some(topic)) => Ok(Destination::Topic(name("topic", topic)?)),
            _ => Err("expected exactly one of `queue` and `topic`".into()),
        }
    }

    fn delay(&self) -> Result<Duration, &'static str> {
        let seconds = self.delay.unwrap_or(0.0).max(0.0);
        Duration::try_from_secs_f64(seconds).map_err(|_| "`run_at` is infinite")
    }

    fn priority(&self) -> Result<Priority, &'static str> {
        match self.priority {
            Some("high") => Ok(Priority::High),
            Some("normal") | None => Ok(Priority::Normal),
            Some("low") => Ok(Priority::Low),
            Some(_) => Err("expected `priority` to be high, normal or low"),
        }
    }

    fn attempts(&self) -> Result<Option<u32>, String> {
        let Some(attempts) = self.attempts.filter(|attempts| *attempts != 0) else {
            return Ok(None);
        };
        match u32::try_from(attempts) {
            Ok(attempts) => Ok(Some(attempts)),
            Err(_) => Err(format!("`attempts` is {attempts}: expected at least 1")),
        }
    }

    fn headers(&self) -> Result<Headers, &'static str> {
        // Some drivers write a missing value as JSON's null, and PHP writes an empty map as a list.
        let Some(text) = self.headers.filter(|text| !matches!(*text, "null" | "[]")) else {
            return Ok(Headers::default());
        };

        // A tracing library has null for a header that it does not set.
        let headers: BTreeMap<String, Option<String>> = serde_json::from_str(text)
            .map_err(|_| "expected `headers` to be an object whose values are strings or null")?;
        let headers: Vec<_> =
            headers.into_iter().filter_map(|(name, value)| Some((name, value?))).collect();

        // Collecting takes quadratic time, so a row with very many headers would hold up all others.
        if headers.len() > Headers::MAX / 2 {
            return Err("there are too many `headers`");
        }
        Ok(headers.into_iter().collect())
    }
}

/// Encodes a job whose numbers have been checked.
fn message(job: &str) -> Result<StoredMessage, String> {
    let json = Json::read_rounded(job.as_bytes()).map_err(|why| format!("`job` {why}"))?;
    StoredMessage::with_names(&json).map_err(|error| format!("`job` cannot be encoded: {error}"))
}

fn unless_empty(text: Option<&str>) -> Option<&str> {
    text.filter(|text| !text.is_empty())
}

fn name(column: &str, text: &str) -> Result<Namespace, String> {
    Namespace::new(text).map_err(|why| format!("`{column}` is invalid: {why}"))
}
