//! Terms, failover and the clock.

use std::time::Duration;

use bytes::Bytes;
use dchan_core::{Faults, NodeId};
use tokio::time::{Instant, sleep};

use super::{
    cluster::{Cluster, WAIT, addr, secs},
    toy::{Command, payload},
};
use crate::group::{Deposed, MAX_ENTRY};

#[tokio::test(start_paused = true)]
async fn a_killed_leader_has_a_successor_as_soon_as_its_lease_has_ended() {
    let (mut cluster, mut times) = (Cluster::running(3).await, Vec::new());
    for round in 0..11 {
        let (leader, term) = cluster.leader().await;
        let killed = Instant::now();
        cluster.kill(leader).await;
        assert_eq!(term.commit(Bytes::new(), vec![]).await, Err(Deposed));
        let (_, next) = cluster.leader().await;
        times.push(killed.elapsed());
        assert!(next.fence() > term.fence());
        cluster.add(10 + round..11 + round, 100).await;
        cluster.start(leader).await;
        cluster.check().await;
    }
    times.sort();
    assert!(times[10] < Duration::from_millis(300), "{times:?}");
    cluster.assert_none_set_aside();
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_lacks_the_last_entry_delays_no_election() {
    let mut times = Vec::new();
    for which in 0..2 {
        let mut cluster = Cluster::running(3).await;
        let ((leader, _), followers) = (cluster.leader().await, cluster.followers().await);
        sleep(secs(2)).await;
        cluster.add(10..11, 10).await;
        cluster.check().await;

        cluster.network.partition(&addr(leader), &addr(followers[which]));
        cluster.network.cut(&addr(leader), &addr(followers[which]));
        cluster.add(11..12, 10).await;

        let killed = Instant::now();
        cluster.kill(leader).await;
        assert_eq!(cluster.leader().await.0, followers[1 - which]);
        times.push(killed.elapsed());
    }

    // Either follower may have the first turn, and a turn takes 50 ms.
    assert!(times[0].abs_diff(times[1]) < Duration::from_millis(25), "{times:?}");
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_is_restarted_at_once_delays_no_election() {
    let mut cluster = Cluster::running(3).await;
    for _ in 0..5 {
        sleep(secs(2)).await;
        let (leader, _) = cluster.leader().await;

        let killed = Instant::now();
        cluster.kill(leader).await;
        cluster.start(leader).await;
        cluster.leader().await;
        assert!(killed.elapsed() < Duration::from_millis(400), "{:?}", killed.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_has_announced_no_short_lease_gets_the_long_one() {
    let mut cluster = Cluster::new(3, 1);
    cluster.with_long_lease.extend(1..=3);
    cluster.start_all(1..=3).await;
    cluster.add(0..1, 10).await;
    let ((leader, term), followers) = (cluster.leader().await, cluster.followers().await);

    // The followers get the default times one by one.
    for &follower in &followers {
        cluster.with_long_lease.remove(&follower);
        cluster.kill(follower).await;
        cluster.start(follower).await;
        cluster.check().await;
    }
    sleep(secs(2)).await;
    cluster.add(1..2, 10).await;
    assert!(term.has_lease(), "there was an election");

    // The wait fails if two members have a lease at any time.
    cluster.isolate(leader);
    for &follower in &followers {
        cluster.network.cut(&addr(leader), &addr(follower));
    }
    WAIT.until("another leads", || cluster.leading().is_some_and(|(next, _)| next != leader))
        .await;
}

#[tokio::test(start_paused = true)]
async fn a_connected_leader_that_is_silent_for_longer_than_its_lease_stays() {
    let mut cluster = Cluster::running(3).await;
    let (leader, term) = cluster.leader().await;

    for round in 0..10 {
        cluster.isolate(leader);
        sleep(Duration::from_millis(700 + 10 * u64::from(round))).await;
        assert!(!term.has_lease());

        cluster.network.heal_all();
        cluster.add(10 + round..11 + round, 10).await;
        assert_eq!(cluster.leader().await.1.fence(), term.fence());
        sleep(secs(2)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn slow_fsyncs_and_the_longest_default_round_trip_let_no_lease_lapse() {
    let mut cluster = Cluster::running(3).await;
    let (_, term) = cluster.leader().await;
    let delay = Duration::from_millis(30)..Duration::from_millis(37);
    cluster.network.set_faults(Faults { delay, cut_every: 0 });
    for machine in cluster.machines.values() {
        machine.state().latency = Duration::from_millis(300);
    }

    let committing = async {
        for key in 10..30 {
            cluster.add(key..key + 1, 10).await;
        }
    };
    tokio::select! {
        () = committing => {}
        () = WAIT.until("the lease lapses", || !term.has_lease()) => panic!("the lease has lapsed"),
    }
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_alone_is_disconnected_deposes_no_leader() {
    for which in 0..2 {
        let mut cluster = Cluster::running(3).await;
        let ((leader, term), follower) = (cluster.leader().await, cluster.followers().await[which]);

        // As behind a firewall, the follower learns at once that its connection has broken, and gets no other.
        cluster.network.partition(&addr(leader), &addr(follower));
        cluster.network.cut(&addr(leader), &addr(follower));
        sleep(secs(5)).await;
        cluster.add(10..12, 100).await;

        cluster.network.heal_all();
        cluster.check().await;
        assert_eq!(cluster.leader().await.1.fence(), term.fence());
    }
}

#[tokio::test(start_paused = true)]
async fn after_a_restart_of_all_members_one_leads_as_soon_as_the_lease_has_ended() {
    let mut cluster = Cluster::running(3).await;
    for round in 0..10 {
        cluster.add(10 + round..11 + round, 100).await;
        cluster.check().await;
        for member in 1..=3 {
            cluster.kill(member).await;
        }
        cluster.start_all(1..=3).await;
        let started = Instant::now();
        cluster.leader().await;
        let time = started.elapsed();
        assert!(time < Duration::from_millis(850), "{time:?} in round {round}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_follower_names_its_leader_only_while_it_hears_from_it() {
    let cluster = Cluster::running(3).await;
    let ((leader, _), follower) = (cluster.leader().await, cluster.followers().await[0]);
    let names = |leader: Option<u64>| cluster.status(follower).leader == leader.map(NodeId);
    sleep(secs(30)).await;
    assert!(names(Some(leader)));
    cluster.isolate(follower);
    WAIT.until("it names no leader", || names(None)).await;
    cluster.network.heal_all();
    WAIT.until("it names the same leader again", || names(Some(leader))).await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_is_cut_off_loses_its_lease_and_its_entry() {
    let mut cluster = Cluster::running(3).await;
    let (leader, term) = cluster.leader().await;
    let process = cluster.members[&leader].process.clone();
    process.clone().run(term.confirm()).await.unwrap();
    cluster.isolate(leader);
    let (old, command) = (term.clone(), Command { add: vec![99], remove: vec![] }.encode());
    let lost = tokio::spawn(
        process
            .clone()
            .run(async move { old.commit(command, vec![payload(99, 50)]).await }),
    );
    assert_eq!(process.run(term.confirm()).await, Err(Deposed));
    assert!(!term.has_lease());
    cluster.add(10..12, 100).await;
    cluster.network.heal_all();
    WAIT.soon("the term ends", term.ended()).await;
    assert_eq!(lost.await.unwrap(), Err(Deposed));
    cluster.check().await;
    cluster.lose_power(leader).await;
    cluster.start(leader).await;
    cluster.check().await;
    cluster.assert_none_set_aside();
}

#[tokio::test(start_paused = true)]
async fn a_leader_whose_machine_was_suspended_has_no_lease_until_a_majority_answers_again() {
    let cluster = Cluster::running(3).await;
    let (leader, term) = cluster.leader().await;
    let process = &cluster.members[&leader].process;
    let has_lease = || process.enter(|| term.has_lease());
    assert!(has_lease());

    cluster.machines[&leader].state().time_suspended += secs(60);
    assert!(!has_lease());
    assert!(!process.enter(|| term.has_majority()));
    WAIT.until("the followers renew the lease", has_lease).await;
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_restarts_keeps_the_promise_of_its_lease() {
    for seed in 0..10 {
        let mut cluster = Cluster::running(3).await;
        fastrand::seed(seed);
        let ((leader, _), followers) = (cluster.leader().await, cluster.followers().await);
        // The first follower has long been ready to vote, and only the second one gives the leader its lease.
        cluster.network.partition(&addr(leader), &addr(followers[0]));
        sleep(secs(3) + Duration::from_millis(25 * seed)).await;
        cluster.isolate(leader);
        cluster.kill(followers[1]).await;
        cluster.start(followers[1]).await;
        WAIT.until("another leads", || cluster.leading().is_some_and(|(next, _)| next != leader))
            .await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_steps_down_hands_over_at_once_unless_it_is_alone() {
    for founders in [1, 3] {
        let mut cluster = Cluster::running(founders).await;
        let ((leader, term), began) = (cluster.leader().await, Instant::now());
        let member = &cluster.members[&leader];
        member.process.clone().run(member.group.step_down(secs(5))).await;
        cluster.add(10..11, 10).await;
        assert!(began.elapsed() < Duration::from_millis(200), "{:?}", began.elapsed());
        assert_eq!(cluster.leader().await.0 == leader, founders == 1);
        assert_eq!(term.has_lease(), founders == 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_steps_down_waits_until_its_slow_successor_has_the_last_entry() {
    let mut cluster = Cluster::running(3).await;
    let ((leader, term), followers) = (cluster.leader().await, cluster.followers().await);
    sleep(secs(2)).await;

    // Only the fsync of the last entry is slow, so that the election after it takes no time.
    let fsync = secs(1);
    for follower in &followers {
        cluster.machines[follower].state().latency = fsync;
    }
    let process = cluster.members[&leader].process.clone();
    let command = Command::default().encode();
    let began = Instant::now();
    tokio::spawn(process.clone().run(async move { term.commit(command, vec![]).await }));
    sleep(Duration::from_millis(50)).await;
    for follower in &followers {
        cluster.machines[follower].state().latency = Duration::from_millis(1);
    }

    process.run(cluster.members[&leader].group.step_down(secs(5))).await;
    assert_ne!(cluster.leader().await.0, leader);
    assert!(began.elapsed() < fsync + Duration::from_millis(100), "{:?}", began.elapsed());
    cluster.check().await;
}

#[tokio::test(start_paused = true)]
async fn a_slow_follower_is_not_waited_for_and_holds_back_no_log() {
    let mut cluster = Cluster::running(3).await;
    let ((leader, term), slow) = (cluster.leader().await, cluster.followers().await[0]);
    cluster.machines[&slow].state().latency = secs(3);
    let began = Instant::now();
    for key in 10..500 {
        cluster.add(key..key + 1, 1000).await;
        cluster.remove([key]).await;
    }
    assert!(began.elapsed() < secs(8), "{:?}", began.elapsed());
    sleep(secs(4)).await;
    assert!(cluster.machines[&leader].state().used() < 60_000);
    cluster.machines[&slow].state().latency = Duration::from_millis(1);
    cluster.check().await;
    assert!(term.has_lease(), "there was an election");
}

#[tokio::test(start_paused = true)]
async fn the_slower_follower_soon_gets_its_entries_when_the_quicker_one_fails() {
    // The failure comes at each point of the time for which the entries gather.
    for commits in 20..44 {
        let mut cluster = Cluster::running(3).await;
        let followers = cluster.followers().await;
        cluster.machines[&followers[0]].state().latency = Duration::from_millis(2);
        cluster.add(10..10 + commits, 10).await;

        cluster.isolate(followers[1]);
        let began = Instant::now();
        cluster.add(100..101, 10).await;
        let time = began.elapsed();
        assert!(time <= Duration::from_millis(15), "{time:?} after {commits} commits");
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_whose_disk_hangs_hands_over() {
    let mut cluster = Cluster::running(3).await;
    let (leader, _) = cluster.leader().await;
    cluster.machines[&leader].state().latency = secs(1000);
    cluster.add(10..12, 10).await;
    assert_ne!(cluster.leader().await.0, leader);
}

#[tokio::test(start_paused = true)]
async fn the_largest_entries_cause_no_election() {
    let mut cluster = Cluster::new(3, 1);
    cluster.segment = 4 << 20;
    let delay = Duration::from_millis(20)..Duration::from_millis(35);
    cluster.network.set_faults(Faults { delay, cut_every: 0 });
    cluster.start_all(1..=3).await;
    cluster.add(0..1, 0).await;
    let (_, term) = cluster.leader().await;
    cluster.add(1..5, MAX_ENTRY - 10).await;
    cluster.commit(Command { add: (10..5000).collect(), remove: vec![] }, 127).await;
    cluster
        .commit(Command { add: (5000..5100).collect(), remove: vec![] }, 1 << 14)
        .await;
    cluster.check().await;
    assert!(term.has_lease());
}

#[tokio::test(start_paused = true)]
async fn a_command_that_is_not_understood_stops_the_member() {
    let cluster = Cluster::running(1).await;
    let (_, term) = cluster.leader().await;
    let commit = term.commit(Bytes::from_static(&[0xff]), vec![]);
    assert_eq!(cluster.members[&1].process.clone().run(commit).await, Err(Deposed));
    cluster.fault(1, "cannot be applied").await;
    cluster.assert_no_leader().await;
    cluster.assert_none_set_aside();
}

#[tokio::test(start_paused = true)]
async fn the_time_goes_on_whatever_the_wall_clocks_say() {
    let mut cluster = Cluster::new(3, 1);
    cluster.machines[&2].state().wall_clock += secs(3600);
    cluster.machines[&3].state().wall_clock -= secs(3600);
    cluster.start_all(1..=3).await;
    let (first, began) = (cluster.commit(Command::default(), 0).await, Instant::now());
    let assert_right = |time: Duration| {
        let error = (time - first).abs_diff(began.elapsed());
        assert!(error < Duration::from_millis(300), "the time is off by {error:?}");
    };
    for round in 0..6 {
        // One wall clock is set while its member runs, and one while its member is stopped.
        cluster.machines[&(round % 3 + 1)].state().wall_clock += secs(500);
        sleep(secs(2)).await;
        let (leader, _) = cluster.leader().await;
        cluster.kill(leader).await;
        assert_right(cluster.commit(Command::default(), 0).await);
        cluster.machines[&leader].state().wall_clock += secs(7200);
        cluster.start(leader).await;
        cluster.check().await;
        sleep(secs(2)).await;
        cluster.members.values().for_each(|member| assert_right(member.group.now()));
        for number in 1..=3 {
            cluster.lose_power(number).await;
        }
        sleep(secs(100)).await;
        cluster.start_all(1..=3).await;
        assert_right(cluster.commit(Command::default(), 0).await);
    }
    let before = cluster.commit(Command::default(), 0).await;
    for number in 1..=3 {
        cluster.lose_power(number).await;
        cluster.machines[&number].state().wall_clock -= secs(86_400);
    }
    cluster.start_all(1..=3).await;
    let (leader, _) = cluster.leader().await;
    assert!(cluster.members[&leader].group.now() >= before, "the time has gone back");
}
