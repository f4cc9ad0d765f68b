//! The soft limit of open files.

use std::{
    fs,
    process::{Command, Stdio},
};

use dchan_test_support::left_out_for_few_files;

use crate::{
    process::{Cluster, Process},
    work::{first_line, send},
};

/// Starts the command line with a soft limit of 400 open files, and a hard limit of 900.
fn limited(cluster: &Cluster, args: &[&str], last: &[&str]) -> Process {
    let mut shell = Command::new("sh");
    shell.args(["-c", "ulimit -Sn 400 && ulimit -Hn 900 && exec \"$0\" \"$@\""]);
    shell.arg(env!("CARGO_BIN_EXE_dchan")).args(args).env_remove("RUST_LOG");
    shell.args(["--listen", "127.0.0.1:0", "--cluster", "test", "--peers", &cluster.founder]);
    cluster
        .spawn(shell.args(last).stdin(Stdio::null()).stdout(Stdio::piped()))
        .ready()
}

#[test]
fn a_node_raises_its_soft_limit_to_the_hard_one() {
    if left_out_for_few_files() {
        return;
    }

    let cluster = Cluster::start();
    let node = limited(&cluster, &["node"], &[]);
    let limits = fs::read_to_string(format!("/proc/{}/limits", node.child.id())).unwrap();
    let files = limits.lines().find_map(|line| line.strip_prefix("Max open files")).unwrap();
    assert_eq!(files.split_whitespace().collect::<Vec<_>>(), ["900", "900", "files"]);
}

#[test]
fn commands_get_the_original_limit_unless_their_worker_needs_more() {
    if left_out_for_few_files() {
        return;
    }

    for (at_once, expected) in [("4", "400\n"), ("100", "556\n"), ("1000", "900\n")] {
        let cluster = Cluster::start();
        let command = ["--", "sh", "-c", "ulimit -Sn"];
        let mut work = limited(&cluster, &["work", "jobs", "--at-once", at_once], &command);
        send(&cluster, &[], "job\n").ends_with(0);
        assert_eq!(first_line(&mut work), expected);
    }
}
