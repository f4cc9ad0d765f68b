//! Flags, exit codes and the ledger of the first release (commit d53dd5f), as scripts use them. Never edited: what fails
//! here breaks a script that was written for it.

#![allow(warnings, clippy::all, reason = "it is never edited")]

use std::{
    fs::{self, File},
    net::TcpStream,
    process::Stdio,
};

use crate::cli::process::{Cluster, Process, free_addresses, program, until};

/// Starts the command line with exactly those arguments.
fn run(cluster: &Cluster, args: &[&str], from: Stdio, to: Stdio) -> Process {
    let stderr = cluster.path(&format!("stderr of {}", args[0]));
    let mut command = program(cluster.dir.path());
    command.args(args).stdin(from).stdout(to).stderr(File::create(&stderr).unwrap());
    Process::new(command.spawn().unwrap(), stderr)
}

#[test]
fn every_flag_is_there() {
    let home = tempfile::tempdir().unwrap();
    let certs = home.path().join("certs");
    let certs = certs.to_str().unwrap();
    for args in [
        &["certs", "init", "--dir", certs][..],
        &["certs", "issue", "--dir", certs, "127.0.0.1", "localhost"],
    ] {
        assert_eq!(
            program(home.path()).args(args).output().unwrap().status.code(),
            Some(0),
            "{args:?}"
        );
    }
    let [ca, cert, key] =
        ["ca.pem", "127.0.0.1.pem", "127.0.0.1.key"].map(|name| format!("{certs}/{name}"));
    for transport in ["quic", "grpc"] {
        let common = ["--transport", transport, "--ca", &ca, "--cert", &cert, "--key", &key];
        let cluster = Cluster::start_with(common.map(String::from).into());
        let [at] = free_addresses::<1>().try_into().unwrap();
        let (data, from, to) = (cluster.path("data"), cluster.path("from"), cluster.path("to"));
        let node =
            ["--listen", &at, "--advertise", &at, "--peers", &cluster.founder, "--cluster", "test"];
        let recv = [
            "recv",
            "lines",
            "--data",
            data.to_str().unwrap(),
            "--count",
            "3",
            "--capacity",
            "2",
            "--verbose",
        ];
        let args = [&recv[..], &node, &common].concat();
        let mut recv =
            run(&cluster, &args, Stdio::null(), File::create(&to).unwrap().into()).ready();
        fs::write(&from, "one\ntwo\nthree").unwrap();
        let mut send = cluster.run(
            &["send", "lines", "-vv"],
            File::open(&from).unwrap().into(),
            Stdio::null(),
        );
        send.ends_with(0);
        send.has_ledger(3, 3, 0);
        recv.ends_with(0);
        assert_eq!(fs::read_to_string(to).unwrap(), "one\ntwo\nthree\n");
        assert!(data.join("identity").exists());
    }
}

#[test]
fn every_exit_code_means_what_it_meant() {
    let cluster = Cluster::start_with(vec!["--insecure".into()]);
    let null = Stdio::null;
    run(&cluster, &["recv", "--listen", "127.0.0.1:0"], null(), null()).ends_with(2);
    // It needs a certificate there.
    let abroad = ["node", "--listen", "192.0.2.1:7001", "--peers", "192.0.2.1:7001"];
    run(&cluster, &abroad, null(), null()).ends_with(3);
    // A closed pipe.
    let mut closed = cluster.run(&["recv", "pipe"], null(), Stdio::piped()).ready();
    drop(closed.child.stdout.take());
    let line = cluster.path("line");
    fs::write(&line, "line\n").unwrap();
    let mut send = cluster.run(&["send", "pipe"], File::open(&line).unwrap().into(), null());
    closed.ends_with(4);
    let mut rest = cluster.run(&["recv", "pipe", "--count", "1"], null(), null());
    rest.ends_with(0);
    send.ends_with(0);
    // Stopped while it waits for another founder.
    let [here, missing] = free_addresses::<2>().try_into().unwrap();
    let peers = format!("{here},{missing}");
    let waits = ["node", "--listen", &here, "--peers", &peers];
    let mut waits = run(&cluster, &waits, null(), null());
    until("it listens", || TcpStream::connect(&here).is_ok());
    waits.signal("-TERM");
    waits.ends_with(130);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_receiver_says_that_some_messages_were_no_lines() {
    let cluster = Cluster::start();
    let mut recv = cluster
        .run(&["recv", "lines", "--count", "1"], Stdio::null(), Stdio::null())
        .ready();
    let node = dchan::Node::builder("127.0.0.1:0")
        .cluster("test")
        .peers([&cluster.founder])
        .join();
    let node = node.start().await.unwrap();
    // A line begins with its length, and that has no end.
    node.sender::<u8>("lines").await.unwrap().send(200).await.unwrap();
    node.sender::<&[u8]>("lines").await.unwrap().send(b"line").await.unwrap();
    recv.ends_with(1);
    node.shutdown().await.unwrap();
}
