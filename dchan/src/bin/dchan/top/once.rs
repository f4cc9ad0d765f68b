//! Prints a single report, for `--once` and `--json`.

use std::{io::IsTerminal, time::Duration};

use anyhow::anyhow;
use dchan::{Node, overview::Snapshot};
use ratatui::{
    style::{Color, Modifier, Style},
    text::Line,
};
use tokio::time::timeout;

use super::{
    clock, is_answered,
    look::Capabilities,
    state::TimedSnapshot,
    tables::Table,
    text::escaped,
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
    let snapshot = stop.unless_requested(complete_snapshot(&node)).await;
    shut_down(node).await;
    let news = TimedSnapshot { snapshot: snapshot?, at: clock::now() };
    if !is_answered(&news.snapshot) {
        return Err(no_answer());
    }
    write_to_stdout(if args.json { json(&news.snapshot)? } else { text(&news) }, &stop).await?;
    let is_urgent = news.snapshot.troubles.iter().any(|trouble| trouble.level > 1);
    Ok(if is_urgent { Exit::NotAllTaken } else { Exit::Done })
}

fn no_answer() -> Failure {
    Failure::new(Exit::Start, anyhow!("no node responded"))
}

/// Rates are known from the second snapshot on. A node that does not answer takes a few more to be reported.
async fn complete_snapshot(node: &Node) -> Snapshot {
    let mut overview = node.overview();
    overview.next().await;
    loop {
        let snapshot = overview.next().await;
        if !overview.is_warming_up() {
            return snapshot;
        }
    }
}

fn json(snapshot: &Snapshot) -> Result<String, Failure> {
    let text = serde_json::to_string_pretty(snapshot);
    text.map(|text| text + "\n").map_err(|error| Failure::new(Exit::Broken, error))
}

/// The text for the stdout of this process.
fn text(news: &TimedSnapshot) -> String {
    let look = Capabilities::of_terminal();
    let has_colour = look.has_colour && std::io::stdout().is_terminal();
    report(news, look).iter().map(|line| to_text(line, has_colour) + "\n").collect()
}

/// All troubles and all rows, whatever the size of the terminal.
pub(super) fn report(
    TimedSnapshot { snapshot, at }: &TimedSnapshot,
    look: Capabilities,
) -> Vec<Line<'static>> {
    let cluster = escaped(&snapshot.cluster, look);
    let mut lines = vec![format!("{cluster} at {at}: {}", summary(&snapshot.troubles)).into()];
    let troubles: Vec<_> = snapshot.troubles.iter().chain(&snapshot.hints).collect();
    if !troubles.is_empty() {
        lines.push(Line::default());
    }
    lines.extend(troubles.iter().flat_map(|trouble| Form::Whole.lines(trouble, false, look)));
    let grids = Table::ALL.iter().map(|table| table.grid(snapshot, "", look));
    for grid in grids.filter(|grid| !grid.rows.is_empty()) {
        lines.push(Line::default());
        lines.extend(grid.whole(look));
    }
    lines
}

/// A line without spaces at its end.
pub(super) fn to_text(line: &Line<'_>, has_colour: bool) -> String {
    let spans = line.spans.iter().map(|span| {
        let style = line.style.patch(span.style);
        match codes(style).filter(|_| has_colour && !span.content.trim().is_empty()) {
            Some(codes) => format!("\x1b[{codes}m{}\x1b[0m", span.content),
            None => span.content.to_string(),
        }
    });
    spans.collect::<String>().trim_end().into()
}

/// The codes that terminals know the style by. `None` for plain text.
fn codes(style: Style) -> Option<String> {
    let colour = match style.fg {
        Some(Color::Yellow) => Some("33"),
        Some(Color::LightRed) => Some("91"),
        _ => None,
    };
    let has = |modifier| style.add_modifier.contains(modifier);
    let codes = [has(Modifier::BOLD).then_some("1"), has(Modifier::DIM).then_some("2"), colour];
    let codes: Vec<_> = codes.into_iter().flatten().collect();
    (!codes.is_empty()).then(|| codes.join(";"))
}
