//! Shows points in time.

use std::time::SystemTime;

use jiff::Timestamp;

/// Formats a time in RFC 3339, in UTC and whole seconds. Returns `None` for a time near or after the end of the year
/// 9999, which is the last of that format.
pub(crate) fn rfc_3339(time: SystemTime) -> Option<String> {
    let time = Timestamp::try_from(time).ok()?;
    Some(format!("{time:.0}"))
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    #[test]
    fn a_time_has_whole_seconds_and_a_year_of_four_digits() {
        let shown = |millis| rfc_3339(UNIX_EPOCH + Duration::from_millis(millis));
        assert_eq!(shown(1_800_000_000_999).unwrap(), "2027-01-15T08:00:00Z");
        assert_eq!(shown(300_000_000_000_000), None);
    }
}
