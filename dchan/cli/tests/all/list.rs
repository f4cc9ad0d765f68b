//! What there is in a cluster.

use std::{collections::BTreeMap, fs, fs::File, process::Stdio};

use serde::Deserialize;

use crate::process::{Cluster, until};

#[derive(Debug, Deserialize)]
struct Listed {
    nodes: Vec<Node>,
    receivers: Vec<Receiver>,
    taps: Vec<Receiver>,
    servers: Vec<Server>,
}

#[derive(Debug, Deserialize)]
struct Node {
    id: String,
    addr: String,
    leader: bool,
    tags: BTreeMap<String, String>,
}

#[derive(Debug, Deserialize)]
struct Receiver {
    channel: String,
    node: String,
}

#[derive(Debug, Deserialize)]
struct Server {
    service: String,
    addr: String,
}

fn list(cluster: &Cluster, more: &[&str]) -> String {
    let to = cluster.path("list");
    let args = [&["list"], more].concat();
    cluster
        .run(&args, Stdio::null(), File::create(&to).unwrap().into())
        .ends_with(0);
    fs::read_to_string(to).unwrap()
}

#[test]
fn a_subscriber_is_listed_as_one_receiver_of_its_channel() {
    let cluster = Cluster::start();
    let _subscriber = cluster.recv(&cluster.path("out"), &["--subject", ">"]);

    let listed: serde_json::Value = serde_json::from_str(&list(&cluster, &["--json"])).unwrap();
    let receivers = listed["receivers"].as_array().unwrap();
    assert!(receivers.len() == 1 && receivers[0]["channel"] == "lines", "{receivers:?}");
}

#[test]
fn nodes_and_receivers_are_listed_and_names_cannot_command_a_terminal() {
    const NAME: &str = "a\x1b[2J\nb";
    let cluster = Cluster::start();
    let empty = list(&cluster, &[]);
    assert!(empty.contains(&cluster.founder) && empty.contains("No channel"), "{empty}");
    let open = |name| cluster.run(&["recv", name], Stdio::null(), Stdio::null()).ready();
    let _receivers = ["lines", "lines", NAME].map(open);

    let listed: Listed = serde_json::from_str(&list(&cluster, &["--json"])).unwrap();
    let founder: Vec<_> = listed.nodes.iter().filter(|node| node.leader).collect();
    assert_eq!(founder.iter().map(|node| &node.addr).collect::<Vec<_>>(), [&cluster.founder]);
    assert_eq!(listed.nodes.len(), 4, "{listed:?}");
    let channels: Vec<_> = listed.receivers.iter().map(|at| at.channel.as_str()).collect();
    assert_eq!(channels, [NAME, "lines", "lines"]);
    assert!(
        listed
            .receivers
            .iter()
            .all(|at| listed.nodes.iter().any(|node| node.id == at.node))
    );

    let shown = list(&cluster, &[]);
    assert!(shown.lines().any(|line| line.starts_with("a\\u{1b}[2J\\nb  1")), "{shown}");
    assert!(shown.lines().any(|line| line.starts_with("lines") && line.contains(" 2 ")), "{shown}");
    assert!(shown.chars().all(|char| char == '\n' || !char.is_control()), "{shown}");
}

#[test]
fn nodes_are_found_by_their_tags() {
    let cluster = Cluster::start();
    let open = |channel, tags: &[&str]| {
        let mut args = vec!["recv", channel];
        tags.iter().for_each(|tag| args.extend(["--tag", tag]));
        cluster.run(&args, Stdio::null(), Stdio::null()).ready()
    };
    let _receivers = [
        open("both", &["role=gpu", "zone=a\x1b[2J=b"]),
        open("one", &["role=gpu"]),
        open("other", &["role=cpu"]),
        open("none", &[]),
    ];
    let found = |with: &[&str]| {
        let listed: Listed =
            serde_json::from_str(&list(&cluster, &[with, &["--json"]].concat())).unwrap();
        assert_eq!(listed.nodes.len(), listed.receivers.len(), "{listed:?}");
        listed
    };
    let channels = |listed: &Listed| {
        let mut channels: Vec<_> = listed.receivers.iter().map(|at| at.channel.clone()).collect();
        channels.sort();
        channels
    };
    assert_eq!(channels(&found(&["--with", "role=gpu"])), ["both", "one"]);
    let both = found(&["--with", "role=gpu", "--with", "zone=a\x1b[2J=b"]);
    assert_eq!(channels(&both), ["both"]);
    assert_eq!(both.nodes[0].tags["zone"], "a\x1b[2J=b");
    assert!(found(&["--with", "role="]).nodes.is_empty());

    let shown = list(&cluster, &["--with", "role=gpu"]);
    assert!(shown.contains("role=gpu zone=a\\u{1b}[2J=b\n"), "{shown}");
    assert!(!shown.contains("role=cpu") && !shown.contains(&cluster.founder), "{shown}");
}

#[test]
fn a_receiver_says_that_others_would_have_got_its_messages() {
    const SAID: &str = "'lines' has 1 other receiver. Each message goes to one receiver";
    let cluster = Cluster::start();
    let open = || cluster.run(&["recv", "lines"], Stdio::null(), Stdio::null()).ready();
    let first = open();
    let second = open();
    until("it says so", || second.stderr().contains(SAID));
    assert!(!first.stderr().contains("other receiver"), "{}", first.stderr());
}

#[test]
fn taps_are_listed_apart_from_receivers() {
    let cluster = Cluster::start();
    let _tap = cluster.run(&["tap", "orders"], Stdio::null(), Stdio::null()).ready();

    let listed: Listed = serde_json::from_str(&list(&cluster, &["--json"])).unwrap();
    assert!(listed.receivers.is_empty(), "{listed:?}");
    let [tap] = &listed.taps[..] else {
        panic!("{listed:?}")
    };
    assert_eq!(tap.channel, "orders");
    let at = listed.nodes.iter().find(|node| node.id == tap.node).unwrap();

    let shown = list(&cluster, &[]);
    let (channels, taps) = shown.split_once("\nCHANNEL  TAPS  AT\n").unwrap();
    assert!(channels.ends_with("\nNo channel has a receiver.\n"), "{shown}");
    assert_eq!(taps, format!("orders   1     {}\n", at.addr));
}

#[test]
fn services_are_listed_apart_from_channels() {
    let cluster = Cluster::start();
    let mut serve = cluster.program();
    serve.args(["serve", "upper", "--cluster", "test", "--peers", &cluster.founder, "--", "cat"]);
    let _server = cluster.spawn(serve.stdin(Stdio::null()).stdout(Stdio::null())).ready();

    let listed: Listed = serde_json::from_str(&list(&cluster, &["--json"])).unwrap();
    assert!(listed.receivers.is_empty(), "{listed:?}");
    let [server] = &listed.servers[..] else {
        panic!("{listed:?}")
    };
    assert_eq!(server.service, "upper");

    let shown = list(&cluster, &[]);
    let (channels, services) = shown.split_once("\nSERVICE  SERVERS  AT\n").unwrap();
    assert!(channels.ends_with("\nNo channel has a receiver.\n"), "{shown}");
    assert_eq!(services, format!("upper    1        {}\n", server.addr));
}
