//! Cron expressions with time zones.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use chrono::DateTime;
use chrono_tz::Tz;
use croner::parser::{CronParser, FixedTimeRule, Year};

use crate::{
    millis::Millis,
    timing::{Rule, Timing},
};

/// The maximum length of an expression, in bytes.
const MAX_LEN: usize = 256;

/// The times of a [schedule](crate::ReplicatedQueue::schedule): a cron expression in a time zone.
///
/// ```
/// # fn main() -> Result<(), dchan::CronError> {
/// let nightly = dchan::Cron::new("30 2 * * *")?.zone("Europe/Berlin")?;
/// # Ok(()) }
/// ```
///
/// A time of day that daylight saving leaves out ticks right after the gap, and one that it repeats ticks once. An
/// expression with `*` or a step in its hours, minutes or seconds simply goes on through both changes.
#[derive(Clone, Debug)]
pub struct Cron {
    expression: Box<str>,
    parsed: croner::Cron,
    zone: Tz,
}

/// The error returned for an invalid cron expression or time zone.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CronError {
    /// The expression is invalid, for this reason.
    #[error(
        "invalid cron expression ({0}): expected `MINUTE HOUR DAY MONTH WEEKDAY`, such as `0 3 * * *`"
    )]
    Expression(String),
    /// No date matches the expression, as with 30 February.
    #[error("the cron expression matches no date")]
    Never,
    /// There is no time zone with this name.
    #[error("unknown time zone {0:?}: expected an IANA name, such as `Europe/Berlin` or `UTC`")]
    Zone(String),
}

impl Cron {
    /// Parses an expression with the five fields of cron: minute, hour, day of the month, month and day of the week. A
    /// sixth field in front is the second. Names such as `@daily` work, too. The time zone is UTC.
    ///
    /// # Errors
    ///
    /// Fails if the expression is invalid, or matches no date.
    pub fn new(expression: &str) -> Result<Self, CronError> {
        if expression.len() > MAX_LEN {
            return Err(CronError::Expression(format!("it has more than {MAX_LEN} bytes")));
        }
        let expression = expression.split_whitespace().collect::<Vec<_>>().join(" ");
        let parser = CronParser::builder().year(Year::Disallowed);
        let parsed = parser.fixed_time_rule(FixedTimeRule::NoWildcard).build().parse(&expression);
        let parsed = parsed.map_err(|error| CronError::Expression(error.to_string()))?;
        let cron = Self { expression: expression.into(), parsed, zone: Tz::UTC };
        cron.next_after_millis(0).map(|_| cron).ok_or(CronError::Never)
    }

    /// Sets the time zone, by its IANA name, such as `America/New_York`.
    ///
    /// # Errors
    ///
    /// Fails if there is no such zone.
    pub fn zone(self, name: &str) -> Result<Self, CronError> {
        Ok(Self { zone: name.parse().map_err(|_| CronError::Zone(name.into()))?, ..self })
    }

    /// Returns the first of its times after `time`.
    pub fn next_after(&self, time: SystemTime) -> Option<SystemTime> {
        let wall = time.duration_since(UNIX_EPOCH).ok()?.as_millis().try_into().ok()?;
        UNIX_EPOCH.checked_add(Duration::from_millis(self.next_after_millis(wall)?))
    }

    pub(crate) fn next_after_millis(&self, wall: Millis) -> Option<Millis> {
        let start = DateTime::from_timestamp((wall / 1000).try_into().ok()?, 0)?;
        let next =
            self.parsed.find_next_occurrence(&start.with_timezone(&self.zone), false).ok()?;
        Millis::try_from(next.timestamp_millis()).ok().filter(|next| *next > wall)
    }
}

impl From<Cron> for Timing {
    fn from(cron: Cron) -> Self {
        Self(Rule::Cron { expression: cron.expression, zone: cron.zone.name().into() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_expressions_and_zones_are_refused_with_the_reason() {
        for invalid in ["", "* * * *", "61 * * * *", "0 3 * * * * *", "é * * * *", "*/0 * * * *"] {
            assert!(matches!(Cron::new(invalid), Err(CronError::Expression(_))), "{invalid}");
        }
        assert_eq!(Cron::new("0 0 30 2 *").unwrap_err(), CronError::Never);
        let zone = Cron::new(" 0  3 * * *\n").unwrap().zone("Berlin");
        assert_eq!(zone.unwrap_err(), CronError::Zone("Berlin".into()));
    }

    #[test]
    fn no_expression_panics() {
        let pieces = [
            "*",
            "/",
            "-",
            ",",
            "0",
            "7",
            "31",
            "99999999999",
            "L",
            "W",
            "#",
            "?",
            "+",
            "MON",
            "ä",
            "@",
        ];
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..3000 {
            let mut fields = ["*"; 6].map(String::from);
            let field = (0..random.usize(1..4)).filter_map(|_| random.choice(pieces)).collect();
            fields[random.usize(..6)] = field;
            if let Ok(cron) = Cron::new(&fields.join(" ")) {
                assert!(cron.next_after_millis(u64::MAX).is_none());
            }
        }
    }
}
