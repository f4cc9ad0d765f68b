//! What is wrong, why, and what to do: the same texts for the terminal, the page and JSON.

mod channels;
mod cluster;
mod lasting;
mod receivers;
mod services;
#[cfg(test)]
mod tests;

pub(super) use self::lasting::Lasting;
use super::{Snapshot, Trouble, parts::Parts};

/// All kinds of troubles. Of one level, the first ones are the worst.
const KINDS: [&str; 19] = [
    "no-leader",
    "fault",
    "queue-fault",
    "disk-full",
    "unreadable",
    "all-fail",
    "worker-fails",
    "no-workers",
    "holds-up",
    "silent",
    "founder-down",
    "field-names",
    "failed",
    "behind",
    "slow",
    "later",
    "stuck",
    "link",
    "paused",
];

/// To do now.
const NOW: u8 = 2;
/// To do soon.
const SOON: u8 = 1;

/// Everything that is wrong in this snapshot. Worst first.
pub(super) fn find(snapshot: &Snapshot, parts: &Parts<'_>) -> Vec<Trouble> {
    let mut troubles = cluster::find(snapshot, parts);
    troubles.extend(receivers::find(parts));
    for row in &snapshot.channels {
        troubles.extend(channels::find(row, parts.channels.get(&*row.name)));
    }
    for row in &snapshot.services {
        troubles.extend(services::find(row, parts.services.get(&*row.name)));
    }
    sort(&mut troubles);
    troubles
}

/// Puts the worst first. Those of one kind keep their order from one look to the next.
fn sort(troubles: &mut [Trouble]) {
    let place = |trouble: &Trouble| KINDS.iter().position(|kind| **kind == *trouble.kind);
    troubles.sort_by(|a, b| {
        let by_level = b.level.cmp(&a.level);
        by_level.then_with(|| (place(a), &a.on).cmp(&(place(b), &b.on)))
    });
}

impl Trouble {
    fn new(level: u8, kind: &str, what: String) -> Self {
        Self { level, kind: kind.into(), what, ..Self::default() }
    }

    fn on(mut self, table: &str, row: &str) -> Self {
        self.on.push(format!("{table}/{row}"));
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

/// The beginning of a reason, in quotes.
fn quoted(reason: &str) -> String {
    const MOST: usize = 100;
    let line = reason.trim().lines().next().unwrap_or_default();
    match line.char_indices().nth(MOST) {
        Some((end, _)) => format!("“{}…”", &line[..end]),
        None => format!("“{line}”"),
    }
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
        // There are more than four.
        _ => String::new(),
    }
}

/// `1 job waits`, `38 jobs of pictures wait`. `one`: what a single one is called. `of`: what follows that.
fn wait(number: u64, one: &str, of: &str) -> String {
    let verb = if number == 1 { "waits" } else { "wait" };
    format!("{}{of} {verb}", count(number, one))
}

/// `1 job`, `38 jobs`, `1.2k jobs`.
fn count(number: u64, one: &str) -> String {
    let plural = if number == 1 { "" } else { "s" };
    format!("{} {one}{plural}", super::units::short(number as f64))
}
