//! The role that a start takes, and founders that share one name.

use std::{
    fs,
    process::{Command, Stdio},
};

use dchan_test_support::not_tested;
use serde_json::Value;

use crate::process::{Cluster, Process, until};

/// The addresses of the two hosts. Their network has no way out, and all its ports are free.
const IPS: [&str; 2] = ["10.9.0.1", "10.9.0.2"];
/// The options of a node that finds its own address, and has the one name for its list of founders.
const SIGNUP: &str = "--identity certs/identity.pem --peers signup:7001";
const NOT_THIS_MACHINE: &str = "has addresses that are not this machine's";

/// Two hosts with a cable between them, each with its own `/etc/hosts`. They share the directory of `cluster`.
struct Hosts {
    /// The processes that keep the namespaces of the hosts alive.
    holders: Vec<Process>,
    cluster: Cluster,
}

impl Hosts {
    /// Returns `None` if this machine cannot simulate hosts.
    fn new() -> Option<Self> {
        let trial =
            "mount --bind /etc/hosts /etc/hosts && ip link add eth0 type veth peer name eth1";
        let tried = Command::new("unshare").args(["--net", "--mount", "sh", "-c", trial]).output();
        if !tried.is_ok_and(|output| output.status.success()) {
            not_tested("hosts need root, `unshare` and `ip`");
            return None;
        }

        let mut hosts = Self { holders: Vec::new(), cluster: Cluster::of::<1>() };
        for host in 0..IPS.len() {
            hosts.add(host);
        }

        let second = hosts.holders[1].child.id();
        hosts.ip(0, &format!("link add eth0 type veth peer name eth0 netns {second}"));
        for (host, ip) in IPS.iter().enumerate() {
            hosts.ip(host, &format!("address add {ip}/24 dev eth0"));
            hosts.ip(host, "link set eth0 up");
            hosts.ip(host, "link set lo up");
        }

        for line in ["certs init", "certs issue --any-host", "certs issue signup"] {
            hosts.start(0, line).ends_with(0);
        }
        Some(hosts)
    }

    fn add(&mut self, host: usize) {
        self.resolve(host, &[]);

        let script = "mount --bind \"$0\" /etc/hosts && echo up && exec cat";
        let mut command = Command::new("unshare");
        command.args(["--net", "--mount", "sh", "-c", script]);
        command.arg(self.cluster.path(&format!("hosts{host}")));

        let mut holder = self.cluster.spawn_with(&mut command, Stdio::piped(), Stdio::piped());
        holder.says("up");
        self.holders.push(holder);
    }

    /// Sets the addresses that the name `signup` has on one host.
    fn resolve(&self, host: usize, ips: &[&str]) {
        let mut lines = vec![String::from("127.0.0.1 localhost\n")];
        lines.extend(ips.iter().map(|ip| format!("{ip} signup\n")));
        fs::write(self.cluster.path(&format!("hosts{host}")), lines.concat()).unwrap();
    }

    fn command(&self, host: usize, program: &str, line: &str) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--target={}", self.holders[host].child.id()));
        command.args(["--net", "--mount", "env", "-C"]).arg(self.cluster.dir.path());
        command.arg(program).args(line.split(' '));

        for (name, value) in self.cluster.program().get_envs() {
            match value {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
        // Without this, glibc may return only the first address of a name in `/etc/hosts`.
        command.env("RESOLV_MULTI", "on");
        command
    }

    fn dchan(&self, host: usize, line: &str) -> Command {
        self.command(host, env!("CARGO_BIN_EXE_dchan"), line)
    }

    fn ip(&self, host: usize, line: &str) {
        let output = self.command(host, "ip", line).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }

    fn start(&self, host: usize, line: &str) -> Process {
        self.cluster
            .spawn_with(&mut self.dchan(host, line), Stdio::null(), Stdio::null())
    }

    /// Starts a replica of the service `signup`.
    fn replica(&self, host: usize) -> Process {
        self.start(host, &format!("node {SIGNUP} --data data{host}"))
    }

    /// Returns the problem `second-cluster`, if `dchan top` shows it on this host.
    fn second_cluster(&self, host: usize) -> Option<Value> {
        let output = self.dchan(host, &format!("top --json {SIGNUP}")).output().unwrap();
        let snapshot: Value = serde_json::from_slice(&output.stdout).unwrap();
        let troubles = snapshot["troubles"].as_array().unwrap();
        troubles.iter().find(|trouble| trouble["kind"] == "second-cluster").cloned()
    }
}

#[track_caller]
fn assert_says(process: &Process, text: &str) {
    assert!(process.stderr().contains(text), "{}", process.stderr());
}

fn stop(mut node: Process) {
    node.signal("-TERM");
    node.ends_with(0);
}

#[test]
fn a_second_founder_with_the_same_name_is_refused() {
    // This certificate is valid for the name, and for none of its addresses.
    let for_name = "--ca certs/ca.pem --cert certs/signup.pem --key certs/signup.key \
                    --listen 0.0.0.0:7001 --advertise signup:7001 --peers signup:7001";

    for (options, transport) in [(SIGNUP, "grpc"), (for_name, "grpc"), (for_name, "quic")] {
        let Some(hosts) = Hosts::new() else {
            return;
        };
        hosts.resolve(0, &IPS);
        hosts.resolve(1, &IPS);
        let line = |host| format!("node {options} --transport {transport} --data data{host}");

        // Nothing answers at the other address yet, which may as well be a public one of this host.
        let first = hosts.start(0, &line(0)).ready();
        assert_says(&first, NOT_THIS_MACHINE);

        // The refusal leaves no cluster in the directory, with which a restart would pass.
        for _ in 0..2 {
            let mut second = hosts.start(1, &line(1));
            second.ends_with(2);
            assert_says(&second, "signup:7001, also leads to another founder at 10.9.0.1:7001");
        }
    }
}

#[test]
fn founders_with_one_name_that_start_at_once_found_one_cluster_at_most() {
    let Some(hosts) = Hosts::new() else {
        return;
    };
    hosts.resolve(0, &IPS);
    hosts.resolve(1, &IPS);

    let mut replicas = [hosts.replica(0), hosts.replica(1)];
    let refused = until("one of them ends", || {
        replicas
            .iter_mut()
            .position(|replica| replica.child.try_wait().unwrap().is_some())
    });
    replicas[refused].ends_with(2);
    assert_says(&replicas[refused], "give each founder a name or an address of its own");
}

#[test]
fn clusters_under_a_name_that_is_filled_in_later_are_reported_and_start_again() {
    let Some(hosts) = Hosts::new() else {
        return;
    };
    hosts.resolve(0, &IPS[..1]);
    hosts.resolve(1, &IPS[1..]);
    let first = hosts.replica(0).ready();
    let second = hosts.replica(1).ready();
    assert_eq!(hosts.second_cluster(0), None);

    hosts.resolve(0, &IPS);
    hosts.resolve(1, &IPS);
    for replica in [&first, &second] {
        until("the log tells", || {
            replica.stderr().contains("a second cluster runs under the name")
        });
    }
    let problem = until("top tells", || hosts.second_cluster(0));
    assert_eq!(problem["level"], 2, "{problem}");

    stop(second);
    let second = hosts.replica(1).ready();
    assert_says(&second, "has returned as a founder");
    until("the log tells again", || second.stderr().contains("other=10.9.0.1:7001"));
}

#[test]
fn a_name_with_several_addresses_of_one_host_is_no_cause_for_a_warning() {
    let Some(hosts) = Hosts::new() else {
        return;
    };
    hosts.ip(0, "address add 10.9.0.11/24 dev eth0");
    hosts.resolve(0, &["127.0.1.1", IPS[0], "10.9.0.11"]);

    let founder = hosts.replica(0).ready();
    assert!(!founder.stderr().contains("WARN"), "{}", founder.stderr());
}

#[test]
fn a_founder_starts_if_a_node_with_another_name_has_got_an_address_of_its_name() {
    let Some(hosts) = Hosts::new() else {
        return;
    };
    hosts.resolve(0, &IPS);
    let other = "node --identity certs/identity.pem --peers 10.9.0.2:7001 --data other";
    let _other = hosts.start(1, other).ready();

    assert_says(&hosts.replica(0).ready(), NOT_THIS_MACHINE);
}

#[test]
fn a_founder_that_is_listed_by_an_address_that_it_lacks_is_told_to_advertise_it() {
    let Some(hosts) = Hosts::new() else {
        return;
    };
    hosts.resolve(0, &IPS[1..]);

    let waiting = hosts.replica(0);
    until("it gives advice", || waiting.stderr().contains("give it that address with --advertise"));
    assert_says(&waiting, "joins without a vote, because its address 10.9.0.1:");
    drop(waiting);

    let founder = hosts.start(0, &format!("node {SIGNUP} --data data0 --advertise signup:7001"));
    assert_says(&founder.ready(), "starts as the only founder");
}

#[test]
fn a_node_says_which_role_it_has_taken_and_why() {
    let cluster = Cluster::of::<2>();
    let founders = [cluster.node(0), cluster.node(1)].map(Process::ready);
    let reason = format!("because its address {} is in the list of founders", cluster.founder);
    assert_says(&founders[0], &format!("starts as a founder, {reason}"));

    let data = cluster.path("other");
    let args = ["node", "--data", data.to_str().unwrap()];
    let other = cluster.run(&args, Stdio::null(), Stdio::null()).ready();
    assert_says(&other, "joins without a vote, because its address 127.0.0.1:");
    stop(other);

    let other = cluster.run(&args, Stdio::null(), Stdio::null()).ready();
    assert_says(&other, "has returned without a vote");
}
