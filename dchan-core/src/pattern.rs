//! The syntax of subjects and topics, and of the patterns that match them. All consist of *parts* between dots.

use crate::{Namespace, text::quoted};

/// The header that has the subject of a message.
pub(crate) const SUBJECT_HEADER: &str = "dchan-subject";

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

/// Returns why a new subscription cannot have a pattern: it is invalid, or would miss what its author means.
pub fn check_pattern(pattern: &str) -> Result<(), String> {
    if is_plain_name(pattern) {
        return Ok(());
    }

    check_stored_pattern(pattern)?;
    let Some(mistake) = likely_mistake(pattern) else {
        return Ok(());
    };

    let spelling = respelled(pattern);
    let expected = if check_stored_pattern(&spelling).is_ok() {
        quoted(spelling)
    } else {
        "names between dots, `*` for one whole part, or a final `>` for one or more".into()
    };
    Err(format!("the pattern {} has {mistake}: expected {expected}", quoted(pattern)))
}

/// Returns why a pattern is invalid. The founders and their backups may have any pattern that passes, so this must never
/// refuse more.
pub fn check_stored_pattern(pattern: &str) -> Result<(), String> {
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

/// Returns whether a part can be the first or the second one of an inbox.
pub(crate) fn is_part_of_inbox(part: &str) -> bool {
    INBOX_PREFIX.strip_suffix('.') == Some(part) || is_inbox_id(part)
}

fn is_inbox_id(part: &str) -> bool {
    part.len() == INBOX_DIGITS && part.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

pub(crate) fn has_wildcard(text: &str) -> bool {
    text.bytes().any(|byte| matches!(byte, b'*' | b'>'))
}

/// Recognises the usual names in one pass. They pass all checks, which otherwise take a pass each.
fn is_plain_name(text: &str) -> bool {
    let is_plain_byte = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    let mut parts = text.as_bytes().split(|byte| *byte == b'.');
    text.len() <= Namespace::MAX
        && parts.all(|part| !part.is_empty() && part.iter().all(is_plain_byte))
}

/// Describes what a valid pattern takes literally, although its author hardly means it so.
fn likely_mistake(pattern: &str) -> Option<&'static str> {
    if has_mqtt_levels(pattern) {
        Some("a wildcard of MQTT, but only dots separate the parts, also in what is published")
    } else if pattern.split('.').any(|part| part == "+") {
        Some("the part `+`, which is no wildcard")
    } else if pattern.split('.').any(|part| part != part.trim()) {
        Some("a space at an end of a part")
    } else {
        None
    }
}

/// Returns whether a wildcard shows that the slashes of a pattern are meant to separate its parts.
fn has_mqtt_levels(pattern: &str) -> bool {
    pattern.contains("/+/") || pattern.contains("/#")
}

/// Returns a pattern without its [likely mistakes](likely_mistake). The result may be invalid.
fn respelled(pattern: &str) -> String {
    let dotted = if has_mqtt_levels(pattern) {
        pattern.trim_matches('/').replace('/', ".")
    } else {
        pattern.into()
    };

    let parts = dotted.split('.').map(|part| match part.trim() {
        "+" => ANY_PART,
        "#" => ANY_REST,
        name => name,
    });
    Vec::from_iter(parts).join(".")
}

/// Checks a subject or a topic. `kind` says in the error which of them the name is.
fn check_name(kind: &str, name: &str) -> Result<(), String> {
    if is_plain_name(name) {
        return Ok(());
    }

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

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*, sample::select};

    use super::*;

    const PIECES: [&str; 14] =
        ["a", "Z", "7", "-", "_", ".", ".", "*", ">", "#", "+", " ", "/+/", "\n"];

    proptest! {
        #[test]
        fn a_plain_name_passes_the_checks_that_it_skips(pieces in vec(select(&PIECES[..]), 0..5)) {
            let text = pieces.concat();
            if is_plain_name(&text) {
                prop_assert_eq!(check_stored_pattern(&text), Ok(()));
                prop_assert!(!has_wildcard(&text) && likely_mistake(&text).is_none());
            }
        }
    }
}
