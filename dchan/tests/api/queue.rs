//! Queues: jobs on disk, until a worker has done them.

use std::{collections::BTreeSet, path::Path, time::Duration};

use dchan::{
    Headers, Job, JobCounts, JobId, JobState, Queue, Worker,
    testing::{self, Cluster},
};
use dchan_test_support::Wait;
use tokio::time::timeout;

const SOON: Duration = Duration::from_secs(60);
const MOMENT: Duration = Duration::from_millis(20);
const WAIT: Wait = Wait::at_most(SOON).every(MOMENT);

async fn next<T: serde::de::DeserializeOwned + Send + 'static>(worker: &mut Worker<T>) -> Job<T> {
    WAIT.soon("a job", worker.recv()).await.unwrap().expect("the worker is open")
}

/// Waits until the queue has these jobs: waiting, delayed, running, failed.
async fn has<T>(queue: &Queue<T>, expected: [usize; 4]) {
    let reached = || {
        let JobCounts { waiting, delayed, running, failed, .. } = queue.counts();
        let now = [waiting, delayed, running, failed];
        (now == expected).then_some(()).ok_or(format!("{now:?}, not {expected:?}"))
    };
    WAIT.until("the counts of jobs", reached).await;
}

async fn start(nodes: usize, dir: &Path) -> Cluster {
    Cluster::start(nodes).data_dir(dir).await
}

#[tokio::test]
async fn jobs_wait_for_a_worker_and_reach_no_plain_receiver() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = start(2, dir.path()).await;
    let queue = cluster.node(0).local_queue::<String>("mails").await.unwrap();
    let mut plain = cluster.node(1).receiver::<String>("mails").await.unwrap();
    let mut tap = cluster.node(1).tap::<String>("mails").await.unwrap();
    let headers = Headers::from_iter([("to", "ann")]);
    let id = queue.push("hello".into()).headers(headers).await.unwrap();
    has(&queue, [1, 0, 0, 0]).await;
    assert_eq!(queue.read(id).as_deref(), Some("hello"));
    let [home, other] = [0, 1].map(|at| cluster.node(at).metrics());
    let waiting = "dchan_waiting_jobs{namespace=\"mails\"} 1\n";
    assert!(home.to_prometheus().contains(waiting) && other.queues.is_empty());
    for at in [1, 0] {
        let mut worker = cluster.node(at).worker::<String>("mails").await.unwrap();
        let job = next(&mut worker).await;
        assert_eq!((job.as_str(), job.id(), job.attempt()), ("hello", id, 1));
        assert_eq!(job.headers().get("to"), Some("ann"));
        has(&queue, [0, 0, 1, 0]).await;
        assert!(job.done().await);
        has(&queue, [0; 4]).await;
        if at == 1 {
            drop(worker);
            // Done, so the id is free again.
            assert_eq!(
                queue
                    .push("hello".into())
                    .id(id)
                    .headers(Headers::from_iter([("to", "ann")]))
                    .await
                    .unwrap(),
                id
            );
        }
    }
    assert!(plain.try_recv().is_err());
    assert_eq!(WAIT.soon("a copy", tap.recv()).await.unwrap().as_deref(), Some("hello"));
}

#[tokio::test]
async fn what_fails_is_tried_again_and_then_stays_with_its_reason() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = start(1, dir.path()).await;
    let node = cluster.node(0);
    let open = || node.local_queue::<u32>("q").attempts(2).retry_after(MOMENT..=MOMENT);
    let queue = open().await.unwrap();
    let mut worker = node.worker::<u32>("q").await.unwrap();
    let id = queue.push(7).await.unwrap();
    for attempt in [1, 2] {
        let job = next(&mut worker).await;
        assert_eq!(job.attempt(), attempt);
        job.fail("no paper");
    }
    has(&queue, [0, 0, 0, 1]).await;
    let failed = queue.jobs(JobState::Failed, None, 10);
    assert_eq!(failed.len(), 1);
    let found = (failed[0].id, failed[0].attempts, failed[0].reason.as_deref());
    assert_eq!(found, (id, 2, Some("no paper")));
    assert_eq!(queue.jobs(JobState::Failed, Some(&failed[0]), 10), []);
    // It has all of its attempts again.
    assert!(queue.retry(id) && !queue.retry(JobId(1)));
    next(&mut worker).await.fail("no ink");
    assert_eq!(next(&mut worker).await.attempt(), 2);
    has(&queue, [0, 0, 0, 1]).await;
    assert!(queue.discard(id) && !queue.discard(id));
    has(&queue, [0; 4]).await;
    queue.push(8).await.unwrap();
    next(&mut worker).await.refuse("no such printer");
    has(&queue, [0, 0, 0, 1]).await;
    // What is set last holds for all.
    open().attempts(1).await.unwrap();
    queue.push(9).await.unwrap();
    next(&mut worker).await.fail("no paper");
    has(&queue, [0, 0, 0, 2]).await;
}

#[tokio::test]
async fn delays_unique_keys_and_pauses_hold_over_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = start(1, dir.path()).await;
    let queue = cluster.node(0).local_queue::<u32>("Q / 1").await.unwrap();
    let first = queue.push(1).unique("invoice 17").after(SOON * 10).await.unwrap();
    assert_eq!(queue.push(2).unique("invoice 17").await.unwrap(), first);
    queue.push(3).await.unwrap();
    queue.pause();
    drop(queue);
    cluster.kill(0).await;
    cluster.restart(0).await;
    let node = cluster.node(0);
    let mut worker = node.worker::<u32>("Q / 1").await.unwrap();
    let queue = node.local_queue::<u32>("Q / 1").await.unwrap();
    assert!(queue.is_paused());
    assert_eq!(queue.push(2).unique("invoice 17").await.unwrap(), first);
    has(&queue, [1, 1, 0, 0]).await;
    assert!(timeout(MOMENT * 10, worker.recv()).await.is_err());
    queue.resume();
    let job = next(&mut worker).await;
    assert_eq!(*job, 3);
    job.done();
    assert!(queue.retry(first), "it need not wait");
    let job = next(&mut worker).await;
    assert_eq!(*job, 1);
    // A job may push to its own queue, with its own key only once it is done.
    assert_eq!(queue.push(4).unique("invoice 17").await.unwrap(), first);
    job.done();
    has(&queue, [0; 4]).await;
    assert_ne!(queue.push(4).unique("invoice 17").await.unwrap(), first);
}

/// Kills the process with the queue at random, while jobs are pushed and done.
#[tokio::test]
async fn kills_lose_no_job_and_repeat_none_whose_worker_lives() {
    let kills = std::env::var("DCHAN_KILLS").map_or(6, |kills| kills.parse().unwrap());
    let dir = tempfile::tempdir().unwrap();
    let cluster = start(3, dir.path()).await;
    let mut random = fastrand::Rng::with_seed(cluster.seed());
    let done = std::sync::Arc::new(parking_lot::Mutex::new(Vec::<u32>::new()));
    let work = |at: usize| {
        let (node, done) = (cluster.node(at), done.clone());
        cluster.spawn(at, async move {
            let mut worker = node.worker::<u32>("q").at_once(4).await.unwrap();
            while let Ok(Some(job)) = worker.recv().await {
                tokio::time::sleep(Duration::from_millis(2)).await;
                done.lock().push(*job);
                job.done();
            }
        });
    };
    work(1);
    work(2);
    let (mut pushed, mut next) = (BTreeSet::new(), 0);
    for _ in 0..kills {
        let queue = WAIT.soon("the queue", cluster.node(0).local_queue::<u32>("q")).await.unwrap();
        let pushing = async {
            loop {
                next += 1;
                if queue.push(next).await.is_err() {
                    return;
                }
                pushed.insert(next);
            }
        };
        let _killed = timeout(Duration::from_millis(random.u64(50..250)), pushing).await;
        drop(queue);
        cluster.kill(0).await;
        cluster.restart(0).await;
    }
    let queue = WAIT.soon("the queue", cluster.node(0).local_queue::<u32>("q")).await.unwrap();
    has(&queue, [0; 4]).await;
    let done = done.lock().clone();
    let unique: BTreeSet<u32> = done.iter().copied().collect();
    assert!(pushed.len() > 20, "{}", pushed.len());
    assert_eq!(pushed.difference(&unique).collect::<Vec<_>>(), Vec::<&u32>::new());
    assert_eq!(done.len(), unique.len(), "no worker was killed, so none has run twice");
}

/// Only the process of a worker knows what it has done since the queue was killed.
#[tokio::test]
async fn what_was_done_while_the_queue_was_down_runs_again_if_its_worker_is_killed_too() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = start(3, dir.path()).await;
    let queue = cluster.node(0).local_queue::<u32>("q").await.unwrap();
    let mut workers = Vec::new();
    for at in [1, 2] {
        workers.push(cluster.node(at).worker::<u32>("q").await.unwrap());
        queue.push(at as u32).await.unwrap();
    }
    let mut jobs = Vec::new();
    for worker in &mut workers {
        jobs.push(next(worker).await);
    }
    let first = *jobs[0];
    drop(queue);
    cluster.kill(0).await;
    for job in jobs {
        job.done();
    }
    for killed in [1, 0] {
        cluster.restart(killed).await;
    }
    let queue = WAIT.soon("the queue", cluster.node(0).local_queue::<u32>("q")).await.unwrap();
    let job = next(&mut workers[1]).await;
    assert_eq!((*job, job.attempt()), (first, 2));
    job.done();
    has(&queue, [0; 4]).await;
}

/// Another worker remembers that the job has failed.
#[tokio::test]
async fn a_job_that_has_another_attempt_when_the_queue_is_killed_is_not_repeated() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = start(3, dir.path()).await;
    let mut begun = Vec::new();
    for (name, first, second) in [("a", 1, 2), ("b", 2, 1)] {
        let queue = cluster.node(0).local_queue::<u32>(name).retry_after(MOMENT..=MOMENT);
        queue.await.unwrap().push(7).await.unwrap();
        let mut worker = cluster.node(first).worker::<u32>(name).await.unwrap();
        next(&mut worker).await.fail("no paper");
        drop(worker);
        let mut worker = cluster.node(second).worker::<u32>(name).await.unwrap();
        begun.push((name, next(&mut worker).await, worker));
    }
    cluster.restart(0).await;
    for (name, job, _worker) in begun {
        let queue = WAIT.soon("the queue", cluster.node(0).local_queue::<u32>(name)).await.unwrap();
        let mut other = cluster.node(0).worker::<u32>(name).await.unwrap();
        assert!(timeout(MOMENT * 100, other.recv()).await.is_err(), "it runs twice");
        job.done();
        has(&queue, [0; 4]).await;
    }
}

#[tokio::test]
async fn what_a_worker_has_done_is_known_before_all_others_have_answered() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = start(3, dir.path()).await;
    let queue = cluster.node(0).local_queue::<u32>("q").await.unwrap();
    queue.push(7).await.unwrap();
    let mut worker = cluster.node(1).worker::<u32>("q").await.unwrap();
    let job = next(&mut worker).await;
    drop(queue);
    cluster.kill(0).await;
    job.done();
    cluster.isolate(2);
    cluster.restart(0).await;
    let queue = WAIT.soon("the queue", cluster.node(0).local_queue::<u32>("q")).await.unwrap();
    let known = timeout(Duration::from_secs(4), has(&queue, [0; 4])).await;
    assert!(known.is_ok(), "it waits for the one that does not answer");
}

#[tokio::test]
async fn a_sender_cannot_wait_on_a_disk() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = start(1, dir.path()).await;
    let node = cluster.node(0);
    let queue = node.local_queue::<dchan::Sender<u32>>("q").await.unwrap();
    let error = queue.push(node.channel::<u32>().0).await.unwrap_err();
    assert!(matches!(error, dchan::PushError::Encode { .. }), "{error}");
    let small = testing::Cluster::start(1).data_dir(dir.path().join("b"));
    let cluster = small.config(|config| config.limits.message = 100).await;
    let queue = cluster.node(0).local_queue::<String>("q").await.unwrap();
    let error = queue.push("x".repeat(200)).await.unwrap_err();
    assert!(matches!(error, dchan::PushError::TooLarge { limit: 100, .. }), "{error}");
    assert_eq!(queue.counts(), JobCounts::default());
}

/// The shortest times: a node is off the view after 10 s, and its jobs are taken over four times `lane` later.
async fn start_short(nodes: usize, dir: &Path) -> Cluster {
    let cluster = Cluster::start(nodes).data_dir(dir);
    cluster.config(|config| config.times.lane = Duration::from_secs(3)).await
}

#[tokio::test]
#[expect(deprecated, reason = "copies go on working")]
async fn another_node_goes_on_with_the_jobs_of_one_that_is_lost() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = start_short(3, dir.path()).await;
    let queue = cluster.node(0).local_queue::<u32>("q").copies(2).await.unwrap();
    for job in 0..5 {
        WAIT.soon("copies", queue.push(job)).await.unwrap();
    }
    let mut worker = cluster.node(1).worker::<u32>("q").at_once(2).await.unwrap();
    let (first, second) = (next(&mut worker).await, next(&mut worker).await);
    assert_eq!((*first, *second), (0, 1));
    first.done();
    has(&queue, [2, 0, 2, 0]).await;
    drop(queue);
    cluster.kill(0).await;
    // One is done and one in hand: both are not repeated.
    let mut rest = Vec::new();
    for _ in 0..3 {
        let job = next(&mut worker).await;
        rest.push(*job);
        job.done();
    }
    second.done();
    rest.sort_unstable();
    assert_eq!(rest, [2, 3, 4]);
    assert!(timeout(Duration::from_secs(3), worker.recv()).await.is_err());
    // The first one comes back with its old disk, and repeats nothing.
    cluster.restart(0).await;
    let queue = cluster.node(0).local_queue::<u32>("q").copies(2).await.unwrap();
    has(&queue, [0; 4]).await;
    assert!(timeout(Duration::from_secs(1), worker.recv()).await.is_err());
    WAIT.soon("copies", queue.push(7)).await.unwrap();
    assert_eq!(*next(&mut worker).await, 7);
}

#[tokio::test]
#[expect(deprecated, reason = "copies go on working")]
async fn without_a_node_for_copies_a_job_is_not_added() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = start_short(1, dir.path()).await;
    let queue = cluster.node(0).local_queue::<u32>("q").copies(2).await.unwrap();
    let error = WAIT.soon("an error", queue.push(1)).await.unwrap_err();
    assert!(error.to_string().contains("no other node keeps queues"), "{error}");
    has(&queue, [0; 4]).await;
}

#[tokio::test]
async fn a_job_that_kills_its_workers_has_no_more_attempts_than_others() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = start(2, dir.path()).await;
    let queue = cluster.node(0).local_queue::<u32>("q").attempts(2).await.unwrap();
    queue.push(7).await.unwrap();
    for attempt in [1, 2] {
        let mut worker = cluster.node(1).worker::<u32>("q").await.unwrap();
        let job = next(&mut worker).await;
        assert_eq!(job.attempt(), attempt);
        cluster.restart(1).await;
    }
    has(&queue, [0, 0, 0, 1]).await;
    assert_eq!(queue.jobs(JobState::Failed, None, 1)[0].attempts, 2);
}

#[tokio::test]
async fn the_jobs_of_the_only_worker_wait_in_the_queue_when_it_is_killed() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = start(2, dir.path()).await;
    let queue = cluster.node(0).local_queue::<u32>("q").await.unwrap();
    let (unwanted, _kept) = (queue.push(1).await.unwrap(), queue.push(2).await.unwrap());
    let mut worker = cluster.node(1).worker::<u32>("q").at_once(2).await.unwrap();
    let _begun = [next(&mut worker).await, next(&mut worker).await];
    cluster.kill(1).await;
    has(&queue, [2, 0, 0, 0]).await;
    assert!(queue.discard(unwanted));
    queue.pause();
    let mut worker = cluster.node(0).worker::<u32>("q").await.unwrap();
    assert!(timeout(MOMENT * 25, worker.recv()).await.is_err(), "the queue is paused");
    queue.resume();
    let job = next(&mut worker).await;
    assert_eq!((*job, job.attempt()), (2, 2));
}

#[tokio::test]
async fn only_the_job_that_a_worker_has_is_running() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = start(4, dir.path()).await;
    let mut queues = Vec::new();
    for at in 0..3 {
        let queue = cluster.node(at).local_queue::<u32>("q").await.unwrap();
        for job in 0..3 {
            queue.push(job).await.unwrap();
        }
        queues.push(queue);
    }
    let mut worker = cluster.node(3).worker::<u32>("q").await.unwrap();
    for left in (0..9).rev() {
        let job = next(&mut worker).await;
        assert_eq!(job.attempt(), 1);
        let sum =
            |count: fn(JobCounts) -> usize| queues.iter().map(|queue| count(queue.counts())).sum();
        let is_true = || (sum(|jobs| jobs.waiting), sum(|jobs| jobs.running)) == (left, 1_usize);
        WAIT.until("one running job", is_true).await;
        job.done();
    }
}

#[tokio::test]
async fn a_job_that_workers_cannot_read_is_a_trouble_until_one_can() {
    #[derive(serde::Serialize, serde::Deserialize)]
    struct Mail {
        to: String,
    }
    #[derive(serde::Deserialize)]
    #[expect(dead_code, reason = "no job fits it")]
    struct LocalMail {
        to: String,
        locale: String,
    }
    let dir = tempfile::tempdir().unwrap();
    let cluster = start(3, dir.path()).await;
    let queue = cluster.node(0).local_queue::<Mail>("q").attempts(1).await.unwrap();
    let mut other = cluster.node(1).worker::<LocalMail>("q").await.unwrap();
    cluster.spawn(1, async move { other.recv().await.map(drop) });
    for _ in 0..5 {
        queue.push(Mail { to: "ann".into() }).await.unwrap();
    }
    has(&queue, [0, 5, 0, 0]).await;
    let troubles = cluster.node(2).overview().next().await.troubles;
    let trouble = troubles.iter().find(|trouble| trouble.kind == "unreadable").unwrap();
    assert!(trouble.why.contains("`locale`"), "{trouble:?}");
    let mut worker = cluster.node(2).worker::<Mail>("q").await.unwrap();
    for _ in 0..5 {
        let job = next(&mut worker).await;
        assert_eq!(job.attempt(), 1);
        job.done();
    }
    has(&queue, [0; 4]).await;
    assert!(cluster.node(2).overview().next().await.troubles.is_empty());
}

#[cfg(all(feature = "grpc", feature = "raft"))]
#[tokio::test]
async fn a_founder_that_is_down_is_an_error_of_a_change_of_the_whole_queue() {
    use dchan::{FounderChange, Node, QueueChange, QueueError};

    let dir = tempfile::tempdir().unwrap();
    let keeper =
        |at: &str| Node::builder("127.0.0.1:0").data_dir(dir.path().join(at)).keep_queues();
    let first = keeper("a").start().await.unwrap();
    let mut others = Vec::new();
    for at in ["b", "c"] {
        others.push(keeper(at).peers([first.addr()]).join().start().await.unwrap());
        let added = others.last().unwrap().addr().clone();
        first.change_founders(FounderChange::add(added)).await.unwrap();
    }
    let (queue, down) = (first.local_queue::<u32>("q").await.unwrap(), others.pop().unwrap());
    let id = down.id();
    down.shutdown().await.unwrap();
    WAIT.soon("it has left", first.view().clone().wait_for(|view| !view.nodes.contains_key(&id)))
        .await
        .unwrap();
    let mut made = first.change_queue(queue.name(), QueueChange::Pause).await;
    made.retain(|(_, made)| made.is_err());
    assert_eq!(made, [(id, Err(QueueError::FounderDown))]);
}
