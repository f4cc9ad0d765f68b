//! Disks that are slow, hang, fail to read, or are put back to an earlier state.

use std::time::Duration;

use dchan_core::NodeId;
use dchan_test_support::Wait;
use tokio::time::{Instant, sleep, timeout};

use super::{
    cluster::{Cluster, DIR, WAIT, secs},
    damage::with_all_kinds_of_files,
    toy::{Command, Toy, payload},
};
use crate::group::{FoundError, ReplicaState, StoppedReplica};

const SLOW_WRITES: [Duration; 3] = [Duration::from_millis(300), secs(1), secs(2)];

/// Commits an entry that changes nothing, however long the disks take. Returns the leader.
async fn commit(cluster: &Cluster) -> u64 {
    loop {
        let (leader, term) = cluster.leader().await;
        let command = Command { add: vec![], remove: vec![] }.encode();
        let process = cluster.members[&leader].process.clone();
        if process.run(term.commit(command, vec![])).await.is_ok() {
            return leader;
        }
    }
}

/// Commits for this long, and returns the last leader.
async fn commit_for(cluster: &Cluster, time: Duration) -> u64 {
    let end = Instant::now() + time;
    while Instant::now() < end {
        commit(cluster).await;
        sleep(Duration::from_millis(100)).await;
    }
    cluster.leader().await.0
}

fn slow_down(cluster: &Cluster, numbers: &[u64], time: Duration) {
    for number in numbers {
        cluster.machines[number].state().latency = time;
    }
}

/// Makes the bytes of a key's payload unreadable on a machine.
fn spoil_sector(cluster: &Cluster, number: u64, key: u32) {
    let wanted = payload(key, 20);
    let mut files = cluster.machines[&number].files().into_iter();
    let sector = files.find_map(|(path, bytes)| {
        let at = bytes.windows(wanted.len()).position(|window| window == wanted)?;
        Some((path, at as u64))
    });
    cluster.machines[&number].state().bad_sector = Some(sector.unwrap());
}

#[tokio::test(start_paused = true)]
async fn slow_disks_elect_a_leader_within_a_few_fsyncs() {
    for (time, count) in SLOW_WRITES.into_iter().flat_map(|time| [(time, 1), (time, 2)]) {
        let mut cluster = Cluster::running(3).await;
        let (leader, followers) = (cluster.leader().await.0, cluster.followers().await);
        slow_down(&cluster, &followers[..count], time);
        commit_for(&cluster, secs(1)).await;
        cluster.kill(leader).await;
        let within = Wait::at_most(secs(3) + time * 6);
        within
            .soon(&format!("a commit with {count} disks of {time:?}"), commit(&cluster))
            .await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_hands_over_if_only_its_own_disk_is_slow() {
    for time in SLOW_WRITES {
        let cluster = Cluster::running(3).await;
        let (slow, _) = cluster.leader().await;
        slow_down(&cluster, &[slow], time);
        assert_ne!(commit_for(&cluster, secs(15)).await, slow, "{time:?}");
        for (number, member) in &cluster.members {
            let slowness = member.group.disk_speed().slowness;
            assert_eq!(slowness.is_some(), *number == slow, "{number}: {slowness:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_followers_commit_an_entry_out_of_turn_while_the_leader_s_disk_hangs() {
    let cluster = Cluster::running(3).await;
    let followers = cluster.followers().await;
    let (leader, term) = cluster.leader().await;
    let process = cluster.members[&leader].process.clone();
    let removal = |key| Command { add: vec![], remove: vec![key] }.encode();
    slow_down(&cluster, &[leader], secs(3600));

    let mut stuck = Box::pin(process.clone().run(term.commit(removal(0), vec![])));
    assert!(timeout(secs(1), &mut stuck).await.is_err());
    let out_of_turn = process.run(term.commit_out_of_turn(removal(1)));
    assert!(matches!(timeout(secs(1), out_of_turn).await, Ok(Ok(()))));

    let keys_on = |number: u64| cluster.members[&number].group.read(|toy| toy.blobs.len());
    let have_both = || followers.iter().all(|follower| keys_on(*follower) == 8);
    WAIT.until("the followers have applied both entries", have_both).await;
    assert_eq!(keys_on(leader), 10);
}

#[tokio::test(start_paused = true)]
async fn a_leader_stays_if_all_disks_are_slow() {
    for time in SLOW_WRITES {
        let cluster = Cluster::running(3).await;
        let (_, term) = cluster.leader().await;
        slow_down(&cluster, &[1, 2, 3], time);
        commit_for(&cluster, secs(120)).await;
        assert_eq!(cluster.leader().await.1.fence(), term.fence(), "{time:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_hands_over_if_its_reads_hang() {
    let cluster = Cluster::running(3).await;
    let (hanging, _) = cluster.leader().await;
    cluster.machines[&hanging].state().read_latency = secs(3600);
    let member = &cluster.members[&hanging];
    let blob = member.group.read(|toy| toy.blobs[&0]);
    let _reading = member.process.enter(|| member.group.read_blobs(vec![blob], 1));
    assert_ne!(commit_for(&cluster, secs(15)).await, hanging);
    let slowness = member.group.disk_speed().slowness.unwrap();
    assert!(slowness.starts_with("a read has been hanging"), "{slowness}");
}

#[tokio::test(start_paused = true)]
async fn a_group_is_founded_on_slow_disks() {
    let mut cluster = Cluster::new(3, 1);
    slow_down(&cluster, &[1, 2, 3], secs(2));
    cluster.start_all(1..=3).await;
    let founding = async {
        while let Err(error) = cluster.found(1).await {
            assert!(matches!(error, FoundError::Unanswered(_)), "{error}");
        }
        commit(&cluster).await
    };
    WAIT.soon("the first commit", founding).await;
}

#[tokio::test(start_paused = true)]
async fn a_replica_whose_reads_keep_failing_is_replaced() {
    let mut cluster = Cluster::running(3).await;
    let follower = cluster.followers().await[0];
    cluster.kill(follower).await;
    spoil_sector(&cluster, follower, 5);
    cluster.start(follower).await;
    let machine = cluster.machines[&follower].clone();
    WAIT.until("it is set aside", || machine.has("/replicated/damaged-1")).await;
    machine.state().bad_sector = None;
    cluster.check().await;
}

#[tokio::test(start_paused = true)]
async fn a_salvage_skips_a_payload_that_cannot_be_read() {
    let mut cluster = with_all_kinds_of_files(1).await;
    let blob = cluster.members[&1].group.read(|toy| toy.blobs[&12]);
    cluster.kill(1).await;
    spoil_sector(&cluster, 1, 12);
    let process = cluster.machines[&1].process();
    let lost = process.enter(|| StoppedReplica::<Toy>::open(DIR.as_ref())?.salvage());
    assert_eq!(lost.unwrap(), [blob]);
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_makes_no_progress_is_missing() {
    let mut cluster = Cluster::running(3).await;
    let (leader, stuck) = (cluster.leader().await.0, cluster.followers().await[0]);
    slow_down(&cluster, &[stuck], secs(3600));
    cluster.add(10..12, 10).await;
    let is_missing = || {
        let mut replicas = cluster.status(leader).copies.into_iter();
        match replicas.find(|replica| replica.node == NodeId(stuck)).unwrap().state {
            ReplicaState::Missing(_) => Ok(()),
            state => Err(format!("{state:?}")),
        }
    };
    WAIT.until("the copy is missing", is_missing).await;
    assert_eq!(cluster.status(leader).stalled, [NodeId(stuck)]);
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_commits_do_not_need_writes_less_often_and_steps_in_at_once() {
    let mut cluster = Cluster::running(3).await;
    let [quick, spare] = cluster.followers().await[..] else {
        unreachable!()
    };
    slow_down(&cluster, &[spare], Duration::from_millis(2));
    cluster
        .machines
        .values()
        .for_each(|machine| machine.state().fuse = Some(u64::MAX));
    for _ in 0..120 {
        commit(&cluster).await;
    }
    let writes = |number| u64::MAX - cluster.machines[&number].state().fuse.unwrap();
    assert!(3 * writes(spare) < writes(quick), "{} and {}", writes(spare), writes(quick));

    cluster.kill(quick).await;
    let began = Instant::now();
    for _ in 0..10 {
        commit(&cluster).await;
    }
    assert!(began.elapsed() <= Duration::from_millis(10 * 2 + 6), "{:?}", began.elapsed());
}
