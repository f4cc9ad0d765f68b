//! What `dchan web` and `dchan node --http` serve.

use std::{
    fs::{self, File},
    io::{BufRead, BufReader, Write},
    net::TcpStream,
    process::Stdio,
};

use crate::cli::process::{Cluster, PATIENCE, free_addresses, until};

/// The lines of an answer, from its first one on.
fn get(at: &str, path: &str) -> impl Iterator<Item = String> + use<> {
    let mut socket = TcpStream::connect(at).unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    let request = format!("GET {path} HTTP/1.1\r\nhost: {at}\r\nconnection: close\r\n\r\n");
    socket.write_all(request.as_bytes()).unwrap();
    BufReader::new(socket).lines().map(Result::unwrap)
}

#[test]
fn a_page_shows_all_nodes_but_its_own() {
    let cluster = Cluster::start();
    let to = cluster.path("address");
    let mut web = cluster.run(&["web"], Stdio::null(), File::create(&to).unwrap().into());
    until("the address", || fs::read_to_string(&to).unwrap().ends_with("/\n"));
    let address = fs::read_to_string(&to).unwrap();
    let at = address.strip_prefix("http://").unwrap().trim_end_matches("/\n");
    assert_eq!(get(at, "/").next().unwrap(), "HTTP/1.1 200 OK");
    let events =
        get(at, "/events").filter_map(|line| line.strip_prefix("data: ").map(str::to_owned));
    let mut snapshots =
        events.map(|json| serde_json::from_str::<serde_json::Value>(&json).unwrap());
    let nodes = snapshots.next().unwrap()["nodes"].take();
    let names: Vec<&str> =
        nodes.as_array().unwrap().iter().map(|node| node["name"].as_str().unwrap()).collect();
    assert_eq!(names, [&cluster.founder]);
    web.signal("-TERM");
    web.ends_with(0);
}

#[test]
fn a_plain_node_answers_probes() {
    let cluster = Cluster::start();
    let [at] = &free_addresses::<1>()[..] else { unreachable!() };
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
