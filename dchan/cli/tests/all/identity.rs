//! `dchan certs issue --any-host` and `--identity`.

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    process::{Command, Stdio},
};

use crate::process::{Cluster, until};

/// A command that runs in the directory of the cluster.
fn dchan(cluster: &Cluster, line: &str) -> Command {
    let mut command = cluster.program();
    command
        .args(line.split(' '))
        .current_dir(cluster.dir.path())
        .stdin(Stdio::null());
    command
}

/// Runs a command to its end, and returns its stdout and stderr.
#[track_caller]
fn ends_with(code: i32, command: &mut Command) -> String {
    let output = command.output().unwrap();
    let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(code), "{said}");
    said
}

/// A cluster whose founder is still to be started, with the file `certs/identity.pem`.
fn with_identity() -> Cluster {
    let cluster = Cluster::of::<1>();
    assert!(ends_with(0, &mut dchan(&cluster, "certs init")).contains("issue --any-host"));
    let said = ends_with(0, &mut dchan(&cluster, "certs issue --any-host"));
    assert!(said.contains("--identity") && said.contains("To renew it"), "{said}");
    cluster
}

#[test]
fn the_file_is_private_and_lacks_the_key_of_the_authority() {
    let cluster = with_identity();
    let path = cluster.path("certs/identity.pem");
    assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    let identity = fs::read_to_string(&path).unwrap();
    assert!(!identity.contains(&fs::read_to_string(cluster.path("certs/ca.key")).unwrap()));
    let again = ends_with(3, &mut dchan(&cluster, "certs issue --any-host"));
    assert!(again.contains("nothing is overwritten"), "{again}");
    assert_eq!(fs::read_to_string(&path).unwrap(), identity);
}

#[test]
fn the_file_is_for_the_named_cluster() {
    let cluster = with_identity();
    ends_with(0, &mut dchan(&cluster, "certs issue --any-host --cluster ../shop"));
    ends_with(0, dchan(&cluster, "certs issue --any-host").env("DCHAN_CLUSTER", "bank"));
    ends_with(0, dchan(&cluster, "certs issue a.bank").env("DCHAN_CLUSTER", "bank"));
    for (file, name) in [("identity-___shop.pem", "../shop"), ("identity-bank.pem", "bank")] {
        let tls = dchan::tls::Tls::from_identity_file(cluster.path("certs").join(file)).unwrap();
        assert!(tls.is_for_any_host(name), "{tls:?}");
    }
}

#[test]
fn wrong_options_are_named() {
    let cluster = with_identity();
    for (line, reason) in [
        ("certs issue a --any-host", "cannot be used with"),
        ("certs issue a --cluster shop", "cannot be used with"),
        ("certs issue --cluster shop", "required"),
        ("list --identity certs/identity.pem --insecure", "cannot be used with"),
        ("list --identity certs/identity.pem --ca a --cert b --key c", "cannot be used with"),
        ("list --identity missing.pem", "cannot read missing.pem"),
        ("list --identity certs/ca.pem", "one certificate of a node"),
        ("list --identity certs/identity.pem --cluster shop", "is for the cluster dchan"),
    ] {
        let said = ends_with(2, dchan(&cluster, line).env("DCHAN_PEERS", &cluster.founder));
        assert!(said.contains(reason), "{line}: {said}");
    }
}

#[test]
fn only_a_plain_node_with_data_finds_itself_and_commands_inherit_the_identity() {
    for transport in ["grpc", "quic"] {
        let cluster = with_identity();
        let node = |line| {
            let mut command = dchan(&cluster, line);
            command
                .env("DCHAN_IDENTITY", "certs/identity.pem")
                .env("DCHAN_TRANSPORT", transport);
            command
                .env("DCHAN_PEERS", &cluster.founder)
                .env("DCHAN", env!("CARGO_BIN_EXE_dchan"));
            command
        };
        // These two start first, so they could take the founder's address.
        let plain = cluster.spawn(&mut node("node"));
        let mut work = node("work jobs --data worker -- sh -c");
        let work = cluster.spawn(work.arg(r#""$DCHAN" founders > tmp && mv tmp seen"#));
        until("the hint", || plain.stderr().contains("a founder is a `dchan node` with --data"));
        let founder = cluster.spawn(&mut node("node --data founder")).ready();
        assert!(founder.stderr().contains(&cluster.founder), "{}", founder.stderr());
        let _joined = (plain.ready(), work.ready());
        fs::write(cluster.path("job"), "x\n").unwrap();
        ends_with(0, node("push jobs").stdin(fs::File::open(cluster.path("job")).unwrap()));
        let seen = until("the job is done", || fs::read_to_string(cluster.path("seen")).ok());
        assert!(seen.contains(&cluster.founder), "{seen}");
    }
}
