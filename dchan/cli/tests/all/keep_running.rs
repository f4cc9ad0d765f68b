//! One command for many jobs or calls.

use std::{fs, process::Stdio, time::Duration};

use dchan::{Client, Node};
use futures::future::join_all;
use serde_json::json;

use crate::{
    calls::{call, serve, serve_script_once},
    process::{Cluster, Process, free_addresses, until},
    replicated::{each, json, ok, one, run, work},
    web::get,
};

const ID: &str = "00000000000000000000000000000007";

/// Shell functions. `next` reads a line into `$line`, `$id`, `$attempt` and `$job`. `say` answers.
const PRELUDE: &str = r#"
next() {
    read -r line || exit 0
    id=${line#*\"id\":\"}; id=${id%%\"*}
    attempt=${line#*\"attempt\":}; attempt=${attempt%%,*}
    job=${line##*\"job\":}; job=${job%\}}
}
say() { printf '{"id":"%s","outcome":"%s"%s}\n' "$id" "$1" "$2"; }
echo "it has started" >&2
"#;

fn worker(cluster: &Cluster, options: &[&str], script: &str) -> Process {
    let script = format!("cd '{}' || exit 1{PRELUDE}{script}", cluster.dir.path().display());
    let args = [&["q", "--keep-running"], options, &["--", "sh", "-c", &script]].concat();
    work(cluster, &args, fs::File::create(cluster.path("out")).unwrap().into())
}

fn starts(worker: &Process) -> usize {
    worker.stderr().lines().filter(|line| *line == "it has started").count()
}

fn output(cluster: &Cluster) -> String {
    fs::read_to_string(cluster.path("out")).unwrap()
}

fn wait_until_empty(cluster: &Cluster) {
    until("all jobs are done", || json(cluster, "jobs q --json") == json!([]));
}

#[test]
fn one_process_does_all_jobs_in_order_and_ends_with_its_stdin() {
    let (cluster, _node) = one();
    let jobs: String = (0..300).map(|n| format!("{n}\n")).collect();
    ok(&cluster, "push q --json", &jobs);
    let script = "trap 'echo ended' EXIT; while next; do echo $job; say done; done";
    let mut worker = worker(&cluster, &["--at-once", "16"], script);
    wait_until_empty(&cluster);
    worker.signal("-TERM");
    worker.ends_with(0);
    let lines: Vec<_> = output(&cluster).lines().map(|line| line.parse().unwrap_or(300)).collect();
    assert_eq!(lines, Vec::from_iter(0..=300));
    assert_eq!(starts(&worker), 1);
    assert!(!worker.stderr().contains("ended with"), "{}", worker.stderr());
    assert_eq!(run(&cluster, "work q --keep-running -- echo {}", "").code, 2);
}

#[test]
fn outcomes_settle_their_jobs_and_wrong_answers_settle_none() {
    let (cluster, _node) = one();
    ok(&cluster, "push q", "refuse\nsnooze\nfail\nodd\ntwice\n");
    let script = r#"while next; do case $job$attempt in
        '"refuse"1') say refuse ',"reason":"no\u001b[2J"';;
        '"snooze"1') say snooze ',"seconds":3600';;
        '"fail"1') say fail ',"reason":"busy"';;
        '"odd"1') say perhaps;;
        '"twice"1') printf 50%%; say done; say refuse;;
        *) say done;;
    esac; done"#;
    let worker = worker(&cluster, &[], script);
    let states = || each(&json(&cluster, "jobs q --json"), "state");
    until("two jobs are left", || states() == json!(["Failed", "Delayed"]));
    assert_eq!(each(&json(&cluster, "jobs q --json"), "attempts"), json!([1, 0]));
    for said in
        ["has failed: busy", "expected the outcome", "which is no proper answer", "answered twice"]
    {
        until(said, || worker.stderr().contains(said));
    }
    assert!(!worker.stderr().contains('\u{1b}'));
}

#[test]
fn a_pretty_printed_answer_settles_its_job_and_a_pretty_printed_task_does_not() {
    let (cluster, _node) = one();
    ok(&cluster, "push q", "json\npython\ntask\n");
    let script = r#"while next; do echo 'a stray {'; case $job in
        '"json"') printf '{\n  "id": "%s",\n  "answer": {\n    "a": "\\"}"\n  },\n  "outcome": "done"\n}\n' $id;;
        '"python"') printf "it's over{'id': '%s',\n 'outcome': 'done'}\n" $id;;
        *) printf '{\n  "id": "%s",\n  "job": {\n    "outcome": "done"\n  }\n}\n' $id; say refuse;;
    esac; done"#;
    let _worker = worker(&cluster, &[], script);
    let jobs = || json(&cluster, "jobs q --json");
    until("one job is left", || each(&jobs(), "state") == json!(["Failed"]));
    assert_eq!(each(&jobs(), "text"), json!(["task"]));
}

#[test]
fn an_exit_fails_only_the_jobs_that_were_read_and_not_answered() {
    let (cluster, _node) = one();
    ok(&cluster, "push q", "a\nb\nc\n");
    // The first process reads nothing. The second one leaves a child behind, which has its pipes.
    let script = r#"
        [ -e first ] || { touch first; sleep 1; exit 1; }
        [ -e second ] || { touch second; next; say done; next; echo "$job" > lost; sleep 600 & echo oh no >&2; exit 3; }
        while next; do echo "$job $attempt"; say done; done"#;
    let worker = worker(&cluster, &["--at-once", "3"], script);
    wait_until_empty(&cluster);
    until("two more jobs have run", || output(&cluster).lines().count() == 2);
    let lost = fs::read_to_string(cluster.path("lost")).unwrap();
    for line in output(&cluster).lines() {
        assert!(line.ends_with(if line.starts_with(lost.trim()) { '2' } else { '1' }), "{line}");
    }
    let said = worker.stderr();
    assert!(said.contains("sh ended with exit status 3:\nit has started\noh no"), "{said}");
    assert_eq!(said.matches("it is started again").count(), 2);
}

/// Starts `dchan work` or `dchan serve` with a script, and returns it with the address of its probes.
fn deploy(cluster: &Cluster, args: [&str; 2], script: &str) -> (Process, String) {
    let http = free_addresses::<1>().remove(0);
    let mut program = cluster.program();
    program.args(args).args(["--keep-running", "--http", &http]);
    program.args(["--listen", "127.0.0.1:0", "--peers", &cluster.founder]);
    program.args(["--", "sh", "-c", &format!("{PRELUDE}{script}")]);
    program.current_dir(cluster.dir.path());

    let process = cluster.spawn_with(&mut program, Stdio::null(), Stdio::null());
    until("it has joined", || process.stderr().contains("answers over HTTP"));
    (process, http)
}

fn readiness(http: &str) -> String {
    get(http, "/ready").last().unwrap()
}

/// Returns the problem of a command that cannot start, if `dchan top` shows one.
fn command_problem(cluster: &Cluster) -> Option<serde_json::Value> {
    let top = json(cluster, "top --json");
    let mut troubles = top["troubles"].as_array().unwrap().iter();
    troubles.find(|trouble| trouble["kind"] == "command-fails").cloned()
}

/// Fails as an import does, until the file `mended` exists.
const BROKEN_IMPORT: &str = "[ -e mended ] || { echo no module named mail >&2; exit 1; }";

#[test]
fn a_command_that_never_starts_is_not_ready_gets_no_jobs_and_is_a_problem_until_it_is_mended() {
    let (cluster, _node) = one();
    ok(&cluster, "push q", "a\nb\n");
    let script = format!("{BROKEN_IMPORT}; while next; do say done; done");
    let (broken, http) = deploy(&cluster, ["work", "q"], &script);

    until("it has been started again and again", || {
        assert!(readiness(&http).starts_with("not ready: its command"));
        starts(&broken) >= 5
    });
    assert_eq!(get(&http, "/live").next().unwrap(), "HTTP/1.1 200 OK");
    assert!(broken.stderr().contains("sh ended with exit status 1"), "{}", broken.stderr());
    assert!(!broken.stderr().contains(" ready "), "{}", broken.stderr());
    assert_eq!(each(&json(&cluster, "jobs --json"), "waiting"), json!([2]));

    let problem = until("it is a problem", || command_problem(&cluster));
    assert!(problem["why"].as_str().unwrap().contains("no module named mail"), "{problem}");
    assert_eq!(problem["includes"], json!(["no-workers"]));

    let mut healthy = worker(&cluster, &[], "while next; do echo $attempt; say done; done");
    wait_until_empty(&cluster);
    healthy.signal("-TERM");
    healthy.ends_with(0);
    assert_eq!(output(&cluster), "1\n1\n");

    fs::write(cluster.path("mended"), "").unwrap();
    ok(&cluster, "push q", "c\n");
    wait_until_empty(&cluster);
    assert_eq!(readiness(&http), "ready");
    assert_eq!(command_problem(&cluster), None);
}

#[test]
fn a_command_that_fails_late_in_its_start_takes_jobs_only_once() {
    let (cluster, _node) = one();
    ok(&cluster, "push q", "a\n");
    // The first process fails once it has the job. The others live for more than 2 s, but not as long as it did.
    let script = r#"
        [ -e first ] && { sleep 2.5; exit 1; }
        touch first; until [ -e go ]; do sleep 0.05; done; sleep 4; exit 1"#;
    let (mut broken, http) = deploy(&cluster, ["work", "q"], script);
    let state = || each(&json(&cluster, "jobs q --json"), "state");
    until("it holds the job", || state() == json!(["Running"]));

    fs::write(cluster.path("go"), "").unwrap();
    until("it has given the job back", || state() == json!(["Waiting"]));
    until("two more processes have failed", || {
        assert!(readiness(&http).starts_with("not ready: its command has ended"));
        starts(&broken) >= 4
    });
    assert_eq!(each(&json(&cluster, "jobs q --json"), "attempts"), json!([0]));

    broken.signal("-TERM");
    broken.ends_with(0);
}

#[test]
fn a_command_that_exits_when_it_is_idle_stays_ready() {
    let (cluster, _node) = one();
    let (idle, http) = deploy(&cluster, ["work", "q"], "sleep 1.5");
    until("it is ready", || readiness(&http) == "ready");
    until("it has been started again", || {
        assert_eq!(readiness(&http), "ready");
        starts(&idle) >= 3
    });
}

#[test]
fn a_server_takes_no_calls_while_its_command_cannot_start() {
    let (cluster, _node) = one();
    let script = format!("{BROKEN_IMPORT}; next; say done; rm mended");
    let (_server, http) = deploy(&cluster, ["serve", "it"], &script);

    for _ in 0..2 {
        until("it is a problem", || command_problem(&cluster));
        assert!(readiness(&http).starts_with("not ready: its command"));
        assert_eq!(run(&cluster, "call it --json --within 1s", "1").code, 6);

        fs::write(cluster.path("mended"), "").unwrap();
        until("it answers a call", || run(&cluster, "call it --json", "1").out == "null\n");
    }
}

#[test]
fn a_command_is_ended_when_a_line_passes_the_limit_and_not_at_its_end() {
    let (cluster, _node) = one();
    ok(&cluster, "push q", "a\n");
    let worker = worker(&cluster, &[], "next; head -c 70000000 /dev/zero; sleep 600");
    until("it is ended", || worker.stderr().contains("sh wrote a line of more than"));
}

#[test]
fn a_command_is_told_of_a_cancellation_and_of_its_time_limit() {
    let (cluster, _node) = one();
    ok(&cluster, &format!("push q --id {ID}"), "a\n");
    let script = r#"while next; do echo begun; next; echo "$line"; say fail; done"#;
    let mut patient = worker(&cluster, &[], script);
    until("it begins", || output(&cluster) == "begun\n");
    ok(&cluster, &format!("jobs q --cancel {ID}"), "");
    assert!(run(&cluster, &format!("jobs q --wait {ID}"), "").err.contains("was cancelled"));
    patient.signal("-TERM");
    patient.ends_with(0);
    assert_eq!(output(&cluster), format!("begun\n{{\"id\":\"{ID}\",\"cancel\":true}}\n"));

    ok(&cluster, "push q", "b\n");
    let hasty = worker(&cluster, &["--time-limit", "100ms"], script);
    until("it fails", || hasty.stderr().contains("it took longer than 100ms"));
    assert_eq!(starts(&hasty), 1);
}

#[test]
fn a_command_that_ignores_a_cancellation_is_ended_and_its_other_jobs_lose_no_attempt() {
    let (cluster, _node) = one();
    ok(&cluster, &format!("push q --id {ID}"), "a\n");
    ok(&cluster, "push q", "b\n");
    let script = r#"
        [ -e first ] || { touch first; next; next; echo begun; sleep 600; }
        while next; do echo "$job $attempt"; say done; done"#;
    let worker = worker(&cluster, &["--at-once", "2"], script);
    until("it begins", || output(&cluster) == "begun\n");
    ok(&cluster, &format!("jobs q --cancel {ID}"), "");
    wait_until_empty(&cluster);
    until("the other job has run", || output(&cluster) == "begun\n\"b\" 1\n");
    assert!(worker.stderr().contains("had not answered 5s after"));
}

#[test]
fn a_last_attempt_is_not_repeated_when_its_command_is_ended_for_another_job() {
    let (cluster, _node) = one();
    ok(&cluster, &format!("push q --id {ID}"), "a\n");
    ok(&cluster, "push q", "b\n");
    let script = "next; next; echo begun; sleep 600";
    let _worker = worker(&cluster, &["--at-once", "2"], script);
    until("it begins", || output(&cluster) == "begun\n");
    // The worker has been told that this attempt is not the last.
    ok(&cluster, "jobs q --attempts 1", "");
    ok(&cluster, &format!("jobs q --cancel {ID}"), "");
    let failed = || json(&cluster, "jobs q --state failed --json").to_string();
    until("the other job has failed", || failed().contains("because of another job"));
}

#[test]
fn a_slow_start_does_not_count_towards_the_time_limit() {
    let (cluster, _node) = one();
    ok(&cluster, "push q", "a\n");
    let script = r#"sleep 6; while next; do echo "$line"; say done; done"#;
    let mut worker = worker(&cluster, &["--time-limit", "4s"], script);
    wait_until_empty(&cluster);
    worker.signal("-TERM");
    worker.ends_with(0);
    let task: serde_json::Value = output(&cluster).parse().unwrap();
    assert_eq!(task["attempt"], 1);
    assert_eq!(task["job"], "a");
}

#[test]
fn a_caller_that_gives_up_does_not_end_a_command_that_is_starting() {
    let cluster = Cluster::start();
    let script = r#"sleep 9; while next; do case $line in *cancel*) ;; *) say done;; esac; done"#;
    let server = serve_script_once(&cluster, &format!("{PRELUDE}{script}"));
    cluster
        .run(&["call", "it", "--within", "2s"], Stdio::null(), Stdio::null())
        .wait();
    call(&cluster, &["--json", "--within", "100s"], b"1").answers(b"null\n");
    assert_eq!(starts(&server), 1);
}

#[test]
fn a_server_answers_with_json() {
    let cluster = Cluster::start();
    let script = r#"while next; do case $job in
        0) say fail ',"reason":"zero"';;
        1) say done ',"answer":25000000000000000001';;
        *) say done ",\"answer\":{\"got\":$job}";;
    esac; done"#;
    let server = serve_script_once(&cluster, &format!("{PRELUDE}{script}"));
    call(&cluster, &["--json"], b"[1]").answers(b"{\"got\":[1]}\n");
    assert!(call(&cluster, &["--json"], b"0").fails(5).contains("zero"));
    assert!(call(&cluster, &["--json"], b"1").fails(5).contains("an integer of 20 digits"));
    call(&cluster, &["--json"], b"\"a\"").answers(b"{\"got\":\"a\"}\n");
    assert_eq!(starts(&server), 1);
}

#[test]
fn the_deepest_json_can_be_called_with_and_echoed() {
    let cluster = Cluster::start();
    let script = r#"while next; do say done ",\"answer\":$job"; done"#;
    let _server = serve_script_once(&cluster, &format!("{PRELUDE}{script}"));

    let deepest = r#"{"a":"#.repeat(120) + "1" + &"}".repeat(120) + "\n";
    call(&cluster, &["--json"], deepest.as_bytes()).answers(deepest.as_bytes());
}

#[tokio::test]
async fn a_server_gets_the_calls_of_one_client_in_order_also_through_restarts() {
    let cluster = Cluster::start();
    // Each process exits after 100 calls, and leaves further ones unread.
    let script = r#"for n in $(seq 0 99); do next; say done ",\"answer\":$n"; done"#;
    let options = ["--keep-running", "--at-once", "64"];
    let _server = serve(&cluster, &options, &["sh", "-c", &format!("{PRELUDE}{script}")]);

    let node = Node::builder("127.0.0.1:0").cluster("test").peers([&cluster.founder]).join();
    let node = node.start().await.unwrap();
    let client: Client<u32, Result<u32, String>> = node.client("it").await.unwrap();
    let call = async |n| client.call(n).within(Duration::from_secs(100)).await.unwrap().unwrap();

    let positions = join_all((0..300).map(call)).await;
    assert_eq!(positions, Vec::from_iter((0..300).map(|n| n % 100)));
    node.shutdown().await.unwrap();
}
