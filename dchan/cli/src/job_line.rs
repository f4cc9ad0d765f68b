//! The JSON lines of `dchan jobs --export` and `dchan push --import`. Fields are never renamed or removed.

use std::{
    collections::BTreeMap,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use base64::{Engine, prelude::BASE64_STANDARD};
use bytes::Bytes;
use dchan::{Headers, JobState, Priority, core::StoredMessage, internal::job_id};
use dchan_jobs::internal::{Background, ExportedJob, JobCause, MAX_TEXT_LEN, Retries, check_topic};
use dchan_report::internal::without_bom;
use serde::{
    Deserialize, Deserializer, Serialize,
    de::{Error, IgnoredAny},
};
use serde_json::value::RawValue;

use crate::{
    args::{PriorityArg, short_name},
    input::largest_message,
    timestamp::rfc_3339,
};

/// The latest time of a push that a queue can store, in seconds since 1970.
const MAX_PUSHED_AT: u64 = u32::MAX as u64;

/// The bytes that a line may have for everything but the encoded job.
const MAX_METADATA_LEN: u64 = 1 << 20;

/// The most JSON that valid headers can take, with escapes and white space.
const MAX_HEADERS_JSON_LEN: usize = 16 * Headers::MAX;

/// One exported job.
///
/// An unknown field is an error, because the job would lose what a later version has exported in it.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object")]
struct JobLine {
    id: String,
    state: JobState,
    /// The number of attempts that have begun.
    attempts: u32,
    reason: Option<String>,
    /// The rest of the delay, in milliseconds.
    due_in_ms: u64,
    unique: Option<String>,
    /// This and the next nine fields are left out where they have their defaults.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    priority: Option<PriorityArg>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    group: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    expires_in_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    max_attempts: Option<u32>,
    /// The first and the longest delay of the job's own backoff.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    retry_after_ms: Option<(u64, u64)>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    topic: Option<String>,
    /// The kind of the reason. Without it, the reason is read as one that a release up to 0.8 has stored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    cause: Option<JobCause>,
    /// Its last two attempts have lost their workers.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    lost_again: bool,
    /// Whether a delayed job waits for a retry, and has not been snoozed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    retrying: Option<bool>,
    /// When the job has failed for good, in RFC 3339.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    failed_at: Option<String>,
    /// The time of the push, in RFC 3339.
    pushed_at: String,
    #[serde(deserialize_with = "read_headers")]
    headers: BTreeMap<String, String>,
    /// The description of the job's type, in Base64.
    schema: String,
    /// The encoded job, in Base64.
    value: String,
}

/// Checks the length first, because a line has room for millions of headers, which would take minutes to collect.
fn read_headers<'de, D: Deserializer<'de>>(from: D) -> Result<BTreeMap<String, String>, D::Error> {
    let json = <&RawValue>::deserialize(from)?.get();
    if json.len() > MAX_HEADERS_JSON_LEN {
        return Err(D::Error::custom(format!(
            "`headers`: expected at most {} bytes",
            Headers::MAX
        )));
    }
    serde_json::from_str(json).map_err(|error| D::Error::custom(without_position(&error)))
}

/// Returns the length of the longest line that can hold a job.
pub(crate) fn longest_line() -> u64 {
    // Base64 writes three bytes as four.
    largest_message() / 3 * 4 + MAX_METADATA_LEN
}

/// Appends the line for a job.
pub(crate) fn write(job: ExportedJob, to: &mut Vec<u8>) -> serde_json::Result<()> {
    // An import accepts only times in this range.
    let latest = UNIX_EPOCH + Duration::from_secs(MAX_PUSHED_AT);
    let pushed_at = job.pushed_at.clamp(UNIX_EPOCH, latest);
    let priority = match job.priority {
        Priority::High => Some(PriorityArg::High),
        Priority::Normal => None,
        Priority::Low => Some(PriorityArg::Low),
    };
    let retry_after_ms = job
        .retries
        .backoff
        .map(|(first, longest)| (to_millis(first), to_millis(longest)));

    let Background { cause, was_lost_again, is_retrying, failed_at } = job.background;
    let failed_at = failed_at.map(|seconds| UNIX_EPOCH + Duration::from_secs(seconds.into()));

    let line = JobLine {
        id: job.id.to_string(),
        state: job.state,
        attempts: job.attempts,
        reason: job.reason,
        due_in_ms: to_millis(job.due_in),
        unique: job.unique,
        priority,
        group: job.group,
        expires_in_ms: job.expires_in.map(to_millis),
        max_attempts: job.retries.attempts,
        retry_after_ms,
        topic: job.topic,
        cause,
        lost_again: was_lost_again,
        retrying: is_retrying,
        failed_at: failed_at.map(format_time),
        pushed_at: format_time(pushed_at),
        headers: job.headers.iter().map(|(key, value)| (key.into(), value.into())).collect(),
        schema: BASE64_STANDARD.encode(job.message.schema),
        value: BASE64_STANDARD.encode(job.message.value),
    };

    serde_json::to_writer(&mut *to, &line)?;
    to.push(b'\n');
    Ok(())
}

/// Reads a line. An error says why it is no job.
pub(crate) fn read(text: &[u8]) -> Result<ExportedJob, String> {
    if text.trim_ascii_start().starts_with(b"[") {
        return Err(
            "it is an array: expected one object for each job, as from `jq -c '.[]'`".into()
        );
    }
    let line: JobLine = serde_json::from_slice(text).map_err(|error| without_position(&error))?;

    let id = job_id(&line.id).map_err(|why| format!("`id`: {why}"))?;
    let pushed_at = parse_time("pushed_at", &line.pushed_at)?;
    let pushed_at = UNIX_EPOCH + Duration::from_secs(pushed_at.into());
    let background = background_of(&line)?;

    let backoff = line
        .retry_after_ms
        .map(|(first, longest)| (Duration::from_millis(first), Duration::from_millis(longest)));
    let retries = Retries::new(line.max_attempts, backoff);
    retries.check()?;

    if line.due_in_ms > 0 && line.state != JobState::Delayed {
        return Err("`due_in_ms` is not 0, although the job is not delayed".into());
    }
    if let Some(key) = &line.unique
        && key.len() > MAX_TEXT_LEN
    {
        return Err(format!("`unique` has {} bytes: expected at most {MAX_TEXT_LEN}", key.len()));
    }
    if let Some(group) = &line.group {
        short_name(group).map_err(|why| format!("`group`: {why}"))?;
    }
    if let Some(topic) = &line.topic {
        check_topic(topic).map_err(|why| format!("`topic`: {why}"))?;
    }

    let headers: Headers = line.headers.into_iter().collect();
    headers.check().map_err(|error| format!("`headers`: {error}"))?;

    let message = StoredMessage {
        schema: decode("schema", &line.schema)?,
        value: decode("value", &line.value)?,
    };
    // Decoding into `IgnoredAny` walks the whole value by its schema, without knowing the job's type.
    message
        .read::<IgnoredAny>()
        .map_err(|error| format!("`value` does not fit `schema`: {error}"))?;

    Ok(ExportedJob {
        id,
        state: line.state,
        attempts: line.attempts,
        pushed_at,
        due_in: Duration::from_millis(line.due_in_ms),
        reason: line.reason,
        unique: line.unique,
        priority: line.priority.map(Into::into).unwrap_or_default(),
        group: line.group,
        expires_in: line.expires_in_ms.map(Duration::from_millis),
        topic: line.topic,
        batch: None,
        after_batch: None,
        retries,
        background,
        headers,
        message,
    })
}

/// Returns how the job of a line has got into its state. What does not apply to it is left out, so that an operator who
/// changes the state or the reason in a line need not know of these fields.
fn background_of(line: &JobLine) -> Result<Background, String> {
    let failed_at = line
        .failed_at
        .as_deref()
        .map(|time| parse_time("failed_at", time))
        .transpose()?;
    let cause = line.cause.filter(|_| line.reason.is_some());

    Ok(Background {
        cause,
        was_lost_again: line.lost_again && cause.is_some_and(JobCause::is_loss),
        is_retrying: line.retrying.filter(|_| line.state == JobState::Delayed),
        failed_at: failed_at.filter(|_| line.state == JobState::Failed),
    })
}

/// Returns whether a text begins with a job of an export, of any release and whether or not it could be imported.
pub(crate) fn is_exported_job(text: &[u8]) -> bool {
    // `jq -s` puts the jobs into an array.
    let text = without_bom(text).trim_ascii_start();
    let text = text.strip_prefix(b"[").unwrap_or(text).trim_ascii_start();

    // This spares nearly all other texts from being parsed.
    if !text.starts_with(b"{") || memchr::memmem::find(text, b"\"due_in_ms\"").is_none() {
        return false;
    }

    let mut from = serde_json::Deserializer::from_slice(text);
    let Ok(fields) = BTreeMap::<String, IgnoredAny>::deserialize(&mut from) else {
        return false;
    };
    let telling = ["id", "state", "due_in_ms", "pushed_at", "schema", "value"];
    telling.into_iter().all(|name| fields.contains_key(name))
}

/// Converts a duration to milliseconds, rounded up.
fn to_millis(time: Duration) -> u64 {
    time.as_nanos().div_ceil(1_000_000).try_into().unwrap_or(u64::MAX)
}

fn format_time(time: SystemTime) -> String {
    rfc_3339(time).expect("the times of a job are 32 bits of seconds since 1970")
}

/// Parses a time in RFC 3339, and returns it in seconds since 1970.
fn parse_time(field: &str, text: &str) -> Result<u32, String> {
    let time = text.parse::<jiff::Timestamp>().ok();
    time.and_then(|time| time.as_second().try_into().ok()).ok_or_else(|| {
        format!(
            "`{field}`: expected a time in RFC 3339 from 1970 to 2105, such as 2026-01-31T12:00:00Z"
        )
    })
}

fn decode(field: &str, text: &str) -> Result<Bytes, String> {
    let bytes = BASE64_STANDARD.decode(text).map_err(|_| format!("`{field}` is not Base64"))?;
    Ok(bytes.into())
}

/// Returns the message of an error without its position, which counts from the beginning of the job instead of the input.
fn without_position(error: &serde_json::Error) -> String {
    let text = error.to_string();
    let position = format!(" at line {} column {}", error.line(), error.column());
    text.strip_suffix(&position).unwrap_or(&text).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn countless_headers_are_refused_before_the_rest_of_the_line_is_read() {
        let headers: Vec<_> = (0..100_000).map(|number| format!(r#""{number}":"""#)).collect();
        let line = format!(r#"{{"headers":{{{}}}, this is not read"#, headers.join(","));

        let why = read(line.as_bytes()).err().unwrap();
        assert_eq!(why, "`headers`: expected at most 8192 bytes");
    }
}
