//! A job in place of `{}` stays data.

use std::{fs, process::Stdio};

use crate::{
    process::{Cluster, until},
    replicated::{each, json, ok, one, run, work},
};

/// Waits until the queue has only so many failed jobs left, and returns their reasons.
fn reasons_of_failed(cluster: &Cluster, count: usize) -> Vec<String> {
    until("each job is done or has failed", || {
        each(&json(cluster, "jobs q --json"), "state") == serde_json::json!(vec!["Failed"; count])
    });
    serde_json::from_value(each(&json(cluster, "jobs q --json"), "reason")).unwrap()
}

#[test]
fn no_job_names_the_directory_itself_or_leaves_it() {
    let (cluster, _node) = one();
    for dir in ["cache/ann", "cache/bob", "other"] {
        fs::create_dir_all(cluster.path(dir)).unwrap();
    }
    ok(&cluster, "push q", "ann\n\n/\n../other\n");

    let each_entry = cluster.path("cache/{}").display().to_string();
    let _worker = work(&cluster, &["q", "--", "rm", "-r", &each_entry], Stdio::null());
    until("the first job has run", || !cluster.path("cache/ann").exists());

    let reasons = reasons_of_failed(&cluster, 3);
    assert!(reasons[0].contains("blank"), "{reasons:?}");
    assert!(reasons[1..].iter().all(|reason| reason.contains("directory")), "{reasons:?}");
    assert!(cluster.path("cache/bob").exists() && cluster.path("other").exists());
}

#[test]
fn a_job_begins_with_a_dash_only_after_the_end_of_the_options() {
    let (cluster, _node) = one();
    ok(&cluster, "push q", "--help\n");
    let mut worker = work(&cluster, &["q", "--", "basename", "{}"], Stdio::null());
    let reasons = reasons_of_failed(&cluster, 1);
    assert!(reasons[0].contains("`-- {}`"), "{reasons:?}");
    worker.signal("-TERM");
    worker.ends_with(0);

    let printed = cluster.path("printed");
    let stdout = fs::File::create(&printed).unwrap();
    let _worker = work(&cluster, &["q", "--", "basename", "--", "{}"], stdout.into());
    ok(&cluster, "jobs q --retry failed", "");
    until("the job has run", || fs::read_to_string(&printed).unwrap() == "--help\n");
}

#[test]
fn a_command_with_the_job_in_its_code_or_without_code_is_refused() {
    let (cluster, _node) = one();
    for (args, remedy) in [
        ("work q -- python3 -c print('{}')", "sys.argv"),
        ("serve s -- awk /{}/", "stdin"),
        ("work q -- sh -c ", "script of sh is blank"),
    ] {
        let ended = run(&cluster, args, "");
        assert!(ended.code == 2 && ended.err.contains(remedy), "{args}: {ended:?}");
    }
}
