//! The example `gateway`, with a process for each instance and each worker.

#[path = "../../../examples/gateway"]
#[allow(clippy::print_stdout, reason = "this is what it is for")]
mod example {
    pub(super) mod billing;
    pub(super) mod instance;
    mod relay;
    mod signal;
    pub(super) mod worker;
}

use std::{
    fs,
    io::{BufRead, BufReader, Write},
    net::TcpStream,
    process::{Command, Stdio},
};

use dchan_test_support::not_tested;

use self::example::{
    billing::{Bill, Ending},
    worker::{SLOTS, Token},
};
use crate::{
    process::{Cluster, PATIENCE, Process, until},
    replicated::ok,
};

const EXAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples");
/// The arguments of the example, one on each line.
const ARGUMENTS: &str = "GATEWAY_TEST_ARGUMENTS";

/// The tokens of an answer that ends well within a shutdown's 8 s.
const SHORT: u64 = 15;
/// The tokens of an answer that no test waits for.
const LONG: u64 = 5000;

#[test]
#[ignore = "an instance or a worker for the other tests, in a process of its own"]
fn program() {
    // A run of all ignored tests has no arguments for it.
    let Ok(arguments) = std::env::var(ARGUMENTS) else {
        return;
    };

    let mut args = arguments.lines().map(String::from);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    match args.next().unwrap().as_str() {
        "instance" => runtime.block_on(example::instance::run(args)).unwrap(),
        _ => runtime.block_on(example::worker::run(args)).unwrap(),
    }
}

/// The instances, which are the founders.
struct Gateway {
    instances: Vec<Process>,
    /// The HTTP address of each instance.
    http: Vec<String>,
    cluster: Cluster,
}

impl Gateway {
    fn start<const INSTANCES: usize>() -> Self {
        let cluster = Cluster::of::<INSTANCES>();
        let bills = cluster.path("bills").display().to_string();
        let mut instances = Vec::new();
        for (at, addr) in cluster.founders.iter().enumerate() {
            let data = cluster.data(at).display().to_string();
            instances.push(start(&cluster, &["instance", &bills, &data, "127.0.0.1:0", addr]));
        }

        let http = instances.iter_mut().map(|one| one.says("listening on http://")).collect();
        Self { instances, http, cluster }
    }

    fn rust_worker(&self, model: &str) -> Process {
        let mut worker = start(&self.cluster, &["worker", model]);
        worker.says("serving the model");
        worker
    }

    /// Starts the command that the example names.
    fn python_worker(&self) -> Process {
        let mut command = self.cluster.program();
        command.args("serve generate --stream --keep-running --at-once 2".split(' '));
        command.args(["--tag", "model=small", "--", "python3"]);
        command.arg(format!("{EXAMPLES}/gateway/model.py"));
        command.env("DCHAN_PEERS", self.cluster.founders.join(","));
        command.env("PYTHONPATH", format!("{EXAMPLES}/languages"));
        command.env("PYTHONDONTWRITEBYTECODE", "1");
        self.cluster.spawn_with(&mut command, Stdio::null(), Stdio::null()).ready()
    }

    /// Asks an instance for an answer whose tokens are the numbers below `tokens`, and reads the head of the response.
    fn ask(&self, at: usize, model: &str, tokens: u64) -> Answer {
        let prompt: String = (0..tokens).map(|number| format!("{number} ")).collect();
        let length = prompt.len();
        // In HTTP/1.0, a body has no chunks, and a cut connection looks like its end. Only the events tell them apart.
        let head = format!("POST /models/{model}/answers HTTP/1.0\r\ncontent-length: {length}");

        let mut socket = TcpStream::connect(&self.http[at]).unwrap();
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        socket.write_all(format!("{head}\r\n\r\n{prompt}").as_bytes()).unwrap();
        Answer::begin(BufReader::new(socket))
    }

    /// Waits for the bill of a request.
    fn bill(&self, request: &str) -> (u64, Ending) {
        let file = self.cluster.path("bills").join(request);
        let stored = until("the bill is stored", || fs::read(&file).ok());
        let bill: Bill = serde_json::from_slice(&stored).unwrap();
        (bill.tokens, bill.ending)
    }

    /// Reads the rest of an answer, which must be whole.
    #[track_caller]
    fn assert_whole(&self, mut answer: Answer, tokens: u64) {
        assert_eq!(answer.finish().as_deref(), Some("end"));
        assert_eq!(answer.tokens, tokens);
        assert_eq!(self.bill(&answer.request), (tokens, Ending::Whole));
    }

    /// Reads the rest of an answer, which must end with an error.
    #[track_caller]
    fn assert_cut(&self, mut answer: Answer) {
        assert_eq!(answer.finish().as_deref(), Some("error"));
        assert_eq!(self.bill(&answer.request), (answer.tokens, Ending::Cut));
    }
}

/// Starts the example with these arguments and the founders.
fn start(cluster: &Cluster, args: &[&str]) -> Process {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["gateway::program", "--exact", "--ignored", "--nocapture"]);
    command.env(ARGUMENTS, format!("{}\n{}", args.join("\n"), cluster.founders.join("\n")));
    cluster.spawn_with(&mut command, Stdio::null(), Stdio::piped())
}

fn lacks_python() -> bool {
    let version = Command::new("python3").arg("--version").output();
    let runs = version.is_ok_and(|ended| ended.status.success());
    if !runs {
        not_tested("there is no program `python3`");
    }
    !runs
}

/// A response, as a browser reads it.
struct Answer {
    status: u16,
    request: String,
    /// The number of tokens that have been read.
    tokens: u64,
    from: BufReader<TcpStream>,
}

impl Answer {
    fn begin(from: BufReader<TcpStream>) -> Self {
        let mut answer = Self { status: 0, request: String::new(), tokens: 0, from };
        let head = answer.next_block();
        answer.status = head[0].split(' ').nth(1).unwrap().parse().unwrap();
        answer.request = field(&head, "x-request-id").unwrap_or_default().into();
        answer
    }

    /// Reads a token, and returns the language of its worker.
    #[track_caller]
    fn next_token(&mut self) -> String {
        let event = self.next_block();
        assert_eq!((self.status, field(&event, "event")), (200, None), "{event:?}");
        self.count(field(&event, "data").unwrap()).by
    }

    /// Reads to the end, and returns the name of the event that follows the tokens, if there is one.
    fn finish(&mut self) -> Option<String> {
        loop {
            let event = self.next_block();
            if let Some(name) = field(&event, "event") {
                assert_eq!(self.next_block(), [""; 0]);
                return Some(name.into());
            }
            self.count(field(&event, "data")?);
        }
    }

    /// Checks that no token is missing or repeated.
    fn count(&mut self, data: &str) -> Token {
        let token: Token = serde_json::from_str(data).unwrap();
        assert_eq!(token.text, self.tokens.to_string());
        self.tokens += 1;
        token
    }

    /// Returns the lines of the head or of an event, and skips comments. There are none at the end of the response.
    fn next_block(&mut self) -> Vec<String> {
        let mut block = Vec::new();
        for line in (&mut self.from).lines() {
            let line = line.unwrap();
            if line.is_empty() && !block.is_empty() {
                break;
            }
            if !line.is_empty() && !line.starts_with(':') {
                block.push(line);
            }
        }
        block
    }
}

fn field<'a>(lines: &'a [String], name: &str) -> Option<&'a str> {
    lines.iter().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
}

#[test]
fn workers_in_rust_and_python_form_one_pool_and_stop_when_clients_leave() {
    if lacks_python() {
        return;
    }
    let gateway = Gateway::start::<3>();
    let _workers = [gateway.rust_worker("small"), gateway.python_worker()];
    let _large = gateway.rust_worker("large");
    assert_eq!(gateway.ask(0, "huge", 1).status, 404);

    // Each round fills all slots, so the second begins only if the first one's handlers have stopped.
    for _ in 0..2 {
        let mut answers: Vec<_> =
            (0..2 * SLOTS).map(|nth| gateway.ask(nth % 3, "small", LONG)).collect();
        let mut languages: Vec<_> = answers.iter_mut().map(Answer::next_token).collect();
        languages.sort();
        assert_eq!(languages, ["Python", "Python", "Rust", "Rust"]);
        gateway.assert_whole(gateway.ask(1, "large", 3), 3);

        for answer in answers {
            let Answer { request, from, .. } = answer;
            drop(from);
            assert!(matches!(gateway.bill(&request), (1..LONG, Ending::Cancelled)));
        }
    }
}

/// Stops a worker during two answers, and then kills its successor during a third.
fn deploy_and_kill(gateway: &Gateway, start_worker: impl Fn() -> Process) {
    let mut old = start_worker();
    let long = gateway.ask(0, "small", LONG);
    let short = gateway.ask(0, "small", SHORT);
    old.signal("-TERM");
    gateway.assert_whole(short, SHORT);

    let mut new = start_worker();
    gateway.assert_whole(gateway.ask(0, "small", 3), 3);
    gateway.assert_cut(long);
    old.ends_with(0);

    let answer = gateway.ask(0, "small", LONG);
    new.kill();
    gateway.assert_cut(answer);
}

#[test]
fn no_answer_looks_whole_after_a_deploy_or_a_kill_has_cut_it_in_rust() {
    let gateway = Gateway::start::<1>();
    deploy_and_kill(&gateway, || gateway.rust_worker("small"));
}

#[test]
fn no_answer_looks_whole_after_a_deploy_or_a_kill_has_cut_it_in_python() {
    if lacks_python() {
        return;
    }
    let gateway = Gateway::start::<1>();
    deploy_and_kill(&gateway, || gateway.python_worker());
}

#[test]
fn an_instance_that_is_stopped_ends_and_bills_its_answers() {
    let mut gateway = Gateway::start::<3>();
    let _worker = gateway.rust_worker("small");
    let long = gateway.ask(0, "small", LONG);
    let short = gateway.ask(0, "small", SHORT);

    gateway.instances[0].signal("-TERM");
    gateway.assert_whole(short, SHORT);
    gateway.assert_cut(long);
    gateway.instances[0].ends_with(0);
    gateway.assert_whole(gateway.ask(1, "small", 3), 3);
}

#[test]
fn the_answers_of_a_killed_instance_have_no_end_and_are_billed_by_the_others() {
    let mut gateway = Gateway::start::<3>();
    let _worker = gateway.rust_worker("small");
    let mut answers: Vec<_> = (0..SLOTS).map(|_| gateway.ask(0, "small", LONG)).collect();

    gateway.instances[0].kill();
    for answer in &mut answers {
        assert_eq!((answer.status, answer.finish()), (200, None));
    }

    // This stands for the ten minutes after which the bills are due.
    ok(&gateway.cluster, "jobs bills --run-now all", "");
    for answer in &answers {
        assert_eq!(gateway.bill(&answer.request), (0, Ending::Lost));
    }
    // The worker's slots are free again.
    gateway.assert_whole(gateway.ask(1, "small", 3), 3);
}
