//! Nodes that have left the cluster, and the jobs on their disks.

use std::{fs, time::Duration};

use dchan::{
    Addr, Namespace, Node,
    overview::{Snapshot, Trouble},
    testing::Cluster,
};
use dchan_test_support::Wait;
use tempfile::TempDir;

use super::{trouble, until};

/// Five keepers, of which the first three are the witnesses.
async fn keepers() -> (TempDir, Cluster) {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(5).data_dir(dir.path()).await;
    (dir, cluster)
}

async fn push(node: &Node, queue: &str, jobs: u32) {
    let queue = node.local_queue::<u32>(queue).await.unwrap();
    for job in 0..jobs {
        queue.push(job).await.unwrap();
    }
}

/// Waits until exactly these queues have so many jobs out of reach.
async fn until_stranded(node: &Node, expected: &[(&str, usize)]) {
    let look = async || {
        let stranded = node.stranded_jobs().await.map_err(|error| error.to_string())?;
        let found: Vec<_> = stranded.iter().map(|one| (one.queue.as_str(), one.count())).collect();
        if found == expected {
            Ok(())
        } else {
            Err(format!("{stranded:?}"))
        }
    };
    let wait = Wait::at_most(Duration::from_secs(60)).every(Duration::from_millis(100));
    wait.until_async("the expected jobs are stranded", look).await;
}

#[tokio::test]
async fn the_jobs_of_a_stopped_keeper_are_out_of_reach_until_it_is_back() {
    let (_dir, cluster) = keepers().await;
    push(&cluster.node(4), "mails", 3).await;
    push(&cluster.node(4), "pictures", 4).await;
    cluster.node(4).shutdown().await.unwrap();

    let troubles = cluster.node(3).overview().next().await.troubles;
    let [stranded] = &troubles[..] else {
        panic!("{troubles:?}")
    };
    assert_eq!(stranded.what, "7 jobs of mails and pictures on node-4:7001 are out of reach");
    assert_eq!((&*stranded.kind, stranded.level), ("stranded", 1), "it may be restarting");

    let back = cluster.restart(4).await;
    assert_eq!(cluster.node(3).stranded_jobs().await.unwrap(), []);
    let mut worker = back.worker::<u32>("mails").await.unwrap();
    for _ in 0..3 {
        worker.recv().await.unwrap().unwrap().done();
    }
    back.shutdown().await.unwrap();
    until_stranded(&cluster.node(3), &[("pictures", 4)]).await;
}

#[tokio::test]
async fn it_is_a_problem_if_nobody_tells_of_stranded_jobs() {
    let (_dir, cluster) = keepers().await;
    (0..3).for_each(|witness| cluster.partition(3, witness));
    // No other node relays.
    cluster.partition(3, 4);
    assert_eq!(trouble(&mut cluster.node(3).overview(), "stranded-unknown").await.level, 1);
}

#[tokio::test]
async fn a_job_that_ends_during_the_shutdown_is_not_stranded() {
    let (_dir, cluster) = keepers().await;
    let node = cluster.node(4);
    push(&node, "mails", 1).await;
    let mut worker = node.worker::<u32>("mails").await.unwrap();
    let job = worker.recv().await.unwrap().unwrap();
    let finish = async {
        let is_stopping = || !cluster.node(4).health().ready;
        Wait::at_most(Duration::from_secs(60))
            .until("the shutdown begins", is_stopping)
            .await;
        job.done();
    };
    tokio::join!(node.shutdown(), finish).0.unwrap();
    assert_eq!(cluster.node(3).stranded_jobs().await.unwrap(), []);
}

#[tokio::test]
async fn stranded_jobs_are_remembered_through_a_rolling_restart_until_they_are_given_up() {
    let (_dir, cluster) = keepers().await;
    push(&cluster.node(4), "mails", 3).await;
    push(&cluster.node(4), "pictures", 4).await;
    cluster.node(4).shutdown().await.unwrap();
    let viewer = cluster.node(3);
    for witness in 0..3 {
        cluster.node(witness).shutdown().await.unwrap();
        cluster.restart(witness).await;
        // The viewer gets only the answer of the new process.
        (0..3)
            .filter(|other| *other != witness)
            .for_each(|other| cluster.partition(3, other));
        until_stranded(&viewer, &[("mails", 3), ("pictures", 4)]).await;
        cluster.heal_all();
    }

    let (addr, mails): (Addr, _) =
        ("node-4:7001".parse().unwrap(), Namespace::new("mails").unwrap());
    let operator = cluster.node(0);
    assert_eq!(operator.forget_stranded_jobs(&addr, Some(&mails)).await, Ok(3));
    until_stranded(&operator, &[("pictures", 4)]).await;
    assert_eq!(operator.forget_stranded_jobs(&addr, None).await, Ok(4));
    assert_eq!(operator.forget_stranded_jobs(&addr, None).await, Ok(0));
    until_stranded(&cluster.node(1), &[]).await;
}

#[tokio::test]
async fn the_jobs_of_a_killed_keeper_are_critical_until_another_node_has_its_directory() {
    let (dir, cluster) = keepers().await;
    push(&cluster.node(4), "mails", 3).await;
    // It is removed from the view, but still reaches one witness. So the test sees when that one has been told.
    cluster.isolate(4);
    cluster.heal(0, 4);
    until_stranded(&cluster.node(3), &[("mails", 3)]).await;
    cluster.kill(4).await;
    let stranded = trouble(&mut cluster.node(3).overview(), "stranded").await;
    assert!(stranded.level == 2 && stranded.why.starts_with("The node was lost"), "{stranded:?}");

    let queue = |at| dir.path().join(format!("node-{at}/queues/mails"));
    fs::create_dir_all(queue(3).parent().unwrap()).unwrap();
    fs::rename(queue(4), queue(3)).unwrap();
    push(&cluster.node(3), "mails", 0).await;
    until_stranded(&cluster.node(0), &[]).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_was_lost_before_the_first_snapshot_is_named_for_a_while() {
    let cluster = Cluster::start(4).await;
    cluster.node(2).set_reserved_tag("dchan.name", Some("shop".into()));
    // This also connects the first node to all others.
    let mut overview = cluster.node(0).overview();
    until(&mut overview, |seen| seen.nodes.iter().position(|node| node.display_name == "shop"))
        .await;
    cluster.node(1).shutdown().await.unwrap();
    cluster.kill(2).await;
    cluster.node(0).view().wait_for(|view| view.nodes.len() == 2).await.unwrap();

    let lost = trouble(&mut cluster.node(3).overview(), "lost").await;
    assert_eq!(lost.what, "shop (node-2:7001) stopped responding without a graceful shutdown");
    assert_eq!(lost.on, ["node/node-2:7001"]);
    tokio::time::sleep(Duration::from_secs(600)).await;
    assert_eq!(cluster.node(3).overview().next().await.troubles, []);
}

#[tokio::test(start_paused = true)]
async fn a_restart_leaves_no_problem_with_connections_that_nobody_needs() {
    let cluster = Cluster::start(3).await;
    for is_graceful in [true, false] {
        cluster.node(1).overview().next().await;
        if is_graceful {
            cluster.node(1).shutdown().await.unwrap();
        }
        cluster.restart(1).await;
        for _ in 0..40 {
            tokio::time::sleep(Duration::from_secs(1)).await;
            assert_eq!(cluster.node(0).overview().next().await.troubles, []);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn nodes_that_need_each_other_and_are_cut_off_are_a_problem() {
    let cluster = Cluster::start(3).await;
    let mut receiver = cluster.node(1).receiver::<u32>("news").await.unwrap();
    let sender = cluster.node(2).sender::<u32>("news").await.unwrap();
    sender.send(1).await.unwrap();
    receiver.recv().await.unwrap();
    let mut overview = cluster.node(0).overview();
    overview.next().await;
    cluster.partition(1, 2);
    let is_relayed = |seen: &Snapshot| {
        let links = &seen.nodes[1].links;
        links.iter().any(|link| link.what.starts_with("relayed")).then_some(())
    };
    until(&mut overview, is_relayed).await;
    let link = trouble(&mut overview, "link").await;
    assert_eq!(link.what, "node-1:7001 and node-2:7001 cannot reach each other");
    assert_eq!(link.why, "Connection status: relayed by another node.");
    cluster.heal(1, 2);
    until(&mut overview, |seen| seen.troubles.is_empty().then_some(())).await;
}

#[tokio::test(start_paused = true)]
async fn nodes_behind_firewalls_are_no_problem() {
    let cluster = Cluster::start(3).await;
    let mut overview = cluster.node(0).overview();
    overview.next().await;
    cluster.partition(1, 2);
    let mut receiver = cluster.node(1).receiver::<u32>("news").await.unwrap();
    let sender = cluster.node(2).sender::<u32>("news").await.unwrap();
    sender.send(1).await.unwrap();
    receiver.recv().await.unwrap();
    assert_eq!(cluster.node(0).overview().next().await.troubles, []);
}

#[tokio::test(start_paused = true)]
async fn the_warm_up_lasts_until_a_node_that_does_not_answer_is_reported() {
    let cluster = Cluster::start(2).await;
    cluster.kill(1).await;
    let mut overview = cluster.node(0).overview();
    let mut snapshot = overview.next().await;
    while overview.is_warming_up() {
        snapshot = overview.next().await;
    }
    assert_eq!(snapshot.troubles.iter().map(|one| &one.kind).collect::<Vec<_>>(), ["silent"]);
}

#[tokio::test(start_paused = true)]
async fn a_short_job_that_ends_during_the_shutdown_of_its_home_is_not_stranded() {
    let (_dir, cluster) = keepers().await;
    push(&cluster.node(4), "pictures", 2).await;
    push(&cluster.node(4), "mails", 1).await;
    let mut worker = cluster.node(3).worker::<u32>("mails").await.unwrap();
    let job = worker.recv().await.unwrap().unwrap();
    let work = async {
        tokio::time::sleep(Duration::from_millis(150)).await;
        job.done();
    };
    tokio::join!(cluster.node(4).shutdown(), work).0.unwrap();
    until_stranded(&cluster.node(3), &[("pictures", 2)]).await;
}

#[tokio::test(start_paused = true)]
async fn an_observer_that_stalls_blames_no_other_node_until_it_has_recovered() {
    let cluster = Cluster::start(3).await;
    cluster.partition(0, 1);
    cluster.partition(0, 2);
    let stalling = tokio::spawn(async {
        loop {
            tokio::time::sleep(Duration::from_secs(1)).await;
            tokio::time::advance(Duration::from_secs(1)).await;
        }
    });

    let mut overview = cluster.node(0).overview();
    let is_critical = |trouble: &&Trouble| trouble.level == 2;
    let first = until(&mut overview, |seen| seen.troubles.iter().find(is_critical).cloned()).await;
    assert_eq!(first.what, "this process has stalled, so the state of 2 nodes is unknown");

    stalling.abort();
    trouble(&mut overview, "silent").await;
}
