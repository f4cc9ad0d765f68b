//! Priorities, groups, limits, cancelling and schedules on the command line.

use std::{fs, process::Stdio};

use serde_json::json;

use crate::{
    process::until,
    replicated::{each, json, ok, one, run, work},
};

const ID: &str = "00000000000000000000000000000007";

#[test]
fn options_of_jobs_are_listed_exported_and_obeyed() {
    let (cluster, _node) = one();
    ok(&cluster, "push q --priority low --group a --expires-after 1h", "low\n");
    ok(&cluster, "push q --unique k", "replaced\n");
    ok(&cluster, "push q --unique k --replace", "normal\n");
    ok(&cluster, &format!("push q --priority high --id {ID}"), "high\n");
    assert!(ok(&cluster, "jobs q", "").out.contains("PRIORITY"));
    let exported = ok(&cluster, "jobs q --export", "").out;
    ok(&cluster, "push r --import", &exported);
    let jobs = json(&cluster, "jobs r --json");
    assert_eq!(each(&jobs, "priority"), json!(["low", null, "high"]));
    assert_eq!(each(&jobs, "group"), json!(["a", null, null]));
    assert!(
        jobs[0]["expires_in"].as_u64().is_some_and(|left| (3000..=3600).contains(&left)),
        "{jobs}"
    );
    let out = cluster.path("worked");
    let _worker =
        work(&cluster, &["r", "--", "echo", "{}"], fs::File::create(&out).unwrap().into());
    until("all have run", || fs::read_to_string(&out).unwrap() == "high\nnormal\nlow\n");
    assert_eq!(ok(&cluster, &format!("jobs r --wait {ID}"), "").out, "done\n");
    for wrong in ["--replace", "--import --group a"] {
        assert_eq!(run(&cluster, &format!("push q {wrong}"), "x\n").code, 2, "{wrong}");
    }
}

#[test]
fn limits_are_set_shown_and_cleared() {
    let (cluster, _node) = one();
    assert_eq!(run(&cluster, "jobs q --at-once 2", "").code, 1, "there is no such queue");
    ok(&cluster, "push q", "");
    ok(&cluster, "jobs q --at-once 2 --rate 10/s", "");
    let all = "2 at once, 1 at once per group, 10 per 1s";
    assert_eq!(ok(&cluster, "jobs q --at-once-per-group 1", "").out, format!("limits: {all}\n"));
    assert_eq!(each(&json(&cluster, "jobs --json"), "limits"), json!([all]));
    assert_eq!(ok(&cluster, "jobs q --clear-limits --rate 5/15m", "").out, "limits: 5 per 15m\n");
    assert_eq!(ok(&cluster, "jobs q --clear-limits", "").out, "no limits\n");
    for wrong in ["--rate 10", "--rate 0/s", "--rate 1/0s", "--at-once 0", "--at-once 1 --pause"] {
        assert_eq!(run(&cluster, &format!("jobs q {wrong}"), "").code, 2, "{wrong}");
    }
}

#[test]
fn the_command_of_a_cancelled_job_is_ended() {
    let (cluster, _node) = one();
    ok(&cluster, &format!("push q --id {ID}"), "x\n");
    let worker =
        work(&cluster, &["q", "--", "sh", "-c", "echo begun >&2; sleep 600"], Stdio::null());
    until("it begins", || worker.stderr().contains("begun"));
    assert!(ok(&cluster, &format!("jobs q --cancel {ID}"), "").out.contains("while running"));
    until("it is ended", || worker.stderr().contains("its job was cancelled"));
    let waited = run(&cluster, &format!("jobs q --wait {ID}"), "");
    assert!(waited.code == 1 && waited.err.contains("was cancelled"), "{waited:?}");
    assert_eq!(run(&cluster, &format!("jobs q --cancel {}", ID.replace('7', "8")), "").code, 1);
}

#[test]
fn a_paused_schedule_and_its_job_are_backed_up_and_restored() {
    let (old, _node) = one();
    let file = old.path("backup").display().to_string();
    assert_eq!(run(&old, &format!("backup {file}"), "").code, 1);
    ok(&old, "schedule q s --every 1h", "x\n");
    assert_eq!(ok(&old, "schedule q s --pause", "").out, "paused\n");
    let job = ok(&old, "schedule q s --run-now", "").out;
    assert_eq!(run(&old, "schedule q s --run-now", "").code, 1);
    assert!(
        ok(&old, &format!("backup {file}"), "")
            .out
            .contains("1 queue with 1 job, 1 schedule")
    );
    assert_eq!(run(&old, &format!("restore {file}"), "").code, 1);

    let (new, _node) = one();
    let restored = ok(&new, &format!("restore {file}"), "").out;
    let contents = "restored 1 queue with 1 job, 1 schedule and 0 remembered ids, as of ";
    assert!(restored.starts_with(contents) && restored.contains("will run again"), "{restored}");
    assert_eq!(ok(&new, "restore --resume", "").out, "resumed the restore of 1 queue\n");
    assert_eq!(run(&new, "restore --resume", "").code, 1);
    let listed = json(&new, "schedule --json");
    assert_eq!(each(&listed, "last_job"), json!([job.trim()]));
    assert_eq!(each(&listed, "paused"), json!([true]));
    assert_eq!(ok(&new, "schedule q s --resume", "").out, "resumed\n");
}

#[test]
fn schedules_are_declared_listed_and_removed() {
    let (cluster, _node) = one();
    assert_eq!(ok(&cluster, "schedule", "").out, "There is no schedule.\n");
    let declared =
        ok(&cluster, "schedule q yearly --cron @yearly --zone Europe/Berlin", "report\n");
    assert!(declared.out.ends_with("-12-31T23:00:00Z\n"), "{declared:?}");
    ok(&cluster, "schedule q often --every 200ms --json", "{\n \"a\": 1\n}\n");
    assert_eq!(
        each(&json(&cluster, "schedule --json"), "timing"),
        json!(["every 200ms", "@yearly Europe/Berlin"])
    );
    let out = cluster.path("worked");
    let _worker =
        work(&cluster, &["q", "--", "echo", "{}"], fs::File::create(&out).unwrap().into());
    until("it ticks", || fs::read_to_string(&out).unwrap().matches("{\"a\":1}\n").count() >= 2);
    ok(&cluster, "schedule q often --remove", "");
    assert!(!ok(&cluster, "schedule q", "").out.contains("often"));
    for (args, input, code) in [
        ("q often --remove", "", 1),
        ("other", "", 1),
        ("q s --every 1ms", "x\n", 2),
        ("q s --every 1s", "", 2),
        ("q s --every 1s", "a\nb\n", 2),
        ("q s --cron @daily --zone Berlin", "x\n", 2),
        ("q s --every 1s --zone UTC", "x\n", 2),
        ("q s", "x\n", 2),
    ] {
        assert_eq!(run(&cluster, &format!("schedule {args}"), input).code, code, "{args}");
    }
}

#[test]
fn other_schedules_are_removed_unless_a_name_to_retain_is_misspelt() {
    let (cluster, _node) = one();
    for name in ["a", "b", "c"] {
        ok(&cluster, &format!("schedule q {name} --every 1h"), "x\n");
    }

    let misspelt = run(&cluster, "schedule q --retain a --retain B", "");
    assert!(misspelt.code == 1 && misspelt.err.contains("has no schedule"), "{misspelt:?}");

    assert_eq!(ok(&cluster, "schedule q --retain a --retain b", "").out, "c\n");
    assert_eq!(each(&json(&cluster, "schedule --json"), "name"), json!(["a", "b"]));
}

#[test]
fn a_group_is_listed_limited_and_cancelled() {
    let (cluster, _node) = one();
    ok(&cluster, "push q --group a", "1\n2\n");
    ok(
        &cluster,
        "push q --group b --attempts 300 --retry-after 1s..1m --at 2100-01-01T00:00:00+01:00",
        "3\n",
    );
    assert_eq!(each(&json(&cluster, "jobs q --group b --json"), "state"), json!(["Delayed"]));
    assert_eq!(
        ok(&cluster, "jobs q --rate-per-group 10/s", "").out,
        "limits: 10 per 1s per group\n"
    );
    assert_eq!(ok(&cluster, "jobs q --group a --retry failed", "").out, "0 jobs requeued\n");
    assert_eq!(ok(&cluster, "jobs q --group a --cancel all", "").out, "2 jobs cancelled\n");

    let exported = ok(&cluster, "jobs q --export", "").out;
    ok(&cluster, "push r --import", &exported.replace("\"attempts\":0", "\"attempts\":299"));
    let job = json(&cluster, "jobs r --export");
    assert_eq!(
        json!([job["attempts"], job["max_attempts"], job["retry_after_ms"]]),
        json!([299, 300, [1000, 60_000]])
    );
    for wrong in [
        "jobs q --cancel all",
        "jobs q --group a --delete",
        "jobs q --state failed --discard waiting",
        "jobs q --group a --rate 1/s",
        "push q --attempts 0",
        "push q --at 2100-01-01T00:00:00",
    ] {
        assert_eq!(run(&cluster, wrong, "").code, 2, "{wrong}");
    }
}

#[test]
fn the_beginning_of_a_json_job_of_any_size_is_listed() {
    let (cluster, _node) = one();
    let mut jobs = String::new();
    for len in [10, 1000, 300_000] {
        jobs += &format!("{}\n", json!({"ann": "漢".repeat(len), "z": 1}));
        jobs += &format!("{}\n", json!({"ann": vec![7; len]}));
        jobs += &format!("{}\n", json!({"ann".repeat(len): 1}));
    }

    ok(&cluster, "push q --json", &jobs);
    let listed = ok(&cluster, "jobs q", "").out;
    assert_eq!(listed.matches("{\"ann").count(), 9, "{listed}");
}

#[test]
fn an_imported_reason_has_the_limit_of_all_others() {
    let (cluster, _node) = one();
    ok(&cluster, "push q --attempts 1", "x\n");
    let _worker = work(&cluster, &["q", "--", "false"], Stdio::null());
    until("it fails", || each(&json(&cluster, "jobs --json"), "failed") == json!([1]));

    let mut job = json(&cluster, "jobs q --export");
    job["reason"] = "r".repeat(4000).into();
    ok(&cluster, "push r --import", &format!("{job}\n"));
    assert_eq!(each(&json(&cluster, "jobs r --json"), "reason"), json!(["r".repeat(1000)]));
}
