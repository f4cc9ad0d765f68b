//! Undoes what the command and the dashboard do to a text when they show it, so that it can be pasted into a search.
//!
//! They cut a long text, escape invisible characters, join or indent lines, and put `<*>` where reasons differ. A search also
//! finds its text as it stands, because a job may well contain an ellipsis or a backslash.

use dchan_report::internal::reason_contains;

/// A shorter text has not been cut, so its ellipsis is its own.
const MIN_CUT_CHARS: usize = 16;

/// What becomes of `\"`.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Quotes {
    /// In JSON, it differs from the quote that ends a string.
    Kept,
    Unescaped,
}

/// Returns whether a reason contains a text, as it stands or as it is shown.
pub(crate) fn reason_has(reason: &str, text: &str) -> bool {
    if reason.contains(text) {
        return true;
    }

    let text = without_quotes(text, reason);
    if has_first_and_last_line(reason, text) {
        return true;
    }

    let text = uncut(text);
    if reason_contains(text, reason) {
        return true;
    }

    if text.contains('\\') {
        // Not all views double a backslash. The reason's own ones are then read as escapes on both sides.
        let plain = unescape(text, Quotes::Unescaped);
        if reason_contains(&plain, reason)
            || reason_contains(&plain, &unescape(reason, Quotes::Unescaped))
        {
            return true;
        }
    }

    let has_layout =
        reason.contains(|char: char| char.is_whitespace() && char != ' ') || reason.contains("  ");
    let has_words = text.trim().contains(char::is_whitespace);
    has_layout && has_words && reason_contains(&on_one_line(text), &on_one_line(reason))
}

/// Drops the quotes that a problem puts around a reason. Those around a short part of a reason are the reason's own.
fn without_quotes<'a>(text: &'a str, reason: &str) -> &'a str {
    let Some(inside) = text.strip_prefix('“').and_then(|rest| rest.strip_suffix('”')) else {
        return text;
    };

    let is_whole = !inside.is_empty() && inside == reason.trim();
    if is_whole || inside.trim().chars().count() >= MIN_CUT_CHARS {
        inside
    } else {
        text
    }
}

/// A problem of `dchan top` shows only these two lines of a reason, with an ellipsis between them.
fn has_first_and_last_line(reason: &str, text: &str) -> bool {
    let mut lines = reason.trim().lines();
    let (Some(first), Some(last)) = (lines.next(), lines.next_back()) else {
        return false;
    };
    let Some((start, end)) = text.split_once(" … ") else {
        return false;
    };

    !start.is_empty() && !end.is_empty() && reason_has(first, start) && reason_has(last, end)
}

/// Returns whether a text has the letters and digits of `wanted` in a row, in any case. `<*>` stands for any others.
pub(crate) fn resembles(text: &str, wanted: &str) -> bool {
    let text = letters(text);
    let mut rest = text.as_str();
    for piece in unescape(wanted, Quotes::Unescaped).split("<*>") {
        match rest.split_once(&letters(piece)) {
            Some((_, after)) => rest = after,
            None => return false,
        }
    }

    // A text without any letter or digit resembles nothing.
    rest.len() < text.len()
}

/// Returns a text without the ellipses that stand for the rest of it.
pub(super) fn uncut(text: &str) -> &str {
    let rest = text.strip_prefix('…').unwrap_or(text);
    let rest = match rest.strip_suffix('…') {
        // The cut may have split an escape or a `<*>`.
        Some(start) => without_split_escape(start).trim_end_matches(['\\', '<', '*']),
        None => rest,
    };

    if rest.trim().chars().count() < MIN_CUT_CHARS {
        text
    } else {
        rest
    }
}

/// Drops the start of an escape, such as `\u{20`, from the end of a text.
fn without_split_escape(text: &str) -> &str {
    let Some((before, code)) = text.rsplit_once("\\u") else {
        return text;
    };

    let (digits, max_digits) = code.strip_prefix('{').map_or((code, 3), |digits| (digits, 4));
    let is_split =
        digits.len() <= max_digits && digits.bytes().all(|byte| byte.is_ascii_hexdigit());
    if is_split { before } else { text }
}

/// Replaces escapes such as `\n`, `\u{1b}` and JSON's `\u001b` by their characters. Any other backslash stays.
pub(super) fn unescape(text: &str, quotes: Quotes) -> String {
    let mut plain = String::with_capacity(text.len());
    let mut rest = text;
    while let Some((before, escape)) = rest.split_once('\\') {
        let (char, after) = read_escape(escape, quotes).unwrap_or(('\\', escape));
        plain += before;
        plain.push(char);
        rest = after;
    }
    plain + rest
}

/// Returns a part of indented JSON without the white space between its tokens. It must begin with a name or a bracket.
pub(super) fn compact_json(text: &str) -> Option<String> {
    if !text.trim_start().starts_with(['"', '{', '[']) || !text.contains("\":") {
        return None;
    }

    let kept = json_chars(text).filter(|it| it.is_in_string || !it.char.is_whitespace());
    Some(kept.map(|it| it.char).collect())
}

/// Returns JSON as the dashboard indents it, with one space for each line break and its indent.
pub(super) fn spaced_json(json: &str) -> String {
    let mut spaced = String::with_capacity(2 * json.len());
    let mut flat_until = 0;
    for JsonChar { char, position, is_in_string } in json_chars(json) {
        if !is_in_string && let Some(len) = flat_len(&json[position..]) {
            flat_until = position + len;
        }

        match char {
            _ if is_in_string || position < flat_until => spaced.push(char),
            '{' | '[' | ',' | ':' => spaced.extend([char, ' ']),
            '}' | ']' => spaced.extend([' ', char]),
            _ if char.is_whitespace() => {}
            _ => spaced.push(char),
        }
    }
    on_one_line(&spaced)
}

/// Returns the length of an empty object or a list of bytes at the start of a text. These are not indented.
fn flat_len(json: &str) -> Option<usize> {
    if json.starts_with("{}") {
        return Some(2);
    }

    let items = json.strip_prefix('[')?;
    let rest = items.trim_start_matches(|char: char| char.is_ascii_digit() || char == ',');
    Some(json.len() - rest.strip_prefix(']')?.len())
}

struct JsonChar {
    char: char,
    position: usize,
    is_in_string: bool,
}

/// Iterates over a part of JSON that begins outside of any string.
fn json_chars(json: &str) -> impl Iterator<Item = JsonChar> {
    let mut is_in_string = false;
    let mut is_escaped = false;
    json.char_indices().map(move |(position, char)| {
        if char == '"' && !is_escaped {
            is_in_string = !is_in_string;
        }
        is_escaped = char == '\\' && !is_escaped;
        JsonChar { char, position, is_in_string }
    })
}

/// Reads what follows a backslash. Returns the character, and the rest of the text.
fn read_escape(text: &str, quotes: Quotes) -> Option<(char, &str)> {
    if let Some(rest) = text.strip_prefix("u{") {
        let (digits, rest) = rest.split_at(rest.find(|char: char| !char.is_ascii_hexdigit())?);
        let char = char::from_u32(u32::from_str_radix(digits, 16).ok()?)?;
        return Some((char, rest.strip_prefix('}')?));
    }

    if let Some(rest) = text.strip_prefix('u') {
        let (digits, rest) = rest.split_at_checked(4)?;
        return Some((char::from_u32(u32::from_str_radix(digits, 16).ok()?)?, rest));
    }

    let mut chars = text.chars();
    let char = match chars.next()? {
        'b' => '\x08',
        'f' => '\x0c',
        'n' => '\n',
        'r' => '\r',
        't' => '\t',
        '0' => '\0',
        '\\' => '\\',
        '"' if quotes == Quotes::Unescaped => '"',
        _ => return None,
    };
    Some((char, chars.as_str()))
}

/// Replaces each run of white space by one space.
pub(super) fn on_one_line(text: &str) -> String {
    let mut line = String::with_capacity(text.len());
    for char in text.chars() {
        if !char.is_whitespace() {
            line.push(char);
        } else if !line.ends_with(' ') {
            line.push(' ');
        }
    }
    line
}

fn letters(text: &str) -> String {
    let mut letters = String::with_capacity(text.len());
    for char in text.chars() {
        if char.is_ascii_alphanumeric() {
            letters.push(char.to_ascii_lowercase());
        } else if !char.is_ascii() && char.is_alphanumeric() {
            letters.extend(char.to_lowercase());
        }
    }
    letters
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reason_is_found_in_each_form_in_which_it_is_shown() {
        let reason = "cannot open \"C:\\new\\17.png\":\n\tno such file\u{1b}[0m";
        for shown in [
            r#"cannot open "C:\\new\\17.png":\n\tno such file\u{1b}[0m"#,
            r#"cannot open \"C:\\new\\17.png\""#,
            r#"C:\new\17.png":\n\tno"#,
            r#"cannot open "<*>":\n\tno such file"#,
            r#"cannot open "<*>":\n\tno su…"#,
            r#"cannot open "<*>":\n\…"#,
            r#"no such file\u001b[0m"#,
            r#"17.png":\n\tno such file\u{1…"#,
            r#"17.png":\n\tno such file\u00…"#,
            r#"17.png": no such file"#,
            "17.png\":\n  \tno such file",
        ] {
            assert!(reason_has(reason, shown), "{shown}");
        }
    }

    #[test]
    fn a_traceback_is_found_by_its_first_and_its_last_line() {
        let reason = "it failed:\n  File \"a.py\", line 7\nValueError: no codec\n";
        assert!(reason_has(reason, "it failed: … ValueError: no codec"));
        assert!(!reason_has(reason, "it failed: … ValueError: no disk"));
        assert!(!reason_has(reason, " … "));
    }

    #[test]
    fn a_reason_is_found_with_the_quotes_of_a_problem() {
        assert!(reason_has("timeout", "“timeout”"));
        assert!(reason_has("it failed:\nat 7\nValueError", "“it failed: … ValueError”"));
        assert!(reason_has("cannot open 17: no such file", "“cannot open <*>: no su…”"));
        assert!(!reason_has("invalid id", "“id”"));
    }

    #[test]
    fn no_reading_of_a_text_matches_every_reason() {
        let spaces = format!("{}…", " ".repeat(40));
        let cut_marks = format!("{}…", "*".repeat(40));
        for text in ["…", "……", "no…", &spaces, &cut_marks, "\\", "\r", r"\u{", r"\u{d800}", "<*>"]
        {
            assert!(!reason_has("no  ink\n", text), "{text:?}");
        }
        assert!(!resembles("no ink", "<*>: -"));
    }

    #[test]
    fn only_the_white_space_between_tokens_is_dropped() {
        let indented = "{\n  \"to\": \"a \\\" b\",\n  \"n\": 7";
        assert_eq!(compact_json(indented).unwrap(), r#"{"to":"a \" b","n":7"#);
        assert_eq!(compact_json("[urgent] mail"), None);
    }

    #[test]
    fn json_is_spaced_between_its_tokens_only() {
        let json = r#"{"to":"a,b:[1]","bytes":[1,2],"none":{},"list" : [-1,"x"]}"#;
        let spaced = r#"{ "to": "a,b:[1]", "bytes": [1,2], "none": {}, "list": [ -1, "x" ] }"#;
        assert_eq!(spaced_json(json), spaced);
    }
}
