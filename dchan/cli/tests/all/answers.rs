//! Commands that were written for `--keep-running`, and are run without it.

use std::process::Stdio;

use serde_json::json;

use crate::{
    calls::{call, serve},
    process::{Cluster, until},
    replicated::{self, each, json, ok, one},
    work::{send, work},
};

const ANSWERS: &str = r#"while read -r line || [ -n "$line" ]; do echo '{"id": null, "outcome": "fail", "reason": "secret"}'; done"#;

#[test]
fn jobs_that_are_answered_stay_as_they_were_and_the_worker_ends() {
    let (cluster, _node) = one();
    let args = ["q", "--at-once", "4", "--", "sh", "-c", ANSWERS];
    let mut worker = replicated::work(&cluster, &args, Stdio::null());

    // A blank job gets no answer, and so does not show that the command is an ordinary one.
    ok(&cluster, "push q", "\n");
    until("the blank job is done", || json(&cluster, "jobs q --json") == json!([]));
    ok(&cluster, "push q", "1\n2\n3\n4\n5\n6\n");

    worker.ends_with(2);
    let said = worker.stderr();
    assert!(said.contains("--keep-running") && !said.contains("secret"), "{said}");
    until("all are back, with no attempt used", || {
        let jobs = json(&cluster, "jobs q --json");
        each(&jobs, "state") == json!(vec!["Waiting"; 6])
            && each(&jobs, "attempts") == json!(vec![0; 6])
    });
}

#[cfg(target_os = "linux")]
#[test]
fn an_answer_is_noticed_on_a_terminal_which_the_command_still_detects() {
    let cluster = Cluster::start();
    let command = r#"sh -c 'test -t 1 && stty size <&1; echo "{\"outcome\": \"fail\"}"'"#;
    let script = format!(
        "exec \"$PROGRAM\" work jobs --cluster test --peers {} -- {command}",
        cluster.founder
    );
    let Some(mut terminal) = cluster.on_terminal(&script) else {
        return;
    };

    let _sender = send(&cluster, &[], "1\n");
    terminal.ends_with(2);
    let shown = terminal.stderr();
    // The worker's log shares the terminal, so one of its lines can come between any two writes of the command.
    assert!(shown.contains("24 80") && shown.contains(r#"{"outcome": "fail"}"#), "{shown}");
    assert!(!shown.contains("\r\r\n"), "{shown}");
}

#[test]
fn data_with_an_outcome_is_no_answer() {
    let cluster = Cluster::start();
    for (command, job) in [
        (&["echo", r#"{"order": 7, "outcome": "fail"}"#][..], "1"),
        (&["echo", r#"{"id": 7, "outcome": "approved"}"#], "1"),
        (&["cat"], r#"{"id": 7, "outcome": "fail"}"#),
        (&["tr", "-d", " "], r#"{"id": 7, "outcome": "fail"}"#),
    ] {
        let mut worker = work(&cluster, &[], command);
        send(&cluster, &[], job).ends_with(0);
        worker.signal("-TERM");
        worker.ends_with(0);
    }
}

#[test]
fn a_failure_is_noticed_after_an_answer_that_says_done() {
    let cluster = Cluster::start();
    let mut worker = work(&cluster, &[], &["sed", r#"s/.*/{"id": 7, "outcome": "&"}/"#]);
    send(&cluster, &[], "done").ends_with(0);

    let _sender = send(&cluster, &[], "fail");
    worker.ends_with(2);
}

#[test]
fn a_call_that_is_answered_fails_and_the_server_ends() {
    let cluster = Cluster::start();
    let mut server = serve(&cluster, &[], &["sh", "-c", ANSWERS]);

    let said = call(&cluster, &[], b"1\n").fails(5);
    assert!(said.contains("--keep-running"), "{said}");
    server.ends_with(2);
}
