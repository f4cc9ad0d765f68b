//! The proofs of stored data that need the command: the exports of all releases are imported, and their files are
//! exported. The data is in `tests/stored`.

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    process::Stdio,
};

use serde_json::{Value, json};

use crate::process::Cluster;

/// What a job's line has only at the moment of its export.
const TIMES: [&str; 2] = ["due_in_ms", "expires_in_ms"];

#[test]
fn the_exports_of_all_releases_are_imported_whole() {
    let cluster = Cluster::of::<1>();
    let _founder = cluster.node(0).ready();

    let files = [
        "0.4.0/export.jsonl",
        "0.5.0/export.jsonl",
        "0.6.0/export.jsonl",
        "0.8.0/log-states.jsonl",
        "0.8.0/log-stock.jsonl",
        "0.8.0/local/keeper/mails.jsonl",
    ];
    for (number, file) in files.into_iter().enumerate() {
        let queue = format!("queue-{number}");
        let input = File::open(recorded(file)).unwrap();
        cluster
            .run(&["push", &queue, "--import"], input.into(), Stdio::null())
            .ends_with(0);

        let output = File::create(cluster.path("export")).unwrap();
        cluster
            .run(&["jobs", &queue, "--export"], Stdio::null(), output.into())
            .ends_with(0);
        let found = lines(&fs::read_to_string(cluster.path("export")).unwrap());
        assert_same_jobs(&found, file);
    }
}

#[test]
fn the_founders_and_the_backup_of_0_8_are_exported() {
    for source in ["0.8.0/one", "0.8.0/backup"] {
        for place in ["checkpoint", "log"] {
            for name in ["states", "schedules", "stock", "rows"] {
                let found = export(source, &format!("{place}/{name}"));
                assert_same_jobs(&found, &format!("0.8.0/{place}-{name}.jsonl"));
            }
        }
    }
}

#[test]
fn the_local_queues_of_0_8_are_exported() {
    for (source, queue, file) in [
        ("keeper/node", "mails", "keeper/mails.jsonl"),
        ("keeper/node", "Print/A4", "keeper/print.jsonl"),
        ("program/node/queues/mails", "mails", "program/mails.jsonl"),
        ("torn/node", "mails", "torn/mails.jsonl"),
        ("segments/node", "mails", "segments/mails.jsonl"),
        ("two-homes/node-0", "mails", "two-homes/node-0-mails.jsonl"),
        ("two-homes/node-1", "mails", "two-homes/node-1-mails.jsonl"),
    ] {
        let found = export(&format!("0.8.0/local/{source}"), queue);
        assert_same_jobs(&found, &format!("0.8.0/local/{file}"));
    }
}

/// Node 2 has only copies. It has two of each job of `taken`: one from node 0, which is marked as taken over, and one
/// from node 1, which has done that.
#[test]
fn copies_are_exported_unless_they_were_taken_over() {
    for name in ["held", "taken"] {
        let found = export("0.8.0/local/copies/node-2", name);
        assert_same_jobs(&found, &format!("0.8.0/local/copies/node-1-{name}.jsonl"));
    }

    // The copies of `taken` have arrived in this order.
    for (name, ids) in [("held", [41, 42]), ("taken", [32, 31])] {
        let found = export("0.3.0/copies/node-2", name);
        let found_ids: Vec<_> = found.iter().map(|job| job["id"].clone()).collect();
        assert_eq!(found_ids, ids.map(|id| json!(format!("{id:032x}"))));
        assert!(found.iter().all(|job| job["headers"] == json!({"tenant": "acme"})), "{found:?}");
    }
}

fn recorded(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../../tests/stored/directories")
        .join(path)
}

/// Exports a queue from a copy of a recorded file or directory, without a cluster.
fn export(source: &str, queue: &str) -> Vec<Value> {
    // The directories above a local queue say what it is.
    let cluster = Cluster::of::<1>();
    let path = cluster.path(source);
    copy(&recorded(source), &path);

    let mut command = cluster.program();
    let output = command.args(["jobs", queue, "--export", "--from"]).arg(path).output().unwrap();
    assert!(output.status.success(), "{queue} in {source}: {output:?}");
    lines(&String::from_utf8(output.stdout).unwrap())
}

fn copy(from: &Path, to: &Path) {
    if from.is_dir() {
        for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
            copy(&entry.path(), &to.join(entry.file_name()));
        }
    } else {
        fs::create_dir_all(to.parent().unwrap()).unwrap();
        fs::copy(from, to).unwrap();
    }
}

fn lines(text: &str) -> Vec<Value> {
    text.lines().map(|line| line.parse().unwrap()).collect()
}

/// Asserts that these are the jobs of a recorded export, in its order, and with all its fields.
#[track_caller]
fn assert_same_jobs(found: &[Value], file: &str) {
    let expected = lines(&fs::read_to_string(recorded(file)).unwrap());
    assert_eq!(found.len(), expected.len(), "{file}: {found:?}");

    for (found, expected) in found.iter().zip(&expected) {
        let context = format!("job {} of {file}", expected["id"]);
        let was_running = expected["state"] == "Running";

        for (name, value) in expected.as_object().unwrap() {
            if TIMES.contains(&name.as_str()) {
                // A delay goes on while its files lie on a disk, and a backup's job is due by the clock.
                let time = value.as_u64().unwrap();
                let left = found[name].as_u64().unwrap();
                assert!((time / 2..=time + 1000).contains(&left), "{name} of {context}: {left}");
            } else if was_running && ["state", "attempts", "reason"].contains(&name.as_str()) {
                // Its worker is gone, so it is to run again.
                let state = found["state"].as_str().unwrap();
                assert!(["Running", "Waiting"].contains(&state), "{context}: {found}");
            } else {
                assert_eq!(&found[name], value, "{name} of {context}");
            }
        }
    }
}
