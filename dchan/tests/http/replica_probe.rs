//! `/ready/replica` tells whether the other founders could do without the leader.

use std::path::Path;

use dchan::{MemoryNetwork, Node};
use dchan_test_support::{soon, until};
use futures::future::join_all;

use crate::http::client::{Answer, get};

const FOUNDERS: [&str; 3] = ["f1:1", "f2:1", "f3:1"];

async fn founder(network: &MemoryNetwork, dir: &Path, addr: &str) -> Node {
    let builder = Node::builder(addr).transport(network.transport(&addr.parse().unwrap()));
    let builder = builder.founders(FOUNDERS).data_dir(dir.join(addr.replace(':', "-")));
    soon("a start", builder.http("127.0.0.1:0").start()).await.unwrap()
}

fn probe(node: &Node) -> Answer {
    get(node.http_addr().unwrap(), "/ready/replica")
}

async fn until_ready(node: &Node) {
    until("the founder is ready", || probe(node).status == 200).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn founders_that_reach_each_other_only_through_the_third_are_not_ready() {
    let network = MemoryNetwork::new(1);
    let dir = tempfile::tempdir().unwrap();
    let mut founders = join_all(FOUNDERS.map(|addr| founder(&network, dir.path(), addr))).await;
    for founder in &founders {
        until_ready(founder).await;
    }

    // A follower returns, and neither it nor the other follower can dial the other, as with outdated DNS answers.
    let leader = until("a leader", || founders[0].view().borrow().leader).await;
    founders.sort_by_key(|founder| founder.id() != leader);
    let replaced = founders.pop().unwrap();
    let addr = replaced.addr().clone();
    let other = founders[1].addr().clone();
    replaced.shutdown().await.unwrap();
    network.partition(&addr, &other);
    founders.push(founder(&network, dir.path(), addr.as_str()).await);

    // An update would go on after a single success.
    assert_eq!(probe(&founders[2]).status, 503);
    for (founder, unreached) in [(&founders[1], &addr), (&founders[2], &other)] {
        let reason = format!("no direct connection to the founder {unreached}");
        until("it names the other", || probe(founder).text().contains(&reason)).await;
    }

    // The probes have asked for a connection, which the leader now relays.
    let is_relayed = || founders[2].metrics().peers[&founders[1].id()].up;
    until("a relayed connection", || probe(&founders[2]).status == 503 && is_relayed()).await;
    assert_eq!(probe(&founders[2]).status, 503);
    until_ready(&founders[0]).await;

    network.heal_all();
    for founder in &founders {
        until_ready(founder).await;
    }

    // A founder that is down does not count against the others.
    founders.pop().unwrap().shutdown().await.unwrap();
    for founder in &founders {
        until_ready(founder).await;
    }
}
