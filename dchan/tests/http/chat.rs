//! The example `chat`, with a process for each instance.

#[path = "../../examples/chat.rs"]
#[allow(dead_code, reason = "`main` is for those who run it by hand")]
mod example;

use std::{
    fs,
    net::SocketAddr,
    process::{Command, Stdio},
};

use dchan::Node;
use dchan_test_support::{ClusterDir, Process, free_addresses, until, until_blocking};
use serde_json::json;

use crate::http::client::{Answer, Events, ask, get, send};

/// The arguments of the example, one on each line.
const ARGUMENTS: &str = "CHAT_TEST_ARGUMENTS";
const HOST: &str = "host: localhost";

#[test]
#[ignore = "an instance for the other tests, in a process of its own"]
fn instance() {
    // A run of all ignored tests has no arguments for it.
    let Ok(arguments) = std::env::var(ARGUMENTS) else {
        return;
    };
    let running = example::run(arguments.lines().map(String::from));
    tokio::runtime::Runtime::new().unwrap().block_on(running).unwrap();
}

struct Chat {
    processes: Vec<Process>,
    /// The HTTP address of each process.
    http: Vec<SocketAddr>,
    founders: Vec<String>,
    dir: ClusterDir,
}

impl Chat {
    fn start() -> Self {
        let dir = ClusterDir::default();
        let founders = free_addresses::<3>();

        let mut processes = Vec::new();
        for (at, addr) in founders.iter().enumerate() {
            let database = dir.path().join("db").display().to_string();
            let data = dir.data(at).display().to_string();
            let mut arguments = vec![database, data, "127.0.0.1:0".into(), addr.clone()];
            arguments.extend(founders.clone());

            let mut command = Command::new(std::env::current_exe().unwrap());
            command.args(["http::chat::instance", "--exact", "--ignored", "--nocapture"]);
            command.env(ARGUMENTS, arguments.join("\n")).stdout(Stdio::piped());
            processes.push(dir.start(&mut command));
        }

        let mut http = Vec::new();
        for process in &mut processes {
            http.push(process.says("listening on http://").parse().unwrap());
        }
        Self { processes, http, founders, dir }
    }

    fn ask(&self, at: usize, request: &str, body: &str) -> Answer {
        ask(self.http[at], request, &[HOST], body)
    }

    fn follow(&self, at: usize, room: &str) -> Events {
        Events::of(send(self.http[at], &format!("GET /rooms/{room}/messages"), &[HOST], ""))
    }

    fn say(&self, at: usize, room: &str, text: &str) {
        assert_eq!(self.ask(at, &format!("POST /rooms/{room}/messages"), text).status, 200);
    }

    fn title(&self, at: usize, room: &str) -> String {
        get(self.http[at], &format!("/rooms/{room}/title")).text().into()
    }

    fn set_title(&self, at: usize, room: &str, title: &str) {
        assert_eq!(self.ask(at, &format!("PUT /rooms/{room}/title"), title).status, 200);
    }
}

#[test]
fn rooms_caches_and_replies_span_the_instances() {
    let mut chat = Chat::start();

    // A member gets what is said on another instance right after it has joined, and nothing of other rooms.
    for round in 0..30 {
        let room = format!("room-{round}");
        let mut member = chat.follow(round % 3, &room);
        let text = format!("{round}\n\nevent: gap\r\n");
        chat.say((round + 1) % 3, "other", "not for this room");
        chat.say((round + 1) % 3, &room, &text);
        assert_eq!(member.next_message(), json!(text));
    }

    // No name of a room is a wildcard, or leads out of the database.
    for room in ["*", "%3E", "rust.*", "..%2Frust"] {
        let mut member = chat.follow(0, room);
        chat.say(1, "rust", "not for this room");
        chat.say(1, "rust.de", "not for this room");
        chat.say(1, room, room);
        assert_eq!(member.next_message(), room);
    }
    assert_eq!(chat.title(1, "..%2Frust"), "../rust");
    chat.set_title(0, "..%2Frust", "Dots");
    until_blocking("the title is invalidated", || chat.title(1, "..%2Frust") == "Dots");
    assert!(!chat.dir.path().join("rust").exists());

    // A change behind the back of the instances shows that they answer from their caches.
    for at in 0..3 {
        assert_eq!(chat.title(at, "rust"), "rust");
    }
    fs::write(chat.dir.path().join("db/rust"), "unannounced").unwrap();
    assert_eq!(chat.title(1, "rust"), "rust");

    chat.set_title(0, "rust", "Crabs");
    assert_eq!(chat.title(0, "rust"), "Crabs");
    for at in 1..3 {
        until_blocking("the title is invalidated", || chat.title(at, "rust") == "Crabs");
    }

    for round in 0..30 {
        let answer = chat.ask(round % 3, "POST /translations", &format!("hello {round}"));
        assert_eq!(answer.text(), format!("HELLO {round}"));
    }

    // An instance stops although it has a member, and the others go on.
    let _leaving = chat.follow(0, "rust");
    let mut staying = chat.follow(1, "rust");
    chat.processes[0].signal("-TERM");
    chat.processes[0].ends_with(0);
    chat.say(2, "rust", "still here");
    assert_eq!(staying.next_message(), "still here");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_instance_that_was_frozen_clears_its_cache_and_tells_its_members() {
    let chat = Chat::start();
    let observer = Node::builder("127.0.0.1:0").founders(chat.founders.clone()).join();
    let observer = observer.start().await.unwrap();
    let changes = dchan::Namespace::new("title-changes").unwrap();
    let subscribers = || observer.view().borrow().receivers_of(&changes).count();
    until("the observer sees all instances", || subscribers() == 3).await;

    let mut member = chat.follow(2, "rust");
    assert_eq!(chat.title(2, "rust"), "rust");
    chat.processes[2].signal("-STOP");
    until("the frozen instance is out of the view", || subscribers() == 2).await;

    // No event names this room, so only the gap can remove its title.
    fs::write(chat.dir.path().join("db/rust"), "Crabs").unwrap();
    chat.processes[2].signal("-CONT");
    until("the cache is cleared", || chat.title(2, "rust") == "Crabs").await;
    assert_eq!(member.next_event(), "event: gap\ndata: {}");

    observer.shutdown().await.unwrap();
}
