//! Test clusters in virtual time, whose nodes find local queues in their directories.

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use dchan::{JobId, JobState, ReplicatedQueue, internal::moves, testing::Cluster};
use dchan_report::internal::{MoveReport, Obstacle};
use dchan_test_support::Wait;
use tokio::time::sleep;

use super::{snapshot, writer::Writer};
use crate::local::{progress::Progress, segment::file_name};

const WAIT: Wait = Wait::at_most(Duration::from_secs(300));
const SECOND: Duration = Duration::from_secs(1);
/// The nodes after the three founders. The first two have local queues.
const HOME: usize = 3;
const OTHER_HOME: usize = 4;
const CLIENT: usize = 5;

fn writer(root: &Path, at: usize) -> Writer {
    Writer::new(&root.join(format!("node-{at}")))
}

/// Writes a queue whose jobs have their ids as their texts.
fn numbered(root: &Path, jobs: u128) -> PathBuf {
    let mut writer = writer(root, HOME);
    for id in 1..=jobs {
        writer.push(id, &id.to_string());
    }
    writer.close()
}

async fn start(root: &Path) -> Cluster {
    Cluster::start(6).founders(3).data_dir(root).await
}

async fn open(cluster: &Cluster) -> ReplicatedQueue<String> {
    cluster.node(CLIENT).jobs("q").await.unwrap()
}

async fn until_moved(dir: &Path) {
    WAIT.until("the directory is gone", || !dir.exists()).await;
}

async fn report_where(cluster: &Cluster, holds: impl Fn(&MoveReport) -> bool) -> MoveReport {
    WAIT.until("the move is reported so", || moves(&cluster.node(HOME)).pop().filter(&holds))
        .await
}

async fn waiting_ids(queue: &ReplicatedQueue<String>) -> Vec<u128> {
    let jobs = queue.jobs(JobState::Waiting, None, 100).await.unwrap();
    jobs.iter().map(|job| job.id.0).collect()
}

/// Kills the node with the local queue, or a founder, again and again during the move. A worker takes the jobs meanwhile,
/// so that only their receipts can reveal a repeat. A job that is on its way to the worker in two failovers waits
/// before its next attempt, so only first attempts show the order.
async fn move_through_kills(seed: u64) {
    const JOBS: u128 = 4_500;
    let root = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(6).founders(3).data_dir(root.path()).seed(seed).await;
    cluster.delay(Duration::from_millis(1)..Duration::from_millis(5));
    let queue = open(&cluster).await;

    let mut worker = cluster.node(CLIENT).worker::<String>("q").at_once(500).await.unwrap();
    let working = tokio::spawn(async move {
        let mut runs = Vec::new();
        while let Ok(job) = tokio::time::timeout(120 * SECOND, worker.recv()).await {
            let job = job.unwrap().unwrap();
            runs.push((job.parse::<u128>().unwrap(), job.attempt()));
            job.done();
        }
        runs
    });

    let dir = numbered(root.path(), JOBS);
    cluster.restart(HOME).await;

    let mut rng = fastrand::Rng::with_seed(seed);
    let mut kills = 0;
    while dir.exists() {
        sleep(Duration::from_millis(rng.u64(..20 + 10 * kills))).await;
        if rng.u8(..3) == 0 {
            let client = cluster.node(CLIENT);
            let (leader, _) = dchan::internal::replicas(&client).await.unwrap().unwrap();
            let at = (0..3).find(|at| cluster.node(*at).id() == leader).unwrap();
            cluster.restart(at).await;
        } else {
            cluster.restart(HOME).await;
        }
        kills += 1;
    }

    assert!(kills > 3, "seed {seed}: the move was over after {kills} kills");
    let mut runs = working.await.unwrap();
    let first_attempts = runs.iter().filter(|(_, attempt)| *attempt == 1);
    assert!(first_attempts.is_sorted(), "seed {seed}: the jobs are out of order");

    runs.sort_unstable();
    let texts = runs.iter().map(|(text, _)| *text);
    assert!(texts.eq(1..=JOBS), "seed {seed}: {} jobs have run", runs.len());
    assert_eq!(queue.counts().await.unwrap(), dchan::JobCounts::default());
}

#[tokio::test(start_paused = true)]
async fn each_job_moves_once_and_in_order_through_kills_of_its_node_and_of_the_leader() {
    for seed in 0..4 {
        move_through_kills(seed).await;
    }
}

#[tokio::test(start_paused = true)]
async fn jobs_that_are_done_do_not_move_again_after_a_crash_before_their_progress_was_written() {
    let root = tempfile::tempdir().unwrap();
    let cluster = start(root.path()).await;
    let queue = open(&cluster).await;

    // A directory in the place of the temporary file keeps the progress from being written.
    let dir = numbered(root.path(), 3);
    fs::create_dir(dir.join("moved.new")).unwrap();
    cluster.restart(HOME).await;
    report_where(&cluster, |report| matches!(report.obstacle, Some(Obstacle::Waiting(_)))).await;
    cluster.kill(HOME).await;

    // The receipts must outlast any time for which the node is down.
    assert_eq!(waiting_ids(&queue).await, [1, 2, 3]);
    for id in 1..=3 {
        queue.cancel(JobId(id)).await.unwrap();
    }
    cluster.skip(Duration::from_hours(30 * 24)).await;

    fs::remove_dir(dir.join("moved.new")).unwrap();
    cluster.restart(HOME).await;
    until_moved(&dir).await;
    assert_eq!(waiting_ids(&queue).await, []);
}

#[tokio::test(start_paused = true)]
async fn without_founders_the_files_stay_untouched_until_they_return() {
    let root = tempfile::tempdir().unwrap();
    let cluster = start(root.path()).await;
    cluster.kill(0).await;
    cluster.kill(1).await;

    let dir = numbered(root.path(), 3);
    let before = snapshot(&dir);
    cluster.restart(HOME).await;
    let report = report_where(&cluster, |report| report.obstacle.is_some()).await;
    assert!(matches!(report.obstacle, Some(Obstacle::Waiting(_))), "{report:?}");
    assert_eq!(report.left, Some(3));
    assert_eq!(Path::new(&report.dir), dir);
    assert_eq!(snapshot(&dir), before);

    cluster.restart(0).await;
    cluster.restart(1).await;
    until_moved(&dir).await;
    assert_eq!(waiting_ids(&open(&cluster).await).await, [1, 2, 3]);
    WAIT.until("the move is forgotten", || moves(&cluster.node(HOME)).is_empty())
        .await;
}

#[tokio::test(start_paused = true)]
async fn a_full_queue_takes_the_rest_in_order_when_it_has_room() {
    let root = tempfile::tempdir().unwrap();
    let cluster = start(root.path()).await;
    let client = cluster.node(CLIENT);
    let queue = client.jobs::<String>("q").at_most(4).await.unwrap();

    let dir = numbered(root.path(), 10);
    cluster.restart(HOME).await;
    let report = report_where(&cluster, |report| report.obstacle.is_some()).await;
    assert_eq!(report.left, Some(6));
    assert_eq!(waiting_ids(&queue).await, [1, 2, 3, 4]);

    let progress = Progress::read(&dir).unwrap().unwrap();
    assert!(progress.has_moved(3) && !progress.has_moved(4), "{progress:?}");

    client.jobs::<String>("q").at_most(None).await.unwrap();
    until_moved(&dir).await;
    assert!(waiting_ids(&queue).await.into_iter().eq(1..=10));
}

#[tokio::test(start_paused = true)]
async fn a_job_that_the_founders_refuse_stays_and_holds_up_no_other() {
    let root = tempfile::tempdir().unwrap();
    let mut writer = writer(root.path(), HOME);
    writer.push(1, "small");
    writer.push_with_key(2, "refused", Some(&"k".repeat(5000)));
    writer.push(3, &"large".repeat(100_000));
    writer.push(4, "small");
    let dir = writer.close();

    let cluster = start(root.path()).await;
    for _ in 0..2 {
        let is_refused =
            |report: &MoveReport| matches!(report.obstacle, Some(Obstacle::Refused(_)));
        assert_eq!(report_where(&cluster, is_refused).await.left, Some(1));
        assert_eq!(waiting_ids(&open(&cluster).await).await, [1, 3, 4]);
        cluster.restart(HOME).await;
    }

    report_where(&cluster, |report| matches!(report.obstacle, Some(Obstacle::Refused(_)))).await;
    fs::remove_dir_all(dir).unwrap();
    WAIT.until("the move is forgotten", || moves(&cluster.node(HOME)).is_empty())
        .await;
}

#[tokio::test(start_paused = true)]
async fn jobs_move_with_ids_and_keys_that_a_new_push_must_not_have() {
    let root = tempfile::tempdir().unwrap();
    let mut writer = writer(root.path(), HOME);
    writer.push(0, "nil id");
    writer.push_with_key(1, "unset key", Some("null"));
    let dir = writer.close();

    let cluster = start(root.path()).await;
    until_moved(&dir).await;
    let jobs = open(&cluster).await.jobs(JobState::Waiting, None, 100).await.unwrap();
    let moved: Vec<_> = jobs.iter().map(|job| (job.id.0, job.unique.as_deref())).collect();
    assert_eq!(moved, [(0, None), (1, Some("null"))]);
}

#[tokio::test(start_paused = true)]
async fn a_damaged_queue_is_refused_and_untouched() {
    let root = tempfile::tempdir().unwrap();
    let mut writer = writer(root.path(), HOME);
    writer.push(1, "readable");
    writer.rotate();
    writer.push(2, "lost");
    let dir = writer.close();
    fs::remove_file(dir.join(file_name(2))).unwrap();
    let before = snapshot(&dir);

    let cluster = start(root.path()).await;
    let report = report_where(&cluster, |report| report.obstacle.is_some()).await;
    assert_eq!(report.obstacle, Some(Obstacle::Damaged("0000000002.log is missing".into())));

    cluster.node(HOME).shutdown().await.unwrap();
    assert_eq!(snapshot(&dir), before);
    assert!(cluster.node(CLIENT).queues().await.unwrap().is_empty());
}

#[tokio::test(start_paused = true)]
async fn both_jobs_of_a_clash_stay_also_with_a_remembered_id_and_equal_ones_become_one() {
    let root = tempfile::tempdir().unwrap();
    let cluster = start(root.path()).await;
    let queue = open(&cluster).await;
    queue.push("done".into()).id(JobId(9)).remember(3600 * SECOND).await.unwrap();
    let mut worker = cluster.node(CLIENT).worker::<String>("q").await.unwrap();
    worker.recv().await.unwrap().unwrap().done();
    queue.outcome(JobId(9)).await.unwrap();
    drop(worker);

    for (at, name, keyed_id) in [(HOME, "first", 3), (OTHER_HOME, "second", 4)] {
        let mut writer = writer(root.path(), at);
        writer.push(1, "equal");
        writer.push(2, &format!("{name} id"));
        writer.push_with_key(keyed_id, &format!("{name} key"), Some("key"));
        writer.push(9, &format!("{name} 9"));
        let dir = writer.close();
        cluster.restart(at).await;
        until_moved(&dir).await;
    }

    let jobs = queue.jobs(JobState::Waiting, None, 100).await.unwrap();
    let mut texts = Vec::new();
    for job in &jobs {
        texts.push(queue.read(job.id).await.unwrap().unwrap());
    }
    assert_eq!(
        texts,
        ["equal", "first id", "first key", "first 9", "second id", "second key", "second 9"]
    );
    assert_eq!(jobs[1].id, JobId(2));
    assert_eq!(jobs[2].unique.as_deref(), Some("key"));
    assert_ne!(jobs[3].id, JobId(9));
    assert_eq!(jobs[5].unique, None);
}

#[tokio::test(start_paused = true)]
async fn a_new_queue_gets_the_settings_and_later_jobs_carry_their_own() {
    let root = tempfile::tempdir().unwrap();
    let cluster = start(root.path()).await;
    for (at, attempts) in [(HOME, 2), (OTHER_HOME, 4)] {
        let mut writer = writer(root.path(), at);
        writer.set(attempts, SECOND);
        writer.push(attempts.into(), "fails");
        let dir = writer.close();
        cluster.restart(at).await;
        until_moved(&dir).await;
    }

    let client = cluster.node(CLIENT);
    assert_eq!(client.queues().await.unwrap()[0].attempts, 2);
    cluster.spawn(CLIENT, client.worker("q").run(async |_: dchan::Job<String>| Err::<(), _>("no")));
    let failed = cluster.drain().await.unwrap();
    let mut attempts: Vec<_> = failed.iter().map(|(_, job)| (job.id.0, job.attempts)).collect();
    attempts.sort_unstable();
    assert_eq!(attempts, [(2, 2), (4, 4)]);
}

#[tokio::test(start_paused = true)]
async fn a_queue_with_the_defaults_keeps_them() {
    let root = tempfile::tempdir().unwrap();
    let cluster = start(root.path()).await;
    open(&cluster).await;
    let before = cluster.node(CLIENT).queues().await.unwrap().remove(0);

    let writer = writer(root.path(), HOME);
    writer.set(2, SECOND);
    let dir = writer.close();
    cluster.restart(HOME).await;
    until_moved(&dir).await;

    let after = cluster.node(CLIENT).queues().await.unwrap().remove(0);
    assert_eq!(after.attempts, before.attempts);
    assert_eq!(after.retry_after, before.retry_after);
}

#[tokio::test(start_paused = true)]
async fn a_pause_moves_once_and_is_reported_until_the_resume() {
    let root = tempfile::tempdir().unwrap();
    let dir = numbered(root.path(), 1);
    fs::write(dir.join("paused"), "").unwrap();

    let cluster = start(root.path()).await;
    for _ in 0..2 {
        report_where(&cluster, |report| report.has_paused && report.left == Some(0)).await;
        cluster.restart(HOME).await;
    }
    let queue = open(&cluster).await;
    assert!(queue.is_paused().await.unwrap());

    cluster.kill(HOME).await;
    queue.resume().await.unwrap();
    cluster.restart(HOME).await;
    until_moved(&dir).await;
    assert!(!queue.is_paused().await.unwrap());
    assert_eq!(waiting_ids(&queue).await, [1]);
}
