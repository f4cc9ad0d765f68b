//! What release 0.6.0 (commit f4d3f41a) added to the command line and to HTTP, as scripts use it: topics, batches,
//! bounds, the outbox, partial restores, and the names of nodes. Never edited: what fails here breaks a script that was
//! written for it.

#![allow(warnings, clippy::all, reason = "it is never edited")]

use std::{
    fs::{self, File},
    io::{Read, Write},
    net::{TcpListener, TcpStream},
    process::Stdio,
};

use serde_json::{Value, json};

use crate::cli::process::{Cluster, PATIENCE, Process, free_addresses, until};

const TOKEN: &str = "0123456789abcdef";

/// Runs a command to its end, which must have this exit code. Returns its stderr.
#[track_caller]
fn said(cluster: &Cluster, args: &str, input: impl AsRef<[u8]>, code: i32) -> String {
    fs::write(cluster.path("stdin"), input).unwrap();
    let stdin = File::open(cluster.path("stdin")).unwrap();
    let stdout = File::create(cluster.path("stdout")).unwrap();

    let args: Vec<_> = args.split(' ').collect();
    let mut process = cluster.run(&args, stdin.into(), stdout.into());
    process.ends_with(code);
    process.stderr()
}

/// Like `said`, but returns the stdout.
#[track_caller]
fn run(cluster: &Cluster, args: &str, input: impl AsRef<[u8]>, code: i32) -> String {
    said(cluster, args, input, code);
    fs::read_to_string(cluster.path("stdout")).unwrap()
}

#[track_caller]
fn shown(cluster: &Cluster, args: &str) -> Value {
    serde_json::from_str(&run(cluster, args, "", 0)).unwrap()
}

/// A cluster whose only founder has a data directory.
fn founded() -> (Cluster, Process) {
    let cluster = Cluster::of::<1>();
    let founder = cluster.node(0).ready();
    (cluster, founder)
}

fn work(cluster: &Cluster, args: &[&str]) -> Process {
    let mut worker = cluster.program();
    worker.args(["work", "--listen", "127.0.0.1:0", "--peers", &cluster.founder]);
    cluster.spawn_with(worker.args(args), Stdio::null(), Stdio::null())
}

fn id(number: u32) -> String {
    format!("{number:032}")
}

/// Asserts that an object has these fields with these values.
#[track_caller]
fn has_values(found: &Value, expected: Value) {
    for (name, value) in expected.as_object().unwrap() {
        assert_eq!(found.get(name), Some(value), "{name} in {found}");
    }
}

#[track_caller]
fn has_names(found: &Value, names: &str) {
    for name in names.split(' ') {
        assert!(found.get(name).is_some(), "{name} is not in {found}");
    }
}

#[test]
fn events_are_published_to_bounded_subscribers() {
    let (cluster, _founder) = founded();
    run(&cluster, "jobs stock --subscribe order.*", "", 0);
    run(&cluster, "jobs stats --subscribe > --may-miss", "", 0);
    run(&cluster, "jobs stats --at-most 1", "", 0);

    let options = "--after 1h --expires-after 2h --priority high --group acme --header k=v";
    let publish = format!("publish order.placed --ids {} --remember 1h {options}", id(1));
    let ledger = said(&cluster, &publish, "a\nb\n", 0);
    assert!(ledger.contains("published=2 known=0 returned=0 unrouted=0 missed=1"), "{ledger}");
    let job = &shown(&cluster, "jobs stock --json")[0];
    has_values(job, json!({"topic": "order.placed", "state": "Delayed", "group": "acme"}));

    let stats = &shown(&cluster, "jobs --json")[0];
    has_values(stats, json!({"queue": "stats", "at_most": 1}));
    has_values(&stats["subscriptions"][0], json!({"pattern": ">", "may_miss": true, "missed": 1}));
    has_names(stats, "memory disk");

    run(&cluster, "push stats --replicated", "c\n", 4);
    run(&cluster, "jobs stats --at-most none", "", 0);
    run(&cluster, "push stats --replicated", "c\n", 0);

    run(&cluster, "jobs stats --unsubscribe >", "", 0);
    run(&cluster, "jobs stats --unsubscribe >", "", 1);
    assert!(said(&cluster, &publish, "a\nb\n", 0).contains("published=0 known=2"));
    let unrouted = format!("publish other --json --id {} --timeout 2m", id(2));
    assert!(said(&cluster, &unrouted, "1\n", 0).contains("unrouted=1"));
    run(&cluster, "publish order.", "a\n", 2);
}

/// What `dchan jobs q --export` has written.
const EXPORT: &str = r#"{"id":"9ff76575837776f60452dc388a424667","state":"Waiting","attempts":0,"reason":null,"due_in_ms":0,"unique":null,"topic":"order.placed","pushed_at":"2027-01-02T13:41:27Z","headers":{},"schema":"AAk=","value":"EANqb2I="}"#;

#[test]
fn an_export_keeps_the_topic_and_commands_get_it() {
    let (cluster, _founder) = founded();
    run(&cluster, "push q --import", EXPORT, 0);
    has_values(&shown(&cluster, "jobs q --export"), EXPORT.parse().unwrap());

    let worker = work(&cluster, &["q", "--", "sh", "-c", "echo \"of $DCHAN_TOPIC\" >&2"]);
    until("the command has the topic", || worker.stderr().contains("of order.placed"));

    run(&cluster, "push lines --import", EXPORT, 0);
    let worker = work(&cluster, &["lines", "--keep-running", "--", "sh", "-c", "cat 3>&1 >&2"]);
    until("the line has the topic", || worker.stderr().contains(r#""topic":"order.placed""#));
}

#[test]
fn batches_are_filled_closed_awaited_and_forgotten() {
    let (cluster, _founder) = founded();
    let batch = id(1);
    let push = format!("push rows --ids {batch} --remember 1h --batch {batch}");
    run(&cluster, &push, "a\n", 0);
    run(&cluster, &push, "a\nb\n", 0);
    run(&cluster, &format!("push sums --after-batch {batch}"), "sum\n", 0);
    has_values(&shown(&cluster, "jobs rows --json")[0], json!({"batch": batch}));
    has_values(&shown(&cluster, "jobs sums --json")[0], json!({"after_batch": batch}));

    let counts = shown(&cluster, &format!("batch {batch} --json --timeout 2m"));
    has_values(&counts, json!({"id": batch, "closed": true, "ended": false, "total": 2}));
    has_values(&counts, json!({"done": 0, "failed": 0, "removed": 0, "unfinished": 2}));
    run(&cluster, &format!("batch {batch} --forget"), "", 1);

    // A wait succeeds only if all members are done, as they are in an empty batch.
    run(&cluster, "jobs rows --discard waiting", "", 0);
    run(&cluster, &format!("batch {batch} --wait"), "", 1);
    run(&cluster, &format!("push sums --after-batch {}", id(2)), "sum\n", 0);
    run(&cluster, &format!("batch {} --wait", id(2)), "", 0);

    run(&cluster, "jobs sums --discard waiting", "", 0);
    assert_eq!(run(&cluster, &format!("batch {batch} --forget"), "", 0), "forgotten\n");
    assert_eq!(run(&cluster, "batch --forget-all", "", 0), "1 batch forgotten\n");
    run(&cluster, &format!("batch {batch}"), "", 1);
}

#[test]
fn a_backup_is_piped_checked_and_restored_in_part() {
    let (cluster, _founder) = founded();
    run(&cluster, "push a --replicated", "one\ntwo\n", 0);
    run(&cluster, "push b --replicated", "three\n", 0);
    said(&cluster, "backup -", "", 0);
    let backup = fs::read(cluster.path("stdout")).unwrap();

    assert!(run(&cluster, "restore - --check", &backup, 0).contains("2 queues with 3 jobs"));
    run(&cluster, "restore - --check", &backup[..backup.len() - 1], 1);

    run(&cluster, "jobs a --delete", "", 0);
    run(&cluster, "restore - --queue a --queue other", &backup, 1);
    assert!(run(&cluster, "restore - --queue a", &backup, 0).contains("1 queue with 2 jobs"));
}

#[test]
fn an_outbox_prints_its_table_and_waits_for_its_database() {
    let (cluster, _founder) = founded();
    assert!(run(&cluster, "outbox --schema", "", 0).contains(r#""dchan_outbox" ("#));
    assert!(run(&cluster, "outbox --schema --table a.B", "", 0).contains(r#""a"."B" ("#));
    run(&cluster, "outbox --url nonsense", "", 2);

    // This database never answers.
    let database = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("postgres://shop:secret@{}/shop", database.local_addr().unwrap());
    let args = ["outbox", "--url", &url, "--table", "a.B", "--poll", "1s"];
    let by_option = cluster.run(&args, Stdio::null(), Stdio::null());
    let mut relay = cluster.program();
    relay
        .args(["outbox", "--listen", "127.0.0.1:0", "--peers", &cluster.founder])
        .env("DCHAN_OUTBOX_URL", &url);
    let by_variable = cluster.spawn_with(&mut relay, Stdio::null(), Stdio::null());

    for mut relay in [by_option.ready(), by_variable.ready()] {
        relay.signal("-TERM");
        relay.ends_with(0);
    }
}

#[test]
fn a_founder_has_a_name_and_a_limit_of_memory() {
    for by_variables in [false, true] {
        let cluster = Cluster::of::<1>();
        let mut node = cluster.program();
        node.args(cluster.args(0, &["node"]));
        if by_variables {
            node.env("DCHAN_NAME", "first").env("DCHAN_MAX_MEMORY", "500MB");
        } else {
            node.args(["--name", "first", "--max-memory", "500MB"]);
        }
        let _founder = cluster.spawn_with(&mut node, Stdio::null(), Stdio::null()).ready();

        let list = shown(&cluster, "list --json");
        let nodes = list["nodes"].as_array().unwrap();
        let founder = nodes.iter().find(|node| node["addr"] == cluster.founder).unwrap();
        has_values(founder, json!({"display_name": "first"}));
    }

    let cluster = Cluster::of::<1>();
    let mut node = cluster.program();
    node.args(cluster.args(0, &["node"])).env("DCHAN_MAX_MEMORY", "much");
    cluster.spawn_with(&mut node, Stdio::null(), Stdio::null()).ends_with(2);
}

/// Returns the body of the answer to a request, which must have this status.
#[track_caller]
fn request(addr: &str, request: &str, body: &str, status: u16) -> String {
    let mut socket = TcpStream::connect(addr).unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    let head = format!("{request} HTTP/1.1\r\nhost: {addr}\r\nconnection: close\r\n");
    let token = format!("authorization: Bearer {TOKEN}\r\n");
    let content = format!("content-type: application/json\r\ncontent-length: {}", body.len());
    socket
        .write_all(format!("{head}{token}{content}\r\n\r\n{body}").as_bytes())
        .unwrap();

    let mut answer = String::new();
    socket.read_to_string(&mut answer).unwrap();
    assert!(answer.starts_with(&format!("HTTP/1.1 {status} ")), "{answer}");
    answer.split_once("\r\n\r\n").unwrap().1.into()
}

/// Like `request`, for an answer in JSON.
#[track_caller]
fn ask(addr: &str, line: &str, body: &str, status: u16) -> Value {
    request(addr, line, body, status).parse().unwrap()
}

#[test]
fn the_api_has_counts_topics_and_batches() {
    let cluster = Cluster::of::<1>();
    let addr = free_addresses::<1>().remove(0);
    let mut node = cluster.program();
    node.args(cluster.args(0, &["node", "--http", &addr]));
    node.env("DCHAN_HTTP_TOKEN", TOKEN);
    let _founder = cluster.spawn_with(&mut node, Stdio::null(), Stdio::null()).ready();

    has_names(&ask(&addr, "POST /topics/order.placed", "1", 200), "id warning");
    ask(&addr, "GET /queues/q", "", 404);
    run(&cluster, "jobs q --subscribe order.*", "", 0);
    run(&cluster, "jobs q --at-most 1", "", 0);

    let options = "remember=1h&after=1h&expires-after=2h&priority=high&group=acme";
    let publish = format!("POST /topics/order.placed?id={}&{options}", id(1));
    has_values(&ask(&addr, &publish, "1", 201), json!({"queues": 1, "known": 0, "missed": 0}));
    has_values(&ask(&addr, &publish, "1", 200), json!({"queues": 1, "known": 1, "missed": 0}));
    ask(&addr, "POST /topics/order.placed", "1", 503);
    let page = ask(&addr, "GET /queues/q/groups/acme/jobs?state=delayed", "", 200);
    let job = &page["jobs"][0];
    has_values(job, json!({"topic": "order.placed", "batch": null, "after_batch": null}));

    let action = json!({"act": "run-now", "channel": "q", "id": job["id"]});
    request(&addr, "POST /act", &action.to_string(), 200);
    let queue = ask(&addr, "GET /queues/q", "", 200);
    has_values(&queue, json!({"name": "q", "due": 1, "paused": false, "at_most": 1}));
    has_values(&queue, json!({"waiting": 1, "delayed": 0, "running": 0, "failed": 0}));

    let batch = id(2);
    ask(&addr, &format!("GET /batches/{batch}"), "", 404);
    ask(&addr, &format!("POST /queues/rows/jobs?batch={batch}"), "1", 201);
    for status in [201, 200] {
        ask(&addr, &format!("POST /queues/sums/jobs?after-batch={batch}"), "1", status);
    }
    let counts = ask(&addr, &format!("GET /batches/{batch}"), "", 200);
    has_values(&counts, json!({"id": batch, "closed": true, "ended": false, "total": 1}));
    has_values(&counts, json!({"done": 0, "failed": 0, "removed": 0, "unfinished": 1}));
}
