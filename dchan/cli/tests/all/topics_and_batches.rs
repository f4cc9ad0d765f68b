//! Topics and batches on the command line.

use std::{
    fs::{self, File},
    process::Stdio,
};

use dchan::JobId;
use serde_json::{Value, json};

use crate::{
    process::until,
    replicated::{Ended, each, json, leader, ok, one, run, three, work},
};

const ID: JobId = JobId(7);

#[track_caller]
fn assert_said(ended: &Ended, code: i32, text: &str) {
    assert!(ended.code == code && ended.err.contains(text), "{ended:?}");
}

#[test]
fn a_pattern_of_mqtt_is_refused_for_a_new_subscription_but_not_for_a_removal() {
    let (cluster, _node) = one();
    ok(&cluster, "jobs q --subscribe t", "");
    for (pattern, spelling) in [("a.+.b", "a.*.b"), ("a/+/b", "a.*.b"), ("a/#", "a.>")] {
        let subscribing = run(&cluster, &format!("jobs q --subscribe {pattern}"), "");
        assert_said(&subscribing, 2, &format!("expected {spelling:?}"));

        let unsubscribing = run(&cluster, &format!("jobs q --unsubscribe {pattern}"), "");
        assert_said(&unsubscribing, 1, "has no subscription");
    }
}

#[test]
fn events_reach_each_subscriber_once_and_keep_their_topic() {
    let (cluster, _node) = one();
    ok(&cluster, "jobs stock --subscribe order.*", "");
    ok(&cluster, "jobs stats --subscribe > --may-miss", "");
    ok(&cluster, "jobs stats --at-most 1", "");

    let publish = format!("publish order.placed --ids {ID} --remember 1h");
    let first = run(&cluster, &publish, "a\nb\n");
    assert_said(&first, 0, "published=2 known=0 returned=0 unrouted=0 missed=1\n");
    let queues = json(&cluster, "jobs --json");
    assert_eq!(
        queues[0]["subscriptions"],
        json!([{"pattern": ">", "may_miss": true, "missed": 1}])
    );

    assert_eq!(run(&cluster, "push stats", "c\n").code, 4, "the queue is at its bound");
    ok(&cluster, "jobs stats --at-most none", "");
    ok(&cluster, "push stats", "c\n");

    ok(&cluster, "jobs stats --unsubscribe >", "");
    assert_said(&run(&cluster, "jobs stats --unsubscribe >", ""), 1, "has no subscription");
    assert_said(&run(&cluster, &publish, "a\nb\n"), 0, "published=0 known=2");
    assert_said(&run(&cluster, "publish other", "c\n"), 0, "unrouted=1");

    let exported = ok(&cluster, "jobs stock --export", "").out;
    ok(&cluster, "push copy --import", &exported);
    let jobs = json(&cluster, "jobs copy --json");
    assert_eq!(each(&jobs, "text"), json!(["a", "b"]));
    assert_eq!(each(&jobs, "topic"), json!(["order.placed", "order.placed"]));

    let args = ["copy", "--", "sh", "-c", "echo \"$1 of $DCHAN_TOPIC\" >&2", "sh", "{}"];
    let worker = work(&cluster, &args, Stdio::null());
    until("the command has the topic", || worker.stderr().contains("b of order.placed"));
}

#[test]
fn a_corrected_input_completes_its_batch_and_the_wait_outlives_the_leader() {
    let (cluster, mut nodes) = three();
    let push = format!("push rows --json --attempts 1 --ids {ID} --batch {ID}");
    assert_said(&run(&cluster, &push, "0\n\noops\n2\n"), 1, "repeat the whole input");
    assert_said(&run(&cluster, &push, "0\n1\n2\n"), 0, "skipped 2 messages as known");

    let close = format!("push rows --after-batch {ID} --even-if-incomplete");
    assert_said(&run(&cluster, &close, "8\n9\n"), 2, "line 2 is a second one");
    ok(&cluster, &close, "3\n");
    let jobs = json(&cluster, "jobs rows --json");
    assert_eq!(each(&jobs, "text"), json!(["3", "0", "2", "1"]));
    assert_eq!(jobs[0]["after_batch"], ID.to_string());
    assert_eq!(jobs[3]["batch"], ID.to_string());
    assert_eq!(jobs[3]["id"], ID.child("1").to_string());

    let export = ok(&cluster, "jobs rows --export", "");
    assert_eq!(export.out.lines().count(), 3);
    assert_said(&export, 0, "3 jobs from batches");
    assert_said(&export, 0, "leaves out 1 job");

    let out = cluster.path("counts");
    let args = ["batch", &ID.to_string(), "--wait", "--json"];
    let mut wait = cluster.run(&args, Stdio::null(), File::create(&out).unwrap().into());
    until("it waits", || wait.stderr().contains("waits for the end"));
    nodes[leader(&cluster)].kill();
    let _worker = work(&cluster, &["rows", "--", "test", "{}", "!=", "2"], Stdio::null());
    wait.ends_with(1);
    let counts: Value = serde_json::from_slice(&fs::read(out).unwrap()).unwrap();
    assert_eq!(json!([counts["done"], counts["failed"], counts["ended"]]), json!([2, 1, true]));

    let forget = format!("batch {ID} --forget");
    until("the follow-up is done", || run(&cluster, &forget, "").code == 0);
    assert_said(&run(&cluster, &format!("batch {ID}"), ""), 1, "there is no batch");
}

#[test]
fn only_a_batch_that_is_over_is_forgotten() {
    let (cluster, _node) = one();
    ok(&cluster, &format!("push rows --batch {ID}"), "a\n");
    ok(&cluster, &format!("push sums --after-batch {ID}"), "sum\n");
    assert_eq!(run(&cluster, &format!("batch {ID} --forget"), "").code, 1);

    // A wait succeeds only if all members are done, as they are in an empty batch.
    let empty = JobId(8);
    ok(&cluster, "jobs rows --discard waiting", "");
    assert_said(&run(&cluster, &format!("batch {ID} --wait"), ""), 1, "only 0 of 1 done");
    ok(&cluster, &format!("push sums --after-batch {empty}"), "sum\n");
    ok(&cluster, &format!("batch {empty} --wait"), "");

    ok(&cluster, "jobs sums --discard all", "");
    assert_eq!(ok(&cluster, &format!("batch {ID} --forget"), "").out, "forgotten\n");
    assert_eq!(ok(&cluster, "batch --forget-all", "").out, "1 batch forgotten\n");
}
