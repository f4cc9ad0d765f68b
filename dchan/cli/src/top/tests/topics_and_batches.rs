use dchan::overview::Snapshot;
use ratatui::crossterm::event::KeyCode;
use serde_json::{from_value, json};

use super::{
    CAPABILITIES, State, keys::press, news, report, sizes::has_mark, snapshot, text, to_text,
};

fn with_topics_and_batches() -> Snapshot {
    let topics =
        json!([{ "name": "paid\n", "published": 1240, "unrouted": 3, "published_ago": 2 }]);
    let batches = json!([
        { "id": "a1", "queue": "rows", "total": 900, "done": 896, "failed": 2, "removed": 1, "closed": true },
        { "id": "b2", "queue": "rows", "total": 4, "done": 4, "idle": 120 },
    ]);
    let dispatch = json!({
        "subscriptions": [{ "pattern": "order.*", "may_miss": true, "missed": 7 }, { "pattern": "refund" }],
        "subscription_count": 30,
    });

    let mut snapshot = snapshot();
    snapshot.topics = from_value(topics).unwrap();
    snapshot.batches = from_value(batches).unwrap();
    snapshot.batch_count = 500;
    let mails = snapshot.channels.iter_mut().find(|row| row.name == "mails").unwrap();
    mails.dispatch = from_value(dispatch).unwrap();
    snapshot
}

/// Whether one of the lines has exactly these words.
fn has_line(lines: &[String], words: &str) -> bool {
    lines.iter().any(|line| line.split_whitespace().eq(words.split(' ')))
}

#[test]
fn the_screen_and_the_report_show_them() {
    let timed = news(with_topics_and_batches());
    let printed: Vec<_> =
        report(&timed, CAPABILITIES).iter().map(|line| to_text(line, false)).collect();

    let mut state = State::new(timed, CAPABILITIES);
    let mut drawn = text(&state, 120, 60);
    state.open("channel/mails".into());
    drawn.extend(text(&state, 120, 60));

    for words in [
        r"paid\n 1.2k 3 2 s ago",
        "BATCHES 2 of 500 queue progress total failed removed state",
        "a1 rows 99 % 900 2 1 closed",
        "b2 rows 4 0 0 idle 2 min",
        "SUBSCRIPTIONS 2 of 30 queue missed",
        "order.* mails 7",
        "refund mails",
    ] {
        assert!(has_line(&printed, words), "{words}: {printed:#?}");
        assert!(has_line(&drawn, words), "{words}: {drawn:#?}");
    }
}

#[test]
fn tab_reaches_their_tables_only_while_they_are_used() {
    let mut state = State::new(news(with_topics_and_batches()), CAPABILITIES);
    for _ in 0..4 {
        press(&mut state, [KeyCode::Tab]);
        assert!((24..40).all(|lines| has_mark(&state, 80, lines)), "{:?}", state.list);
    }
    assert_eq!(state.target().unwrap().key(), "batch/a1");

    // The last batch ends while its table is selected.
    state.update(news(snapshot()));
    let shown = text(&state, 120, 60).concat();
    assert!(shown.contains("BATCHES 0") && !shown.contains("TOPICS"), "{shown}");

    press(&mut state, [KeyCode::Tab]);
    assert_eq!(state.target().unwrap().key(), "channel/pictures");
    assert!(!text(&state, 120, 60).concat().contains("BATCHES"));
}
