//! A click acts once, and on what was aimed at.

use dchan::{
    Node,
    overview::{Act, Action, ReasonRow, Snapshot},
};
use serde_json::json;

use crate::http::{browser::Browser, pretended::Pretended};

#[tokio::test(flavor = "multi_thread")]
async fn a_click_acts_once_and_on_what_was_aimed_at() {
    let Some(browser) = Browser::start() else {
        return;
    };
    let node = Node::builder("127.0.0.1:0").http("127.0.0.1:0").start().await.unwrap();

    for check in [
        a_double_click_retries_one_job,
        a_double_click_runs_a_schedule_once,
        a_double_click_does_not_undo_a_pause,
        a_key_that_bounces_acts_once,
        a_reason_keeps_its_place_when_another_overtakes_it,
        a_job_that_slides_under_the_pointer_is_not_retried,
        a_follow_up_is_run_without_its_members_only_after_a_question,
    ] {
        let server = Pretended::start(node.http_addr().unwrap(), cluster());
        browser.look((1280, 1600), false);
        browser.open(&format!("http://{}/#channel/q", server.at));
        browser.shows("no paper");
        check(&browser, &server);
    }

    drop(browser);
    node.shutdown().await.unwrap();
}

fn cluster() -> Snapshot {
    let reason = |reason: &str, count: u32, ids: [&str; 4]| {
        let jobs = ids.map(|id| json!({"id": id, "job": id, "attempts": 1, "ago": 1}));
        json!({"reason": reason, "count": count, "jobs": jobs, "cursor": "count"})
    };
    let reasons = [
        reason("no ink", 20, ["a1", "a2", "a3", "a4"]),
        reason("no paper", 10, ["b1", "b2", "b3", "b4"]),
    ];
    let dispatch = json!({"schedules": [{"name": "nightly", "timing": "every 1d"}]});
    let queue =
        json!({"name": "q", "queue": true, "failed": 30, "reasons": reasons, "dispatch": dispatch});
    serde_json::from_value(json!({"channels": [queue]})).unwrap()
}

fn change_reasons(server: &Pretended, change: impl FnOnce(&mut Vec<ReasonRow>)) {
    server.change(|snapshot| change(&mut snapshot.channels[0].reasons));
}

/// An expression for the first button with this text.
fn button(text: &str) -> String {
    format!("[...document.querySelectorAll('button')].find((one) => one.textContent === '{text}')")
}

/// Returns the actions that the clicks so far have caused.
fn actions(browser: &Browser, server: &Pretended) -> Vec<Action> {
    browser.until("find('output').textContent !== 'Working…'");
    server.take_actions()
}

fn a_double_click_retries_one_job(browser: &Browser, server: &Pretended) {
    let place = browser.point_at(&button("Retry"));
    browser.click(place, 1);
    // The next job has moved up before the second click.
    browser.shows("a4");
    browser.click(place, 2);
    assert_eq!(actions(browser, server), [Action::job(Act::Retry, "q", "a1")]);

    // A later click at the same place is meant for that job.
    browser.outwait_double_click();
    browser.click(place, 1);
    assert_eq!(actions(browser, server), [Action::job(Act::Retry, "q", "a2")]);
}

fn a_double_click_runs_a_schedule_once(browser: &Browser, server: &Pretended) {
    let place = browser.point_at(&button("Run now"));
    browser.click(place, 1);
    browser.shows("Job added.");
    browser.click(place, 2);
    assert_eq!(actions(browser, server), [Action::schedule(Act::RunSchedule, "q", "nightly")]);
}

fn a_double_click_does_not_undo_a_pause(browser: &Browser, server: &Pretended) {
    let place = browser.point_at(&button("Pause"));
    browser.click(place, 1);
    browser.shows("Resume");
    browser.click(place, 2);
    assert_eq!(actions(browser, server), [Action::pause("q", true)]);

    browser.outwait_double_click();
    browser.click(place, 1);
    assert_eq!(actions(browser, server), [Action::pause("q", false)]);
}

/// The browser counts no clicks that come from a key or a script.
fn a_key_that_bounces_acts_once(browser: &Browser, server: &Pretended) {
    browser.run(&format!("const run = {}; run.click(); run.click()", button("Run now")));
    browser.outwait_double_click();
    assert_eq!(actions(browser, server).len(), 1);
}

fn a_reason_keeps_its_place_when_another_overtakes_it(browser: &Browser, server: &Pretended) {
    let place = browser.point_at(&button("Retry 20 jobs"));
    change_reasons(server, |reasons| {
        reasons[1].count = 30;
        reasons.reverse();
    });
    browser.shows("Retry 30 jobs");

    browser.click(place, 1);
    assert_eq!(actions(browser, server), [Action::shown(Act::RetryShown, "q", "no ink", "count")]);
}

fn a_job_that_slides_under_the_pointer_is_not_retried(browser: &Browser, server: &Pretended) {
    let place = browser.point_at(&button("Retry"));
    change_reasons(server, |reasons| reasons[0].jobs.rotate_right(1));
    browser.shows("a4");

    browser.outwait_double_click();
    browser.click(place, 1);
    assert_eq!(actions(browser, server), []);
    browser.shows("The page has moved under the pointer");

    browser.click(place, 1);
    assert_eq!(actions(browser, server), [Action::job(Act::Retry, "q", "a4")]);
}

fn a_follow_up_is_run_without_its_members_only_after_a_question(
    browser: &Browser,
    server: &Pretended,
) {
    let job = json!({"id": "sum", "job": "sum", "cause": "incomplete_batch"});
    let row = json!({"reason": "its batch is incomplete", "count": 1, "jobs": [job]});
    change_reasons(server, |reasons| *reasons = vec![serde_json::from_value(row).unwrap()]);
    browser.shows("its batch is incomplete");
    assert_eq!(browser.value("find('#reasons-card').innerText.includes('Retry')"), false);

    // The question is withdrawn after a few seconds, so the page itself times both presses.
    let presses = format!(
        "const run = {}; run.click(); const label = run.textContent; \
         return new Promise((done) => setTimeout(() => {{ run.click(); done(label) }}, 500))",
        button("Run anyway")
    );
    assert_eq!(browser.run(&presses), "Confirm");
    assert_eq!(actions(browser, server), [Action::job(Act::Retry, "q", "sum")]);
}
