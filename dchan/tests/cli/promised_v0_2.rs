//! What release 0.2.0 (commit 634ff55) added to the command line, as scripts use it: `work`, `list`, new options,
//! variables. Never edited: what fails here breaks a script that was written for it.

#![allow(warnings, clippy::all, reason = "it is never edited")]

use std::{
    fs::{self, File},
    io::{Read, Write},
    process::Stdio,
};

use serde_json::Value;

use crate::cli::process::{Cluster, Process, program, until};

/// Starts a command of a cluster with this on its stdin.
fn fed(cluster: &Cluster, args: &[&str], input: &[u8]) -> Process {
    let mut process = cluster.run(args, Stdio::piped(), Stdio::null());
    process.child.stdin.take().unwrap().write_all(input).unwrap();
    process
}

/// Everything that a command writes, to its end.
fn output(mut process: Process) -> Vec<u8> {
    let mut output = Vec::new();
    process.child.stdout.take().unwrap().read_to_end(&mut output).unwrap();
    process.ends_with(0);
    output
}

#[test]
fn every_variable_stands_for_its_option() {
    let home = tempfile::tempdir().unwrap();
    let certs = home.path().join("certs");
    for args in [&["certs", "init", "--dir"][..], &["certs", "issue", "127.0.0.1", "--dir"]] {
        let made = program(home.path()).args(args).arg(&certs).output().unwrap();
        assert_eq!(made.status.code(), Some(0), "{args:?}");
    }
    let file = |name: &str| certs.join(name).display().to_string();
    let [ca, cert, key] = ["ca.pem", "127.0.0.1.pem", "127.0.0.1.key"].map(file);
    let options = ["--transport", "quic", "--ca", &ca, "--cert", &cert, "--key", &key];
    let cluster = Cluster::start_with(options.map(String::from).into());
    let (data, to) = (cluster.path("data"), cluster.path("to"));
    let mut recv = cluster.program();
    recv.args(["recv", "lines", "--until-done"]);
    for (name, value) in [
        ("DCHAN_LISTEN", "127.0.0.1:0"),
        ("DCHAN_PEERS", &cluster.founder),
        ("DCHAN_CLUSTER", "test"),
        ("DCHAN_ADVERTISE", ""),
        ("DCHAN_DATA", data.to_str().unwrap()),
        ("DCHAN_TRANSPORT", "quic"),
        ("DCHAN_CA", &ca),
        ("DCHAN_CERT", &cert),
        ("DCHAN_KEY", &key),
    ] {
        recv.env(name, value);
    }
    let out = File::create(&to).unwrap();
    let mut recv = cluster.spawn(recv.stdin(Stdio::null()).stdout(out)).ready();
    fed(&cluster, &["send", "lines"], b"one\ntwo\n").ends_with(0);
    recv.ends_with(0);
    assert_eq!(fs::read(to).unwrap(), b"one\ntwo\n");
    assert!(data.join("identity").exists());
}

#[test]
fn messages_that_are_no_lines_go_through_files_and_null_bytes() {
    let cluster = Cluster::start();
    let to = cluster.path("to");
    let mut recv = cluster.recv(&to, &["-0", "--until-done"]);
    fed(&cluster, &["send", "lines", "--null"], b"a\nb\0c\0").ends_with(0);
    recv.ends_with(0);
    assert_eq!(fs::read(&to).unwrap(), b"a\nb\0c\0");
    let (from, to) = (cluster.path("sent"), cluster.path("received"));
    fs::write(&from, b"a\nb\0c").unwrap();
    let args = ["recv", "lines", "--file", to.to_str().unwrap()];
    let mut recv = cluster.run(&args, Stdio::null(), Stdio::null());
    let args = ["send", "lines", "--at-least-once", "--file", from.to_str().unwrap()];
    cluster.run(&args, Stdio::null(), Stdio::null()).ends_with(0);
    recv.ends_with(0);
    assert_eq!(fs::read(&to).unwrap(), b"a\nb\0c");
}

#[test]
fn a_list_for_programs_has_these_names() {
    let cluster = Cluster::start();
    let _recv = cluster.run(&["recv", "lines"], Stdio::null(), Stdio::null()).ready();
    let list = output(cluster.run(&["list", "--json"], Stdio::null(), Stdio::piped()));
    let list: Value = serde_json::from_slice(&list).unwrap();
    let (nodes, receivers) =
        (list["nodes"].as_array().unwrap(), list["receivers"].as_array().unwrap());
    assert_eq!((nodes.len(), receivers.len()), (2, 1), "{list}");
    let founder = nodes.iter().find(|node| node["leader"] == true).unwrap();
    assert!(founder["addr"] == *cluster.founder && founder["id"].is_string(), "{founder}");
    assert!(founder["tags"].is_object(), "{founder}");
    let receiver = &receivers[0];
    assert!(receiver["channel"] == "lines" && receiver["id"].is_string(), "{receiver}");
    let at = nodes.iter().find(|node| node["id"] == receiver["node"]).unwrap();
    assert_eq!(at["addr"], receiver["addr"]);
}

#[cfg(unix)]
#[test]
fn commands_work_and_what_they_fail_at_is_a_dead_letter() {
    let cluster = Cluster::start();
    let args = |script| {
        let work = ["work", "jobs", "--at-once", "2", "--time-limit", "1m"];
        let node = ["--cluster", "test", "--peers", &cluster.founder];
        let mut program = cluster.program();
        program.args(work).args(node).args(["--", "sh", "-c", script, "sh", "{}"]);
        program.stdin(Stdio::null()).stdout(Stdio::piped());
        program
    };
    let script = "read job; echo $job $1 $DCHAN_CHANNEL $DCHAN_ATTEMPT; test $1 != bad";
    let work = cluster.spawn(&mut args(script)).ready();
    let mut good = fed(&cluster, &["send", "jobs"], b"good\n");
    good.ends_with(0);
    good.has_ledger(1, 1, 0);
    let send = ["send", "jobs", "--attempts", "2", "--dead-letters", "failed"];
    let mut bad = fed(&cluster, &send, b"bad\n");
    let args = ["recv", "failed", "--dead-letters", "--count", "1"];
    let letter = output(cluster.run(&args, Stdio::null(), Stdio::piped()));
    assert_eq!(letter, b"2\tsh ended with exit status 1\tbad\n");
    bad.ends_with(1);
    let ledger = bad.stderr();
    let ledger = ledger.lines().last().unwrap();
    let expected = "accepted=1 taken=0 unknown=0 dropped=1 in-flight=0 returned=0 given-up=1";
    assert_eq!(ledger, expected);
    work.signal("-TERM");
    let expected = "good good jobs 1\nbad bad jobs 1\nbad bad jobs 2\n";
    assert_eq!(String::from_utf8(output(work)).unwrap(), expected);
}

#[cfg(unix)]
#[test]
fn exit_codes_of_work() {
    let home = tempfile::tempdir().unwrap();
    let ends = |words: &[&str]| {
        let mut work = program(home.path());
        work.args(["work", "jobs", "--peers", "127.0.0.1:1", "--"]).args(words);
        work.output().unwrap().status.code()
    };
    assert_eq!(ends(&["sh", "-c", "echo {}"]), Some(2));
    assert_eq!(ends(&["./no-such-tool"]), Some(3));
}
