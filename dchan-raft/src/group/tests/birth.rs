//! A cluster gets exactly one group, whatever happens during its birth.

use std::{path::Path, time::Duration};

use dchan_core::Faults;
use futures::future::join_all;
use tokio::time::sleep;

use super::{
    cluster::{Cluster, WAIT, addr, secs},
    machine::Files,
};
use crate::group::{FoundError, Status};

#[tokio::test(start_paused = true)]
async fn idle_members_have_no_files_and_send_nothing() {
    let mut cluster = Cluster::new(3, 1);
    cluster.start_all(1..=3).await;
    sleep(secs(60)).await;
    assert!(cluster.machines.values().all(|machine| !machine.has("/replicated")));
    assert_eq!(cluster.network.connections(&addr(1), &addr(2)), 0);
    assert_eq!(cluster.status(1), Status { has_read: true, ..Status::default() });
    cluster.members[&1].node.abort();
    assert!(WAIT.soon("the end", cluster.members[&1].group.lead()).await.is_none());
}

#[tokio::test(start_paused = true)]
async fn founders_that_found_at_once_get_one_group() {
    for seed in 0..20 {
        let mut cluster = Cluster::new(3, seed);
        let delay = Duration::ZERO..Duration::from_millis(seed);
        cluster.network.set_faults(Faults { delay, cut_every: 0 });
        cluster.start_all(1..=4).await;
        let founded = join_all((1..=3).map(|founder| cluster.found(founder))).await;
        assert_eq!(founded, [Ok(()), Ok(()), Ok(())], "seed {seed}");
        cluster.add(0..3, 10).await;
        cluster.check().await;
        assert!((1..=4).all(|node| cluster.status(node).is_known));
        assert!(!cluster.machines[&4].has("/replicated/copy"), "it is no founder");
    }
}

#[tokio::test(start_paused = true)]
async fn the_error_names_the_founder_that_cannot_keep_a_replica() {
    for (has_dir, text) in [(false, "data directory"), (true, "starting or stopping")] {
        let mut cluster = Cluster::new(2, 1);
        cluster.start(1).await;
        let error = cluster.found(1).await.unwrap_err();
        assert!(matches!(&error, FoundError::Unanswered(text) if text.contains("n2:1")), "{error}");
        let _other = cluster.start_node(2, has_dir).await;
        let error = cluster.found(1).await.unwrap_err();
        // With a directory, it looks just like a founder that is being restarted.
        assert_eq!(matches!(error, FoundError::Unanswered(_)), has_dir, "{error}");
        let reason = error.to_string();
        assert!(reason.contains("n2:1") && reason.contains(text), "{reason}");
        assert!(!cluster.machines[&1].has("/replicated"));
    }
}

/// It may be a former founder that knows a group.
#[tokio::test(start_paused = true)]
async fn a_node_with_a_directory_must_answer_although_it_is_no_founder() {
    let mut cluster = Cluster::new(1, 1);
    cluster.start(1).await;
    let _starting = cluster.start_node(2, true).await;

    let error = cluster.found(1).await.unwrap_err();
    assert!(matches!(&error, FoundError::Unanswered(text) if text.contains("n2:1")), "{error}");
    assert!(!cluster.machines[&1].has("/replicated"));
}

/// Returns a cluster whose last founder has lost its power after this many changes of its disk during a birth, unless
/// it had a replica by then.
async fn interrupted(founders: u64, changes: u64) -> Option<Cluster> {
    let mut cluster = Cluster::new(founders, changes);
    cluster.start_all(1..=founders).await;
    cluster.machines[&founders].state().fuse = Some(changes);
    let _may_fail = cluster.found(1).await;
    sleep(secs(1)).await;
    let is_early = !cluster.machines[&founders].has("/replicated/copy");
    cluster.kill(founders).await;
    is_early.then_some(cluster)
}

#[tokio::test(start_paused = true)]
async fn nobody_leads_until_every_founder_has_an_entry() {
    let mut elections = 0;
    for changes in (0..).step_by(3) {
        let Some(mut cluster) = interrupted(3, changes).await else {
            break;
        };
        cluster.assert_no_leader().await;
        elections += u32::from(cluster.status(1).leader.is_some());
        cluster.start(3).await;
        cluster.add(0..2, 10).await;
        cluster.check().await;
    }
    assert!(elections > 0, "the other two have never had a majority");
}

#[tokio::test(start_paused = true)]
async fn a_founder_that_has_only_promised_finishes_a_birth_in_which_a_replica_is_damaged() {
    let mut begun = 0;
    for changes in (0..).step_by(3) {
        let Some(mut cluster) = interrupted(3, changes).await else {
            break;
        };
        if !cluster.machines[&2].has("/replicated/copy") {
            continue;
        }
        begun += 1;
        cluster.kill(2).await;
        let mut files = cluster.machines[&2].files();
        files.retain(|path, _| !path.ends_with("meta"));
        cluster.machines[&2].set_files(files);
        cluster.start(2).await;
        cluster.fault(2, "is damaged").await;
        cluster.start(3).await;
        cluster.add(0..2, 10).await;
        cluster.check().await;
    }
    assert!(begun > 0, "no birth has begun");
}

#[tokio::test(start_paused = true)]
async fn a_birth_is_replaced_if_the_only_replica_with_its_first_entry_is_damaged() {
    let mut begun = 0;
    for changes in (0..).step_by(2) {
        let Some(mut cluster) = interrupted(2, changes).await else {
            break;
        };
        if !cluster.machines[&1].has("/replicated/copy") {
            continue;
        }
        begun += 1;
        cluster.kill(1).await;
        let mut files = cluster.machines[&1].files();
        files.retain(|path, _| !path.ends_with("meta"));
        cluster.machines[&1].set_files(files);
        cluster.start_all([1, 2]).await;
        cluster.add(0..2, 10).await;
        cluster.check().await;
        assert!(cluster.machines[&1].has("/replicated/damaged-1"));
    }
    assert!(begun > 0, "no birth has begun");
}

#[tokio::test(start_paused = true)]
async fn a_birth_that_cannot_be_finished_is_replaced() {
    let mut begun = 0;
    for changes in (0..).step_by(2) {
        let Some(mut cluster) = interrupted(2, changes).await else {
            break;
        };
        begun += u32::from(cluster.machines[&1].has("/replicated/copy"));
        // The second founder never returns, and the first one has no majority without it.
        cluster.list.remove(2);
        cluster.set_founders(&[1, 3]);
        cluster.start(3).await;
        cluster.add(0..2, 10).await;
        cluster.check().await;
    }
    assert!(begun > 0, "no birth has begun");
}

#[tokio::test(start_paused = true)]
async fn founders_that_change_during_a_birth_get_one_group() {
    for millis in 0..25 {
        let mut cluster = Cluster::new(1, millis);
        cluster
            .network
            .set_faults(Faults { delay: Duration::ZERO..Duration::from_millis(4), cut_every: 0 });
        cluster.start_all(1..=2).await;
        let second = async {
            sleep(Duration::from_millis(millis)).await;
            cluster.set_founders(&[2]);
            cluster.found(2).await
        };
        let _either_may_fail = tokio::join!(cluster.found(1), second);
        cluster.add(0..2, 10).await;
        cluster.check().await;
        WAIT.until("the first has no copy", || !cluster.machines[&1].has("/replicated/copy"))
            .await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_hasty_replacement_founds_no_second_group() {
    let mut cluster = Cluster::running(1).await;
    cluster.start(2).await;
    WAIT.until("it knows the group", || cluster.status(2).is_known).await;
    cluster.kill(1).await;
    cluster.list.remove(1);
    cluster.kill(2).await;
    cluster.set_founders(&[3]);
    cluster.start_all([2, 3]).await;
    cluster.found(3).await.unwrap();
    cluster.assert_no_leader().await;
    cluster.fault(3, "has no copy").await;
    cluster.start(1).await;
    cluster.check().await;
    assert_eq!(cluster.status(3).fault, None);
}

/// Returns the files of three founders that have all lost their power after this many changes of one disk during a
/// birth, or `None` if that founder knew the group by then.
async fn files_of_a_birth(victim: u64, changes: u64) -> Option<Vec<Files>> {
    let mut cluster = Cluster::new(3, changes);
    cluster.start_all(1..=3).await;
    cluster.machines[&victim].state().fuse = Some(changes);
    let has_failed = || cluster.members[&victim].process.is_dead();
    let founding = async {
        let _may_fail = cluster.found(1).await;
        std::future::pending().await
    };
    tokio::select! {
        biased;
        () = WAIT.every(Duration::from_millis(1)).until("the end", || has_failed() || cluster.status(victim).is_known) => {}
        () = founding => {}
    }
    if !has_failed() {
        return None;
    }
    cluster.machines.values().for_each(|machine| machine.state().lose_power());
    for number in 1..=3 {
        cluster.kill(number).await;
    }
    Some((1..=3).map(|number| cluster.machines[&number].files()).collect())
}

#[tokio::test(start_paused = true)]
async fn an_interrupted_birth_ends_with_a_group_whatever_one_founder_has_lost() {
    let losses: [(&[&str], &[&str]); 7] = [
        (&["group"], &[]),
        (&["meta"], &[]),
        (&["group", "meta"], &[]),
        (&["group", "mark"], &[]),
        (&[], &["copy"]),
        (&["group"], &["copy"]),
        (&[], &["replicated"]),
    ];
    let mut births = 0;
    for victim in [1, 2] {
        for changes in (0..).step_by(5) {
            let Some(files) = files_of_a_birth(victim, changes).await else {
                break;
            };
            births += 1;
            for (damaged, (emptied, removed)) in
                (1..=2).flat_map(|it| losses.map(|loss| (it, loss)))
            {
                // With the same seed, new members would draw the ids of the old ones.
                let mut cluster = Cluster::new(3, !changes);
                for (number, mut files) in (1..).zip(files.clone()) {
                    let is_in = |path: &Path, names: &[&str]| {
                        number == damaged
                            && path.iter().any(|part| names.iter().any(|it| part == *it))
                    };
                    files.retain(|path, _| !is_in(path, removed));
                    files
                        .iter_mut()
                        .filter(|(path, _)| is_in(path, emptied))
                        .for_each(|(_, bytes)| bytes.clear());
                    cluster.machines[&number].set_files(files);
                }
                println!(
                    "{changes} changes on {victim}; {damaged} has lost {emptied:?} and {removed:?}"
                );
                cluster.start_all(1..=3).await;
                cluster.add(0..1, 10).await;
                cluster.check().await;
            }
        }
    }
    assert!(births > 10, "only {births} births were interrupted");
}

#[tokio::test(start_paused = true)]
async fn a_birth_that_has_lost_its_majority_names_a_remedy_that_works() {
    let mut stuck = 0;
    for changes in 0.. {
        let Some(files) = files_of_a_birth(1, changes).await else {
            break;
        };
        let mut cluster = Cluster::new(3, !changes);
        for (number, mut files) in (1..).zip(files) {
            files.retain(|path, _| number == 1 || !path.ends_with("meta"));
            cluster.machines[&number].set_files(files);
        }
        cluster.start_all(1..=3).await;
        sleep(secs(5)).await;
        if (1..=3).any(|number| cluster.status(number).is_known) {
            continue;
        }
        if let Err(error) = cluster.found(1).await {
            stuck += 1;
            assert!(error.to_string().contains("move `replicated` out"), "{error}");
            for number in 1..=3 {
                cluster.kill(number).await;
                let mut files = cluster.machines[&number].files();
                files.retain(|path, _| !path.starts_with("/replicated"));
                cluster.machines[&number].set_files(files);
            }
            cluster.start_all(1..=3).await;
        }
        cluster.add(0..1, 10).await;
        cluster.check().await;
    }
    assert!(stuck > 0, "every birth could be replaced");
}
