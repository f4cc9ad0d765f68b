//! Draws the screen.
//!
//! The *open entity* is the channel, service or node whose page is shown. The *first page*, which lists them all, has
//! none. The screen is *frozen* while the user holds a snapshot with `f`, and *stale* if no node has answered for a
//! while.

use ratatui::{
    buffer::Buffer,
    style::{Color, Style},
    text::{Line, Span},
};

use super::{
    body::Body,
    details::Entity,
    footer::footer,
    help, look,
    state::{Footer, State},
    text::{Side, cut, escaped, fill, width},
    troubles::summary,
};

/// Draws the header, the page or the help below it, and the footer.
pub(super) fn draw(state: &State, buffer: &mut Buffer) {
    let area = buffer.area;
    let columns = usize::from(area.width);
    let height = usize::from(area.height);

    let body = match state.footer {
        Footer::Help => help::lines(state.terminal),
        // The header and the footer take one line each.
        _ => Body::new(state, columns, height.saturating_sub(2)).lines(),
    };

    let mut lines = vec![header(state, columns)];
    lines.extend(body);
    // The body is padded or cut, so that the footer is the last line of the screen.
    lines.resize(height.saturating_sub(1), Line::default());
    lines.push(footer(state, columns));

    for (line, y) in lines.iter().zip(area.top()..area.bottom()) {
        buffer.set_line(area.left(), y, line, area.width);
    }
    if !state.terminal.has_colour {
        buffer.set_style(area, Style::new().fg(Color::Reset));
    }
}

/// The first line: the name of the cluster or of the open entity, a note on its state, and the time of the snapshot.
fn header(state: &State, columns: usize) -> Line<'static> {
    let at = &state.shown().at;
    let terminal = state.terminal;

    // A frozen screen is old on purpose.
    if state.is_stale() && !state.is_frozen() {
        let text = format!("!! Stale data: no update since {at}");
        let style = look::of_level(look::CRITICAL).patch(look::REVERSED);
        return Line::styled(fill(&text, columns, Side::Left, terminal), style);
    }

    let name = escaped(title(state), terminal);
    let note = format!("  {}", note(state));
    let mut right = if state.is_frozen() {
        format!("  frozen  {at}")
    } else if state.opened().is_some() {
        format!("  Esc back  {at}")
    } else {
        format!("  {at}")
    };

    // On a narrow screen, the note matters more than the time and the name.
    if width(&note) + width(&right) > columns {
        right.clear();
    }
    let left_width = columns - width(&right);
    let name = cut(&name, left_width.saturating_sub(width(&note)), terminal);
    let note = if name.is_empty() { note.trim_start() } else { &note };
    let padded_note = fill(note, left_width - width(&name), Side::Left, terminal);

    Line::from(vec![
        Span::styled(name, look::BOLD),
        Span::raw(padded_note),
        Span::styled(right, look::DIM),
    ])
}

/// The name of the open entity, or that of the cluster on the first page.
fn title(state: &State) -> &str {
    match state.opened() {
        Some(path) => path.split_once('/').map_or(path, |(_, name)| name),
        None => &state.shown().snapshot.cluster,
    }
}

/// What the open entity is, or how many problems the cluster has on the first page.
fn note(state: &State) -> String {
    if state.opened().is_none() {
        return summary(&state.shown().snapshot.troubles);
    }

    state.entity().map_or("no longer exists", Entity::kind).into()
}
