//! Parses the values of options, for the command line and the HTTP API.

use std::{
    ops::RangeInclusive,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use dchan_core::JobId;
use jiff::{Span, SpanRelativeTo};

/// The longest time that is accepted, because clocks can count no further.
const MAX: Duration = Duration::from_millis(u64::MAX);

const EXPECTED: &str = "expected a time such as 30s, 500ms, 5m, 1.5h, 1h30m, 2d or 1w, \
                        with units in lower case from the largest down, and a fraction only at the end";
const TOO_LONG: &str = "expected a shorter time, or one with fewer decimals";

/// Parses a time above 0, as [`delay`] does.
pub fn duration(text: &str) -> Result<Duration, String> {
    match delay(text)? {
        Duration::ZERO => Err("expected a time above 0".into()),
        time => Ok(time),
    }
}

/// Parses the age of jobs. A forgotten unit would select nearly all of them, so there is no default.
pub fn age(text: &str) -> Result<Duration, String> {
    let age = duration(text)?;
    if text.trim().chars().all(is_part_of_number) {
        return Err("an age needs a unit, as in 30d or 30s".into());
    }
    Ok(age)
}

/// Parses a time, such as `0`, `500ms`, `5 min`, `1.5h`, `1h30m` or `PT5M`. A number without a unit is in seconds.
pub fn delay(text: &str) -> Result<Duration, String> {
    let text = text.trim();
    let unit = text.trim_start_matches(is_part_of_number);
    let number = &text[..text.len() - unit.len()];

    // jiff reads neither a number without a unit, nor a fraction of a day or a week.
    let seconds_in_unit = match unit.trim_start() {
        "" => 1,
        "d" | "day" | "days" => 24 * 3600,
        "w" | "wk" | "wks" | "week" | "weeks" => 7 * 24 * 3600,
        _ => return span(text),
    };
    span(&format!("{number}s"))?
        .checked_mul(seconds_in_unit)
        .filter(|time| *time <= MAX)
        .ok_or_else(|| TOO_LONG.into())
}

/// Parses numbers with units, or a duration of ISO 8601. A day has 24 hours.
fn span(text: &str) -> Result<Duration, String> {
    // jiff would read `1,500s` as 1.5 s, and `1:30:00` as 90 minutes.
    if text.contains([',', ':']) {
        return Err("commas and colons are ambiguous: write 1500s, 1.5s or 1h30m".into());
    }

    let Ok(span) = text.parse::<Span>() else {
        // jiff's error does not tell a number that is too large from wrong syntax. Its hours end at nine digits.
        let has_long_number =
            text.split(|char: char| !char.is_ascii_digit()).any(|digits| digits.len() >= 9);
        return Err(if has_long_number { TOO_LONG } else { EXPECTED }.into());
    };
    if span.get_years() != 0 || span.get_months() != 0 {
        return Err("years and months differ in length: write days, as in 30d or P30D".into());
    }

    // A span is negative with a sign, or with `ago`.
    let time = span
        .to_duration(SpanRelativeTo::days_are_24_hours())
        .and_then(Duration::try_from);
    time.map_err(|_| EXPECTED.into())
}

fn is_part_of_number(char: char) -> bool {
    char.is_ascii_digit() || char == '.'
}

/// Parses a date and time in RFC 3339. It must have its offset, as the time zones of machines differ.
pub fn timestamp(text: &str) -> Result<SystemTime, &'static str> {
    let time: jiff::Timestamp = text.trim().parse().map_err(|error: jiff::Error| {
        if error.is_range() {
            "expected a date and a time of day that exist, before the year 9999"
        } else {
            "expected a time before the year 9999 in RFC 3339, with Z or an offset as in 2027-01-31T13:00:00+01:00"
        }
    })?;

    // A time before 1970 counts as the epoch.
    let millis = u64::try_from(time.as_millisecond()).unwrap_or(0);
    Ok(UNIX_EPOCH + Duration::from_millis(millis))
}

/// Parses the first and the longest delay of a backoff, such as `1m..1d`. A single time stands for both.
pub fn backoff(text: &str) -> Result<RangeInclusive<Duration>, String> {
    let (first, longest) = text.split_once("..=").or(text.split_once("..")).unwrap_or((text, text));
    let delays = delay(first)?..=delay(longest)?;
    if delays.is_empty() {
        return Err("expected the shorter delay first, as in 1m..1d".into());
    }
    Ok(delays)
}

/// Parses a limit, such as a number of attempts.
pub fn positive(text: &str) -> Result<u32, &'static str> {
    match text.trim().parse::<u32>() {
        Ok(0) | Err(_) => Err("expected a number from 1 to 4294967295"),
        Ok(number) => Ok(number),
    }
}

/// Parses a rate, such as `10/s` or `500/15m`.
pub fn rate(text: &str) -> Result<(u32, Duration), String> {
    let expected = "expected a number above 0 and a time, such as 10/s or 500/15m";
    let (jobs, per) = text.split_once('/').ok_or(expected)?;
    let jobs = positive(jobs).map_err(|_| expected)?;

    // A unit without a number, as in `10/s`, stands for one of that unit.
    let is_bare_unit = per.trim_start().starts_with(char::is_alphabetic);
    let period = if is_bare_unit {
        duration(&format!("1{per}"))?
    } else {
        duration(per)?
    };
    Ok((jobs, period))
}

/// Parses the id of a job, which may be written as a uuid.
pub fn job_id(text: &str) -> Result<JobId, &'static str> {
    crate::hex_id::parse(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_times_of_the_manual_have_their_values() {
        for (text, millis) in [
            ("0", 0),
            ("30", 30_000),
            ("500ms", 500),
            ("30s", 30_000),
            ("5m", 300_000),
            ("5 min", 300_000),
            ("PT5M", 300_000),
            ("90m", 5_400_000),
            ("1.5h", 5_400_000),
            ("1h30m", 5_400_000),
            ("2d", 172_800_000),
            ("30d", 2_592_000_000),
            ("1w", 604_800_000),
        ] {
            assert_eq!(delay(text), Ok(Duration::from_millis(millis)), "{text}");
        }
    }

    #[test]
    fn the_rates_and_backoffs_of_the_manual_have_their_values() {
        let minute = Duration::from_mins(1);
        assert_eq!(rate("10/s"), Ok((10, Duration::from_secs(1))));
        assert_eq!(rate("500/15m"), Ok((500, 15 * minute)));
        assert_eq!(backoff("1m..1d"), Ok(minute..=Duration::from_hours(24)));
        assert_eq!(backoff("1m"), Ok(minute..=minute));
    }

    #[test]
    fn days_and_weeks_may_have_fractions() {
        for (text, hours) in [("1.5d", 36), ("0.25 days", 6), ("0.5w", 84), ("1w 1d 1.0h", 193)] {
            assert_eq!(delay(text), Ok(Duration::from_hours(hours)), "{text}");
        }
    }

    #[test]
    fn a_refusal_names_its_cause() {
        for (wrong, cause) in [
            ("1y", "write days"),
            ("1month", "write days"),
            ("P1M", "write days"),
            ("1,5h", "comma"),
            ("1,000", "comma"),
            ("1:30:00", "colon"),
            ("5M", "lower case"),
            ("30m1h", "largest"),
            ("1.5h30m", "fraction"),
            ("2 days ago", "expected a time"),
            ("600000000000w", "shorter"),
            ("9999999999999999999d", "shorter"),
            ("999999999999h", "shorter"),
        ] {
            let error = delay(wrong).unwrap_err();
            assert!(error.contains(cause), "{wrong}: {error}");
        }
    }

    #[test]
    fn a_refused_date_names_its_cause() {
        for (wrong, cause) in [
            ("2027-02-30T12:00:00Z", "exist"),
            ("2027-02-03T25:00:00Z", "exist"),
            ("2027-02-03T12:00:00", "offset"),
            ("tomorrow", "RFC 3339"),
        ] {
            let error = timestamp(wrong).unwrap_err();
            assert!(error.contains(cause), "{wrong}: {error}");
        }
    }

    #[test]
    fn times_have_units() {
        let seconds = |text| duration(text).unwrap().as_secs_f64();
        assert_eq!(
            ["30", "30s", "500ms", "5m", "2h", "1d"].map(seconds),
            [30., 30., 0.5, 300., 7200., 86400.]
        );
        assert_eq!(
            ["1h30m", "1.5h", "1 hour 30 min", "5 min", "1w", "0.5", " 007\r"].map(seconds),
            [5400., 5400., 5400., 300., 604_800., 0.5, 7.]
        );
        for wrong in ["", "s", "0s", "-1s", "99999999999999999999s", "9999999999999999999h"] {
            assert!(duration(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_time_may_follow_iso_8601() {
        assert_eq!(["PT5M", "P1DT1.5H"].map(|text| delay(text).unwrap().as_secs()), [300, 91_800]);
        for wrong in ["P", "PT", "PT5", "P1M", "P1Y", "PT1D", "PP1D"] {
            assert!(delay(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn an_ambiguous_time_is_refused() {
        for wrong in ["5M", "1h30", "1 30m", "1 30", "1,500s", "1:30", "18446744073709552s"] {
            assert!(delay(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn only_a_delay_may_be_zero() {
        for zero in ["0", "0s", "0.0", "0 min"] {
            assert_eq!(delay(zero), Ok(Duration::ZERO));
            assert!(duration(zero).is_err(), "{zero}");
        }
    }
}
