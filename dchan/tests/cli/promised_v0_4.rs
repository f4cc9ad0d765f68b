//! What release 0.4.0 (commit f675b896) added to the command line and to HTTP, as scripts use it: replicated queues,
//! schedules, exports, resident commands, repairs and the API. Never edited: what fails here breaks a script that was
//! written for it.

#![allow(warnings, clippy::all, reason = "it is never edited")]

use std::{
    fs::{self, File},
    io::{BufRead, BufReader, Read, Write},
    net::TcpStream,
    process::Stdio,
};

use serde_json::{Value, json};

use crate::cli::process::{Cluster, PATIENCE, Process, free_addresses, program, until};

const TOKEN: &str = "0123456789abcdef";

/// Runs a command to its end, which must have this exit code. Returns its stdout, and the last line of its stderr.
#[track_caller]
fn run(cluster: &Cluster, args: &str, input: &str, code: i32) -> (String, String) {
    let (from, to) = (cluster.path("stdin"), cluster.path("stdout"));
    fs::write(&from, input).unwrap();
    let args: Vec<_> = args.split(' ').collect();
    let (stdin, stdout) = (File::open(from).unwrap(), File::create(&to).unwrap());
    let mut process = cluster.run(&args, stdin.into(), stdout.into());
    process.ends_with(code);
    (fs::read_to_string(to).unwrap(), process.stderr().lines().last().unwrap_or("").into())
}

/// Runs a command in the directory of the cluster, without the options of a node.
#[track_caller]
fn run_offline(cluster: &Cluster, args: &str, code: i32) {
    let mut program = cluster.program();
    program
        .args(args.split(' '))
        .current_dir(cluster.dir.path())
        .stdin(Stdio::null());
    let output = program.output().unwrap();
    assert_eq!(output.status.code(), Some(code), "{args}: {output:?}");
}

#[track_caller]
fn shown(cluster: &Cluster, args: &str) -> Value {
    serde_json::from_str(&run(cluster, args, "", 0).0).unwrap()
}

/// Starts `work` or `serve` with a shell script, in the directory of the cluster.
fn script(cluster: &Cluster, args: &str, script: &str) -> Process {
    let mut program = cluster.program();
    program
        .args(args.split(' '))
        .args(["--peers", &cluster.founder, "--", "sh", "-c", script]);
    program.current_dir(cluster.dir.path()).env("DCHAN_HTTP_TOKEN", TOKEN);
    cluster.spawn_with(&mut program, Stdio::null(), Stdio::null()).ready()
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

fn json_lines(text: &str) -> Vec<Value> {
    text.lines().map(|line| line.parse().unwrap()).collect()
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
fn all_options_are_there() {
    let home = tempfile::tempdir().unwrap();
    for (command, options) in [
        ("node", "--identity DCHAN_IDENTITY --http-behind-proxy DCHAN_HTTP_TOKEN"),
        ("send", "--no-tree --text --http --http-behind-proxy"),
        ("recv", "--may-miss --no-relay --text-forms --http --http-behind-proxy"),
        ("tap", "--text-forms --http --http-behind-proxy"),
        ("work", "--keep-running --text-forms --http --http-behind-proxy"),
        ("serve", "--keep-running --text-forms --http --http-behind-proxy"),
        ("call", "--text-forms"),
        ("push", "--replicated --replace --priority high normal low --group --expires-after"),
        ("push", "--id --remember --text --import --http --http-behind-proxy"),
        ("jobs", "--cancel --wait --delete --replicate --export --from --forget"),
        ("jobs", "--at-once --at-once-per-group --rate --clear-limits"),
        ("schedule", "--cron --zone --every --allow-overlap --priority --group --remove"),
        ("schedule", "--json --text"),
        ("founders", "--without-data-dir"),
        ("recover", "--data --dry-run --yes"),
        ("certs issue", "--any-host --cluster"),
    ] {
        let help = program(home.path()).args(command.split(' ')).arg("--help").output().unwrap();
        let help = String::from_utf8(help.stdout).unwrap();
        let words: Vec<_> =
            help.split(|it: char| it.is_whitespace() || ",=:[]".contains(it)).collect();
        for option in options.split(' ') {
            assert!(words.contains(&option), "{command} has no {option}");
        }
    }
}

#[test]
fn replicated_jobs_are_pushed_shown_and_changed() {
    let (cluster, _founder) = founded();
    let push = |args: &str, input| run(&cluster, &format!("push q {args}"), input, 0).1;
    let change = |args: &str, code| run(&cluster, &format!("jobs q {args}"), "", code).0;
    assert_eq!(push("--text", "\u{feff}own\r\n\n"), "pushed=1 known=0 returned=0");
    assert_eq!(change("--replicate", 0), "replicated, 1 job moved\n");
    let first = format!("--replicated --id {} --remember 1.5h --unique key", id(1));
    assert_eq!(push(&first, "old\n"), "pushed=1 known=0 returned=0");
    let options = "--priority high --group acme --after 1h30m --expires-after 2h";
    push(&format!("--replicated --id {} --unique key --replace {options}", id(2)), "new\n");
    assert_eq!(push(&first, "old\n"), "pushed=0 known=1 returned=0");
    let limits = "3 at once, 1 at once per group, 500 per 15m";
    let limited = change("--at-once 3 --at-once-per-group 1 --rate 500/15m", 0);
    assert_eq!(limited, format!("limits: {limits}\n"));

    let queue = shown(&cluster, "jobs --json")[0].take();
    has_values(&queue, json!({"replicated": true, "out_of_reach": false, "limits": limits}));
    has_values(&queue, json!({"queue": "q", "waiting": 1, "delayed": 1}));
    let jobs = shown(&cluster, "jobs q --json");
    let job = |text| jobs.as_array().unwrap().iter().find(|job| job["text"] == text).unwrap();
    has_values(job("own"), json!({"replicated": true, "state": "Waiting"}));
    has_values(job("new"), json!({"id": id(2), "priority": "high", "group": "acme"}));
    assert!((5400..=7200).contains(&job("new")["expires_in"].as_u64().unwrap()), "{jobs}");

    assert_eq!(change("--clear-limits", 0), "no limits\n");
    assert_eq!(change(&format!("--cancel {}", id(2)), 0), "cancelled\n");
    change(&format!("--wait {}", id(2)), 1);
    change(&format!("--cancel {}", id(3)), 1);
    assert_eq!(change("--discard delayed", 0), "0 jobs discarded\n");
    assert_eq!(change("--discard waiting", 0), "1 job discarded\n");
    change("--discard all", 0);
    change("--delete", 0);
    change("--at-once 1", 1);
    change("--rate 0/s", 2);
    run(&cluster, "push q --priority high", "", 2);
}

#[test]
fn schedules_are_declared_listed_and_removed() {
    let (cluster, _founder) = founded();
    let cron = "schedule q nightly --cron @daily --zone Europe/Berlin --allow-overlap --text";
    assert!(run(&cluster, cron, "report\r\n", 0).0.starts_with("scheduled, next at "));
    let period = "schedule r often --every 100ms --priority low --group acme --json";
    run(&cluster, period, "{\"a\": 1}\n", 0);
    until("it has ticked", || shown(&cluster, "schedule r --json")[0]["last_job"].is_string());
    let schedules = shown(&cluster, "schedule --json");
    has_values(&schedules[0], json!({"queue": "q", "name": "nightly", "problem": null}));
    has_values(&schedules[0], json!({"timing": "@daily Europe/Berlin", "skipped": 0}));
    assert!(schedules[0]["next"].as_str().unwrap().ends_with(":00:00Z"), "{schedules}");
    has_values(&schedules[1], json!({"name": "often", "timing": "every 100ms"}));
    let job = shown(&cluster, "jobs r --json")[0].take();
    has_values(&job, json!({"id": schedules[1]["last_job"], "text": r#"{"a":1}"#}));
    has_values(&job, json!({"priority": "low", "group": "acme"}));

    // A queue without workers is a problem after a while, so either exit code is right.
    let output = File::create(cluster.path("top")).unwrap();
    let exit = cluster.run(&["top", "--json"], Stdio::null(), output.into()).wait();
    assert!(matches!(exit.code(), Some(0 | 1)), "{exit}");
    let top: Value = fs::read_to_string(cluster.path("top")).unwrap().parse().unwrap();
    has_values(&top["copies"][0], json!({"node": cluster.founder, "state": "in-step"}));
    has_values(&top["copies"][0], json!({"leads": true, "founder": true, "votes": true}));
    has_names(&top, "hints");
    let channel = top["channels"].as_array().unwrap().iter().find(|it| it["name"] == "r").unwrap();
    has_values(channel, json!({"replicated": true, "incomplete": false}));
    has_names(&channel["dispatch"], "limits held_back held_back_by priorities groups running");
    has_names(&channel["dispatch"]["schedules"][0], "name timing next skipped problem");

    assert_eq!(run(&cluster, "schedule r often --remove", "", 0).0, "removed\n");
    run(&cluster, "schedule r often --remove", "", 1);
    run(&cluster, "schedule none", "", 1);
    run(&cluster, "schedule q often --every 1s", "", 2);
    run(&cluster, "schedule q nightly --cron @daily --zone Nowhere", "report\n", 2);
}

/// What `dchan jobs q --export` has written.
const EXPORTED: &str = r#"{"id":"00000000000000000000000000000001","state":"Failed","attempts":1,"reason":"false ended with exit status 1","due_in_ms":0,"unique":null,"pushed_at":"2026-12-30T13:47:47Z","headers":{"shop":"eu"},"schema":"AAk=","value":"Iw8CdG8iDwNhbm4NAAAAAAAABEAnJw=="}
{"id":"00000000000000000000000000000002","state":"Delayed","attempts":0,"reason":null,"due_in_ms":7199349,"unique":"key","priority":"high","group":"acme","expires_in_ms":10799348,"pushed_at":"2026-12-30T13:47:48Z","headers":{},"schema":"AAEQ","value":"BWxhdGVy"}
{"id":"00000000000000000000000000000003","state":"Waiting","attempts":0,"reason":null,"due_in_ms":0,"unique":null,"pushed_at":"2026-12-30T13:47:48Z","headers":{},"schema":"AAEQ","value":"BXBsYWlu"}
"#;

#[test]
fn an_export_is_imported_and_survives_repairs() {
    let (cluster, mut founder) = founded();
    assert_eq!(run(&cluster, "push q --import", EXPORTED, 0).1, "pushed=3 known=0 returned=0");
    let again = format!("{EXPORTED}{{}}\n");
    assert_eq!(run(&cluster, "push q --import", &again, 1).1, "pushed=0 known=3 returned=1");
    let assert_exports = |args: &str| {
        let found = json_lines(&run(&cluster, args, "", 0).0);
        assert_eq!(found.len(), 3);
        for (found, mut expected) in found.iter().zip(json_lines(EXPORTED)) {
            for name in ["due_in_ms", "expires_in_ms"] {
                if let Some(time) = expected[name].as_u64() {
                    assert!((time / 2..=time + 1).contains(&found[name].as_u64().unwrap()));
                    expected[name] = found[name].clone();
                }
            }
            has_values(found, expected);
        }
    };
    assert_exports("jobs q --export");
    let failed = shown(&cluster, "jobs q --json --state failed")[0].take();
    has_values(&failed, json!({"text": r#"{"to":["ann",2.5]}"#}));

    let data = cluster.data(0).to_str().unwrap().to_owned();
    run_offline(&cluster, &format!("salvage {data}"), 3);
    run_offline(&cluster, &format!("recover --data {data} --dry-run"), 3);
    founder.signal("-TERM");
    founder.ends_with(0);
    run_offline(&cluster, &format!("salvage {data}"), 0);
    run_offline(&cluster, &format!("recover --data {data} --dry-run"), 0);
    run_offline(&cluster, &format!("recover --data {data}"), 2);
    run_offline(&cluster, &format!("recover --data {data} --yes"), 0);
    assert_exports(&format!("jobs q --export --from {data}"));
}

/// Notes each line in the file `read`, and answers with the outcome that the job names.
const RESIDENT: &str = r#"
while read -r line; do
    printf '%s\n' "$line" >> read
    id=${line#*\"id\":\"}; id=${id%%\"*}
    case $line in
        *\"cancel\"*) answer='"fail"' ;;
        *\"snooze\"*) answer='"snooze","seconds":3600' ;;
        *\"refuse\"*) answer='"refuse","reason":"never"' ;;
        *\"fail\"*) answer='"fail","reason":"busy"' ;;
        *\"hang\"*) continue ;;
        *) answer='"done","answer":[7]' ;;
    esac
    printf '{"id":"%s","outcome":%s}\n' "$id" "$answer"
done"#;

#[test]
fn a_resident_command_reads_jobs_and_writes_outcomes() {
    let (cluster, _founder) = founded();
    for (number, job) in (1..).zip(["done", "snooze", "refuse", "fail", "hang"]) {
        let push = format!("push q --replicated --json --attempts 1 --id {}", id(number));
        run(&cluster, &format!("{push} --header to=ann"), &format!("\"{job}\"\n"), 0);
    }
    let _work = script(&cluster, "work q --keep-running", RESIDENT);
    let wait = |number, code| run(&cluster, &format!("jobs q --wait {}", id(number)), "", code);
    assert_eq!(wait(1, 0).0, "done\n");
    assert!(wait(3, 1).1.contains("never") && wait(4, 1).1.contains("busy"));
    has_values(&shown(&cluster, "jobs q --json --state delayed")[0], json!({"id": id(2)}));
    let read = || fs::read_to_string(cluster.path("read")).unwrap();
    until("the last job runs", || read().contains("hang"));
    run(&cluster, &format!("jobs q --cancel {}", id(5)), "", 0);
    wait(5, 1);
    let lines = json_lines(&read());
    has_values(&lines[0], json!({"id": id(1), "attempt": 1, "job": "done"}));
    assert_eq!(lines[0]["headers"]["to"], "ann");
    has_values(&lines[5], json!({"id": id(5), "cancel": true}));
}

#[test]
fn one_identity_serves_all_nodes() {
    let cluster = Cluster::of::<1>();
    run_offline(&cluster, "certs init", 0);
    run_offline(&cluster, "certs issue --any-host", 0);
    let mut node = cluster.program();
    node.args(cluster.args(0, &["node"]))
        .env("DCHAN_IDENTITY", cluster.path("certs/identity.pem"));
    let _founder = cluster.spawn_with(&mut node, Stdio::null(), Stdio::null()).ready();
    let list = format!("list --identity certs/identity.pem --peers {}", cluster.founder);
    run_offline(&cluster, &format!("{list} --listen 127.0.0.1:0"), 0);
    run_offline(&cluster, &format!("{list} --listen 127.0.0.1:0 --cluster other"), 2);
}

/// Sends a request. `headers` has complete lines.
fn send(addr: &str, request: &str, headers: &str, body: &str) -> BufReader<TcpStream> {
    let mut socket = TcpStream::connect(addr).unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    let head = format!("{request} HTTP/1.1\r\nhost: {addr}\r\nconnection: close\r\n{headers}");
    let content = format!("content-type: application/json\r\ncontent-length: {}", body.len());
    socket.write_all(format!("{head}{content}\r\n\r\n{body}").as_bytes()).unwrap();
    BufReader::new(socket)
}

/// Returns the JSON of an answer, which must have this status.
#[track_caller]
fn answer(mut socket: BufReader<TcpStream>, status: u16) -> Value {
    let mut answer = String::new();
    socket.read_to_string(&mut answer).unwrap();
    assert!(answer.starts_with(&format!("HTTP/1.1 {status} ")), "{answer}");
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    let body: Value = body.parse().unwrap();
    if status >= 400 {
        assert!(head.contains("application/problem+json") && body["status"] == status, "{answer}");
        has_names(&body, "title detail");
    }
    body
}

#[test]
fn the_api_pushes_sends_calls_and_listens() {
    let (cluster, _founder) = founded();
    let addr = free_addresses::<1>().remove(0);
    let _serve = script(&cluster, &format!("serve echo --keep-running --http {addr}"), RESIDENT);
    let token = format!("authorization: Bearer {TOKEN}\r\n");
    let ask = |request: &str, body, status| answer(send(&addr, request, &token, body), status);
    has_names(&answer(send(&addr, "GET /openapi.json", "", ""), 200), "openapi paths");
    answer(send(&addr, "POST /queues/q/jobs", "", "1"), 401);
    ask("GET /queues/q/jobs", "", 405);
    ask("POST /queues/q/jobs?unknown=1", "1", 400);
    ask("POST /queues/q/jobs?replace", "1", 422);

    // All releases must derive the same id from a key.
    let keyed = format!("{token}idempotency-key: order 17\r\n");
    for (status, added) in [(201, true), (200, false)] {
        let pushed = answer(send(&addr, "POST /queues/a%2Fb/jobs", &keyed, "1"), status);
        has_values(&pushed, json!({"id": "261388ea603b41232f9fbe1b4960e9c2", "added": added}));
    }
    let options = "after=1h&expires-after=2h&priority=low&group=acme&unique=key&replace=true";
    let push = format!("POST /queues/q/jobs?id={}&remember=1h&header=to=ann&{options}", id(1));
    has_values(&ask(&push, "{}", 201), json!({"id": id(1), "added": true}));
    let exported = shown(&cluster, "jobs q --export");
    has_values(&exported, json!({"priority": "low", "group": "acme", "unique": "key"}));
    assert!(exported["headers"]["to"] == "ann" && exported["expires_in_ms"].is_u64(), "{exported}");
    let job = |method, number| format!("{method} /queues/q/jobs/{}", id(number));
    has_values(&ask(&job("GET", 1), "", 200), json!({"id": id(1), "state": "delayed"}));
    has_values(&ask(&job("DELETE", 1), "", 200), json!({"id": id(1), "state": "cancelled"}));
    has_values(&ask(&push, "{}", 200), json!({"id": id(1), "added": false}));
    ask(&job("GET", 2), "", 404);

    assert_eq!(ask("POST /calls/echo?within=1m&idempotent", "1", 200), json!([7]));
    ask("POST /calls/echo?within=1m", "\"fail\"", 502);
    ask("POST /channels/none?within=10ms", "1", 503);

    let events = send(&addr, "GET /channels/news/events", &token, "");
    let mut events = events.lines().map(Result::unwrap);
    assert!(events.any(|line| line == ": listening"));
    let broadcast = ask("POST /channels/news/broadcast?header=to=ann&within=1m", "[1]", 200);
    has_values(&broadcast, json!({"receivers": 1, "unreached": 0}));
    assert_eq!(events.find(|line| line.starts_with("data:")).unwrap(), "data: [1]");
    has_values(&ask("POST /channels/news?within=1m", "[2]", 200), json!({"receivers": 1}));
    assert_eq!(events.find(|line| line.starts_with("data:")).unwrap(), "data: [2]");
}
