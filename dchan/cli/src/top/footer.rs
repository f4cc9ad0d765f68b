//! The last line of the screen.
//!
//! The keys depend on the page: the *first page* lists all channels, services and nodes, and `Enter` *opens* the page
//! of one of these *entities*.

use dchan::overview::ChannelRow;
use ratatui::text::{Line, Span};

use super::{
    details::Entity,
    look::{self, Capabilities},
    row::Target,
    state::{Footer, State},
    text::{escaped, width},
};

/// Lists the keys, or shows the filter that is being typed, a question or a message.
pub(super) fn footer(state: &State, columns: usize) -> Line<'static> {
    let terminal = state.terminal;
    match (&state.footer, &state.message) {
        (Footer::Question { text, .. }, _) => Line::styled(format!(" {text}"), look::BOLD),
        (Footer::Filter, _) => {
            let filter = Span::raw(format!(" /{}", escaped(&state.list.filter, terminal)));
            let cursor = Span::styled(" ", look::REVERSED);
            Line::from(vec![filter, cursor, Span::raw("  Enter apply  Esc clear")])
        }
        (Footer::Help, _) => Line::styled(" Press any key to go back", look::DIM),
        (Footer::Keys, Some(message)) => {
            Line::styled(format!(" {}", escaped(message, terminal)), look::BOLD)
        }
        (Footer::Keys, None) => hints_line(&hints(state), columns, terminal),
    }
}

/// One or more keys, and what they do.
struct KeyHint {
    keys: &'static str,
    /// Empty if the keys need no explanation.
    action: String,
}

impl KeyHint {
    fn new(keys: &'static str, action: impl Into<String>) -> Self {
        Self { keys, action: action.into() }
    }

    /// The keys, and the action with the two spaces before the next hint.
    fn spans(&self, terminal: Capabilities) -> [Span<'static>; 2] {
        let action = if self.action.is_empty() {
            "  ".to_owned()
        } else {
            format!(" {}  ", self.action)
        };
        [Span::styled(terminal.spell(self.keys), look::BOLD), Span::styled(action, look::DIM)]
    }
}

/// What the keys do on this page. The last hints matter most.
fn hints(state: &State) -> Vec<KeyHint> {
    if state.opened().is_none() {
        return first_page_hints(state);
    }

    let mut hints = vec![KeyHint::new("?", "help")];
    hints.extend(entity_hints(state));
    hints.push(KeyHint::new("Esc", "back"));
    hints
}

fn first_page_hints(state: &State) -> Vec<KeyHint> {
    let other_tables: Vec<_> = state
        .tables()
        .into_iter()
        .filter(|table| *table != state.list.table)
        .map(|table| table.title(&state.shown().snapshot))
        .collect();
    // With more than two names, the hint would not fit into 80 columns.
    let tab = if other_tables.len() > 2 {
        "next table".to_owned()
    } else {
        other_tables.join(", ")
    };
    let filter = match state.list.filter.as_str() {
        "" => "filter".to_owned(),
        filter => format!("{}  Esc clear", escaped(filter, state.terminal)),
    };
    let freeze = if state.is_frozen() { "resume" } else { "freeze" };

    vec![
        KeyHint::new("Tab", tab),
        KeyHint::new("↑↓ Enter", "open"),
        KeyHint::new("/", filter),
        KeyHint::new("s", "sort"),
        KeyHint::new("f", freeze),
        KeyHint::new("?", "help"),
        KeyHint::new("q", "quit"),
    ]
}

/// The keys that move through the page of the open entity and, if that is a queue, change the queue or the selected job.
fn entity_hints(state: &State) -> Vec<KeyHint> {
    let open = KeyHint::new("↑↓ Enter", "open");
    let pause = match state.entity() {
        Some(Entity::Channel(ChannelRow { paused: true, .. })) => KeyHint::new("p", "resume queue"),
        Some(Entity::Channel(ChannelRow { queue: true, .. })) => KeyHint::new("p", "pause queue"),
        _ => return vec![open],
    };

    // `Enter` opens nothing on a job.
    let arrows = KeyHint::new("↑↓", "");
    match state.target() {
        Some(Target::Job(job)) => vec![
            KeyHint::new("r", "retry"),
            KeyHint::new("d", "discard"),
            KeyHint::new("R D", format!("all {} with this reason", job.count)),
            pause,
            arrows,
        ],
        Some(Target::Running { .. }) => vec![KeyHint::new("c", "cancel"), pause, arrows],
        _ => vec![pause, open],
    }
}

/// Lines the hints up behind a space. Leaves out the first hints until the others fit.
fn hints_line(hints: &[KeyHint], columns: usize, terminal: Capabilities) -> Line<'static> {
    // The leading space takes a column, but the two spaces behind the last hint need not fit.
    let max_width = columns + 1;

    let mut shown: Vec<_> = hints.iter().map(|hint| hint.spans(terminal)).collect();
    while total_width(&shown) > max_width {
        shown.remove(0);
    }

    let mut spans = vec![Span::raw(" ")];
    spans.extend(shown.into_iter().flatten());
    Line::from(spans)
}

fn total_width(hints: &[[Span<'_>; 2]]) -> usize {
    hints.iter().flatten().map(|span| width(&span.content)).sum()
}
