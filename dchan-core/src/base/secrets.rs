//! Recognizes keys, tokens and passwords that were given in place of a path or an address. An error must not repeat them,
//! because many more people read logs than secrets. The same holds for the content of a job.

use std::borrow::Cow;

/// What a message shows instead of such a text.
pub const HIDDEN: &str = "<hidden: it looks like a key, a token or a password>";

/// The shortest private key has this many characters in base64.
const MIN_KEY_LEN: usize = 64;
/// The length of 128 bits in hexadecimal digits.
const MIN_TOKEN_LEN: usize = 32;

/// How serde begins an error that quotes a value, and the kinds of values that it quotes.
const SERDE_ERRORS: [&str; 2] = ["invalid type: ", "invalid value: "];
const QUOTED_KINDS: [&str; 5] = ["string", "integer", "floating point", "character", "boolean"];

/// Returns the text, or [`HIDDEN`] if it may contain a secret.
pub fn shown(text: &str) -> &str {
    if is_key(text) || is_token(text) || has_password(text) {
        HIDDEN
    } else {
        text
    }
}

/// Takes the value out of an error such as `invalid type: string "ann@example.org", expected u32`. A handler that decodes
/// a part of its job fails with these words of serde, whatever the format.
pub fn without_quoted_value(reason: &str) -> Cow<'_, str> {
    let Some(start) = start_of_quoted_value(reason) else {
        return reason.into();
    };
    let (head, tail) = reason.split_at(start);

    // The value can contain these words too, and a long one has pushed them out of the reason.
    let end = tail.rfind(", expected ").unwrap_or(tail.len());
    [head, &tail[end..]].concat().into()
}

/// Returns the position after the kind of the first value that serde has quoted.
fn start_of_quoted_value(reason: &str) -> Option<usize> {
    let mut starts = Vec::new();
    for error in SERDE_ERRORS {
        for kind in QUOTED_KINDS {
            let words = [error, kind].concat();
            starts.extend(reason.find(&words).map(|at| at + words.len()));
        }
    }
    starts.into_iter().min()
}

/// Returns whether a text is the content of a key or identity file: in PEM, without its labels, or encoded once more
/// in base64, as in the secrets of Kubernetes.
pub fn is_key(text: &str) -> bool {
    if text.contains("-BEGIN ") || text.contains("PRIVATE KEY-") {
        return true;
    }

    // In base64, the DER of a key begins with `M`, and PEM with `LS0t`.
    text.split(|char| !is_base64(char))
        .filter(|word| word.len() >= MIN_KEY_LEN)
        .any(|word| ["MI", "MH", "MC", "LS0t"].iter().any(|start| word.starts_with(start)))
}

/// Returns whether a text is one long word with digits in it, as random tokens are.
fn is_token(text: &str) -> bool {
    let text = text.trim();
    let is_word = text.chars().all(|char| char.is_ascii_alphanumeric());
    let is_padded = text.ends_with('=') && text.chars().all(is_base64);
    let has_digit = text.contains(|char: char| char.is_ascii_digit());

    text.len() >= MIN_TOKEN_LEN && has_digit && (is_word || is_padded)
}

/// Returns whether a text has a login as URLs do, or assigns a value to something like `token`.
fn has_password(text: &str) -> bool {
    let has_login = text.rsplit_once('@').is_some_and(|(login, _)| login.contains(':'));
    let text = text.to_ascii_lowercase();

    has_login || ["token=", "password=", "secret="].iter().any(|name| text.contains(name))
}

fn is_base64(char: char) -> bool {
    char.is_ascii_alphanumeric() || matches!(char, '+' | '/' | '=')
}

#[cfg(test)]
mod tests {
    use serde::de::{Error as _, Unexpected, value::Error};

    use super::*;

    #[test]
    fn the_values_that_serde_quotes_are_taken_out() {
        for (value, kind) in [
            (Unexpected::Str("ann, expected \"at\" noon"), "string"),
            (Unexpected::Unsigned(4111), "integer"),
            (Unexpected::Float(1.5), "floating point"),
            (Unexpected::Char('ä'), "character"),
            (Unexpected::Bool(true), "boolean"),
        ] {
            let reason = format!("no order: {}", Error::invalid_type(value, &"a date"));
            let expected = format!("no order: invalid type: {kind}, expected a date");
            assert_eq!(without_quoted_value(&reason), expected);

            let reason = Error::invalid_value(value, &"a date").to_string();
            let expected = format!("invalid value: {kind}, expected a date");
            assert_eq!(without_quoted_value(&reason), expected);
        }
    }

    #[test]
    fn a_value_that_is_cut_off_is_taken_out_and_other_reasons_stay() {
        assert_eq!(without_quoted_value("invalid type: string \"ann@exa"), "invalid type: string");

        for reason in ["invalid value: `timeout` is 0", "invalid type: map, expected u32", ""] {
            assert_eq!(without_quoted_value(reason), reason);
        }
    }
}
