//! What those see who look at a cluster.

mod absent;
mod failures;
mod history;
mod many_channels;
mod outages;
mod reasons;
mod room;
mod topics_and_batches;
mod workers;

use std::time::Duration;

use dchan::{
    Node,
    overview::{Act, Action, ChannelRow, Overview, ServiceRow, Snapshot, Trouble},
    testing::Cluster,
};
use dchan_test_support::Wait;

/// Looks until `is` finds what it expects.
async fn until<T>(overview: &mut Overview, is: impl Fn(&Snapshot) -> Option<T>) -> T {
    let look = async || {
        let snapshot = overview.next().await;
        is(&snapshot).ok_or_else(|| format!("{snapshot:#?}"))
    };
    Wait::at_most(Duration::from_secs(60))
        .until_async("the expected snapshot", look)
        .await
}

/// Looks until there is a problem of this kind.
async fn trouble(overview: &mut Overview, kind: &str) -> Trouble {
    until(overview, |seen| seen.troubles.iter().find(|one| one.kind == kind).cloned()).await
}

/// Looks until no problem is or includes one of this kind.
async fn until_gone(node: &Node, kind: &str) {
    let is_gone = |seen: &Snapshot| {
        let mut all = seen.troubles.iter().flat_map(|one| one.includes.iter().chain([&one.kind]));
        all.all(|shown| shown != kind).then_some(())
    };
    until(&mut node.overview(), is_gone).await;
}

/// Returns the kinds of the problems that a new observer sees.
async fn kinds(node: &Node) -> Vec<String> {
    let troubles = node.overview().next().await.troubles;
    troubles.into_iter().map(|trouble| trouble.kind).collect()
}

fn channel(snapshot: &Snapshot, name: &str) -> Option<ChannelRow> {
    snapshot.channels.iter().find(|row| row.name == name).cloned()
}

fn service(snapshot: &Snapshot, name: &str) -> Option<ServiceRow> {
    snapshot.services.iter().find(|row| row.name == name).cloned()
}

async fn fail_jobs(node: Node, reason: &'static str, count: usize) {
    let mut worker = node.worker::<String>("pictures").await.unwrap();
    for _ in 0..count {
        worker.recv().await.unwrap().unwrap().fail(reason);
    }
}

#[tokio::test]
async fn a_queue_shows_what_waits_runs_and_has_failed() {
    let cluster = Cluster::start(3).founders(1).await;
    let queue = cluster.node(0).jobs::<String>("pictures").attempts(1).await.unwrap();
    for picture in ["a <b>.png", "b.png", "c.png", "d.png", "e.png"] {
        queue.push(picture.into()).await.unwrap();
    }
    fail_jobs(cluster.node(1).clone(), "no paper", 2).await;
    fail_jobs(cluster.node(1).clone(), "no ink", 1).await;
    let mut worker = cluster.node(2).worker::<String>("pictures").await.unwrap();
    let running = worker.recv().await.unwrap().unwrap();

    let mut overview = cluster.node(1).overview();
    let is_there = |snapshot: &Snapshot| {
        channel(snapshot, "pictures").filter(|row| row.failed == 3 && row.running == Some(1))
    };
    let row = until(&mut overview, is_there).await;
    assert!(row.queue && row.replicated && !row.paused);
    assert_eq!(row.past_failed.iter().flatten().sum::<f64>(), 3.0);
    assert_eq!((row.waiting, row.later), (1, Some(0)));
    let [seen] = &row.workers[..] else {
        panic!("{row:?}")
    };
    assert_eq!((seen.places, seen.running, &*seen.job), (1, 1, running.as_str()));
    let reasons: Vec<_> = row.reasons.iter().map(|one| (&*one.reason, one.count)).collect();
    assert_eq!(reasons, [("no paper", 2), ("no ink", 1)]);
    let jobs: Vec<_> = row.reasons[0].jobs.iter().map(|job| (&*job.job, job.attempts)).collect();
    assert_eq!(jobs, [("b.png", 1), ("a <b>.png", 1)], "the newest failure first");

    // Only what was on the screen: the newest is still to be seen.
    let [_, oldest] = &row.reasons[0].jobs[..] else {
        panic!("{row:?}")
    };
    let discard = Action::reason(Act::Discard, "pictures", "no paper", &oldest.id);
    assert_eq!(overview.act(&discard).await.unwrap(), "1 job discarded.");
    overview.act(&discard).await.unwrap_err();
    overview.act(&Action::pause("pictures", true)).await.unwrap();
    let ink = &row.reasons[1].jobs[0];
    overview.act(&Action::job(Act::Retry, "pictures", &ink.id)).await.unwrap();
    let is_paused = |snapshot: &Snapshot| {
        channel(snapshot, "pictures")
            .filter(|row| row.paused && row.failed == 1 && row.waiting == 2)
    };
    until(&mut overview, is_paused).await;
    until(&mut overview, |seen| seen.troubles.iter().any(|one| one.kind == "paused").then_some(()))
        .await;
    overview.act(&Action::pause("pictures", false)).await.unwrap();
    assert!(overview.act(&Action::pause("no such", true)).await.is_err());
    running.done();
}

#[tokio::test]
async fn channels_and_services_show_their_rates() {
    let cluster = Cluster::start(3).await;
    let _server = cluster.node(1).serve("price", async |item: u32| item * 2).await.unwrap();
    let prices = cluster.node(0).client::<u32, u32>("price").await.unwrap();
    let mut clicks = cluster.node(2).receiver::<u32>("clicks").await.unwrap();
    let sender = cluster.node(0).sender::<u32>("clicks").await.unwrap();
    let mut overview = cluster.node(1).overview();
    let snapshot = overview.next().await;
    assert_eq!(snapshot.nodes.len(), 3);
    for number in 0..100 {
        prices.call(number).await.unwrap();
        sender.send(number).await.unwrap();
        assert_eq!(clicks.recv().await.unwrap(), Some(number));
    }
    let mut overview = cluster.node(1).overview();
    let row =
        until(&mut overview, |seen| service(seen, "price").filter(|row| row.rate > 0.0)).await;
    assert_eq!((row.servers.len(), row.busy, row.errors), (1, 0, 0.0));
    assert!(row.p50.is_some() && row.p50 <= row.p99, "{row:?}");
    let is_taken = |row: &ChannelRow| row.arrived > 0.0 && row.workers[0].done > 0.0;
    let row = until(&mut overview, |seen| channel(seen, "clicks").filter(is_taken)).await;
    assert_eq!((row.queue, row.running, row.workers[0].places), (false, None, 0));
}

#[tokio::test(start_paused = true)]
async fn a_node_that_dies_is_silent_and_one_that_leaves_is_gone() {
    let cluster = Cluster::start(4).await;
    let names: Vec<String> = (0..4).map(|at| cluster.node(at).addr().to_string()).collect();
    let mut overview = cluster.node(0).overview();
    let all = |seen: &Snapshot| seen.nodes.iter().map(|node| node.name.clone()).collect::<Vec<_>>();
    until(&mut overview, |seen| {
        (all(seen) == names && seen.nodes.iter().all(|node| node.silent == 0.0)).then_some(())
    })
    .await;
    cluster.node(1).clone().shutdown().await.unwrap();
    cluster.kill(2).await;
    let (trouble, left) = until(&mut overview, |seen| {
        let silent = seen.troubles.iter().find(|trouble| trouble.kind == "silent")?;
        Some((silent.clone(), all(seen)))
    })
    .await;
    assert_eq!(trouble.on, [format!("node/{}", names[2])]);
    assert_eq!(left, [0, 2, 3].map(|at| names[at].clone()));
}

#[tokio::test(start_paused = true)]
async fn a_silent_node_is_lost_once_it_is_removed() {
    let cluster = Cluster::start(3).await;
    let mut overview = cluster.node(0).overview();
    overview.next().await;
    cluster.kill(2).await;
    trouble(&mut overview, "silent").await;
    assert_eq!(trouble(&mut overview, "lost").await.on, ["node/node-2:7001"]);
    assert_eq!(overview.next().await.nodes.len(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_receiver_that_holds_up_broadcasts_is_a_trouble_until_it_is_dropped() {
    let cluster = Cluster::start(3).await;
    let unread = cluster.node(1).receiver::<u32>("news").capacity(4).await.unwrap();
    let tx = cluster.node(0).sender::<u32>("news").await.unwrap();
    cluster.spawn(0, async move {
        for number in 0..10_000 {
            tx.broadcast(number).await.unwrap();
        }
    });
    let mut overview = cluster.node(2).overview();
    let find = |snapshot: &Snapshot| {
        snapshot.troubles.iter().find(|trouble| trouble.kind == "holds-up").cloned()
    };
    let trouble = until(&mut overview, find).await;
    assert_eq!(trouble.what, "a receiver on node-1:7001 is blocking the broadcasts of news");
    drop(unread);
    until(&mut overview, |snapshot| find(snapshot).is_none().then_some(())).await;
}

#[tokio::test(start_paused = true)]
async fn a_slow_relay_is_a_trouble_until_the_broadcasts_end() {
    let cluster = Cluster::start(8).await;
    for at in 0..8 {
        cluster.limit_uplink(at, 1_250_000);
    }
    for at in 1..8 {
        let mut rx = cluster.node(at).receiver::<String>("news").await.unwrap();
        cluster.spawn(at, async move { while rx.recv().await.unwrap().is_some() {} });
    }
    let tx = cluster.node(0).sender::<String>("news").await.unwrap();
    tx.wait_for_receivers(7).await.unwrap();
    let publisher = tokio::spawn(async move {
        loop {
            tx.broadcast("x".repeat(10_000)).await.unwrap();
            tokio::time::sleep(Duration::from_millis(30)).await;
        }
    });
    let mut overview = cluster.node(0).overview();
    let relays = |at: &usize| cluster.node(*at).metrics().broadcasts.relayed_bytes > 300_000;
    let relay = until(&mut overview, |_| (1..8).find(relays)).await;
    cluster.limit_uplink(relay, 125_000);
    let find = |snapshot: &Snapshot| {
        snapshot.troubles.iter().find(|trouble| trouble.kind == "slow-relay").cloned()
    };
    let expected = format!("node-{relay}:7001 has slowed down the broadcasts of news as a relay");
    assert_eq!(until(&mut overview, find).await.what, expected);
    publisher.abort();
    until(&mut overview, |snapshot| find(snapshot).is_none().then_some(())).await;
}

/// The delay stands for handshakes that hold each other up: the first answers come later than a small cluster's may.
#[tokio::test(start_paused = true)]
async fn no_node_of_a_large_cluster_is_silent_while_the_observer_connects_to_all() {
    const NODES: usize = 500;
    let cluster = Cluster::start(NODES).await;
    cluster.delay(Duration::from_millis(100)..Duration::from_millis(101));

    let nodes = cluster.node(0).overview().next().await.nodes;
    let answering = nodes.iter().filter(|node| node.silent == 0.0).count();
    assert_eq!(answering, NODES);
}
