//! What `dchan web` and the option `--http` serve.

use std::{
    fs::{self, File},
    io::{BufRead, BufReader, Write},
    net::TcpStream,
    path::Path,
    process::Stdio,
};

use serde_json::Value;
use tokio::time::Instant;

use crate::{
    certs::Authority,
    process::{Cluster, PATIENCE, Process, free_addresses, until},
    replicated::{ok, work},
};

const TOKEN: &str = "only-for-these-tests-0123";

/// The lines of an answer, from its first one on.
pub(crate) fn get(at: &str, path: &str) -> impl Iterator<Item = String> + use<> {
    get_with(at, path, "")
}

/// Like [`get`]. Each of the `headers` ends with a line break.
fn get_with(at: &str, path: &str, headers: &str) -> impl Iterator<Item = String> + use<> {
    let mut socket = TcpStream::connect(at).unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    let request =
        format!("GET {path} HTTP/1.1\r\nhost: {at}\r\n{headers}connection: close\r\n\r\n");
    socket.write_all(request.as_bytes()).unwrap();
    BufReader::new(socket).lines().map(Result::unwrap)
}

#[test]
fn a_page_shows_all_nodes_but_its_own() {
    let cluster = Cluster::start();
    let to = cluster.path("address");
    let mut web = cluster.run(&["web"], Stdio::null(), File::create(&to).unwrap().into());
    let at = &printed_address(&to);
    assert_eq!(get(at, "/").next().unwrap(), "HTTP/1.1 200 OK");
    let events =
        get(at, "/events").filter_map(|line| line.strip_prefix("data: ").map(str::to_owned));
    let mut snapshots =
        events.map(|json| serde_json::from_str::<serde_json::Value>(&json).unwrap());
    let nodes = snapshots.next().unwrap()["nodes"].take();
    let names: Vec<&str> = nodes
        .as_array()
        .unwrap()
        .iter()
        .map(|node| node["name"].as_str().unwrap())
        .collect();
    assert_eq!(names, [&cluster.founder]);
    web.signal("-TERM");
    web.ends_with(0);
}

fn status(at: &str, path: &str, token: Option<&str>) -> String {
    let header = token.map(|token| format!("authorization: Bearer {token}\r\n"));
    let line = get_with(at, path, &header.unwrap_or_default()).next().unwrap();
    line.split(' ').nth(1).unwrap().into()
}

/// Waits for the address that `dchan web` prints, and returns it without its scheme and its path.
fn printed_address(file: &Path) -> String {
    until("the address", || fs::read_to_string(file).unwrap().ends_with("/\n"));
    let address = fs::read_to_string(file).unwrap();
    address.strip_prefix("http://").unwrap().trim_end_matches("/\n").into()
}

#[test]
fn with_certificates_the_address_has_a_new_token_that_opens_only_the_page() {
    let authority = Authority::new();
    let cluster = Cluster::start_with(authority.options(&["127.0.0.1"]));

    let mut tokens = Vec::new();
    for name in ["first", "second"] {
        let to = cluster.path(name);
        let web = cluster.run(&["web"], Stdio::null(), File::create(&to).unwrap().into());
        let address = printed_address(&to);
        let (token, at) = address.strip_prefix("dchan:").unwrap().split_once('@').unwrap();

        assert_eq!(status(at, "/snapshot", None), "401");
        assert_eq!(status(at, "/snapshot", Some(token)), "200");
        assert_eq!(status(at, "/openapi.json", Some(token)), "404");
        assert!(!web.stderr().contains(token));
        tokens.push(token.to_owned());
    }
    assert_ne!(tokens[0], tokens[1]);
}

#[test]
fn the_token_of_the_environment_is_asked_for_and_not_printed() {
    let cluster = Cluster::start();
    let to = cluster.path("address");
    let mut program = cluster.program();
    program.args(["web", "--cluster", "test", "--peers", &cluster.founder]);
    program.env("DCHAN_HTTP_TOKEN", TOKEN);
    let _web = cluster.spawn_with(&mut program, Stdio::null(), File::create(&to).unwrap().into());

    let at = printed_address(&to);
    assert_eq!(status(&at, "/snapshot", None), "401");
    assert_eq!(status(&at, "/snapshot", Some(TOKEN)), "200");
    assert_eq!(status(&at, "/openapi.json", Some(TOKEN)), "404");
}

#[test]
fn a_plain_node_answers_probes() {
    let cluster = Cluster::start();
    let [at] = &free_addresses::<1>()[..] else {
        unreachable!()
    };
    let mut node = cluster.run(&["node", "--http", at], Stdio::null(), Stdio::null()).ready();
    assert_eq!(get(at, "/ready").next().unwrap(), "HTTP/1.1 200 OK");
    assert_eq!(get(at, "/ready").last().unwrap(), "ready");
    // One more process cannot have that address.
    let mut second = cluster.run(&["node", "--http", at], Stdio::null(), Stdio::null());
    second.ends_with(3);
    let said = second.stderr();
    assert!(
        said.contains(&format!("cannot listen for HTTP at {at}: Address already in use")),
        "{said}"
    );
    node.signal("-TERM");
    node.ends_with(0);
}

#[test]
fn every_command_that_stays_takes_the_option_but_not_the_variable() {
    let cluster = Cluster::start_with_data();
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let start = |command: &str, http: &[&str]| {
        let mut program = cluster.program();
        program.env("DCHAN_HTTP", taken.local_addr().unwrap().to_string());
        program
            .args([command, command, "--cluster", "test", "--peers", &cluster.founder])
            .args(http);
        if matches!(command, "work" | "serve") {
            program.args(["--", "true"]);
        }
        cluster.spawn_with(&mut program, Stdio::piped(), Stdio::null()).ready()
    };
    for (command, own) in [
        ("work", "dchan_worker_slots{namespace=\"work\""),
        ("serve", "dchan_server_slots{call=\"serve\""),
        ("recv", "dchan_receivers_here{namespace=\"recv\"} 1"),
        ("send", "dchan_senders{namespace=\"send\"} 1"),
        ("tap", "dchan_live 1"),
        ("push", "dchan_live 1"),
    ] {
        assert!(!start(command, &[]).stderr().contains("HTTP"), "{command}");
        let process = start(command, &["--http", "127.0.0.1:0"]);
        let said = process.stderr();
        let at = said.split_once("answers over HTTP addr=").unwrap().1.lines().next().unwrap();
        until("it is ready", || get(at, "/ready").next().unwrap() == "HTTP/1.1 200 OK");
        assert!(get(at, "/metrics").any(|line| line.starts_with(own)), "{command}");
    }
}

#[test]
fn http_only_restricts_a_server_and_warns_without_one() {
    let cluster = Cluster::start();
    let start = |args: &[&str], only: &str, stdout: Stdio| {
        let mut program = cluster.program();
        program.env("DCHAN_HTTP_ONLY", only).args(args);
        program.args(["--cluster", "test", "--peers", &cluster.founder, "--listen", "127.0.0.1:0"]);
        cluster.spawn_with(&mut program, Stdio::null(), stdout)
    };

    let node = start(&["node", "--http", "127.0.0.1:0"], "push\r", Stdio::null()).ready();
    let said = node.stderr();
    let at = said.split_once("answers over HTTP addr=").unwrap().1.lines().next().unwrap();
    assert_eq!(get(at, "/").next().unwrap(), "HTTP/1.1 403 Forbidden");
    assert!(said.contains("pushes need a token"), "{said}");

    let said = start(&["recv", "c"], "read", Stdio::null()).ready().stderr();
    assert!(said.contains("has no effect without --http"), "{said}");
    start(&["web"], "push", Stdio::null()).ends_with(2);

    let to = cluster.path("address");
    let _web = start(&["web", "--http-only", "read"], "", File::create(&to).unwrap().into());
    let at = &printed_address(&to);
    assert!(get(at, "/").any(|line| line.contains(r#"class="read-only""#)));
}

#[test]
fn sought_jobs_are_counted_apart_and_hold_up_no_plain_discard() {
    let cluster = Cluster::of::<1>();
    let at = free_addresses::<1>().remove(0);
    let start = || {
        let mut node = cluster.program();
        node.args(cluster.args(0, &["node", "--http", &at]))
            .env("DCHAN_HTTP_TOKEN", TOKEN);
        cluster.spawn_with(&mut node, Stdio::null(), Stdio::null()).ready()
    };
    let counts = || -> Value {
        let answer = get_with(&at, "/queues/q", &format!("authorization: Bearer {TOKEN}\r\n"));
        answer.last().unwrap().parse().unwrap()
    };

    let founder = start();
    ok(&cluster, "push q", "runs\n");
    ok(&cluster, "push q --after 1h", "later\n");
    let worker = work(&cluster, &["q", "--", "sleep", "600"], Stdio::null());
    until("it runs", || counts()["running"] == 1);
    assert_eq!(counts()["sought"], 0);

    // The next leader cannot learn which jobs a frozen worker has.
    worker.signal("-STOP");
    drop(founder);
    let _founder = start();
    until("it is sought", || counts()["sought"] == 1);

    ok(&cluster, "jobs q --discard all", "");
    assert_eq!(counts()["delayed"], 0);
    worker.signal("-CONT");
}

#[cfg(target_os = "linux")]
#[test]
fn listeners_of_a_subject_share_one_copy_of_a_message() {
    const LISTENERS: usize = 60;
    const SIZE: usize = 900_000;

    let cluster = Cluster::start();
    let at = free_addresses::<1>().remove(0);
    let node = start_api(&cluster, &at);
    let peak_bytes = || {
        let status = fs::read_to_string(format!("/proc/{}/status", node.child.id())).unwrap();
        let (_, rest) = status.split_once("VmHWM:").unwrap();
        rest.split_whitespace().next().unwrap().parse::<usize>().unwrap() << 10
    };

    let authorization = format!("authorization: Bearer {TOKEN}\r\n");
    let mut listeners = Vec::new();
    for _ in 0..LISTENERS {
        let mut lines = get_with(&at, "/channels/news/events?subject=all", &authorization);
        assert!(lines.any(|line| line == ": listening"));
        listeners.push(lines);
    }

    let before = peak_bytes();
    ok(&cluster, "send news --broadcast --subject all", &"x".repeat(SIZE));
    for lines in &mut listeners {
        assert!(lines.any(|line| line.len() > SIZE));
    }

    let copies = peak_bytes().saturating_sub(before) / SIZE;
    assert!(copies < LISTENERS / 3, "the node has grown by {copies} times the message");
}

/// Starts a node that joins, and serves the API at this address.
fn start_api(cluster: &Cluster, at: &str) -> Process {
    let mut program = cluster.program();
    program.args(["node", "--http", at, "--listen", "127.0.0.1:0"]);
    program.args(["--cluster", "test", "--peers", &cluster.founder]);
    program.env("DCHAN_HTTP_TOKEN", TOKEN);
    cluster.spawn_with(&mut program, Stdio::null(), Stdio::null()).ready()
}

#[test]
fn a_listener_is_told_that_its_node_was_out_of_the_cluster() {
    let cluster = Cluster::start();
    let at = free_addresses::<1>().remove(0);
    let node = start_api(&cluster, &at);

    let authorization = format!("authorization: Bearer {TOKEN}\r\n");
    let mut lines = get_with(&at, "/channels/bulletins/events", &authorization);
    assert!(lines.any(|line| line == ": listening"));
    let is_listed = || ok(&cluster, "list", "").out.contains("bulletins");
    assert!(is_listed());

    // No sender knows the listener from here on, so none can count what it misses.
    node.signal("-STOP");
    until("the cluster has lost the node", || !is_listed());
    node.signal("-CONT");

    // Comments keep the stream alive, so reading it would never time out.
    let deadline = Instant::now() + PATIENCE;
    let mut in_time = lines.take_while(|_| Instant::now() < deadline);
    assert_eq!(in_time.find(|line| line.starts_with("event:")).as_deref(), Some("event: gap"));
}
