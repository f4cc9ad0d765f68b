//! A stderr that takes nothing: a pipe that is full, as behind a pager, or a terminal after Ctrl-S.

use std::{
    fs::{self, File},
    io::{BufRead, BufReader, PipeReader, PipeWriter, Read, Write, pipe},
    process::Stdio,
};

use crate::{
    process::{Cluster, Process, until},
    work::{first_line, send},
};

/// A pipe that has no room.
fn full_pipe() -> (PipeReader, PipeWriter) {
    let (reader, mut writer) = pipe().unwrap();
    rustix::io::ioctl_fionbio(&writer, true).unwrap();
    while writer.write(&[b' '; 4096]).is_ok() {}
    while writer.write(b" ").is_ok() {}
    rustix::io::ioctl_fionbio(&writer, false).unwrap();
    (reader, writer)
}

#[test]
fn a_node_whose_log_is_not_read_goes_on_and_stops_when_it_is_told_to() {
    let cluster = Cluster::start();
    let to = cluster.path("to");
    let (_unread, stderr) = full_pipe();
    let mut recv = cluster.program();
    recv.args(["recv", "lines", "-vvv", "--cluster", "test", "--peers", &cluster.founder]);
    recv.stdin(Stdio::null()).stdout(File::create(&to).unwrap()).stderr(stderr);
    let mut recv = Process::unwatched(recv.spawn().unwrap());
    let mut send = cluster.run(&["send", "lines"], Stdio::piped(), Stdio::null()).ready();
    send.child.stdin.take().unwrap().write_all(b"one\ntwo\n").unwrap();
    send.ends_with(0);
    assert_eq!(fs::read_to_string(to).unwrap(), "one\ntwo\n");
    recv.signal("-TERM");
    assert_eq!(recv.wait().code(), Some(0));
}

/// The reason is complete only if the worker has read the command's stderr to its end, instead of waiting until it gave up.
#[test]
fn a_failing_job_does_not_wait_for_the_stderr_of_its_worker() {
    const JOBS: usize = 40;
    let cluster = Cluster::start();
    let (_unread, stderr) = full_pipe();
    let mut work = cluster.program();
    work.args(["work", "jobs", "--cluster", "test", "--peers", &cluster.founder]);
    // All jobs together write more than a worker keeps for a blocked stderr.
    work.args(["--at-once", "4", "--", "sh", "-c", "seq 8000 >&2; echo no paper >&2; exit 1"]);
    let _work = Process::unwatched(work.stdin(Stdio::null()).stderr(stderr).spawn().unwrap());
    let (to, count) = (cluster.path("letters"), JOBS.to_string());
    let recv = ["recv", "failed", "--dead-letters", "--count", &count];
    let mut recv = cluster.run(&recv, Stdio::null(), File::create(&to).unwrap().into()).ready();
    let _send = send(&cluster, &["--dead-letters", "failed"], &"job\n".repeat(JOBS));
    recv.ends_with(0);
    assert_eq!(fs::read_to_string(to).unwrap().matches("no paper").count(), JOBS);
}

#[test]
fn a_slow_stderr_gets_all_output_of_a_running_command() {
    let cluster = Cluster::start();
    let (unread, stderr) = full_pipe();
    let mut work = cluster.program();
    work.args(["work", "jobs", "--cluster", "test", "--peers", &cluster.founder]);
    work.args(["--", "sh", "-c", "echo; seq 500000 >&2"]).stdout(Stdio::piped());
    let mut work = Process::unwatched(work.stdin(Stdio::null()).stderr(stderr).spawn().unwrap());
    let _send = send(&cluster, &[], "job\n");
    first_line(&mut work);
    let lines = BufReader::new(unread).lines().map(Result::unwrap);
    let lines = lines.inspect(|line| assert!(!line.contains("lost"), "{line}"));
    assert!(lines.filter_map(|line| line.parse::<u32>().ok()).take(500_000).eq(1..=500_000));
}

#[test]
fn what_a_command_says_last_is_there_once_its_pipe_is_read() {
    let cluster = Cluster::start();
    let _recv = cluster.recv(&cluster.path("to"), &[]);
    let (mut unread, stderr) = full_pipe();
    let mut send = cluster.program();
    send.args(["send", "lines", "--cluster", "test", "--peers", &cluster.founder]);
    send.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(stderr);
    let mut child = send.spawn().unwrap();
    drop(send);
    child.stdin.take().unwrap().write_all(b"one\n").unwrap();
    let mut send = Process::unwatched(child);
    until("its line has arrived", || fs::read_to_string(cluster.path("to")).unwrap() == "one\n");
    let mut said = String::new();
    unread.read_to_string(&mut said).unwrap();
    assert!(said.ends_with("\naccepted=1 taken=1 unknown=0 dropped=0 in-flight=0 returned=0\n"));
    assert_eq!(send.wait().code(), Some(0));
}
