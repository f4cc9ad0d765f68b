//! Backups through pipes and links, restores of single queues, and what an import keeps.

use std::{
    fs,
    io::{self, Write},
    os::unix::fs::symlink,
    process::Stdio,
};

use serde_json::{Map, Value, json};

use crate::{
    process::{Cluster, Process},
    replicated::{each, json, ok, one, run},
};

const HOUR_MS: u64 = 3_600_000;

/// Returns a cluster with two jobs in the queue `a` and one in `b`, and the path of their backup.
fn backed_up() -> (Cluster, Process, String) {
    let (cluster, node) = one();
    ok(&cluster, "push a", "1\n2\n");
    ok(&cluster, "push b", "3\n");

    let file = cluster.path("backup").display().to_string();
    ok(&cluster, &format!("backup {file}"), "");
    (cluster, node, file)
}

#[test]
fn a_deleted_queue_is_restored_beside_the_others() {
    let (cluster, _node, file) = backed_up();
    ok(&cluster, "jobs a --delete", "");
    ok(&cluster, "push b", "4\n");

    let all = run(&cluster, &format!("restore {file}"), "");
    assert!(all.code == 1 && all.err.contains("--queue NAME"), "{all:?}");
    let unknown = run(&cluster, &format!("restore {file} --queue a --queue c"), "");
    assert!(unknown.code == 1 && unknown.err.contains("is not in the backup"), "{unknown:?}");

    let restored = ok(&cluster, &format!("restore {file} --queue a"), "").out;
    assert!(restored.contains("1 queue with 2 jobs"), "{restored}");
    assert_eq!(each(&json(&cluster, "jobs --json"), "paused"), json!([true, false]));

    ok(&cluster, "restore --resume", "");
    assert_eq!(each(&json(&cluster, "jobs a --json"), "text"), json!(["1", "2"]));
    assert_eq!(each(&json(&cluster, "jobs b --json"), "text"), json!(["3", "4"]));
}

#[test]
fn a_check_needs_no_cluster() {
    let (cluster, node, file) = backed_up();
    drop(node);

    let checked = ok(&cluster, &format!("restore {file} --check"), "").out;
    assert!(
        checked.contains("2 queues with 3 jobs") && checked.ends_with("  a\n  b\n"),
        "{checked}"
    );

    let bytes = fs::read(&file).unwrap();
    fs::write(&file, &bytes[..bytes.len() - 1]).unwrap();
    let cut = run(&cluster, &format!("restore {file} --check --queue a"), "");
    assert!(cut.code == 1 && cut.err.contains("cut off"), "{cut:?}");
}

#[test]
fn a_compressed_backup_is_refused_with_the_way_to_restore_it() {
    let (cluster, _node) = one();
    let file = cluster.path("backup.gz");
    // What gzip makes of an empty file.
    fs::write(&file, b"\x1f\x8b\x08\0\0\0\0\0\0\x03\x03\0\0\0\0\0\0\0\0\0").unwrap();

    let refused = run(&cluster, &format!("restore {}", file.display()), "");
    assert!(refused.code == 1 && refused.err.contains("gunzip"), "{refused:?}");
}

#[test]
fn a_backup_goes_through_a_pipe() {
    let (old, _node, _) = backed_up();
    let (new, _node) = one();

    let (from, to) = io::pipe().unwrap();
    let mut backup = old.run(&["backup", "-"], Stdio::null(), to.into());
    let mut restore = new.run(&["restore", "-"], from.into(), Stdio::null());
    backup.ends_with(0);
    restore.ends_with(0);
    assert!(backup.stderr().contains("backed up 2 queues"), "{}", backup.stderr());
    assert_eq!(each(&json(&new, "jobs --json"), "waiting"), json!([2, 1]));

    let (from, mut to) = io::pipe().unwrap();
    to.write_all(&fs::read(old.path("backup")).unwrap()).unwrap();
    drop(to);
    new.run(&["restore", "/dev/stdin", "--check"], from.into(), Stdio::null())
        .ends_with(0);

    for entry in [old, new].iter().flat_map(|cluster| fs::read_dir(cluster.dir.path()).unwrap()) {
        let path = entry.unwrap().path();
        assert!(path.extension().is_none_or(|extension| extension != "part"), "{path:?}");
    }
}

#[test]
fn a_pipe_that_has_no_backup_is_refused_before_its_end() {
    let (cluster, _node, file) = backed_up();
    let mut damaged = fs::read(file).unwrap();
    *damaged.last_mut().unwrap() ^= 1;

    for (input, reason) in
        [(&b"This is a database dump.\n"[..], "no backup"), (&damaged, "damaged")]
    {
        // The pipe stays open, as if more were to come.
        let (from, mut to) = io::pipe().unwrap();
        to.write_all(input).unwrap();

        let mut restore = cluster.run(&["restore", "-"], from.into(), Stdio::null());
        restore.ends_with(1);
        assert!(restore.stderr().contains(reason), "{}", restore.stderr());
    }
}

#[test]
fn an_import_keeps_the_causes_and_the_ages_of_failures() {
    let (cluster, _node) = one();
    ok(&cluster, "push old", "1\n2\n3\n4\n");
    let exported = ok(&cluster, "jobs old --export", "").out;

    // The first job has failed in its handler, with the words of a lost worker. The last one was snoozed for a short time.
    let pasts = [
        json!({"state": "Failed", "reason": "the process that had it is gone", "cause": "failed", "failed_at": "2020-01-31T12:00:00Z"}),
        json!({"state": "Failed", "reason": "no", "cause": "incomplete_batch", "failed_at": "2100-01-31T12:00:00Z"}),
        json!({"state": "Delayed", "due_in_ms": HOUR_MS, "reason": "gone", "cause": "worker_lost", "lost_again": true, "retrying": true}),
        json!({"state": "Delayed", "due_in_ms": HOUR_MS, "retry_after_ms": [HOUR_MS, HOUR_MS], "reason": "no", "cause": "failed", "retrying": false}),
    ];
    let mut input = String::new();
    for (line, past) in exported.lines().zip(&pasts) {
        let mut job: Map<String, Value> = serde_json::from_str(line).unwrap();
        job.extend(past.as_object().unwrap().clone());
        input += &format!("{}\n", Value::Object(job));
    }
    ok(&cluster, "push new --import", &input);

    let backup = cluster.path("backup").display().to_string();
    ok(&cluster, &format!("backup {backup}"), "");
    for source in [String::new(), format!(" --from {backup}")] {
        let export = |options| ok(&cluster, &format!("jobs new --export{source}{options}"), "").out;
        let jobs: Vec<Value> = export("").lines().map(|line| line.parse().unwrap()).collect();
        assert_eq!(jobs.len(), pasts.len());
        for (job, past) in jobs.iter().zip(&pasts) {
            for field in ["state", "reason", "cause", "lost_again", "retrying", "failed_at"] {
                assert_eq!(job[field], past[field], "{field} of {job}");
            }
        }

        for (options, at) in
            [(" --state failed --older-than 52w", 0), (" --retrying", 2), (" --scheduled", 3)]
        {
            let selected: Value = export(options).parse().unwrap();
            assert_eq!(selected["id"], jobs[at]["id"], "{options}{source}");
        }
    }
}

#[test]
fn a_backup_follows_a_link() {
    let (cluster, _node, _) = backed_up();
    symlink("target", cluster.path("link")).unwrap();

    ok(&cluster, &format!("backup {}", cluster.path("link").display()), "");
    assert!(cluster.path("link").is_symlink() && cluster.path("target").is_file());
}

#[cfg(target_os = "linux")]
#[test]
fn a_backup_that_is_written_does_not_fail() {
    let (cluster, _node, file) = backed_up();
    let full = fs::File::create("/dev/full").unwrap();
    let mut backup = cluster.run(&["backup", &file], Stdio::null(), full.into());
    backup.ends_with(0);
    assert!(backup.stderr().contains("backed up"), "{}", backup.stderr());

    // strace plays a file system that cannot fsync a directory.
    let mut strace = std::process::Command::new("strace");
    strace.args([
        "-f",
        "-o",
        "/dev/null",
        "-e",
        "trace=fsync",
        "-e",
        "inject=fsync:error=EINVAL",
        "-P",
    ]);
    strace.arg(fs::canonicalize(cluster.dir.path()).unwrap());
    if !std::process::Command::new("strace")
        .args(["-o", "/dev/null", "true"])
        .status()
        .is_ok_and(|it| it.success())
    {
        return dchan_test_support::not_tested("`strace` does not work here");
    }

    strace.args([env!("CARGO_BIN_EXE_dchan"), "backup", &file, "--peers", &cluster.founder]);
    let mut backup = cluster.spawn_with(&mut strace, Stdio::null(), Stdio::null());
    backup.ends_with(0);
    assert!(backup.stderr().contains("cannot be fsynced"), "{}", backup.stderr());
}
