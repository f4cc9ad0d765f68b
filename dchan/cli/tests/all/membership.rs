//! What processes say of their cluster, and how they leave it.

use std::{fs, path::Path, process::Stdio, time::Duration};

use crate::process::{Cluster, Process, free_addresses, program};
use tokio::time::Instant;

/// What a process has said at *warn* or above.
fn complaints(said: &str) -> Vec<&str> {
    let loud = |line: &&str| line.contains(" WARN ") || line.contains(" ERROR ");
    said.lines().filter(loud).collect()
}

/// Starts the command line with its stderr in a file of that directory.
fn start(home: &Path, name: &str, args: &[&str]) -> Process {
    Process::start(
        program(home).args(args).stdin(Stdio::null()).stdout(Stdio::null()),
        home.join(name),
    )
}

#[test]
fn three_founders_stop_at_once_and_say_nothing() {
    for round in 0..3 {
        let cluster = Cluster::of::<3>();
        let nodes = [0, 1, 2].map(|at| cluster.node(at));
        let nodes = nodes.map(Process::ready);
        let start = Instant::now();
        nodes.iter().for_each(|node| node.signal("-TERM"));
        for mut node in nodes {
            node.ends_with(0);
            let said = node.stderr();
            assert!(complaints(&said).is_empty(), "round {round}: {said}");
        }
        let took = start.elapsed();
        eprintln!("round {round}: {took:?}");
        assert!(took < Duration::from_secs(4), "round {round}: {took:?}");
    }
}

#[test]
fn ten_that_come_and_go_together_leave_no_complaint_and_no_file() {
    let cluster = Cluster::start();
    let names: Vec<String> = (0..10).map(|at| format!("n{at}")).collect();
    let start = |name: &String| cluster.run(&["recv", name], Stdio::null(), Stdio::null());
    let receivers: Vec<Process> = names.iter().map(start).collect();
    let receivers: Vec<Process> = receivers.into_iter().map(Process::ready).collect();
    let files = || {
        let all = fs::read_dir(cluster.dir.path()).unwrap();
        let names = all.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        names.filter(|name| !name.ends_with(".stderr")).collect::<Vec<_>>()
    };
    let (stopped, killed) = receivers.split_at(8);
    stopped.iter().for_each(|receiver| receiver.signal("-TERM"));
    killed.iter().for_each(|receiver| receiver.signal("-KILL"));
    for mut receiver in receivers {
        let status = receiver.wait();
        let said = receiver.stderr();
        assert!(status.code().is_none_or(|code| code == 0), "{said}");
        assert!(complaints(&said).is_empty(), "{said}");
    }
    assert_eq!(files(), [""; 0]);
    // It keeps nothing itself, and others rely on it.
    let said = cluster.founder_said();
    let said = complaints(&said);
    assert!(said.len() == 1 && said[0].contains("this founder has no data directory"), "{said:?}");
}

#[test]
fn another_clusters_name_is_an_error_that_names_both() {
    let cluster = Cluster::start();
    let args = ["recv", "n", "--listen", "127.0.0.1:0", "--peers", &cluster.founder];
    let wrong = [&args[..], &["--cluster", "shpo"]].concat();
    let mut wrong = start(cluster.dir.path(), "wrong.stderr", &wrong);
    wrong.ends_with(3);
    let said = wrong.stderr();
    assert!(said.contains("cluster name: \"test\" there, \"shpo\" here"), "{said}");
}

#[test]
fn founders_that_name_others_are_an_error_that_names_both() {
    let home = tempfile::tempdir().unwrap();
    let [a, b, c]: [String; 3] = free_addresses::<3>().try_into().unwrap();
    let args = |listen, peers| ["node", "--listen", listen, "--peers", peers];
    let (ours, theirs) = (format!("{a},{b}"), format!("{a},{b},{c}"));
    let mut one = start(home.path(), "one.stderr", &args(&a, &ours));
    let _other = start(home.path(), "other.stderr", &args(&b, &theirs));
    one.ends_with(3);
    let said = one.stderr();
    assert!(said.contains(&format!("{b}: founders: [{a}, {b}, {c}] there")), "{said}");
}

#[test]
fn a_founder_finds_itself_in_another_spelling() {
    let home = tempfile::tempdir().unwrap();
    let [at] = free_addresses::<1>().try_into().unwrap();
    let peers = at.replace("127.0.0.1", "LOCALHOST");
    let node = start(home.path(), "node.stderr", &["node", "--listen", &at, "--peers", &peers]);
    let mut node = node.ready();
    node.signal("-TERM");
    node.ends_with(0);
}
