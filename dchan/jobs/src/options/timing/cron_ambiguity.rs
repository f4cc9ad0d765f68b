//! Finds valid cron expressions that may not do what their authors mean.
//!
//! An expression is refused if crontab or Quartz would tick at other times, or if it asks for an interval that it cannot
//! keep. One that is merely unusual gets a warning.

use super::cron_syntax::{DAY, Field, WEEKDAY, with_fields};

/// Refuses an ambiguous expression, and says what to write instead. It must be valid, and as its author has written it.
pub(super) fn check(expression: &str) -> Result<(), String> {
    // A seventh field is the year, which can only be `*`.
    let texts: Vec<_> = expression.split_whitespace().take(6).collect();
    let [_, _, .., day, _, weekday] = texts[..] else {
        return Ok(());
    };

    for (field, text) in with_fields(&texts) {
        check_steps(field, text)?;
    }
    check_both_days(day, weekday)?;
    check_weekday_numbers(day, weekday)
}

/// Refuses a step that exceeds the range of its field, such as `*/90` for the minute.
fn check_steps(field: &Field, text: &str) -> Result<(), String> {
    let values = field.last - field.first + 1;
    for item in text.split(',') {
        if let Some((_, step)) = item.split_once('/')
            && step.parse().is_ok_and(|step: u32| step > values)
        {
            return Err(format!(
                "the step of `{item}` exceeds the {values} values of the {}, so only its first value would match. Write \
                 that value, or for a fixed interval use `--every` or `dchan::every`",
                field.name
            ));
        }
    }
    Ok(())
}

/// Refuses two restricted day fields, unless it is clear whether a day must match both or either.
fn check_both_days(day: &str, weekday: &str) -> Result<(), String> {
    let is_any = |text: &str| matches!(text.split(',').next(), Some("*" | "?"));
    if is_any(day) || is_any(weekday) || weekday.starts_with('+') {
        return Ok(());
    }

    // crontab demands both if one of the fields begins with `*`, and has neither `#` nor `W`.
    let for_either = if day.starts_with('*') {
        format!("write `{}`", without_star(&DAY, day))
    } else if weekday.starts_with('*') {
        format!("write `{}`", without_star(&WEEKDAY, weekday))
    } else if weekday.contains('#') || day.contains(['W', 'w']) {
        "declare two schedules".into()
    } else {
        return Ok(());
    };
    Err(format!(
        "must a day match both `{day}` and `{weekday}`, or either? For both, write `+{weekday}`. For either, {for_either}"
    ))
}

/// Spells the `*` at the beginning of a field's text as a range.
fn without_star(field: &Field, text: &str) -> String {
    text.replacen('*', &format!("{}-{}", field.first, field.last), 1)
}

/// Refuses numbered weekdays beside `?`, which shows that the expression may have been written for Quartz.
fn check_weekday_numbers(day: &str, weekday: &str) -> Result<(), String> {
    let values = || weekday.split([',', '-']);
    let has_number = values().any(|value| value.starts_with(|c: char| c.is_ascii_digit()));
    // Quartz has no weekday 0.
    let may_be_quartz = day == "?" && !values().any(|value| value == "0");
    if !has_number || !may_be_quartz {
        return Ok(());
    }

    Err(format!(
        "in the day of the week `{weekday}`, 1 would be Monday, whereas in Quartz it is Sunday. Write names such as \
         `MON`, or `*` in place of `?` if 1 is Monday"
    ))
}

/// Returns what is unusual about a valid expression.
pub(super) fn warnings(expression: &str) -> Vec<String> {
    let texts: Vec<_> = expression.split_whitespace().collect();
    let mut warnings: Vec<_> = texts.iter().filter_map(|text| list_warning(text)).collect();

    if let [_, _, .., day, _, _] = texts[..]
        && matches!(&*day.to_ascii_uppercase(), "29W" | "30W" | "31W")
    {
        warnings.push(format!(
            "`{day}` leaves out the months without that day. The last weekday of each month is `LW`"
        ));
    }
    warnings
}

/// Warns of a list that has `*`, or a range that ends where it begins.
fn list_warning(text: &str) -> Option<String> {
    if text.contains(',') && text.split(',').any(|item| item == "*") {
        return Some(format!("`{text}` matches every value, because it has `*`"));
    }

    let range = text.split(',').find(|item| {
        item.split_once('-').is_some_and(|(start, end)| start.eq_ignore_ascii_case(end))
    })?;
    Some(format!(
        "the range `{range}` has one value, whereas some schedulers read it as all values"
    ))
}
