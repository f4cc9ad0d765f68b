//! Captures the log of a test as a user would read it.

use tempfile::NamedTempFile;
use tracing::{
    Dispatch,
    subscriber::{DefaultGuard, NoSubscriber, set_default},
};

/// Keeps the log of this thread until it is dropped.
pub(super) struct LogFile {
    file: NamedTempFile,
    _subscriber: DefaultGuard,
    /// While a process has only one subscriber, a thread without any can turn a line or a span off for all.
    _second: Dispatch,
}

impl LogFile {
    pub(super) fn start() -> Self {
        let second = Dispatch::new(NoSubscriber::new());
        let file = NamedTempFile::new().unwrap();
        let format = tracing_subscriber::fmt().with_ansi(false).with_writer(file.reopen().unwrap());
        Self { file, _subscriber: set_default(format.finish()), _second: second }
    }

    /// Returns the line that contains `text`. Panics unless there is exactly one.
    #[track_caller]
    pub(super) fn only_line_with(&self, text: &str) -> String {
        let log = std::fs::read_to_string(&self.file).unwrap();
        let lines = Vec::from_iter(log.lines().filter(|line| line.contains(text)));
        assert_eq!(lines.len(), 1, "lines with {text:?} in:\n{log}");
        lines[0].into()
    }
}
