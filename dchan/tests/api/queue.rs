//! Queues: jobs on disk, until a worker has done them.

use std::{collections::BTreeSet, time::Duration};

use dchan::{
    Headers, Job, JobCounts, JobState, PushOutcome, QueueChange, ReplicatedQueue, Worker,
    testing::Cluster,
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
async fn has<T>(queue: &ReplicatedQueue<T>, expected: [usize; 4]) {
    let reached = async || {
        let counts = queue.counts().await.map_err(|error| error.to_string())?;
        let JobCounts { waiting, delayed, running, failed, .. } = counts;
        let now = [waiting, delayed, running, failed];
        (now == expected).then_some(()).ok_or(format!("{now:?}, not {expected:?}"))
    };
    WAIT.until_async("the counts of jobs", reached).await;
}

/// The first node is the only founder, so the queues are down while it is.
async fn start(nodes: usize) -> Cluster {
    Cluster::start(nodes).founders(1).await
}

#[tokio::test(start_paused = true)]
async fn jobs_wait_for_a_worker_and_reach_no_plain_receiver() {
    let cluster = start(2).await;
    let queue = cluster.node(0).jobs::<String>("mails").await.unwrap();
    let mut plain = cluster.node(1).receiver::<String>("mails").await.unwrap();
    let mut tap = cluster.node(1).tap::<String>("mails").await.unwrap();
    let headers = Headers::from_iter([("to", "ann")]);
    let id = queue.push("hello".into()).headers(headers).await.unwrap().id();
    has(&queue, [1, 0, 0, 0]).await;
    assert_eq!(queue.read(id).await.unwrap().as_deref(), Some("hello"));
    let [leader, other] = [0, 1].map(|at| cluster.node(at).metrics().to_prometheus());
    let waiting = "dchan_waiting_jobs{namespace=\"mails\",replicated=\"true\"} 1\n";
    assert!(leader.contains(waiting) && !other.contains("dchan_waiting_jobs{"), "{leader}");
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
            // The id was random, so it is free again once its job is done.
            let again = queue.push("hello".into()).id(id);
            let again = again.headers(Headers::from_iter([("to", "ann")]));
            assert_eq!(again.await.unwrap(), PushOutcome::Added(id));
        }
    }
    assert!(plain.try_recv().is_err());
    assert_eq!(WAIT.soon("a copy", tap.recv()).await.unwrap().as_deref(), Some("hello"));
}

#[tokio::test(start_paused = true)]
async fn delays_unique_keys_and_pauses_hold_over_a_restart() {
    let cluster = start(1).await;
    let queue = cluster.node(0).jobs::<u32>("Q / 1").await.unwrap();
    let first = queue.push(1).unique("invoice 17").after(SOON * 10).await.unwrap().id();
    assert_eq!(queue.push(2).unique("invoice 17").await.unwrap().id(), first);
    queue.push(3).await.unwrap();
    queue.pause().await.unwrap();
    drop(queue);
    cluster.kill(0).await;
    cluster.restart(0).await;
    let node = cluster.node(0);
    let mut worker = node.worker::<u32>("Q / 1").await.unwrap();
    let queue = node.jobs::<u32>("Q / 1").await.unwrap();
    assert!(queue.is_paused().await.unwrap());
    assert_eq!(queue.push(2).unique("invoice 17").await.unwrap().id(), first);
    has(&queue, [1, 1, 0, 0]).await;
    assert!(timeout(MOMENT * 10, worker.recv()).await.is_err());
    queue.resume().await.unwrap();
    let job = next(&mut worker).await;
    assert_eq!(*job, 3);
    job.done();
    assert!(queue.retry(first).await.unwrap(), "it need not wait");
    let job = next(&mut worker).await;
    assert_eq!(*job, 1);
    // A job may push to its own queue, with its own key only once it is done.
    assert_eq!(queue.push(4).unique("invoice 17").await.unwrap().id(), first);
    job.done();
    has(&queue, [0; 4]).await;
    assert_ne!(queue.push(4).unique("invoice 17").await.unwrap().id(), first);
}

/// Kills the founder at random, while jobs are pushed and done.
#[tokio::test]
async fn kills_lose_no_job_and_repeat_none_whose_worker_lives() {
    let kills = std::env::var("DCHAN_KILLS").map_or(6, |kills| kills.parse().unwrap());
    let cluster = start(3).await;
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
        let queue = WAIT.soon("the queue", cluster.node(0).jobs::<u32>("q")).await.unwrap();

        // A slow machine may confirm no push in the time until the kill.
        for _ in 0..4 {
            next += 1;
            WAIT.soon("a push", queue.push(next)).await.unwrap();
            pushed.insert(next);
        }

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
    let queue = WAIT.soon("the queue", cluster.node(0).jobs::<u32>("q")).await.unwrap();
    has(&queue, [0; 4]).await;
    let done = done.lock().clone();
    let unique: BTreeSet<u32> = done.iter().copied().collect();
    assert!(pushed.len() > 20, "{}", pushed.len());
    assert_eq!(pushed.difference(&unique).collect::<Vec<_>>(), Vec::<&u32>::new());
    assert_eq!(done.len(), unique.len(), "no worker was killed, so none has run twice");
}

/// Only the process of a worker knows what it has done since the queue was killed.
#[tokio::test(start_paused = true)]
async fn what_was_done_while_the_queue_was_down_runs_again_if_its_worker_is_killed_too() {
    let cluster = start(3).await;
    let queue = cluster.node(0).jobs::<u32>("q").await.unwrap();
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
    let queue = WAIT.soon("the queue", cluster.node(0).jobs::<u32>("q")).await.unwrap();
    let job = next(&mut workers[1]).await;
    assert_eq!((*job, job.attempt()), (first, 1), "nobody knows that it had begun");
    job.done();
    has(&queue, [0; 4]).await;
}

/// Another worker remembers that the job has failed.
#[tokio::test(start_paused = true)]
async fn a_job_that_has_another_attempt_when_the_queue_is_killed_is_not_repeated() {
    let cluster = start(3).await;
    let mut begun = Vec::new();
    for (name, first, second) in [("a", 1, 2), ("b", 2, 1)] {
        let queue = cluster.node(0).jobs::<u32>(name).retry_after(MOMENT..=MOMENT);
        queue.await.unwrap().push(7).await.unwrap();
        let mut worker = cluster.node(first).worker::<u32>(name).await.unwrap();
        next(&mut worker).await.fail("no paper");
        drop(worker);
        let mut worker = cluster.node(second).worker::<u32>(name).await.unwrap();
        begun.push((name, next(&mut worker).await, worker));
    }
    cluster.restart(0).await;
    for (name, job, _worker) in begun {
        let queue = WAIT.soon("the queue", cluster.node(0).jobs::<u32>(name)).await.unwrap();
        let mut other = cluster.node(0).worker::<u32>(name).await.unwrap();
        assert!(timeout(MOMENT * 100, other.recv()).await.is_err(), "it runs twice");
        job.done();
        has(&queue, [0; 4]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn what_a_worker_has_done_is_known_before_all_others_have_answered() {
    let cluster = start(3).await;
    let queue = cluster.node(0).jobs::<u32>("q").await.unwrap();
    queue.push(7).await.unwrap();
    let mut worker = cluster.node(1).worker::<u32>("q").await.unwrap();
    let job = next(&mut worker).await;
    drop(queue);
    cluster.kill(0).await;
    job.done();
    cluster.isolate(2);
    cluster.restart(0).await;
    let queue = WAIT.soon("the queue", cluster.node(0).jobs::<u32>("q")).await.unwrap();
    let known = timeout(Duration::from_secs(4), has(&queue, [0; 4])).await;
    assert!(known.is_ok(), "it waits for the one that does not answer");
}

#[tokio::test(start_paused = true)]
async fn a_sender_cannot_wait_on_a_disk() {
    let cluster = start(1).await;
    let node = cluster.node(0);
    let queue = node.jobs::<dchan::Sender<u32>>("q").await.unwrap();
    let error = queue.push(node.channel::<u32>().0).await.unwrap_err();
    assert!(matches!(error, dchan::PushError::Encode { .. }), "{error}");
    assert_eq!(queue.counts().await.unwrap(), JobCounts::default());
}

#[tokio::test(start_paused = true)]
async fn a_job_that_kills_its_workers_has_no_more_attempts_than_others() {
    let cluster = start(2).await;
    let queue = cluster.node(0).jobs::<u32>("q").attempts(2).await.unwrap();
    queue.push(7).await.unwrap();
    for attempt in [1, 2] {
        let mut worker = cluster.node(1).worker::<u32>("q").await.unwrap();
        let job = next(&mut worker).await;
        assert_eq!(job.attempt(), attempt);
        cluster.restart(1).await;
    }
    has(&queue, [0, 0, 0, 1]).await;
    assert_eq!(queue.jobs(JobState::Failed, None, 1).await.unwrap()[0].attempts, 2);
}

#[tokio::test(start_paused = true)]
async fn the_jobs_of_the_only_worker_wait_in_the_queue_when_it_is_killed() {
    let cluster = start(2).await;
    let queue = cluster.node(0).jobs::<u32>("q").await.unwrap();
    let unwanted = queue.push(1).await.unwrap().id();
    queue.push(2).await.unwrap();
    let mut worker = cluster.node(1).worker::<u32>("q").at_once(2).await.unwrap();
    let _begun = [next(&mut worker).await, next(&mut worker).await];
    cluster.kill(1).await;
    has(&queue, [2, 0, 0, 0]).await;
    assert!(queue.discard(unwanted).await.unwrap());
    queue.pause().await.unwrap();
    let mut worker = cluster.node(0).worker::<u32>("q").await.unwrap();
    assert!(timeout(MOMENT * 25, worker.recv()).await.is_err(), "the queue is paused");
    queue.resume().await.unwrap();
    let job = next(&mut worker).await;
    assert_eq!((*job, job.attempt()), (2, 2));
}

#[tokio::test(start_paused = true)]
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
    let cluster = start(3).await;
    let queue = cluster.node(0).jobs::<Mail>("q").attempts(1).await.unwrap();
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

#[tokio::test(start_paused = true)]
async fn a_founder_that_is_down_does_not_hinder_a_change_of_the_whole_queue() {
    let cluster = Cluster::start(3).founders(3).await;
    let node = cluster.node(0);
    let queue = node.jobs::<u32>("q").await.unwrap();
    queue.push(7).await.unwrap();
    cluster.node(2).shutdown().await.unwrap();

    let made = node.change_queue(queue.name(), QueueChange::DiscardAll(None)).await;
    assert!(matches!(made[..], [(_, Ok(1))]), "{made:?}");
    has(&queue, [0; 4]).await;
}
