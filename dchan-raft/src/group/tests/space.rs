//! Space is given back, and a disk that fills up is noticed in time.

use std::time::Duration;

use tokio::time::sleep;
use tracing::Level;

use super::{
    cluster::{Cluster, SEGMENT, WAIT, secs},
    toy::Command,
};
use crate::{cluster_tests::log_capture::LogCapture, group::ReplicaState};

async fn assert_shrinks_to(cluster: &Cluster, bytes: u64) {
    let largest = || cluster.machines.values().map(|machine| machine.state().used()).max().unwrap();
    WAIT.until("the files shrink", || if largest() <= bytes { Ok(()) } else { Err(largest()) })
        .await;
}

#[tokio::test(start_paused = true)]
async fn a_few_old_blobs_keep_no_segments() {
    let mut cluster = Cluster::running(3).await;
    for key in 10..800 {
        let remove = if key % 40 == 1 { vec![] } else { vec![key - 1] };
        cluster.commit(Command { add: vec![key], remove }, 500).await;
        assert!(cluster.machines[&1].state().used() < 25 * SEGMENT, "at {key}");
    }
    assert_shrinks_to(&cluster, 30 * 500 + 2 * SEGMENT).await;
    cluster.check().await;
}

#[tokio::test(start_paused = true)]
async fn space_is_given_back_after_the_last_entry_and_then_the_disks_rest() {
    let mut cluster = Cluster::running(3).await;
    cluster.add(10..200, 1000).await;
    cluster.remove(0..200).await;
    assert_shrinks_to(&cluster, SEGMENT / 2).await;
    sleep(secs(10)).await;
    cluster.machines.values().for_each(|machine| machine.state().fuse = Some(0));
    sleep(secs(60)).await;
    assert!(cluster.members.values().all(|member| !member.process.is_dead()), "a disk was written");
}

/// Adds keys from `first` on until the leader says that there is no room, and returns the next key and the reason.
async fn fill(cluster: &mut Cluster, first: u32) -> (u32, String) {
    for key in first..first + 1000 {
        if let Some(reason) = cluster.leader().await.1.lack_of_room() {
            return (key, reason);
        }
        cluster.add(key..key + 1, 500).await;
    }
    panic!("there is always room");
}

#[tokio::test(start_paused = true)]
async fn full_disks_refuse_payloads_until_released_blobs_make_room() {
    let mut cluster = Cluster::running(3).await;
    cluster.machines.values().for_each(|machine| machine.state().capacity = 100_000);
    sleep(secs(1)).await;
    let ((_, term), mut first) = (cluster.leader().await, 10);
    for _ in 0..3 {
        let (next, reason) = fill(&mut cluster, first).await;
        assert!(next > first + 60 && reason.contains("the disk of n"), "{first} {next} {reason}");
        // Every segment stays a third alive, so only a compaction makes room.
        for key in (first..next).filter(|key| key % 3 != 0) {
            cluster.remove([key]).await;
        }
        assert_shrinks_to(&cluster, 50_000).await;
        cluster.remove(0..next).await;
        assert_shrinks_to(&cluster, 10_000).await;
        WAIT.until("there is room", || term.lack_of_room().is_none()).await;
        first = next;
    }
    cluster.check().await;
    assert!(term.has_lease(), "a copy has stopped");
}

#[tokio::test(start_paused = true)]
async fn one_full_follower_stops_nothing_and_returns_when_there_is_less_to_keep() {
    let mut cluster = Cluster::running(3).await;
    let ((leader, term), followers) = (cluster.leader().await, cluster.followers().await);
    cluster.machines[&followers[0]].state().capacity = 40_000;
    sleep(secs(1)).await;
    cluster.add(10..200, 500).await;
    sleep(secs(2)).await;
    assert_eq!((term.lack_of_room(), cluster.status(followers[0]).fault), (None, None));
    let replica = cluster.status(leader).copies.remove(followers[0] as usize - 1);
    assert!(
        replica.votes
            && matches!(&replica.state, ReplicaState::Missing(why) if why.contains("free")),
        "{replica:?}"
    );
    cluster.kill(followers[1]).await;
    WAIT.until("a majority lacks room", || term.lack_of_room()).await;
    cluster.start(followers[1]).await;
    cluster.remove(0..200).await;
    cluster.check().await;
    cluster.assert_none_set_aside();
}

#[tokio::test(start_paused = true)]
async fn a_leader_whose_round_is_held_up_does_not_show_a_full_replica_in_step() {
    let mut cluster = Cluster::running(3).await;
    let ((leader, _), followers) = (cluster.leader().await, cluster.followers().await);
    let state = |cluster: &Cluster, of| cluster.status(leader).copies.remove(of as usize - 1).state;
    let list = cluster.list.clone();
    let _closed = list.gate.write().await;
    cluster.machines[&followers[0]].state().capacity = 40_000;
    sleep(secs(1)).await;
    assert_eq!(state(&cluster, followers[0]), ReplicaState::InStep);
    cluster.add(10..100, 500).await;
    sleep(secs(1)).await;
    let full = state(&cluster, followers[0]);
    assert!(matches!(&full, ReplicaState::Missing(why) if why.contains("bytes free")), "{full:?}");
    assert_eq!(state(&cluster, followers[1]), ReplicaState::InStep);
}

#[tokio::test(start_paused = true)]
async fn a_follower_without_room_for_its_snapshot_is_not_counted_on() {
    let mut cluster = Cluster::running(3).await;
    let ((_, term), followers) = (cluster.leader().await, cluster.followers().await);
    cluster.machines[&followers[0]].state().capacity = 40_000;
    sleep(secs(1)).await;
    cluster.add(10..200, 500).await;
    sleep(secs(10)).await;
    // The first has its reserve again. The second only has room for payloads that it must not refuse.
    for (follower, free) in followers.iter().zip([30_000, 8000]) {
        let mut machine = cluster.machines[follower].state();
        machine.capacity = machine.used() + free;
    }
    sleep(secs(1)).await;
    cluster.add(200..201, 500).await;
    let reason = term.lack_of_room().unwrap();
    assert!(reason.contains("for a snapshot") && reason.contains("must keep"), "{reason}");
    cluster.remove(0..201).await;
    cluster.check().await;
    WAIT.until("there is room", || term.lack_of_room().is_none()).await;
}

#[tokio::test(start_paused = true)]
async fn the_room_that_a_full_follower_is_said_to_need_is_enough() {
    let (log, _guard) = LogCapture::start(Level::WARN);
    let mut cluster = Cluster::running(3).await;
    let ((leader, _), full) = (cluster.leader().await, cluster.followers().await[0]);
    cluster.machines[&full].state().capacity = 40_000;
    let mut needed = 0;
    for first in [10, 210] {
        cluster.add(first..first + 200, 500).await;
        let has_grown = || {
            let replica = cluster.status(leader).copies.remove(full as usize - 1);
            let ReplicaState::Missing(reason) = replica.state else {
                return None;
            };
            let bytes: u64 = reason.split_once("needs ")?.1.split_once(' ')?.0.parse().unwrap();
            (bytes > needed + 90_000).then_some(bytes)
        };
        needed = WAIT.until("the need includes the new payloads", has_grown).await;
    }
    assert_eq!(log.lines_with("no room for a snapshot").len(), 1, "{}", log.text());
    let used = cluster.machines[&full].state().used();
    cluster.machines[&full].state().capacity = used + needed;
    cluster.check().await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_alone_lacks_room_hands_over() {
    let mut cluster = Cluster::running(3).await;
    let (full, term) = cluster.leader().await;
    let used = cluster.machines[&full].state().used();
    cluster.machines[&full].state().capacity = used + 5000;
    WAIT.soon("the term ends", term.ended()).await;
    let (leader, term) = cluster.leader().await;
    assert_eq!((leader == full, term.lack_of_room()), (false, None));
    cluster.add(10..40, 500).await;
}

#[tokio::test(start_paused = true)]
async fn a_member_whose_disk_is_filled_by_others_comes_back_by_itself() {
    let mut cluster = Cluster::running(1).await;
    let used = cluster.machines[&1].state().used();
    cluster.machines[&1].state().capacity = used;
    let command = Command { add: vec![10], remove: vec![] };
    assert_eq!(cluster.try_commit(&command, 2000).await, None);
    cluster.fault(1, "free space").await;
    sleep(Duration::from_secs(20)).await;
    cluster.machines[&1].state().capacity = u64::MAX;
    cluster.commit(command, 2000).await;
    cluster.check().await;
    assert_eq!(cluster.status(1).fault, None);
}
