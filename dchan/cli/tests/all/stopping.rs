//! How processes stop, and what becomes of their messages.

use std::{
    fs,
    io::{BufRead, BufReader, Write},
    process::{Command, Stdio},
};

use crate::process::{Cluster, Process, free_addresses, program, until};

fn numbers(count: u32) -> String {
    (0..count).map(|number| format!("{number}\n")).collect()
}

#[test]
fn a_receiver_takes_so_many_and_hands_the_rest_back() {
    let cluster = Cluster::start();
    let (from, one, two) = (cluster.path("from"), cluster.path("one"), cluster.path("two"));
    fs::write(&from, numbers(5000)).unwrap();
    let mut first = cluster.recv(&one, &["--count", "100", "--capacity", "1000"]);
    let mut send = cluster.send(&from);
    first.ends_with(0);
    let _second = cluster.recv(&two, &[]);
    send.ends_with(0);
    send.has_ledger(5000, 5000, 0);
    assert_eq!(fs::read_to_string(one).unwrap(), numbers(100));
    let got = fs::read_to_string(two).unwrap();
    let mut got: Vec<u32> = got.lines().map(|line| line.parse().unwrap()).collect();
    eprintln!(
        "{:?}",
        got.windows(2).enumerate().filter(|(_, w)| w[1] != w[0] + 1).collect::<Vec<_>>()
    );
    // What came back is in order, and comes before what had not been sent.
    assert!(got.is_sorted());
    got.sort_unstable();
    assert!(got.into_iter().eq(100..5000));
}

#[test]
fn a_receiver_that_is_interrupted_hands_back_what_it_has_not_written() {
    let cluster = Cluster::start();
    let two = cluster.path("two");
    let mut first = cluster.run(&["recv", "lines"], Stdio::null(), Stdio::piped()).ready();
    let mut send = cluster.run(&["send", "lines"], Stdio::piped(), Stdio::null()).ready();
    let mut input = send.child.stdin.take().unwrap();
    // It writes these and waits for more.
    input.write_all(numbers(10).as_bytes()).unwrap();
    let mut output = first.child.stdout.take().unwrap();
    let mut got = vec![0; numbers(10).len()];
    std::io::Read::read_exact(&mut output, &mut got).unwrap();
    first.signal("-INT");
    first.ends_with(0);
    let _second = cluster.recv(&two, &[]);
    input.write_all(b"last").unwrap();
    drop(input);
    send.ends_with(0);
    send.has_ledger(11, 11, 0);
    assert_eq!((got, fs::read(two).unwrap()), (numbers(10).into_bytes(), b"last\n".to_vec()));
}

#[test]
fn a_closed_pipe_ends_a_receiver_and_another_one_gets_the_rest() {
    let cluster = Cluster::start();
    let (from, two) = (cluster.path("from"), cluster.path("two"));
    fs::write(&from, numbers(1000)).unwrap();
    let mut first = cluster.run(&["recv", "lines"], Stdio::null(), Stdio::piped()).ready();
    drop(first.child.stdout.take());
    let mut send = cluster.send(&from);
    first.ends_with(4);
    assert!(first.stderr().contains("cannot write to stdout"), "{}", first.stderr());
    let _second = cluster.recv(&two, &[]);
    send.ends_with(0);
    send.has_ledger(1000, 1000, 0);
    // Nothing was written to the closed pipe, so everything came back.
    let mut got: Vec<u32> = fs::read_to_string(two)
        .unwrap()
        .lines()
        .map(|line| line.parse().unwrap())
        .collect();
    got.sort_unstable();
    assert!(got.into_iter().eq(0..1000));
}

/// As with `dchan recv lines | head -1`.
#[test]
fn a_receiver_ends_with_its_pipe_and_not_with_the_next_message() {
    let cluster = Cluster::start();
    let mut recv = cluster.run(&["recv", "lines"], Stdio::null(), Stdio::piped()).ready();
    drop(recv.child.stdout.take());
    recv.ends_with(4);
    assert!(recv.stderr().contains("cannot write to stdout"), "{}", recv.stderr());
}

/// As with `dchan node 2>&1 | grep -m 1 ready`.
#[test]
fn a_node_that_cannot_say_anything_any_more_stops_when_it_is_told_to() {
    let home = tempfile::tempdir().unwrap();
    let [founder] = free_addresses::<1>().try_into().unwrap();
    let mut command = program(home.path());
    command
        .args(["node", "--listen", &founder, "--peers", &founder])
        .stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    let mut said = BufReader::new(child.stderr.take().unwrap()).lines();
    let mut node = Process::unwatched(child);
    assert!(said.any(|line| line.unwrap().contains("ready")));
    drop(said);
    node.signal("-TERM");
    assert_eq!(node.wait().code(), Some(0));
}

/// As when everything is stopped at once, and the founder is the fastest.
#[test]
fn receivers_stop_though_their_founder_has_stopped_before() {
    let mut cluster = Cluster::start();
    let mut told = cluster.recv(&cluster.path("to"), &[]);
    let mut piped = cluster.run(&["recv", "pipe"], Stdio::null(), Stdio::piped()).ready();
    let mut send = cluster.run(&["send", "pipe"], Stdio::piped(), Stdio::null()).ready();
    cluster.stop_founder();
    told.signal("-TERM");
    drop(piped.child.stdout.take());
    send.child.stdin.as_mut().unwrap().write_all(b"one\n").unwrap();
    told.ends_with(0);
    piped.ends_with(4);
    assert!(piped.stderr().contains("cannot write to stdout"), "{}", piped.stderr());
}

#[test]
fn a_full_disk_ends_a_receiver_and_another_one_gets_the_rest() {
    // More than the first receiver may write, whether the shell counts blocks of 512 bytes or, on macOS, of 1,024. It has
    // a log to write, too.
    const COUNT: u32 = 100_000;
    const LIMITED: &str = "trap '' XFSZ && ulimit -f 9000 && exec \"$0\" \"$@\"";
    let line = |number: u32| format!("{number:0>99}\n");
    let cluster = Cluster::start();
    let (from, one, two) = (cluster.path("from"), cluster.path("one"), cluster.path("two"));
    fs::write(&from, (0..COUNT).map(line).collect::<String>()).unwrap();
    let mut first = Command::new("sh");
    first.args(["-c", LIMITED, env!("CARGO_BIN_EXE_dchan"), "recv", "lines", "--cluster", "test"]);
    first.args(["--listen", "127.0.0.1:0", "--peers", &cluster.founder]);
    first.env("TMPDIR", cluster.dir.path()).stdout(fs::File::create(&one).unwrap());
    let mut first = cluster.spawn(&mut first).ready();
    let mut send = cluster.send(&from);
    first.ends_with(4);
    let _second = cluster.recv(&two, &[]);
    send.ends_with(0);
    send.has_ledger(COUNT.into(), COUNT.into(), 0);
    // The last line of the first one may be cut off: it did not count as taken.
    let got = [one, two].map(|file| fs::read_to_string(file).unwrap());
    let whole = got
        .iter()
        .flat_map(|got| got.split_inclusive('\n'))
        .filter(|line| line.len() == 100);
    let mut got: Vec<u32> = whole.map(|line| line.trim_end().parse().unwrap()).collect();
    got.sort_unstable();
    assert!(got.into_iter().eq(0..COUNT));
}

#[test]
fn an_interrupted_sender_says_what_became_of_its_lines() {
    let cluster = Cluster::start();
    let to = cluster.path("to");
    let _recv = cluster.recv(&to, &[]);
    let mut send = cluster.run(&["send", "lines"], Stdio::piped(), Stdio::null()).ready();
    let mut input = send.child.stdin.take().unwrap();
    input.write_all(numbers(10).as_bytes()).unwrap();
    until("ten lines", || fs::read_to_string(&to).unwrap() == numbers(10));
    send.signal("-TERM");
    // Not all of its input was read.
    send.ends_with(1);
    send.has_ledger(10, 10, 0);
}

/// The shell and the system may both say that the terminal has closed.
#[cfg(target_os = "linux")]
#[test]
fn a_sender_whose_terminal_closes_says_what_became_of_its_lines() {
    if crate::process::is_sighup_ignored() {
        return dchan_test_support::not_tested("SIGHUP is ignored here");
    }
    let cluster = Cluster::start();
    let to = cluster.path("to");
    let _recv = cluster.recv(&to, &[]);
    let mut send = cluster.run(&["send", "lines"], Stdio::piped(), Stdio::null()).ready();
    send.child.stdin.as_mut().unwrap().write_all(numbers(10).as_bytes()).unwrap();
    until("ten lines", || fs::read_to_string(&to).unwrap() == numbers(10));
    send.signal("-HUP");
    until("it stops", || send.stderr().contains("stopping"));
    // It may have ended by now, but keeps its id until it is reaped.
    send.signal("-HUP");
    send.ends_with(1);
    send.has_ledger(10, 10, 0);
}

/// `nohup` has it ignored.
#[cfg(target_os = "linux")]
#[test]
fn a_node_that_is_to_outlive_its_terminal_does() {
    const NOHUP: &str = "trap '' HUP && exec \"$0\" \"$@\"";
    let cluster = Cluster::start();
    let mut command = Command::new("sh");
    command.args(["-c", NOHUP, env!("CARGO_BIN_EXE_dchan"), "recv", "lines", "--cluster", "test"]);
    command.args(["--peers", &cluster.founder]).env("TMPDIR", cluster.dir.path());
    let to = cluster.path("to");
    let mut recv = cluster.spawn(command.stdout(fs::File::create(&to).unwrap())).ready();
    recv.signal("-HUP");
    let mut send = cluster.run(&["send", "lines"], Stdio::piped(), Stdio::null());
    send.child.stdin.take().unwrap().write_all(b"one\n").unwrap();
    send.ends_with(0);
    assert!(!recv.stderr().contains("stopping") && recv.child.try_wait().unwrap().is_none());
    assert_eq!(fs::read(&to).unwrap(), b"one\n");
}

#[test]
fn a_sender_without_a_receiver_waits_until_it_is_interrupted() {
    let cluster = Cluster::start();
    let mut send = cluster.run(&["send", "lines"], Stdio::piped(), Stdio::null()).ready();
    let mut input = send.child.stdin.take().unwrap();
    input.write_all(b"one\n").unwrap();
    drop(input);
    send.signal("-INT");
    send.ends_with(1);
    let ledger = send.ledger();
    assert_eq!((ledger[0].1, ledger[1].1), (0, 0), "{ledger:?}");
}

#[test]
fn a_node_that_waits_for_the_cluster_can_be_interrupted() {
    let cluster = Cluster::start();
    let nobody = crate::process::free_addresses::<1>().remove(0);
    let mut command = cluster.program();
    command.args(["node", "-v", "--listen", "127.0.0.1:0", "--peers", &nobody]);
    let mut node = cluster.spawn(&mut command);
    until("it waits", || node.stderr().contains("waits for the cluster"));
    node.signal("-INT");
    node.ends_with(130);
}
