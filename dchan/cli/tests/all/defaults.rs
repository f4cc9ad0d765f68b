//! Options that need not be given. The default port is another's business here: see the tests of the arguments.

use std::{
    fs,
    io::Write,
    net::TcpListener,
    process::{Command, Stdio},
};

use crate::{
    process::{Cluster, program},
    replicated::json,
};

#[test]
fn variables_stand_for_options_and_options_win() {
    let cluster = Cluster::start();
    let to = cluster.path("to");
    let with_variables = |args: &[&str]| {
        let mut command = cluster.program();
        command
            .args(args)
            .env("DCHAN_PEERS", &cluster.founder)
            .env("DCHAN_CLUSTER", "test");
        command
    };
    let mut recv = with_variables(&["recv", "lines", "--until-done"]);
    let out = fs::File::create(&to).unwrap();
    let mut recv = cluster.spawn(recv.stdin(Stdio::null()).stdout(out)).ready();
    let mut send = with_variables(&["send", "lines", "--cluster", "test"]);
    send.env("DCHAN_CLUSTER", "other").env("DCHAN_LISTEN", "127.0.0.1:0");
    let mut send = cluster.spawn(send.stdin(Stdio::piped()).stdout(Stdio::null()));
    send.child.stdin.take().unwrap().write_all(b"one\n").unwrap();
    send.ends_with(0);
    recv.ends_with(0);
    assert_eq!(fs::read(to).unwrap(), b"one\n");
}

#[test]
fn variables_give_a_node_its_certificate_and_its_name() {
    let mut cluster = Cluster::of::<1>();
    let certs = cluster.path("certs");
    for args in [&["certs", "init", "--dir"][..], &["certs", "issue", "127.0.0.1", "--dir"]] {
        let made = cluster.program().args(args).arg(&certs).output().unwrap();
        assert!(made.status.success(), "{made:?}");
    }

    let mut node = cluster.program();
    node.args(cluster.args(0, &["node"])).env("DCHAN_NAME", "first");
    for (variable, option, file) in [
        ("DCHAN_CA", "--ca", "ca.pem"),
        ("DCHAN_CERT", "--cert", "127.0.0.1.pem"),
        ("DCHAN_KEY", "--key", "127.0.0.1.key"),
    ] {
        node.env(variable, certs.join(file));
        cluster.options.extend([option.into(), certs.join(file).display().to_string()]);
    }
    let _founder = cluster.spawn_with(&mut node, Stdio::null(), Stdio::null()).ready();

    assert_eq!(json(&cluster, "list --json")["nodes"][0]["display_name"], "first");
}

#[test]
fn a_wrong_variable_is_named_and_an_empty_one_is_none() {
    let home = tempfile::tempdir().unwrap();
    let said = |name: &str, value: &str, args: &[&str]| {
        let output = program(home.path()).args(args).env(name, value).output().unwrap();
        assert_eq!(output.status.code(), Some(2));
        String::from_utf8(output.stderr).unwrap()
    };
    let wrong = said("DCHAN_PEERS", "7001", &["recv", "x"]);
    assert!(wrong.contains("variable DCHAN_PEERS"), "{wrong}");
    let size = said("DCHAN_MAX_MEMORY", "much", &["node"]);
    assert!(size.contains("variable DCHAN_MAX_MEMORY"), "{size}");
    let typed = said("DCHAN_PEERS", "127.0.0.1:1", &["recv", "x", "--peers", "7001"]);
    assert!(typed.contains("there is no colon") && !typed.contains("variable"), "{typed}");
    // It gets as far as to look at the name of the cluster.
    let empty = said("DCHAN_LISTEN", "", &["recv", "x", "--cluster", ""]);
    assert!(empty.contains("cluster"), "{empty}");
}

#[test]
fn a_port_that_is_taken_is_named_with_what_to_do() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let at = taken.local_addr().unwrap().to_string();
    let home = tempfile::tempdir().unwrap();
    let mut node: Command = program(home.path());
    let output = node.args(["node", "--listen", &at, "--peers", &at]).output().unwrap();
    let said = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(3), "{said}");
    for word in [&at, "in use", "--listen 127.0.0.1:0", "--peers"] {
        assert!(said.contains(word), "{said}");
    }
}
