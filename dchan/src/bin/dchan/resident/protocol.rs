//! The lines that a resident command reads and writes.

use std::time::Duration;

use bytes::Bytes;
use dchan::{Headers, JobId};
use dchan_report::internal::{BOM, JsonText};
use serde_json::Value;

use crate::{escape::Excerpt, subprocess::Outcome};

const QUOTES: [char; 2] = ['"', '\''];
/// How many braces of a line are tried in vain as the beginning of an object. Each attempt may read the rest of the line.
const MAX_FALSE_STARTS: usize = 64;

/// What a line of the command's stdout is.
#[derive(Debug)]
pub(super) enum Said {
    /// The id is `None` if it is not one that a job can have. An error says what is wrong with the answer.
    Answer(Option<JobId>, Result<Outcome, &'static str>),
    /// The line has the key `outcome`, and is not a JSON object with an `id`, for this reason.
    Garbled(String),
    Output,
}

/// Returns the line for a job, which is JSON on one line.
pub(super) fn job_line(id: JobId, attempt: u32, headers: &Headers, job: &[u8]) -> Bytes {
    let header = |(key, value)| format!("{}:{}", JsonText(key), JsonText(value));
    let headers = headers.iter().map(header).collect::<Vec<_>>().join(",");
    let start = format!(r#"{{"id":"{id}","attempt":{attempt},"headers":{{{headers}}},"job":"#);
    [start.as_bytes(), job, b"}\n"].concat().into()
}

pub(super) fn cancel_line(id: JobId) -> Bytes {
    format!("{{\"id\":\"{id}\",\"cancel\":true}}\n").into()
}

pub(super) fn parse(line: &[u8]) -> Said {
    let has = |key: &[u8]| memchr::memmem::find(line, key).is_some();
    if !has(b"\"outcome\"") && !has(b"'outcome'") {
        return Said::Output;
    }
    let line: Value = match serde_json::from_slice(line.strip_prefix(BOM).unwrap_or(line)) {
        Ok(line) => line,
        Err(error) => return Said::Garbled(error.to_string()),
    };
    match (line.get("id"), line.get("outcome")) {
        (Some(id), Some(_)) => {
            Said::Answer(id.as_str().and_then(|id| id.parse().ok()), outcome(&line))
        }
        (None, Some(_)) => Said::Garbled("it has no `id`".into()),
        (_, None) => Said::Output,
    }
}

/// Finds the answers in a [garbled](Said::Garbled) line, so that their tasks do not wait for ever.
///
/// They may share the line with other output, or be invalid JSON, such as `NaN` or the form of Python's `print`. With
/// `needs_answer`, a `done` counts only if its `answer` can be read.
pub(super) fn salvage(
    line: &[u8],
    needs_answer: bool,
) -> Vec<(JobId, Result<Outcome, &'static str>)> {
    let as_answer = |value: Value| {
        let id = value["id"].as_str()?.parse().ok()?;
        value.get("outcome").map(|_| (id, outcome(&value)))
    };
    let whole: Vec<_> = embedded_objects(line).into_iter().filter_map(as_answer).collect();
    let text = String::from_utf8_lossy(line);
    // The command may have printed a task, whose job has the key `outcome`.
    let is_task = ["attempt", "headers", "job"]
        .iter()
        .all(|key| values_of(&text, key).next().is_some());
    if !whole.is_empty() || is_task {
        return whole;
    }
    let outcomes: Vec<_> = values_of(&text, "outcome").map(word).collect();
    let lacks_answer = needs_answer && values_of(&text, "answer").next().is_some();
    let quoted = || format!("the command answered {}", Excerpt(line));
    let outcome = match outcomes[..] {
        ["done"] if !lacks_answer => Ok(Outcome::Done("null".into())),
        ["refuse"] => Ok(Outcome::Refused(quoted())),
        _ => Err("it is not valid JSON"),
    };
    let id = values_of(&text, "id")
        .map(word)
        .find(|id| id.len() == 32)
        .and_then(|id| id.parse().ok());
    Vec::from_iter(id.map(|id| (id, outcome)))
}

/// Returns the JSON objects that stand between other text.
fn embedded_objects(mut line: &[u8]) -> Vec<Value> {
    let mut objects = Vec::new();
    let mut failures = 0;
    while failures < MAX_FALSE_STARTS
        && let Some(start) = memchr::memchr(b'{', line)
    {
        let mut values = serde_json::Deserializer::from_slice(&line[start..]).into_iter();
        let len = if let Some(Ok(object)) = values.next() {
            objects.push(object);
            values.byte_offset()
        } else {
            failures += 1;
            1
        };
        line = &line[start + len..];
    }
    objects
}

/// Iterates over the texts that follow a key in either kind of quotes.
fn values_of<'a>(text: &'a str, key: &'a str) -> impl Iterator<Item = &'a str> {
    text.match_indices(key).filter_map(move |(at, _)| {
        let quote = text[..at].chars().next_back().filter(|char| QUOTES.contains(char))?;
        Some(
            text[at + key.len()..]
                .strip_prefix(quote)?
                .trim_start()
                .strip_prefix(':')?
                .trim_start(),
        )
    })
}

/// Returns the letters and digits with which a value begins.
fn word(value: &str) -> &str {
    value
        .trim_start_matches(QUOTES)
        .split(|char: char| !char.is_ascii_alphanumeric())
        .next()
        .unwrap_or_default()
}

fn outcome(answer: &Value) -> Result<Outcome, &'static str> {
    let reason = || match &answer["reason"] {
        Value::String(reason) => reason.clone(),
        Value::Null => "the command gave no reason".into(),
        other => other.to_string(),
    };
    match answer["outcome"].as_str() {
        Some("done") => Ok(Outcome::Done(answer["answer"].to_string().into())),
        Some("fail") => Ok(Outcome::Failed(reason())),
        Some("refuse") => Ok(Outcome::Refused(reason())),
        Some("snooze") => {
            let time =
                answer["seconds"].as_f64().and_then(|it| Duration::try_from_secs_f64(it).ok());
            time.map(Outcome::Snoozed)
                .ok_or("`snooze` needs `seconds`, a number of at least 0")
        }
        _ => Err("expected the outcome `done`, `fail`, `refuse` or `snooze`"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_job_is_one_line_whatever_its_headers_have() {
        let line = job_line(JobId(7), 2, &Headers::from_iter([("a\"", "b\n"), ("c", "")]), b"[1]");
        assert_eq!(memchr::memchr(b'\n', &line), Some(line.len() - 1));
        let headers = json!({"a\"": "b\n", "c": ""});
        let expected =
            json!({"id": JobId(7).to_string(), "attempt": 2, "headers": headers, "job": [1]});
        assert_eq!(serde_json::from_slice::<Value>(&line).unwrap(), expected);
    }

    #[test]
    fn lines_are_answers_output_or_garbled() {
        for (line, expected) in [
            (r#"{"id": ID, "outcome": "done"}"#, r#"Ok(Done(b"null"))"#),
            (
                "\u{feff}{\"outcome\": \"done\", \"id\": ID, \"answer\": [1]}\r",
                r#"Ok(Done(b"[1]"))"#,
            ),
            (r#"{"id": ID, "outcome": "fail", "reason": 7}"#, r#"Ok(Failed("7"))"#),
            (r#"{"id": ID, "outcome": "snooze", "seconds": 0.5}"#, "Ok(Snoozed(500ms))"),
            (r#"{"id": ID, "outcome": "snooze", "seconds": -1}"#, "Err("),
            (r#"{"id": ID, "outcome": "snooze", "seconds": 1e300}"#, "Err("),
            (r#"{"id": ID, "outcome": "ok"}"#, "Err("),
            (r#"{"id": 7, "outcome": "done"}"#, "Answer(None"),
            (r#"{"id": ID, "job": {"outcome": "done"}}"#, "Output"),
            ("loading the model", "Output"),
            (r#"50%{"id": ID, "outcome": "done"}"#, "Garbled"),
            (r#"{"outcome": "done"}"#, "Garbled"),
            ("{'id': ID, 'outcome': 'done'}", "Garbled"),
        ] {
            let said = parse(line.replace("ID", &format!("\"{}\"", JobId(7))).as_bytes());
            assert!(format!("{said:?}").contains(expected), "{line}: {said:?}");
        }
    }

    #[test]
    fn a_garbled_line_settles_the_job_that_it_names() {
        for (line, needs_answer, expected) in [
            (r#"50%{"id": ID, "outcome": "done"}"#, false, "Ok(Done("),
            (
                r#"{x{"id": ID, "outcome": "fail", "reason": "no"} bye"#,
                false,
                r#"Ok(Failed("no"))"#,
            ),
            ("{'id': ID, 'outcome': 'refuse'}", false, "Ok(Refused("),
            (r#"{"id": ID, "outcome": "done", "answer": NaN}"#, false, "Ok(Done("),
            (r#"{"id": ID, "outcome": "done", "answer": NaN}"#, true, "Err("),
            (r#"{"id": ID, "outcome": "fail", "reason": "\udc80"}"#, false, "Err("),
            ("{'id': ID, 'attempt': 1, 'headers': {}, 'job': {'outcome': 'done'}}", false, "[]"),
        ] {
            let line = line.replace("ID", &format!("\"{}\"", JobId(7)));
            let found = salvage(line.as_bytes(), needs_answer);
            assert!(found.iter().all(|(id, _)| *id == JobId(7)), "{line}");
            assert!(format!("{found:?}").contains(expected), "{line}: {found:?}");
        }
    }
}
