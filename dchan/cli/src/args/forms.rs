//! The option `--text-forms`.

use dchan_report::internal::{Style, Text};

/// The option of the commands that show typed values as JSON.
#[derive(Debug, clap::Args)]
pub(crate) struct FormArgs {
    /// In JSON, write uuids and network addresses as strings, as serde_json does, instead of their binary forms
    #[arg(long)]
    pub(crate) text_forms: bool,
}

impl FormArgs {
    /// Makes the option hold for all messages that this process reads.
    pub(crate) fn apply(&self) {
        if self.text_forms {
            Text::set_style(Style::TextForms);
        }
    }
}
