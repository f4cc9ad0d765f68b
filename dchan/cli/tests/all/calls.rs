//! A command that answers calls.

use std::{
    fs::{self, File},
    os::unix::{fs::symlink, process::CommandExt},
    path::PathBuf,
    process::Stdio,
    sync::atomic::{AtomicU32, Ordering},
    time::Duration,
};

use rustix::process::test_kill_process;
use tokio::time::Instant;

use crate::process::{Cluster, Process, free_addresses, parse_pid, until};

/// Starts a server, which leads a group of processes as it would in a shell.
pub(crate) fn serve(cluster: &Cluster, options: &[&str], command: &[&str]) -> Process {
    let mut program = cluster.program();
    program.args(["serve", "it", "--cluster", "test", "--peers", &cluster.founder]);
    program.args(options).arg("--").args(command).process_group(0);
    program.current_dir(cluster.dir.path());
    cluster.spawn(program.stdin(Stdio::null()).stdout(Stdio::null())).ready()
}

/// A server that runs a script: `$1` is the request.
pub(crate) fn serve_script(cluster: &Cluster, options: &[&str], script: &str) -> Process {
    serve(cluster, options, &["sh", "-c", script, "sh", "{}"])
}

/// A server that keeps one script running.
#[cfg(target_os = "linux")]
pub(crate) fn serve_script_once(cluster: &Cluster, script: &str) -> Process {
    serve(cluster, &["--keep-running"], &["sh", "-c", script])
}

pub(crate) struct Call {
    process: Process,
    answer: PathBuf,
}

/// Begins a call, with these options behind the name.
pub(crate) fn call(cluster: &Cluster, options: &[&str], request: &[u8]) -> Call {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let number = NEXT.fetch_add(1, Ordering::Relaxed);
    let [from, answer] =
        ["request", "answer"].map(|kind| cluster.path(&format!("{number}.{kind}")));
    fs::write(&from, request).unwrap();
    let args = [&["call", "it"], options].concat();
    let (stdin, stdout) = (File::open(from).unwrap(), File::create(&answer).unwrap());
    Call { process: cluster.run(&args, stdin.into(), stdout.into()), answer }
}

impl Call {
    #[track_caller]
    pub(crate) fn answers(mut self, expected: &[u8]) {
        self.process.ends_with(0);
        assert!(fs::read(&self.answer).unwrap() == expected, "another answer");
    }

    /// Waits until it has ended with that code. Returns the error.
    #[track_caller]
    pub(crate) fn fails(mut self, code: i32) -> String {
        self.process.ends_with(code);
        assert!(fs::read(&self.answer).unwrap().is_empty(), "an answer after all");
        self.process.stderr()
    }

    #[track_caller]
    pub(crate) fn exit_code(mut self) -> i32 {
        self.process.wait().code().unwrap()
    }

    /// Waits until a stream has ended with that code. Returns its items and the error.
    #[track_caller]
    pub(crate) fn ends_early(mut self, code: i32) -> (String, String) {
        self.process.ends_with(code);
        (fs::read_to_string(&self.answer).unwrap(), self.process.stderr())
    }
}

/// Says which process the command is, and would run for long.
const LONG: &str = "echo $$ > new; mv new running; sleep 300";

pub(crate) fn process_that_runs(cluster: &Cluster) -> String {
    until("a command runs", || cluster.path("running").exists());
    fs::read_to_string(cluster.path("running")).unwrap().trim().to_owned()
}

#[track_caller]
pub(crate) fn has_ended(process: &str) {
    let process = parse_pid(process);
    until("the end of the command", || test_kill_process(process).is_err());
}

#[test]
fn requests_and_answers_are_bytes_as_they_are() {
    let cluster = Cluster::start();
    let mut server = serve(&cluster, &["--at-once", "2"], &["cat"]);
    let bytes: Vec<u8> = (0..3 << 20).map(|at: u32| (at * 31 % 251) as u8).collect();
    let large = call(&cluster, &[], &bytes);
    call(&cluster, &[], b"").answers(b"");
    large.answers(&bytes);
    server.signal("-TERM");
    server.ends_with(0);

    let _server = serve_script(&cluster, &[], "printf '%s|%s' \"$1\" $DCHAN_SERVICE");
    call(&cluster, &[], b"a '$(b)'\n").answers(b"a '$(b)'\n|it");
    let refused = call(&cluster, &[], b"a\0b").fails(5);
    assert!(refused.contains("NUL byte"), "{refused}");
}

#[test]
fn a_service_without_a_server_is_reported_soon() {
    let cluster = Cluster::start();
    for options in [&[][..], &["--all"]] {
        let began = Instant::now();
        let said = call(&cluster, &[options, &["--within", "100s"]].concat(), b"x").fails(6);
        assert!(said.contains("no server of \"it\"; the request has not run"), "{said}");
        assert!(began.elapsed() < Duration::from_secs(60), "{:?}", began.elapsed());
    }
}

#[test]
fn a_call_does_not_wait_for_ever_for_a_cluster() {
    let cluster = Cluster::start();
    let nobody = free_addresses::<1>().remove(0);
    let mut call = cluster.program();
    call.args(["call", "it", "--within", "300ms", "--peers", &nobody]);
    let mut call = cluster.spawn(call.stdin(Stdio::null()));
    call.ends_with(3);
    let said = call.stderr();
    assert!(said.contains("no cluster in 300ms; the request has not run"), "{said}");
}

#[test]
fn the_caller_learns_why_a_command_has_failed() {
    let cluster = Cluster::start();
    let server = serve_script(&cluster, &[], "echo partial; echo \"no $1 here\" >&2; exit 3");
    let said = call(&cluster, &[], b"picture").fails(5);
    assert!(said.ends_with("error: sh ended with exit status 3: no picture here\n"), "{said}");
    // So does whoever runs the server.
    assert!(server.stderr().contains("\nno picture here\n"), "{}", server.stderr());
    assert!(server.stderr().contains("a call has failed: sh ended"), "{}", server.stderr());
}

#[test]
fn a_command_ends_with_the_time_of_its_caller_and_frees_its_place() {
    let cluster = Cluster::start();
    let script = format!("test $1 = quick && echo done && exit; {LONG}");
    let _server = serve_script(&cluster, &[], &script);
    let hangs = call(&cluster, &["--within", "10s"], b"slow");
    let process = process_that_runs(&cluster);
    let said = call(&cluster, &["--within", "4s"], b"quick").fails(6);
    assert!(said.contains("busy") && said.contains("the request has not run"), "{said}");
    let said = hangs.fails(7);
    assert!(said.contains("no answer in 10s; the request may have run"), "{said}");
    has_ended(&process);
    call(&cluster, &[], b"quick").answers(b"done\n");
}

#[test]
fn ctrl_c_ends_a_call_and_its_command() {
    let cluster = Cluster::start();
    let _server = serve_script(&cluster, &[], LONG);
    let call = call(&cluster, &["--within", "1h"], b"x");
    let process = process_that_runs(&cluster);
    call.process.signal("-INT");
    let said = call.fails(130);
    assert!(said.contains("the request may have run"), "{said}");
    has_ended(&process);
}

/// As on a terminal, where Ctrl-C goes to all processes of a group.
#[test]
fn a_server_that_is_told_to_stop_answers_first() {
    let cluster = Cluster::start();
    let script = "touch running; until test -e go; do sleep 0.01; done; echo done";
    let mut server = serve_script(&cluster, &[], script);
    let first = call(&cluster, &[], b"x");
    until("a command runs", || cluster.path("running").exists());
    server.signal_group("-INT");
    until("it says what it waits for", || server.stderr().contains("the end of 1 call"));
    let second = call(&cluster, &["--within", "100s"], b"x").fails(6);
    assert!(second.contains("no server"), "{second}");
    fs::write(cluster.path("go"), "").unwrap();
    first.answers(b"done\n");
    server.ends_with(0);
}

#[test]
fn a_command_that_cannot_be_started_ends_its_server() {
    let cluster = Cluster::start();
    // It is missed before anybody looks for a cluster.
    let nobody = free_addresses::<1>().remove(0);
    let mut missing = cluster.program();
    missing.args(["serve", "it", "--peers", &nobody, "--", "./no-such-tool"]);
    let mut missing = cluster.spawn(&mut missing);
    missing.ends_with(3);
    assert!(missing.stderr().contains("cannot start './no-such-tool'"), "{}", missing.stderr());

    let tool = cluster.path("tool");
    symlink("/bin/sh", &tool).unwrap();
    let mut server = serve(&cluster, &[], &["./tool", "-c", "cat"]);
    call(&cluster, &[], b"1").answers(b"1");
    fs::remove_file(&tool).unwrap();
    let said = call(&cluster, &[], b"2").fails(5);
    assert!(said.contains("cannot start './tool'") && said.contains("has not run"), "{said}");
    server.ends_with(3);
}

#[test]
fn a_call_that_may_run_twice_outlives_its_server() {
    let cluster = Cluster::start();
    let script = format!("test -e running && echo second && exit; {LONG}");
    let first = serve_script(&cluster, &[], &script);
    let call_twice = call(&cluster, &["--idempotent", "--within", "100s"], b"x");
    let process = process_that_runs(&cluster);
    let _second = serve_script(&cluster, &[], &script);
    first.signal("-KILL");
    call_twice.answers(b"second\n");
    // Though nobody was left to end it but the process beside its server.
    has_ended(&process);
}

#[test]
fn the_answers_of_all_others_are_there_when_a_server_is_lost() {
    let cluster = Cluster::start();
    let _servers = ["echo one", "echo two"].map(|script| serve_script(&cluster, &[], script));
    let lost = serve_script(&cluster, &[], "echo three");
    lost.signal("-KILL");
    let mut call = call(&cluster, &["--all", "--within", "5s"], b"x");
    call.process.ends_with(6);
    let mut answers: Vec<String> =
        fs::read_to_string(&call.answer).unwrap().lines().map(Into::into).collect();
    answers.sort();
    assert_eq!(answers, ["one", "two"]);
    let said = call.process.stderr();
    let errors: Vec<_> = said.lines().filter(|line| line.starts_with("error: ")).collect();
    assert!(errors.len() == 1 && errors[0].ends_with("the request has not run"), "{said}");
}

#[test]
fn all_servers_are_asked_and_each_failure_has_an_address() {
    let cluster = Cluster::start();
    let _servers =
        ["echo one", "printf two", "exit 3"].map(|script| serve_script(&cluster, &[], script));
    for (options, expected) in
        [(&["--all"][..], ["one\n", "two\n"]), (&["--all", "-0"], ["one\n\0", "two\0"])]
    {
        let mut call = call(&cluster, options, b"x");
        call.process.ends_with(5);
        let answer = fs::read_to_string(&call.answer).unwrap();
        assert!(
            [expected.concat(), [expected[1], expected[0]].concat()].contains(&answer),
            "{answer:?}"
        );
        let said = call.process.stderr();
        assert!(
            said.contains("error: 127.0.0.1:") && said.ends_with(": sh ended with exit status 3\n"),
            "{said}"
        );
    }
}
