//! Power failures at every change of a disk, and faults at random. Nothing committed is lost, and nothing looks damaged.

use std::time::Duration;

use dchan_core::Faults;
use tokio::time::sleep;

use super::{
    cluster::{Cluster, secs},
    size,
    toy::Command,
};

/// Runs `script` once for each change that it makes to the disk of `victim`, with a power failure at that change.
async fn at_every_change(
    victim: u64,
    prepare: impl AsyncFn(u64) -> Cluster,
    script: impl AsyncFn(&mut Cluster),
) {
    for changes in 0.. {
        let mut cluster = prepare(changes).await;
        cluster.machines[&victim].state().fuse = Some(changes);
        script(&mut cluster).await;
        cluster.check().await;
        let is_unused = cluster.machines[&victim].state().fuse.take().is_some();
        cluster.lose_power(victim).await;
        cluster.start(victim).await;
        cluster.check().await;
        cluster.assert_none_set_aside();
        for number in cluster.members.keys().copied().collect::<Vec<_>>() {
            cluster.kill(number).await;
        }
        if is_unused {
            return assert!(changes > 30, "only {changes} changes");
        }
    }
}

async fn started(founders: u64, seed: u64) -> Cluster {
    let mut cluster = Cluster::new(founders, seed);
    cluster.start_all(1..=founders).await;
    cluster
}

#[tokio::test(start_paused = true)]
async fn a_sole_voter_survives_its_birth_checkpoints_and_compactions() {
    let script = async |cluster: &mut Cluster| {
        cluster.add(0..14, 900).await;
        cluster.remove((0..14).filter(|key| key % 4 != 0)).await;
        sleep(secs(8)).await;
        cluster.add(14..16, 10).await;
    };
    at_every_change(1, async |seed| started(1, seed).await, script).await;
}

#[tokio::test(start_paused = true)]
async fn a_birth_survives_a_failure_of_any_founder() {
    for victim in [1, 2] {
        let script = async |cluster: &mut Cluster| cluster.add(0..2, 10).await;
        at_every_change(victim, async |seed| started(2, seed).await, script).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_member_survives_its_snapshot() {
    let prepare = async |seed| {
        let mut cluster = started(1, seed).await;
        cluster.add(0..12, 900).await;
        sleep(secs(1)).await;
        cluster.set_founders(&[1, 2]);
        cluster.start(2).await;
        cluster
    };
    at_every_change(2, prepare, async |cluster: &mut Cluster| cluster.add(12..14, 10).await).await;
}

#[tokio::test(start_paused = true)]
async fn random_faults_lose_nothing() {
    let first = size("DCHAN_GROUP_FIRST_SEED", 0);
    for seed in first..first + size("DCHAN_DISK_ROUNDS", 3) {
        println!("seed {seed}");
        let mut cluster = started(3, seed).await;
        cluster.start_all(4..=5).await;
        let delay = Duration::ZERO..Duration::from_millis(1 + seed % 10);
        cluster.network.set_faults(Faults { delay, cut_every: seed % 3 * 400 });
        cluster.add(0..1, 10).await;
        for first in (1..200).step_by(10) {
            inject_fault(&mut cluster).await;
            for key in first..first + 10 {
                let remove = vec![fastrand::u32(..key), fastrand::u32(..key)];
                cluster
                    .commit(Command { add: vec![key], remove }, fastrand::usize(..1500))
                    .await;
            }
            cluster.network.heal_all();
        }
        cluster.check().await;
        cluster.assert_none_set_aside();
        for number in 1..=5 {
            cluster.kill(number).await;
        }
    }
}

async fn inject_fault(cluster: &mut Cluster) {
    let (leader, _) = cluster.leader().await;
    let victim = if fastrand::bool() { leader } else { fastrand::u64(1..=5) };
    match fastrand::u8(..7) {
        0 => cluster.machines[&victim].state().fuse = Some(fastrand::u64(..40)),
        1 => cluster.machines.values().for_each(|machine| machine.state().lose_power()),
        2 => drop(cluster.machines[&victim].process()),
        3 => {
            let mut founders = [1, 2, 3, 4, 5];
            fastrand::shuffle(&mut founders);
            cluster.set_founders(&founders[..fastrand::usize(3..=5)]);
        }
        // These two take a vote away, so all others must be there.
        4 => {
            cluster.check().await;
            cluster.wipe(victim).await;
        }
        5 => {
            cluster.check().await;
            cluster.isolate(victim);
        }
        _ => sleep(secs(4)).await,
    }
}
