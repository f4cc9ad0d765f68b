//! The dashboard's search, and its changes of many jobs.

use std::time::Duration;

use axum::extract::Request;
use dchan::{Dashboard, Job, JobId, JobStatus, Node, ReplicatedQueue, Worker};
use dchan_test_support::{PATIENCE, Wait, soon};
use futures::future::try_join_all;
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::http::{
    browser::{Browser, ENTER},
    dashboard::{DAY, EVIL, EVIL_SHOWN, JSON, browse, fetch, send, serve, start},
};

/// Hindi with combining marks, Persian with a non-joiner, and emoji with a joiner and a variation selector.
const SCRIPTS: &str = "हिंदी می\u{200c}خواهم 👩\u{200d}🚀 ❤\u{fe0f}";

/// Counts a selection, and returns the parameters of its change.
async fn count(dashboard: &Dashboard, selection: &str, change: &str) -> String {
    let step = browse(dashboard, &format!("search?queue=q&{selection}&allows={change}")).await;
    assert_eq!(step["next"], Value::Null);

    let start = step["start"].as_str().unwrap();
    format!("queue=q&{selection}&change={change}&from={start}&most={}", step["matched"])
}

async fn change(dashboard: &Dashboard, params: &str, header: (&str, &str)) -> (u16, Value) {
    let request = Request::post(format!("/change?{params}")).header(header.0, header.1);
    let (status, body) = send(dashboard, request.body(String::new()).unwrap()).await;
    (status, serde_json::from_str(&body).unwrap_or(Value::String(body)))
}

#[tokio::test(start_paused = true)]
async fn each_condition_limits_a_search() {
    let (cluster, queue, dashboard) = start().await;
    let id = queue.push("old".into()).await.unwrap().id();
    let mut worker = cluster.node(1).worker::<String>("q").await.unwrap();
    worker.recv().await.unwrap().unwrap().refuse("status 503");
    queue.outcome(id).await.unwrap();
    cluster.skip(DAY).await;
    queue.push("new".into()).group("g").batch(JobId(7)).after(DAY).await.unwrap();

    for (condition, expected) in [
        ("state=failed", "old"),
        ("contains=ew", "new"),
        ("reason=503", "old"),
        ("group=g", "new"),
        (&format!("batch={}", JobId(7)), "new"),
        ("older-than=1h", "old"),
        ("newer-than=1h", "new"),
        ("allows=run-now", "new"),
        ("reason=status%20%3C*%3E", "old"),
        ("failed-for=1h", "old"),
        ("retrying=false", "new"),
    ] {
        let step = browse(&dashboard, &format!("search?queue=q&list=9&{condition}")).await;
        assert_eq!(step["matched"], 1, "{condition}");
        assert_eq!(step["jobs"][0]["excerpt"], expected, "{condition}");
    }

    assert_eq!(browse(&dashboard, "search?queue=q&retrying=true").await["matched"], 0);
    let near_miss = browse(&dashboard, "search?queue=q&contains=OLD&near-miss=true").await;
    assert_eq!(near_miss["job"]["id"], id.to_string());

    let unknown_batch = format!("/browse/search?queue=q&batch={}", JobId(8));
    assert_eq!(fetch(&dashboard, &unknown_batch).await.0, 422);
}

#[tokio::test(start_paused = true)]
async fn json_has_scripts_as_they_are_and_invisible_characters_as_escapes() {
    let (_cluster, queue, dashboard) = start().await;
    let text = format!("{SCRIPTS}\u{202e}\u{9b}");
    queue.push(text.clone()).await.unwrap();

    let (_, body) = fetch(&dashboard, "/browse/search?queue=q&list=9").await;
    assert!(body.contains(&format!(r#""{SCRIPTS}\u202e\u009b""#)), "{body}");
    assert_eq!(serde_json::from_str::<Value>(&body).unwrap()["jobs"][0]["excerpt"], text);
}

#[tokio::test(start_paused = true)]
async fn a_job_that_is_delayed_later_does_not_take_the_place_of_a_counted_one() {
    let (cluster, queue, dashboard) = start().await;
    let mut worker = cluster.node(1).worker::<String>("q").await.unwrap();
    let id = queue.push("delayed afterwards".into()).await.unwrap().id();
    let running = next(&mut worker).await;
    let counted = queue.push("counted".into()).after(DAY).await.unwrap().id();
    let params = count(&dashboard, "state=delayed", "cancel").await;

    running.snooze(DAY);
    let is_delayed = async || match queue.state(id).await.unwrap() {
        JobStatus::Delayed => Ok(()),
        state => Err(state.to_string()),
    };
    Wait::at_most(DAY).until_async("it has snoozed", is_delayed).await;
    assert_eq!(change(&dashboard.with_actions(), &params, JSON).await.1["changed"], 1);
    assert_eq!(queue.state(counted).await.unwrap(), JobStatus::Cancelled);
    assert_eq!(queue.state(id).await.unwrap(), JobStatus::Delayed);
}

#[tokio::test(start_paused = true)]
async fn a_job_that_is_pushed_or_due_later_does_not_take_the_place_of_a_counted_one() {
    let (cluster, queue, dashboard) = start().await;
    let dashboard = dashboard.with_actions();
    let counted = queue.push("counted".into()).await.unwrap().id();
    queue.push("due afterwards".into()).after(DAY).await.unwrap();
    let waiting = count(&dashboard, "state=waiting", "discard").await;
    let delayed = count(&dashboard, "state=delayed", "discard").await;

    queue.cancel(counted).await.unwrap();
    cluster.skip(2 * DAY).await;
    queue.push("pushed afterwards".into()).after(DAY).await.unwrap();
    for params in [waiting, delayed] {
        assert_eq!(change(&dashboard, &params, JSON).await.1["changed"], 0, "{params}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_job_that_begins_or_fails_later_does_not_take_the_place_of_a_counted_one() {
    let (cluster, queue, dashboard) = start().await;
    let dashboard = dashboard.with_actions();
    let mut worker = cluster.node(1).worker::<String>("q").await.unwrap();
    let first = queue.push("first".into()).await.unwrap().id();
    let second = queue.push("second".into()).await.unwrap().id();

    let counted = next(&mut worker).await;
    let running = count(&dashboard, "state=running", "cancel").await;
    // The leader's clock counts milliseconds.
    sleep(Duration::from_secs(1)).await;
    counted.done();
    queue.outcome(first).await.unwrap();
    let job = next(&mut worker).await;
    assert_eq!(change(&dashboard, &running, JSON).await.1["changed"], 0);

    let third = queue.push("third".into()).after(DAY).await.unwrap().id();
    let idle = count(&dashboard, "newer-than=1h", "discard").await;
    sleep(Duration::from_secs(1)).await;
    job.refuse("bad");
    queue.outcome(second).await.unwrap();
    assert_eq!(change(&dashboard, &idle, JSON).await.1["changed"], 1);
    assert_eq!(queue.state(second).await.unwrap(), JobStatus::Failed);
    assert_eq!(queue.state(third).await.unwrap(), JobStatus::Cancelled);
}

#[tokio::test(start_paused = true)]
async fn retries_and_scheduled_jobs_are_not_run_together() {
    let (cluster, queue, dashboard) = start().await;
    let dashboard = dashboard.with_actions();
    let scheduled = queue.push("next month".into()).after(30 * DAY).await.unwrap().id();
    queue.push("retry".into()).retry_after(DAY..=DAY).await.unwrap();
    let mut worker = cluster.node(1).worker::<String>("q").await.unwrap();
    next(&mut worker).await.fail("timeout");
    let has_failed = async || queue.counts().await.unwrap().delayed == 2;
    Wait::at_most(PATIENCE).until_async("it has failed", has_failed).await;

    let both = count(&dashboard, "state=delayed", "run-now").await;
    let (_, step) = change(&dashboard, &both, JSON).await;
    assert!(step["error"].is_string() && step["changed"] == 0, "{step}");

    let retries = count(&dashboard, "retrying=true", "run-now").await;
    assert_eq!(change(&dashboard, &retries, JSON).await.1["changed"], 1);
    assert_eq!(queue.state(scheduled).await.unwrap(), JobStatus::Delayed);
}

async fn next(worker: &mut Worker<String>) -> Job<String> {
    soon("a job comes", worker.recv()).await.unwrap().unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_change_is_refused_unless_all_of_it_is_understood_and_allowed() {
    let (cluster, queue, reading) = start().await;
    let acting = reading.clone().with_actions();
    queue.push("job".into()).await.unwrap();
    let params = count(&reading, "state=waiting", "cancel").await;

    assert_eq!(change(&reading, &params, JSON).await.0, 403);
    assert_eq!(change(&acting, &params, ("content-type", "text/plain")).await.0, 415);
    assert_eq!(change(&acting, &params, ("sec-fetch-site", "cross-site")).await.0, 403);
    assert_eq!(fetch(&acting, &format!("/change?{params}")).await.0, 405);
    for wrong in ["priority=low", "contains=", "older-than=soon", "retrying=", "near-miss=true"] {
        assert_eq!(change(&acting, &format!("{params}&{wrong}"), JSON).await.0, 400, "{wrong}");
    }
    assert_eq!(change(&acting, "queue=q&change=cancel&most=1", JSON).await.0, 400);
    assert_eq!(queue.counts().await.unwrap().waiting, 1);

    cluster.kill(0).await;
    let (_, step) = change(&acting, &params, JSON).await;
    assert!(step["error"].is_string() && step["changed"] == 0, "{step}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operator_finds_and_changes_jobs_in_a_browser() {
    let Some(browser) = Browser::start() else {
        return;
    };
    let dir = tempfile::tempdir().unwrap();
    let node = Node::builder("127.0.0.1:0").data_dir(dir.path()).start().await.unwrap();
    let queue = node.jobs::<Value>("q").await.unwrap();
    let push = |at: u128| {
        let job =
            json!({"body": "alike ".repeat(400), "to": format!("Zoë {at}"), "version": at % 2});
        queue.push(job).id(JobId(0xab << 120 | at)).after(DAY).into_future()
    };
    try_join_all((0..120).map(push)).await.unwrap();

    let site = serve(&node).await;
    browser.open(&format!("{site}/login"));
    a_search_runs_once_and_has_pages(&browser);
    a_short_id_leads_to_its_job(&browser);
    a_later_job_does_not_take_the_place_of_a_counted_one(&browser, &queue).await;
    a_match_stays_text_and_its_follow_up_is_named(&browser, &node).await;
    what_is_shown_finds_its_job(&browser, &node).await;
    retries_are_counted_and_run_apart(&browser, &node).await;
    a_change_that_finds_no_route_says_how_far_it_came(&browser, &queue).await;

    browser.open(&format!("{site}/support#jobs/q?state=all&contains=alike"));
    browser.shows("jobs found");
    assert_eq!(browser.value("document.querySelectorAll('#jobs-card button').length"), 1);
}

fn a_search_runs_once_and_has_pages(browser: &Browser) {
    go(browser, "jobs/q?state=delayed");
    browser.shows("Next page");

    // The text is only typed, so the button must not count the jobs of the whole list.
    browser.press(r#"/"version":1"#);
    click(browser, "Cancel all…");
    browser.shows("60 jobs found");
    assert_eq!(
        browser.value("[find('mark').textContent, proposal]"),
        json!([r#""version":1"#, null])
    );
    assert_eq!(browser.run("refreshJobs(); return loading === null"), true);

    click(browser, "Next page");
    browser.shows("10 jobs found from this page on");
}

fn a_short_id_leads_to_its_job(browser: &Browser) {
    let short = browser.value("find('tbody a').textContent.toUpperCase()");
    let whole = browser.value("find('tbody a').title");
    browser.press(&format!("j{}{ENTER}", short.as_str().unwrap()));
    browser.shows(&format!("Job {}", whole.as_str().unwrap()));
}

async fn a_later_job_does_not_take_the_place_of_a_counted_one(
    browser: &Browser,
    queue: &ReplicatedQueue<Value>,
) {
    go(browser, r#"jobs/q?state=all&contains="version":1"#);
    click(browser, "Discard all…");
    browser.shows("Discard 60 jobs?");

    queue.cancel(JobId(0xab << 120 | 1)).await.unwrap();
    let later = queue.push(json!({"version": 1})).await.unwrap().id();
    click(browser, "Discard 60 jobs");
    browser.shows("59 of 60 jobs discarded.");
    browser.shows("1 job found");
    assert_eq!(queue.state(later).await.unwrap(), JobStatus::Waiting);
}

async fn a_match_stays_text_and_its_follow_up_is_named(browser: &Browser, node: &Node) {
    let queue = node.jobs::<String>("r").await.unwrap();
    queue.push("alike ".repeat(400) + EVIL).batch(JobId(7)).await.unwrap();
    let follow_up = queue.push("summary".into()).after_batch(JobId(7)).await.unwrap().id();
    let mut worker = node.worker::<String>("r").await.unwrap();
    let _running = soon("the job comes", worker.recv()).await.unwrap().unwrap();

    browser.run(&format!(
        "location.hash = address('jobs/r', {})",
        json!({"state": "running", "contains": EVIL})
    ));
    browser.until(&format!("find('mark')?.textContent === {}", json!(EVIL_SHOWN)));
    browser.until(&format!("stops().some((one) => one.hash === address('node/{}'))", node.addr()));
    click(browser, "Cancel all…");
    browser.until(&format!("find('#proposal a')?.hash === '#job/r?id={follow_up}'"));
    browser.shows("It leaves a batch incomplete, and so fails the follow-up");
    browser.assert_sound();

    // JSON has escaped this text, and the excerpt ends within it.
    let pattern = r"patternOf('a\n\u202e(🙂bc').exec('…xa\\n\\u202e(🙂b…')[0]";
    assert_eq!(browser.value(pattern), r"a\n\u202e(🙂b");
}

async fn what_is_shown_finds_its_job(browser: &Browser, node: &Node) {
    let text = format!("{SCRIPTS} \u{200f}\u{200b}\0\x08");
    let shown = format!(r"{SCRIPTS} \u{{200f}}\u{{200b}}\0\u{{8}}");
    let queue = node.jobs::<String>("t").await.unwrap();
    let id = queue.push(text.clone()).await.unwrap().id();
    let other = queue.push(SCRIPTS.into()).await.unwrap().id();
    let mut worker = node.worker::<String>("t").await.unwrap();
    for id in [id, other] {
        let job = next(&mut worker).await;
        let reason = String::clone(&job);
        job.refuse(reason);
        queue.outcome(id).await.unwrap();
    }

    browser.run(&format!("location.hash = 'job/t?id={id}'"));
    browser.shows(&shown);

    for condition in ["contains", "reason"] {
        let search = json!({"state": "failed", condition: shown});
        browser.run(&format!("location.hash = address('jobs/t', {search})"));
        browser.until(&format!("loadedJobs().jobs?.[0]?.id === '{id}'"));
        browser.shows("1 job found");
    }
}

async fn retries_are_counted_and_run_apart(browser: &Browser, node: &Node) {
    let queue = node.jobs::<String>("s").retry_after(DAY..=DAY).await.unwrap();
    queue.push_all(["a".into(), "b".into()]).after(7 * DAY).await.unwrap();
    let retry = queue.push("retry".into()).await.unwrap().id();
    let mut worker = node.worker::<String>("s").await.unwrap();
    next(&mut worker).await.fail("timeout");
    let has_failed = async || queue.state(retry).await.unwrap() == JobStatus::Delayed;
    Wait::at_most(PATIENCE).until_async("it has failed", has_failed).await;

    go(browser, "jobs/s?state=delayed&reason=Timeout");
    browser.shows("has the text in another case");

    go(browser, "jobs/s?state=delayed");
    click(browser, "Run all now…");
    browser.shows("1 job to be retried, and 2 jobs pushed or snoozed for later");
    let choices = "[...find('#proposal .buttons').children].map((one) => one.textContent)";
    assert_eq!(
        browser.value(choices),
        json!(["Back", "Only the retries…", "Only the scheduled jobs…"])
    );
    click(browser, "Only the retries…");
    browser.outwait_double_click();
    click(browser, "Run 1 job now");
    browser.shows("1 job made ready.");
    assert_eq!(queue.counts().await.unwrap().delayed, 2);
    browser.assert_sound();
}

async fn a_change_that_finds_no_route_says_how_far_it_came(
    browser: &Browser,
    queue: &ReplicatedQueue<Value>,
) {
    // The first step is cut short, and the second one finds no route.
    browser.run(
        "const real = fetch; window.fetch = (url, options) => \
         real(url.endsWith('most=60') ? url.replace('most=60', 'most=1') : url.replace('/change?', '/unknown?'), options)",
    );
    go(browser, "jobs/q?state=delayed");
    click(browser, "Run all now…");
    browser.outwait_double_click();
    click(browser, "Run 60 jobs now");
    browser.shows(
        "1 of 60 jobs made ready (queue “q”). Error: the node that has answered lacks this feature",
    );
    assert_eq!(queue.counts().await.unwrap().delayed, 59);
}

pub(super) fn go(browser: &Browser, address: &str) {
    browser.run(&format!("location.hash = {}", json!(address)));
    browser.until("loadedJobs().jobs");
}

#[track_caller]
pub(super) fn click(browser: &Browser, text: &str) {
    let wanted = format!("stops().find((one) => one.textContent === {})", json!(text));
    browser.until(&wanted);
    browser.run(&format!("{wanted}.click()"));
}
