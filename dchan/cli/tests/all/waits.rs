//! Commands say what they wait for, once.

use std::{io::Write, process::Stdio, time::Duration};

use crate::process::{Cluster, Process, free_addresses, until};

/// The lines that have a part of this in them.
fn count(process: &Process, part: &str) -> usize {
    process.stderr().lines().filter(|line| line.contains(part)).count()
}

#[test]
fn whoever_waits_says_what_for_and_does_not_repeat_it() {
    let cluster = Cluster::start();
    let nobody = free_addresses::<1>().remove(0);
    let mut lost = cluster.program();
    let mut lost = cluster.spawn(lost.args(["recv", "lines", "--peers", &nobody]));
    let mut send = cluster.run(&["send", "nobody"], Stdio::piped(), Stdio::null());
    send.child.stdin.as_mut().unwrap().write_all(b"one\n").unwrap();
    let recv = cluster.run(&["recv", "nothing"], Stdio::null(), Stdio::null());
    let all = [
        (&lost, format!("no node answers at {nobody} yet")),
        (&send, "no receiver for 'nobody' yet".into()),
        (&recv, "no message on 'nothing' yet".into()),
    ];
    for (process, said) in &all {
        until(said, || count(process, said) > 0);
    }
    let before = all.each_ref().map(|(process, _)| process.stderr());
    // Longer than the first reminder of the membership takes.
    std::thread::sleep(Duration::from_secs(7));
    assert_eq!(all.each_ref().map(|(process, _)| process.stderr()), before);
    lost.signal("-INT");
    lost.ends_with(130);
    assert_eq!(count(&lost, "WARN"), 0, "it had no message that could be lost");
}

#[test]
fn a_command_with_the_other_transport_names_its_own() {
    for (theirs, ours) in [("quic", "grpc"), ("grpc", "quic")] {
        let mut cluster = Cluster::of::<1>();
        cluster.options = vec!["--transport".into(), theirs.into()];
        let founder = cluster.run_at(&cluster.founder, &["node"], Stdio::null(), Stdio::null());
        let _founder = founder.ready();

        cluster.options = vec!["--transport".into(), ours.into()];
        let jobs = cluster.run(&["jobs"], Stdio::null(), Stdio::null());
        let hint = format!("another transport than this one (--transport {ours})");
        until(&hint, || count(&jobs, &hint) > 0);
    }
}

#[test]
fn more_room_than_there_is_is_no_secret() {
    let cluster = Cluster::start();
    let args = ["recv", "lines", "--capacity", "1000000"];
    let recv = cluster.run(&args, Stdio::null(), Stdio::null()).ready();
    let said = recv.stderr();
    assert!(said.contains("1000000") && said.contains("it is 100000"), "{said}");
}
