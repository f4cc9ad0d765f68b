//! What becomes of a job depends on why its attempt has ended, and never on the words of an error.

use std::{future::pending, time::Duration};

use dchan::{Job, JobEnd, JobId, JobState, JobStatus, ReplicatedQueue, Worker, testing::Cluster};
use dchan_test_support::Wait;

const HOUR: Duration = Duration::from_hours(1);
const WAIT: Wait = Wait::at_most(Duration::from_secs(60));

/// Numbers of founders, each with the nodes that get a job in turn: the only founder, a node without a disk, and each of
/// three founders.
const PLACES: [(usize, [usize; 3]); 3] = [(1, [0, 0, 0]), (1, [1, 1, 1]), (3, [0, 1, 2])];

async fn next(worker: &mut Worker<u32>) -> Job<u32> {
    WAIT.soon("a job", worker.recv()).await.unwrap().unwrap()
}

async fn reaches(queue: &ReplicatedQueue<u32>, id: JobId, status: JobStatus) {
    let has_it = async || queue.state(id).await.unwrap() == status;
    WAIT.until_async(&format!("the job is {status}"), has_it).await;
}

/// Shuts a node down while its handler is stuck in the first job of the queue.
async fn shut_down_during(cluster: &Cluster, at: usize, queue: &ReplicatedQueue<u32>, id: JobId) {
    let (begins, mut begun) = tokio::sync::mpsc::channel(1);
    let handler = async move |job: Job<u32>| {
        begins.send(job.id()).await.unwrap();
        pending::<Result<(), &str>>().await
    };
    cluster.spawn(at, cluster.node(at).worker("q").run(handler));
    assert_eq!(WAIT.soon("the job", begun.recv()).await, Some(id));

    cluster.node(at).shutdown().await.unwrap();
    cluster.restart(at).await;
    let has_ended = async || queue.state(id).await.is_ok_and(|state| state != JobStatus::Running);
    WAIT.until_async("the attempt has ended", has_ended).await;
}

#[tokio::test(start_paused = true)]
async fn a_job_that_outlasts_shutdowns_keeps_its_attempt() {
    for (founders, stopped) in PLACES {
        let cluster = Cluster::start(4).founders(founders).await;
        let queue = cluster.node(3).jobs("q").attempts(2).await.unwrap();
        let id = queue.push(0).await.unwrap().id();
        for at in stopped {
            shut_down_during(&cluster, at, &queue, id).await;
        }

        let mut worker = cluster.node(3).worker("q").await.unwrap();
        assert_eq!(next(&mut worker).await.attempt(), 1, "{stopped:?} of {founders} founders");
    }
}

#[tokio::test(start_paused = true)]
async fn a_job_that_a_loop_holds_through_shutdowns_keeps_its_attempt() {
    for (founders, stopped) in PLACES {
        let cluster = Cluster::start(4).founders(founders).await;
        let queue = cluster.node(3).jobs("q").attempts(2).await.unwrap();
        queue.push(0).await.unwrap();
        for at in stopped {
            let mut worker = cluster.node(at).worker("q").await.unwrap();
            let job = next(&mut worker).await;
            cluster.node(at).shutdown().await.unwrap();

            assert!(!job.done().await, "the job has been given up");
            drop(worker);
            cluster.restart(at).await;
        }

        let mut worker = cluster.node(3).worker("q").await.unwrap();
        assert_eq!(next(&mut worker).await.attempt(), 1, "{stopped:?} of {founders} founders");
    }
}

#[tokio::test(start_paused = true)]
async fn a_last_attempt_that_outlasts_a_shutdown_is_not_repeated() {
    let cluster = Cluster::start(2).founders(1).await;
    let queue = cluster.node(0).jobs("q").attempts(1).await.unwrap();
    let id = queue.push(0).await.unwrap().id();

    shut_down_during(&cluster, 1, &queue, id).await;
    assert!(matches!(queue.outcome(id).await, Ok(JobEnd::Failed(_))));
}

#[tokio::test(start_paused = true)]
async fn an_error_with_the_words_of_a_lost_worker_gets_its_whole_backoff() {
    let cluster = Cluster::start(1).founders(1).await;
    let queue = cluster.node(0).jobs("q").retry_after(HOUR..=HOUR).await.unwrap();
    let mut worker = cluster.node(0).worker("q").await.unwrap();
    let id = queue.push(0).await.unwrap().id();

    for words in
        ["the process that had it is gone", "the process that had it is gone", "the worker stopped"]
    {
        next(&mut worker).await.fail(words);
        reaches(&queue, id, JobStatus::Delayed).await;

        let job = queue.jobs(JobState::Delayed, None, 1).await.unwrap().remove(0);
        assert_eq!(job.reason.as_deref(), Some(words));
        assert!(job.due_in > HOUR / 2, "{:?}", job.due_in);
        queue.select().run_now().await.unwrap();
    }
    assert_eq!(next(&mut worker).await.attempt(), 4);
}

#[tokio::test(start_paused = true)]
async fn an_error_with_the_words_of_a_lowered_limit_counts_as_an_attempt() {
    let cluster = Cluster::start(1).founders(1).await;
    let queue = cluster.node(0).jobs("q").await.unwrap();
    let mut worker = cluster.node(0).worker("q").await.unwrap();
    let id = queue.push(0).await.unwrap().id();

    next(&mut worker).await.refuse("the queue allows no further attempt");
    reaches(&queue, id, JobStatus::Failed).await;
    assert_eq!(queue.jobs(JobState::Failed, None, 1).await.unwrap()[0].attempts, 1);
}
