//! Draws the screen.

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

/// Draws everything.
pub(super) fn draw(state: &State, buffer: &mut Buffer) {
    let area = buffer.area;
    let (columns, height) = (usize::from(area.width), usize::from(area.height));
    let mut lines = vec![head(state, columns)];
    lines.extend(match state.footer {
        Footer::Help => help::lines(state.look),
        _ => Body::new(state, columns, height.saturating_sub(2)).lines(),
    });
    lines.resize(height.saturating_sub(1), Line::default());
    lines.push(footer(state, columns));
    for (line, y) in lines.iter().zip(area.top()..area.bottom()) {
        buffer.set_line(area.left(), y, line, area.width);
    }
    if !state.look.has_colour {
        buffer.set_style(area, Style::new().fg(Color::Reset));
    }
}

/// The first line: what this is, how it is, and when.
fn head(state: &State, columns: usize) -> Line<'static> {
    let (at, look) = (&state.news().at, state.look);
    if state.is_old() && !state.is_frozen() {
        let text = format!("!! Stale data: no update since {at}");
        return Line::styled(
            fill(&text, columns, Side::Left, look),
            look::of_level(2).patch(look::MARKED),
        );
    }
    let (name, note) = title(state);
    let mut right = match state.opened() {
        _ if state.is_frozen() => format!("  frozen  {at}"),
        Some(_) => format!("  Esc back  {at}"),
        None => format!("  {at}"),
    };
    // The note matters more than the time.
    if width(&note) + width(&right) > columns {
        right.clear();
    }
    let room = columns - width(&right);
    let name = cut(&name, room.saturating_sub(width(&note)), look);
    let note = if name.is_empty() { note.trim_start() } else { &note };
    let note = fill(note, room - width(&name), Side::Left, look);
    vec![Span::styled(name, look::BOLD), note.into(), Span::styled(right, look::SOFT)].into()
}

/// The cluster or what is open, and a note about it.
fn title(state: &State) -> (String, String) {
    let snapshot = &state.news().snapshot;
    let (name, note) = match state.opened() {
        None => (&*snapshot.cluster, &*summary(&snapshot.troubles)),
        Some(on) => (
            on.split_once('/').map_or(on, |(_, name)| name),
            state.thing().map_or("no longer exists", Entity::kind),
        ),
    };
    (escaped(name, state.look), format!("  {note}"))
}
