//! The volume and the colours of the log.

use std::process::Stdio;

use crate::{
    calls::{call, serve_script},
    process::{Cluster, Process, until},
    work::{send, work_script},
};

/// Stops a process, and returns how many of its warnings contain `text`, and how many lines it has suppressed.
fn logged_and_suppressed(mut process: Process, text: &str) -> (usize, usize) {
    process.signal("-TERM");
    process.wait();
    let said = process.stderr();
    let logged = said.lines().filter(|line| line.contains("WARN") && line.contains(text)).count();
    let own = said.lines().filter(|line| line.contains("dchan::cli"));
    let counts = own.filter_map(|line| line.split_once(" suppressed=")?.1.parse::<usize>().ok());
    (logged, counts.sum())
}

/// Checks that each of `events` is logged or counted, and that some are only counted.
#[track_caller]
fn assert_limited((logged, suppressed): (usize, usize), events: usize) {
    assert!(logged >= 5 && suppressed > 0, "{logged} lines, {suppressed} suppressed");
    assert_eq!(logged + suppressed, events);
}

#[test]
fn a_worker_logs_a_few_failures_and_counts_the_others() {
    let cluster = Cluster::start();
    let work = work_script(&cluster, &[], "exit 1");
    send(&cluster, &[], &"job\n".repeat(40)).ends_with(1);
    assert_limited(logged_and_suppressed(work, "has failed"), 40);

    let verbose = work_script(&cluster, &["-vv"], "exit 1");
    send(&cluster, &[], &"job\n".repeat(8)).ends_with(1);
    until("all failures are logged", || verbose.stderr().matches("attempt 1 of job").count() == 8);
}

#[test]
fn a_failed_attempt_is_logged_once_whatever_the_filter() {
    for verbosity in [&[][..], &["-vvv"]] {
        let cluster = Cluster::start();
        let work = work_script(&cluster, verbosity, "exit 1");
        send(&cluster, &[], "job\n").ends_with(1);
        assert_eq!(logged_and_suppressed(work, "has failed"), (1, 0), "{verbosity:?}");
    }
}

#[test]
fn a_server_logs_a_few_failures_and_counts_the_others() {
    let cluster = Cluster::start();
    let server = serve_script(&cluster, &[], "exit 1");
    for call in (0..8)
        .map(|_| call(&cluster, &["--within", "1m"], b"request"))
        .collect::<Vec<_>>()
    {
        call.fails(5);
    }
    assert_limited(logged_and_suppressed(server, "has failed"), 8);
}

#[test]
fn so_does_a_receiver_of_messages_that_it_cannot_decode() {
    let cluster = Cluster::start();
    let args = ["recv", "jobs", "--dead-letters"];
    let recv = cluster.run(&args, Stdio::null(), Stdio::null()).ready();
    send(&cluster, &["--json", "--keyed", "a"], &"{\"a\": 1}\n".repeat(40)).ends_with(1);
    let (_, suppressed) = logged_and_suppressed(recv, "");
    assert_eq!(suppressed, 35);
}

#[cfg(target_os = "linux")]
#[test]
fn the_log_and_the_help_have_colours_only_where_they_are_wanted() {
    let cluster = Cluster::start();
    let recv = format!("recv lines --count 0 --cluster test --peers {}", cluster.founder);
    for (variable, has_colours) in
        [("NO_COLOR=", true), ("NO_COLOR=1", false), ("TERM=dumb", false)]
    {
        for (args, text) in [(&*recv, "ready"), ("--help", "Usage")] {
            let script = format!(
                "env -u NO_COLOR -u CLICOLOR -u CLICOLOR_FORCE -u CI -u RUST_LOG {variable} \"$PROGRAM\" {args}"
            );
            let Some(mut terminal) = cluster.on_terminal(&script) else {
                return;
            };
            terminal.ends_with(0);
            let shown = terminal.stderr();
            assert!(shown.contains(text), "{shown}");
            assert_eq!(shown.contains("\x1b[0m"), has_colours, "{variable} {args}: {shown:?}");
        }
    }
}

#[cfg(target_os = "linux")]
#[test]
fn a_dumb_terminal_gets_no_progress_line() {
    let cluster = Cluster::start();
    let _recv = cluster.run(&["recv", "lines"], Stdio::null(), Stdio::null()).ready();
    let send = format!("\"$PROGRAM\" send lines --cluster test --peers {}", cluster.founder);
    // The input lasts for several updates of the line.
    let Some(mut terminal) = cluster.on_terminal(&format!("(echo 1; sleep 2) | TERM=dumb {send}"))
    else {
        return;
    };
    terminal.ends_with(0);
    assert!(!terminal.stderr().contains('\x1b'), "{:?}", terminal.stderr());
}
