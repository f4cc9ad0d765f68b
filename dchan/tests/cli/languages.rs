//! The programs of the page on other languages, and values that pass between them and Rust.

use std::{
    fs,
    net::{IpAddr, SocketAddr},
    process::{Command, Stdio},
    time::{Duration, SystemTime},
};

use dchan::Node;
use dchan_test_support::not_tested;
use dchan_test_support::soon;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use uuid::Uuid;

use crate::cli::{
    process::{Cluster, Process, free_addresses, until},
    replicated::{json, ok, one, work},
};

const EXAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/languages");
const TOKEN: &str = "0123456789abcdef";

/// Starts a worker of `greetings` that serves the API, and returns it with the API's URL.
fn worker_with_api(cluster: &Cluster, command: &[&str]) -> (Process, String) {
    let (http, mut program) = (free_addresses::<1>().remove(0), cluster.program());
    program.args([
        "work",
        "greetings",
        "--keep-running",
        "--listen",
        "127.0.0.1:0",
        "--http",
        &http,
    ]);
    program.args(["--peers", &cluster.founders.join(","), "--"]).args(command);
    let worker =
        cluster.spawn_with(program.env("DCHAN_HTTP_TOKEN", TOKEN), Stdio::null(), Stdio::null());
    (worker.ready(), format!("http://{http}"))
}

/// Returns whether a program is missing, and says so.
fn is_missing(program: &str) -> bool {
    let runs = Command::new(program)
        .arg("--version")
        .output()
        .is_ok_and(|it| it.status.success());
    if !runs {
        not_tested(&format!("there is no program `{program}`"));
    }
    !runs
}

fn run_examples(interpreter: &str, extension: &str) {
    let page = fs::read_to_string(format!("{EXAMPLES}/../../../docs/other-languages.md")).unwrap();
    let [worker, producer] =
        ["worker", "producer"].map(|it| format!("{EXAMPLES}/{it}.{extension}"));
    for file in [&worker, &producer] {
        assert!(page.contains(&fs::read_to_string(file).unwrap()), "the page differs from {file}");
    }
    if is_missing(interpreter) {
        return;
    }
    let (cluster, _node) = one();
    let (mut worker, url) = worker_with_api(&cluster, &[interpreter, &worker]);
    let mut push = Command::new(interpreter);
    push.args([&producer, "Änn"])
        .env("DCHAN_URL", url)
        .env("DCHAN_HTTP_TOKEN", TOKEN);
    let pushed = push.env("no_proxy", "127.0.0.1").output().unwrap();
    assert!(pushed.status.success(), "{pushed:?}");
    let id = String::from_utf8(pushed.stdout).unwrap();
    assert_eq!(ok(&cluster, &format!("jobs greetings --wait {}", id.trim()), "").out, "done\n");
    until("it greets", || worker.stderr().contains("hello Änn"));
    ok(&cluster, "push greetings --replicated --json", "{}\n");
    until("it fails", || worker.stderr().contains("attempt 1 of job"));
    worker.signal("-TERM");
    worker.ends_with(0);
    assert!(!worker.stderr().contains("started again"), "{}", worker.stderr());
}

#[test]
fn the_python_examples_work() {
    run_examples("python3", "py");
}

#[test]
fn the_node_examples_work() {
    run_examples("node", "mjs");
}

#[test]
fn a_command_does_not_inherit_the_token() {
    let (cluster, _node) = one();
    let script = "echo \"the token is ${DCHAN_HTTP_TOKEN-unset}\" >&2; cat";
    let (worker, _) = worker_with_api(&cluster, &["sh", "-c", script]);
    until("it says so", || worker.stderr().contains("the token is unset"));
}

#[test]
fn an_address_at_which_the_api_refuses_everyone_is_warned_of() {
    let (cluster, _node) = one();
    let mut program = cluster.program();
    program.args(["recv", "c", "--listen", "127.0.0.1:0", "--http", "0.0.0.0:0"]);
    program
        .args(["--peers", &cluster.founders.join(",")])
        .env("DCHAN_HTTP_TOKEN", TOKEN);
    let receiver = cluster.spawn_with(&mut program, Stdio::null(), Stdio::null()).ready();
    assert!(receiver.stderr().contains("the HTTP API refuses all requests"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_of_a_rust_program_is_shown_as_serde_json_writes_it() {
    #[derive(Clone, Serialize)]
    struct Visit {
        id: Uuid,
        from: IpAddr,
        to: Vec<SocketAddr>,
    }
    let visit = Visit {
        id: Uuid::from_u128(0x4602_a2f1 << 90),
        from: [1, 2, 3, 4].into(),
        to: vec![([5, 6, 7, 8], 9).into()],
    };
    let (cluster, _node) = one();
    let node = Node::builder("127.0.0.1:0")
        .peers(&cluster.founders)
        .join()
        .start()
        .await
        .unwrap();
    let queue = node.jobs("q").await.unwrap();
    queue.push(visit.clone()).await.unwrap();
    let listed = json(&cluster, "jobs q --json");
    assert_eq!(listed[0]["text"], serde_json::to_string(&visit).unwrap());
    assert!(ok(&cluster, "jobs q", "").out.contains(&visit.id.to_string()));

    let out = cluster.path("out");
    let next_line = |args: &[&str]| -> Value {
        let _worker = work(&cluster, args, fs::File::create(&out).unwrap().into());
        until("the job is shown", || {
            fs::read(&out).is_ok_and(|it| serde_json::from_slice::<Value>(&it).is_ok())
        });
        serde_json::from_slice(&fs::read(&out).unwrap()).unwrap()
    };
    assert_eq!(next_line(&["q", "--keep-running", "--", "cat"])["job"], json!(visit));
    node.jobs("r").await.unwrap().push(visit.clone()).await.unwrap();
    assert_eq!(next_line(&["r", "--text-forms", "--", "cat"]), json!(visit));
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_uuid_and_a_timestamp_pass_from_curl_through_rust_to_python() {
    const ECHO: &str =
        "import json; print('got', json.dumps(json.loads(input())['job']), flush=True)";
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Order {
        id: Uuid,
        at: SystemTime,
    }
    if is_missing("curl") || is_missing("python3") {
        return;
    }
    let at = SystemTime::UNIX_EPOCH + Duration::from_millis(1_800_000_000_123);
    let order = Order { id: Uuid::from_u128(0x4602_a2f1 << 90), at };
    let (cluster, _node) = one();
    let (_api, url) = worker_with_api(&cluster, &["cat"]);
    let mut curl = Command::new("curl");
    curl.args(["-fsS", "--noproxy", "*", "-H", &format!("Authorization: Bearer {TOKEN}")]);
    curl.args(["-H", "Content-Type: application/json", "-d", &json!(order).to_string()]);
    let pushed = curl.arg(format!("{url}/queues/orders/jobs")).output().unwrap();
    assert!(pushed.status.success(), "{pushed:?}");

    let node = Node::builder("127.0.0.1:0")
        .peers(&cluster.founders)
        .join()
        .start()
        .await
        .unwrap();
    let mut worker = node.worker::<Order>("orders").await.unwrap();
    let job = soon("the job", worker.recv()).await.unwrap().unwrap();
    assert_eq!(*job, order);
    node.jobs("checked").await.unwrap().push(job.clone()).await.unwrap();
    job.done();

    let (out, args) =
        (cluster.path("out"), ["checked", "--keep-running", "--", "python3", "-c", ECHO]);
    let _python = work(&cluster, &args, fs::File::create(&out).unwrap().into());
    let got = || {
        let text = fs::read_to_string(&out).ok()?;
        serde_json::from_str::<Value>(text.lines().next()?.strip_prefix("got ")?).ok()
    };
    until("Python has the job", || got().is_some());
    assert_eq!(got(), Some(json!(order)));
    node.shutdown().await.unwrap();
}
