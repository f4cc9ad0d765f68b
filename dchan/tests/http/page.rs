//! The page in a browser, with the numbers of a pretended cluster.

use dchan::{
    Node,
    overview::{Act, Action, ChannelRow, Snapshot, units},
};
use dchan_core::internal::{TextForm, escape, is_invisible};
use serde_json::json;

use crate::http::{
    browser::{Browser, DOWN, ENTER, ESCAPE},
    picture::{it_is_pictured, shop},
    pretended::Pretended,
};

/// Finds a button by its text.
const BUTTON: &str = "const button = (text) => [...document.querySelectorAll('button')].find((one) => one.textContent === text); ";

#[tokio::test(flavor = "multi_thread")]
async fn the_page_works_in_a_browser() {
    let Some(browser) = Browser::start() else {
        return;
    };
    let node = Node::builder("127.0.0.1:0")
        .name("web-2/shop")
        .http("127.0.0.1:0")
        .start()
        .await
        .unwrap();
    let server = Pretended::start(node.http_addr().unwrap(), shop());
    browser.open(&format!("http://{}/", server.at));
    // The checks need not wait a second for each change.
    browser.run("setInterval(pollSnapshot, 150)");

    for check in [
        numbers_are_live_and_move_no_row,
        rows_are_sorted_by_a_column,
        a_failed_job_is_tried_again,
        everything_is_done_by_keyboard,
        names_stay_text,
        a_copy_without_a_vote_is_not_in_step,
        jobs_that_cannot_be_counted_are_not_shown_as_none,
        an_outage_is_on_every_view_and_ends_no_batch,
        what_is_unused_takes_no_room,
        advice_is_a_button_or_code,
        a_move_and_the_way_out_of_one_are_on_the_first_view,
        numbers_have_the_form_of_other_programs,
        texts_are_escaped_as_by_other_programs,
        a_cut_splits_no_letter_and_no_emoji,
        json_is_indented_and_not_changed,
        it_is_pictured,
    ] {
        reset(&browser, &server);
        check(&browser, &server);
    }

    a_server_that_is_gone_makes_the_page_old(&browser, server);
    shows_its_node_and_keeps_no_connection(&browser, &node);
    drop(browser);
    node.shutdown().await.unwrap();
}

/// Returns to the overview of the shop. That is much faster than to load the page again.
fn reset(browser: &Browser, server: &Pretended) {
    browser.look((1280, 800), false);
    server.change(|snapshot| *snapshot = shop());
    server.take_actions();

    // A request that is under way may still bring the earlier numbers, so the second answer counts.
    browser.run("location.hash = ''; say(null)");
    for _ in 0..2 {
        let heard = browser.value("feed.heard");
        browser.until(&format!("feed.heard > {heard}"));
    }
}

/// Goes to the view with this address, and waits until it is shown.
fn go(browser: &Browser, target: &str) {
    let change = format!("location.hash = address({})", json!(target));
    browser.value(&format!(
        "new Promise((done) => {{ addEventListener('hashchange', () => done()); {change} }})"
    ));
}

fn queue<'a>(snapshot: &'a mut Snapshot, name: &str) -> &'a mut ChannelRow {
    snapshot.channels.iter_mut().find(|channel| channel.name == name).unwrap()
}

/// An expression for the texts of some elements.
fn texts(selector: &str) -> String {
    format!("[...document.querySelectorAll('{selector}')].map((one) => one.textContent).join(' ')")
}

#[track_caller]
fn lists_queues(browser: &Browser, names: &str) {
    browser.until(&format!("{} === '{names}'", texts("#queues-card td:first-child a")));
}

fn a_copy_without_a_vote_is_not_in_step(browser: &Browser, server: &Pretended) {
    let copies = json!([{ "node": "core1:7000", "state": "in-step" }]);
    server.change(|snapshot| snapshot.copies = serde_json::from_value(copies).unwrap());
    go(browser, "nodes");
    browser.shows("no vote yet");
}

fn jobs_that_cannot_be_counted_are_not_shown_as_none(browser: &Browser, server: &Pretended) {
    let channels = json!([{ "name": "a", "incomplete": true }]);
    server.change(|snapshot| snapshot.channels = serde_json::from_value(channels).unwrap());
    browser.shows("The history is unknown until the queues have a leader.");
    assert_eq!(browser.value(&texts("#figures-card dd")), "– – – –");
}

fn an_outage_is_on_every_view_and_ends_no_batch(browser: &Browser, server: &Pretended) {
    let troubles = json!([{ "kind": "queues-no-leader", "level": 2 }]);
    server.change(|snapshot| {
        snapshot.troubles = serde_json::from_value(troubles).unwrap();
        snapshot.batches.clear();
        snapshot.topics.clear();
    });

    for target in ["channel/mails", "queues", "schedules", "topics", "batches"] {
        go(browser, target);
        browser.shows("Outage: The replicated queues have no leader.");
        browser.shows("as last seen");
    }
    browser.shows("64%");
}

fn numbers_are_live_and_move_no_row(browser: &Browser, server: &Pretended) {
    browser.until("document.title === '(5) Overview · shop'");
    lists_queues(browser, "pictures mails invoices thumbnails");
    for text in ["38 failed", "250k, 40% full", "gpu1/resize", "64%"] {
        browser.shows(text);
    }

    browser.run("window.row = find('#queues-card tbody').firstChild");
    server.change(|snapshot| {
        queue(snapshot, "pictures").waiting = 123_456;
        snapshot.troubles.clear();
    });
    browser.shows("No problems");
    browser.until("row.isConnected && row.cells[1].textContent === '123,456'");
    lists_queues(browser, "pictures invoices mails thumbnails");

    browser.press("f");
    server.change(|snapshot| snapshot.cluster = "other".into());
    assert_eq!(browser.value("pollSnapshot().then(() => document.title)"), "Overview · shop");
    browser.press("f");
    browser.until("document.title === 'Overview · other'");
}

fn rows_are_sorted_by_a_column(browser: &Browser, server: &Pretended) {
    let sort = || browser.run(&format!("{BUTTON} button('Waiting').click()"));
    sort();
    lists_queues(browser, "pictures invoices mails thumbnails");

    // They follow the numbers, and keep the focus.
    browser.run("find('#queues-card tr:last-child a').focus()");
    server.change(|snapshot| queue(snapshot, "thumbnails").waiting = 500);
    lists_queues(browser, "pictures thumbnails invoices mails");
    assert_eq!(browser.value("document.activeElement.textContent"), "thumbnails");

    sort();
    lists_queues(browser, "mails invoices thumbnails pictures");
    sort();
    lists_queues(browser, "pictures mails invoices thumbnails");
}

fn a_failed_job_is_tried_again(browser: &Browser, server: &Pretended) {
    go(browser, "channel/pictures");
    browser.shows("Showing 3 of 38");
    let newest = "channelNamed('pictures').reasons[0].jobs[0].id";
    let job = browser.value(newest);
    browser.run(&format!("{BUTTON} button('Retry').click()"));
    browser.until("find('output').textContent === 'Done.'");
    assert_eq!(server.take_actions(), [Action::job(Act::Retry, "pictures", job.as_str().unwrap())]);
    browser.until(&format!("{newest} !== {job}"));

    // What cannot be undone is asked once more, and not answered by a double click.
    let clock = "window.clock = 0; performance.now = () => clock;";
    let click_twice =
        "window.all = button('Discard 38 jobs'); all.click(); all.click(); return all.textContent";
    assert_eq!(browser.run(&format!("{BUTTON} {clock} {click_twice}")), "Confirm: 38 jobs");
    browser.run("clock = 1000; all.click()");
    browser.until("!find('#reasons-card')");
    let discard = server.take_actions().pop().unwrap();
    assert_eq!(
        (discard.act, discard.reason.as_deref()),
        (Act::DiscardShown, Some("out of memory"))
    );
    assert_eq!(discard.cursor.as_deref(), Some("first count"));
}

fn everything_is_done_by_keyboard(browser: &Browser, server: &Pretended) {
    browser.press("/thumb");
    lists_queues(browser, "thumbnails");
    browser.press(&format!("{DOWN}{ENTER}"));
    browser.until("find('h1').textContent === 'thumbnails'");
    browser.press(&format!("{DOWN}{ENTER}"));
    browser.until("document.activeElement.textContent === 'Resume'");
    assert_eq!(server.take_actions()[0].act, Act::Pause);

    browser.back();
    browser.until("document.activeElement.hash === '#channel/thumbnails' && find('#queues-card')");
    browser.press(&format!("/{ESCAPE}"));
    lists_queues(browser, "pictures mails invoices thumbnails");
}

fn names_stay_text(browser: &Browser, server: &Pretended) {
    const EVIL: &str = "\"><img src=x onerror=stolen=1>'\u{202e}gnp\u{7}\n%2F#/&amp;אב";
    const SHOWN: &str = r#""><img src=x onerror=stolen=1>'\u{202e}gnp\u{7}\n%2F#/&amp;אב"#;

    let mut json = serde_json::to_string(&shop()).unwrap();
    let quoted = json!(EVIL).to_string();
    let names = "db:5432/shop/dchan_outbox,shop,pictures,invoices,resize,out of memory,order,reminders,reaper,price";
    for name in names.split(',') {
        json = json.replace(name, &format!("{}{}", &name[..1], &quoted[1..quoted.len() - 1]));
    }
    server.change(|snapshot| *snapshot = serde_json::from_str(&json).unwrap());
    browser.shows(SHOWN);
    browser.assert_sound();

    let lists = ["batches", "schedules", "topics", "singletons", "nodes", "node/gpu4:7000"]
        .map(String::from);
    let details = ["outbox/d", "service/p", "channel/p"].map(|start| format!("{start}{EVIL}"));
    for target in lists.iter().chain(&details) {
        go(browser, target);
        browser.until(&format!("find('.content').textContent.includes({})", json!(SHOWN)));
        browser.assert_sound();
    }

    // The last letters are written from right to left, and turn nothing around them.
    let isolates = "[...document.querySelectorAll('a, span, td')].every((one) => getComputedStyle(one).unicodeBidi === 'isolate')";
    assert_eq!(browser.value(isolates), true);
    browser.run(&format!("{BUTTON} button('Pause').click()"));
    browser.shows("Resume");
    assert_eq!(server.take_actions()[0].channel, format!("p{EVIL}"));

    // Even a page that made markup of it would run nothing.
    let markup = "try { document.body.innerHTML = '<img src=x onerror=stolen=1>' } catch { return 'refused' }";
    assert_eq!(browser.run(markup), "refused");
}

fn what_is_unused_takes_no_room(browser: &Browser, server: &Pretended) {
    let menu = texts("nav .label");
    let all =
        "Overview Queues Batches Schedules Topics Outboxes Singletons Channels Services Nodes";
    assert_eq!(browser.value(&menu), all);

    server.change(|snapshot| *snapshot = Snapshot::default());
    browser.shows("No queues yet");
    assert_eq!(browser.value(&menu), "Overview");

    browser.look((390, 740), true);
    assert_eq!(browser.value("getComputedStyle(document.body).backgroundColor"), "rgb(15, 17, 23)");
}

fn advice_is_a_button_or_code(browser: &Browser, server: &Pretended) {
    let troubles = json!([
        { "kind": "paused", "on": ["channel/mails"], "why": "“no `field`”", "todo": "Run `this`." },
        { "kind": "failed", "on": ["channel/pictures"], "cells": ["failed"], "todo": "Run `that`." },
    ]);
    server.change(|snapshot| {
        queue(snapshot, "mails").paused = true;
        snapshot.troubles = serde_json::from_value(troubles).unwrap();
    });

    browser.shows("“no `field`”");
    assert_eq!(browser.value(&texts(".problem code")), "this");
    assert_eq!(browser.value(&texts(".problem .buttons")), "Resume Failed jobs");
}

fn a_move_and_the_way_out_of_one_are_on_the_first_view(browser: &Browser, server: &Pretended) {
    let command = "dchan jobs old --export --from '/my data' > old.jsonl";
    let on = ["node/core1:7000", "channel/old"];
    let troubles = json!([{ "kind": "move-waits", "on": on, "todo": format!("Run `{command}`.") }]);
    let hints = json!([{ "kind": "moving", "on": on, "why": "It has 38 jobs left to move." }]);
    server.change(|snapshot| {
        snapshot.troubles = serde_json::from_value(troubles).unwrap();
        snapshot.hints = serde_json::from_value(hints).unwrap();
    });

    browser.shows("It has 38 jobs left to move.");
    assert_eq!(browser.value(&texts(".problem code")), command);
}

fn a_server_that_is_gone_makes_the_page_old(browser: &Browser, server: Pretended) {
    go(browser, "channel/mails");
    drop(server);
    browser.shows("Stale data: no update since");

    browser.run(&format!("{BUTTON} button('Pause').click()"));
    browser.shows("Pause (queue “mails”). Outcome unknown: the server cannot be reached.");
    go(browser, "queues");
    browser.until("find('output').textContent === ''");
}

fn numbers_have_the_form_of_other_programs(browser: &Browser, _: &Pretended) {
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

fn texts_are_escaped_as_by_other_programs(browser: &Browser, _: &Pretended) {
    let mut expected = Vec::new();
    for char in ('\0'..=char::MAX).filter(|char| is_invisible(*char)) {
        expected.push(json!([u32::from(char), escape(&char.to_string(), TextForm::Line)]));
    }

    let escaped = browser.value(
        "Array.from({ length: 0x110000 }, (_, code) => code) \
         .filter((code) => visible(String.fromCodePoint(code)) !== String.fromCodePoint(code)) \
         .map((code) => [code, visible(String.fromCodePoint(code))])",
    );
    assert_eq!(escaped, json!(expected));
}

fn a_cut_splits_no_letter_and_no_emoji(browser: &Browser, _: &Pretended) {
    for unit in ["क्षिं", "👩\u{200d}🚀"] {
        let texts = json!([unit.repeat(9) + "a", unit.repeat(9) + "b"]);
        let shown = browser.value(&format!("[...withoutCommonStarts({texts}).values()][0]"));
        assert_eq!(shown.as_str().unwrap().replace(unit, ""), "…a", "{shown}");
    }
}

fn json_is_indented_and_not_changed(browser: &Browser, _: &Pretended) {
    let indented = |text: &str| browser.value(&format!("indented({})", json!(text)));
    let expected = "{\n  \"a\\\", {\": 9223372036854775809,\n  \"1\": [1,2]\n}";
    assert_eq!(indented(r#"{"a\", {": 9223372036854775809,"1":[1,2]}"#), expected);
    assert_eq!(indented("no, {json}"), "no, {json}");
}

/// Without any pretence. All tabs of a browser share six connections to a server.
fn shows_its_node_and_keeps_no_connection(browser: &Browser, node: &Node) {
    browser.open(&format!("http://{}/", node.http_addr().unwrap()));
    browser.shows(&format!("web-2/shop\n{}", node.addr()));
    // A request is listed only once its response has ended.
    browser.until("performance.getEntriesByName(`${location}snapshot`).length > 1");
}
