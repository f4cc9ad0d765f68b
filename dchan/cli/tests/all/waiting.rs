//! `--wait-for-room` and `--until-begun`.

use std::{
    fs::{self, File},
    process::Stdio,
};

use serde_json::json;

use crate::{
    process::{Cluster, Process, until},
    replicated::{each, json, ok, one, run, work},
};

fn make_bounded_queue(cluster: &Cluster) {
    ok(cluster, "jobs rows --subscribe t", "");
    ok(cluster, "jobs rows --at-most 2", "");
}

/// Starts a command whose input is the numbers from 1 to `last`.
fn start(cluster: &Cluster, args: &[&str], last: u32) -> Process {
    let input = cluster.path("numbers");
    fs::write(&input, String::from_iter((1..=last).map(|number| format!("{number}\n")))).unwrap();
    cluster.run(args, File::open(input).unwrap().into(), Stdio::null())
}

fn waiting(cluster: &Cluster) -> serde_json::Value {
    each(&json(cluster, "jobs rows --json"), "text")
}

#[test]
fn an_input_waits_for_room_and_keeps_its_order() {
    let (cluster, _node) = one();
    make_bounded_queue(&cluster);
    let done = cluster.path("done");
    let _worker =
        work(&cluster, &["rows", "--", "echo", "{}"], File::create(&done).unwrap().into());

    start(&cluster, &["push", "rows", "--wait-for-room"], 20).ends_with(0);
    start(&cluster, &["publish", "t", "--wait-for-room"], 20).ends_with(0);

    let expected = String::from_iter((1..=20).chain(1..=20).map(|number| format!("{number}\n")));
    until("all have run", || fs::read_to_string(&done).unwrap().len() >= expected.len());
    assert_eq!(fs::read_to_string(&done).unwrap(), expected);
}

#[test]
fn a_signal_ends_the_wait_and_the_rest_is_named() {
    let (cluster, _node) = one();
    make_bounded_queue(&cluster);

    let mut push = start(&cluster, &["push", "rows", "--wait-for-room"], 5);
    until("the queue is full", || waiting(&cluster) == json!(["1", "2"]));
    push.signal("-INT");
    push.ends_with(1);

    let said = push.stderr();
    assert!(said.contains("not in the queue: line 3 to line 5"), "{said}");
    assert!(said.ends_with("pushed=2 known=0 returned=3\n"), "{said}");
}

#[test]
fn until_begun_adds_a_job_only_once_the_last_one_has_begun() {
    let (cluster, _node) = one();
    let push = "push rows --unique k --until-begun";
    assert!(run(&cluster, push, "1\n").err.contains("pushed=1"));
    assert!(run(&cluster, push, "2\n").err.contains("known=1"));

    let worker =
        work(&cluster, &["rows", "--", "sh", "-c", "echo begun >&2; sleep 60"], Stdio::null());
    until("the job has begun", || worker.stderr().contains("begun"));
    assert!(run(&cluster, push, "3\n").err.contains("pushed=1"));
}
