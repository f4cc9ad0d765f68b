//! What the commands of workers and servers find around them, and what they leave behind.

use std::{
    fs,
    io::{BufRead, BufReader},
    process::{Command, Stdio},
    time::Duration,
};

use rustix::process::{Signal, kill_process};
use tokio::time::Instant;

use crate::{
    calls::{call, has_ended, serve_script},
    process::{Cluster, Process, free_addresses, parse_pid, until},
    work::{first_line, send, work_script},
};

/// Starts a worker on a terminal: what is written to its stdin is typed there. `launcher` is a program that starts it, with
/// arguments. `None` if that is not possible here.
#[cfg(target_os = "linux")]
fn work_on_terminal(cluster: &Cluster, launcher: &str, command: &str) -> Option<Process> {
    use dchan_test_support::not_tested;

    let program = env!("CARGO_BIN_EXE_dchan");
    let work = format!("work jobs --cluster test --peers {} --", cluster.founder);
    let script = format!("{launcher} true && exec {launcher} '{program}' {work} {command}");
    let typescript = cluster.path("typescript");
    fs::write(&typescript, "").unwrap();
    let mut terminal = Command::new("script");
    terminal.args(["-qefc", &script]).arg(&typescript).env_remove("DCHAN_LISTEN");
    terminal
        .env("TMPDIR", cluster.dir.path())
        .stdin(Stdio::piped())
        .stdout(Stdio::null());
    let Ok(child) = terminal.spawn() else {
        not_tested("there is no program `script`");
        return None;
    };
    let mut work = Process::new(child, typescript);
    until("the worker is ready or cannot be", || {
        work.child.try_wait().unwrap().is_some() || work.stderr().contains("ready")
    });
    if !work.stderr().contains("ready") {
        not_tested(&work.stderr());
        return None;
    }
    Some(work)
}

/// In a group of its own, a command is in the background, where the system stops it for that.
#[cfg(target_os = "linux")]
#[test]
fn a_command_that_asks_the_terminal_does_without() {
    use std::io::Write;

    let cluster = Cluster::start();
    let command = "sh -c 'stty sane </dev/tty || echo none'";
    let Some(mut work) = work_on_terminal(&cluster, "env", command) else {
        return;
    };
    send(&cluster, &[], "1\n").ends_with(0);
    until("the command has written", || work.stderr().contains("\nnone"));
    // Ctrl-C
    work.child.stdin.as_mut().unwrap().write_all(b"\x03").unwrap();
    work.ends_with(0);
}

/// Returns the state of a process, which is `T` if it is stopped, and the id of its parent.
#[cfg(target_os = "linux")]
fn state_and_parent(process: &str) -> (String, String) {
    let stat = fs::read_to_string(format!("/proc/{process}/stat")).unwrap();
    let (_name, fields) = stat.rsplit_once(')').unwrap();
    let mut fields = fields.split_whitespace().map(str::to_owned);
    (fields.next().unwrap(), fields.next().unwrap())
}

#[cfg(target_os = "linux")]
#[test]
fn ctrl_z_suspends_the_commands_with_their_worker() {
    use std::io::Write;

    let cluster = Cluster::start();
    let id_file = cluster.path("id");
    let command = format!("sh -c 'sleep 100 & echo $! > \"$0\"; wait' '{}'", id_file.display());
    // With `set -m`, the shell controls its jobs as an interactive one does.
    let script = format!(
        "set -m; \"$PROGRAM\" work jobs --cluster test --peers {} -- {command}; read line; fg",
        cluster.founder
    );
    let Some(mut terminal) = cluster.on_terminal(&script) else {
        return;
    };
    let mut sender = send(&cluster, &[], "1\n");

    let read_id = || fs::read_to_string(&id_file).unwrap_or_default();
    until("the command runs", || read_id().ends_with('\n'));
    let sleeper = read_id().trim().to_owned();
    // The ancestors are the command, the worker and the process that has the terminal.
    let foreground = (0..3).fold(sleeper.clone(), |process, _| state_and_parent(&process).1);
    let is_stopped = |process: &str| state_and_parent(process).0 == "T";

    // Ctrl-Z
    terminal.child.stdin.as_mut().unwrap().write_all(b"\x1a").unwrap();
    until("the worker is suspended", || is_stopped(&foreground));
    until("the command is suspended", || is_stopped(&sleeper));

    terminal.child.stdin.as_mut().unwrap().write_all(b"\n").unwrap();
    until("the command goes on", || !is_stopped(&sleeper));

    kill_process(parse_pid(&sleeper), Signal::TERM).unwrap();
    sender.ends_with(0);
    kill_process(parse_pid(&foreground), Signal::TERM).unwrap();
    terminal.ends_with(0);
}

/// As under `ssh -t`, where nothing could resume the worker.
#[cfg(target_os = "linux")]
#[test]
fn ctrl_z_is_ignored_without_a_shell_that_controls_jobs() {
    use std::io::Write;

    let cluster = Cluster::start();
    let Some(mut work) = work_on_terminal(&cluster, "env", "true") else {
        return;
    };

    work.child.stdin.as_mut().unwrap().write_all(b"\x1a").unwrap();
    until("the terminal has seen the key", || work.stderr().contains("^Z"));
    send(&cluster, &[], "1\n").ends_with(0);

    // Ctrl-C
    work.child.stdin.as_mut().unwrap().write_all(b"\x03").unwrap();
    work.ends_with(0);
}

/// A shell whose terminal closes sends both signals to a suspended job.
#[cfg(target_os = "linux")]
#[test]
fn sighup_and_sigterm_together_let_the_commands_finish() {
    let cluster = Cluster::start();
    // Which of the two signals is handled first is a matter of chance.
    for round in 0..8 {
        let go = cluster.path(&format!("go{round}"));
        let script =
            format!("echo $PPID; until test -e go{round}; do sleep 0.05; done; echo finished");
        let mut work = work_script(&cluster, &[], &script);
        let mut sender = send(&cluster, &[], "1\n");
        let worker = parse_pid(&first_line(&mut work));

        for signal in [Signal::STOP, Signal::HUP, Signal::TERM, Signal::CONT] {
            kill_process(worker, signal).unwrap();
        }
        until("it stops", || work.stderr().contains("stopping"));
        fs::write(go, "").unwrap();

        work.ends_with(0);
        assert_eq!(first_line(&mut work), "finished\n");
        sender.ends_with(0);
    }
}

/// As `docker kill` does it.
#[cfg(target_os = "linux")]
#[test]
fn the_first_process_of_a_container_with_a_terminal_passes_signals_on() {
    for signal in ["INT", "HUP"] {
        let cluster = Cluster::start();
        let command = format!("sh -c 'kill -{signal} 1'");
        // What has started the tests may ignore SIGHUP, as `nohup` does.
        let launcher = "env --default-signal=HUP unshare -rpf --kill-child";
        let Some(mut work) = work_on_terminal(&cluster, launcher, &command) else {
            return;
        };
        send(&cluster, &[], "1\n").ends_with(0);
        work.ends_with(0);
    }
}

#[test]
fn a_node_in_a_command_has_its_own_address_and_no_directory() {
    let cluster = Cluster::start();
    let got = cluster.path("got");
    let mut recv = cluster.recv(&got, &["--count", "1"]);
    let mut work = cluster.program();
    work.env("DCHAN_LISTEN", &free_addresses::<1>()[0])
        .env("DCHAN_DATA", cluster.path("data"));
    work.env("DCHAN_PEERS", &cluster.founder).env("DCHAN_CLUSTER", "test");
    work.args(["work", "jobs", "--", env!("CARGO_BIN_EXE_dchan"), "send", "lines"]);
    let _work = cluster.spawn(work.stdin(Stdio::null()).stdout(Stdio::null())).ready();
    send(&cluster, &[], "1\n").ends_with(0);
    recv.ends_with(0);
    assert_eq!(fs::read_to_string(got).unwrap(), "1\n");
}

#[test]
fn jobs_wait_while_there_are_no_files_to_start_commands() {
    const JOBS: usize = 60;
    let cluster = Cluster::start();
    // The pipe to a command stays open until it reads the job, which is longer than a pipe.
    let script = "until test -e go; do sleep 0.5; done; cat > /dev/null";
    let mut work = Command::new("sh");
    let limited = "ulimit -n 48 && exec \"$0\" \"$@\"";
    work.args(["-c", limited, env!("CARGO_BIN_EXE_dchan"), "work", "jobs", "--cluster", "test"]);
    work.args(["--peers", &cluster.founder, "--at-once", "60", "--", "sh", "-c", script]);
    work.current_dir(cluster.dir.path()).env("TMPDIR", cluster.dir.path());
    let mut work = cluster.spawn(work.stdin(Stdio::null()).stdout(Stdio::null())).ready();
    let mut send = send(&cluster, &[], &format!("{}\n", "x".repeat(70_000)).repeat(JOBS));
    until("files are short", || work.stderr().contains("waits to start a command"));
    fs::write(cluster.path("go"), "").unwrap();
    send.ends_with(0);
    send.has_ledger(JOBS as u64, JOBS as u64, 0);
    work.signal("-TERM");
    work.ends_with(0);
}

#[test]
fn a_command_that_ends_while_its_worker_is_stopped_has_done_its_job() {
    const LIMIT: Duration = Duration::from_secs(2);
    // Several, as each may be lucky.
    const JOBS: u64 = 8;
    let cluster = Cluster::start();
    let script = "echo begun; until test -e go; do sleep 0.1; done; touch ended-$1";
    let mut work = work_script(&cluster, &["--time-limit", "2s", "--at-once", "8"], script);
    let mut send = send(&cluster, &[], "1\n2\n3\n4\n5\n6\n7\n8\n");
    (0..JOBS).for_each(|_| assert_eq!(first_line(&mut work), "begun\n"));
    work.signal("-STOP");
    let stopped = Instant::now();
    fs::write(cluster.path("go"), "").unwrap();
    let has_ended = |job| cluster.path(&format!("ended-{job}")).exists();
    until("all commands have ended", || (1..=JOBS).all(has_ended));
    until("the time is over", || stopped.elapsed() > LIMIT);
    work.signal("-CONT");
    send.ends_with(0);
    send.has_ledger(JOBS, JOBS, 0);
}

/// Afterwards the system may end all that is left, as with `KillMode=mixed`, or if this is the first process of a container.
#[test]
fn a_worker_that_is_told_to_stop_twice_ends_after_its_commands() {
    const SCRIPT: &str = "trap 'sleep 0.5; touch clean; exit' TERM; echo begun; sleep 60 & wait";
    let cluster = Cluster::start();
    let mut work = work_script(&cluster, &[], SCRIPT);
    let _send = send(&cluster, &[], "1\n");
    assert_eq!(first_line(&mut work), "begun\n");
    work.signal("-TERM");
    until("it stops", || work.stderr().contains("stopping"));
    work.signal("-TERM");
    work.ends_with(130);
    assert!(cluster.path("clean").exists());
}

#[test]
fn an_answer_does_not_wait_for_what_the_command_leaves_in_the_background() {
    let cluster = Cluster::start();
    let script = "sleep 300 & echo $! > left; echo started";
    let _server = serve_script(&cluster, &[], script);
    call(&cluster, &["--within", "100s"], b"x").answers(b"started\n");
    let left = fs::read_to_string(cluster.path("left")).unwrap();
    // It still runs.
    kill_process(parse_pid(&left), Signal::TERM).unwrap();
    has_ended(left.trim());
}

#[test]
fn a_command_waits_for_a_reader_of_its_stderr_and_others_go_on() {
    // It marks that it has begun when a pipe is full.
    const LOUD: &str = "head -c 120000 /dev/zero >&2; touch loud; head -c 500000 /dev/zero >&2";
    let cluster = Cluster::start();
    let script = format!("test $1 = quiet || {{ {LOUD}; }}; echo done");
    let mut server = cluster.program();
    server.args(["serve", "it", "--cluster", "test", "--peers", &cluster.founder, "--at-once"]);
    server
        .args(["2", "--", "sh", "-c", &script, "sh", "{}"])
        .current_dir(cluster.dir.path());
    server
        .env("TOKIO_WORKER_THREADS", "1")
        .stdin(Stdio::null())
        .stdout(Stdio::null());
    let mut server = server.stderr(Stdio::piped()).spawn().unwrap();
    let mut said = BufReader::new(server.stderr.take().unwrap()).lines();
    let _server = Process::unwatched(server);
    assert!(said.any(|line| line.unwrap().contains("ready")));
    let _loud = call(&cluster, &["--within", "1h"], b"loud");
    until("much is written", || cluster.path("loud").exists());
    call(&cluster, &["--within", "100s"], b"quiet").answers(b"done\n");
}
