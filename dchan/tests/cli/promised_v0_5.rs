//! What release 0.5.0 (commit 6080d1ce) added to the command line and to HTTP, as scripts use it: options of single
//! jobs, groups, the control of schedules, and backups. Never edited: what fails here breaks a script that was written
//! for it.

#![allow(warnings, clippy::all, reason = "it is never edited")]

use std::{
    fs::{self, File},
    io::{Read, Write},
    net::TcpStream,
    process::Stdio,
};

use serde_json::{Value, json};

use crate::cli::process::{Cluster, PATIENCE, Process, free_addresses};

const TOKEN: &str = "0123456789abcdef";

/// Runs a command to its end, which must have this exit code. Returns its stdout.
#[track_caller]
fn run(cluster: &Cluster, args: &str, input: &str, code: i32) -> String {
    let (from, to) = (cluster.path("stdin"), cluster.path("stdout"));
    fs::write(&from, input).unwrap();
    let args: Vec<_> = args.split(' ').collect();
    let (stdin, stdout) = (File::open(from).unwrap(), File::create(&to).unwrap());
    cluster.run(&args, stdin.into(), stdout.into()).ends_with(code);
    fs::read_to_string(to).unwrap()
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
fn jobs_have_options_of_their_own_and_groups_are_changed() {
    let (cluster, _founder) = founded();
    let options = "--at 2100-01-01T00:00:00Z --job-attempts 300 --retry-after 1m..1d --timeout 2m";
    let push = format!("push q --replicated --attempts 20 --group acme --id {} {options}", id(1));
    run(&cluster, &push, "late\n", 0);
    run(&cluster, "push q --replicated --group bolt", "other\n", 0);

    let job = shown(&cluster, &format!("jobs q {} --json --timeout 2m", id(1)));
    has_values(&job, json!({"id": id(1), "queue": "q", "state": "Delayed", "text": "late"}));
    has_values(&job, json!({"attempts": 0, "max_attempts": 300, "group": "acme"}));
    has_names(&job, "priority unique age due_in runtime failed_ago expires_in reason headers");
    run(&cluster, &format!("jobs q {}", id(2)), "", 1);

    let change = |args: &str| run(&cluster, &format!("jobs q {args}"), "", 0);
    assert_eq!(change("--rate-per-group 500/15m"), "limits: 500 per 15m per group\n");
    assert_eq!(shown(&cluster, "jobs q --group acme --json").as_array().unwrap().len(), 1);
    assert_eq!(change("--group acme --retry failed"), "0 jobs requeued\n");
    assert_eq!(change("--group acme --cancel all"), "1 job cancelled\n");
    has_values(&shown(&cluster, "jobs --json")[0], json!({"waiting": 1, "delayed": 0}));
}

/// What `dchan jobs q --export` has written.
const EXPORT: &str = r#"{"id":"00000000000000000000000000000001","state":"Waiting","attempts":0,"reason":null,"due_in_ms":0,"unique":null,"max_attempts":300,"retry_after_ms":[60000,86400000],"pushed_at":"2026-12-31T23:38:49Z","headers":{},"schema":"AAEQ","value":"A2pvYg=="}"#;

#[test]
fn an_export_keeps_the_options_of_a_job() {
    let (cluster, _founder) = founded();
    run(&cluster, "push q --import", EXPORT, 0);
    has_values(&shown(&cluster, "jobs q --export"), EXPORT.parse().unwrap());
}

#[test]
fn schedules_are_paused_resumed_and_run() {
    let (cluster, _founder) = founded();
    run(&cluster, "schedule q daily --every 1d --timeout 2m", "report\n", 0);
    assert_eq!(run(&cluster, "schedule q daily --pause", "", 0), "paused\n");
    run(&cluster, "schedule q daily --run-now", "", 0);
    run(&cluster, "schedule q daily --run-now", "", 1);
    let schedule = &shown(&cluster, "schedule q --json")[0];
    has_values(schedule, json!({"paused": true, "next": null, "last_status": "waiting"}));
    assert_eq!(run(&cluster, "schedule q daily --resume", "", 0), "resumed\n");
    run(&cluster, "schedule q other --pause", "", 1);
}

#[test]
fn a_backup_is_written_restored_and_resumed() {
    let (old, _founder) = founded();
    let file = old.path("backup").display().to_string();
    run(&old, "push q --replicated", "one\ntwo\n", 0);
    let contents = "1 queue with 2 jobs, 0 schedules and 0 remembered ids, as of ";
    let written = run(&old, &format!("backup {file} --timeout 2m"), "", 0);
    assert!(written.starts_with(&format!("backed up {contents}")), "{written}");
    run(&old, &format!("restore {file}"), "", 1);

    let (new, _founder) = founded();
    let restored = run(&new, &format!("restore {file} --timeout 2m"), "", 0);
    assert!(restored.starts_with(&format!("restored {contents}")), "{restored}");
    has_values(&shown(&new, "jobs --json")[0], json!({"waiting": 2, "paused": true}));
    assert_eq!(run(&new, "restore --resume", "", 0), "resumed the restore of 1 queue\n");
    run(&new, "restore --resume", "", 1);

    fs::write(&file, "no backup").unwrap();
    run(&new, &format!("restore {file}"), "", 1);
}

/// Returns the body of the answer to a request, which must have this status.
#[track_caller]
fn ask(addr: &str, request: &str, body: &str, status: u16) -> String {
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

#[test]
fn the_api_has_limits_groups_and_schedules() {
    let cluster = Cluster::of::<1>();
    let addr = free_addresses::<1>().remove(0);
    let mut node = cluster.program();
    node.args(cluster.args(0, &["node", "--http", &addr, "--http-connections", "64"]));
    node.env("DCHAN_HTTP_TOKEN", TOKEN);
    let _founder = cluster.spawn_with(&mut node, Stdio::null(), Stdio::null()).ready();
    let json = |request: &str, body, status| -> Value {
        ask(&addr, request, body, status).parse().unwrap()
    };
    ask(&addr, "GET /ready/replica", "", 200);

    let limits = "at-once=3&at-once-per-group=1&rate=500/15m&rate-per-group=10/s&clear=true";
    let words = "3 at once, 1 at once per group, 500 per 15m, 10 per 1s per group";
    has_values(
        &json(&format!("POST /queues/q/limits?{limits}"), "", 200),
        json!({"limits": words}),
    );

    let options = "at=2100-01-01T00:00:00Z&attempts=300&retry-after=1m..1d&group=acme";
    json(&format!("POST /queues/q/jobs?id={}&{options}", id(1)), "1", 201);
    let counts = json!({"waiting": 0, "delayed": 1, "running": 0, "failed": 0});
    has_values(&json("GET /queues/q/groups/acme", "", 200), counts);
    let page = json("GET /queues/q/groups/acme/jobs?state=delayed&count=5", "", 200);
    has_values(&page["jobs"][0], json!({"id": id(1)}));
    has_names(&page, "next");
    has_values(&json("POST /queues/q/groups/acme/retry", "", 200), json!({"jobs": 0}));
    has_values(&json("DELETE /queues/q/groups/acme", "", 200), json!({"jobs": 1}));

    run(&cluster, "schedule q daily --every 1d", "report\n", 0);
    has_values(&json("POST /queues/q/schedules/daily/pause", "", 200), json!({"paused": true}));
    json("POST /queues/q/schedules/daily/run", "", 201);
    json("POST /queues/q/schedules/daily/run", "", 200);
    has_values(&json("POST /queues/q/schedules/daily/resume", "", 200), json!({"paused": false}));
    let schedule = &json("GET /queues/q/schedules", "", 200)["schedules"][0];
    has_names(schedule, "name timing paused next last_job last_status skipped problem");
}
