//! `send --broadcast` reaches all receivers, and `tap` looks on.

use std::{fs, io::Write, process::Stdio};

use crate::{
    process::{Cluster, until},
    work::{send, work_script},
};

#[test]
fn a_broadcast_reaches_all_receivers_and_no_worker() {
    let cluster = Cluster::start();
    let outputs = ["one", "two"].map(|name| cluster.path(name));
    let mut receivers = Vec::new();
    for output in &outputs {
        let recv = ["recv", "jobs", "--count", "2"];
        let to = fs::File::create(output).unwrap();
        receivers.push(cluster.run(&recv, Stdio::null(), to.into()).ready());
    }
    let _worker = work_script(&cluster, &[], "echo a job");
    send(&cluster, &["--broadcast"], "first\nsecond\n").ends_with(0);
    for (receiver, output) in receivers.iter_mut().zip(outputs) {
        receiver.ends_with(0);
        assert_eq!(fs::read_to_string(output).unwrap(), "first\nsecond\n");
    }
}

#[test]
fn copies_for_a_receiver_that_has_left_are_no_error_but_a_warning() {
    let cluster = Cluster::start();
    let [mut leaving, mut staying] = ["2", "3"].map(|count| {
        let to = fs::File::create(cluster.path(count)).unwrap();
        cluster
            .run(&["recv", "jobs", "--count", count], Stdio::null(), to.into())
            .ready()
    });
    let args = ["send", "jobs", "--broadcast"];
    let mut sender = cluster.run(&args, Stdio::piped(), Stdio::null()).ready();
    let mut input = sender.child.stdin.take().unwrap();
    input.write_all(b"first\n").unwrap();
    let has_first = |name| fs::read_to_string(cluster.path(name)).unwrap() == "first\n";
    until("both have the first line", || has_first("2") && has_first("3"));
    leaving.signal("-STOP");
    input.write_all(b"second\nthird\n").unwrap();
    drop(input);
    staying.ends_with(0);
    leaving.signal("-CONT");
    leaving.ends_with(0);
    sender.ends_with(0);
    let log = sender.stderr();
    assert!(log.contains("copies were dropped") && log.contains("copies=1"), "{log}");
}

#[test]
fn a_tap_shows_what_others_send_and_takes_nothing() {
    let cluster = Cluster::start();
    let (seen, taken) = (cluster.path("seen"), cluster.path("taken"));
    let tap = ["tap", "jobs", "--count", "2"];
    let to = fs::File::create(&seen).unwrap();
    let mut tap = cluster.run(&tap, Stdio::null(), to.into()).ready();
    let recv = ["recv", "jobs", "--count", "2"];
    let to = fs::File::create(&taken).unwrap();
    let mut recv = cluster.run(&recv, Stdio::null(), to.into()).ready();
    send(&cluster, &[], "widget\ngadget\n").ends_with(0);
    recv.ends_with(0);
    tap.ends_with(0);
    for output in [seen, taken] {
        assert_eq!(fs::read_to_string(output).unwrap(), "widget\ngadget\n");
    }
}

#[test]
fn a_receiver_that_may_miss_broadcasts_holds_up_nobody_and_logs_them() {
    let cluster = Cluster::start();
    let recv = ["recv", "jobs", "--may-miss", "--no-relay", "--capacity", "4"];
    let mut recv = cluster.run(&recv, Stdio::null(), Stdio::piped()).ready();
    // Far more than the pipe and the sender hold. Nobody reads the pipe until the sender has taken it all.
    let lines = format!("{}\n", "x".repeat(999)).repeat(10_000);
    let args = ["send", "jobs", "--broadcast", "--no-tree"];
    let mut sender = cluster.run(&args, Stdio::piped(), Stdio::null()).ready();
    let mut input = sender.child.stdin.take().unwrap();
    input.write_all(lines.as_bytes()).unwrap();
    let mut pipe = recv.child.stdout.take().unwrap();
    let reader =
        std::thread::spawn(move || std::io::copy(&mut pipe, &mut std::io::sink()).unwrap());
    // The next broadcast that arrives brings the count.
    until("it logs its misses", || {
        input.write_all(b"more\n").unwrap();
        recv.stderr().contains("missed")
    });
    drop(input);
    // The exit code says that some lines have reached no receiver.
    sender.ends_with(1);
    recv.signal("-TERM");
    assert!(reader.join().unwrap() < lines.len() as u64);
}
