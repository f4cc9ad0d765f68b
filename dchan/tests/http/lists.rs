//! What the dashboard's lists show, find and count, in a browser and with real queues.

use dchan::{JobEnd, JobId, JobStatus, Node, ReplicatedQueue, Worker, every};
use dchan_test_support::{PATIENCE, Wait, soon};
use serde_json::{Value, json};

use crate::http::{
    browser::{Browser, ENTER},
    dashboard::{DAY, serve},
    selection::{click, go},
};

const PHONE: (u32, u32) = (390, 740);
const DESKTOP: (u32, u32) = (1280, 800);

#[tokio::test(flavor = "multi_thread")]
async fn exactly_the_jobs_that_were_shown_change_while_others_keep_failing() {
    let Some(browser) = Browser::start() else {
        return;
    };
    let dir = tempfile::tempdir().unwrap();
    let node = Node::builder("127.0.0.1:0").data_dir(dir.path()).start().await.unwrap();
    browser.open(&format!("{}/login", serve(&node).await));
    browser.look(DESKTOP, false);

    run_all_now_is_confirmed_although_more_jobs_fail(&browser, &node).await;
    a_button_counts_what_its_search_has_found(&browser, &node).await;
    a_double_click_on_the_confirmation_changes_no_further_job(&browser, &node).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lists_show_what_tells_jobs_apart_and_find_what_was_copied() {
    let Some(browser) = Browser::start() else {
        return;
    };
    let dir = tempfile::tempdir().unwrap();
    let node = Node::builder("127.0.0.1:0").data_dir(dir.path()).start().await.unwrap();
    browser.open(&format!("{}/login", serve(&node).await));

    copied_content_is_found(&browser, &node).await;
    browser.look(PHONE, false);
    errors_are_shown_from_where_they_differ(&browser, &node).await;
    a_schedule_names_its_queue_on_a_phone(&browser, &node).await;
    a_search_recovers_from_an_outage(&browser, &node).await;
}

/// A queue whose jobs the test fails one by one.
struct Failing {
    queue: ReplicatedQueue<String>,
    worker: Worker<String>,
}

impl Failing {
    async fn open(node: &Node, name: &str) -> Self {
        let queue = node.jobs(name).retry_after(DAY..=DAY).await.unwrap();
        Self { queue, worker: node.worker(name).await.unwrap() }
    }

    /// Adds a job that waits for a retry.
    async fn add_retrying(&mut self) -> JobId {
        let id = self.queue.push("job".into()).await.unwrap().id();
        soon("the job comes", self.worker.recv())
            .await
            .unwrap()
            .unwrap()
            .fail("timeout");

        let is_delayed = async || self.queue.state(id).await.unwrap() == JobStatus::Delayed;
        Wait::at_most(PATIENCE).until_async("it is delayed", is_delayed).await;
        id
    }

    /// Adds a job that has failed for good.
    async fn add_failed(&mut self, reason: &str) -> JobId {
        let id = self.queue.push("job".into()).await.unwrap().id();
        soon("the job comes", self.worker.recv()).await.unwrap().unwrap().refuse(reason);
        assert!(matches!(self.queue.outcome(id).await, Ok(JobEnd::Failed(_))));
        id
    }
}

async fn run_all_now_is_confirmed_although_more_jobs_fail(browser: &Browser, node: &Node) {
    // This job is the first of the queue, and fails only after the count.
    let queue = node.jobs::<String>("a").retry_after(DAY..=DAY).await.unwrap();
    let late = queue.push("late".into()).await.unwrap().id();
    let mut slow_worker = node.worker::<String>("a").await.unwrap();
    let running = soon("the job comes", slow_worker.recv()).await.unwrap().unwrap();

    let mut failing = Failing::open(node, "a").await;
    let counted = failing.add_retrying().await;
    go(browser, "jobs/a?state=delayed");
    click(browser, "Run all now…");
    browser.shows("Run 1 job now?");

    running.fail("timeout");
    let is_delayed = async || queue.state(late).await.unwrap() == JobStatus::Delayed;
    Wait::at_most(PATIENCE).until_async("it is delayed", is_delayed).await;
    queue.pause().await.unwrap();

    click(browser, "Run 1 job now");
    browser.shows("1 job made ready.");
    assert_eq!(queue.state(counted).await.unwrap(), JobStatus::Waiting);
    assert_eq!(queue.state(late).await.unwrap(), JobStatus::Delayed);
}

async fn a_button_counts_what_its_search_has_found(browser: &Browser, node: &Node) {
    let mut failing = Failing::open(node, "b").await;
    for _ in 0..2 {
        failing.add_failed("no ink").await;
    }
    go(browser, "jobs/b?state=failed&reason=ink");
    browser.shows("2 jobs found");

    let late = failing.add_failed("no ink").await;
    failing.queue.pause().await.unwrap();
    click(browser, "Retry all…");
    browser.outwait_double_click();
    click(browser, "Retry 2 jobs");
    browser.shows("2 jobs requeued.");
    assert_eq!(failing.queue.state(late).await.unwrap(), JobStatus::Failed);
}

/// The list moves up when the question closes, which puts the button of a job where the confirmation was.
async fn a_double_click_on_the_confirmation_changes_no_further_job(browser: &Browser, node: &Node) {
    let mut failing = Failing::open(node, "c").await;
    failing.add_failed("no ink").await;
    go(browser, "jobs/c?state=failed");
    click(browser, "Retry all…");
    browser.shows("Retry 1 job?");

    let late = failing.add_failed("no ink").await;
    failing.queue.pause().await.unwrap();
    browser.outwait_double_click();
    browser.click(browser.point_at("find('#proposal .armed')"), 1);
    browser.shows("1 job requeued.");

    browser.until(&format!("find('tbody a')?.title === '{late}'"));
    browser.click(browser.point_at("find('tbody button')"), 2);
    browser.until("find('output').textContent !== 'Working…'");
    assert_eq!(failing.queue.state(late).await.unwrap(), JobStatus::Failed);
}

async fn copied_content_is_found(browser: &Browser, node: &Node) {
    let texts = node.jobs::<String>("texts").await.unwrap();
    let text = texts.push("Dear  Ann,\n    your order\nis late".into()).await.unwrap().id();
    let values = node.jobs::<Value>("values").await.unwrap();
    let order = json!({"lines": [{"count": 2, "name": "two  spaces"}], "to": "Ann"});
    let value = values.push(order).await.unwrap().id();

    for (queue, id) in [("texts", text), ("values", value)] {
        go(browser, &format!("job/{queue}?id={id}"));
        let shown = browser.value("find('.content pre').innerText");
        let lines: Vec<_> = shown.as_str().unwrap().lines().collect();

        for part in [lines.join("\n"), lines[1..].join("\n"), lines[1].into(), lines[0].into()] {
            go(browser, &format!("jobs/{queue}?state=waiting"));
            browser.until("find('#filter')?.value === ''");
            browser.press("/");
            browser.paste(&part);
            browser.press(ENTER);
            browser.shows("1 job found");
        }
    }

    // A list shows the spaces that a search needs.
    go(browser, "jobs/texts?state=waiting");
    browser.shows("Dear  Ann");
}

async fn errors_are_shown_from_where_they_differ(browser: &Browser, node: &Node) {
    let start = "python3 ended with exit status 1: Traceback (most recent call last):\n  File \"a.py\", line 7\n";
    let mut failing = Failing::open(node, "errors").await;
    for error in ["OSError: no ink", "OSError: no paper", "KeyError: 'to'"] {
        failing.add_failed(&format!("{start}{error}")).await;
    }
    failing.add_failed("quite another error").await;

    go(browser, "jobs/errors?state=failed");
    let cells =
        "[...document.querySelectorAll('tbody td:nth-child(3)')].map((one) => one.innerText)";
    let expected = ["…no ink", "…no paper", "…line 7 KeyError: 'to'", "quite another error"];
    assert_eq!(browser.value(cells), json!(expected));
}

async fn a_schedule_names_its_queue_on_a_phone(browser: &Browser, node: &Node) {
    let queue = node.jobs::<u32>("reports").await.unwrap();
    queue.schedule("nightly", every(DAY), 0).await.unwrap();

    browser.run("location.hash = 'schedules'");
    browser.shows("nightly");
    for size in [PHONE, DESKTOP] {
        browser.look(size, false);
        let names = browser.value("find('#schedules-card').innerText.split('reports').length - 1");
        assert_eq!(names, 1, "{size:?}");
    }
}

async fn a_search_recovers_from_an_outage(browser: &Browser, node: &Node) {
    let queue = node.jobs::<String>("outage").await.unwrap();
    let id = queue.push("needle".into()).id(JobId(0xabcdef << 104)).await.unwrap().id();
    browser.until("channelNamed('outage')");

    // Unlike the time until a request for the queues fails without a leader, its answer is simple to imitate.
    browser.run(
        "const real = fetch; window.fetch = async (url, options) => \
         window.isDown && url.includes('/browse/') ? new Response('no leader', { status: 503 }) : real(url, options)",
    );
    for (address, result) in [
        ("jobs/outage?state=all&contains=needle", "1 job found".into()),
        ("job/?id=abcdef", format!("Job {id}")),
    ] {
        browser.run(&format!("window.isDown = true; location.hash = '{address}'"));
        browser.shows("Error: no leader");
        browser.run("window.isDown = false");
        browser.shows(&result);
    }
}
