//! Selecting jobs with `dchan jobs`: searches, exports, dry runs and actions.

use std::{
    fs::{self, File},
    process::Stdio,
};

use dchan::{Job, JobId, Node};
use serde_json::{Value, json};

use crate::{
    process::{Cluster, until},
    replicated::{Ended, each, json, ok, one, run, work},
};

const ID: JobId = JobId(0x4f2a9c00_00000000_00000000_000007e1);
/// Characters that reverse a text, mark its direction, and command a terminal.
const DISRUPTIVE: [char; 4] = ['\u{202e}', '\u{200f}', '\u{9b}', '\x1b'];

#[track_caller]
fn assert_said(ended: &Ended, code: i32, text: &str) {
    assert!(ended.code == code && ended.err.contains(text), "{ended:?}");
}

/// Runs `dchan jobs q`, which must succeed.
#[track_caller]
fn jobs(cluster: &Cluster, options: &str) -> Ended {
    ok(cluster, &format!("jobs q {options}"), "")
}

/// Returns the contents of the selected jobs.
fn texts(cluster: &Cluster, options: &str) -> Value {
    each(&json(cluster, &format!("jobs q --json {options}")), "text")
}

fn count(cluster: &Cluster, state: &str) -> u64 {
    json(cluster, "jobs --json")[0][state].as_u64().unwrap()
}

#[test]
fn actions_change_only_what_is_selected_and_the_leader_logs_who_asked() {
    let (cluster, node) = one();
    ok(&cluster, "push q --attempts 1", "503-a\n404-b\n503-c\n");
    ok(&cluster, "push q --retry-after 1h..1h", "503-d\n");
    ok(&cluster, "push q --after 7d --group g", "503-e\n");
    let _worker = work(&cluster, &["q", "--", "sh", "-c", "cat >&2; exit 1"], Stdio::null());
    until("all have failed", || count(&cluster, "failed") == 3 && count(&cluster, "delayed") == 2);
    jobs(&cluster, "--pause");

    for (action, expected) in [
        ("--retry failed", 3),
        ("--scheduled --run-now all", 1),
        ("--discard all", 5),
        ("--group g --cancel all", 1),
    ] {
        let dry_run = json(&cluster, &format!("jobs q {action} --dry-run --json"));
        assert_eq!(dry_run["count"], expected, "{action}");
    }

    let retries = jobs(&cluster, "--retrying --run-now all --dry-run");
    assert!(retries.out.contains("1 job would be made ready"), "{retries:?}");
    assert_said(&retries, 0, "spares 1 scheduled job");
    let cleared = jobs(&cluster, "--failed-for 1h --discard all");
    assert_eq!(cleared.out, "0 jobs discarded\n");
    assert!(
        cleared.err.contains("all but its age") && !cleared.err.contains("running"),
        "{cleared:?}"
    );

    assert_eq!(jobs(&cluster, "--reason 503 --retry failed").out, "2 jobs requeued\n");
    assert_eq!(jobs(&cluster, "--reason 503 --run-now all").out, "1 job made ready\n");
    let waiting = json(&cluster, "jobs q --state waiting --newer-than 1h --json");
    assert_eq!(each(&waiting, "text"), json!(["503-a", "503-c", "503-d"]));
    assert_eq!(each(&waiting, "attempts"), json!([0, 0, 1]));

    let exported = json(&cluster, "jobs q --group g --export");
    jobs(&cluster, &format!("--run-now {}", exported["id"].as_str().unwrap()));
    assert_eq!(jobs(&cluster, "--older-than 1h --discard failed").out, "0 jobs discarded\n");
    assert_eq!(jobs(&cluster, "--state failed --discard all").out, "1 job discarded\n");
    assert_eq!(jobs(&cluster, "--group g --discard waiting").out, "1 job discarded\n");

    jobs(&cluster, "--contains 503 --discard all --name ann");
    until("the leader logs it", || node.stderr().contains("queue=\"q\" jobs=3 from=\"ann (127."));

    // A leader that is killed in the midst of a large change must have named its node already.
    ok(&cluster, "push q", &"row\n".repeat(1100));
    jobs(&cluster, "--contains row --discard all --name bob");
    until("the leader logs the end", || node.stderr().contains("jobs=1100 from=\"bob"));
    assert!(node.stderr().contains("jobs discarded so far"));
}

#[test]
fn retries_and_scheduled_jobs_are_not_run_together() {
    let (cluster, _node) = one();
    ok(&cluster, "push q --retry-after 1h..1h", "retry\n");
    let _worker = work(&cluster, &["q", "--", "false"], Stdio::null());
    until("it waits for its retry", || count(&cluster, "delayed") == 1);
    jobs(&cluster, "--pause");
    ok(&cluster, "push q --after 30d", "scheduled\n");

    for options in ["", " --dry-run", " --contains e"] {
        let refused = run(&cluster, &format!("jobs q --run-now all{options}"), "");
        assert_said(&refused, 1, "--retrying or --scheduled");
    }
    assert_eq!(count(&cluster, "delayed"), 2);

    jobs(&cluster, "--scheduled --run-now all");
    assert_eq!(texts(&cluster, "--state waiting"), json!(["scheduled"]));
    assert_eq!(jobs(&cluster, "--run-now all").out, "1 job made ready\n");
}

#[test]
fn the_age_of_a_failed_job_counts_from_its_failure() {
    let (cluster, _node) = one();
    ok(&cluster, "push source", "old\n");
    let mut job = json(&cluster, "jobs source --export");
    job["pushed_at"] = "2020-01-01T00:00:00Z".into();
    job["max_attempts"] = 1.into();
    ok(&cluster, "push q --import", &job.to_string());
    ok(&cluster, "jobs source --delete", "");
    assert_eq!(texts(&cluster, "--older-than 30d"), json!(["old"]));

    let _worker = work(&cluster, &["q", "--", "false"], Stdio::null());
    until("it has failed", || count(&cluster, "failed") == 1);
    assert_eq!(jobs(&cluster, "--older-than 30d --discard failed").out, "0 jobs discarded\n");
    assert_eq!(jobs(&cluster, "--newer-than 1h --discard failed").out, "1 job discarded\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_listed_reason_of_an_undecodable_job_selects_it() {
    let (cluster, _node) = one();
    ok(&cluster, "push q --json", "\"seven\"\n");
    let node = Node::builder("127.0.0.1:0")
        .peers([&cluster.founder])
        .join()
        .start()
        .await
        .unwrap();
    let working = tokio::spawn(node.worker("q").run(async |_: Job<u32>| anyhow::Ok(())));

    // The job is offered again and again, and a list can miss it while it changes its state.
    let listed = until("the worker has said why it cannot read the job", || {
        let listed = json(&cluster, "jobs q --json")[0].clone();
        listed["why_unreadable"].is_string().then_some(listed)
    });
    assert_eq!(listed["cause"], "unreadable");
    let reason = listed["reason"].as_str().unwrap();
    until("its reason selects it", || count_with(&cluster, "--reason", reason) == 1);

    node.shutdown().await.unwrap();
    working.await.unwrap().unwrap();
}

#[test]
fn a_cause_does_not_follow_from_the_words_of_a_reason() {
    let (cluster, _node) = one();
    ok(&cluster, &format!("push q --id {ID}"), "a\n");
    let reason = "no free worker can read it";
    let answer = json!({"id": ID.to_string(), "outcome": "refuse", "reason": reason}).to_string();
    let script = "while read -r job; do echo \"$0\"; done";
    let args = ["q", "--keep-running", "--", "sh", "-c", script, &answer];
    let _worker = work(&cluster, &args, Stdio::null());
    until("it has failed", || count(&cluster, "failed") == 1);

    let listed = json(&cluster, "jobs q --json")[0].take();
    for job in [listed, json(&cluster, &format!("jobs q {ID} --json"))] {
        assert_eq!([&job["reason"], &job["cause"]], [reason, "failed"]);
    }
}

#[test]
fn any_text_is_found_and_shown_as_text() {
    let (cluster, _node) = one();
    let padding = "漢".repeat(100);
    let path = cluster.path("binary");
    fs::write(&path, b"\xff\0\x1b[2J=binary=\xfe").unwrap();
    ok(&cluster, &format!("push q --file {}", path.display()), "");
    ok(&cluster, "push q --json", "{\"version\": 7}\n{\"version\": 8}\n");
    ok(
        &cluster,
        "push q",
        &format!("{padding}<b>\"Zoë's\"</b>\n{}=large=\n", padding.repeat(2000)),
    );
    ok(&cluster, "push q --unique order-17 --header tenant=acme", "x\n");

    for text in
        ["=binary=", "\"version\":7", "<b>\"Zoë's\"</b>", "=large=", "order-17", "tenant=acme"]
    {
        let listed = jobs(&cluster, &format!("--contains {text}")).out;
        assert_eq!(listed.lines().count(), 2, "{listed}");
        assert!(listed.contains(text) && !listed.contains(DISRUPTIVE), "{listed}");
    }

    let exported = jobs(&cluster, "--contains =large= --export").out;
    assert!(exported.lines().count() == 1 && exported.len() > 600_000);
    assert_eq!(jobs(&cluster, "--contains nowhere").out, "No job matches.\n");
    assert_said(&jobs(&cluster, "--contains version --count 1"), 0, "more may match");
    assert_said(&jobs(&cluster, "--count 1"), 0, "1 of 6 waiting jobs");
}

#[test]
fn what_is_shown_of_a_job_can_be_pasted_into_its_search() {
    let (cluster, _node) = one();
    let padding = "x".repeat(90);
    let contents = format!("C:\\new\t{padding}-a.png\nC:\\new\t{padding}-b.png\nother\n");
    ok(&cluster, "push q --attempts 1", &contents);
    let script = r#"printf 'cannot\topen %s' "$(cut -f2)" >&2; exit 1"#;
    let _worker = work(&cluster, &["q", "--", "sh", "-c", script], Stdio::null());

    let reason = until("top counts the failures", || {
        let top = json(&cluster, "top --json");
        let reasons = top["channels"][0]["reasons"].as_array()?;
        let row = reasons.iter().find(|row| row["count"] == 2)?;
        Some(row["reason"].as_str()?.to_owned())
    });
    until("all have failed", || count(&cluster, "failed") == 3);
    assert!(reason.contains("<*>"), "{reason}");
    assert_eq!(count_with(&cluster, "--reason", &reason), 2);

    let list = jobs(&cluster, "--state failed").out;
    let row = list.lines().find(|line| line.contains("-a.png")).unwrap();
    let cells: Vec<_> = row.splitn(3, '\'').collect();
    assert_eq!(count_with(&cluster, "--contains", cells[1]), 2, "{row}");
    assert_eq!(count_with(&cluster, "--reason", cells[2].trim()), 1, "{row}");

    for text in ["new", "-b.png"] {
        let list = jobs(&cluster, &format!("--contains={text}")).out;
        let excerpt = list.split('\'').nth(1).unwrap();
        assert!(excerpt.contains('…'), "{list}");
        assert!(count_with(&cluster, "--contains", excerpt) > 0, "{list}");
    }

    for options in ["--contains OTHER", "--reason CANNOT --retry failed", "--reason Open --export"]
    {
        assert_said(&jobs(&cluster, options), 0, "has the text in another case");
    }
    assert_said(&jobs(&cluster, "--contains other --state waiting"), 0, "but the failed job");
}

/// Counts the jobs that an option selects, whose text may have spaces.
fn count_with(cluster: &Cluster, option: &str, text: &str) -> u64 {
    let output = cluster.path("count");
    let args = ["jobs", "q", "--dry-run", "--json", option, text];
    let mut process = cluster.run(&args, Stdio::null(), File::create(&output).unwrap().into());
    assert!(process.wait().success(), "{}", process.stderr());

    let dry_run: Value = serde_json::from_slice(&fs::read(output).unwrap()).unwrap();
    dry_run["count"].as_u64().unwrap()
}

#[test]
fn discarded_jobs_come_back_from_a_backup_as_they_were() {
    let (cluster, node) = one();
    ok(&cluster, "push q --attempts 1", "lost-failed\n");
    ok(&cluster, "push q --retry-after 1h..1h", "lost-retrying\n");
    let worker = work(&cluster, &["q", "--", "false"], Stdio::null());
    until("both have failed", || count(&cluster, "failed") == 1 && count(&cluster, "delayed") == 1);
    jobs(&cluster, "--pause");
    drop(worker);

    let large = format!("{}lost-large\n", "x".repeat(600_000));
    ok(&cluster, "push q", &format!("{large}kept\n"));
    let options =
        format!("--id {ID} --remember 1h --after 7d --group g --priority low --header a=b");
    ok(&cluster, &format!("push q --unique k {options}"), "lost-delayed\n");
    ok(&cluster, &format!("push other --batch {ID}"), "lost-member\n");
    ok(&cluster, &format!("push other --after-batch {ID}"), "follow-up\n");

    let file = cluster.path("backup").display().to_string();
    ok(&cluster, &format!("backup {file}"), "");
    let before = jobs(&cluster, "--contains lost --export").out;
    assert_eq!(jobs(&cluster, "--contains lost --discard all").out, "4 jobs discarded\n");

    let lost = jobs(&cluster, &format!("--export --from {file} --contains lost")).out;
    assert_eq!(lasting_fields(&lost), lasting_fields(&before));
    ok(&cluster, "push q --import --revive", &lost);
    let after = jobs(&cluster, "--contains lost --export").out;
    assert_eq!(lasting_fields(&after), lasting_fields(&before));
    assert!(json(&cluster, "jobs q --group g --json")[0]["due_in"].as_u64().unwrap() > 600_000);

    let others = ok(&cluster, &format!("jobs other --export --from {file}"), "");
    assert!(
        others.out.lines().count() == 1 && others.err.contains("leaves out 1 job"),
        "{others:?}"
    );
    assert_eq!(ok(&cluster, &format!("jobs --from {file}"), "").out, "other\nq\n");
    assert_said(&run(&cluster, &format!("jobs r --export --from {file}"), ""), 1, "it has 'q'");

    drop(node);
    for files in [file.clone(), cluster.data(0).display().to_string()] {
        let export = |options| jobs(&cluster, &format!("--export --from {files} {options}"));
        for (options, expected) in [
            ("--newer-than 1h", 5),
            ("--older-than 1h", 0),
            ("--state delayed", 2),
            ("--retrying", 1),
            ("--failed-for 1h", 0),
            ("--reason status", 2),
            ("--group g --contains a=b", 1),
        ] {
            assert_eq!(export(options).out.lines().count(), expected, "{files} {options}");
        }
        assert_said(&export("--contains KEPT"), 0, "has the text in another case");
    }

    let bytes = fs::read(&file).unwrap();
    fs::write(&file, &bytes[..bytes.len() - 1]).unwrap();
    assert_said(&run(&cluster, &format!("jobs q --export --from {file}"), ""), 4, "cut off");
}

/// Returns the jobs of an export, without what changes with time or with a revival.
fn lasting_fields(export: &str) -> Vec<Value> {
    let mut jobs = Vec::new();
    for line in export.lines() {
        let mut job: Value = serde_json::from_str(line).unwrap();
        job["id"].take();
        job["due_in_ms"].take();
        jobs.push(job);
    }
    jobs
}

#[test]
fn no_text_of_a_job_commands_the_terminal_and_its_content_is_not_logged() {
    let (cluster, node) = one();
    let text = String::from_iter(DISRUPTIVE);
    let push = format!("push q --id {ID} --group {text} --unique {text} --header h={text}");
    ok(&cluster, &push, &format!("secret{text}\n"));

    let answer = json!({"id": ID.to_string(), "outcome": "refuse", "reason": text}).to_string();
    let script = "while read -r job; do printf '%s\\n' \"$0\"; done";
    let args = ["q", "--name", "w\u{202e}", "--keep-running", "--", "sh", "-c", script, &answer];
    let worker = work(&cluster, &args, Stdio::null());
    until("it is refused", || worker.stderr().contains(&format!("job {ID} is refused")));
    until("it has failed", || count(&cluster, "failed") == 1);

    for command in
        ["jobs q", "jobs q 4f2a", "jobs q --json", "jobs q --export", "list --json", "top --json"]
    {
        let shown = run(&cluster, command, "").out;
        assert!(shown.contains("202e") && !shown.contains(DISRUPTIVE), "{command}: {shown:?}");
    }
    assert_eq!(
        texts(&cluster, &format!("--contains {text} --reason {text}")),
        json!([format!("secret{text}")])
    );

    // The library leaves this mark in the name of a channel as it is.
    let idle = work(&cluster, &["r\u{200f}", "--", "true"], Stdio::null());
    for log in [node.stderr(), worker.stderr(), idle.stderr()] {
        assert!(!log.contains(DISRUPTIVE) && !log.contains("secret"), "{log:?}");
    }
}

#[test]
fn a_selection_that_cannot_be_honoured_changes_nothing() {
    let (cluster, _node) = one();
    ok(&cluster, "push q", "a\n");
    for (options, code, error) in [
        ("--contains= --discard all", 2, "is empty"),
        ("--older-than= --discard all", 2, "expected a time"),
        ("--older-than 30 --discard all", 2, "needs a unit"),
        ("--older-than 2h --newer-than 1h --discard all", 2, "no job can be both"),
        ("--cancel 4f2a9c", 2, "a short id with at least 10"),
        ("--state waiting --retry failed", 2, "no job can be in such a state"),
        ("--export --from d --dry-run", 2, "has no --dry-run"),
        ("--retrying --retry failed", 2, "no job can be in such a state"),
        (&format!("--discard {ID} --dry-run"), 2, "would not limit"),
        (&format!("--batch {ID} --cancel all"), 1, "there is no batch"),
    ] {
        assert_said(&run(&cluster, &format!("jobs q {options}"), ""), code, error);
    }
    assert_eq!(count(&cluster, "waiting"), 1);
}

#[test]
fn a_running_job_has_its_worker_and_a_cancelled_batch_names_its_follow_up() {
    let (cluster, _node) = one();
    ok(&cluster, &format!("push q --attempts 1 --id {ID}"), "hangs\n");
    ok(&cluster, &format!("push q --attempts 1 --id {}", JobId(ID.0 + 1)), "hangs too\n");
    let worker = work(
        &cluster,
        &["q", "--name", "bob", "--at-once", "2", "--", "sleep", "600"],
        Stdio::null(),
    );
    until("both are at the worker", || {
        jobs(&cluster, "--state running").out.matches("bob (").count() == 2
    });
    until("a short id shows the worker", || {
        let job = json(&cluster, "jobs q 4F2A9C…07e1 --json");
        job["worker"].is_string() && job["runtime"].is_u64()
    });
    assert_said(&run(&cluster, "jobs q 4f2a9c", ""), 1, "several jobs");

    // Both are in their last attempt.
    assert_eq!(jobs(&cluster, "--state failed --export").out.lines().count(), 2);
    assert_said(&jobs(&cluster, "--contains too --discard all"), 0, "spares 1 running job");

    ok(&cluster, &format!("push q --batch {ID} --after 1h"), "1\n2\n");
    ok(&cluster, &format!("push report --after-batch {ID} --even-if-incomplete"), "end\n");
    assert_said(
        &jobs(&cluster, &format!("--batch {ID} --cancel all --dry-run")),
        0,
        &format!("of the batch {ID} may be released"),
    );
    assert_said(&jobs(&cluster, "--contains 1 --cancel all"), 0, "after the end of 1 more job");
    assert_said(&jobs(&cluster, &format!("--batch {ID} --cancel all")), 0, "is released");

    assert_eq!(jobs(&cluster, "--state running --cancel all").out, "2 jobs cancelled\n");
    until("both are stopped", || worker.stderr().matches("is stopped").count() == 2);
}

#[test]
fn a_change_without_a_selection_names_the_follow_up_that_it_fails() {
    let (cluster, _node) = one();
    for (batch, action, said) in [
        (JobId(1), "--discard all", "2 jobs discarded\n"),
        (JobId(2), "--group g --cancel all", "2 jobs cancelled\n"),
    ] {
        ok(&cluster, &format!("push q --batch {batch} --group g"), "1\n2\n");
        ok(&cluster, &format!("push report --after-batch {batch}"), "end\n");

        let ended = jobs(&cluster, action);
        assert_eq!(ended.out, said);
        assert_said(&ended, 0, &format!("in 'report' of the batch {batch} fails"));
    }

    let failed = until("both follow-ups have failed", || {
        let failed = json(&cluster, "jobs report --state failed --json");
        (failed.as_array()?.len() == 2).then_some(failed)
    });
    let forced = format!("jobs report --retry {}", failed[0]["id"].as_str().unwrap());
    assert_eq!(ok(&cluster, &forced, "").out, "1 job requeued\n");
}

#[test]
fn the_deletion_of_a_queue_names_the_follow_up_that_it_fails() {
    let (cluster, _node) = one();
    ok(&cluster, &format!("push q --batch {ID}"), "1\n2\n");
    ok(&cluster, &format!("push report --after-batch {ID}"), "end\n");

    let deleted = jobs(&cluster, "--delete");
    assert_eq!(deleted.out, "queue deleted, 2 jobs discarded\n");
    assert_said(&deleted, 0, &format!("in 'report' of the batch {ID} may fail"));
}

#[test]
fn a_short_id_from_a_list_names_the_job_to_change() {
    let (cluster, _node) = one();
    ok(&cluster, &format!("push q --after 1h --id {ID}"), "meant\n");
    ok(&cluster, &format!("push q --id {}", JobId(ID.0 + 1)), "other\n");

    assert_said(&run(&cluster, "jobs q --cancel 4f2a9c0000", ""), 1, "several jobs");
    assert_eq!(jobs(&cluster, "--run-now 4f2a9c…07e1").out, "1 job made ready\n");
    assert_eq!(jobs(&cluster, "--cancel 4f2a9c…07e1").out, "cancelled\n");
    assert_eq!(texts(&cluster, "--state waiting"), json!(["other"]));
}

#[test]
fn many_pages_are_exported_and_an_interrupted_action_says_how_far_it_came() {
    const JOBS: u64 = 10_000;
    let (cluster, _node) = one();
    ok(&cluster, "push q", &"job\n".repeat(JOBS as usize));
    assert_eq!(jobs(&cluster, "--export").out.lines().count() as u64, JOBS);

    let out = cluster.path("changed");
    let args = ["jobs", "q", "--contains", "job", "--discard", "all"];
    let mut action = cluster.run(&args, Stdio::null(), File::create(&out).unwrap().into());
    until("it has begun", || count(&cluster, "waiting") < JOBS);
    action.signal("-INT");
    let code = action.wait().code();

    // The signal may come too late, and a slow leader may leave the last page unconfirmed.
    let said = fs::read_to_string(out).unwrap();
    let left = count(&cluster, "waiting");
    assert!(code == Some(130) || left == 0, "{}", action.stderr());
    assert!(
        said == format!("{} jobs discarded\n", JOBS - left) || said.starts_with("at least"),
        "{said}"
    );
}
