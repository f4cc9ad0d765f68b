//! The options that say how `dchan push` and `dchan publish` read their input.

use std::path::PathBuf;

use super::path::path;

#[derive(Debug, clap::Args)]
pub(crate) struct InputArgs {
    /// Parse the input as JSON values, which a Rust worker deserializes into its own type as `serde_json` would
    ///
    /// Values may be pretty-printed or one per line (JSON Lines). Blank lines and byte order marks are skipped, and
    /// UTF-16 is converted. Invalid JSON, or an integer beyond 64 bits, is left out, and counts as returned.
    #[arg(long)]
    pub(crate) json: bool,
    /// Normalize text input, such as files from Windows: convert UTF-16, strip byte order marks and the CR of CRLF,
    /// skip blank lines
    #[arg(long, conflicts_with_all = ["null", "files"])]
    pub(crate) text: bool,
    /// Split stdin at NUL bytes instead of newlines
    #[arg(short = '0', long)]
    pub(crate) null: bool,
    /// Take each of these files unchanged as one job or event, instead of reading lines; `-` is all of stdin
    #[arg(long = "file", value_name = "FILE", value_parser = path(), num_args = 1.., conflicts_with = "null")]
    pub(crate) files: Vec<PathBuf>,
}
