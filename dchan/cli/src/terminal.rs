//! What the terminal behind stderr can show.

use std::{
    env,
    io::{self, IsTerminal},
};

/// Whether stderr is a terminal that understands escape sequences. One that does not, such as an editor's, sets
/// `TERM=dumb`.
pub(crate) fn understands_escapes() -> bool {
    io::stderr().is_terminal() && env::var_os("TERM").is_none_or(|term| term != "dumb")
}

/// Whether to write colours to stderr. By convention, any non-empty `NO_COLOR` turns them off.
pub(crate) fn shows_colour() -> bool {
    understands_escapes() && env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
}
