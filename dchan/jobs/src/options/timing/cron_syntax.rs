//! Reads cron expressions, with the crate croner.
//!
//! The founders store an expression as text, in the forms that croner takes. It has no whole names and no ranges that
//! wrap. It takes `0/15` only as an option, and would then tick unlike `*/15` when the clocks change. So these three
//! forms are spelled out before croner sees them.

use croner::parser::{CronParser, FixedTimeRule, Year};

/// One field of an expression, with the range of its values. Its text is a list of *items*, such as `1-5` or `*/10`.
pub(super) struct Field {
    pub(super) name: &'static str,
    pub(super) first: u32,
    pub(super) last: u32,
    /// The names of the values, from the first one on.
    names: &'static [&'static str],
}

const MONTHS: &[&str] = &[
    "JANUARY",
    "FEBRUARY",
    "MARCH",
    "APRIL",
    "MAY",
    "JUNE",
    "JULY",
    "AUGUST",
    "SEPTEMBER",
    "OCTOBER",
    "NOVEMBER",
    "DECEMBER",
];
const WEEKDAYS: &[&str] =
    &["SUNDAY", "MONDAY", "TUESDAY", "WEDNESDAY", "THURSDAY", "FRIDAY", "SATURDAY"];

pub(super) const DAY: Field = Field { name: "day of the month", first: 1, last: 31, names: &[] };
pub(super) const WEEKDAY: Field =
    Field { name: "day of the week", first: 0, last: 6, names: WEEKDAYS };
const FIELDS: [Field; 6] = [
    Field { name: "second", first: 0, last: 59, names: &[] },
    Field { name: "minute", first: 0, last: 59, names: &[] },
    Field { name: "hour", first: 0, last: 23, names: &[] },
    DAY,
    Field { name: "month", first: 1, last: 12, names: MONTHS },
    WEEKDAY,
];

/// Returns the text to store and its meaning, or what is wrong.
pub(super) fn parse(expression: &str) -> Result<(String, croner::Cron), String> {
    let words: Vec<_> = expression.split_whitespace().collect();
    let written = words.join(" ");
    if let [name] = words[..]
        && name.starts_with('@')
        && !name.eq_ignore_ascii_case("@every")
    {
        let parsed = parse_strictly(name)?;
        return Ok((written, parsed));
    }

    let texts = field_texts(&words)?;
    let rewritten: Vec<_> = with_fields(texts).map(|(field, text)| field.rewrite(text)).collect();
    let rewritten = rewritten.join(" ");
    let parsed = parse_strictly(&rewritten).map_err(|why| describe_fields(texts).unwrap_or(why))?;

    // Another text would count as a change of the schedule, so the author's case is kept where it can be.
    let stored = if rewritten.eq_ignore_ascii_case(&written) {
        written
    } else {
        rewritten
    };
    Ok((stored, parsed))
}

/// Returns the five or six fields among the words of an expression. For a form of another scheduler, the error says
/// what to do instead.
fn field_texts<'a>(words: &'a [&'a str]) -> Result<&'a [&'a str], String> {
    let first = words.first().map(|first| first.to_ascii_uppercase()).unwrap_or_default();
    if first.starts_with("CRON_TZ=") || first.starts_with("TZ=") {
        return Err("the time zone is no part of it: set that with `--zone` or `Cron::zone`".into());
    }
    if first == "@EVERY" {
        return Err("an interval is none: use `--every` or `dchan::every`".into());
    }

    if words.iter().any(|word| word.starts_with(',') || word.ends_with(',')) {
        return Err("a comma must stand between two values, without spaces".into());
    }

    match words {
        // A seventh field is the year, and "any year" can be left out.
        [_, _, _, _, _, _, "*"] => Ok(&words[..6]),
        // `?` belongs in a day field. In these places, it shows that the first field is the minute, and the last a year.
        [_, _, _, _, "?", _] | [_, _, "?", _, _, _] | [_, _, _, _, _, _, _] => {
            Err("it cannot have a year or a command, and a sixth field is the second, in front"
                .into())
        }
        [_, _, _, _, _] | [_, _, _, _, _, _] => Ok(words),
        _ => Err(format!("it has {} fields", words.len())),
    }
}

/// Says what is wrong with the first invalid field. croner does not name it, so each is parsed alone among wildcards.
fn describe_fields(texts: &[&str]) -> Option<String> {
    for (at, (field, text)) in with_fields(texts).enumerate() {
        let rewritten = field.rewrite(text);
        let mut alone = vec!["*"; texts.len()];
        alone[at] = &rewritten;
        if let Err(why) = parse_strictly(&alone.join(" ")) {
            let mut problem = field.describe(text, &why);
            // The author may have meant the last word as something else, as in a line of a crontab.
            if texts.len() == FIELDS.len() {
                problem +=
                    ". Of six fields, the first is the second, and none is a year or a command";
            }
            return Some(problem);
        }
    }
    None
}

/// Returns the meaning of an expression that any release has stored.
pub(super) fn parse_stored(expression: &str) -> Result<croner::Cron, String> {
    let Some((others, weekdays)) = expression.rsplit_once(' ') else {
        return parse_strictly(expression);
    };

    // Up to version 5.1.1, croner ignored any text between a weekday and a final `L`, so `5#2L` and `5LL` meant `5#L`.
    let mut items = Vec::new();
    for item in weekdays.to_ascii_uppercase().split(',') {
        match item.split_once(['#', 'L']) {
            Some((days, _)) if item.ends_with('L') => items.push(format!("{days}#L")),
            _ => items.push(item.into()),
        }
    }
    parse_strictly(&format!("{others} {}", items.join(",")))
}

/// Parses an expression with croner alone, without rewriting it.
fn parse_strictly(expression: &str) -> Result<croner::Cron, String> {
    let parser = CronParser::builder()
        .year(Year::Disallowed)
        .fixed_time_rule(FixedTimeRule::NoWildcard);
    parser.build().parse(expression).map_err(|error| error.to_string())
}

/// Pairs five or six texts with their fields.
pub(super) fn with_fields<'a>(
    texts: &[&'a str],
) -> impl Iterator<Item = (&'static Field, &'a str)> {
    FIELDS[FIELDS.len().saturating_sub(texts.len())..]
        .iter()
        .zip(texts.iter().copied())
}

impl Field {
    /// Returns the text of this field in a form that croner takes, as far as there is one.
    fn rewrite(&self, text: &str) -> String {
        let mut text = text.to_ascii_uppercase();
        // croner knows only the first three letters of a name.
        for name in self.names {
            text = text.replace(name, &name[..3]);
        }

        // A `+` before the weekday is no part of the first item.
        let (sign, list) = match text.strip_prefix('+') {
            Some(list) => ("+", list),
            None => ("", text.as_str()),
        };
        let items: Vec<_> = list
            .split(',')
            .map(|item| self.rewrite_item(item).unwrap_or_else(|| item.into()))
            .collect();
        format!("{sign}{}", items.join(","))
    }

    /// Rewrites a step from one value, or a range that wraps. Returns `None` for anything else.
    fn rewrite_item(&self, item: &str) -> Option<String> {
        let (range, step) = item.split_once('/').unwrap_or((item, "1"));
        let step: usize = step.parse().ok().filter(|step| *step > 0)?;

        if !range.contains('-') {
            // A single value without a step stays as it is.
            if range == item {
                return None;
            }

            // `5/15` becomes `5-59/15`, and `0/15` becomes `*/15`.
            let start = self.value(range)?;
            if start == self.first {
                return Some(format!("*/{step}"));
            }
            return Some(format!("{start}-{}/{step}", self.last));
        }

        let (start, end) = self.wrapping_range(range)?;

        // Schedulers disagree on steps across the end of a week, a month or a year.
        let is_date = self.name == DAY.name || !self.names.is_empty();
        if step > 1 && is_date {
            return None;
        }

        // `22-2` becomes `22-23,0-2`. A range with a step, or from Sunday as 7, becomes a list of its values.
        if step == 1 && start <= self.last {
            return Some(format!("{start}-{},{}-{end}", self.last, self.first));
        }
        let values = (start..=self.last).chain(self.first..=end).step_by(step);
        let values: Vec<_> = values.map(|value| value.to_string()).collect();
        Some(values.join(","))
    }

    /// Returns the start and the end of a range, if it wraps.
    fn wrapping_range(&self, range: &str) -> Option<(u32, u32)> {
        let (start, end) = range.split_once('-')?;
        // At the end of a range, croner reads Sunday as 7.
        if end == "SUN" {
            return None;
        }

        let start = self.value(start)?;
        let end = self.value(end)?;
        (start > end).then_some((start, end))
    }

    /// Reads a number or a short name. Sunday may also be 7.
    fn value(&self, text: &str) -> Option<u32> {
        let named = self.names.iter().zip(self.first..).find(|(name, _)| name[..3] == *text);
        let value: u32 = match named {
            Some((_, value)) => value,
            None => text.parse().ok()?,
        };
        (self.first..=self.highest()).contains(&value).then_some(value)
    }

    /// Returns the highest number that may be written, which is 7 for the day of the week.
    fn highest(&self) -> u32 {
        self.last + u32::from(self.name == WEEKDAY.name)
    }

    /// Returns the error for a text of this field that croner has refused with the message `why`.
    fn describe(&self, text: &str, why: &str) -> String {
        if let Some(why) = self.rewrite(text).split(',').find_map(|item| self.refuse_range(item)) {
            return format!("the {} is {text:?}, but {why}", self.name);
        }

        // Only the last clause of croner's message is kept.
        let why = why.rsplit(": ").next().unwrap_or(why).trim_end_matches('.');
        format!(
            "the {} is {text:?}, but ranges from {} to {}: {why}",
            self.name,
            self.first,
            self.highest()
        )
    }

    /// Explains a range that some schedulers take, and that is not rewritten.
    fn refuse_range(&self, item: &str) -> Option<&'static str> {
        let range = item.split('/').next()?;
        if range.ends_with("-L") && self.name == DAY.name {
            return Some("a range cannot end with `L`: write 31");
        }
        self.wrapping_range(range)?;
        Some("schedulers disagree on steps in a range that wraps: list the values")
    }
}
