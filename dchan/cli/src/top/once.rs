//! Prints a single report, for `--once` and `--json`.

use std::time::Duration;

use anyhow::anyhow;
use dchan::{Node, overview::Snapshot};
use dchan_core::internal::escape_json;
use ratatui::{backend::IntoCrossterm, text::Line};
use tokio::time::timeout;

use super::{
    clock, is_answered,
    look::{CRITICAL, Capabilities},
    state::TimedSnapshot,
    tables::Table,
    text::escaped,
    topics::subscriptions,
    troubles::{Form, summary},
};
use crate::{
    args::TopArgs,
    exit::{Exit, Failure},
    node::{shut_down, start_viewer},
    output::write_to_stdout,
    stop::Stop,
};

/// How long to look for a node: a script must not wait for ever.
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs `dchan top --once` and `--json`.
pub(super) async fn run(args: TopArgs, stop: Stop) -> Result<Exit, Failure> {
    let starting = timeout(START_TIMEOUT, start_viewer(&args.node, &stop)).await;
    let node = starting.map_err(|_| no_answer())??;
    let snapshot = stop.unless_stopped(complete_snapshot(&node)).await;
    shut_down(node).await;

    let timed = TimedSnapshot { snapshot: snapshot?, at: clock::now() };
    if !is_answered(&timed.snapshot) {
        return Err(own_stall(&timed.snapshot).unwrap_or_else(no_answer));
    }

    let output = if args.json {
        json(&timed.snapshot)?
    } else {
        text(&timed)
    };
    write_to_stdout(output, &stop).await?;

    let has_critical = timed.snapshot.troubles.iter().any(|trouble| trouble.level >= CRITICAL);
    Ok(if has_critical { Exit::Incomplete } else { Exit::Done })
}

fn no_answer() -> Failure {
    let error =
        anyhow!("no node responded: check the founders, the network and the load of this machine");
    Failure::new(Exit::Start, error)
}

/// Returns the failure of a process that has stalled, and may have missed the answers for that reason.
fn own_stall(snapshot: &Snapshot) -> Option<Failure> {
    let stall = snapshot.troubles.iter().find(|trouble| trouble.kind == "observer-stalled")?;
    Some(Failure::new(Exit::Start, anyhow!("{}. {}", stall.what, stall.todo)))
}

/// Waits for a snapshot that covers the whole cluster. A node that does not answer takes a few snapshots to be reported.
async fn complete_snapshot(node: &Node) -> Snapshot {
    let mut overview = node.overview();
    // Rates are known only from the second snapshot on.
    overview.next().await;

    loop {
        let snapshot = overview.next().await;
        if !overview.is_warming_up() {
            return snapshot;
        }
    }
}

fn json(snapshot: &Snapshot) -> Result<String, Failure> {
    match serde_json::to_string_pretty(snapshot) {
        Ok(text) => Ok(escape_json(text) + "\n"),
        Err(error) => Err(Failure::new(Exit::Broken, error)),
    }
}

/// The report as text, with colours if stdout is a terminal that has them.
fn text(timed: &TimedSnapshot) -> String {
    let terminal = Capabilities::of_terminal();
    report(timed, terminal)
        .iter()
        .map(|line| to_text(line, terminal.has_colour) + "\n")
        .collect()
}

/// All troubles and all rows, whatever the size of the terminal.
pub(super) fn report(timed: &TimedSnapshot, terminal: Capabilities) -> Vec<Line<'static>> {
    let TimedSnapshot { snapshot, at } = timed;
    let cluster = escaped(&snapshot.cluster, terminal);
    let mut lines: Vec<Line<'static>> =
        vec![format!("{cluster} at {at}: {}", summary(&snapshot.troubles)).into()];

    if !snapshot.troubles.is_empty() || !snapshot.hints.is_empty() {
        lines.push(Line::default());
    }
    for trouble in snapshot.troubles.iter().chain(&snapshot.hints) {
        lines.extend(Form::Whole.lines(trouble, false, terminal));
    }

    // The empty filter matches all rows.
    let mut grids = Vec::from(Table::ALL.map(|table| table.grid(snapshot, "", terminal)));
    grids.push(subscriptions(&snapshot.channels, terminal));
    for grid in grids {
        if !grid.rows.is_empty() {
            lines.push(Line::default());
            lines.extend(grid.report_lines(terminal));
        }
    }

    lines
}

/// Returns a line as text, without spaces at its end. With `has_colour`, escape sequences carry its styles.
pub(super) fn to_text(line: &Line<'_>, has_colour: bool) -> String {
    let mut text = String::new();
    for span in &line.spans {
        let style = line.style.patch(span.style).into_crossterm();
        // Escape sequences around a blank span would keep it from being trimmed at the end of the line.
        let is_blank = span.content.trim().is_empty();

        if has_colour && !is_blank {
            text += &style.apply(&span.content).to_string();
        } else {
            text.push_str(&span.content);
        }
    }

    text.trim_end().into()
}
