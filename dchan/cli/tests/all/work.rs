//! A command for each message.

use std::{
    fs,
    io::{BufRead, BufReader, Read, Write},
    os::unix::{fs::symlink, process::CommandExt},
    process::{Command, Stdio},
    time::Duration,
};

use dchan_test_support::not_tested;
use tokio::time::Instant;

use crate::{
    process::{Cluster, Process, free_addresses, until},
    replicated,
};

/// Starts a worker, which leads a group of processes as it would in a shell.
pub(crate) fn work(cluster: &Cluster, options: &[&str], command: &[&str]) -> Process {
    let mut program = cluster.program();
    program.args(["work", "jobs", "--cluster", "test", "--peers", &cluster.founder]);
    program.args(options).arg("--").args(command).process_group(0);
    program.current_dir(cluster.dir.path());
    cluster.spawn(program.stdin(Stdio::null()).stdout(Stdio::piped())).ready()
}

/// A worker that runs a script: `$1` is the job.
pub(crate) fn work_script(cluster: &Cluster, options: &[&str], script: &str) -> Process {
    work(cluster, options, &["sh", "-c", script, "sh", "{}"])
}

/// Starts a sender of these jobs, a line each.
pub(crate) fn send(cluster: &Cluster, options: &[&str], jobs: &str) -> Process {
    let args = [&["send", "jobs"], options].concat();
    let mut send = cluster.run(&args, Stdio::piped(), Stdio::null());
    send.child.stdin.take().unwrap().write_all(jobs.as_bytes()).unwrap();
    send
}

/// Everything that a worker and its commands have written, once all of them have ended.
fn written(mut work: Process) -> String {
    let mut written = String::new();
    work.child.stdout.take().unwrap().read_to_string(&mut written).unwrap();
    written
}

pub(crate) fn first_line(work: &mut Process) -> String {
    // Not more than that, so that the rest can be read later.
    let mut line = Vec::new();
    let out = work.child.stdout.as_mut().unwrap();
    BufReader::with_capacity(1, out).read_until(b'\n', &mut line).unwrap();
    String::from_utf8(line).unwrap()
}

#[test]
fn a_job_is_one_argument_and_stdin_whatever_is_in_it() {
    const JOB: &str = "a  b'\"\n$(touch run) `touch run`; touch run # {} \\";
    let cluster = Cluster::start();
    let script = "printf '%s|' \"$@\" $DCHAN_CHANNEL $DCHAN_ATTEMPT; cat";
    let mut work = work(&cluster, &[], &["sh", "-c", script, "sh", "{}", "--out={}.small"]);
    let mut send = send(&cluster, &["--null"], JOB);
    send.ends_with(0);
    send.has_ledger(1, 1, 0);
    work.signal("-TERM");
    work.ends_with(0);
    assert_eq!(written(work), format!("{JOB}|--out={JOB}.small|jobs|1|{JOB}"));
    assert!(!cluster.path("run").exists());
}

#[test]
fn a_command_reads_as_much_of_a_job_as_it_likes() {
    const BYTES: usize = 3 << 20;
    let cluster = Cluster::start();
    let from = cluster.path("from");
    fs::write(&from, vec![0; BYTES]).unwrap();
    // The second one reads after a while.
    let script = "case $DCHAN_ATTEMPT in 1) exit 1;; 2) sleep 0.1; wc -c;; esac";
    let mut work = work(&cluster, &[], &["sh", "-c", script]);
    let args = ["send", "jobs", "--attempts", "2", "--file", &from.display().to_string()];
    cluster.run(&args, Stdio::null(), Stdio::null()).ends_with(0);
    work.signal("-TERM");
    work.ends_with(0);
    assert!(!work.stderr().contains("cannot be given"), "{}", work.stderr());
    assert_eq!(written(work).trim(), BYTES.to_string());
}

#[test]
fn the_output_of_the_first_command_is_whole_and_what_it_leaves_behind_delays_no_job() {
    let cluster = Cluster::start();
    let script = "[ $(cat) = 2 ] && exec echo second; seq 100000; (until test -e go; do sleep 0.01; done; echo late) &";
    let mut work = work(&cluster, &[], &["sh", "-c", script]);
    let mut send = send(&cluster, &[], "1\n2\n");

    let mut lines = BufReader::new(work.child.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert!(lines.by_ref().take(100_000).eq((1..=100_000).map(|number| number.to_string())));
    send.ends_with(0);
    fs::write(cluster.path("go"), "").unwrap();
    assert_eq!(Vec::from_iter(lines.take(2)), ["second", "late"]);
}

#[cfg(target_os = "linux")]
#[test]
fn a_job_whose_output_cannot_be_written_is_not_done() {
    let cluster = Cluster::start();
    let mut program = cluster.program();
    program.args(["work", "jobs", "--cluster", "test", "--peers", &cluster.founder, "--", "cat"]);
    let full = fs::File::options().write(true).open("/dev/full").unwrap();
    let _work = cluster.spawn_with(&mut program, Stdio::null(), full.into()).ready();

    let mut send = send(&cluster, &[], "1\n");
    send.ends_with(1);
    assert!(send.stderr().contains("No space left"), "{}", send.stderr());
}

/// As on a terminal, where Ctrl-C goes to all processes of a group.
#[test]
fn ctrl_c_lets_commands_finish_and_other_workers_get_the_rest() {
    const SCRIPT: &str =
        "echo $1.$DCHAN_ATTEMPT; until test -e go; do sleep 0.01; done; test $1 != 2";
    let cluster = Cluster::start();
    let mut first = work_script(&cluster, &["--at-once", "2"], SCRIPT);
    let mut send = send(&cluster, &["--at-least-once"], "1\n2\n3\n");
    let mut begun = [first_line(&mut first), first_line(&mut first)];
    begun.sort();
    assert_eq!(begun, ["1.1\n", "2.1\n"]);
    first.signal_group("-INT");
    until("it says what it waits for", || first.stderr().contains("waits for the end of 2 jobs"));
    let mut second = work_script(&cluster, &[], "echo $1.$DCHAN_ATTEMPT");
    assert_eq!(first_line(&mut second), "3.1\n");
    fs::write(cluster.path("go"), "").unwrap();
    // What fails goes to the other one.
    assert_eq!(first_line(&mut second), "2.2\n");
    first.ends_with(0);
    assert!(first.stderr().contains("jobs: attempt 1 of job"), "{}", first.stderr());
    assert!(first.stderr().contains("sh ended with exit status 1"), "{}", first.stderr());
    assert_eq!(written(first), "");
    send.ends_with(0);
    send.has_ledger(3, 3, 0);
}

/// Begins, and would say if it was left alone.
const LONG: &str = "echo begun; (sleep 30; echo survived)";

#[test]
fn commands_do_not_outlive_a_worker_that_is_killed_and_another_one_gets_the_job() {
    let cluster = Cluster::start();
    let mut first = work_script(&cluster, &[], LONG);
    let mut send = send(&cluster, &["--at-least-once"], "1\n");
    assert_eq!(first_line(&mut first), "begun\n");
    let mut second = work_script(&cluster, &[], "echo $1.$DCHAN_ATTEMPT");
    first.signal("-KILL");
    assert_eq!(written(first), "");
    assert_eq!(first_line(&mut second), "1.2\n");
    send.ends_with(0);
}

#[cfg(target_os = "linux")]
#[test]
fn a_command_reads_its_whole_job_although_its_worker_is_killed() {
    const BYTES: usize = 2 << 20;
    let cluster = Cluster::start();
    let from = cluster.path("from");
    fs::write(&from, vec![0; BYTES]).unwrap();
    let script = "trap '' TERM; echo begun; until test -e go; do sleep 0.01; done; wc -c";
    let mut work = work(&cluster, &[], &["sh", "-c", script]);

    // The output of the first command passes through the worker, and so cannot outlast it.
    fs::write(cluster.path("go"), "").unwrap();
    send(&cluster, &[], "1\n").ends_with(0);
    assert_eq!([first_line(&mut work).trim(), first_line(&mut work).trim()], ["begun", "1"]);
    fs::remove_file(cluster.path("go")).unwrap();

    let args = ["send", "jobs", "--file", &from.display().to_string()];
    let _send = cluster.run(&args, Stdio::null(), Stdio::null());
    assert_eq!(first_line(&mut work), "begun\n");
    work.kill();
    fs::write(cluster.path("go"), "").unwrap();
    assert_eq!(written(work).trim(), BYTES.to_string());
}

#[test]
fn a_second_signal_ends_commands() {
    let cluster = Cluster::start();
    let mut work = work_script(&cluster, &[], LONG);
    let _send = send(&cluster, &[], "1\n");
    assert_eq!(first_line(&mut work), "begun\n");
    work.signal("-TERM");
    until("it stops", || work.stderr().contains("stopping"));
    work.signal("-TERM");
    work.ends_with(130);
    assert_eq!(written(work), "");
}

#[test]
fn a_job_that_a_second_signal_cuts_off_keeps_its_attempt() {
    let (cluster, _node) = replicated::one();
    replicated::ok(&cluster, "push q", "1\n");
    let mut work = replicated::work(&cluster, &["q", "--", "sh", "-c", LONG], Stdio::piped());
    assert_eq!(first_line(&mut work), "begun\n");

    work.signal("-TERM");
    until("it stops", || work.stderr().contains("stopping"));
    work.signal("-TERM");
    work.ends_with(130);

    let args = ["q", "--", "sh", "-c", "echo attempt $DCHAN_ATTEMPT"];
    let mut next = replicated::work(&cluster, &args, Stdio::piped());
    assert_eq!(first_line(&mut next), "attempt 1\n");
}

#[test]
fn a_command_that_takes_too_long_is_ended_with_all_that_it_has_started() {
    let cluster = Cluster::start();
    let mut work = work_script(&cluster, &["--time-limit", "200ms"], LONG);
    let mut send = send(&cluster, &[], "1\n");
    send.ends_with(1);
    assert!(send.stderr().contains("sh took longer than 200ms"), "{}", send.stderr());
    assert!(send.stderr().trim_end().ends_with(" given-up=1"), "{}", send.stderr());
    work.signal("-TERM");
    work.ends_with(0);
    assert_eq!(written(work), "begun\n");
}

#[test]
fn a_command_that_cannot_be_started_costs_no_job_an_attempt() {
    let cluster = Cluster::start();
    // It is missed before anybody looks for a cluster.
    let nobody = free_addresses::<1>().remove(0);
    let mut missing = cluster.program();
    missing.args(["work", "jobs", "--peers", &nobody, "--", "./no-such-tool"]);
    let mut missing = cluster.spawn(&mut missing);
    missing.ends_with(3);
    assert!(missing.stderr().contains("cannot start './no-such-tool'"), "{}", missing.stderr());

    let tool = cluster.path("tool");
    symlink("/bin/sh", &tool).unwrap();
    let mut first = work(&cluster, &[], &["./tool", "-c", "true"]);
    send(&cluster, &[], "1\n").ends_with(0);
    fs::remove_file(&tool).unwrap();
    let mut send = send(&cluster, &[], "2\n");
    first.ends_with(3);
    assert!(first.stderr().contains("cannot start './tool'"), "{}", first.stderr());
    let mut second = work_script(&cluster, &[], "echo $1.$DCHAN_ATTEMPT");
    assert_eq!(first_line(&mut second), "2.1\n");
    send.ends_with(0);
}

#[test]
fn what_is_given_up_waits_until_somebody_reads_why() {
    let cluster = Cluster::start();
    let work = work_script(&cluster, &[], "exit 3");
    let mut send = send(&cluster, &["--attempts", "2", "--dead-letters", "failed"], "a\tb\n");
    until("the last attempt", || work.stderr().contains("attempt 2"));
    let args = ["recv", "failed", "--dead-letters", "--count", "1"];
    let mut recv = cluster.run(&args, Stdio::null(), Stdio::piped());
    let mut read = String::new();
    recv.child.stdout.take().unwrap().read_to_string(&mut read).unwrap();
    assert_eq!(read, "2\tsh ended with exit status 3\ta\\tb\n");
    send.ends_with(1);
    assert!(send.stderr().trim_end().ends_with(" given-up=1"), "{}", send.stderr());
}

/// Otherwise they stay as zombies, and the group of a command that is ended seems to run on.
#[test]
fn as_the_first_process_of_a_container_a_worker_reaps_what_commands_leave() {
    let cluster = Cluster::start();
    let mut program = Command::new("unshare");
    let may = program.args(["-rpf", "true"]).status().is_ok_and(|status| status.success());
    if !may {
        return not_tested("this user cannot make a namespace of processes");
    }
    let mut program = Command::new("unshare");
    program.args(["-rpf", "--kill-child", env!("CARGO_BIN_EXE_dchan"), "work", "jobs"]);
    program.args(["--cluster", "test", "--peers", &cluster.founder, "--time-limit", "200ms"]);
    // The shell can reap one of them at most before it ends itself.
    program.args(["--", "sh", "-c", "sleep 30 & sleep 30 & sleep 30 & wait"]);
    let _work = cluster.spawn(program.stdin(Stdio::null()).stdout(Stdio::null())).ready();
    let began = Instant::now();
    send(&cluster, &[], "1\n").ends_with(1);
    assert!(began.elapsed() < Duration::from_secs(5), "{:?}", began.elapsed());
}

#[test]
fn a_file_that_vanishes_costs_no_other_job() {
    let cluster = Cluster::start();
    let script = "touch begun; until test -e go; do sleep 0.01; done";
    let _work = work_script(&cluster, &[], script);
    let [one, two] = ["one", "two"].map(|name| cluster.path(name));
    // It is read when something is written to it: after the second one has vanished.
    assert!(Command::new("mkfifo").arg(&one).status().unwrap().success());
    fs::write(&two, "2").unwrap();
    let args = ["send", "jobs", "--file", one.to_str().unwrap(), two.to_str().unwrap()];
    let mut send = cluster.run(&args, Stdio::null(), Stdio::null()).ready();
    fs::remove_file(&two).unwrap();
    fs::write(&one, "1").unwrap();
    until("the job has begun", || cluster.path("begun").exists());
    // Longer than a shutdown waits for a job.
    std::thread::sleep(Duration::from_secs(10));
    fs::write(cluster.path("go"), "").unwrap();
    send.ends_with(4);
    send.has_ledger(1, 1, 0);
}
