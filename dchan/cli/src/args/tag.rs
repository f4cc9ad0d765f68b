//! Tags on the command line, as in `role=gpu`.

/// Reads a tag. The value may be empty.
pub(super) fn parse(text: &str) -> Result<(String, String), &'static str> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.into(), value.into())),
        _ => Err("expected a key and a value, as in role=gpu"),
    }
}

/// Reads a tag for the node of this command, whose key follows the rules of
/// [`set_tags`](dchan::Node::set_tags).
pub(super) fn parse_own(text: &str) -> Result<(String, String), &'static str> {
    let (key, value) = parse(text)?;

    if key.starts_with("dchan.") {
        return Err(
            "keys that begin with 'dchan.' are reserved for tags that nodes set themselves",
        );
    }
    if key.chars().any(|char| char.is_control() || char.is_whitespace()) {
        return Err("a key has no spaces and control characters");
    }

    Ok((key, value))
}
