//! The command line and programs in Rust, which have types of their own.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    net::IpAddr,
    path::PathBuf,
    process::Stdio,
};

use dchan::{Node, Receiver, Worker};
use serde::{Deserialize, Serialize};

use crate::{
    calls::{call, serve_script},
    process::{Cluster, Process, soon},
    work::{first_line, send, work_script},
};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Order {
    customer: Customer,
    item: String,
    #[serde(default = "one")]
    count: u32,
    note: Option<String>,
    #[serde(default)]
    state: State,
    #[serde(default)]
    prices: BTreeMap<u16, f32>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Customer {
    id: u64,
    from: Option<IpAddr>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
enum State {
    #[default]
    New,
    Paid {
        by: String,
    },
    Moved(i32, i32),
}

fn one() -> u32 {
    1
}

fn order(item: &str) -> Order {
    Order {
        customer: Customer { id: 7, from: Some([1, 2, 3, 4].into()) },
        item: item.into(),
        count: 2,
        note: None,
        state: State::Paid { by: "me".into() },
        prices: [(300, 0.1)].into(),
    }
}

/// A node of a program, which joins the cluster.
async fn join(cluster: &Cluster) -> Node {
    let node = Node::builder("127.0.0.1:0").cluster("test").peers([&cluster.founder]).join();
    node.start().await.unwrap()
}

/// Starts the command line with a file as its stdout.
fn run_into(cluster: &Cluster, args: &[&str], name: &str) -> (Process, PathBuf) {
    let to = cluster.path(name);
    let out = File::create(&to).unwrap().into();
    (cluster.run(args, Stdio::null(), out).ready(), to)
}

#[tokio::test(flavor = "multi_thread")]
async fn values_are_shown_as_json_and_texts_as_they_are() {
    const JSON: &str = r#"{"customer":{"id":7,"from":IP},"item":"t\u001b[2J\t\"","count":2,"note":null,"state":{"Paid":{"by":"me"}},"prices":{"300":0.1}}"#;
    // Types choose this form for what is no text format.
    let json = JSON.replace("IP", r#"{"V4":[1,2,3,4]}"#);
    let cluster = Cluster::start();
    let node = join(&cluster).await;
    let (mut tap, seen) = run_into(&cluster, &["tap", "jobs", "--count", "8"], "seen");
    let (mut recv, got) = run_into(&cluster, &["recv", "jobs", "--count", "8"], "got");

    node.sender("jobs").await.unwrap().send(order("t\x1b[2J\t\"")).await.unwrap();
    let states = node.sender("jobs").await.unwrap();
    states.send(State::New).await.unwrap();
    states.send(State::Moved(1, -2)).await.unwrap();
    node.sender("jobs")
        .await
        .unwrap()
        .send("a \"text\" \\".to_owned())
        .await
        .unwrap();
    node.sender("jobs").await.unwrap().send(b"bytes \xff".to_vec()).await.unwrap();
    node.sender("jobs").await.unwrap().send(vec![1u32, 2]).await.unwrap();
    let maybe = node.sender("jobs").await.unwrap();
    maybe.send(None).await.unwrap();
    maybe.send(Some(1.5)).await.unwrap();
    soon("the flush", maybe.flush()).await.unwrap();

    recv.ends_with(0);
    tap.ends_with(0);
    let shown = [
        json.as_bytes(),
        br#""New""#,
        br#"{"Moved":[1,-2]}"#,
        b"a \"text\" \\",
        b"bytes \xff",
        b"[1,2]",
        b"null",
        b"1.5",
        b"",
    ];
    for output in [seen, got] {
        let output = fs::read(output).unwrap();
        assert!(output == shown.join(&b'\n'), "{}", String::from_utf8_lossy(&output));
    }
    node.shutdown().await.unwrap();
}

/// It opens no sender of its own: nobody would send by it.
#[tokio::test(flavor = "multi_thread")]
async fn a_private_sender_is_shown_with_its_channel() {
    let cluster = Cluster::start();
    let node = join(&cluster).await;
    let (mut recv, got) = run_into(&cluster, &["recv", "jobs", "--json", "--count", "1"], "got");
    let (lines, _received) = node.channel::<String>();
    let jobs = node.sender("jobs").await.unwrap();
    jobs.send(("x", lines)).await.unwrap();
    recv.ends_with(0);
    let got: serde_json::Value = serde_json::from_slice(&fs::read(got).unwrap()).unwrap();
    assert!(got[0] == "x" && got[1]["channel"].is_string(), "{got}");
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_gets_the_jobs_of_a_program_as_json_and_its_dead_letters_show_them() {
    let cluster = Cluster::start();
    let node = join(&cluster).await;
    let letters = ["recv", "failed", "--dead-letters", "--count", "2"];
    let (mut recv, failed) = run_into(&cluster, &letters, "letters");
    let mut work = work_script(&cluster, &[], "cat; echo; test \"$(cat)\" = \"$1\"");
    let jobs = node.sender("jobs").at_least_once().attempts(1).dead_letters("failed");
    let jobs = jobs.await.unwrap();
    jobs.send(State::Paid { by: "a\nb".into() }).await.unwrap();
    jobs.send(State::New).await.unwrap();
    assert_eq!(first_line(&mut work), "{\"Paid\":{\"by\":\"a\\nb\"}}\n");
    assert_eq!(first_line(&mut work), "\"New\"\n");
    recv.ends_with(0);
    let reason = "1\tsh ended with exit status 1\t";
    let expected = format!("{reason}{{\"Paid\":{{\"by\":\"a\\nb\"}}}}\n{reason}\"New\"\n");
    assert_eq!(fs::read_to_string(failed).unwrap(), expected);
    drop(jobs);
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_program_gets_lines_of_json_as_values_of_its_type() {
    const LINES: &str = r#"{"customer": {"id": 7, "from": "1.2.3.4"}, "item": "tea", "count": 2, "state": {"Paid": {"by": "me"}}, "prices": {"300": 0.1}}
{"customer": {"id": 8}, "item": "milk", "state": "New", "more": [1, {}]}
{"customer": {"id": 9}, "item": "bread"
{"item": "for nobody"}
{"customer": {"id": 7}, "item": 5}
{"customer": {"id": 9}, "item": "salt", "state": {"Moved": [1, -2]}}"#;
    let cluster = Cluster::start();
    let node = join(&cluster).await;
    let mut orders: Receiver<Order> = node.receiver("jobs").skip_unreadable().await.unwrap();
    let mut send = send(&cluster, &["--json", "--keyed", "customer.id"], LINES);

    assert_eq!(soon("an order", orders.recv()).await.unwrap().unwrap(), order("tea"));
    let other = |id, item: &str, state| Order {
        customer: Customer { id, from: None },
        count: 1,
        state,
        prices: BTreeMap::new(),
        ..order(item)
    };
    assert_eq!(
        soon("an order", orders.recv()).await.unwrap().unwrap(),
        other(8, "milk", State::New)
    );
    assert_eq!(
        soon("an order", orders.recv()).await.unwrap().unwrap(),
        other(9, "salt", State::Moved(1, -2))
    );

    // What is no JSON, what has no key, and what does not fit.
    send.ends_with(1);
    let said = send.stderr();
    let expected = "line 3 is no JSON: EOF while parsing an object at column 39; it is not sent";
    assert!(said.contains(expected), "{said}");
    assert!(said.contains("line 4 has no field `customer.id`; it is not sent"), "{said}");
    let ledger = "accepted=4 taken=3 unknown=0 dropped=1 in-flight=0 returned=2";
    assert_eq!(said.lines().last(), Some(ledger), "{said}");
    drop(orders);
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_of_any_type_does_jobs_from_json() {
    #[derive(Debug, PartialEq, Deserialize)]
    #[serde(untagged)]
    enum Task {
        Resize { width: u16 },
        Names(Vec<String>),
    }
    let cluster = Cluster::start();
    let node = join(&cluster).await;
    let mut tasks: Worker<Task> = node.worker("jobs").await.unwrap();
    let mut send = send(&cluster, &["--json", "--attempts", "2"], "{\"width\": 300}\n[\"a\"]\n");
    let first = soon("a task", tasks.recv()).await.unwrap().unwrap();
    assert_eq!(*first, Task::Resize { width: 300 });
    first.done();
    let second = soon("a task", tasks.recv()).await.unwrap().unwrap();
    assert_eq!(*second, Task::Names(vec!["a".into()]));
    second.done();
    send.ends_with(0);
    drop(tasks);
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_of_any_type_answers_json() {
    let cluster = Cluster::start();
    let node = join(&cluster).await;
    let handler = |order: Order| async move {
        match order.state {
            State::New => Ok(order),
            state => Err(state),
        }
    };
    let server = node.serve("it", handler).await.unwrap();
    let json = ["--json"];
    let new = r#"{"customer":{"id":7,"from":null},"item":"tea","count":1,"note":null,"state":"New","prices":{}}"#;
    call(&cluster, &json, br#"{"customer": {"id": 7}, "item": "tea"}"#)
        .answers(format!("{new}\n").as_bytes());
    let failed = br#"{"customer": {"id": 7}, "item": "tea", "state": {"Moved": [1, 2]}}"#;
    let said = call(&cluster, &json, failed).fails(5);
    assert!(said.contains(r#"error: {"Moved":[1,2]}"#), "{said}");
    let said = call(&cluster, &json, b"{\"customer\":\n7").fails(2);
    assert!(said.contains("the request is no JSON: EOF while parsing an object at"), "{said}");
    let said = call(&cluster, &json, br#"{"customer": 7}"#).fails(6);
    assert!(said.contains("the request has not run"), "{said}");
    server.close().await;

    let server = node.serve("it", |text: String| async move { text.len() }).await.unwrap();
    call(&cluster, &json, b"\"seven\"").answers(b"5\n");
    call(&cluster, &["--json", "--all"], b"\"seven\"").answers(b"5\n");
    server.close().await;
    node.shutdown().await.unwrap();
}

/// A command gets the line of JSON, and its output is the answer: JSON, or a text.
#[test]
fn a_command_answers_json() {
    let cluster = Cluster::start();
    let _server =
        serve_script(&cluster, &[], "case $1 in 1) echo '{\"a\": [1]}';; *) echo \"$1\" it;; esac");
    call(&cluster, &["--json"], b"1").answers(b"{\"a\": [1]}\n");
    call(&cluster, &["--json"], b"{\"b\" : 2}").answers(b"\"{\\\"b\\\":2} it\\n\"\n");
}

#[test]
fn a_plain_receiver_prints_values_as_well_as_lines() {
    let cluster = Cluster::start();
    let (mut recv, got) = run_into(&cluster, &["recv", "jobs", "--count", "2"], "got");
    send(&cluster, &["--json"], "{\"a\": 1}\n").ends_with(0);
    send(&cluster, &[], "line\n").ends_with(0);

    recv.ends_with(0);
    assert_eq!(fs::read_to_string(got).unwrap(), "{\"a\":1}\nline\n");
}
