//! The syntax of subjects and topics, and of the patterns that match them. All consist of *parts* between dots.

use crate::{Namespace, text::quoted};

/// The part of a pattern that stands for any one part.
pub const ANY_PART: &str = "*";
/// The last part of a pattern that stands for one or more parts.
pub const ANY_REST: &str = ">";
/// What the subject of an inbox begins with.
pub(crate) const INBOX_PREFIX: &str = "inbox.";
/// The number of hexadecimal digits that follow [`INBOX_PREFIX`].
const INBOX_DIGITS: usize = 32;

/// Returns why a name cannot be that of a topic.
pub fn check_topic(name: &str) -> Result<(), String> {
    check_name("topic", name)
}

/// Returns why a text cannot be the subject of a message.
pub fn check_subject(subject: &str) -> Result<(), String> {
    check_name("subject", subject)
}

/// Returns why a pattern is invalid.
pub fn check_pattern(pattern: &str) -> Result<(), String> {
    check_parts("pattern", pattern)?;

    let mut parts = pattern.split('.').peekable();
    while let Some(part) = parts.next() {
        let is_last = parts.peek().is_none();
        let is_valid = match part {
            ANY_PART => true,
            ANY_REST => is_last,
            // This is a wildcard in AMQP and MQTT. Taken literally, it would miss all events in silence.
            "#" => false,
            _ => !has_wildcard(part),
        };
        if !is_valid {
            return Err(format!(
                "the pattern {} has the part {}: expected a name, `*` for one whole part, or a final `>` \
                 for one or more",
                quoted(pattern),
                quoted(part)
            ));
        }
    }
    Ok(())
}

/// Returns the pattern for the names that match both of these, or `None` if no name does.
pub fn intersection(one: &str, other: &str) -> Option<String> {
    let mut ones = one.split('.');
    let mut others = other.split('.');
    let mut parts = Vec::new();
    loop {
        match (ones.next(), others.next()) {
            (None, None) => break,
            (Some(ANY_REST), Some(part)) | (Some(part), Some(ANY_REST)) => {
                // The pattern with `>` has no further parts.
                parts.push(part);
                parts.extend(ones.chain(others));
                break;
            }
            (Some(ANY_PART), Some(part)) | (Some(part), Some(ANY_PART)) => parts.push(part),
            (Some(part), Some(same)) if part == same => parts.push(part),
            _ => return None,
        }
    }
    Some(parts.join("."))
}

/// Returns whether a subject has the form of an inbox, which no wildcard matches.
pub(crate) fn is_inbox(subject: &str) -> bool {
    subject.strip_prefix(INBOX_PREFIX).is_some_and(is_inbox_id)
}

fn is_inbox_id(part: &str) -> bool {
    part.len() == INBOX_DIGITS && part.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

pub(crate) fn has_wildcard(text: &str) -> bool {
    text.contains(ANY_PART) || text.contains(ANY_REST)
}

/// Checks a subject or a topic. `kind` says in the error which of them the name is.
fn check_name(kind: &str, name: &str) -> Result<(), String> {
    check_parts(kind, name)?;
    if has_wildcard(name) {
        return Err(format!(
            "the {kind} {} has `*` or `>`, which only patterns may have",
            quoted(name)
        ));
    }
    Ok(())
}

/// Checks what names and patterns have in common. `kind` says in the error what the text is.
fn check_parts(kind: &str, text: &str) -> Result<(), String> {
    let len = text.len();
    if !(1..=Namespace::MAX).contains(&len) {
        return Err(format!("the {kind} has {len} bytes: expected 1 to {}", Namespace::MAX));
    }
    // Commands get the topic in their environment, which cannot hold every character.
    if text.contains(char::is_control) {
        return Err(format!("the {kind} {} has a control character", quoted(text)));
    }
    if text.split('.').any(str::is_empty) {
        return Err(format!(
            "the {kind} {} has an empty part: expected names between dots, as in \"order.placed\"",
            quoted(text)
        ));
    }
    Ok(())
}
