//! What `work` writes for the lines that it reads. The tests take the place of the command, so they decide on the order.

use std::{
    io::{BufRead, BufReader, Write},
    process::{Command, Stdio},
    sync::mpsc::{Receiver, sync_channel},
    thread,
};

use serde_json::{Value, json};

use super::{Language, NODE, PYTHON, lacks_gevent};
use crate::process::{Cluster, PATIENCE, Process, until};

/// A program with pipes as its stdin and stdout.
struct Program {
    process: Process,
    lines: Receiver<String>,
    _dir: Cluster,
}

impl Program {
    /// Returns `None` if the interpreter is missing. Some programs choose their handler by the `service`.
    fn start(language: Language, name: &str, service: &str) -> Option<Self> {
        let cluster = language.install()?;
        let mut command = Command::new(language.interpreter);
        command.arg(cluster.path(&format!("{name}.{}", language.extension)));
        command.env("DCHAN_KEEP_RUNNING", "1").env("DCHAN_SERVICE", service);
        let mut process = cluster.spawn_with(&mut command, Stdio::piped(), Stdio::piped());

        let stdout = BufReader::new(process.child.stdout.take().unwrap());
        let (sender, lines) = sync_channel(16);
        thread::spawn(move || stdout.lines().try_for_each(|line| sender.send(line.unwrap())));
        Some(Self { process, lines, _dir: cluster })
    }

    /// Starts the program in each language.
    fn each(name: &str, service: &str) -> impl Iterator<Item = Self> {
        [PYTHON, NODE]
            .into_iter()
            .filter_map(move |language| Self::start(language, name, service))
    }

    fn write(&mut self, line: &Value) {
        let stdin = self.process.child.stdin.as_mut().unwrap();
        stdin.write_all(format!("{line}\n").as_bytes()).unwrap();
    }

    fn call(&mut self, id: &str, request: impl Into<Value>) {
        self.write(&json!({"id": id, "attempt": 1, "headers": {}, "job": request.into()}));
    }

    fn open_stream(&mut self, id: &str, request: &Value, credit: u32) {
        self.write(&json!({"id": id, "attempt": 1, "stream": true, "headers": {}, "job": request}));
        self.write(&json!({"id": id, "more": credit}));
    }

    fn cancel(&mut self, id: &str) {
        self.write(&json!({"id": id, "cancel": true}));
    }

    #[track_caller]
    fn read(&self) -> Value {
        let Ok(line) = self.lines.recv_timeout(PATIENCE) else {
            panic!("no line has come: {}", self.process.stderr());
        };
        line.parse().unwrap_or_else(|error| panic!("{line}: {error}"))
    }

    #[track_caller]
    fn answers(&mut self, request: &str, expected: impl Into<Value>) {
        self.call(request, request);
        assert_eq!(
            self.read(),
            json!({"id": request, "outcome": "done", "answer": expected.into()})
        );
    }

    #[track_caller]
    fn sends(&self, id: &str, items: impl IntoIterator<Item = u32>) {
        for item in items {
            assert_eq!(self.read(), json!({"id": id, "item": item}));
        }
    }

    #[track_caller]
    fn ends(&self, id: &str, outcome: &str, reason: &str) {
        let line = self.read();
        assert!(line["id"] == id && line["outcome"] == outcome, "{line}");
        assert!(line["reason"].as_str().unwrap_or_default().contains(reason), "{line}");
    }

    /// Closes stdin, and checks that the program ends without another line.
    #[track_caller]
    fn finish(mut self) {
        self.process.child.stdin.take();
        self.process.ends_with(0);
        assert_eq!(self.lines.recv_timeout(PATIENCE).ok(), None);
    }
}

#[test]
fn a_child_of_a_handler_reads_no_jobs() {
    for mut program in Program::each("handlers", "") {
        program.answers("read", ["read"]);
        program.finish();
    }
}

#[test]
fn a_child_of_a_handler_cannot_answer_on_its_stdout() {
    for mut program in Program::each("handlers", "") {
        program.call("a", "impersonate");
        program.ends("a", "refuse", "by the parent");
        assert!(program.process.stderr().contains("outcome"));
        program.finish();
    }
}

#[test]
fn a_forked_child_that_comes_back_from_the_handler_exits_without_an_answer() {
    if let Some(mut program) = Program::start(PYTHON, "handlers", "") {
        program.answers("fork", [0, 3, 1]);
        program.finish();
    }
}

#[test]
fn a_thread_that_runs_the_same_program_leaves_the_pipes_alone() {
    if let Some(mut program) = Program::start(NODE, "handlers", "") {
        program.answers("thread", [0]);
        program.finish();
    }
}

#[test]
fn a_text_with_millions_of_escapes_arrives_beside_a_long_integer() {
    for mut program in Program::each("handlers", "") {
        let text = "\n".repeat(4_000_000);
        program.call("a", json!([text, u64::MAX]));

        let line = program.read();
        assert!(line["answer"][0][0] == text);
        assert!(line["answer"][0][1].to_string().contains(&u64::MAX.to_string()));
    }
}

#[test]
fn node_turns_only_the_integers_that_it_would_round_into_strings() {
    let Some(mut program) = Program::start(NODE, "handlers", "") else {
        return;
    };

    let safe = (1_u64 << 53) - 1;
    let texts = json!(["\\", format!("\", {}, \\", u64::MAX), format!("[{}]", i64::MIN)]);
    program.call("a", json!([texts, safe, safe + 1, {"ü\"": i64::MIN}, 1e300, texts]));

    let expected =
        json!([texts, safe, (safe + 1).to_string(), {"ü\"": i64::MIN.to_string()}, 1e300, texts]);
    assert_eq!(program.read()["answer"][0], expected);
}

#[test]
fn node_refuses_a_collection_only_if_json_would_lose_it() {
    let Some(mut program) = Program::start(NODE, "handlers", "") else {
        return;
    };

    program.answers("converted", json!([{}, [1]]));
    program.call("a", "hidden");
    program.ends("a", "fail", "JSON cannot hold a Map");
}

#[test]
fn a_reason_with_half_a_character_is_valid_json() {
    for mut program in Program::each("handlers", "") {
        program.call("a", "half");
        program.ends("a", "refuse", "half");
    }
}

#[test]
fn async_handlers_share_the_event_loop_of_the_main_thread() {
    for service in ["async", "wrapped"] {
        let Some(mut program) = Program::start(PYTHON, "awaiting", service) else {
            return;
        };
        program.answers("where", [true, true]);
        program.answers("where", [true, true]);

        program.call("a", "wait");
        program.call("b", "wake");
        for _ in 0..2 {
            assert_eq!(program.read()["outcome"], "done");
        }
        program.finish();
    }
}

#[test]
fn an_awaitable_that_is_no_coroutine_runs() {
    for service in ["async", "wrapped"] {
        if let Some(mut program) = Program::start(PYTHON, "awaiting", service) {
            program.answers("query", "has run");
        }
    }
}

#[test]
fn a_coroutine_that_ignores_its_cancellation_is_interrupted() {
    if let Some(mut program) = Program::start(PYTHON, "awaiting", "async") {
        program.call("a", "hang");
        program.cancel("a");
        program.ends("a", "fail", "unfinished");
    }
}

#[test]
fn a_worker_runs_under_gevent() {
    if lacks_gevent() {
        return;
    }

    let mut program = Program::start(PYTHON, "green", "").unwrap();
    program.call("a", "linger");
    program.answers("hello", ["hello"]);
    program.cancel("a");
    program.ends("a", "fail", "unfinished");
    program.finish();
}

#[test]
fn a_generator_advances_only_with_credit_and_holds_up_no_other() {
    for service in ["plain", "async", "returning", "mixed"] {
        for mut program in Program::each("generators", service) {
            program.open_stream("a", &json!({"name": "first", "count": 100}), 1);
            program.write(&json!({"id": "a", "more": 2}));
            program.sends("a", 1..=3);

            program.open_stream("b", &json!({"name": "second", "count": 5}), 64);
            program.sends("b", 1..=5);
            program.ends("b", "done", "");
            // Credit can cross the end of its stream.
            program.write(&json!({"id": "b", "more": 1}));

            program.write(&json!({"id": "a", "more": 1}));
            program.sends("a", [4]);
            program.cancel("a");
            program.ends("a", "fail", "unfinished");

            until("it is closed", || program.process.stderr().contains("first is closed after 4 "));
            program.finish();
        }
    }
}

#[test]
fn a_generator_that_waits_is_closed_quietly_by_a_cancellation() {
    for service in ["plain", "async"] {
        for mut program in Program::each("generators", service) {
            program.open_stream("a", &json!({"name": "it", "count": 1, "then": "hang"}), 64);
            program.sends("a", [1]);
            program.cancel("a");
            program.ends("a", "fail", "unfinished");

            assert_eq!(program.process.stderr(), "it is closed after 1 items\n");
        }
    }
}

#[test]
fn a_generator_without_credit_is_closed_at_the_end_of_stdin() {
    for service in ["plain", "async"] {
        for mut program in Program::each("generators", service) {
            program.open_stream("a", &json!({"name": "it", "count": 9}), 1);
            program.sends("a", [1]);
            program.process.child.stdin.take();

            program.ends("a", "fail", "unfinished");
            program.process.ends_with(0);
            assert_eq!(program.process.stderr(), "it is closed after 1 items\n");
        }
    }
}

#[test]
fn an_exception_or_an_item_that_cannot_be_sent_fails_the_stream() {
    for service in ["plain", "async"] {
        for mut program in Program::each("generators", service) {
            for (then, reason) in [
                ("fail", "no paper"),
                ("garble", "TypeError"),
                ("collect", "TypeError"),
                ("swell", "too large"),
            ] {
                program.open_stream(then, &json!({"name": then, "count": 2, "then": then}), 64);
                program.sends(then, 1..=2);
                program.ends(then, "fail", reason);
            }
        }
    }
}

#[test]
fn a_generator_fails_without_a_stream_and_a_stream_without_a_generator() {
    for service in ["plain", "async", "returning"] {
        for mut program in Program::each("generators", service) {
            program.call("a", json!({"name": "it", "count": 1}));
            program.ends("a", "fail", "--stream");
        }
    }

    for mut program in Program::each("worker", "") {
        program.open_stream("a", &json!({"name": "Ann"}), 1);
        program.ends("a", "fail", "must yield its items");
    }
}
