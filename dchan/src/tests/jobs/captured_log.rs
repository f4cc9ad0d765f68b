//! Captures the log of a test, as a user reads it.

use std::{io, sync::OnceLock};

use tracing::{
    Dispatch, Level,
    subscriber::{DefaultGuard, NoSubscriber},
};
use tracing_subscriber::util::SubscriberInitExt;

use super::Seen;

#[derive(Clone, Default)]
pub(super) struct Log(Seen<u8>);

impl Log {
    /// Captures the warnings of this thread while the guard exists.
    pub(super) fn capture() -> (Self, DefaultGuard) {
        Self::capture_up_to(Level::WARN)
    }

    /// Like [`capture`](Self::capture), with the lines down to this level.
    pub(super) fn capture_up_to(level: Level) -> (Self, DefaultGuard) {
        // With only one subscriber, tracing keeps the interest of the thread that first reaches a line, which may have none.
        static SECOND_SUBSCRIBER: OnceLock<Dispatch> = OnceLock::new();
        SECOND_SUBSCRIBER.get_or_init(|| Dispatch::new(NoSubscriber::new()));

        let log = Self::default();
        let writer = log.clone();
        let subscriber = tracing_subscriber::fmt().with_ansi(false).with_max_level(level);
        (log, subscriber.with_writer(move || writer.clone()).set_default())
    }

    /// Returns whether the lines since the last call contain this text.
    pub(super) fn has(&self, text: &str) -> bool {
        String::from_utf8(std::mem::take(&mut self.0.lock())).unwrap().contains(text)
    }

    /// Returns the lines that contain this text, and keeps them.
    pub(super) fn lines_with(&self, text: &str) -> Vec<String> {
        let log = String::from_utf8(self.0.lock().clone()).unwrap();
        log.lines().filter(|line| line.contains(text)).map(String::from).collect()
    }
}

impl io::Write for Log {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
