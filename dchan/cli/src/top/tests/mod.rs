//! Draws a cluster with troubles, and presses keys.

mod keys;
mod picture;
mod sizes;
mod topics_and_batches;

use dchan::overview::Snapshot;
use ratatui::{
    Terminal,
    backend::TestBackend,
    buffer::Buffer,
    style::{Color, Modifier},
};

use super::{
    draw::draw,
    look::Capabilities,
    once::{report, to_text},
    state::{State, TimedSnapshot},
};

const CAPABILITIES: Capabilities = Capabilities { is_utf8: true, has_colour: true };

fn news(snapshot: Snapshot) -> TimedSnapshot {
    TimedSnapshot { snapshot, at: "16:49:30 UTC".into() }
}

/// A cluster with troubles.
fn snapshot() -> Snapshot {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/overview/shop.json");
    serde_json::from_str(&std::fs::read_to_string(path).unwrap()).unwrap()
}

pub(super) fn shop() -> State {
    State::new(news(snapshot()), CAPABILITIES)
}

/// What a terminal of that size shows.
fn screen(state: &State, columns: u16, lines: u16) -> Buffer {
    let mut terminal = Terminal::new(TestBackend::new(columns, lines)).unwrap();
    terminal.draw(|frame| draw(state, frame.buffer_mut())).unwrap();
    terminal.backend().buffer().clone()
}

/// The lines of a terminal of that size.
fn text(state: &State, columns: u16, lines: u16) -> Vec<String> {
    let buffer = screen(state, columns, lines);
    let line = |y| (0..columns).map(|x| buffer[(x, y)].symbol()).collect::<String>();
    (0..lines).map(|y| line(y).trim_end().to_owned()).collect()
}

#[test]
fn a_small_screen_shows_troubles_and_a_table() {
    const SHOWN: &str = "\
shop  2 critical, 3 warnings                                        16:49:30 UTC
!! gpu4:7000 fails every job of pictures
   → Fix or restart that worker, then retry the failed jobs.
!! web1:7000 has not responded for 14 s
   → Check that its process is running and that its host is reachable.
!  pictures has a growing backlog of 100k jobs
   → Start 3 more workers.
!  price is slow: its p99 latency is 480 ms
   → Start another server.
!  1.2k jobs of mails are waiting for a retry
   → Fix the reported error. The jobs stay in the queue and are retried.

   QUEUES, CHANNELS 7  out/s  waiting  oldest  running  delayed  failed  workers
!! pictures              7.1     100k   3.2 h       16        0      38        4
!  mails                   0        0       0        0     1.2k       0        1
   clicks                28k      310                                 0        1
   invoices              2.1        0       0        2        0       0        1
   orders                412        0                                 0        2
   settings                0        0                                 0        1
   thumbnails              0        0       0        0        0       0        1



 Tab services, nodes  ↑↓ Enter open  / filter  s sort  f freeze  ? help  q quit";
    assert_eq!(text(&shop(), 80, 24).join("\n"), SHOWN);
}

#[test]
fn without_troubles_the_first_line_says_so() {
    let mut calm = snapshot();
    calm.troubles.clear();
    let shown = text(&State::new(news(calm), CAPABILITIES), 80, 24);
    assert!(shown[0].starts_with("shop  no problems "), "{shown:?}");
    assert!(shown[1].is_empty() && shown[2].starts_with("   QUEUES, CHANNELS 7 "), "{shown:?}");
}

#[test]
fn what_users_write_stays_text_and_moves_no_column() {
    const NAMES: [&str; 7] = [
        "\x1b[2J\n\u{7}",
        "\u{202e}gnp.exe\u{200f}",
        "漢字漢字漢字漢字漢字漢字",
        "🦀🦀 👩\u{200d}🚀",
        "e\u{301}\u{301}\u{301}e\u{301}",
        "\"it's\" <b>&amp;",
        "עברית عربي",
    ];
    let mut odd = snapshot();
    for (channel, name) in odd.channels.iter_mut().zip(NAMES) {
        channel.name = name.into();
    }
    for (trouble, name) in odd.troubles.iter_mut().zip(NAMES) {
        trouble.what = name.into();
    }
    let state = State::new(news(odd), CAPABILITIES);
    for (columns, lines) in [(80, 24), (120, 40), (33, 20)] {
        let shown = screen(&state, columns, lines);
        assert!(shown.content.iter().all(|cell| !cell.symbol().contains(|char: char| {
            char.is_control()
                || ['\u{200b}', '\u{200e}', '\u{200f}'].contains(&char)
                || ('\u{202a}'..='\u{202e}').contains(&char)
        })));
    }
    // The cells behind the names are as before, in another order.
    let numbers = |state: &State| {
        let shown = screen(state, 80, 24);
        let behind = |y| (21..80).map(|x| shown[(x, y)].symbol()).collect::<String>();
        let mut numbers: Vec<_> = (13..20).map(behind).collect();
        numbers.sort();
        numbers
    };
    assert_eq!(numbers(&state), numbers(&shop()));
}

#[test]
fn old_news_are_called_old() {
    let mut state = shop();
    state.set_stale();
    let shown = screen(&state, 80, 24);
    assert!(text(&state, 80, 24)[0].starts_with("!! Stale data: no update since 16:49:30 UTC"));
    assert!((0..80).all(|x| shown[(x, 0)].modifier.contains(Modifier::REVERSED)));
    state.update(news(snapshot()));
    assert!(text(&state, 80, 24)[0].starts_with("shop  2 critical"));
}

#[test]
fn a_terminal_gets_only_what_it_can_show() {
    let state = State::new(news(snapshot()), Capabilities { is_utf8: false, has_colour: false });
    let shown = screen(&state, 120, 40);
    assert!(
        shown
            .content
            .iter()
            .all(|cell| cell.symbol().is_ascii() && cell.fg == Color::Reset)
    );
    let shown = text(&state, 120, 40).join("\n");
    assert!(shown.contains("pictures -> Fix") && !shown.contains("last hour"), "{shown}");
}

#[test]
fn a_report_has_everything() {
    let mut snapshot = snapshot();
    snapshot.channels[0].name = "漢".repeat(50);
    let lines = report(&news(snapshot), CAPABILITIES);
    let text = lines.iter().map(|line| to_text(line, false) + "\n").collect::<String>();
    assert!(
        text.starts_with("shop at 16:49:30 UTC: 2 critical, 3 warnings\n\n!! gpu4:7000 fails"),
        "{text}"
    );
    assert!(text.contains(&"漢".repeat(50)) && !text.contains(['…', '\x1b', '▁']), "{text}");
    assert!(
        text.contains("\n   Jobs arrive at 12/s and complete at 7.1/s.")
            && text.contains("\n   gpu3:7000  ")
    );

    // The environment of the test may have `NO_COLOR`.
    ratatui::crossterm::style::force_color_output(true);
    let critical = |text| format!("\x1b[38;5;9m\x1b[1m{text}\x1b[0m");
    assert_eq!(
        to_text(&lines[2], true),
        critical("!! ") + &critical("gpu4:7000 fails every job of pictures")
    );
}
