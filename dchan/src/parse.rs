//! Parses the values of options, for the command line and the HTTP API.

use std::{
    ops::RangeInclusive,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use dchan_core::JobId;

/// The longest time that is accepted, because clocks can count no further.
const MAX: Duration = Duration::from_millis(u64::MAX);

const EXPECTED: &str = "expected a time such as 30s, 500ms, 5m, 1.5h, 1h30m, 2d or 1w";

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
    if let Some(period) = text.strip_prefix('P') {
        return delay(&from_iso(period)?);
    }

    if text.split(|char: char| !char.is_alphabetic()).any(|unit| unit == "M") {
        return Err("`M` is ambiguous: write `m` for minutes, or `months`".into());
    }
    // humantime would read `1 30m` as `130m`.
    if has_adjacent_numbers(text) {
        return Err(format!("each number needs a unit: {EXPECTED}"));
    }

    let unit = if text.chars().all(is_part_of_number) { "s" } else { "" };
    match humantime::parse_duration(&format!("{text}{unit}")) {
        Ok(time) if time <= MAX => Ok(time),
        Ok(_) | Err(humantime::DurationError::NumberOverflow) => {
            Err("expected a shorter time, or one with fewer decimals".into())
        }
        Err(_) => Err(EXPECTED.into()),
    }
}

/// Returns whether only whitespace separates two numbers.
fn has_adjacent_numbers(text: &str) -> bool {
    let words: Vec<_> = text.split_whitespace().collect();
    words
        .windows(2)
        .any(|pair| pair[0].ends_with(is_part_of_number) && pair[1].starts_with(is_part_of_number))
}

fn is_part_of_number(char: char) -> bool {
    char.is_ascii_digit() || char == '.'
}

/// Rewrites an ISO 8601 duration without its leading `P` in the form that humantime reads: `1DT2H` becomes `1d2h`.
fn from_iso(period: &str) -> Result<String, String> {
    let (days, time) = period.split_once('T').unwrap_or((period, ""));
    if days.contains(['Y', 'M']) {
        return Err("years and months differ in length: write days, as in P30D".into());
    }
    if !is_iso_part(days, "WD") || !is_iso_part(time, "HMS") {
        return Err(EXPECTED.into());
    }
    Ok(format!("{days}{time}").to_ascii_lowercase())
}

/// Returns whether `part` has only numbers and the letters in `units`, and does not end in a number without a unit.
fn is_iso_part(part: &str, units: &str) -> bool {
    part.chars().all(|char| is_part_of_number(char) || units.contains(char))
        && part.chars().last().is_none_or(|last| units.contains(last))
}

/// Parses a date and time in RFC 3339. It must have its offset, as the time zones of machines differ.
pub fn timestamp(text: &str) -> Result<SystemTime, &'static str> {
    let expected = "expected a time before the year 9999 in RFC 3339, with Z or an offset as in 2027-01-31T13:00:00+01:00";
    let time: jiff::Timestamp = text.trim().parse().map_err(|_| expected)?;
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
