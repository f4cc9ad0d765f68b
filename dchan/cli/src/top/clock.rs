//! The time of day that is shown with a snapshot.

use std::time::{SystemTime, UNIX_EPOCH};

/// The time of day, in the time zone of the log.
#[expect(clippy::disallowed_methods, reason = "people compare it with the clock on the wall")]
pub(super) fn now() -> String {
    // Before 1970 the clock shows midnight.
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    time_of_day(since.as_secs())
}

/// The time of day, so many seconds after midnight of any day.
fn time_of_day(seconds: u64) -> String {
    let hour = seconds / 3600 % 24;
    let minute = seconds / 60 % 60;
    let second = seconds % 60;
    format!("{hour:02}:{minute:02}:{second:02} UTC")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_of_day_is_that_of_any_day() {
        assert_eq!(time_of_day(0), "00:00:00 UTC");
        assert_eq!(time_of_day(86_400 * 20_000 + 60_570), "16:49:30 UTC");
    }
}
