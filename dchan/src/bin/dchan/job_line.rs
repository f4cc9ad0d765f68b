//! The JSON lines of `dchan jobs --export` and `dchan push --import`. Fields are never renamed or removed.

use std::{
    collections::BTreeMap,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use base64::{Engine, prelude::BASE64_STANDARD};
use bytes::Bytes;
use dchan::{
    Headers, JobState, Priority,
    core::StoredMessage,
    internal::{ExportedJob, job_id},
};
use dchan_jobs::internal::{MAX_TEXT_LEN, Retries, check_topic};
use serde::{Deserialize, Serialize, de::IgnoredAny};

use crate::{
    args::{PriorityArg, short_name},
    input::largest_message,
};

/// The latest time of a push that a queue can store, in seconds since 1970.
const MAX_PUSHED_AT: u64 = u32::MAX as u64;

/// The bytes that a line may have for everything but the encoded job.
const MAX_METADATA_LEN: u64 = 1 << 20;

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
    /// This and the next five fields are left out where they have their defaults.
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
    /// The time of the push, in RFC 3339.
    pushed_at: String,
    headers: BTreeMap<String, String>,
    /// The description of the job's type, in Base64.
    schema: String,
    /// The encoded job, in Base64.
    value: String,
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
        pushed_at: humantime::format_rfc3339_seconds(pushed_at).to_string(),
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
    let pushed_at = parse_time(&line.pushed_at).ok_or(
        "`pushed_at`: expected a time in RFC 3339 from 1970 to 2105, such as 2026-01-31T12:00:00Z",
    )?;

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
        headers,
        message,
    })
}

/// Converts a duration to milliseconds, rounded up.
fn to_millis(time: Duration) -> u64 {
    time.as_nanos().div_ceil(1_000_000).try_into().unwrap_or(u64::MAX)
}

/// Parses a time in RFC 3339. Returns `None` also if it is before 1970 or after [`MAX_PUSHED_AT`].
fn parse_time(text: &str) -> Option<SystemTime> {
    let time = text.parse::<jiff::Timestamp>().ok()?;
    let seconds = u32::try_from(time.as_second()).ok()?;
    Some(UNIX_EPOCH + Duration::from_secs(seconds.into()))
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
