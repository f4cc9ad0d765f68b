//! The page in a browser, with the numbers of a pretended cluster.

use std::{io::Write, path::Path};

use dchan::{
    Node,
    overview::{Act, units},
};
use serde_json::json;

use crate::http::{
    browser::{Browser, DOWN, ENTER, ESCAPE},
    client::{Answer, get},
    pretended::Pretended,
};

const SHOP: &str = include_str!("../overview/shop.json");

/// Finds a button by its text.
const BUTTON: &str = "const button = (text) => [...document.querySelectorAll('button')].find((one) => one.textContent === text); ";

#[tokio::test(flavor = "multi_thread")]
async fn the_page_works_in_a_browser() {
    let Some(browser) = Browser::start() else {
        // Unlike what is printed, this is always shown.
        let _shown =
            writeln!(std::io::stderr(), "\nthe page is not tested: there is no chromedriver");
        return;
    };
    let node = Node::builder("127.0.0.1:0").http("127.0.0.1:0").start().await.unwrap();
    let page = get(node.http_addr().unwrap(), "/");
    for check in [
        numbers_are_live_and_move_no_row,
        rows_are_sorted_by_a_column,
        a_failed_job_is_tried_again,
        everything_is_done_by_keyboard,
        names_stay_text,
        a_copy_without_a_vote_is_not_in_step,
        jobs_that_cannot_be_counted_are_not_shown_as_none,
        it_fits_a_phone_and_the_dark,
        a_server_that_is_gone_makes_the_page_old,
        numbers_have_the_form_of_other_programs,
        json_is_indented_and_not_changed,
        it_is_pictured,
    ] {
        browser.look((1280, 800), false);
        check(&browser, &page);
    }
    shows_its_node(&browser, &node);
    drop(browser);
    node.shutdown().await.unwrap();
}

/// Opens the page with the numbers of the shop.
fn open(browser: &Browser, page: &Answer) -> Pretended {
    let server = Pretended::start(page.clone(), serde_json::from_str(SHOP).unwrap());
    browser.open(&format!("http://{}/", server.at));
    browser.until("document.querySelector('#nodes a')");
    server
}

/// The names in a table, from its first row to its last.
fn names(table: &str) -> String {
    format!(
        "[...document.querySelectorAll('#{table} td a')].map((name) => name.textContent).join(' ')"
    )
}

fn a_copy_without_a_vote_is_not_in_step(browser: &Browser, page: &Answer) {
    let mut shop: serde_json::Value = serde_json::from_str(SHOP).unwrap();
    shop["copies"] = json!([{ "node": shop["nodes"][0]["name"], "state": "in-step" }]);
    let server = Pretended::start(page.clone(), serde_json::from_value(shop).unwrap());
    browser.open(&format!("http://{}/", server.at));
    browser.until("document.querySelector('#nodes')?.textContent.includes('no vote yet')");
}

fn jobs_that_cannot_be_counted_are_not_shown_as_none(browser: &Browser, page: &Answer) {
    let mut shop: serde_json::Value = serde_json::from_str(SHOP).unwrap();
    shop["channels"] = json!([{ "name": "a", "incomplete": true }, { "name": "b" }]);
    let server = Pretended::start(page.clone(), serde_json::from_value(shop).unwrap());
    browser.open(&format!("http://{}/", server.at));
    browser.until("document.querySelector('#channels')?.textContent.match(/–/g)?.length === 2");
}

fn numbers_are_live_and_move_no_row(browser: &Browser, page: &Answer) {
    let server = open(browser, page);
    browser.until("document.title === '(5) shop'");
    assert_eq!(browser.console(), json!([]));
    let order = "pictures mails clicks invoices orders settings thumbnails";
    assert_eq!(browser.value(&names("channels")), order);
    browser.run("window.row = document.querySelector('#channels tbody').lastChild");
    server.change(|snapshot| {
        snapshot.channels.iter_mut().for_each(|channel| channel.arrived = 1234.0);
        snapshot.troubles.clear();
    });
    browser.until("document.querySelector('#summary').textContent === '✓ No problems'");
    browser.until("row.isConnected && row.cells[2].textContent === '1.2k'");
    let order = "clicks invoices mails orders pictures settings thumbnails";
    assert_eq!(browser.value(&names("channels")), order);
    browser.run("document.querySelector('#freeze').click()");
    server.change(|snapshot| snapshot.cluster = "other".into());
    browser.until("newest.cluster === 'other'");
    assert_eq!(browser.value("document.querySelector('h1').textContent"), "shop");
}

fn rows_are_sorted_by_a_column(browser: &Browser, page: &Answer) {
    let server = open(browser, page);
    let sort = || browser.run("document.querySelectorAll('#channels th button')[1].click()");
    sort();
    let order = "clicks orders pictures mails invoices settings thumbnails";
    assert_eq!(browser.value(&names("channels")), order);
    // They follow the numbers, and keep the focus.
    browser.run("document.querySelector('#channels td a').focus()");
    server.change(|snapshot| {
        snapshot.channels.iter_mut().find(|one| one.name == "settings").unwrap().arrived = 1e6
    });
    browser.until(&format!("{}.startsWith('settings clicks')", names("channels")));
    assert_eq!(browser.value("document.activeElement.textContent"), "clicks");
    sort();
    browser.until(&format!("{}.endsWith('clicks settings')", names("channels")));
    sort();
    browser.until(&format!("{}.startsWith('pictures mails clicks')", names("channels")));
}

fn a_failed_job_is_tried_again(browser: &Browser, page: &Answer) {
    let server = open(browser, page);
    browser.run("document.querySelector('#channels a').click()");
    browser.until("document.querySelector('dialog[open] #reasons td')");
    let job = browser
        .value("snapshot.channels.find((one) => one.name === 'pictures').reasons[0].jobs[0].id");
    browser.run(&format!("{BUTTON} button('Retry').click()"));
    browser.until("document.querySelector('output').textContent === 'Done.'");
    let [retry] = &server.actions()[..] else {
        panic!("{:?}", server.actions())
    };
    assert_eq!(
        (retry.act, &*retry.channel, retry.id.as_deref()),
        (Act::Retry, "pictures", job.as_str())
    );
    browser.until(&format!("find('#reasons > div').newest !== {job}"));
    // What cannot be undone is asked once more, and not answered by a double click.
    let clock = "window.clock = 0; performance.now = () => clock;";
    let click_twice =
        "window.all = button('Discard all'); all.click(); all.click(); return all.textContent";
    assert_eq!(browser.run(&format!("{BUTTON} {clock} {click_twice}")), "Confirm");
    browser.run("clock = 1000; all.click()");
    browser.until("document.querySelectorAll('#reasons td').length === 0");
    let discard = server.actions().pop().unwrap();
    assert_eq!((discard.act, discard.reason.as_deref()), (Act::Discard, Some("out of memory")));
    assert!(discard.newest.is_some_and(|newest| Some(&*newest) != job.as_str()));
}

fn everything_is_done_by_keyboard(browser: &Browser, page: &Answer) {
    let server = open(browser, page);
    browser.press("/invoi");
    browser.until(&format!("{} === 'invoices'", names("channels")));
    browser.press(DOWN);
    assert_eq!(browser.value("document.activeElement.textContent"), "invoices");
    browser.press(ENTER);
    browser.until("document.querySelector('dialog[open] #name').textContent === 'invoices'");
    browser.press(&format!("{DOWN}{ENTER}"));
    browser.until("document.querySelector('#pause').textContent === 'Resume'");
    assert_eq!(server.actions()[0].act, Act::Pause);
    browser.press(ESCAPE);
    browser.until("!document.querySelector('dialog[open]') && location.hash === ''");
    assert_eq!(browser.value("document.activeElement.textContent"), "invoices");
}

fn names_stay_text(browser: &Browser, page: &Answer) {
    const EVIL: &str = "\"><img src=x onerror=stolen=1>'\u{202e}gnp\u{7}\n%2F#/&amp;אב";
    let server = open(browser, page);
    server.change(|snapshot| {
        let channel = snapshot.channels.iter_mut().find(|one| one.name == "pictures").unwrap();
        channel.name = EVIL.into();
        channel.workers[0].job = EVIL.into();
        channel.reasons[0].reason = EVIL.into();
        channel.reasons[0].jobs[0].job = EVIL.into();
        snapshot.troubles[0].on[0] = format!("channel/{EVIL}");
        snapshot.troubles[0].why = EVIL.into();
        snapshot.cluster = EVIL.into();
    });
    let shown = r#""><img src=x onerror=stolen=1>'\u{202e}gnp\u{7}\n%2F#/&amp;אב"#;
    let shown = serde_json::to_string(shown).unwrap();
    browser.until(&format!("document.querySelector('h1').textContent === {shown}"));
    browser.run("document.querySelector('#channels a').click()");
    browser.until(&format!("document.querySelector('dialog[open] #name').textContent === {shown}"));
    let places = "[...document.querySelectorAll('dialog *')].filter((one) => !one.children.length)";
    browser.until(&format!("{places}.filter((one) => one.textContent === {shown}).length === 4"));
    let lines = format!(r"{shown}.replace('\\n', '\n')");
    browser.until(&format!("find('#reasons pre').textContent === {lines}"));
    assert_eq!(browser.value("document.querySelectorAll('img').length"), 0);
    assert_eq!(browser.value("typeof stolen"), "undefined");
    // The last letters are written from right to left, and turn nothing around them.
    let isolates = "[...document.querySelectorAll('a, span, td')].every((one) => getComputedStyle(one).unicodeBidi === 'isolate')";
    assert_eq!(browser.value(isolates), true);
    browser.run(&format!("{BUTTON} button('Pause').click()"));
    browser.until("document.querySelector('#pause').textContent === 'Resume'");
    assert_eq!(server.actions()[0].channel, EVIL);
    // Even a page that made markup of it would run nothing.
    let markup = "try { document.body.innerHTML = '<img src=x onerror=stolen=1>' } catch { return 'refused' }";
    assert_eq!(browser.run(markup), "refused");
}

fn it_fits_a_phone_and_the_dark(browser: &Browser, page: &Answer) {
    let _server = open(browser, page);
    let back = "getComputedStyle(document.body).backgroundColor";
    assert_eq!(browser.value(back), "rgb(255, 255, 255)");
    browser.look((360, 740), true);
    assert_eq!(browser.value(back), "rgb(21, 23, 27)");
    let fits = "[document.documentElement, document.querySelector('dialog')].every((one) => one.scrollWidth <= one.clientWidth)";
    assert_eq!(browser.value(fits), true);
    browser.run("document.querySelector('#channels a').click()");
    browser.until("document.querySelector('dialog[open] #reasons td')");
    assert_eq!(browser.value(fits), true);
}

fn a_server_that_is_gone_makes_the_page_old(browser: &Browser, page: &Answer) {
    let server = open(browser, page);
    browser.until("document.querySelector('#source').textContent === 'live from core1:7000'");
    drop(server);
    browser.until(
        "document.querySelector('#source').textContent.startsWith('!! Stale data: no update since')",
    );
}

fn numbers_have_the_form_of_other_programs(browser: &Browser, page: &Answer) {
    let _server = open(browser, page);
    let numbers = [
        0.0, 0.3, 7.1, 9.96, 14.2, 59.7, 412.0, 999.6, 1240.0, 11_500.0, 100_000.0, 86_399.0,
        28.4e6, 1e15,
    ];
    for number in numbers {
        let forms = [units::short(number), units::time(number), units::millis(number)];
        let shown = browser.value(&format!(
            "[short, time, millis].map((form) => form({number}).replace('\\u00a0', ' '))"
        ));
        assert_eq!(shown, json!(forms), "{number}");
    }
}

fn json_is_indented_and_not_changed(browser: &Browser, page: &Answer) {
    let _server = open(browser, page);
    let indented = |text: &str| browser.value(&format!("indented({})", json!(text)));
    let expected = "{\n  \"a\\\", {\": 9223372036854775809,\n  \"1\": [1,2]\n}";
    assert_eq!(indented(r#"{"a\", {": 9223372036854775809,"1":[1,2]}"#), expected);
    assert_eq!(indented("no, {json}"), "no, {json}");
}

/// Writes the picture of the documentation, if that is wanted.
fn it_is_pictured(browser: &Browser, page: &Answer) {
    if std::env::var_os("DCHAN_PICTURES").is_none() {
        return;
    }
    let server = open(browser, page);
    server
        .change(|snapshot| snapshot.channels.iter_mut().for_each(|one| one.replicated = one.queue));
    let job = |at: usize| {
        let id = (at as u128 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835);
        let group = ["acme", "globex", "acme", "initech", "hooli"][at % 5];
        json!({
            "id": format!("{id:032x}"),
            "state": "failed",
            "excerpt": json!({ "file": format!("IMG_{}.jpg", 4100 + 37 * at) }).to_string(),
            "group": group,
            "reason": "out of memory",
            "failed_ago": 45 * (38 - at),
        })
    };
    server.set_list(&json!({ "jobs": Vec::from_iter((0..38).map(job)) }));
    browser.look((1500, 760), false);
    browser.open(&format!("http://{}/#jobs/pictures?state=failed", server.at));
    browser.until("find('#tabs a') && find('#jobs td')");
    let to = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/pictures");
    std::fs::create_dir_all(&to).unwrap();
    std::fs::write(to.join("page.png"), browser.picture()).unwrap();
}

/// Without any pretence.
fn shows_its_node(browser: &Browser, node: &Node) {
    browser.open(&format!("http://{}/", node.http_addr().unwrap()));
    browser.until(&format!("{} === '{}'", names("nodes"), node.addr()));
    browser.until(&format!(
        "document.querySelector('#source').textContent === 'live from {}'",
        node.addr()
    ));
}
