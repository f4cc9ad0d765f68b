//! Founders that are started from older files, or from those of another founder.

use std::{path::Path, time::Duration};

use dchan_core::{NodeId, internal::fs};
use dchan_test_support::Wait;
use tokio::time::sleep;

use super::{
    cluster::{Cluster, WAIT, secs},
    machine::Files,
    toy::Toy,
};
use crate::group::{ReplicaState, StoppedReplica};

const LINEAGE: &str = "/replicated/copy/lineage";
const DIVERGED: &str = "/replicated/diverged-1";

/// The time within which a survivor must report its replica.
const IN_TIME: Wait = Wait::at_most(secs(30));

/// The files of a majority, and what they have committed.
struct Backup {
    files: Vec<(u64, Files)>,
    keys: u32,
}

/// What happens on one side of a restore.
#[derive(Clone, Copy, Debug)]
struct Timeline {
    restarts: u32,
    /// Whether the entries are so many that the logs are purged.
    is_long: bool,
}

const SHORT: Timeline = Timeline { restarts: 0, is_long: false };
const LONG: Timeline = Timeline { restarts: 0, is_long: true };
const RESTARTED: Timeline = Timeline { restarts: 2, is_long: false };

impl Cluster {
    async fn kill_all(&mut self) {
        for number in self.members.keys().copied().collect::<Vec<_>>() {
            self.kill(number).await;
        }
    }

    async fn restart_all(&mut self) {
        let numbers: Vec<_> = self.members.keys().copied().collect();
        self.kill_all().await;
        self.start_all(numbers).await;
    }

    /// Copies the files of running members. For a cold copy, all members are restarted afterwards.
    async fn back_up(&mut self, numbers: &[u64], is_cold: bool) -> Backup {
        let files = numbers.iter().map(|number| (*number, self.machines[number].files())).collect();
        if is_cold {
            self.restart_all().await;
        }
        Backup { files, keys: self.model.len() as u32 }
    }

    /// Starts the members of a backup from it. They must not be running.
    async fn restore(&mut self, backup: Backup) {
        self.model.retain(|key, _| *key < backup.keys);
        self.added = backup.keys.into();
        for (number, files) in backup.files {
            self.machines[&number].set_files(files);
            self.start(number).await;
        }
    }

    /// Commits the key `first`, and later ones. Returns when all running members know that durably.
    async fn live(&mut self, timeline: Timeline, first: u32) {
        self.add(first..first + 3, 10).await;
        for key in (first + 3..).take(timeline.restarts as usize) {
            self.restart_all().await;
            self.add(key..key + 1, 10).await;
        }
        if timeline.is_long {
            self.add(first + 10..first + 90, 1000).await;
            self.remove(first + 10..first + 90).await;
            sleep(secs(8)).await;
        }
        sleep(secs(2)).await;
    }

    /// Waits until a member has set its replica aside, and checks that this has the lost key 100.
    async fn assert_keeps_lost_key(&mut self, survivor: u64, case: &str) {
        let path = IN_TIME.until(case, || self.status(survivor).diverged).await;
        assert!(path.ends_with("diverged-1"), "{case}: {path}");
        self.check().await;

        let replica = self.members[&survivor]
            .process
            .enter(|| StoppedReplica::<Toy>::open(DIVERGED.as_ref()));
        assert!(replica.unwrap().state().blobs.contains_key(&100), "{case}");
        for (number, machine) in &self.machines {
            assert_eq!(machine.has(DIVERGED), *number == survivor, "{case}: {number}");
        }
    }
}

fn others(number: u64) -> Vec<u64> {
    (1..=3).filter(|other| *other != number).collect()
}

async fn restore_a_majority(is_cold: bool, lost: Timeline, new: Timeline) {
    for survivor in 1..=3 {
        let mut cluster = Cluster::running(3).await;
        let backup = cluster.back_up(&others(survivor), is_cold).await;
        cluster.live(lost, 100).await;
        cluster.kill_all().await;

        cluster.restore(backup).await;
        cluster.live(new, 200).await;
        cluster.start(survivor).await;
        cluster
            .assert_keeps_lost_key(survivor, &format!("{survivor}, {lost:?}, {new:?}"))
            .await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_survivor_of_a_cold_restore_keeps_its_entries() {
    for (lost, new) in
        [(SHORT, SHORT), (SHORT, RESTARTED), (RESTARTED, SHORT), (RESTARTED, LONG), (LONG, LONG)]
    {
        restore_a_majority(true, lost, new).await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_survivor_of_a_live_restore_keeps_its_entries() {
    for (lost, new) in [(SHORT, LONG), (LONG, SHORT), (RESTARTED, SHORT)] {
        restore_a_majority(false, lost, new).await;
    }
}

/// The others go on in a later term, so only the survivor's record of the commit tells that the entry was confirmed.
#[tokio::test(start_paused = true)]
async fn a_survivor_that_is_killed_just_after_the_only_lost_commit_is_noticed() {
    for survivor in 1..=3 {
        let mut cluster = Cluster::running(3).await;
        cluster.add(10..13, 10).await;
        let backup = cluster.back_up(&others(survivor), false).await;
        cluster.add(100..101, 10).await;
        sleep(Duration::from_millis(30)).await;
        cluster.kill(survivor).await;
        cluster.kill_all().await;

        cluster.restore(backup).await;
        cluster.live(SHORT, 200).await;
        cluster.start(survivor).await;
        cluster.assert_keeps_lost_key(survivor, &format!("{survivor}")).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_survivor_is_noticed_although_nothing_new_is_committed() {
    let mut cluster = Cluster::running(3).await;
    let backup = cluster.back_up(&[1, 2], true).await;
    cluster.live(SHORT, 100).await;
    cluster.kill_all().await;

    cluster.restore(backup).await;
    cluster.leader().await;
    sleep(secs(2)).await;
    cluster.start(3).await;
    cluster.assert_keeps_lost_key(3, "an idle majority").await;

    // The report lasts until an operator removes the replica.
    cluster.members[&3]
        .process
        .enter(|| fs::remove_dir_all(DIVERGED.as_ref()))
        .unwrap();
    WAIT.until("the report ends", || cluster.status(3).diverged.is_none()).await;
}

#[tokio::test(start_paused = true)]
async fn a_survivor_with_later_terms_does_not_win_an_election_against_newer_entries() {
    let mut cluster = Cluster::running(3).await;
    let backup = cluster.back_up(&[1, 2], true).await;
    cluster.live(RESTARTED, 100).await;
    cluster.kill_all().await;
    cluster.restore(backup).await;
    cluster.live(SHORT, 200).await;
    cluster.kill_all().await;

    cluster.start_all([3, 1]).await;
    cluster.assert_no_leader().await;
    cluster.start(2).await;
    cluster.assert_keeps_lost_key(3, "after the election").await;
}

#[tokio::test(start_paused = true)]
async fn a_survivor_that_keeps_running_is_noticed() {
    for survivor in 1..=3 {
        let mut cluster = Cluster::running(3).await;
        let backup = cluster.back_up(&others(survivor), true).await;
        cluster.live(SHORT, 100).await;
        cluster.isolate(survivor);
        for other in others(survivor) {
            cluster.kill(other).await;
        }

        cluster.restore(backup).await;
        cluster.live(SHORT, 200).await;
        cluster.network.heal_all();
        cluster.assert_keeps_lost_key(survivor, &format!("{survivor}")).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_member_that_has_got_a_snapshot_still_knows_the_terms_before_it() {
    let mut cluster = Cluster::running(3).await;
    let backup = cluster.back_up(&[1, 2], true).await;
    cluster.live(SHORT, 100).await;
    cluster.kill_all().await;
    cluster.restore(backup).await;
    cluster.live(LONG, 200).await;

    // Two new founders get snapshots, and then replace those that were restored.
    cluster.start_all([4, 5]).await;
    cluster.set_founders(&[4, 5]);
    cluster.check().await;
    cluster.restart_all().await;
    cluster.start(3).await;
    cluster.assert_keeps_lost_key(3, "a former founder").await;
}

/// A replica that dchan 0.5 has written has checkpoints and snapshots that are later than this file.
#[tokio::test(start_paused = true)]
async fn a_lineage_that_is_missing_or_behind_raises_no_alarm() {
    let mut cluster = Cluster::running(3).await;
    cluster.live(LONG, 100).await;
    let behind = cluster.machines[&1].files()[Path::new(LINEAGE)].clone();
    cluster.restart_all().await;
    cluster.kill(2).await;
    cluster.live(Timeline { restarts: 2, is_long: true }, 200).await;
    cluster.start(2).await;
    cluster.check().await;
    cluster.kill_all().await;

    for (number, lineage) in [(1, Some(behind)), (2, None)] {
        let mut files = cluster.machines[&number].files();
        files.remove(Path::new(LINEAGE));
        files.extend(lineage.map(|bytes| (LINEAGE.into(), bytes)));
        cluster.machines[&number].set_files(files);
    }
    cluster.start_all(1..=3).await;
    cluster.live(RESTARTED, 300).await;
    cluster.check().await;
    cluster.assert_none_set_aside();
}

#[tokio::test(start_paused = true)]
async fn the_replica_of_another_founder_is_replaced() {
    let mut cluster = Cluster::running(3).await;
    let (leader, _) = cluster.leader().await;
    let [victim, follower] = others(leader)[..] else {
        unreachable!()
    };
    for (round, source) in [(1, follower), (2, leader)] {
        cluster.kill(victim).await;
        let mut files = cluster.machines[&victim].files();
        files.retain(|path, _| !path.starts_with("/replicated/copy"));
        files.extend(cluster.machines[&source].files());
        cluster.machines[&victim].set_files(files);
        cluster.start(victim).await;

        let aside = format!("/replicated/foreign-{round}");
        IN_TIME.until("it is set aside", || cluster.machines[&victim].has(&aside)).await;
        cluster.check().await;
    }

    cluster.kill(leader).await;
    cluster.add(10..12, 10).await;
}

/// An operator who sees all replicas in step may stop the leader, and the new replica has no vote yet.
#[tokio::test(start_paused = true)]
async fn a_replica_that_the_leader_has_set_aside_is_not_in_step() {
    // The replica falls silent at different moments between two rounds of the leader.
    for delay in 0..5 {
        let mut cluster = Cluster::running(3).await;
        let (leader, _) = cluster.leader().await;
        let victim = others(leader)[0];
        sleep(Duration::from_millis(100) * delay).await;

        cluster.kill(victim).await;
        cluster.machines[&victim].set_files(cluster.machines[&leader].files());
        cluster.machines[&victim].state().latency = Duration::from_millis(40);
        cluster.start(victim).await;

        let is_set_aside = || cluster.machines[&victim].has("/replicated/foreign-1");
        WAIT.until("it is set aside", is_set_aside).await;

        let replicas = cluster.status(leader).copies;
        let replica = replicas.iter().find(|replica| replica.node == NodeId(victim)).unwrap();
        assert_ne!(replica.state, ReplicaState::InStep, "delay {delay}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_founder_that_is_restarted_with_another_replica_is_missing_at_the_next_heartbeat() {
    let mut cluster = Cluster::running(3).await;
    let (leader, _) = cluster.leader().await;
    let victim = others(leader)[0];

    cluster.kill(victim).await;
    cluster.machines[&victim].set_files(cluster.machines[&leader].files());
    // The slow disk keeps a new replica from catching up at once.
    cluster.machines[&victim].state().latency = Duration::from_millis(40);
    cluster.start(victim).await;

    let is_missing = || {
        let replicas = cluster.status(leader).copies;
        replicas
            .iter()
            .any(|replica| replica.node == NodeId(victim) && replica.state != ReplicaState::InStep)
    };
    Wait::at_most(secs(1))
        .every(Duration::from_millis(10))
        .until("it is missing", is_missing)
        .await;
}

#[tokio::test(start_paused = true)]
async fn a_founder_that_runs_without_a_member_is_stalled() {
    let mut cluster = Cluster::running(3).await;
    let (leader, _) = cluster.leader().await;
    let stuck = others(leader)[0];
    cluster.kill(stuck).await;
    let (_process, node) = cluster.start_node(stuck, true).await;
    sleep(secs(18)).await;
    assert_eq!(cluster.status(leader).stalled, []);

    Wait::at_most(secs(10))
        .until("it is stalled", || cluster.status(leader).stalled == [NodeId(stuck)])
        .await;
    let replicas = cluster.status(leader).copies;
    let replica = replicas.iter().find(|replica| replica.node == NodeId(stuck)).unwrap();
    assert!(matches!(replica.state, ReplicaState::Missing(_)), "{replica:?}");

    node.abort();
    sleep(secs(1)).await;
    cluster.start(stuck).await;
    cluster.check().await;
    assert_eq!(cluster.status(leader).stalled, []);
}
