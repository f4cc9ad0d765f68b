//! The byte order mark, with which many programs on Windows begin a text in UTF-8.

/// Returns a text without its byte order mark, if it has one. It has several if a program has taken one for a character.
pub fn without_bom(mut text: &[u8]) -> &[u8] {
    while let Some(rest) = text.strip_prefix("\u{feff}".as_bytes()) {
        text = rest;
    }
    text
}
