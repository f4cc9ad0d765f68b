//! The recovery of a cluster, and replicas on real disks.

use std::{path::Path, sync::Arc};

use dchan_core::{MemoryNetwork, Node, NodeId, NodeOptions};
use futures::future::join_all;
use tokio::time::Instant;

use super::{
    cluster::{Cluster, List, WAIT, addr},
    size,
    toy::{Command, Toy, payload},
};
use crate::{
    DataDir, RaftConfig, RaftMembership, Recovery, SurvivingQueues, Writes,
    group::{DIR_NAME, Group, GroupConfig, GroupRecovery, StoppedReplica},
};

fn recover(cluster: &Cluster, number: u64, epoch: u32) -> std::io::Result<SurvivingQueues> {
    cluster.machines[&number].process().enter(|| {
        let recovery = GroupRecovery::open("/".as_ref())?;
        recovery.run(epoch, NodeId(number), &addr(number)).map(|()| recovery.found)
    })
}

#[tokio::test(start_paused = true)]
async fn a_survivor_goes_on_alone_and_the_others_set_their_replicas_aside() {
    for changes in 0.. {
        let mut cluster = Cluster::running(3).await;
        fastrand::seed(changes);
        cluster.add(10..20, 600).await;
        cluster.check().await;
        let (before, fence) =
            (cluster.members[&2].group.read(Toy::clone), cluster.leader().await.1.fence());
        cluster.kill(1).await;
        cluster.kill(3).await;
        cluster.machines[&1].state().fuse = Some(changes);
        let is_whole = recover(&cluster, 1, 4).is_ok();
        cluster.machines[&1].state().fuse = None;
        assert!(matches!(recover(&cluster, 1, 5).unwrap(), SurvivingQueues::Intact { .. }));
        cluster.start(1).await;
        cluster.fault(1, "repeat `dchan recover`").await;
        cluster.set_founders(&[1]);
        cluster.list.set_epoch(5);
        cluster.add(20..22, 10).await;
        let next = cluster.leader().await.1.fence();
        assert!(next >> 32 == 5 && next as u32 > fence as u32);
        cluster.set_founders(&[1, 2, 3]);
        cluster.start(3).await;
        cluster.check().await;
        cluster.members[&2].process.enter(|| {
            let aside = StoppedReplica::<Toy>::open("/replicated/superseded-1".as_ref()).unwrap();
            assert_eq!((aside.state(), aside.damage()), (&before, None));
            assert_eq!(aside.read_blob(before.blobs[&15]).unwrap(), Some(payload(15, 600)));
        });
        if is_whole {
            return assert!(changes > 10);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_survivor_without_an_intact_replica_starts_a_new_group() {
    let mut cluster = Cluster::running(2).await;
    cluster.kill(1).await;
    cluster.kill(2).await;
    assert_eq!(recover(&cluster, 3, 1).unwrap(), SurvivingQueues::Absent);
    let mut files = cluster.machines[&1].files();
    files.remove(Path::new("/replicated/copy/mark"));
    cluster.machines[&1].set_files(files);
    assert!(matches!(recover(&cluster, 1, 1).unwrap(), SurvivingQueues::Damaged(_)));
    cluster.list.remove(2);
    cluster.set_founders(&[1]);
    cluster.list.set_epoch(1);
    (cluster.model, cluster.added) = Default::default();
    cluster.start(1).await;
    cluster.add(50..52, 10).await;
    cluster.check().await;
    assert!(cluster.machines[&1].has("/replicated/superseded-1"));
}

#[tokio::test(start_paused = true)]
async fn no_recovery_deletes_the_replica_that_an_earlier_one_has_set_aside() {
    let mut cluster = Cluster::running(2).await;
    for epoch in 1..=3 {
        cluster.kill(1).await;
        cluster.kill(2).await;
        recover(&cluster, 1, epoch).unwrap();
        cluster.set_founders(&[1]);
        cluster.list.set_epoch(epoch);
        cluster.start(1).await;
        cluster.add(10 + epoch..11 + epoch, 10).await;
        cluster.set_founders(&[1, 2]);
        cluster.start(2).await;
        cluster.check().await;
    }
    for number in 1..=3 {
        assert!(cluster.machines[&2].has(&format!("/replicated/superseded-{number}")), "{number}");
    }
}

/// Starts one of three founders with the membership by Raft.
async fn start_founder(network: &MemoryNetwork, root: &Path, number: u64) -> (Node, Group<Toy>) {
    let path = root.join(number.to_string());
    let dir = WAIT.until("the directory is free", || DataDir::open(&path)).await;
    let mut options = NodeOptions::new(addr(number));
    (options.id, options.incarnation) = (dir.node_id(), dir.incarnation());
    let mut config = RaftConfig::new(options.config.cluster_name.clone(), (1..=3).map(addr));
    config.writes = Writes::Inline;
    let membership = Arc::new(RaftMembership::new(dir, config).unwrap());
    let node = Node::start(options, network.transport(&addr(number)), membership)
        .await
        .unwrap();
    let group = Group::start(&node, GroupConfig::new(path.join(DIR_NAME)));
    (node, group)
}

#[tokio::test(start_paused = true)]
async fn the_recovery_of_a_data_directory_includes_the_group() {
    let (network, root) = (MemoryNetwork::new(1), tempfile::tempdir().unwrap());
    let all = join_all((1..=3).map(|number| start_founder(&network, root.path(), number))).await;
    WAIT.until_async("the birth", async || all[0].1.found().await).await;
    let leads = futures::future::select_all(all.iter().map(|(_, group)| Box::pin(group.lead())));
    let term = WAIT.soon("a leader", leads).await.0.unwrap();
    term.commit(Command { add: vec![1], remove: vec![] }.encode(), vec![payload(1, 99)])
        .await
        .unwrap();
    WAIT.until("the second has it", || all[1].1.read(|toy| toy.added == 1)).await;
    assert!(StoppedReplica::<Toy>::open(&root.path().join("2").join(DIR_NAME)).is_err(), "it runs");
    for (node, group) in all {
        node.shutdown().await.unwrap();
        group.closed().await;
    }
    let recovery = Recovery::open(root.path().join("2")).await.unwrap();
    assert!(matches!(
        recovery.survivor().queues,
        SurvivingQueues::Intact { epoch: 0, last_index: 3.., .. }
    ));
    recovery.run().await.unwrap();
    let (_node, group) = start_founder(&network, root.path(), 2).await;
    let next = WAIT.soon("it leads", group.lead()).await.unwrap();
    assert!(next.fence() >> 32 > 0);
    assert_eq!(group.read_blob(group.read(|toy| toy.blobs[&1])).unwrap(), Some(payload(1, 99)));
}

/// `DCHAN_GROUP_BLOBS` sets the number of blobs, and the test prints how long the start takes.
#[tokio::test]
async fn many_blobs_survive_a_restart_on_a_real_disk() {
    let (blobs, dir) = (size("DCHAN_GROUP_BLOBS", 20_000) as u32, tempfile::tempdir().unwrap());
    let start = async || {
        let options = NodeOptions { id: NodeId(1), ..NodeOptions::new(addr(1)) };
        let node = Node::start(options, MemoryNetwork::new(1).transport(&addr(1)), List::new(1))
            .await
            .unwrap();
        let group = Group::<Toy>::start(&node, GroupConfig::new(dir.path().join(DIR_NAME)));
        group.found().await.unwrap();
        let term = WAIT.soon("it leads", group.lead()).await.unwrap();
        (node, group, term)
    };
    let (node, group, term) = start().await;
    for first in (0..blobs).step_by(1000) {
        let command = Command { add: (first..first + 1000).collect(), remove: vec![] };
        let payloads = command.add.iter().map(|key| payload(*key, 200)).collect();
        term.commit(command.encode(), payloads).await.unwrap();
    }
    drop(node);
    group.closed().await;
    let began = Instant::now();
    let (_node, group, _) = start().await;
    println!("{blobs} blobs: the start takes {:?}", began.elapsed());
    for key in (0..blobs).step_by(97) {
        assert_eq!(
            group.read_blob(group.read(|toy| toy.blobs[&key])).unwrap(),
            Some(payload(key, 200))
        );
    }
}
