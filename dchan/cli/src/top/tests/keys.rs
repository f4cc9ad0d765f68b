use dchan::overview::{Act, Action, JobRow, Snapshot};
use dchan_report::internal::JobCause;
use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyModifiers};

use super::{
    super::{keys::KeyOutcome, state::State},
    news, shop, snapshot, text,
};

/// Presses keys, and returns what the last one asks for.
pub(super) fn press(state: &mut State, keys: impl IntoIterator<Item = KeyCode>) -> KeyOutcome {
    let press = |key| state.press(KeyEvent::new(key, KeyModifiers::NONE));
    keys.into_iter().map(press).last().unwrap_or(KeyOutcome::Nothing)
}

fn type_keys(state: &mut State, keys: &str) -> KeyOutcome {
    press(state, keys.chars().map(KeyCode::Char))
}

fn marked(state: &State) -> String {
    state.target().map_or_else(String::new, |target| target.key().into())
}

/// The last line.
fn said(state: &State) -> String {
    text(state, 80, 24).pop().unwrap()
}

#[test]
fn enter_opens_what_is_marked_and_esc_returns() {
    let mut state = shop();
    press(&mut state, [KeyCode::Enter]);
    assert_eq!(state.opened(), Some("channel/pictures"));
    press(&mut state, [KeyCode::Up, KeyCode::Enter]);
    assert_eq!(state.opened(), Some("node/gpu3:7000"));
    press(&mut state, [KeyCode::Esc, KeyCode::Esc]);
    assert_eq!(state.opened(), None);
    press(&mut state, [KeyCode::Tab, KeyCode::Tab, KeyCode::Down]);
    assert_eq!(marked(&state), "node/web1:7000");
    press(&mut state, [KeyCode::PageUp, KeyCode::Char('j')]);
    assert_eq!(marked(&state), "node/web1:7000", "the second trouble");
}

#[test]
fn a_row_stays_marked_when_others_come_and_go() {
    let mut state = shop();
    press(&mut state, [KeyCode::Tab, KeyCode::Tab, KeyCode::Tab, KeyCode::Down, KeyCode::Down]);
    assert_eq!(marked(&state), "channel/clicks");
    let mut later = snapshot();
    later.troubles.clear();
    let mut first = later.channels[0].clone();
    first.name = "a".into();
    later.channels.insert(0, first);
    state.update(news(later.clone()));
    assert_eq!(marked(&state), "channel/clicks");
    later.channels.retain(|channel| channel.name != "clicks");
    state.update(news(later));
    assert!(marked(&state).starts_with("channel/"));
}

#[test]
fn a_running_job_is_cancelled_after_a_question() {
    let (mut state, mut later) = (shop(), snapshot());
    let queue = later.channels.iter_mut().find(|one| one.name == "pictures").unwrap();
    let dispatch = serde_json::json!({
        "limits": "2 at once", "held_back": 7, "held_back_by": "at_once",
        "running": [{"id": "id", "job": "cat.png"}],
        "priorities": [{"priority": "high", "waiting": 7, "oldest": 3}],
        "groups": [{"group": "ten\u{1b}ant", "jobs": 7}],
        "schedules": [{"name": "nightly", "timing": "0 3 * * * UTC", "next": 7200}],
    });
    queue.dispatch = serde_json::from_value(dispatch).unwrap();
    (queue.workers, queue.reasons, later.troubles) = Default::default();
    state.update(news(later));
    state.open("channel/pictures".into());
    let screen = text(&state, 140, 40).join("\n");
    for shown in ["2 at once", "7 by at_once", "high", "LARGEST GROUPS", "0 3 * * * UTC"] {
        assert!(screen.contains(shown) && !screen.contains('\u{1b}'), "{shown}: {screen}");
    }
    assert_eq!(type_keys(&mut state, "c"), KeyOutcome::Nothing);
    assert_eq!(said(&state), " Cancel cat.png? y/N");
    assert_eq!(
        type_keys(&mut state, "y"),
        KeyOutcome::Do(Action::job(Act::Cancel, "pictures", "id"))
    );
}

#[test]
fn failed_jobs_are_retried_at_once_and_discarded_after_a_question() {
    let mut state = shop();
    state.open("channel/pictures".into());
    let second = "0000000000000000000000009f3c0001";
    assert_eq!(
        type_keys(&mut state, "jr"),
        KeyOutcome::Do(Action::job(Act::Retry, "pictures", second))
    );
    assert_eq!(said(&state), " Waiting for the result");
    assert_eq!(type_keys(&mut state, "d"), KeyOutcome::Nothing);
    assert_eq!(said(&state), " Permanently discard holiday-4704.png? y/N");
    assert_eq!(type_keys(&mut state, "n"), KeyOutcome::Nothing);
    assert_eq!(type_keys(&mut state, "y"), KeyOutcome::Nothing, "nothing was asked");
    let discard = Action::job(Act::Discard, "pictures", second);
    assert_eq!(type_keys(&mut state, "dy"), KeyOutcome::Do(discard));
    let all = |act| KeyOutcome::Do(Action::shown(act, "pictures", "out of memory", "first count"));
    assert_eq!(type_keys(&mut state, "R"), all(Act::RetryShown));

    type_keys(&mut state, "D");
    assert_eq!(said(&state), " Permanently discard 38 jobs? y/N");
    // What fails now was not on the screen when the key was pressed.
    let mut later = snapshot();
    let failed =
        &mut later.channels.iter_mut().find(|one| one.name == "pictures").unwrap().reasons[0];
    let mut job = failed.jobs[0].clone();
    job.id = "new".into();
    failed.jobs.insert(0, job);
    failed.cursor = "second count".into();
    state.update(news(later));
    assert_eq!(type_keys(&mut state, "y"), all(Act::DiscardShown));
}

/// Returns the shop with other failed jobs.
fn with_failed_jobs(change: impl FnOnce(&mut Vec<JobRow>)) -> Snapshot {
    let mut later = snapshot();
    let queue = later.channels.iter_mut().find(|one| one.name == "pictures").unwrap();
    change(&mut queue.reasons[0].jobs);
    later
}

#[test]
fn a_job_that_takes_the_place_of_the_selected_one_is_not_retried_in_its_stead() {
    let mut state = shop();
    state.open("channel/pictures".into());
    let retry_marked =
        |state: &State| KeyOutcome::Do(Action::job(Act::Retry, "pictures", &marked(state)));

    state.update(news(with_failed_jobs(|jobs| drop(jobs.remove(0)))));
    assert_eq!(type_keys(&mut state, "r"), KeyOutcome::Nothing);
    assert_eq!(said(&state), " Another job is selected by now, so nothing has changed");
    assert_eq!(type_keys(&mut state, "r"), retry_marked(&state));

    // Whoever has retried a job expects the next one.
    state.update(news(with_failed_jobs(|jobs| drop(jobs.drain(..2)))));
    assert_eq!(type_keys(&mut state, "r"), retry_marked(&state));
}

#[test]
fn a_follow_up_is_run_without_its_members_only_after_a_question() {
    let mut state = shop();
    state.update(news(with_failed_jobs(|jobs| jobs[0].cause = Some(JobCause::IncompleteBatch))));
    state.open("channel/pictures".into());

    assert_eq!(type_keys(&mut state, "R"), KeyOutcome::Nothing);
    assert_eq!(type_keys(&mut state, "r"), KeyOutcome::Nothing);
    assert!(said(&state).ends_with("although its batch is incomplete? y/N"), "{}", said(&state));
    let retry = Action::job(Act::Retry, "pictures", &marked(&state));
    assert_eq!(type_keys(&mut state, "y"), KeyOutcome::Do(retry));
}

#[test]
fn only_a_queue_can_be_paused() {
    let mut state = shop();
    state.open("channel/pictures".into());
    assert_eq!(type_keys(&mut state, "p"), KeyOutcome::Do(Action::pause("pictures", true)));
    let mut paused = snapshot();
    paused.channels.iter_mut().for_each(|channel| channel.paused = channel.queue);
    state.update(news(paused));
    assert!(text(&state, 80, 24)[0].starts_with("pictures  queue, paused "));
    assert_eq!(type_keys(&mut state, "p"), KeyOutcome::Do(Action::pause("pictures", false)));
    for on in ["channel/clicks", "service/price", "node/gpu1:7000", "channel/none"] {
        state.open(on.into());
        assert_eq!(type_keys(&mut state, "pRrDyd"), KeyOutcome::Nothing, "{on}");
    }
    assert!(text(&state, 80, 24)[0].starts_with("none  no longer exists "));
}

#[test]
fn a_filter_finds_names_nodes_and_reasons() {
    let mut state = shop();
    let titles = |state: &State| {
        let grids = state.page().grids;
        grids.into_iter().map(|grid| grid.title).collect::<Vec<_>>()
    };
    type_keys(&mut state, "/Out of mem");
    assert_eq!(said(&state), " /Out of mem   Enter apply  Esc clear");
    assert_eq!(titles(&state), ["QUEUES, CHANNELS 1 of 7", "SERVICES 0 of 3", "NODES 0 of 8"]);
    assert_eq!(state.page().troubles.len(), 1);
    press(&mut state, [KeyCode::Backspace; 10]);
    type_keys(&mut state, "core3");
    press(&mut state, [KeyCode::Enter]);
    assert_eq!(titles(&state), ["QUEUES, CHANNELS 2 of 7", "SERVICES 1 of 3", "NODES 1 of 8"]);
    press(&mut state, [KeyCode::Esc]);
    assert_eq!(titles(&state), ["QUEUES, CHANNELS 7", "SERVICES 3", "NODES 8"]);
}

#[test]
fn a_table_is_sorted_by_its_columns() {
    let mut state = shop();
    let names = |state: &State| {
        let page = state.page();
        page.grids[0].rows.iter().map(|row| row.name.clone()).collect::<Vec<_>>()
    };
    let first = names(&state);
    assert_eq!(first[..3], ["pictures", "mails", "clicks"]);
    type_keys(&mut state, "s");
    assert_eq!(
        (said(&state), &names(&state)[..2]),
        (" Sorted by in/s".into(), &["clicks".into(), "orders".into()][..])
    );
    type_keys(&mut state, "S");
    assert_eq!(names(&state)[6], "clicks");
    type_keys(&mut state, "sssssss");
    assert_eq!(said(&state), " Sorted by workers");
    type_keys(&mut state, "s");
    assert_eq!((said(&state), names(&state)), (" Sorted by severity and name".into(), first));
}

#[test]
fn a_frozen_screen_stays_as_it_is() {
    let mut state = shop();
    type_keys(&mut state, "f");
    let frozen = text(&state, 80, 24);
    assert!(frozen[0].ends_with("frozen  16:49:30 UTC"), "{}", frozen[0]);
    state.update(news(Default::default()));
    state.set_stale();
    assert_eq!(text(&state, 80, 24), frozen);
    type_keys(&mut state, "f");
    assert!(text(&state, 80, 24)[0].starts_with("!! Stale data"));
}

#[test]
fn q_and_control_c_quit_wherever_one_is() {
    let control_c = KeyEvent::new(KeyCode::Char('c'), KeyModifiers::CONTROL);
    for keys in ["", "?", "/", "f", "s"] {
        let mut state = shop();
        type_keys(&mut state, keys);
        assert_eq!(state.press(control_c), KeyOutcome::Quit);
    }
    assert_eq!(type_keys(&mut shop(), "q"), KeyOutcome::Quit);
    assert_eq!(type_keys(&mut shop(), "/q"), KeyOutcome::Nothing, "it is typed");
}
