//! Keeps a key that bounces, or is held down, from making a second change.
//!
//! After a retry, the next job is selected, and after a pause, the same key resumes. A terminal does not tell a held key
//! from one that is pressed again, so only the time does.

use std::time::Duration;

use ratatui::crossterm::event::KeyCode;
use tokio::time::Instant;

/// This is longer than the usual delays after which a held key begins to repeat, which go up to 660 ms.
const REPEAT_TIME: Duration = Duration::from_millis(700);

/// The key that has made a change, and when it last came. It is forgotten when another key comes, or after a pause.
#[derive(Debug, Default)]
pub(super) struct Repeats(Option<(KeyCode, Instant)>);

impl Repeats {
    /// Notes that a key has made a change.
    pub(super) fn note_change(&mut self, key: KeyCode, now: Instant) {
        self.0 = Some((key, now));
    }

    /// Notes a key press. Returns `false` if it only repeats the one that has made a change.
    pub(super) fn admit(&mut self, key: KeyCode, now: Instant) -> bool {
        let is_repeat = self.0.is_some_and(|(last, at)| last == key && now - at < REPEAT_TIME);
        self.0 = is_repeat.then_some((key, now));
        !is_repeat
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RETRY: KeyCode = KeyCode::Char('r');

    #[test]
    fn a_held_key_counts_once_however_long_it_is_held() {
        let mut repeats = Repeats::default();
        let mut now = Instant::now();
        repeats.note_change(RETRY, now);

        now += Duration::from_millis(660);
        for _ in 0..100 {
            assert!(!repeats.admit(RETRY, now));
            now += Duration::from_millis(40);
        }
        assert!(repeats.admit(RETRY, now + REPEAT_TIME));
    }

    #[test]
    fn another_key_in_between_shows_that_a_second_change_is_meant() {
        let mut repeats = Repeats::default();
        let now = Instant::now();
        repeats.note_change(RETRY, now);

        for key in [KeyCode::Down, KeyCode::Down, RETRY] {
            assert!(repeats.admit(key, now), "{key}");
        }
    }
}
