//! Files that are missing, cut or changed make a new member, and never a shorter log or a wrong blob.

use std::path::{Path, PathBuf};

use tokio::time::{sleep, timeout};

use super::{
    cluster::{Cluster, DIR, WAIT, secs},
    machine::Files,
    toy::{Command, Toy, payload},
};
use crate::group::{ReplicaState, StoppedReplica, disk::record};

/// Returns a group whose replicas have a checkpoint, purged segments, compacted blobs, and a log of several segments.
pub(super) async fn with_all_kinds_of_files(founders: u64) -> Cluster {
    let mut cluster = Cluster::running(founders).await;
    cluster.add(10..30, 600).await;
    cluster.remove((10..22).filter(|key| key % 4 != 0)).await;
    sleep(secs(10)).await;
    cluster.add(30..36, 600).await;
    cluster.check().await;
    sleep(secs(1)).await;
    cluster
}

/// Changes one byte in the payload of a key, wherever it is.
fn flip_payload(files: &mut Files, key: u32) {
    let wanted = payload(key, 20);
    for bytes in files.values_mut() {
        if let Some(at) = bytes.windows(wanted.len()).position(|window| window == wanted) {
            bytes[at + 5] ^= 1;
        }
    }
}

async fn restart_with(cluster: &mut Cluster, number: u64, damage: impl FnOnce(&mut Files)) {
    cluster.kill(number).await;
    let mut files = cluster.machines[&number].files();
    damage(&mut files);
    cluster.machines[&number].set_files(files);
    cluster.start(number).await;
}

/// Returns the ways to damage a file. `None` removes it.
fn damages(path: &Path, bytes: &[u8]) -> Vec<Option<Vec<u8>>> {
    let mut cuts: Vec<_> = (0..bytes.len()).step_by(bytes.len() / 5 + 1).collect();
    if path.extension() == Some("log".as_ref()) {
        let (number, mut at) = (path.file_stem().unwrap().to_str().unwrap().parse().unwrap(), 0);
        while let Some((_, len)) = record::parse(&bytes[at as usize..], number, at).unwrap() {
            cuts.push(at as usize);
            at += len;
        }
    }
    let flipped = (0..bytes.len()).step_by(bytes.len() / 20 + 1).chain(cuts.clone()).map(|at| {
        let mut bytes = bytes.to_vec();
        bytes[at] ^= 0x10;
        bytes
    });
    let zeroed = cuts.iter().map(|at| [&bytes[..*at], &vec![0; bytes.len() - at]].concat());
    cuts.iter()
        .map(|at| bytes[..*at].to_vec())
        .chain(zeroed)
        .chain(flipped)
        .map(Some)
        .chain([None])
        .collect()
}

#[tokio::test(start_paused = true)]
async fn a_sole_voter_has_everything_or_says_that_it_is_damaged() {
    let mut cluster = with_all_kinds_of_files(1).await;
    let (intact, mut noticed) = (cluster.machines[&1].files(), Vec::<PathBuf>::new());
    for (path, bytes) in &intact {
        for damaged in damages(path, bytes) {
            let replace = |files: &mut Files| {
                *files = intact.clone();
                files.remove(path);
                files.extend(damaged.clone().map(|bytes| (path.clone(), bytes)));
            };
            restart_with(&mut cluster, 1, replace).await;
            sleep(secs(1)).await;
            cluster.found(1).await.unwrap();
            match cluster.status(1).fault {
                None => cluster.compare_member(1).unwrap_or_else(|lack| panic!("{path:?}: {lack}")),
                Some(fault) => {
                    assert!(
                        fault.contains("is damaged") && cluster.leading().is_none(),
                        "{path:?}: {fault}"
                    );
                    let files = cluster.machines[&1].files();
                    let kept = files.get(path).filter(|_| path.extension().is_none());
                    assert!(kept.is_none() || kept == damaged.as_ref(), "{path:?} has changed");
                    assert!(intact.keys().all(|other| other == path || files.contains_key(other)));
                    noticed.push(path.clone());
                }
            }
        }
    }
    for name in ["meta", "mark", "checkpoint", ".log", ".blobs"] {
        assert!(
            noticed.iter().any(|path| path.to_str().unwrap().ends_with(name)),
            "{name}: {:?}",
            intact.keys()
        );
    }
}

#[tokio::test(start_paused = true)]
async fn damaged_replicas_are_replaced_and_the_last_two_are_kept() {
    let mut cluster = with_all_kinds_of_files(3).await;
    for name in ["copy/meta", "copy/checkpoint", "copy/mark"] {
        restart_with(&mut cluster, 2, |files| {
            drop(files.remove(&Path::new(DIR).join(name)).unwrap())
        })
        .await;
        cluster.fault(2, "is damaged").await;
        cluster.check().await;
        assert_eq!(cluster.status(2).fault, None);
    }
    let kept =
        [1, 2, 3].map(|number| cluster.machines[&2].has(&format!("/replicated/damaged-{number}")));
    assert_eq!(kept, [false, true, true]);
}

#[tokio::test(start_paused = true)]
async fn a_removed_founder_sets_a_replica_aside_that_is_too_damaged_to_name_its_group() {
    let mut cluster = Cluster::running(3).await;
    cluster.kill(3).await;
    cluster.set_founders(&[1, 2]);
    let mut files = cluster.machines[&3].files();
    files.retain(|path, _| !path.ends_with("meta") && !path.ends_with("group"));
    cluster.machines[&3].set_files(files);
    cluster.start(3).await;
    WAIT.until("it is set aside", || cluster.machines[&3].has("/replicated/damaged-1"))
        .await;
    WAIT.until("it has no fault", || cluster.status(3).fault.is_none()).await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_cannot_read_a_blob_steps_down_and_gets_a_new_replica() {
    let mut cluster = with_all_kinds_of_files(3).await;
    let (leader, term) = cluster.leader().await;
    let member = &cluster.members[&leader];
    let (intact, mut damaged) =
        (cluster.machines[&leader].files(), cluster.machines[&leader].files());
    flip_payload(&mut damaged, 12);
    for (path, bytes) in damaged.iter().filter(|(path, bytes)| intact[*path] != **bytes) {
        let file = member.process.enter(|| dchan_core::internal::fs::File::open(path, false));
        file.unwrap().write_at(bytes, 0).unwrap();
    }
    let blob = member.group.read(|toy| toy.blobs[&12]);
    member.process.enter(|| member.group.read_blob(blob)).unwrap_err();
    assert!(!term.has_lease());
    cluster.add(40..42, 10).await;
    cluster.check().await;
    assert!(cluster.machines[&leader].has("/replicated/damaged-1"));
}

#[tokio::test(start_paused = true)]
async fn a_damaged_replica_waits_untouched_while_the_others_have_no_majority() {
    for founders in [2, 3] {
        let mut cluster = with_all_kinds_of_files(founders).await;
        let followers = cluster.followers().await;
        for down in &followers[1..] {
            cluster.kill(*down).await;
        }
        restart_with(&mut cluster, followers[0], |files| flip_payload(files, 12)).await;
        cluster.fault(followers[0], "is damaged").await;
        cluster.assert_no_leader().await;
        cluster.assert_none_set_aside();
        let replicas: Vec<_> = cluster
            .members
            .keys()
            .flat_map(|number| cluster.status(*number).copies)
            .collect();
        let says_so = |state: &ReplicaState| matches!(state, ReplicaState::Missing(why) if why.contains("is damaged"));
        assert!(replicas.iter().any(|replica| says_so(&replica.state)), "{replicas:?}");
        if let Some(down) = followers.get(1) {
            cluster.start(*down).await;
            cluster.check().await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_salvage_keeps_all_that_can_be_read() {
    let mut cluster = with_all_kinds_of_files(1).await;
    let (fence, blob) =
        (cluster.leader().await.1.fence(), cluster.members[&1].group.read(|toy| toy.blobs[&12]));
    restart_with(&mut cluster, 1, |files| flip_payload(files, 12)).await;
    cluster.fault(1, "salvage").await;
    cluster.kill(1).await;
    let lost = cluster.machines[&1]
        .process()
        .enter(|| StoppedReplica::<Toy>::open(DIR.as_ref())?.salvage());
    assert_eq!(lost.unwrap(), [blob]);
    cluster.start(1).await;
    assert!(cluster.leader().await.1.fence() > fence);
    let member = &cluster.members[&1];
    assert_eq!(member.process.enter(|| member.group.read_blob(blob)).unwrap(), None);
    cluster.remove([12]).await;
    cluster.check().await;
    WAIT.until("the old copy is kept", || cluster.machines[&1].has("/replicated/damaged-1"))
        .await;
}

#[tokio::test(start_paused = true)]
async fn a_power_failure_during_a_salvage_loses_nothing() {
    for changes in 0.. {
        let mut cluster = Cluster::running(1).await;
        fastrand::seed(changes);
        cluster.kill(1).await;
        let machine = cluster.machines[&1].clone();
        let salvage =
            || machine.process().enter(|| StoppedReplica::<Toy>::open(DIR.as_ref())?.salvage());
        machine.state().fuse = Some(changes);
        let is_whole = salvage().is_ok();
        machine.state().fuse = None;
        if !machine.has("/replicated/damaged-1") {
            salvage().unwrap();
        }

        cluster.start(1).await;
        cluster.leader().await;
        cluster.add(10..11, 10).await;
        cluster.check().await;
        if is_whole {
            return assert!(changes > 10);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn one_replica_of_several_is_not_salvaged() {
    let mut cluster = Cluster::running(2).await;
    cluster.kill(1).await;
    let refused = cluster.machines[&1]
        .process()
        .enter(|| StoppedReplica::<Toy>::open(DIR.as_ref())?.salvage());
    assert!(refused.unwrap_err().to_string().contains("other voters"));
}

#[tokio::test(start_paused = true)]
async fn a_damaged_replica_that_cannot_name_its_group_prevents_a_birth_on_empty_disks() {
    let mut cluster = Cluster::running(3).await;
    for number in 1..=3 {
        cluster.kill(number).await;
        let mut files = cluster.machines[&number].files();
        files.retain(|path, _| number == 1 && !path.ends_with("meta") && !path.ends_with("group"));
        cluster.machines[&number].set_files(files);
        cluster.list.remove(number);
    }
    cluster.start_all(1..=3).await;
    cluster.fault(1, "is damaged").await;
    cluster.found(2).await.unwrap();
    cluster.assert_no_leader().await;
    cluster.assert_none_set_aside();
}

#[tokio::test(start_paused = true)]
async fn a_leader_whose_disk_hangs_does_not_show_a_lost_replica_in_step() {
    let mut cluster = Cluster::running(3).await;
    let ((leader, _), lost) = (cluster.leader().await, cluster.followers().await[0]);
    cluster.machines[&leader].state().latency = secs(1000);
    let command = Command { add: vec![10], remove: vec![] };
    timeout(secs(1), cluster.try_commit(&command, 10)).await.unwrap_err();
    let state = |cluster: &Cluster| cluster.status(leader).copies.remove(lost as usize - 1).state;
    assert_eq!(state(&cluster), ReplicaState::InStep);
    cluster.wipe(lost).await;
    sleep(secs(2)).await;
    assert_ne!(state(&cluster), ReplicaState::InStep);
}
