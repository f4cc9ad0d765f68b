//! What a terminal can show.

use std::{env, io::IsTerminal};

/// Whether a stream is a terminal that understands escape sequences. One that does not, such as an editor's, sets
/// `TERM=dumb`.
pub(crate) fn understands_escapes(stream: impl IsTerminal) -> bool {
    stream.is_terminal() && env::var_os("TERM").is_none_or(|term| term != "dumb")
}

/// Whether to write colours to a stream. By convention, any non-empty `NO_COLOR` turns them off.
pub(crate) fn shows_colour(stream: impl IsTerminal) -> bool {
    understands_escapes(stream) && env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
}
