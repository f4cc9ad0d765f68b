//! A sample cluster that uses all parts of the page, and its picture in the documentation.

use std::path::Path;

use dchan::overview::Snapshot;
use serde_json::{Value, json};

use crate::http::{browser::Browser, pretended::Pretended};

/// The shop of the other tests, with names, replicated queues and all that these can have.
pub(crate) fn shop() -> Snapshot {
    let mut shop: Value = include_str!("../overview/shop.json").parse().unwrap();
    shop["batches"] = json!([{
        "id": "6f1d0c52a9b34e7788c1f39c5cedc835", "queue": "invoices", "total": 1_000, "done": 640, "closed": true,
    }]);
    shop["batch_count"] = json!(1);
    shop["topics"] = json!([{ "name": "order.placed", "published": 8_112, "published_ago": 1 }]);
    shop["singletons"] = json!([{ "name": "reaper", "node": "core2:7000" }]);
    shop["outboxes"] = json!([{ "name": "db:5432/shop/dchan_outbox", "relays": ["core1:7000"], "relayed": 8_112 }]);

    for channel in shop["channels"].as_array_mut().unwrap() {
        if channel["queue"] == true {
            fill_queue(channel);
        }
    }

    let mut shop: Snapshot = serde_json::from_value(shop).unwrap();
    for node in &mut shop.nodes {
        let program = if node.name.starts_with("gpu") {
            "/resize"
        } else {
            "/shop"
        };
        node.display_name = node.name.replace(":7000", program);
    }
    shop
}

fn fill_queue(queue: &mut Value) {
    // A slow wave, with some noise.
    let per_minute = queue["out"].as_f64().unwrap() * 60.0;
    let done = (0..60).map(f64::from).map(|minute| {
        let share = 0.9 + 0.25 * (minute / 8.0 - 0.8).sin() + 0.06 * (minute * minute).sin();
        (per_minute * share).round()
    });
    queue["past_done"] = done.collect();
    queue["past_failed"] = json!([]);

    if queue["name"] == "pictures" {
        queue["past_failed"] = json!([3, 9, 12, 8, 6]);
        queue["dispatch"] = json!({ "at_most": 250_000 });
    }
    if queue["name"] == "invoices" {
        queue["waiting"] = json!(358);
        queue["oldest"] = json!(170);
        queue["later"] = json!(1);
        queue["dispatch"] = json!({
            "schedules": [{ "name": "reminders", "timing": "every 1h", "next": 840 }],
            "subscriptions": [{ "pattern": "order.*" }],
            "subscription_count": 1,
        });
    }
}

/// Writes the picture if the variable `DCHAN_PICTURES` is set.
pub(crate) fn it_is_pictured(browser: &Browser, server: &Pretended) {
    if std::env::var_os("DCHAN_PICTURES").is_none() {
        return;
    }

    let mut shop = shop();
    shop.troubles.retain(|trouble| trouble.on[0] == "channel/pictures");
    shop.troubles[0].what = shop.troubles[0].what.replace("gpu4:7000", "gpu4/resize (gpu4:7000)");
    server.change(|snapshot| *snapshot = shop);
    browser.look((1400, 880), false);
    browser.open(&format!("http://{}/", server.at));
    browser.until("find('img')?.complete");

    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/pictures/page.png");
    std::fs::write(path, browser.picture()).unwrap();
}
