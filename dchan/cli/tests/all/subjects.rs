//! `send --broadcast --subject` publishes, and `recv --subject` subscribes.

use std::{
    fs::{self, File},
    io::{BufRead, BufReader},
    process::Stdio,
};

use crate::process::{Cluster, Process, until};

/// Starts a publisher of these lines.
fn publish(cluster: &Cluster, subject: &str, more: &[&str], lines: &str) -> Process {
    let input = cluster.path("input");
    fs::write(&input, lines).unwrap();
    let args = [&["send", "lines", "--broadcast", "--subject", subject], more].concat();
    cluster.run(&args, File::open(input).unwrap().into(), Stdio::null())
}

fn numbers(count: usize, width: usize) -> String {
    (0..count).map(|number| format!("{number:width$}\n")).collect()
}

#[test]
fn a_publisher_that_ends_at_once_reaches_the_subscribers_of_its_subject() {
    let cluster = Cluster::start();
    let [one, all] = ["one", "all"].map(|name| cluster.path(name));
    let mut of_one = cluster.recv(&one, &["--subject", "room.1", "--count", "5000"]);
    let mut of_all = cluster.recv(&all, &["--subject", "room.*", "--headers", "--json"]);

    publish(&cluster, "user.1", &[], "for nobody\n").ends_with(0);
    publish(&cluster, "room.2", &["--json", "--header", "shop=eu"], "{\"a\": 1}").ends_with(0);
    let burst = numbers(5000, 1);
    let mut publisher = publish(&cluster, "room.1", &[], &burst);
    publisher.ends_with(0);

    // The ledger also counts replays, as when a summary ends because both want every message.
    let (_, copies) = publisher.ledger()[0];
    assert!(copies >= 10_000, "{}", publisher.stderr());
    publisher.has_ledger(copies, copies, 0);

    of_one.ends_with(0);
    assert_eq!(fs::read_to_string(one).unwrap(), burst);
    let written = || fs::read_to_string(&all).unwrap();
    until("all lines are written", || written().ends_with("dchan-subject=room.1\t4999\n"));
    assert_eq!(written().lines().count(), 5001);
    assert_eq!(written().lines().next(), Some("shop=eu\tdchan-subject=room.2\t{\"a\":1}"));

    // A publisher that has closed is no gap.
    of_all.kill();
    for subscriber in [of_one, of_all] {
        assert!(!subscriber.stderr().contains("gap"), "{}", subscriber.stderr());
    }
}

#[test]
fn only_a_subscriber_that_names_an_inbox_gets_its_replies() {
    let cluster = Cluster::start();
    let inbox = "inbox.0123456789abcdef0123456789abcdef";
    let [replies, all] = ["replies", "all"].map(|name| cluster.path(name));
    let mut asker = cluster.recv(&replies, &["--subject", inbox, "--count", "1"]);
    let mut of_all = cluster.recv(&all, &["--subject", ">", "--count", "1"]);

    publish(&cluster, inbox, &[], "reply\n").ends_with(0);
    asker.ends_with(0);
    assert_eq!(fs::read_to_string(replies).unwrap(), "reply\n");

    publish(&cluster, "room.1", &[], "hello\n").ends_with(0);
    of_all.ends_with(0);
    assert_eq!(fs::read_to_string(all).unwrap(), "hello\n");
}

#[test]
fn a_publisher_without_subscribers_says_so_and_does_not_wait() {
    let cluster = Cluster::start();
    let mut publisher = publish(&cluster, "room.1", &[], "hello\n");
    publisher.ends_with(0);
    publisher.has_ledger(0, 0, 0);
    assert!(publisher.stderr().contains("reached no process"), "{}", publisher.stderr());
}

#[test]
fn a_subscriber_whose_output_is_not_read_reports_a_gap_and_goes_on() {
    let cluster = Cluster::start();
    let recv = ["recv", "lines", "--subject", ">", "--capacity", "4"];
    let mut subscriber = cluster.run(&recv, Stdio::null(), Stdio::piped()).ready();

    // This is far more than the pipe holds.
    publish(&cluster, "room.1", &[], &numbers(1000, 999)).ends_with(0);
    let output = BufReader::new(subscriber.child.stdout.take().unwrap());
    let reader = std::thread::spawn(move || {
        output.lines().map(Result::unwrap).position(|line| line == "last")
    });
    until("it reports the gap", || subscriber.stderr().contains("a gap"));

    publish(&cluster, "room.1", &[], "last\n").ends_with(0);
    until("it writes the last line", || reader.is_finished());
    assert!(reader.join().unwrap().unwrap() < 1000);
}

#[test]
fn a_subscriber_reports_each_of_many_gaps() {
    let cluster = Cluster::start();
    let recv = ["recv", "lines", "--subject", ">", "--capacity", "1"];
    let mut subscriber = cluster.run(&recv, Stdio::null(), Stdio::piped()).ready();
    let mut output = BufReader::new(subscriber.child.stdout.take().unwrap()).lines();

    // Other warnings are limited to five a minute.
    for round in 1..=7 {
        // The first line is more than the pipe holds, and the buffer has no room for all of the others.
        let lines = format!("{round}{}\n{}", "x".repeat(200_000), numbers(100, 1));
        publish(&cluster, "room.1", &[], &lines).ends_with(0);
        assert!(output.any(|line| line.unwrap().starts_with(&format!("{round}x"))));

        let reports = || subscriber.stderr().matches("messages may be missing").count();
        until("it reports the gap", || reports() >= round);
    }
    assert!(!subscriber.stderr().contains("suppressed"), "{}", subscriber.stderr());
}

#[cfg(unix)]
#[test]
fn a_frozen_subscriber_holds_up_neither_the_publisher_nor_the_others() {
    let cluster = Cluster::start();
    let [thawed, running] = ["thawed", "running"].map(|name| cluster.path(name));
    let frozen = cluster.recv(&thawed, &["--subject", ">"]);
    let mut other = cluster.recv(&running, &["--subject", ">", "--count", "1"]);

    frozen.signal("-STOP");
    publish(&cluster, "room.1", &[], "hello\n").ends_with(0);
    other.ends_with(0);
    assert_eq!(fs::read_to_string(running).unwrap(), "hello\n");

    frozen.signal("-CONT");
    until("it has the message or a gap", || {
        fs::read_to_string(&thawed).unwrap() == "hello\n" || frozen.stderr().contains("a gap")
    });
}

#[test]
fn mistakes_with_a_subject_are_usage_errors() {
    let cluster = Cluster::of::<1>();
    for (line, expected) in [
        ("send c --subject room.1", "--subject needs --broadcast"),
        ("send c --subject room.1 --at-least-once", "--subject needs --broadcast"),
        ("send c --broadcast --subject room.*", "only patterns"),
        ("send c --broadcast --subject=", "bytes"),
        ("send c --broadcast --subject room..1", "empty"),
        ("send c --broadcast --subject a --header dchan-subject=b", "--subject sets the header"),
        ("recv c --subject=", "bytes"),
        ("recv c --subject room.#", "`*` for one whole part"),
        ("recv c --subject sensor.+.heat", r#"expected "sensor.*.heat""#),
        ("recv c --subject sensor/#", r#"expected "sensor.>""#),
        ("recv c --subject a --subject b", "multiple times"),
        ("recv c --subject a --until-done", "cannot be used with"),
        ("recv c --subject a --dead-letters", "cannot be used with"),
    ] {
        let args = Vec::from_iter(line.split(' '));
        let mut process = cluster.run(&args, Stdio::null(), Stdio::null());
        process.ends_with(2);
        assert!(process.stderr().contains(expected), "{line}: {}", process.stderr());
    }
}
