//! Detects problems in a snapshot. The terminal, the web page and the JSON output share the descriptions and advice.
//!
//! A `Trouble` is built in steps. `new` says what is wrong, `why` gives the evidence, and `todo` the advice. `on` names
//! the affected rows of the display, and `cells` the columns to highlight in them.

mod absent;
mod batches;
mod causes;
mod certificates;
mod channels;
mod clocks;
mod cluster;
mod commands;
mod failures;
mod kind;
mod lasting;
mod moves;
mod observer;
mod outboxes;
mod receivers;
mod replicated;
mod room;
mod services;
mod shared_name;
#[cfg(test)]
mod tests;
mod topics;
mod workers;

use std::time::Duration;

use dchan_core::internal::{counted, plural, shell_quoted, shortened};

use self::kind::Severity;
pub(super) use self::{
    absent::is_undecided, causes::merge_effects, kind::Kind, lasting::Debouncer,
    observer::blame_stall,
};
use super::{
    Snapshot, Trouble,
    other_channels::{MAX_CHANNELS, OTHER_CHANNELS},
    parts::Parts,
};

/// The level of a problem that needs action now.
const CRITICAL: u8 = 2;
/// The level of a problem that needs attention soon.
const WARNING: u8 = 1;

/// The level of advice that is no problem.
const HINT: u8 = 0;

/// For so long after a graceful shutdown, a node may only be restarting, so what it is missed for is only a warning.
const RESTART_TIME: Duration = Duration::from_secs(300);

/// Returns all problems in the snapshot, the most severe first.
pub(super) fn find(snapshot: &Snapshot, parts: &Parts<'_>) -> Vec<Trouble> {
    let mut troubles = cluster::find(snapshot, parts);
    troubles.extend(absent::lost(snapshot, parts));
    troubles.extend(replicated::find(snapshot, parts));
    troubles.extend(moves::find(parts));
    troubles.extend(shared_name::find(parts));
    troubles.extend(commands::find(parts));
    troubles.extend(clocks::find(parts));
    troubles.extend(certificates::find(parts));
    troubles.extend(receivers::find(parts));
    troubles.extend(topics::find(&snapshot.topics));
    troubles.extend(batches::find(&snapshot.batches));
    troubles.extend(snapshot.outboxes.iter().flat_map(outboxes::find));
    for row in &snapshot.channels {
        troubles.extend(channels::find(row, parts.channels.get(&*row.name)));
    }
    for row in &snapshot.services {
        troubles.extend(services::find(row, parts.services.get(&*row.name)));
    }

    moves::name_pauses(&mut troubles, parts);
    room::name_set_aside(&mut troubles, parts);
    sort(&mut troubles);
    troubles
}

/// Returns the advice about things that are no problem yet.
pub(super) fn hints(parts: &Parts<'_>) -> Vec<Trouble> {
    let mut hints = moves::hints(parts);
    hints.extend(room::set_aside(parts));
    hints
}

/// Returns the hint that explains the sum of the channels that are not listed.
pub(super) fn many_channels(summed: usize) -> Trouble {
    let channels = counted(summed as u64, "channel");
    let what = format!("the row {OTHER_CHANNELS} is the sum of at least {channels}");
    Trouble::new(Kind::ManyChannels, what)
        .on("channel", OTHER_CHANNELS)
        .why(format!("Only {MAX_CHANNELS} channels are listed: those with problems, and then the busiest."))
        .todo("For a channel for each room or user, consider subjects, which cost the founders nothing.")
}

/// Sorts by severity. Problems of one kind keep their order from one snapshot to the next.
fn sort(troubles: &mut [Trouble]) {
    troubles.sort_by(|a, b| {
        let by_level = b.level.cmp(&a.level);
        by_level.then_with(|| (Kind::of(a), &a.on).cmp(&(Kind::of(b), &b.on)))
    });
}

impl Trouble {
    fn new(kind: Kind, what: String) -> Self {
        let level = match kind.severity() {
            Severity::Critical => CRITICAL,
            Severity::WarningOrCritical | Severity::Warning => WARNING,
            Severity::Hint => HINT,
        };
        Self { level, kind: kind.name().into(), what, ..Self::default() }
    }

    fn is(&self, kind: Kind) -> bool {
        self.kind == kind.name()
    }

    /// Raises a warning to a critical problem. Its kind must allow that, so that the manual says so.
    fn critical_if(mut self, is_critical: bool) -> Self {
        debug_assert_eq!(Kind::of(&self).map(Kind::severity), Some(Severity::WarningOrCritical));
        if is_critical {
            self.level = CRITICAL;
        }
        self
    }

    /// Adds an affected row. `table` is `channel`, `service`, `outbox` or `node`.
    fn on(mut self, table: &str, row: &str) -> Self {
        self.on.push(format!("{table}/{row}"));
        self
    }

    /// Iterates over the affected rows of one table.
    fn rows<'a>(&'a self, table: &'a str) -> impl Iterator<Item = &'a str> {
        self.on.iter().filter_map(move |row| row.strip_prefix(table)?.strip_prefix('/'))
    }

    fn on_each(mut self, table: &str, rows: &[&str]) -> Self {
        for row in rows {
            self = self.on(table, row);
        }
        self
    }

    fn cells(mut self, cells: &[&str]) -> Self {
        self.cells = cells.iter().map(|cell| (*cell).into()).collect();
        self
    }

    fn why(mut self, why: impl Into<String>) -> Self {
        self.why = why.into();
        self
    }

    fn todo(mut self, todo: impl Into<String>) -> Self {
        self.todo = todo.into();
        self
    }
}

/// Returns the beginning of a reason, in quotes. If the reason has several lines, the last one is included, because it
/// ends a traceback.
fn quoted(reason: &str) -> String {
    const MAX_CHARS: usize = 100;

    let mut lines = reason.trim().lines();
    let first = shortened(lines.next().unwrap_or_default(), MAX_CHARS);
    match lines.next_back() {
        Some(last) => format!("“{first} … {}”", shortened(last.trim(), MAX_CHARS)),
        None => format!("“{first}”"),
    }
}

/// Returns the command `dchan jobs` for a queue.
fn jobs_command(queue: &str, options: &[&str]) -> String {
    queue_command("jobs", queue, options)
}

/// Returns a command that takes the name of a queue, in a form that is safe to paste into a shell.
fn queue_command(command: &str, queue: &str, options: &[&str]) -> String {
    let name = shell_quoted(queue);

    let mut words = vec!["dchan", command];
    if queue.starts_with('-') {
        // The name would be taken for an option.
        words.extend(options);
        words.extend(["--", name.as_str()]);
    } else {
        words.push(&name);
        words.extend(options);
    }
    words.join(" ")
}

/// `a`, `a and b`, `a, b and c`, or `a, b, c and 7 more`.
fn list(names: &[&str]) -> String {
    match names {
        [] => String::new(),
        [one] => (*one).into(),
        [first @ .., last] if names.len() <= 4 => format!("{} and {last}", first.join(", ")),
        [first, second, third, rest @ ..] => {
            format!("{first}, {second}, {third} and {} more", rest.len())
        }
        // Not reached: the arms above cover every length, but the compiler does not evaluate guards.
        _ => String::new(),
    }
}

/// `1 job is waiting`, `38 jobs of pictures are waiting`. `noun` is singular, and `suffix` follows it.
fn are_waiting(number: u64, noun: &str, suffix: &str) -> String {
    let verb = if number == 1 { "is waiting" } else { "are waiting" };
    format!("{}{suffix} {verb}", count(number, noun))
}

/// `1 job`, `38 jobs`, `1.2k jobs`.
fn count(number: u64, noun: &str) -> String {
    format!("{} {}", super::units::short(number as f64), plural(number, noun))
}
