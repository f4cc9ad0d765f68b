//! Backups, and their restores into new clusters.

use std::{
    collections::BTreeSet,
    fs,
    path::Path,
    time::{SystemTime, UNIX_EPOCH},
};

use dchan_core::{Headers, JobId};
use tempfile::{NamedTempFile, TempPath};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use super::*;
use crate::{Backup, BackupError, JobState, Priority, PushOutcome, QueueChange, every};

/// A backup of version 1, of the cluster that [`fill`] leaves. Every later release must restore it.
const RECORDED: &[u8] = include_bytes!("recorded-backup-1.bin");

fn file_with(bytes: &[u8]) -> TempPath {
    let file = NamedTempFile::new().unwrap().into_temp_path();
    fs::write(&file, bytes).unwrap();
    file
}

fn noon() -> SystemTime {
    UNIX_EPOCH + HOUR * (24 * 20_000 + 12)
}

async fn start_at(time: SystemTime) -> Cluster {
    Cluster::start(5).founders(3).wall_clock(time).await
}

/// Waits for the first lease of a singleton, and returns its token.
async fn token(cluster: &Cluster) -> i64 {
    let (sender, mut token) = watch::channel(0);
    cluster.spawn(
        WORKER,
        cluster
            .node(WORKER)
            .singleton("s")
            .run(async move |lease| sender.send(lease.token())),
    );
    *timeout(LONG, token.wait_for(|token| *token > 0)).await.unwrap().unwrap()
}

/// Makes one of everything, and writes a backup.
async fn fill(cluster: &Cluster, file: &Path) {
    let node = cluster.node(CLIENT);
    let open = node.jobs::<u32>("q").attempts(25).retry_after(HOUR * 5..=HOUR * 5);
    let queue = open
        .at_once(9)
        .at_once_per_group(2)
        .rate(50, SECOND)
        .rate_per_group(7, SECOND)
        .await
        .unwrap();
    let push = |job: u32| queue.push(job).id(JobId(job.into()));
    let mut worker = worker(&cluster.node(WORKER), 3).await;
    push(1).remember(HOUR * 3).await.unwrap();
    next(&mut worker).await.done();
    push(2).await.unwrap();
    next(&mut worker).await.refuse("no\nnever");
    push(3).await.unwrap();
    next(&mut worker).await.fail("busy");
    let mut running = Vec::new();
    for push in [push(4), push(5).attempts(1), push(6).remember(HOUR * 3)] {
        push.await.unwrap();
        running.push(next(&mut worker).await);
    }
    queue.cancel(JobId(6)).await.unwrap();
    let headers = Headers::from_iter([("key", "value")]);
    push(7)
        .priority(Priority::High)
        .group("g")
        .unique("key")
        .headers(headers)
        .attempts(1)
        .await
        .unwrap();
    push(8).after(HOUR * 3).expires_after(HOUR * 9).await.unwrap();
    push(9).expires_after(HOUR / 2).await.unwrap();
    queue.schedule("off", every(HOUR), 10).await.unwrap();
    queue.pause_schedule("off").await.unwrap();
    queue.schedule("on", every(HOUR * 4), 11).await.unwrap();
    node.jobs::<u32>("paused").await.unwrap().pause().await.unwrap();
    node.backup(file).await.unwrap();
}

/// Restores the backup of [`fill`] one hour later.
async fn check(file: &Path) {
    let cluster = start_at(noon() + HOUR).await;
    let node = cluster.node(CLIENT);
    let summary = node.restore(file).await.unwrap();
    assert_eq!([summary.queues, summary.jobs, summary.schedules, summary.remembered], [2, 7, 2, 2]);
    assert_eq!(node.restore(file).await.unwrap(), summary);
    let queue = node.jobs::<u32>("q").await.unwrap();
    let mut worker = worker(&cluster.node(WORKER), 1).await;
    assert_idle(&mut worker).await;
    assert!(queue.schedules().await.unwrap().iter().all(|it| it.is_paused));

    let hours = |time: Duration| time.div_duration_f64(HOUR).round();
    let failed = queue.jobs(JobState::Failed, None, 9).await.unwrap();
    assert!(failed.iter().map(|it| (it.id.0, it.attempts)).eq([(2, 1), (5, 1)]));
    assert_eq!(failed[0].reason.as_deref(), Some("no\nnever"));
    let delayed = queue.jobs(JobState::Delayed, None, 9).await.unwrap();
    assert!(delayed.iter().map(|it| (it.id.0, it.attempts)).eq([(3, 1), (8, 0)]));
    assert_eq!((hours(delayed[1].due_in), delayed[1].expires_in.map(hours)), (2.0, Some(8.0)));
    assert_eq!(queue.state(JobId(9)).await, Ok(JobStatus::Expired));
    assert_eq!(queue.push(0).unique("key").await.unwrap().id(), JobId(7));
    for id in [JobId(1), JobId(6)] {
        assert_eq!(queue.push(0).id(id).await.unwrap(), PushOutcome::Known { id, state: None });
    }

    assert_eq!(node.resume_restored().await, Ok(2));
    let all = node.replicated().client().queues().await.unwrap();
    assert!(all.iter().map(|it| (it.is_paused, it.attempts)).eq([(true, 15), (false, 25)]));
    assert_eq!(all[1].limits, "9 at once, 2 at once per group, 50 per 1s, 7 per 1s per group");
    let until = |next: SystemTime| hours(next.duration_since(noon()).unwrap());
    assert!(
        queue
            .schedules()
            .await
            .unwrap()
            .iter()
            .map(|it| it.next.map(until))
            .eq([None, Some(4.0)])
    );
    let job = next(&mut worker).await;
    let info = Job::info(&job).unwrap();
    assert_eq!((*job, job.headers().get("key")), (7, Some("value")));
    assert_eq!((info.group.as_deref(), info.is_last_attempt), (Some("g"), true));
    job.done();
    assert_eq!(*next(&mut worker).await, 4);
    cluster.skip(2 * HOUR).await;
    assert_eq!(queue.state(JobId(1)).await, Ok(JobStatus::Unknown));
}

/// Returns the backup with a future that waits until it has passed some of its jobs.
fn watched(backup: Backup) -> (impl Future<Output = Result<u64, BackupError>>, impl Future) {
    let (sender, mut jobs) = watch::channel(0);
    let backup = backup.on_progress(move |jobs, _| _ = sender.send_replace(jobs));
    (
        async { Ok(backup.await?.jobs) },
        async move { *jobs.wait_for(|jobs| *jobs > 0).await.unwrap() },
    )
}

#[tokio::test(start_paused = true)]
async fn a_new_cluster_gets_all_that_the_old_one_had() {
    let file = file_with(b"");
    fill(&start_at(noon()).await, &file).await;
    check(&file).await;
}

#[tokio::test(start_paused = true)]
async fn the_recorded_backup_is_restored() {
    check(&file_with(RECORDED)).await;
}

#[tokio::test(start_paused = true)]
async fn no_damaged_file_restores_anything() {
    let cluster = start_at(noon()).await;
    let node = cluster.node(CLIENT);
    let refusal = async |bytes: &[u8]| match node.restore(&*file_with(bytes)).await {
        Err(BackupError::Invalid(reason)) => reason,
        other => panic!("{other:?} for {bytes:?}"),
    };
    for at in 0..RECORDED.len() {
        refusal(&RECORDED[..at]).await;
        let mut flipped = RECORDED.to_vec();
        flipped[at] ^= 1 << (at % 8);
        refusal(&flipped).await;
    }
    refusal(&RECORDED.repeat(2)).await;
    assert!(refusal(b"dchan backup\n\x04\0\0\0").await.contains("version 4"));
    assert_eq!(crate::internal::has_replicated_queues(&node).await, Ok(false));
}

#[tokio::test(start_paused = true)]
async fn one_queue_with_a_job_keeps_all_from_being_restored() {
    let (cluster, queue) = start().await;
    let node = cluster.node(CLIENT);
    let file = file_with(RECORDED);
    queue.push(0).await.unwrap();
    assert!(matches!(node.restore(&file).await, Err(BackupError::Queues(_))));
    assert_eq!(node.resume_restored().await, Ok(0));
    queue.change(QueueChange::DiscardAll(None)).await.unwrap();
    node.restore(&file).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_repeat_misses_no_job_that_an_operator_has_removed() {
    let cluster = start_at(noon()).await;
    let node = cluster.node(CLIENT);
    let file = file_with(RECORDED);
    node.restore(&file).await.unwrap();
    let queue = node.jobs::<u32>("q").await.unwrap();
    let counts = queue.counts().await;
    assert_eq!(queue.group("g").cancel().await, Ok(1));
    assert!(matches!(node.restore(&file).await, Err(BackupError::Queues(_))));
    for _ in 0..2 {
        queue.change(QueueChange::DiscardAll(None)).await.unwrap();
        node.restore(&file).await.unwrap();
        assert_eq!(queue.counts().await, counts);
    }
    let troubles = node.overview().next().await.troubles;
    assert_eq!(troubles.iter().filter(|it| it.kind == "restore").count(), 1);
    queue.pause().await.unwrap();
    node.resume_restored().await.unwrap();
    assert_eq!(queue.is_paused().await, Ok(true));
}

#[tokio::test(start_paused = true)]
async fn tokens_rise_after_a_restore_even_if_the_clocks_are_behind() {
    let file = file_with(b"");
    let old = start_at(noon()).await;
    let last = token(&old).await;
    old.node(CLIENT).backup(&file).await.unwrap();
    let new = start_at(noon() - HOUR).await;
    new.node(CLIENT).restore(&file).await.unwrap();
    let restored = Instant::now();
    assert!(token(&new).await > last);
    assert!(restored.elapsed() > 11 * SECOND);
}

#[tokio::test(start_paused = true)]
async fn each_chain_of_follow_ups_is_in_a_backup_under_load() {
    const CHAINS: u32 = 3000;
    let (cluster, queue) = start().await;
    queue.push_all(0..CHAINS).await.unwrap();
    cluster.delay(SECOND / 100..SECOND / 50);
    let again = queue.clone();
    let worker = cluster.node(WORKER).worker::<u32>("q").at_once(200);
    cluster.spawn(WORKER, worker.run(async move |job| again.push(*job).await.map(drop)));
    sleep(SECOND).await;
    let file = file_with(b"");
    cluster.node(CLIENT).backup(&file).await.unwrap();
    cluster.kill(WORKER).await;

    let (cluster, _) = start().await;
    let jobs = cluster.node(CLIENT).restore(&file).await.unwrap().jobs;
    cluster.node(CLIENT).resume_restored().await.unwrap();
    let mut worker = super::worker(&cluster.node(WORKER), 200).await;
    let mut chains = BTreeSet::new();
    for _ in 0..jobs {
        let job = next(&mut worker).await;
        chains.insert(*job);
        job.done();
    }
    assert!(chains.into_iter().eq(0..CHAINS));
}

#[tokio::test(start_paused = true)]
async fn large_jobs_arrive_once_although_leaders_die_and_the_restore_is_repeated() {
    let jobs = Vec::from_iter((0..6).map(|job| job.to_string().repeat(150_000 * job)));
    let file = file_with(b"");
    let (old, probe) = start().await;
    let queue = old.node(CLIENT).jobs::<String>("large").await.unwrap();
    let ids = queue.push_all(jobs.clone()).await.unwrap();
    let at = leader(&old, &probe).await;
    old.delay(SECOND / 100..SECOND / 50);
    let (backup, begun) = watched(old.node(CLIENT).backup(&file));
    let (written, ()) = tokio::join!(backup, async {
        begun.await;
        old.kill(at).await
    });
    assert_eq!(written.unwrap(), 6);

    let (new, probe) = start().await;
    let node = new.node(CLIENT);
    new.delay(SECOND / 100..SECOND / 50);
    let (restore, begun) = watched(node.restore(&file));
    tokio::select! {
        ended = restore => panic!("{ended:?}"),
        _ = begun => {}
    }
    let queue = node.jobs::<String>("large").await.unwrap();
    assert!(
        queue
            .push(String::new())
            .await
            .unwrap_err()
            .to_string()
            .contains("being restored")
    );
    assert!(queue.resume().await.is_err());
    assert!(export(&node, &queue).await.is_err());
    assert!(node.resume_restored().await.is_err());
    assert!(node.backup(&file).await.is_err());
    assert!(
        node.restore(&*file_with(RECORDED))
            .await
            .unwrap_err()
            .to_string()
            .contains("another backup")
    );

    let at = leader(&new, &probe).await;
    let (restore, begun) = watched(node.restore(&file));
    let (restored, ()) = tokio::join!(restore, async {
        begun.await;
        new.kill(at).await
    });
    assert_eq!(restored.unwrap(), 6);
    assert_eq!(queue.counts().await.unwrap().waiting, 6);
    for (id, job) in ids.into_iter().zip(jobs) {
        assert!(queue.read(id).await.unwrap() == Some(job));
    }
}
