//! Turns a row of the table into a job or an event.

use std::{collections::BTreeMap, time::Duration};

use dchan_core::{Headers, JobId, Namespace, StoredMessage};
use dchan_jobs::{
    Priority,
    internal::{Destination, Item, ItemOptions, OrderedPusher},
};
use serde::{Serialize, Serializer};

/// How long a queue knows the id of a row after its job is over. Each id takes memory on all founders: at 1,000 rows a
/// second, a day would be more than 10 GB.
const REMEMBER: Duration = Duration::from_secs(600);

/// The expressions for the fields of [`Row`], in their order.
pub(crate) const COLUMNS: &str = "quota.position, has_next IS NOT NULL, wanted::int8, number IS NULL, uuid_send(id), \
    queue::text, topic::text, job::text, date_part('epoch', run_at) - date_part('epoch', statement_timestamp()), \
    priority::text, group_name::text, unique_key::text, attempts::int8, headers::text";

pub(crate) struct Row<'a> {
    /// The position of its destination among those that are being read, from 1.
    pub(crate) position: i64,
    /// Its destination has a later row.
    pub(crate) has_next: bool,
    pub(crate) number: i64,
    /// Another transaction has locked or just changed it, so the other fields are empty.
    pub(crate) is_busy: bool,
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
}

impl<'a> Row<'a> {
    pub(crate) fn new(row: &'a tokio_postgres::Row) -> Result<Self, tokio_postgres::Error> {
        Ok(Self {
            position: row.try_get(0)?,
            has_next: row.try_get(1)?,
            number: row.try_get(2)?,
            is_busy: row.try_get(3)?,
            id: row.try_get(4)?,
            queue: row.try_get(5)?,
            topic: row.try_get(6)?,
            job: row.try_get(7)?,
            delay: row.try_get(8)?,
            priority: row.try_get(9)?,
            group: row.try_get(10)?,
            unique_key: row.try_get(11)?,
            attempts: row.try_get(12)?,
            headers: row.try_get(13)?,
        })
    }

    /// Returns the job or event, or else the text for the column `error`.
    pub(crate) fn to_item(&self, pusher: &OrderedPusher<'_>) -> Result<Item, String> {
        let id = self.id.and_then(|id| id.try_into().ok()).ok_or("`id` is null")?;
        let id = JobId(u128::from_be_bytes(id));

        let options = ItemOptions {
            delay: self.delay()?,
            remember: REMEMBER,
            priority: self.priority()?,
            group: self.group.map(Box::from),
            unique: self.unique_key.map(Box::from),
            attempts: self.attempts()?,
            headers: self.headers()?,
        };
        pusher.item(self.destination()?, id, &self.message()?, options)
    }

    fn destination(&self) -> Result<Destination, String> {
        match (self.queue, self.topic) {
            (Some(queue), None) => Ok(Destination::Queue(name("queue", queue)?)),
            (None, Some(topic)) => Ok(Destination::Topic(name("topic", topic)?)),
            _ => Err("expected exactly one of `queue` and `topic`".into()),
        }
    }

    fn message(&self) -> Result<StoredMessage, String> {
        let text = self.job.ok_or("`job` is null")?;
        StoredMessage::with_names(&Json(text.into()))
            .map_err(|why| format!("`job` cannot be read: {why}"))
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
        let Some(attempts) = self.attempts else {
            return Ok(None);
        };
        match u32::try_from(attempts) {
            Ok(attempts) => Ok(Some(attempts)),
            Err(_) => Err(format!("`attempts` is {attempts}: expected at least 1")),
        }
    }

    fn headers(&self) -> Result<Headers, &'static str> {
        // Some drivers write a missing value as JSON's null.
        let Some(text) = self.headers.filter(|text| *text != "null") else {
            return Ok(Headers::default());
        };

        let headers: BTreeMap<String, String> = serde_json::from_str(text)
            .map_err(|_| "expected `headers` to be an object of strings")?;

        // Collecting takes quadratic time, so a row with very many headers would hold up all others.
        if headers.len() > Headers::MAX / 2 {
            return Err("there are too many `headers`");
        }
        Ok(headers.into_iter().collect())
    }
}

/// JSON that is encoded while it is parsed. As a tree of values, it could take seventy times its size.
struct Json(String);

impl Serialize for Json {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        serde_transcode::transcode(&mut serde_json::Deserializer::from_str(&self.0), to)
    }
}

fn name(column: &str, text: &str) -> Result<Namespace, String> {
    Namespace::new(text).map_err(|why| format!("`{column}` is invalid: {why}"))
}
