//! What release 0.7.0 (commit 8e24f6ac) added to the command line and to HTTP, as scripts use it: selections, waits for
//! room, idempotency keys, and restricted HTTP servers. Never edited: what fails here breaks a script that was written
//! for it.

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

/// The number of jobs in the queue `q` that these options select.
#[track_caller]
fn count(cluster: &Cluster, options: &str) -> Value {
    shown(cluster, &format!("jobs q {options} --dry-run --json"))["count"].clone()
}

#[test]
fn jobs_are_selected_and_changed() {
    let (cluster, founder) = founded();
    run(&cluster, "push q --replicated --after 1h --group acme", "one\ntwo\n", 0);
    run(&cluster, &format!("push q --after 1h --batch {}", id(1)), "three\nfour\n", 0);
    assert_eq!(count(&cluster, "--newer-than 1h"), 4);
    assert_eq!(count(&cluster, "--older-than 1h"), 0);
    assert_eq!(count(&cluster, "--group acme --contains two"), 1);

    let dry_run = shown(&cluster, "jobs q --contains one --discard all --dry-run --json");
    has_values(&dry_run["jobs"][0], json!({"text": "one", "state": "Delayed"}));
    has_names(&shown(&cluster, "jobs q --contains one --json")[0], "matched");
    run(&cluster, "jobs q --count 1 --discard all", "", 2);

    run(&cluster, "jobs q --contains one --discard all", "", 0);
    run(&cluster, &format!("jobs q --batch {} --cancel all", id(1)), "", 0);
    run(&cluster, "jobs q --contains two --run-now all", "", 0);
    assert_eq!(count(&cluster, "--state waiting"), 1);
    assert_eq!(count(&cluster, "--state delayed"), 0);
    until("the leader has logged a change", || founder.stderr().contains("dchan::actions"));
}

#[test]
fn failed_jobs_are_selected_by_their_reason() {
    let (cluster, _founder) = founded();
    run(&cluster, "push q --replicated --job-attempts 1", "13\n14\n", 0);
    let mut worker = work(&cluster, &["q", "--", "sh", "-c", "exit $0", "{}"]);
    until("both have failed", || count(&cluster, "--state failed") == 2);
    worker.signal("-TERM");
    worker.ends_with(0);

    run(&cluster, "jobs q --reason 13 --retry failed", "", 0);
    has_values(&shown(&cluster, "jobs q --state waiting --json")[0], json!({"text": "13"}));
    assert_eq!(count(&cluster, "--state failed"), 1);
}

#[test]
fn a_short_id_finds_a_job_whose_command_has_its_idempotency_key() {
    let (cluster, _founder) = founded();
    let id = "4f2a9c0123456789abcdef01234507e1";
    run(&cluster, &format!("push q --replicated --after 1h --id {id}"), "job\n", 0);
    has_values(&shown(&cluster, "jobs q 4f2a9c --json"), json!({"id": id}));
    run(&cluster, "jobs q --run-now 4f2a9c0123", "", 0);

    let script = "echo \"key $DCHAN_IDEMPOTENCY_KEY\" >&2; exec sleep 600";
    let worker = work(&cluster, &["q", "--", "sh", "-c", script]);
    until("the command has the key", || worker.stderr().contains(&format!("key {id}")));
    until("the job shows its worker", || {
        shown(&cluster, "jobs q --state running --json")[0]["worker"].is_string()
    });
    has_names(&shown(&cluster, "jobs q --state running --json")[0], "runtime");
    run(&cluster, "jobs q --cancel 4f2a9c0123", "", 0);

    run(&cluster, &format!("push lines --replicated --id {id}"), "job\n", 0);
    let worker = work(&cluster, &["lines", "--keep-running", "--", "sh", "-c", "cat 3>&1 >&2"]);
    let field = format!(r#""idempotency_key":"{id}""#);
    until("the line has the key", || worker.stderr().contains(&field));
}

#[test]
fn pushes_wait_for_room_and_keys_hold_until_their_job_begins() {
    let (cluster, _founder) = founded();
    let push = "push q --replicated --unique key --until-begun";
    assert!(said(&cluster, push, "a\n", 0).contains("pushed=1 known=0"));
    assert!(said(&cluster, push, "b\n", 0).contains("pushed=0 known=1"));
    run(&cluster, "push q --replicated --until-begun", "c\n", 2);

    run(&cluster, "jobs q --at-most 1", "", 0);
    run(&cluster, "jobs q --subscribe order.*", "", 0);
    let _worker = work(&cluster, &["q", "--", "true"]);
    run(&cluster, "push q --replicated --wait-for-room", "d\ne\nf\n", 0);
    run(&cluster, "publish order.placed --wait-for-room", "g\nh\ni\n", 0);
}

#[test]
fn discarded_jobs_are_revived() {
    let (cluster, _founder) = founded();
    run(&cluster, &format!("push q --replicated --id {} --remember 1h", id(1)), "job\n", 0);
    let export = run(&cluster, "jobs q --export", "", 0);
    run(&cluster, "jobs q --discard all", "", 0);

    for _ in 0..2 {
        run(&cluster, "push q --import --revive", &export, 0);
        assert_eq!(count(&cluster, "--state waiting"), 1);
    }
}

#[test]
fn other_schedules_are_removed_and_the_files_of_a_founder_are_listed() {
    let (cluster, mut founder) = founded();
    run(&cluster, "schedule reports old --every 365d", "job\n", 0);
    run(&cluster, "schedule reports new --every 365d", "job\n", 0);
    assert!(run(&cluster, "schedule reports --retain new", "", 0).contains("old"));

    run(&cluster, "push device --local", "job\n", 0);
    has_values(&shown(&cluster, "jobs device --json")[0], json!({"replicated": false}));

    founder.signal("-TERM");
    founder.ends_with(0);
    let mut list = cluster.program();
    let output = list.args(["jobs", "--from"]).arg(cluster.data(0)).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert!(String::from_utf8(output.stdout).unwrap().contains("reports"));
}

#[test]
fn shells_get_their_completions() {
    let cluster = Cluster::of::<1>();
    for shell in ["bash", "elvish", "fish", "powershell", "zsh"] {
        let output = cluster.program().args(["completions", shell]).output().unwrap();
        assert!(output.status.success() && !output.stdout.is_empty(), "{output:?}");
    }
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

/// Starts a founder with an HTTP server, further arguments and variables. Returns the server's address too.
fn served(args: &[&str], variables: &[(&str, &str)]) -> (Cluster, Process, String) {
    let cluster = Cluster::of::<1>();
    let addr = free_addresses::<1>().remove(0);
    let mut node = cluster.program();
    node.args(cluster.args(0, &["node", "--http", &addr])).args(args);
    node.env("DCHAN_HTTP_TOKEN", TOKEN).envs(variables.iter().copied());
    let founder = cluster.spawn_with(&mut node, Stdio::null(), Stdio::null()).ready();
    (cluster, founder, addr)
}

#[test]
fn a_server_takes_only_pushes() {
    let (_cluster, _founder, addr) = served(&["--http-only", "push"], &[]);
    for status in [201, 200] {
        ask(&addr, "POST /queues/q/jobs?unique=key&until-begun=true", "1", status);
    }
    request(&addr, "GET /queues/q", "", 403);
    request(&addr, "GET /metrics", "", 200);
}

#[test]
fn a_server_only_reads() {
    let (cluster, _founder, addr) = served(&[], &[("DCHAN_HTTP_ONLY", "read")]);
    run(&cluster, "push q --replicated", "job\n", 0);
    has_values(&ask(&addr, "GET /queues/q", "", 200), json!({"waiting": 1, "sought": 0}));
    request(&addr, "POST /queues/q/jobs", "1", 403);
}
