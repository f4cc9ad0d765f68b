//! The last line of the screen.

use dchan::overview::ChannelRow;
use ratatui::text::{Line, Span};

use super::{
    details::Entity,
    look::{self, Capabilities},
    row::Target,
    state::{Footer, State},
    tables::Table,
    text::{escaped, width},
};

/// Names the keys, or shows what the user types, is asked or told.
pub(super) fn footer(state: &State, columns: usize) -> Line<'static> {
    let look = state.look;
    match (&state.footer, &state.message) {
        (Footer::Question { text, .. }, _) => Line::styled(format!(" {text}"), look::BOLD),
        (Footer::Filter, _) => {
            let filter = Span::raw(format!(" /{}", escaped(&state.list.filter, look)));
            vec![filter, Span::styled(" ", look::MARKED), "  Enter apply  Esc clear".into()].into()
        }
        (Footer::Help, _) => Line::styled(" Press any key to go back", look::SOFT),
        (Footer::Keys, Some(message)) => {
            Line::styled(format!(" {}", escaped(message, look)), look::BOLD)
        }
        (Footer::Keys, None) => keys(&names(state), columns, look),
    }
}

/// What the keys do on this page. The last ones matter most.
fn names(state: &State) -> Vec<(&'static str, String)> {
    if state.opened().is_some() {
        return [vec![("?", "help".into())], of_queue(state), vec![("Esc", "back".into())]]
            .concat();
    }
    let others = Table::ALL.iter().filter(|table| **table != state.list.table);
    let others: Vec<_> = others.map(|table| table.title()).collect();
    let filter = match &*state.list.filter {
        "" => ("/", "filter".into()),
        filter => ("/", format!("{}  Esc clear", escaped(filter, state.look))),
    };
    let freeze = if state.is_frozen() { "resume" } else { "freeze" };
    let rest = [("s", "sort"), ("f", freeze), ("?", "help"), ("q", "quit")];
    let rest = rest.map(|(key, text)| (key, text.to_owned()));
    [("Tab", others.join(", ")), ("↑↓ Enter", "open".into()), filter]
        .into_iter()
        .chain(rest)
        .collect()
}

/// The keys that go through what is open and, if it is a queue, change it.
fn of_queue(state: &State) -> Vec<(&'static str, String)> {
    let pause = match state.thing() {
        Some(Entity::Channel(ChannelRow { paused: true, .. })) => ("p", "resume queue".into()),
        Some(Entity::Channel(ChannelRow { queue: true, .. })) => ("p", "pause queue".into()),
        _ => return vec![("↑↓ Enter", "open".into())],
    };
    let job = match state.target() {
        Some(Target::Job(job)) => job,
        Some(Target::Running { .. }) => {
            return vec![("c", "cancel".into()), pause, ("↑↓", String::new())];
        }
        _ => return vec![pause, ("↑↓ Enter", "open".into())],
    };
    let all = format!("all {} with this reason", job.count);
    vec![("r", "retry".into()), ("d", "discard".into()), ("R D", all), pause, ("↑↓", String::new())]
}

/// Leaves out the first ones until the others fit.
fn keys(names: &[(&'static str, String)], columns: usize, look: Capabilities) -> Line<'static> {
    let text = |text: &str| {
        if text.is_empty() {
            "  ".into()
        } else {
            format!(" {text}  ")
        }
    };
    let item = |(key, name): &(&str, String)| (look.spell(key), text(name));
    let mut items: Vec<_> = names.iter().map(item).collect();
    let wide = |items: &[(String, String)]| {
        items.iter().map(|(key, text)| width(key) + width(text)).sum::<usize>()
    };
    while wide(&items) > columns + 1 && !items.is_empty() {
        items.remove(0);
    }
    let spans = items
        .into_iter()
        .flat_map(|(key, text)| [Span::styled(key, look::BOLD), Span::styled(text, look::SOFT)]);
    Line::from_iter([Span::raw(" ")].into_iter().chain(spans))
}
