//! The example `mounted`, with a process for each instance, beside a founder with a port of its own.

#[path = "../../../examples/mounted.rs"]
#[allow(dead_code, reason = "`main` is for those who run it by hand")]
mod example;

use std::{
    fs::{self, File},
    process::{Command, Stdio},
};

use tonic::{
    Request,
    client::Grpc,
    transport::{Certificate, Channel, ClientTlsConfig},
};
use tonic_health::pb::{
    HealthCheckRequest, health_check_response::ServingStatus, health_client::HealthClient,
};
use tonic_prost::ProstCodec;

use crate::{
    certs::Authority,
    process::{Cluster, Process, until},
};

/// The arguments of the example, one on each line.
const ARGUMENTS: &str = "MOUNTED_TEST_ARGUMENTS";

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

fn start_instance(cluster: &Cluster, authority: &Authority, at: usize) -> Process {
    let mut arguments = vec![
        authority.dir().display().to_string(),
        cluster.data(at).display().to_string(),
        cluster.founders[at].clone(),
    ];
    arguments.extend(cluster.founders.clone());

    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["mounted::instance", "--exact", "--ignored", "--nocapture"]);
    command.env(ARGUMENTS, arguments.join("\n"));
    let output = File::create(cluster.path(&format!("output-{at}"))).unwrap();
    cluster.spawn_with(&mut command, Stdio::null(), output.into())
}

fn output(cluster: &Cluster, at: usize) -> String {
    fs::read_to_string(cluster.path(&format!("output-{at}"))).unwrap()
}

/// Checks the health of an instance and places an order there, as a client without a certificate.
#[tokio::main(flavor = "current_thread")]
async fn order(authority: &Authority, addr: &str, item: &str) {
    let ca = Certificate::from_pem(fs::read(authority.dir().join("ca.pem")).unwrap());
    let endpoint = Channel::from_shared(format!("https://{addr}")).unwrap();
    let endpoint = endpoint.tls_config(ClientTlsConfig::new().ca_certificate(ca)).unwrap();
    let channel = endpoint.connect().await.unwrap();

    let check = HealthCheckRequest { service: "shop.Orders".into() };
    let health = HealthClient::new(channel.clone()).check(check).await.unwrap();
    assert_eq!(health.get_ref().status(), ServingStatus::Serving);

    let mut orders = Grpc::new(channel);
    orders.ready().await.unwrap();
    let order = Request::new(example::Order { item: item.into() });
    let path = "/shop.Orders/Place".parse().unwrap();
    orders.unary::<_, (), _>(order, path, ProstCodec::default()).await.unwrap();
}

#[test]
fn the_application_its_health_checks_and_its_jobs_share_a_port() {
    let authority = Authority::new();
    let mut cluster = Cluster::of::<3>();
    cluster.options = authority.options(&["127.0.0.1"]);
    let mut killed = start_instance(&cluster, &authority, 0);
    let mut stopped = start_instance(&cluster, &authority, 1);
    let _own_port =
        cluster.spawn(cluster.program().args(cluster.args(2, &["node"])).args(&cluster.options));
    until("both serve", || (0..2).all(|at| output(&cluster, at).contains("serving at")));

    order(&authority, &cluster.founders[0], "book");
    until("the book is shipped", || (0..2).any(|at| output(&cluster, at).contains("book")));
    cluster.run(&["top", "--once"], Stdio::null(), Stdio::null()).ends_with(0);

    killed.kill();
    order(&authority, &cluster.founders[1], "lamp");
    until("the lamp is shipped", || output(&cluster, 1).contains("lamp"));

    stopped.signal("-TERM");
    stopped.ends_with(0);
}

#[test]
fn a_frozen_peer_does_not_keep_the_server_from_stopping() {
    let authority = Authority::new();
    let mut cluster = Cluster::of::<1>();
    cluster.options = authority.options(&["127.0.0.1"]);
    let mut instance = start_instance(&cluster, &authority, 0);
    until("it serves", || output(&cluster, 0).contains("serving at"));

    let frozen = cluster.recv(&cluster.path("lines"), &[]);
    frozen.signal("-STOP");
    instance.signal("-TERM");
    instance.ends_with(0);
}
