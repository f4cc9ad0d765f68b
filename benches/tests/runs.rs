//! Each workload runs, with real processes, though shortly; and what it measured is shown.
//!
//! The figures of memory come from `/proc`.
#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used)]

use std::process::{Command, Output};

use dchan_test_support::left_out_for_few_files;
use serde_json::Value;

fn run(args: &[&str]) -> Output {
    let program = env!("CARGO_BIN_EXE_dchan-benches");
    Command::new(program).args(args).args(["--secs", "0.2"]).output().unwrap()
}

/// The rows of a good run, each with these figures of so many repetitions.
fn rows(workloads: &str, contenders: &str, reps: usize, figures: &[&str]) -> Vec<Value> {
    selected_rows(&["--workloads", workloads, "--contenders", contenders], reps, figures)
}

/// The same for any options that select what is run.
fn selected_rows(selection: &[&str], reps: usize, figures: &[&str]) -> Vec<Value> {
    let out = run(&[&["--json", "--reps", &reps.to_string()][..], selection].concat());
    assert!(out.status.success(), "{}", String::from_utf8_lossy(&out.stderr));
    let all: Value = serde_json::from_slice(&out.stdout).unwrap();
    assert_eq!(all["repetitions"], reps);
    let rows = all["rows"].as_array().unwrap().clone();
    for row in &rows {
        for figure in figures {
            let found = &row["figures"][*figure];
            assert_eq!(found["values"].as_array().map(Vec::len), Some(reps), "{figure} of {row}");
            let [low, median, high] = [&found["least"], &found["median"], &found["most"]]
                .map(|value| value.as_f64().unwrap());
            assert!(low <= median && median <= high, "{figure} of {row}");
        }
    }
    rows
}

const FLOW: [&str; 4] =
    ["messages_per_s", "cpu_s_per_million", "sender_peak_mib", "receiver_peak_mib"];

#[test]
fn contenders_are_compared_with_the_first() {
    let rows = rows("throughput", "bare,grpc", 2, &FLOW);
    // Four sizes.
    assert_eq!(rows.len(), 8);
    for pair in rows.chunks(2) {
        assert_eq!(pair[0]["bytes"], pair[1]["bytes"]);
        assert_eq!(pair[0]["figures"]["messages_per_s"]["of_the_first"]["median"], 1.0);
    }
}

#[test]
fn many_processes_at_one_time() {
    let rows = rows("fan-out,fan-in,stopped", "tcp", 1, &FLOW);
    assert_eq!(rows.len(), 4);
    assert!(rows[0]["figures"]["uneven_percent"]["least"].as_f64() >= Some(0.0));
    assert_eq!(rows[3]["case"], "one stopped");
}

#[test]
fn nodes_take_turns() {
    let times = ["p50_us", "p99_us", "late_p99_us"];
    let rows = rows("light-senders,light-callers", "tcp", 1, &times);
    let cases: Vec<_> = rows.iter().map(|row| row["case"].as_str().unwrap()).collect();
    assert_eq!(cases, ["1", "10", "50", "1", "10", "50"]);

    for row in &rows {
        let p50 = &row["figures"]["p50_us"];
        assert!(p50["median"].as_f64() > Some(0.0), "{row}");
        // Each is compared with the first contender, and not with the first case.
        assert_eq!(p50["of_the_first"]["median"], 1.0, "{row}");
    }
}

#[test]
fn a_busy_sender_beside_idle_ones() {
    let rows = rows("beside-idle", "tcp", 1, &FLOW);
    let cases: Vec<_> = rows.iter().map(|row| row["case"].as_str().unwrap()).collect();
    assert_eq!(cases, ["0", "50", "0", "50"]);
}

#[test]
fn streams_are_compared_with_those_of_the_first_contender() {
    // The long streams would take many seconds without optimisation.
    let selection = ["--workloads=streams", "--cases=1,10", "--contenders=grpc,tonic-task,bare"];
    let rows = selected_rows(&selection, 1, &["messages_per_s", "p50_us"]);
    // Two sizes and two cases for each contender that has streams.
    assert_eq!(rows.len(), 8);

    for row in &rows {
        let ratio = &row["figures"]["p50_us"]["of_the_first"]["median"];
        assert_eq!(*ratio == 1.0, row["contender"] == "grpc", "{row}");
    }
}

#[test]
fn short_streams_beside_one_that_is_not_read() {
    let selection = [
        "--workloads=beside-streams",
        "--cases=alone,one unread",
        "--contenders=tcp,tonic-iterator",
    ];
    let rows = selected_rows(&selection, 1, &["p99_us", "sender_peak_mib", "receiver_peak_mib"]);
    let cases: Vec<_> = rows.iter().map(|row| row["case"].as_str().unwrap()).collect();
    assert_eq!(cases, ["alone", "one unread", "alone", "one unread"]);
}

#[test]
fn messages_for_all() {
    let rows = rows("broadcast,broadcast-stopped", "tcp", 1, &FLOW);
    let cases: Vec<_> = rows.iter().map(|row| row["case"].as_str().unwrap_or_default()).collect();
    assert_eq!(cases, ["", "all run", "one stopped"]);
}

/// Its one task sends to all in turn, so that it waits for the one that is stopped.
#[test]
fn whoever_stands_still_goes_on_in_the_end() {
    assert_eq!(rows("stopped", "bare", 1, &FLOW).len(), 2);
}

#[test]
fn receipts() {
    let rows = rows("tracked", "tcp", 1, &FLOW);
    let cases: Vec<_> = rows.iter().map(|row| row["case"].as_str().unwrap()).collect();
    assert_eq!(cases, ["0", "1", "1000"]);
}

#[test]
fn clusters() {
    let times = ["elected_ms", "failover_ms", "first_message_ms"];
    for row in rows("times", "tcp", 1, &times) {
        assert!(times.iter().all(|time| row["figures"][*time]["least"].as_f64() > Some(0.0)));
    }
}

#[test]
fn idle_links_and_channels() {
    if left_out_for_few_files() {
        return;
    }

    let memory = ["kib_per_link", "kib_per_namespace", "kib_per_lane", "wake_ups_per_s"];
    rows("memory", "tcp", 1, &memory);
}

#[test]
fn what_cannot_be_run_is_left_out_with_a_line() {
    let out = run(&["--workloads", "ping,tracked", "--contenders", "bare", "--reps", "1"]);
    let (said, table) =
        (String::from_utf8_lossy(&out.stderr), String::from_utf8_lossy(&out.stdout));
    assert!(out.status.success(), "{said}");
    let line = "bare is left out of tracked, 1024 bytes: \
                bare is no dchan channel between processes with plain receivers";
    assert!(said.lines().any(|said| said == line), "{said}");
    assert!(table.starts_with("| workload | bytes | contender | p50 µs |"), "{table}");
}

#[test]
fn a_drawing() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("plot.svg");
    let name = file.to_str().unwrap();
    let out = run(&["--sizes", "16", "--contenders", "bare", "--reps", "3", "--plot", name]);
    assert!(out.status.success(), "{}", String::from_utf8_lossy(&out.stderr));
    let drawn = std::fs::read_to_string(&file).unwrap();
    assert!(
        drawn.contains("throughput, 16 bytes: messages/s") && drawn.contains("bare"),
        "{drawn}"
    );
}
