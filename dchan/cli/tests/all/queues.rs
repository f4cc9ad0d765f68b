//! Jobs that wait in a queue: `push`, `jobs` and `work`.

use std::{fs, io::Write, process::Stdio};

use crate::{
    process::{Cluster, soon, until},
    replicated::run,
    work::{first_line, work_script},
};

/// Pushes these lines, and returns the end of what it says.
fn push(cluster: &Cluster, options: &[&str], jobs: &[u8]) -> String {
    let args = [&["push", "jobs"], options].concat();
    let mut push = cluster.run(&args, Stdio::piped(), Stdio::null());
    push.child.stdin.take().unwrap().write_all(jobs).unwrap();
    push.ends_with(0);
    push.stderr().lines().last().unwrap().into()
}

/// What `dchan jobs` writes.
fn jobs(cluster: &Cluster, args: &[&str]) -> String {
    let to = cluster.path("jobs");
    let out = fs::File::create(&to).unwrap();
    let mut jobs = cluster.run(&[&["jobs"], args].concat(), Stdio::null(), out.into());
    jobs.ends_with(0);
    fs::read_to_string(to).unwrap()
}

/// How many jobs are waiting, delayed, running and failed.
fn counts(cluster: &Cluster) -> [u64; 4] {
    let all: serde_json::Value = serde_json::from_str(&jobs(cluster, &["--json"])).unwrap();
    let count = |state: &str| all[0][state].as_u64().unwrap();
    ["waiting", "delayed", "running", "failed"].map(count)
}

#[test]
fn jobs_outlive_the_one_who_pushed_them_and_the_process_of_their_founder() {
    let mut cluster = Cluster::start_with_data();
    assert_eq!(push(&cluster, &[], b"one\ntwo\n"), "pushed=2 known=0 returned=0");
    assert_eq!(
        push(&cluster, &["--unique", "key", "--after", "1h"], b"later"),
        "pushed=1 known=0 returned=0"
    );
    assert_eq!(push(&cluster, &["--unique", "key"], b"again"), "pushed=0 known=1 returned=0");
    assert_eq!(counts(&cluster), [2, 1, 0, 0]);
    cluster.kill_founder();
    cluster.start_founder_with_data();
    let mut work = work_script(&cluster, &[], "echo \"$1 $DCHAN_ATTEMPT\"");
    assert_eq!([first_line(&mut work), first_line(&mut work)], ["one 1\n", "two 1\n"]);
    until("both are done", || counts(&cluster) == [0, 1, 0, 0]);
}

#[test]
fn what_has_failed_is_shown_and_can_be_tried_again() {
    let cluster = Cluster::start_with_data();
    push(&cluster, &["--attempts", "1"], b"a\x1b[2J\xff");
    assert_eq!(jobs(&cluster, &["jobs", "--pause"]), "paused\n");
    let mut work =
        work_script(&cluster, &[], "echo begun; test -e ready || { echo no paper >&2; exit 1; }");
    assert!(jobs(&cluster, &[]).contains("paused"));
    assert_eq!(counts(&cluster), [1, 0, 0, 0]);
    assert_eq!(jobs(&cluster, &["jobs", "--resume"]), "resumed\n");
    assert_eq!(first_line(&mut work), "begun\n");
    until("it has failed", || counts(&cluster) == [0, 0, 0, 1]);
    let shown = jobs(&cluster, &["jobs"]);
    assert!(shown.contains("'a\\u{1b}[2J"), "{shown}");
    assert!(shown.contains("sh ended with exit status 1: no paper"), "{shown}");
    let job = shown.lines().last().unwrap().split(' ').next().unwrap();
    fs::write(cluster.path("ready"), "").unwrap();
    assert_eq!(jobs(&cluster, &["jobs", "--retry", job]), "1 job requeued\n");
    assert_eq!(first_line(&mut work), "begun\n");
    until("it is done", || counts(&cluster) == [0; 4]);
    let none = "00000000000000000000000000000001";
    let mut retry = cluster.run(&["jobs", "jobs", "--retry", none], Stdio::null(), Stdio::null());
    retry.ends_with(1);
    assert!(retry.stderr().contains("no such job"), "{}", retry.stderr());
}

#[test]
fn a_program_gets_json_as_a_value_of_its_type() {
    #[derive(serde::Deserialize)]
    struct Mail {
        to: String,
    }

    let cluster = Cluster::start_with_data();
    assert_eq!(push(&cluster, &["--json"], br#"{"to": "ann"}"#), "pushed=1 known=0 returned=0");
    assert!(jobs(&cluster, &["jobs"]).contains(r#"'{"to":"ann"}'"#));
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let node = dchan::Node::builder("127.0.0.1:0").cluster("test").peers([&cluster.founder]);
        let node = node.join().start().await.unwrap();
        let mut mails = node.worker::<Mail>("jobs").await.unwrap();
        let mail = soon("a mail", mails.recv()).await.unwrap().unwrap();
        assert_eq!(mail.to, "ann");
        mail.done();
        node.shutdown().await.unwrap();
    });
    until("it is done", || counts(&cluster) == [0; 4]);
}

#[test]
fn without_a_data_directory_on_the_founder_push_says_what_to_start() {
    let cluster = Cluster::start();

    // A push that has waited for a leader in vain would end with 4.
    let pushed = run(&cluster, "push jobs", "one\n");
    assert_eq!(pushed.code, 3, "{pushed:?}");
    for word in [cluster.founder.as_str(), "data directory", "--data"] {
        assert!(pushed.err.contains(word), "{word}: {pushed:?}");
    }
    assert_eq!(jobs(&cluster, &[]), "There is no queue.\n");
}

#[test]
fn lines_are_queued_in_their_order_and_can_be_discarded_together() {
    let cluster = Cluster::start_with_data();
    let lines: Vec<String> = (0..1000).map(|line| line.to_string()).collect();
    push(&cluster, &[], lines.join("\n").as_bytes());
    let listed = jobs(&cluster, &["jobs", "--count", "1000", "--json"]);
    let listed: Vec<serde_json::Value> = serde_json::from_str(&listed).unwrap();
    assert_eq!(listed.iter().map(|job| job["text"].as_str().unwrap()).collect::<Vec<_>>(), lines);
    let id = listed[0]["id"].as_str().unwrap();
    let uuid = [&id[..8], &id[8..12], &id[12..16], &id[16..20], &id[20..]].join("-");
    assert_eq!(jobs(&cluster, &["jobs", "--discard", &uuid]), "1 job discarded\n");
    push(&cluster, &["--after", "1h"], b"later");
    assert_eq!(jobs(&cluster, &["jobs", "--discard", "waiting"]), "999 jobs discarded\n");
    assert_eq!(jobs(&cluster, &["jobs", "--delete"]), "queue deleted, 1 job discarded\n");
    assert_eq!(jobs(&cluster, &[]), "There is no queue.\n");
}

#[test]
fn the_options_that_chose_a_replicated_queue_are_accepted_but_not_shown() {
    let cluster = Cluster::start_with_data();
    assert_eq!(jobs(&cluster, &["jobs", "--replicate"]), "the queue exists\n");
    assert_eq!(counts(&cluster), [0; 4]);

    assert_eq!(push(&cluster, &["--replicated"], b"one"), "pushed=1 known=0 returned=0");
    assert_eq!(jobs(&cluster, &["jobs", "--replicate"]), "the queue exists\n");
    assert_eq!(counts(&cluster), [1, 0, 0, 0]);

    for command in ["push", "jobs"] {
        let help = run(&cluster, &format!("{command} --help"), "").out;
        assert!(help.contains("--timeout") && !help.contains("--replicate"), "{help}");
    }
}
