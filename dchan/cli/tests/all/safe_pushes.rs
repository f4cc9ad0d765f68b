//! A push without further options loses no job, changes none, and leaves those of other producers alone.

use std::{fs, process::Stdio};

use dchan::JobId;
use serde_json::{Value, json};

use crate::{
    process::{Cluster, until},
    replicated::{Ended, each, json, ok, one, run, work},
};

const ID: JobId = JobId(7);
const NIL: &str = "00000000-0000-0000-0000-000000000000";

#[track_caller]
fn assert_said(ended: &Ended, code: i32, text: &str) {
    assert!(ended.code == code && ended.err.contains(text), "{ended:?}");
}

/// Returns the contents of the jobs in a queue that are in this state.
fn texts(cluster: &Cluster, queue: &str, state: &str) -> Value {
    each(&json(cluster, &format!("jobs {queue} --state {state} --json")), "text")
}

#[test]
fn the_attempts_of_a_push_are_for_its_own_jobs() {
    let (cluster, _node) = one();
    ok(&cluster, &format!("push q --id {ID}"), "earlier\n");
    ok(&cluster, &format!("push q --id {} --attempts 1", JobId(8)), "own\n");
    ok(&cluster, &format!("push q --id {} --job-attempts 2", JobId(9)), "own\n");
    ok(&cluster, &format!("push q --id {}", JobId(10)), "later\n");

    let limits = || {
        [7, 8, 9, 10].map(|id| {
            json(&cluster, &format!("jobs q {} --json", JobId(id)))["max_attempts"].clone()
        })
    };
    assert_eq!(limits(), [15, 1, 2, 15]);

    // This is how dchan 0.8 has set the number of a queue.
    assert_said(&run(&cluster, "push q --attempts 3", ""), 0, "`dchan jobs NAME --attempts 3`");
    assert_eq!(ok(&cluster, "jobs q --attempts 3", "").out, "no limits\nattempts: 3\n");
    ok(&cluster, "jobs q --clear-limits", "");
    assert_eq!(limits(), [3, 1, 2, 3]);

    let exported = ok(&cluster, "jobs q --export", "").out;
    ok(&cluster, "push r --import --attempts 4", &exported);
    assert_eq!(each(&json(&cluster, "jobs --json"), "attempts"), json!([3, 15]));
    let imported = ok(&cluster, "jobs r --export", "").out;
    let imported: Value = imported.lines().map(|line| line.parse::<Value>().unwrap()).collect();
    assert_eq!(each(&imported, "max_attempts"), json!([4, 1, 2, 4]));
}

#[test]
fn options_that_can_only_lose_jobs_are_refused() {
    let (cluster, _node) = one();
    ok(&cluster, "jobs q --subscribe t", "");

    for (args, input, named) in [
        ("push q --unique=", "a\n", "--unique"),
        ("push q --unique=\t", "a\n", "--unique"),
        ("push q --unique null", "a\n", "--unique"),
        ("push q --unique undefined --replace", "a\n", "--unique"),
        (&format!("push q --unique {NIL}"), "a\n", "--unique"),
        (&format!("push q --id {NIL}"), "a\n", "--id"),
        (&format!("push q --ids {NIL}"), "a\n", "--ids"),
        (&format!("push q --batch {NIL}"), "a\n", "--batch"),
        (&format!("push q --after-batch {NIL}"), "a\n", "--after-batch"),
        (&format!("publish t --id {NIL}"), "a\n", "--id"),
        (&format!("publish t --ids {NIL}"), "a\n", "--ids"),
        (&format!("push q --id {ID}"), "a\nb\n", "line 2 is a second one"),
        ("push q --after 1h --expires-after 1m", "a\n", "--expires-after"),
        ("publish t --after 1h --expires-after 1m", "a\n", "--expires-after"),
    ] {
        assert_said(&run(&cluster, args, input), 2, named);
    }
    let late = run(&cluster, "push q --at 2100-01-01T00:00:00Z --expires-after 1d", "a\n");
    assert_said(&late, 4, "expir");
    assert_eq!(json(&cluster, "jobs q --json"), json!([]));

    for (args, input) in [
        ("push q --unique 0", "a\n"),
        ("push q --unique nullable", "a\n"),
        (&format!("push q --id {ID}"), ""),
        (&format!("push q --id {ID} --json"), "{\n\"a\": 1\n}\n\n"),
        ("push q --after 1m --expires-after 1h", "a\n"),
        ("push q --at 2000-01-01T00:00:00Z --expires-after 1h", "a\n"),
    ] {
        ok(&cluster, args, input);
    }
    assert_eq!(json(&cluster, "jobs q --json").as_array().unwrap().len(), 5);
}

#[test]
fn one_key_for_different_messages_is_an_error_unless_one_job_is_to_stand_for_all() {
    let (cluster, _node) = one();
    let lossy = run(&cluster, "push q --unique k", "a\na\nb\nc\n");
    assert_said(&lossy, 1, "not in the queue: line 3 to line 4\npushed=1 known=1 returned=2");
    assert_said(&run(&cluster, "push q --unique k", "b\n"), 0, "known=1");

    for (option, kept) in [("--until-begun", "a"), ("--replace", "b")] {
        let pushed = ok(&cluster, &format!("push q --unique k {option}"), "a\nb\n");
        assert!(!pushed.err.contains("WARN"), "{pushed:?}");
        assert_eq!(texts(&cluster, "q", "waiting"), json!([kept]));
    }
}

#[test]
fn an_export_is_refused_without_import() {
    let (cluster, _node) = one();
    ok(&cluster, "jobs q --subscribe t", "");
    ok(&cluster, "push old", "ann\n");
    let exported = ok(&cluster, "jobs old --export", "").out;
    let indented = format!("{:#}", exported.parse::<Value>().unwrap());
    let from_windows = format!("\u{feff}{}", exported.replace('\n', "\r\n"));

    for (args, input) in [
        ("push q", &exported),
        ("push q", &from_windows),
        ("push q --json", &indented),
        ("push q --json", &format!("[{indented}, {indented}]")),
        ("push q", &exported.replace('\n', "\r").repeat(2)),
        ("publish t", &exported),
    ] {
        assert_said(&run(&cluster, args, input), 1, "line 1 is an exported job");
    }
    assert_eq!(texts(&cluster, "q", "waiting"), json!([]));

    let alike = r#"{"id": "7", "state": "Waiting", "due_in_ms": 0}"#;
    ok(&cluster, "push q", alike);
    ok(&cluster, "push q --file -", &exported);
    assert_eq!(texts(&cluster, "q", "waiting"), json!([alike, exported]));
}

#[test]
fn an_integer_arrives_exactly_or_is_refused() {
    let (cluster, _node) = one();
    ok(&cluster, "jobs q --subscribe t", "");

    let long = "{\"n\": [25000000000000000001]}\n";
    for (args, code) in [
        ("push q", 1),
        ("publish t", 1),
        ("send lines", 1),
        ("call it", 2),
        ("schedule q s --every 1h", 2),
    ] {
        let refused = run(&cluster, &format!("{args} --json"), long);
        assert_said(&refused, code, "has an integer of 20 digits");
    }

    let exact = ["18446744073709551615", "-9223372036854775808", "2.5e+19"];
    ok(&cluster, "push q --json", &exact.join("\n"));
    assert_eq!(texts(&cluster, "q", "waiting"), json!(exact));
}

#[test]
fn the_report_of_invalid_lines_has_a_limit() {
    let (cluster, _node) = one();

    // The blank lines keep the numbers of the others from forming a range.
    let input = "x\n\n".repeat(20_000);
    for args in ["push q --json", "publish t --json", "push q --import", "send lines --json"] {
        let ended = run(&cluster, args, &input);
        assert!(ended.err.len() < 20_000, "{args}: {} bytes", ended.err.len());
        assert_said(&ended, 1, "line 1 is no ");
        assert_said(&ended, 1, "returned=20000");
    }

    assert_said(&run(&cluster, "push q --json", &input), 1, "line 1999, 19000 more invalid");
    assert_said(&run(&cluster, "push q --json -vv", &"x\n".repeat(9)), 1, "line 9 is no JSON");
}

#[test]
fn a_repeated_push_adds_nothing_after_its_job_is_done() {
    let (cluster, _node) = one();
    ok(&cluster, "jobs q --subscribe t", "");
    let _worker = work(&cluster, &["q", "--", "true"], Stdio::null());

    for (args, repeated) in [
        (format!("push q --id {ID}"), "known=1"),
        (format!("push q --ids {ID}"), "known=1"),
        (format!("publish t --id {ID}"), "known=1"),
        (format!("push q --id {} --remember 0", JobId(8)), "known=0"),
    ] {
        assert_said(&run(&cluster, &args, "a\n"), 0, "known=0");
        until("the job is done", || ok(&cluster, "jobs q --export", "").out.is_empty());
        assert_said(&run(&cluster, &args, "a\n"), 0, repeated);
    }
}

#[test]
fn the_id_of_a_cancelled_job_is_free_at_once() {
    let (cluster, _node) = one();
    ok(&cluster, &format!("push q --id {ID}"), "wrong\n");
    ok(&cluster, &format!("jobs q --cancel {ID}"), "");
    ok(&cluster, &format!("push q --id {ID}"), "right\n");
    assert_eq!(texts(&cluster, "q", "waiting"), json!(["right"]));
}

#[test]
fn a_failed_job_holds_neither_its_key_nor_a_place() {
    let (cluster, _node) = one();
    ok(&cluster, &format!("push q --unique k --id {ID} --attempts 1"), "monday\n");
    ok(&cluster, "jobs q --at-most 1", "");
    let _worker = work(&cluster, &["q", "--", "false"], Stdio::null());
    assert_said(&run(&cluster, &format!("jobs q --wait {ID}"), ""), 1, "has failed");
    ok(&cluster, "jobs q --pause", "");

    assert_said(&run(&cluster, &format!("push q --id {ID}"), "monday\n"), 0, "has failed");
    ok(&cluster, "push q --unique k", "tuesday\n");
    assert_eq!(texts(&cluster, "q", "waiting"), json!(["tuesday"]));
}

#[test]
fn a_follow_up_runs_only_when_its_failed_member_is_done_at_last() {
    let (cluster, _node) = one();
    let other = JobId(8);
    for batch in [ID, other] {
        ok(&cluster, &format!("push rows --batch {batch} --attempts 1"), "row\n");
    }
    ok(&cluster, &format!("push sums --after-batch {ID}"), "strict\n");
    ok(&cluster, &format!("push sums --after-batch {other} --even-if-incomplete"), "lenient\n");

    let done = cluster.path("done");
    let mended = cluster.path("mended");
    let output = fs::File::create(&done).unwrap();
    let _sums = work(&cluster, &["sums", "--", "echo", "{}"], output.into());
    let args = ["rows", "--", "test", "-e", mended.to_str().unwrap()];
    let _rows = work(&cluster, &args, Stdio::null());
    until("one has failed", || texts(&cluster, "sums", "failed") == json!(["strict"]));
    until("the other has run", || fs::read_to_string(&done).unwrap() == "lenient\n");
    let retried = ok(&cluster, "jobs sums --retry failed", "");
    assert_eq!(retried.out, "0 jobs requeued\n");
    assert!(retried.err.contains("spares 1 follow-up"), "{retried:?}");

    fs::write(&mended, "").unwrap();
    ok(&cluster, "jobs rows --retry failed", "");
    until("no follow-up is left", || json(&cluster, "jobs sums --json") == json!([]));
    until("both have run", || fs::read_to_string(&done).unwrap() == "lenient\nstrict\n");
}
