use ratatui::{crossterm::event::KeyCode, style::Modifier};

use super::{super::state::State, screen, shop, text};

/// Whether a line is marked.
pub(super) fn has_mark(state: &State, columns: u16, lines: u16) -> bool {
    let shown = screen(state, columns, lines);
    shown.content.iter().any(|cell| cell.modifier.contains(Modifier::REVERSED))
}

#[test]
fn the_marked_line_is_on_a_screen_of_any_size() {
    let mut state = shop();
    for on in [None, Some("channel/pictures"), Some("node/web1:7000")] {
        on.into_iter().for_each(|on| state.open(on.into()));
        for at in 0..state.page().selectables().len() {
            state.select(at);
            for (columns, lines) in [(1, 12), (20, 12), (80, 24), (120, 40), (300, 100)] {
                assert!(has_mark(&state, columns, lines), "{on:?} {at} {columns}x{lines}");
            }
        }
    }
}

#[test]
fn a_tiny_screen_shows_what_it_can() {
    let mut state = shop();
    for (columns, lines) in (0..30).flat_map(|columns| (0..12).map(move |lines| (columns, lines))) {
        screen(&state, columns, lines);
    }
    assert_eq!(text(&state, 20, 5)[0], "2 critical, 3 warni…");
    assert_eq!(text(&state, 20, 5)[1], "!! gpu4:7000 fails e");
    assert_eq!(text(&state, 20, 5)[4], " ? help  q quit");
    super::keys::press(&mut state, [KeyCode::Tab]);
    assert_eq!(text(&state, 20, 5)[3], "!  price");
}
