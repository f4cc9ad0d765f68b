//! Receivers that end with their senders.

use std::{
    fs,
    io::{Read, Write},
    process::Stdio,
    time::Duration,
};

use dchan::Node;

use crate::process::{Cluster, until};

#[test]
fn a_receiver_ends_after_its_last_sender() {
    let cluster = Cluster::start();
    let to = cluster.path("to");
    let mut recv = cluster.recv(&to, &["--until-done"]);
    let mut senders =
        [(); 2].map(|()| cluster.run(&["send", "lines"], Stdio::piped(), Stdio::null()).ready());
    for sender in &mut senders {
        sender.child.stdin.as_mut().unwrap().write_all(b"one\n").unwrap();
    }
    until("both", || fs::read(&to).unwrap() == b"one\none\n");
    let [mut first, mut second] = senders;
    drop(first.child.stdin.take());
    first.ends_with(0);
    second.child.stdin.take().unwrap().write_all(b"two").unwrap();
    second.ends_with(0);
    recv.ends_with(0);
    assert_eq!(fs::read(&to).unwrap(), b"one\none\ntwo\n");
}

#[test]
fn a_receiver_that_is_stopped_before_its_senders_have_ended_fails() {
    let cluster = Cluster::start();
    let to = cluster.path("to");
    let mut recv = cluster.recv(&to, &["--until-done"]);
    let mut send = cluster.run(&["send", "lines"], Stdio::piped(), Stdio::null()).ready();
    send.child.stdin.as_mut().unwrap().write_all(b"one\n").unwrap();
    until("one", || fs::read(&to).unwrap() == b"one\n");
    recv.signal("-INT");
    recv.ends_with(1);
}

/// Each receiver must hear of the sender, however little that has to say.
#[test]
fn all_receivers_end_though_most_get_nothing() {
    let cluster = Cluster::start();
    for input in [&b""[..], b"one\n"] {
        let mut receivers =
            [0, 1, 2].map(|at| cluster.recv(&cluster.path(&format!("to{at}")), &["--until-done"]));
        let mut send = cluster.run(&["send", "lines"], Stdio::piped(), Stdio::null());
        send.child.stdin.take().unwrap().write_all(input).unwrap();
        send.ends_with(0);
        receivers.iter_mut().for_each(|receiver| receiver.ends_with(0));
    }
}

#[tokio::test]
async fn a_sender_that_gives_up_makes_the_receiver_fail() {
    let cluster = Cluster::start();
    // Its pipe is full after the first part of it.
    let args = ["recv", "lines", "--until-done"];
    let mut recv = cluster.run(&args, Stdio::null(), Stdio::piped()).ready();
    let node = Node::builder("127.0.0.1:0").cluster("test").peers([&cluster.founder]).join();
    let node = node.start().await.unwrap();
    let sender = node.sender::<bytes::Bytes>("lines").await.unwrap();
    for _ in 0..10 {
        sender.send(vec![b'x'; 100_000].into()).await.unwrap();
    }
    node.shutdown_within(Duration::from_millis(500)).await.unwrap_err();
    let mut got = Vec::new();
    recv.child.stdout.take().unwrap().read_to_end(&mut got).unwrap();
    recv.ends_with(1);
    assert!(recv.stderr().contains("is lost, so messages may be missing"), "{}", recv.stderr());
}

#[test]
fn what_a_killed_receiver_had_goes_to_another_one_if_it_may_come_twice() {
    const COUNT: u64 = 20_000;
    let cluster = Cluster::start();
    let (from, to) = (cluster.path("from"), cluster.path("to"));
    let all: Vec<String> = (0..COUNT).map(|number| format!("{number:0>9}")).collect();
    fs::write(&from, all.join("\n")).unwrap();
    // Nobody reads what it writes: it takes less than its pipe and one batch hold.
    let data = cluster.path("data").display().to_string();
    let args = ["recv", "lines", "--data", &data];
    let first = cluster.run(&args, Stdio::null(), Stdio::piped()).ready();
    let input = fs::File::open(&from).unwrap().into();
    let mut send = cluster.run(&["send", "lines", "--at-least-once"], input, Stdio::null());
    until("it has some", || send.stderr().contains("have not taken yet"));
    drop(first);
    // The same node, and so it is certain that its last process is gone.
    let _second = cluster.recv(&to, &args[2..]);
    send.ends_with(0);
    send.has_ledger(COUNT, COUNT, 0);
    let got = fs::read_to_string(to).unwrap();
    // What the first one had written counted as taken with the next batch.
    assert_eq!(got.lines().last(), all.last().map(String::as_str));
    assert!(got.lines().count() > 1000, "{}", got.lines().count());
}
