//! Who votes, shown and changed by commands while messages flow.

use std::{
    fs::{self, File},
    io::Write,
    process::Stdio,
};

use crate::cli::process::{Cluster, Process, until};

/// Runs `dchan founders` with these arguments, through the node at `peer`. Returns its exit code, and what it has printed.
fn founders(cluster: &Cluster, peer: &str, args: &[&str]) -> (i32, String) {
    let printed = cluster.path("founders");
    let mut command = cluster.program();
    command.arg("founders").args(args).args(["--cluster", "test", "--peers", peer]);
    let mut process = cluster.spawn(command.stdout(File::create(&printed).unwrap()));
    let code = process.wait().code().unwrap();
    (code, fs::read_to_string(printed).unwrap() + &process.stderr())
}

/// A node that joins the cluster of the node at `peer`, and its address.
fn node(cluster: &Cluster, peer: &str) -> (Process, String) {
    let mut command = cluster.program();
    command.args(["node", "--listen", "127.0.0.1:0", "--cluster", "test", "--peers", peer]);
    let node = cluster.spawn(&mut command).ready();
    let said = node.stderr();
    let (_, addr) = said.split_once("addr=").unwrap();
    let addr = addr.split_whitespace().next().unwrap().to_owned();
    (node, addr)
}

/// A node that has just joined knows the leader.
#[test]
fn the_leader_is_shown_each_time() {
    let cluster = Cluster::start();
    for _ in 0..10 {
        let (code, text) = founders(&cluster, &cluster.founder, &[]);
        assert!(code == 0 && text.contains("  leader\n"), "{text}");
    }
}

#[test]
fn a_cluster_that_was_tried_out_alone_gets_three_founders_and_loses_the_first() {
    let mut cluster = Cluster::start();
    let first = cluster.founder.clone();
    let (_second, second) = node(&cluster, &first);
    let (_third, third) = node(&cluster, &first);
    let received = cluster.path("received");
    let receiver = cluster.recv(&received, &[]);
    let mut sender = cluster.run(&["send", "lines"], Stdio::piped(), Stdio::null());
    let mut lines = sender.child.stdin.take().unwrap();
    let mut say = |line: &str| {
        writeln!(lines, "{line}").unwrap();
        until("the line arrives", || fs::read_to_string(&received).unwrap().contains(line));
    };
    say("one");
    let (code, text) = founders(&cluster, &first, &["add"]);
    assert_eq!(code, 2, "{text}");
    let (code, text) = founders(&cluster, &first, &["add", &second, &third]);
    assert!(code == 2 && text.contains("found 2 addresses"), "{text}");
    let (code, text) = founders(&cluster, &first, &["remove", &second]);
    assert!(code == 1 && text.contains("is no founder"), "{text}");
    for new in [&second, &third] {
        let (code, text) = founders(&cluster, &first, &["add", new]);
        assert!(code == 0 && text.contains(new.as_str()), "{text}");
    }
    say("two");
    cluster.kill_founder();
    // Another receiver can be opened, so there is a majority.
    let (_fourth, fourth) = node(&cluster, &second);
    let (code, text) = founders(&cluster, &second, &["replace", &first, &fourth]);
    assert!(code == 0 && text.contains(&fourth) && !text.contains(&first), "{text}");
    say("three");
    drop(lines);
    sender.ends_with(0);
    sender.has_ledger(3, 3, 0);
    receiver.signal("-TERM");
}
