//! What a command says on a terminal while the user waits.

use std::{fs, io::Write, process::Stdio};

use crate::{
    process::{Cluster, until},
    work::send,
};

#[test]
fn a_worker_counts_jobs_below_what_their_commands_write() {
    let cluster = Cluster::start();
    // Without `exec`, some shells stay, and Ctrl-C ends them as well.
    let script = format!(
        "exec \"$PROGRAM\" work jobs --cluster test --peers {} -- echo got {{}}",
        cluster.founder
    );
    let Some(mut work) = cluster.on_terminal(&script) else {
        return;
    };
    until("the worker is ready", || work.stderr().contains("ready"));
    send(&cluster, &[], "1\n").ends_with(0);
    until("the job is counted", || work.stderr().contains("\x1b[24;1H\x1b[K1 job done, "));
    assert!(work.stderr().contains("got 1\r\n"));
    // Ctrl-C
    work.child.stdin.as_mut().unwrap().write_all(b"\x03").unwrap();
    work.ends_with(0);
    let said = work.stderr();
    let (_, after) = said.rsplit_once(" done, ").unwrap();
    assert!(after.contains("\x1b[r"), "all lines scroll again: {after:?}");
}

#[test]
fn a_sender_says_how_long_the_rest_of_a_file_takes() {
    let cluster = Cluster::start();
    let lines = cluster.path("lines");
    // More than a receiver that takes nothing has room for.
    fs::write(&lines, "a line\n".repeat(3_000_000)).unwrap();
    let receiver = cluster.run(&["recv", "lines"], Stdio::null(), Stdio::piped()).ready();
    let (founder, lines) = (&cluster.founder, lines.display());
    let script = format!("exec \"$PROGRAM\" send lines --cluster test --peers {founder} <{lines}");
    let Some(mut send) = cluster.on_terminal(&script) else {
        return;
    };
    until("the time is shown", || send.stderr().contains(" left\r"));
    assert!(send.stderr().contains(" messages, "), "{}", send.stderr());

    // Ctrl-C. Closing the terminal would leave the sender running if the tests run under `nohup`.
    send.child.stdin.as_mut().unwrap().write_all(b"\x03").unwrap();
    drop(receiver);
    send.ends_with(1);
}
