//! The lines that a resident command reads and writes, as `docs/other-languages.md` describes them.
//!
//! An *answer* is a JSON object with the `id` of a task (a job or a call) and its `outcome`, such as
//! `{"id": "…", "outcome": "done"}`. For a call, it also has the reply, under the key `answer`. The items of
//! a stream come before it, each as `{"id": "…", "item": VALUE}`.

use std::{collections::HashMap, time::Duration};

use bytes::Bytes;
use dchan::{Headers, JobId};
use dchan_core::internal::shortened;
use dchan_report::internal::{JsonText, without_bom};
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::value::RawValue;

use crate::{escape::Excerpt, subprocess::Outcome};

/// The quotes of JSON, and those of a dictionary that Python has printed.
const QUOTES: [char; 2] = ['"', '\''];
/// How many braces of a line are tried in vain as the beginning of an object. Each attempt may read the rest of the line.
const MAX_FALSE_STARTS: usize = 64;
/// A longer reason is cut, because it is escaped and copied for logs and callers. `dchan.py` and `dchan.mjs` cut it here too.
const MAX_REASON_CHARS: usize = 1 << 16;
/// How many hexadecimal digits the id of a task has.
const ID_LEN: usize = 32;

/// The reply of a `done` that has no `answer`.
pub(super) const NO_ANSWER: &str = "null";

/// The outcome that an answer states, or what is wrong with the answer.
pub(super) type StatedOutcome = Result<Outcome, &'static str>;

/// The fields of a line. They stay text, because as a tree of values, a reply would take many times its size, and a long integer
/// in it would be rounded before it can be refused.
type Fields<'a> = HashMap<String, &'a RawValue>;

/// What a line of the command's stdout is.
#[derive(Debug)]
pub(super) enum OutputLine {
    /// The line is an answer and nothing else. The id is `None` if no task can have such an id.
    Answer(Option<JobId>, StatedOutcome),
    /// The line has the key `outcome`, but is not a JSON object with an `id`. The text says what is wrong.
    Garbled(String),
    /// The line is ordinary output of the command.
    Output,
}

/// What a line of the command's stdout has for a stream.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ItemLine {
    /// An item as JSON. The id is `None` if it is missing, or no task can have it.
    Item(Option<JobId>, Bytes),
    /// The line has the key `item` and these ids, but is not a JSON object. The text says what is wrong.
    Garbled(Vec<JobId>, String),
}

/// Returns the line for a job, which is JSON on one line. Only a job that was published has the key `topic`. A call has
/// no idempotency key, because a repeat of it gets another id.
pub(super) fn job_line(
    id: JobId,
    attempt: u32,
    idempotency_key: Option<JobId>,
    topic: Option<&str>,
    headers: &Headers,
    job: &[u8],
) -> Bytes {
    let key = match idempotency_key {
        Some(key) => format!(r#""idempotency_key":"{key}","#),
        None => String::new(),
    };
    let topic = match topic {
        Some(topic) => format!(r#""topic":{},"#, JsonText(topic)),
        None => String::new(),
    };

    task_line(id, attempt, &(key + &topic), headers, job)
}

/// Returns the line for the request of a stream.
pub(super) fn stream_line(id: JobId, headers: &Headers, request: &[u8]) -> Bytes {
    task_line(id, 1, r#""stream":true,"#, headers, request)
}

/// Returns the line for a task with these further `fields`, each of which ends with a comma.
fn task_line(id: JobId, attempt: u32, fields: &str, headers: &Headers, job: &[u8]) -> Bytes {
    let headers: Vec<_> = headers
        .iter()
        .map(|(key, value)| format!("{}:{}", JsonText(key), JsonText(value)))
        .collect();
    let headers = headers.join(",");

    let start =
        format!(r#"{{"id":"{id}","attempt":{attempt},{fields}"headers":{{{headers}}},"job":"#);
    [start.as_bytes(), job, b"}\n"].concat().into()
}

/// Returns the line that lets the command write `more` further items of a stream.
pub(super) fn credit_line(id: JobId, more: i64) -> Bytes {
    format!("{{\"id\":\"{id}\",\"more\":{more}}}\n").into()
}

/// Returns the line that tells the command to stop a task.
pub(super) fn cancel_line(id: JobId) -> Bytes {
    format!("{{\"id\":\"{id}\",\"cancel\":true}}\n").into()
}

/// Classifies a line of the command's stdout.
pub(super) fn parse(line: &[u8]) -> OutputLine {
    // A line without this key is not meant as an answer, so it need not be JSON.
    if !has_text(line, "\"outcome\"") && !has_text(line, "'outcome'") {
        return OutputLine::Output;
    }

    let json = without_bom(line);
    let fields = match serde_json::from_slice::<Fields<'_>>(json) {
        Ok(fields) => fields,
        // The word is somewhere within a value that is no object.
        Err(_)
            if !json.trim_ascii_start().starts_with(b"{")
                && serde_json::from_slice::<IgnoredAny>(json).is_ok() =>
        {
            return OutputLine::Output;
        }
        Err(error) => return OutputLine::Garbled(error.to_string()),
    };

    match (fields.contains_key("id"), fields.contains_key("outcome")) {
        (true, true) => OutputLine::Answer(parse_id(&fields), parse_outcome(&fields)),
        (false, true) => OutputLine::Garbled("it has no `id`".into()),
        // The word is somewhere within the value, as in a job that the command has printed.
        (_, false) => OutputLine::Output,
    }
}

/// Returns the item that a line has, or was meant to have.
pub(super) fn parse_item(line: &[u8]) -> Option<ItemLine> {
    if !has_text(line, "\"item\"") && !has_text(line, "'item'") {
        return None;
    }

    let error = match serde_json::from_slice::<Fields<'_>>(without_bom(line)) {
        Ok(fields) => {
            let item = Bytes::copy_from_slice(fields.get("item")?.get().as_bytes());
            return Some(ItemLine::Item(parse_id(&fields), item));
        }
        Err(error) => error,
    };

    let text = String::from_utf8_lossy(line);
    if !has_key(&text, "item") || is_printed_task(&text) {
        return None;
    }
    Some(ItemLine::Garbled(ids_in(&text).collect(), error.to_string()))
}

fn has_text(line: &[u8], text: &str) -> bool {
    memchr::memmem::find(line, text.as_bytes()).is_some()
}

/// Finds the answers in a [garbled](OutputLine::Garbled) line, so that their tasks do not wait for ever.
///
/// They may share the line with other output, or be invalid JSON, such as `NaN` or the form of Python's `print`. With
/// `needs_answer`, a `done` counts only if its `answer` can be read.
pub(super) fn extract_answers(line: &[u8], needs_answer: bool) -> Vec<(JobId, StatedOutcome)> {
    let mut answers = Vec::new();
    for fields in embedded_objects(line) {
        if let Some(id) = parse_id(&fields)
            && fields.contains_key("outcome")
        {
            answers.push((id, parse_outcome(&fields)));
        }
    }

    if answers.is_empty() {
        answers.extend(guess_answer(line, needs_answer));
    }
    answers
}

/// Reads an answer that is not valid JSON, by searching the line for its keys.
fn guess_answer(line: &[u8], needs_answer: bool) -> Option<(JobId, StatedOutcome)> {
    let text = String::from_utf8_lossy(line);
    if is_printed_task(&text) {
        return None;
    }

    let id = ids_in(&text).next()?;

    // Only these two outcomes are taken from invalid JSON. With any other, or with several, the attempt fails.
    let outcomes: Vec<_> = values_of(&text, "outcome").map(first_word).collect();
    let has_unreadable_answer = needs_answer && has_key(&text, "answer");
    let outcome = match outcomes[..] {
        ["done"] if !has_unreadable_answer => Ok(Outcome::Done(NO_ANSWER.into())),
        // Only a call needs an answer, and its caller must not see a line that may be about other requests too.
        ["refuse"] if needs_answer => Ok(Outcome::Refused("its reason is not valid JSON".into())),
        ["refuse"] => Ok(Outcome::Refused(format!("the command answered {}", Excerpt(line)))),
        _ => Err("it is not valid JSON"),
    };
    Some((id, outcome))
}

/// Whether the command has printed a task. Its job may have any key, such as `outcome` or `item`.
fn is_printed_task(text: &str) -> bool {
    ["attempt", "headers", "job"].into_iter().all(|key| has_key(text, key))
}

fn has_key(text: &str, key: &str) -> bool {
    values_of(text, key).next().is_some()
}

/// Finds each value of a key `id` that a task could have.
fn ids_in(text: &str) -> impl Iterator<Item = JobId> {
    let words = values_of(text, "id").map(first_word);
    words.filter(|word| word.len() == ID_LEN).filter_map(|word| word.parse().ok())
}

/// Returns the JSON objects that stand between other text, but not those that are values within an invalid one.
fn embedded_objects(line: &[u8]) -> Vec<Fields<'_>> {
    let mut objects = Vec::new();
    let mut rest = line;
    let mut false_starts = 0;

    while false_starts < MAX_FALSE_STARTS
        && let Some(start) = memchr::memchr(b'{', rest)
    {
        let mut values = serde_json::Deserializer::from_slice(&rest[start..]).into_iter();
        if let Some(Ok(object)) = values.next() {
            let before = &line[..line.len() - rest.len() + start];
            let is_nested =
                false_starts > 0 && matches!(before.trim_ascii_end(), [.., b':' | b'[' | b',']);
            if !is_nested {
                objects.push(object);
            }
            rest = &rest[start + values.byte_offset()..];
        } else {
            false_starts += 1;
            rest = &rest[start + 1..];
        }
    }

    objects
}

/// Finds each `"key":` and `'key':`, and yields the rest of `text` from the value on.
fn values_of<'a>(text: &'a str, key: &'a str) -> impl Iterator<Item = &'a str> {
    text.match_indices(key).filter_map(move |(at, _)| {
        let quote = text[..at].chars().next_back().filter(|char| QUOTES.contains(char))?;
        let after_key = text[at + key.len()..].strip_prefix(quote)?;
        let after_colon = after_key.trim_start().strip_prefix(':')?;
        Some(after_colon.trim_start())
    })
}

/// Returns the letters and digits with which a value begins, after any quotes.
fn first_word(value: &str) -> &str {
    value
        .trim_start_matches(QUOTES)
        .split(|char: char| !char.is_ascii_alphanumeric())
        .next()
        .unwrap_or_default()
}

/// Returns `None` if the field is missing, or has another type.
fn field<T: DeserializeOwned>(fields: &Fields<'_>, name: &str) -> Option<T> {
    serde_json::from_str(fields.get(name)?.get()).ok()
}

fn parse_id(fields: &Fields<'_>) -> Option<JobId> {
    field::<String>(fields, "id")?.parse().ok()
}

fn parse_outcome(answer: &Fields<'_>) -> StatedOutcome {
    match field::<String>(answer, "outcome").as_deref() {
        Some("done") => {
            let reply = answer.get("answer").map_or(NO_ANSWER, |reply| reply.get());
            Ok(Outcome::Done(Bytes::copy_from_slice(reply.as_bytes())))
        }
        Some("fail") => Ok(Outcome::Failed(reason_of(answer))),
        Some("refuse") => Ok(Outcome::Refused(reason_of(answer))),
        Some("snooze") => match field(answer, "seconds").map(Duration::try_from_secs_f64) {
            Some(Ok(time)) => Ok(Outcome::Snoozed(time)),
            _ => Err("`snooze` needs `seconds`, a number of at least 0"),
        },
        _ => Err("expected the outcome `done`, `fail`, `refuse` or `snooze`"),
    }
}

/// Returns a string's text, and any other reason as it was written.
fn reason_of(answer: &Fields<'_>) -> String {
    match answer.get("reason").map(|reason| reason.get()) {
        None | Some("null") => "the command gave no reason".into(),
        Some(json) => {
            let text = serde_json::from_str::<String>(json);
            shortened(text.as_deref().unwrap_or(json), MAX_REASON_CHARS)
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_job_is_one_line_whatever_its_headers_have() {
        let line = job_line(
            JobId(7),
            2,
            None,
            None,
            &Headers::from_iter([("a\"", "b\n"), ("c", "")]),
            b"[1]",
        );
        assert_eq!(memchr::memchr(b'\n', &line), Some(line.len() - 1));
        let headers = json!({"a\"": "b\n", "c": ""});
        let expected =
            json!({"id": JobId(7).to_string(), "attempt": 2, "headers": headers, "job": [1]});
        assert_eq!(serde_json::from_slice::<Value>(&line).unwrap(), expected);
    }

    #[test]
    fn an_event_has_its_topic() {
        let line = job_line(JobId(7), 1, None, Some("a.\"b"), &Headers::default(), b"1");
        assert_eq!(serde_json::from_slice::<Value>(&line).unwrap()["topic"], "a.\"b");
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
            (r#"["outcome", ID]"#, "Output"),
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
    fn a_long_reason_is_cut() {
        let reason = "ä".repeat(2 * MAX_REASON_CHARS);
        let line = json!({"id": JobId(7).to_string(), "outcome": "fail", "reason": reason});

        let OutputLine::Answer(_, Ok(Outcome::Failed(cut))) = parse(line.to_string().as_bytes())
        else {
            panic!("it is no failure");
        };
        assert!(cut == "ä".repeat(MAX_REASON_CHARS) + "…");
    }

    #[test]
    fn lines_have_items_garbled_ones_or_none() {
        let item = |json: &'static str| Some(ItemLine::Item(Some(JobId(7)), json.into()));
        let parse =
            |line: &str| parse_item(line.replace("ID", &format!("\"{}\"", JobId(7))).as_bytes());

        assert_eq!(parse(r#"{"id": ID, "item": null}"#), item("null"));
        assert_eq!(
            parse(r#"{"item": {"outcome": 1e400}, "id": ID}"#),
            item(r#"{"outcome": 1e400}"#)
        );
        assert_eq!(parse(r#"{"id": 7, "item": 1}"#), Some(ItemLine::Item(None, "1".into())));

        for line in [
            r#"{"id": ID, "item": NaN}"#,
            r#"50%{"id": ID, "item": 1}"#,
            r#"{"id": ID, "item": 1}{"id": ID, "outcome": "done"}"#,
            r#"{"id": ID, "item": "two"#,
            "{'id': ID, 'item': 1}",
        ] {
            let parsed = parse(line);
            assert!(
                matches!(parsed, Some(ItemLine::Garbled(ids, _)) if ids[0] == JobId(7)),
                "{line}"
            );
        }

        for line in [
            r#"{"id": ID, "outcome": "fail", "reason": {"item": 1}}"#,
            r#"got {"id": ID, "attempt": 1, "headers": {}, "job": {"item": "tea"}}"#,
            r#"the next "item" is slow"#,
        ] {
            assert_eq!(parse(line), None, "{line}");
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
            (r#"{"id": ID, "outcome": "fail", "reason": "\udc80"}"#, false, "udc80"),
            (
                r#"{"id": ID, "outcome": "fail", "at": NaN, "got": {"id": ID, "outcome": "done"}}"#,
                false,
                "Err(",
            ),
            (r#"result: {"id": ID, "outcome": "done", "answer": 1}"#, true, "Ok(Done("),
            ("{'id': ID, 'attempt': 1, 'headers': {}, 'job': {'outcome': 'done'}}", false, "[]"),
        ] {
            let line = line.replace("ID", &format!("\"{}\"", JobId(7)));
            let found = extract_answers(line.as_bytes(), needs_answer);
            assert!(found.iter().all(|(id, _)| *id == JobId(7)), "{line}");
            assert!(format!("{found:?}").contains(expected), "{line}: {found:?}");
        }
    }
}
