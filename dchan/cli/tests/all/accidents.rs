//! Mistakes that could cost jobs, and commands beside a busy topic or a frozen follower.

use std::{
    io::{Read, Write},
    net::TcpStream,
    process::Stdio,
};

use dchan::JobId;
use serde_json::{Value, json};

use crate::{
    process::{Cluster, PATIENCE, free_addresses, until},
    replicated::{Ended, each, json, leader, ok, one, run, three, work},
};

const ID: JobId = JobId(7);
const NIL: &str = "00000000-0000-0000-0000-000000000000";
const TOKEN: &str = "0123456789abcdef";

#[track_caller]
fn assert_said(ended: &Ended, text: &str) {
    assert!(ended.err.contains(text), "{ended:?}");
}

/// Returns the contents of the jobs in the queue `q`.
fn texts(cluster: &Cluster) -> Value {
    each(&json(cluster, "jobs q --json --count 100"), "text")
}

#[test]
fn an_option_that_would_not_limit_a_change_is_refused() {
    let (cluster, _node) = one();
    ok(&cluster, "push q --group g", "a\nb\n");

    for options in [
        "--state failed --delete",
        &format!("--state failed --cancel {ID}"),
        "--discard waiting --count 1",
    ] {
        let refused = run(&cluster, &format!("jobs q {options}"), "");
        assert_eq!(refused.code, 2);
        assert_said(&refused, "would not limit");
    }

    let waited = run(&cluster, &format!("jobs q --wait {ID} --count 1"), "");
    assert_said(&waited, "--count has no effect with --wait");
    let discarded = ok(&cluster, "jobs q --state waiting --discard waiting", "");
    assert_eq!(discarded.out, "2 jobs discarded\n");
}

#[test]
fn an_import_names_discarded_jobs_and_revives_them_once_in_their_order() {
    let (cluster, _node) = one();
    let lines: Vec<_> = (0..50).map(|number| number.to_string()).collect();
    ok(&cluster, &format!("push q --ids {ID} --remember 1h"), &lines.join("\n"));
    let exported = ok(&cluster, "jobs q --export", "").out;

    for _ in 0..2 {
        ok(&cluster, "jobs q --discard all", "");
        assert_said(&ok(&cluster, "push q --import", &exported), "50 jobs in no queue: discarded");
        assert_said(&ok(&cluster, "push q --import --revive", &exported), "50 jobs revived");
        assert_said(&ok(&cluster, "push q --import --revive", &exported), "pushed=0 known=50");
        assert_eq!(texts(&cluster), json!(lines));
    }

    // Another queue has never had the exported ids, just like one that has forgotten them.
    let revived = ok(&cluster, "jobs q --export", "").out;
    ok(&cluster, "push other --import", &revived);
    assert_said(&ok(&cluster, "push other --import --revive", &exported), "pushed=0 known=50");

    let _worker = work(&cluster, &["q", "--", "true"], Stdio::null());
    until("all are done", || ok(&cluster, "jobs q --export", "").out.is_empty());
    assert_said(&ok(&cluster, "push q --import --revive", &exported), "50 jobs in no queue: done");
}

#[test]
fn an_import_names_a_job_whose_key_another_one_has() {
    let (cluster, _node) = one();
    ok(&cluster, "push old --unique k", "a\n");
    ok(&cluster, "push q --unique k", "b\n");

    let exported = ok(&cluster, "jobs old --export", "").out;
    assert_said(&ok(&cluster, "push q --import", &exported), "1 job in no queue: other jobs have");
}

#[test]
fn two_subscribers_get_one_id_and_different_idempotency_keys() {
    let (cluster, _node) = one();
    ok(&cluster, "jobs billing --subscribe order.*", "");
    ok(&cluster, "jobs shipping --subscribe order.*", "");
    ok(&cluster, &format!("publish order.placed --id {ID}"), "event\n");
    ok(&cluster, &format!("push billing --id {ID}"), "pushed\n");
    let shared = ID.child("order.placed");

    // Applications store these keys, so their values must never change.
    let script = "echo \"$(cat) $DCHAN_JOB_ID $DCHAN_IDEMPOTENCY_KEY\" >&2";
    let billing = work(&cluster, &["billing", "--", "sh", "-c", script], Stdio::null());
    until("both jobs have run", || billing.stderr().contains(&format!("pushed {ID} {ID}")));
    assert!(
        billing
            .stderr()
            .contains(&format!("event {shared} b4b4f2b9b01895d03a87c5cd5af93752"))
    );

    let args = ["shipping", "--keep-running", "--", "sh", "-c", "cat >&2; true"];
    let shipping = work(&cluster, &args, Stdio::null());
    let task: Value = until("the command has its job", || {
        shipping.stderr().lines().find_map(|line| line.parse::<Value>().ok())
    });
    assert_eq!(task["id"], shared.to_string());
    assert_eq!(task["idempotency_key"], "97d9354281f554580f64998f877d612a");
}

#[test]
fn a_second_follow_up_gets_a_warning() {
    let (cluster, _node) = one();
    let close = format!("push q --after-batch {ID}");
    ok(&cluster, &close, "a\n");
    assert_said(&ok(&cluster, &close, "b\n"), "its one follow-up");
}

/// Sends a request to the HTTP API, and returns the whole response. Each of `headers` ends with a line break.
fn ask(addr: &str, request: &str, headers: &str, body: &str) -> String {
    let len = body.len();
    let text = format!(
        "{request} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\nauthorization: Bearer {TOKEN}\r\n\
         content-type: application/json\r\ncontent-length: {len}\r\n{headers}\r\n{body}"
    );
    let mut socket = TcpStream::connect(addr).unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    socket.write_all(text.as_bytes()).unwrap();

    let mut response = String::new();
    socket.read_to_string(&mut response).unwrap();
    response
}

#[test]
fn the_api_ignores_no_filter_and_refuses_doubtful_keys() {
    let cluster = Cluster::of::<1>();
    let addr = free_addresses::<1>().remove(0);
    let mut program = cluster.program();
    program
        .args(cluster.args(0, &["node", "--http", &addr]))
        .env("DCHAN_HTTP_TOKEN", TOKEN);
    let _node = cluster.spawn_with(&mut program, Stdio::null(), Stdio::null()).ready();

    ok(&cluster, &format!("push q --attempts 1 --group g --unique k --id {ID}"), "a\n");
    let _worker = work(&cluster, &["q", "--", "false"], Stdio::null());
    assert_said(&run(&cluster, &format!("jobs q --wait {ID}"), ""), "has failed");

    for (request, headers, body, expected) in [
        ("DELETE /queues/q/groups/g?state=waiting", "", "", "400 Bad Request"),
        ("DELETE /queues/q/groups/g", "", r#"{"state": "waiting"}"#, "400 Bad Request"),
        ("POST /queues/q/groups/g/retry?count=1", "", "", "400 Bad Request"),
        (&format!("DELETE /queues/q/jobs/{ID}?state=waiting"), "", "", "400 Bad Request"),
        ("DELETE /queues/q/jobs/", "", "", "405 Method Not Allowed"),
        ("POST /queues/q/jobs?unique=k", "", "1", "201 Created"),
        (&format!("DELETE /queues/q/jobs/{ID}"), "", "{}", "the body has no effect"),
        ("POST /queues/r/jobs", "idempotency-key: undefined\r\n", "1", "400 Bad Request"),
        // A request may be repeated at a node of another release, so the id that its key gives must never change.
        (
            "POST /queues/a%2Fb/jobs",
            "idempotency-key: order 17\r\n",
            "1",
            "261388ea603b41232f9fbe1b4960e9c2",
        ),
        ("POST /queues/r/jobs?unique=None", "", "1", "400 Bad Request"),
        (&format!("POST /topics/t?id={NIL}"), "", "1", "400 Bad Request"),
    ] {
        let response = ask(&addr, request, headers, body);
        assert!(response.contains(expected), "{request}: {response}");
    }
}

#[test]
fn a_subscriber_is_deleted_while_its_topic_and_its_schedule_are_in_use() {
    let (cluster, _node) = one();
    ok(&cluster, "jobs q --subscribe t", "");
    ok(&cluster, "schedule q often --every 100ms --allow-overlap", "tick\n");

    let events = cluster.path("events");
    std::fs::write(&events, "event\n".repeat(1_000_000)).unwrap();
    let input = std::fs::File::open(events).unwrap();
    let _publisher = cluster.run(&["publish", "t"], input.into(), Stdio::null());
    until("events arrive", || json(&cluster, "jobs --json")[0]["waiting"].as_u64() > Some(200));

    ok(&cluster, "jobs q --delete", "");
    assert_eq!(json(&cluster, "jobs --json"), json!([]));
}

#[test]
fn a_deletion_that_is_refused_keeps_the_subscriptions() {
    let (cluster, _node) = one();
    ok(&cluster, "jobs q --subscribe t", "");
    ok(&cluster, "publish t", "a\n");
    let _worker = work(&cluster, &["q", "--", "sleep", "600"], Stdio::null());
    until("the job runs", || json(&cluster, "jobs --json")[0]["running"] == 1);

    assert_said(&run(&cluster, "jobs q --delete", ""), "workers have jobs");
    assert_said(&ok(&cluster, "publish t", "b\n"), "unrouted=0");
}

#[test]
fn a_queue_is_listed_and_changed_without_a_frozen_follower() {
    let (cluster, nodes) = three();
    ok(&cluster, "push q", "a\n");
    let follower = (leader(&cluster) + 1) % 3;
    nodes[follower].signal("-STOP");

    assert_eq!(texts(&cluster), json!(["a"]));
    assert_eq!(ok(&cluster, "jobs q --pause", "").out, "paused\n");
    assert_eq!(each(&json(&cluster, "jobs --json"), "paused"), json!([true]));
}
