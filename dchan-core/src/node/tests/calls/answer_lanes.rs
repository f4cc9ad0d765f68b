//! The lanes in which the answers of a node's services travel, in virtual time.

use std::time::Duration;

use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};

use crate::{
    Client, Faults, Node, Server,
    node::tests::{Cluster, two},
};

const SECOND: Duration = Duration::from_secs(1);
const LONG: Duration = Duration::from_secs(600);
const MIB: usize = 1 << 20;

/// Opens a server that answers with as many bytes as it is asked for.
pub(super) async fn serve(node: &Node, name: &str) -> Server {
    node.serve(name, |bytes: usize| async move { "x".repeat(bytes) }).await.unwrap()
}

pub(super) async fn client(node: &Node, name: &str) -> Client<usize, String> {
    let client = node.client(name).await.unwrap();
    client.wait_for_servers(1).await.unwrap();
    client
}

/// Opens `count` services at `server`, and calls each from `caller`.
async fn use_services(server: &Node, caller: &Node, count: usize) -> Vec<Server> {
    let mut servers = Vec::new();
    for number in 0..count {
        let name = format!("service-{number}");
        servers.push(serve(server, &name).await);
        assert_eq!(client(caller, &name).await.call(10_000).await.unwrap().len(), 10_000);
    }
    servers
}

#[tokio::test(start_paused = true)]
async fn the_answers_of_one_service_hold_up_none_of_another() {
    for (calls, bytes) in [(1, 6 * MIB), (120, 50_000)] {
        let cluster = Cluster::start().await;
        let _servers = [serve(&cluster.a, "export").await, serve(&cluster.a, "ping").await];
        let export = client(&cluster.b, "export").await;
        let pings = [client(&cluster.b, "ping").await, client(&cluster.c, "ping").await];
        cluster.network.set_uplink(cluster.a.addr(), 500_000);

        let exports: JoinSet<_> = (0..calls).map(|_| export.call(bytes).within(LONG)).collect();
        for _ in 0..10 {
            sleep(SECOND / 2).await;
            for ping in &pings {
                let answer = ping.call(1).within(3 * SECOND).await;
                assert_eq!(answer.as_deref(), Ok("x"), "beside {calls} of {bytes} bytes");
            }
        }

        for answer in exports.join_all().await {
            assert_eq!(answer.unwrap().len(), bytes);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_first_answer_of_a_further_service_takes_no_longer_than_that_of_the_first() {
    const DELAY: Duration = Duration::from_millis(50);
    let (network, a, b) = two().await;
    let _servers = [serve(&b, "first").await, serve(&b, "second").await];
    let first = client(&a, "first").await;
    let second = client(&a, "second").await;
    network.set_faults(Faults { delay: DELAY..DELAY + DELAY / 50, cut_every: 0 });

    let began = Instant::now();
    first.call(1).await.unwrap();
    let with_new_lane = began.elapsed();

    let began = Instant::now();
    second.call(1).await.unwrap();
    let took = began.elapsed();
    assert!(took + DELAY < with_new_lane, "{took:?}, and {with_new_lane:?} with a new lane");
}

#[tokio::test(start_paused = true)]
async fn many_services_share_lanes() {
    let (_network, a, b) = two().await;
    let _servers = use_services(&b, &a, 40).await;
    assert_eq!(b.inner().calls.routers().len(), 15);
}

#[tokio::test(start_paused = true)]
async fn a_frozen_node_with_many_services_holds_up_no_answer_of_another_node() {
    for services in [2, 4, 40] {
        let cluster = Cluster::start().await;
        let _frozen = use_services(&cluster.b, &cluster.a, services).await;
        let _server = serve(&cluster.c, "other").await;
        let other = client(&cluster.a, "other").await;

        // The heartbeats top up the credit of all lanes.
        sleep(SECOND).await;
        cluster.network.partition(cluster.a.addr(), cluster.b.addr());
        let calls: JoinSet<_> = (0..100).map(|_| other.call(100_000).within(SECOND / 2)).collect();
        for answer in calls.join_all().await {
            answer.unwrap();
        }
    }
}
