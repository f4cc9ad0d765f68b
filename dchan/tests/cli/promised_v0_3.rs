//! What release 0.3.0 (commit 493c4c1) added to the command line, as scripts use it: queues, JSON, headers, broadcasts, tags,
//! `top` and `founders`. Never edited: what fails here breaks a script that was written for it.

#![allow(warnings, clippy::all, reason = "it is never edited")]

use std::{
    fs::{self, File},
    process::Stdio,
};

use serde_json::{Value, json};

use crate::cli::process::{Cluster, Process, program, until};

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

#[track_caller]
fn shown(cluster: &Cluster, args: &str) -> Value {
    serde_json::from_str(&run(cluster, args, "", 0).0).unwrap()
}

/// Starts a command that writes to the file `to`.
fn start(cluster: &Cluster, args: &str, to: &str) -> Process {
    let args: Vec<_> = args.split(' ').collect();
    cluster
        .run(&args, Stdio::null(), File::create(cluster.path(to)).unwrap().into())
        .ready()
}

/// Starts `work` or `serve` with a shell script, which writes to the file `to`.
fn script(cluster: &Cluster, args: [&str; 2], script: &str, to: &str) -> Process {
    let mut program = cluster.program();
    program.args(args).args(["--cluster", "test", "--peers", &cluster.founder]);
    program.args(["--", "sh", "-c", script]).stdin(Stdio::null());
    cluster.spawn(program.stdout(File::create(cluster.path(to)).unwrap())).ready()
}

fn keeper(cluster: &Cluster) -> Process {
    let data = cluster.path("data");
    cluster
        .run(&["node", "--data", data.to_str().unwrap()], Stdio::null(), Stdio::null())
        .ready()
}

fn read(cluster: &Cluster, name: &str) -> String {
    fs::read_to_string(cluster.path(name)).unwrap()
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
        ("node", "--http DCHAN_HTTP --round-trip DCHAN_ROUND_TRIP --tag --founders"),
        ("send", "--broadcast --header --json --keyed"),
        ("recv", "--headers --json"),
        ("tap", "--count -0 --null --headers"),
        ("push", "--after --unique --attempts --copies --header --json -0 --null --file"),
        ("jobs", "--state --count --retry --discard --pause --resume --json"),
        ("call", "--json"),
        ("list", "--with"),
        ("founders", "add remove replace --force --within"),
        ("top", "--once --json"),
        ("web", "--port"),
    ] {
        let help = program(home.path()).args([command, "--help"]).output().unwrap();
        let help = String::from_utf8(help.stdout).unwrap();
        let words: Vec<_> =
            help.split(|it: char| it.is_whitespace() || ",=:[]".contains(it)).collect();
        for option in options.split(' ') {
            assert!(words.contains(&option), "{command} has no {option}");
        }
    }
}

#[test]
fn jobs_are_pushed_shown_and_changed() {
    let cluster = Cluster::start();
    let _keeper = keeper(&cluster);
    let push = |args, input, code| run(&cluster, args, input, code).1;
    let later = "push q --after 2h --unique key --attempts 1 --copies 0 --header to=ann";
    assert_eq!(push(later, "later\n", 0), "pushed=1 known=0 returned=0");
    assert_eq!(push("push q --unique key", "again\n", 0), "pushed=0 known=1 returned=0");
    let lines = "{\"b\": 1, \"a\": [2]}\nno JSON\n";
    assert_eq!(push("push q --json", lines, 1), "pushed=1 known=0 returned=1");
    assert_eq!(run(&cluster, "jobs q --pause", "", 0).0, "paused\n");

    let queues = shown(&cluster, "jobs --json");
    let counts = json!({"waiting": 1, "delayed": 1, "running": 0, "failed": 0});
    has_values(&queues[0], counts);
    has_values(&queues[0], json!({"queue": "q", "paused": true}));
    assert!(queues[0]["node"].is_string() && queues[0]["addr"].is_string(), "{queues}");
    let delayed = shown(&cluster, "jobs q --json --state delayed --count 5")[0].take();
    has_values(&delayed, json!({"queue": "q", "state": "Delayed", "attempts": 0, "reason": null}));
    has_values(&delayed, json!({"unique": "key", "text": "later", "node": queues[0]["node"]}));
    assert!(delayed["age"].is_u64(), "{delayed}");
    assert!((3600..=7200).contains(&delayed["due_in"].as_u64().unwrap()), "{delayed}");
    let waiting = shown(&cluster, "jobs q --json --state waiting")[0].take();
    has_values(&waiting, json!({"state": "Waiting", "text": r#"{"a":[2],"b":1}"#}));

    let id = delayed["id"].as_str().unwrap();
    run(&cluster, &format!("jobs q --discard {id}"), "", 0);
    run(&cluster, &format!("jobs q --retry {id}"), "", 1);
    run(&cluster, "jobs none --json", "", 1);
    run(&cluster, "jobs q --retry 17", "", 2);
    assert_eq!(run(&cluster, "jobs q --resume", "", 0).0, "resumed\n");
    let _work = script(&cluster, ["work", "q"], "echo $DCHAN_JOB_ID; cat; exit 1", "out");
    let failed = || shown(&cluster, "jobs q --json --state failed")[0].take();
    until("it has failed", || failed()["state"] == "Failed");
    has_values(&failed(), json!({"attempts": 1, "reason": "sh ended with exit status 1"}));
    let id = waiting["id"].as_str().unwrap();
    assert_eq!(read(&cluster, "out"), format!("{id}\n{{\"a\":[2],\"b\":1}}"));
    run(&cluster, "jobs q --retry failed", "", 0);
    until("it has run again", || read(&cluster, "out").matches(id).count() == 2);
    until("it has failed again", || failed()["state"] == "Failed");
    run(&cluster, "jobs q --discard failed", "", 0);
    assert_eq!(shown(&cluster, "jobs q --json"), json!([]));
}

#[test]
fn jobs_are_the_bytes_of_lines_of_null_terminated_parts_or_of_files() {
    let cluster = Cluster::start();
    let _keeper = keeper(&cluster);
    run(&cluster, "push q", "\u{feff}a\r\n\n", 0);
    run(&cluster, "push q --null", "b\nc\0", 0);
    run(&cluster, "push q --file -", "d\r\n\0", 0);
    let jobs = shown(&cluster, "jobs q --json");
    let mut texts: Vec<_> = jobs
        .as_array()
        .unwrap()
        .iter()
        .map(|job| job["text"].as_str().unwrap())
        .collect();
    texts.sort_unstable();
    assert_eq!(texts, ["", "b\nc", "d\r\n\0", "\u{feff}a\r"]);
}

#[test]
fn json_headers_and_broadcasts_reach_receivers() {
    let cluster = Cluster::start();
    let mut first = start(&cluster, "recv c --json --headers --count 1", "first");
    let mut second = start(&cluster, "recv c --json --count 1", "second");
    let ledger = run(&cluster, "send c --broadcast --json --header to=ann", "{\"a\": 1}\n", 0).1;
    assert_eq!(ledger, "accepted=2 taken=2 unknown=0 dropped=0 in-flight=0 returned=0");
    first.ends_with(0);
    second.ends_with(0);
    assert_eq!(read(&cluster, "first"), "to=ann\t{\"a\":1}\n");
    assert_eq!(read(&cluster, "second"), "{\"a\":1}\n");

    let _recv = start(&cluster, "recv keyed --json", "keyed");
    let lines = "{\"user\": {\"id\": 1}}\n{\"user\": 2}\n{\n[3]\n";
    let ledger = run(&cluster, "send keyed --json --keyed user.id", lines, 1).1;
    assert_eq!(ledger, "accepted=1 taken=1 unknown=0 dropped=0 in-flight=0 returned=3");

    let _serve = script(&cluster, ["serve", "echo"], "cat", "served");
    assert_eq!(
        run(&cluster, "call echo --json --within 1m", "{\n\"a\": 1\n}\n", 0).0,
        "{\"a\":1}\n"
    );
    run(&cluster, "call echo --json", "{", 2);
}

#[test]
fn the_state_of_a_cluster_has_these_names() {
    let cluster = Cluster::start();
    let _work = script(&cluster, ["work", "q"], "true", "worked");
    let _serve = script(&cluster, ["serve", "echo"], "cat", "served");
    let _tagged = start(&cluster, "recv c --tag role=gpu --round-trip 75ms", "received");
    let top = shown(&cluster, "top --json");
    has_values(&top, json!({"cluster": "test", "troubles": []}));
    has_names(&top, "from");
    has_names(&top["nodes"][0], "name silent up version votes leads trip hears of links");
    let channel = top["channels"].as_array().unwrap().iter().find(|it| it["name"] == "q").unwrap();
    has_names(channel, "queue paused in out waiting past oldest running later failed reasons");
    has_names(&channel["workers"][0], "node places running job age done fails fails_in_row reason");
    let service = &top["services"][0];
    has_names(service, "name rate errors p50 p99 usual busy places past");
    has_names(&service["servers"][0], "node rate errors p50 p99 busy places");
    run(&cluster, "top --once", "", 0);

    has_names(&shown(&cluster, "list --json"), "taps servers troubles channels services");
    let list = shown(&cluster, "list --json --with role=gpu");
    assert_eq!(list["nodes"].as_array().unwrap().len(), 1, "{list}");
    assert!(
        list["nodes"][0]["votes"] == false && list["nodes"][0]["tags"]["role"] == "gpu",
        "{list}"
    );
    let founders = run(&cluster, "founders --within 1m", "", 0).0;
    let founder: Vec<_> = founders.lines().nth(1).unwrap().split_whitespace().collect();
    assert_eq!((founder[0], founder[2]), (cluster.founder.as_str(), "leader"));
    run(&cluster, &format!("founders remove {}", cluster.founder), "", 1);
    run(&cluster, &format!("founders replace {}", cluster.founder), "", 2);
}
