//! The programs of the page on other languages, and values that pass between them and Rust.

mod clients;
mod connections;
mod streams;
mod workers;

use std::{
    fs,
    io::{BufRead, BufReader, Read, Write},
    net::{IpAddr, SocketAddr, TcpListener, TcpStream},
    process::{Command, Stdio},
    time::{Duration, SystemTime},
};

use dchan::{JobId, Node};
use dchan_test_support::not_tested;
use dchan_test_support::soon;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use uuid::Uuid;

use crate::{
    process::{Cluster, PATIENCE, Process, free_addresses, until},
    replicated::{Ended, each, json, ok, one, run, work},
};

const EXAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/languages");
const TRIALS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/all/languages");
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

/// Returns whether Python cannot import gevent, and says so.
fn lacks_gevent() -> bool {
    let import = Command::new(PYTHON.interpreter).args(["-c", "import gevent"]).output();
    let has_it = import.is_ok_and(|it| it.status.success());
    if !has_it {
        not_tested("Python has no package `gevent`");
    }
    !has_it
}

/// A language that has a file to copy.
#[derive(Clone, Copy)]
struct Language {
    interpreter: &'static str,
    extension: &'static str,
}

const PYTHON: Language = Language { interpreter: "python3", extension: "py" };
const NODE: Language = Language { interpreter: "node", extension: "mjs" };

impl Language {
    /// Copies the examples and the programs of these tests into the directory of a cluster. Returns `None` if the
    /// interpreter is missing.
    fn install(self) -> Option<Cluster> {
        if is_missing(self.interpreter) {
            return None;
        }

        let cluster = Cluster::of::<1>();
        for entry in [EXAMPLES, TRIALS].into_iter().flat_map(|dir| fs::read_dir(dir).unwrap()) {
            let path = entry.unwrap().path();
            if path.extension().is_some_and(|extension| extension == self.extension) {
                fs::copy(&path, cluster.dir.path().join(path.file_name().unwrap())).unwrap();
            }
        }
        Some(cluster)
    }
}

/// A founder that serves the API, with the programs of one language in the directory of its cluster.
struct Site {
    founder: Process,
    cluster: Cluster,
    language: Language,
    api: String,
}

impl Site {
    /// Returns `None` if the interpreter is missing.
    fn start(language: Language) -> Option<Self> {
        let cluster = language.install()?;

        let api = free_addresses::<1>().remove(0);
        let mut founder = cluster.program();
        founder.args(cluster.args(0, &["node", "--http", &api]));
        founder.env("DCHAN_HTTP_TOKEN", TOKEN);
        let founder = cluster.spawn_with(&mut founder, Stdio::null(), Stdio::null()).ready();
        Some(Self { founder, cluster, language, api })
    }

    /// Starts `dchan work` or `dchan serve` with one of the programs.
    fn run(&self, args: &str, name: &str) -> Process {
        self.run_within(&[], args, name)
    }

    /// As [`run`](Self::run), with the program as the last arguments of another command.
    fn run_within(&self, command: &[&str], args: &str, name: &str) -> Process {
        let mut program = self.cluster.program();
        program.args(args.split(' '));
        program.args(["--listen", "127.0.0.1:0", "--peers", &self.cluster.founder, "--"]);
        program.args(command).arg(self.language.interpreter);
        self.prepare(&mut program, name);
        self.cluster.spawn_with(&mut program, Stdio::null(), Stdio::null()).ready()
    }

    /// Returns the producer, which pushes a greeting for Änn.
    fn producer(&self) -> Command {
        let mut producer = Command::new(self.language.interpreter);
        self.prepare(&mut producer, "producer");
        producer.arg("Änn");
        producer
    }

    /// Returns the program that calls one function of the file, and prints each result as a line of JSON.
    fn client(&self, function: &str, name: &str, value: &Value, options: &Value) -> Command {
        let mut client = Command::new(self.language.interpreter);
        self.prepare(&mut client, "client");
        client.args([function, name, &value.to_string(), &options.to_string()]);
        client
    }

    /// Runs a client to its end.
    fn finish(&self, client: &mut Command) -> Ended {
        let path = self.cluster.path("results");
        let results = fs::File::create(&path).unwrap();
        let mut process = self.cluster.spawn_with(client, Stdio::null(), results.into());

        let code = process.wait().code().unwrap();
        Ended { code, out: fs::read_to_string(path).unwrap(), err: process.stderr() }
    }

    /// Adds the path of a program, and the variables for its pushes.
    fn prepare(&self, command: &mut Command, name: &str) {
        command.arg(self.cluster.path(&format!("{name}.{}", self.language.extension)));
        command.env("DCHAN_URL", format!("http://{}", self.api));
        command.env("DCHAN_PUSH_TOKEN", TOKEN);
        command.env("no_proxy", "127.0.0.1").env_remove("PYTHONUNBUFFERED");
    }

    /// Pushes a job with one attempt, and waits for its end.
    fn ending_of(&self, queue: &str, job: &str) -> Ended {
        let id = JobId(1).child(job);
        let push = format!("push {queue} --json --attempts 1 --id {id} --remember 1h");
        ok(&self.cluster, &push, job);
        run(&self.cluster, &format!("jobs {queue} --wait {id}"), "")
    }
}

/// Parses what a client has printed.
fn results(ended: &Ended) -> Vec<Value> {
    ended.out.lines().map(|line| line.parse().unwrap()).collect()
}

#[test]
fn the_page_shows_the_examples() {
    let page = fs::read_to_string(format!("{EXAMPLES}/../../../docs/other-languages.md")).unwrap();
    for name in ["worker", "producer", "speller", "reader"] {
        for extension in ["py", "mjs"] {
            let program = fs::read_to_string(format!("{EXAMPLES}/{name}.{extension}")).unwrap();
            assert!(page.contains(&program), "the page differs from {name}.{extension}");
        }
    }
}

#[test]
fn the_examples_work() {
    for site in [PYTHON, NODE].into_iter().filter_map(Site::start) {
        let mut worker = site.run("work greetings --keep-running", "worker");
        let pushed = site.producer().output().unwrap();
        assert!(pushed.status.success(), "{pushed:?}");

        let id = String::from_utf8(pushed.stdout).unwrap();
        let wait = format!("jobs greetings --wait {}", id.trim());
        assert_eq!(ok(&site.cluster, &wait, "").out, "done\n");
        until("it greets", || worker.stderr().contains("hello Änn"));

        worker.signal("-TERM");
        worker.ends_with(0);
        assert!(!worker.stderr().contains("ended with"), "{}", worker.stderr());
    }
}

#[test]
fn without_keep_running_a_worker_completes_no_job_and_names_the_option() {
    for site in [PYTHON, NODE].into_iter().filter_map(Site::start) {
        let _worker = site.run("work q", "worker");
        let ended = site.ending_of("q", r#"{"id": 7, "name": "Ann"}"#);
        assert!(
            ended.code == 1 && ended.err.contains("needs the option --keep-running"),
            "{ended:?}"
        );

        // The last command of a pipe hides the exit status of the others.
        let _piped = site.run_within(&["sh", "-c", r#""$@" | cat"#, "sh"], "work piped", "worker");
        let ended = site.ending_of("piped", r#"{"id": 7, "name": "Ann"}"#);
        assert_eq!(ended.code, 1, "{ended:?}");
    }
}

#[test]
fn what_a_handler_does_decides_the_outcome_and_shows_in_the_log() {
    for site in [PYTHON, NODE].into_iter().filter_map(Site::start) {
        let worker = site.run("work q --keep-running --at-once 2", "handlers");
        for (job, reason) in
            [("fail", "no paper"), ("leave", "no way"), ("yield", "generator"), ("refuse", "never")]
        {
            let ended = site.ending_of("q", &format!("\"{job}\""));
            assert!(ended.code == 1 && ended.err.contains(reason), "{ended:?}");
        }
        until("the traceback names the function", || worker.stderr().contains("explode"));
        until("the refusal is logged", || worker.stderr().contains("is refused: never"));

        ok(&site.cluster, "push q", "snooze\n");
        let delayed = || json(&site.cluster, "jobs q --json --state delayed");
        until("it snoozes", || each(&delayed(), "attempts") == json!([0]));

        // Neither of these ends before the other has begun.
        ok(&site.cluster, "push q", "meet\n");
        assert_eq!(site.ending_of("q", r#""meet""#).out, "done\n");

        assert_eq!(site.ending_of("q", r#""push""#).out, "done\n");
        assert_eq!(each(&json(&site.cluster, "jobs a/b --json"), "text"), json!(["mail"]));
        assert!(!worker.stderr().contains("started again"), "{}", worker.stderr());
    }
}

#[test]
fn a_handler_that_returns_after_its_time_limit_has_not_completed_its_job() {
    for site in [PYTHON, NODE].into_iter().filter_map(Site::start) {
        let worker = site.run("work q --keep-running --time-limit 200ms", "handlers");
        let ended = site.ending_of("q", r#""linger""#);
        let reason = "it took longer than 200ms: the handler may have left it unfinished";
        assert!(ended.code == 1 && ended.err.contains(reason), "{ended:?}");
        until("its print shows while it runs", || worker.stderr().contains("begins linger"));
    }
}

#[test]
fn a_handler_answers_calls_and_gets_their_values_unharmed() {
    for site in [PYTHON, NODE].into_iter().filter_map(Site::start) {
        let _server = site.run("serve it --keep-running", "handlers");
        let reply = |request: &str| ok(&site.cluster, "call it --json", request).out;

        // It takes several reads of a pipe, and has what some readers take for the end of a line.
        let text = json!("ä\u{2028}\"9007199254740993\r\n".repeat(20_000));
        assert!(reply(&text.to_string()).parse::<Value>().unwrap() == json!([text]));
        assert!(reply("9007199254740993").contains("9007199254740993"));
    }
}

/// Reads a request or a response of HTTP/1.1 that states its length.
fn read_message(from: &TcpStream) -> String {
    from.set_read_timeout(Some(PATIENCE)).unwrap();
    let mut from = BufReader::new(from);
    let mut message = String::new();
    while !message.ends_with("\r\n\r\n") {
        assert_ne!(from.read_line(&mut message).unwrap(), 0, "{message}");
    }

    let head = message.to_lowercase();
    let len = head.lines().find_map(|line| line.strip_prefix("content-length: ")).unwrap();
    from.take(len.parse().unwrap()).read_to_string(&mut message).unwrap();
    message
}

#[test]
fn a_push_whose_response_is_lost_adds_one_job_and_is_remembered_for_minutes() {
    const BAD_GATEWAY: &str = "HTTP/1.1 502 \r\ncontent-length: 0\r\nconnection: close\r\n\r\n";

    for site in [PYTHON, NODE].into_iter().filter_map(Site::start) {
        let proxy = TcpListener::bind("127.0.0.1:0").unwrap();
        proxy.set_nonblocking(true).unwrap();
        let mut producer = site.producer();
        producer.env("DCHAN_URL", format!("http://{}", proxy.local_addr().unwrap()));
        let mut producer = site.cluster.spawn_with(&mut producer, Stdio::null(), Stdio::null());

        for replacement in [Some(""), Some(BAD_GATEWAY), None] {
            let (mut client, _) = until("an attempt", || proxy.accept().ok());
            client.set_nonblocking(false).unwrap();
            let request = read_message(&client);
            assert!(request.starts_with("POST /queues/greetings/jobs?remember=5m "), "{request}");

            let mut api = TcpStream::connect(&site.api).unwrap();
            api.write_all(request.as_bytes()).unwrap();
            let response = read_message(&api);
            assert!(response.starts_with("HTTP/1.1 20"), "{response}");
            client.write_all(replacement.unwrap_or(&response).as_bytes()).unwrap();
        }

        producer.ends_with(0);
        assert_eq!(each(&json(&site.cluster, "jobs --json"), "waiting"), json!([1]));
    }
}

#[test]
fn a_push_that_is_refused_says_why_and_is_not_repeated() {
    for site in [PYTHON, NODE].into_iter().filter_map(Site::start) {
        for (token, why) in [("another-token-0123456", "status 401"), ("", "a push needs")] {
            let pushed = site.producer().env("DCHAN_PUSH_TOKEN", token).output().unwrap();
            let said = String::from_utf8(pushed.stderr).unwrap();
            assert!(!pushed.status.success() && said.contains(why), "{said}");
            assert!(!said.contains("is tried again"), "{said}");
        }
    }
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
