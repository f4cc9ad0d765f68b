//! Nodes that keep queues, and are killed and started again.
#![expect(deprecated, reason = "copies go on working")]

mod copies;
mod keepers;
mod moving;
mod nodes;
mod takeover;

use std::{future::pending, time::Duration};

use dchan_core::{Headers, JobId, Namespace, Node, NodeId, StoredMessage};
use dchan_local_queue::internal::{
    Answer, Keepers, Pushed, QUEUES, RETRY_DELAY, Refusal, Request, Settings, Unstored,
};
use futures::{future::join_all, poll};
use tokio::{
    sync::mpsc,
    task::JoinHandle,
    time::{Instant, sleep, timeout},
};

use crate::{PushOutcome, testing::Cluster};

const SOON: Duration = Duration::from_secs(10);

fn job(id: u128) -> Unstored {
    Unstored {
        id: JobId(id),
        headers: Headers::default(),
        message: StoredMessage::new(&70_u32).unwrap(),
        delay: Duration::ZERO,
        unique: None,
    }
}

/// A push whose node was killed.
struct Interrupted {
    first: NodeId,
    /// Those that are asked later.
    got: mpsc::Receiver<NodeId>,
    pushing: JoinHandle<Result<PushOutcome, Refusal>>,
    _keepers: [Node; 2],
}

/// Pushes a job while two nodes keep queues and do not answer, and kills the one that is asked.
async fn push_and_kill(cluster: &Cluster) -> Interrupted {
    let keepers = [cluster.bare_keeper(1).await, cluster.bare_keeper(2).await];
    let (asked, mut got) = mpsc::channel(10);
    for keeper in &keepers {
        let (id, asked) = (keeper.id(), asked.clone());
        let take = move |_: Request| {
            asked.try_send(id).unwrap();
            pending::<Answer>()
        };
        keeper.serve_nodes(QUEUES, take).unwrap();
    }
    let pusher = cluster.bare(3).await;
    let to = Keepers::new(pusher, Namespace::new("q").unwrap(), Settings::default());
    let pushing = tokio::spawn(async move { to.push(job(7)).await });
    let first = timeout(SOON, got.recv()).await.unwrap().unwrap();
    keepers.iter().find(|keeper| keeper.id() == first).unwrap().abort();
    Interrupted { first, got, pushing, _keepers: keepers }
}

#[tokio::test(start_paused = true)]
async fn a_job_that_a_killed_node_may_have_stored_waits_for_its_restart() {
    let cluster = Cluster::start(0).await;
    let Interrupted { first, mut got, pushing, _keepers } = push_and_kill(&cluster).await;
    sleep(RETRY_DELAY).await;
    let restarted = cluster.bare_keeper(first.0).await;
    sleep(RETRY_DELAY * 10).await;
    restarted
        .serve_nodes(QUEUES, async |_: Request| Answer::Pushed(Ok(JobId(7))))
        .unwrap();
    assert_eq!(pushing.await.unwrap(), Ok(PushOutcome::Added(JobId(7))));
    assert!(got.try_recv().is_err(), "another node was asked");
}

#[tokio::test]
async fn a_push_that_is_repeated_after_a_restart_adds_no_job_that_is_done_by_now() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(2).data_dir(dir.path()).await;
    let (keeper, other) = (cluster.node(0).id(), cluster.node(1));
    let began = Instant::now();
    let push = async |id| {
        let mut job = Pushed::new(Namespace::new("q").unwrap(), &job(id));
        job.age = Some(began.elapsed());
        match other.ask_node(keeper, QUEUES, Request::Push(job), SOON).await.unwrap() {
            Answer::Stored(outcome) => outcome.id(),
            _ => panic!("another answer"),
        }
    };
    assert_eq!(push(7).await, JobId(7));
    cluster.restart(0).await;
    let mut worker = other.worker::<u32>("q").await.unwrap();
    let begun = timeout(SOON, worker.recv()).await.unwrap().unwrap().unwrap();
    assert!(begun.done().await);
    // Done in one process, and pushed again to the next one.
    cluster.restart(0).await;
    for _ in 0..2 {
        assert_eq!(push(7).await, JobId(7));
        assert!(timeout(SOON / 20, worker.recv()).await.is_err(), "it runs again");
    }
    assert_eq!(push(8).await, JobId(8));
    assert_eq!(timeout(SOON, worker.recv()).await.unwrap().unwrap().unwrap().id(), JobId(8));
}

#[tokio::test(start_paused = true)]
async fn a_job_goes_to_another_node_if_the_first_one_leaves_the_view() {
    let cluster = Cluster::start(0).await;
    let Interrupted { first, mut got, pushing, _keepers } = push_and_kill(&cluster).await;
    cluster.remove(first);
    assert_ne!(timeout(SOON, got.recv()).await.unwrap(), Some(first));
    pushing.abort();
}

/// A push goes to another node only if the first one has surely not stored the job.
#[tokio::test(start_paused = true)]
async fn what_a_killed_node_was_asked_may_have_run() {
    const CALLS: u32 = 64;
    let cluster = Cluster::start(0).await;
    let (keeper, pusher) = (cluster.bare_keeper(1).await, cluster.bare(2).await);
    let (asked, mut got) = mpsc::channel(CALLS as usize);
    let take = move |_: u32| {
        asked.try_send(()).unwrap();
        pending::<u32>()
    };
    keeper.serve_nodes(QUEUES, take).unwrap();
    let ask = |call| pusher.ask_node::<u32, u32>(keeper.id(), QUEUES, call, SOON * 10);
    let killed = async {
        for _ in 0..CALLS {
            timeout(SOON, got.recv()).await.unwrap().unwrap();
        }
        keeper.abort();
    };
    let (answers, ()) = tokio::join!(join_all((0..CALLS).map(ask)), killed);
    for error in answers.into_iter().map(Result::unwrap_err) {
        assert!(error.may_have_run(), "{error}");
    }
}

/// The answer may be lost, or late, while the job is done.
#[tokio::test]
async fn a_push_that_is_repeated_at_any_moment_adds_no_second_job() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1).data_dir(dir.path()).await;
    let (node, name) = (cluster.node(0), Namespace::new("q").unwrap());
    let push = async |id| {
        let pushed = node.local_queues().push_here(Pushed::new(name.clone(), &job(id)));
        pushed.await.map(PushOutcome::id)
    };
    let mut worker = node.worker::<u32>("q").await.unwrap();
    for id in 2..200 {
        if id % 2 == 0 {
            assert_eq!(push(id).await, Ok(JobId(id)));
        } else {
            // Its caller gives up, so the handler is dropped.
            let _ready = poll!(Box::pin(push(id)));
        }
        let begun = timeout(SOON, worker.recv()).await.unwrap().unwrap().unwrap();
        assert_eq!(begun.id(), JobId(id), "one runs twice");
        let (counted, again) = tokio::join!(begun.done(), push(id));
        assert_eq!((counted, again), (true, Ok(JobId(id))));
        assert_eq!(push(id).await, Ok(JobId(id)));
    }
    assert!(timeout(SOON / 20, worker.recv()).await.is_err(), "the last one runs twice");
}

#[tokio::test]
async fn a_node_that_has_just_started_is_asked_for_copies_until_it_answers() {
    let (cluster, dir) = (Cluster::start(0).await, tempfile::tempdir().unwrap());
    let home = crate::Node::new(cluster.bare_keeper(1).await, Some(dir.path()), SOON, None);
    let other = cluster.bare_keeper(2).await;
    let _queue = home.local_queue::<u32>("q").copies(1).await.unwrap();
    sleep(SOON / 10).await;
    let (asked, mut got) = mpsc::channel(10);
    let answer = move |request: Request| {
        asked.try_send(matches!(request, Request::Copies { .. })).unwrap();
        let (kept, taken, next, marks) = Default::default();
        std::future::ready(Answer::Copies { kept, taken, next, marks })
    };
    other.serve_nodes(QUEUES, answer).unwrap();
    assert_eq!(timeout(SOON, got.recv()).await.unwrap(), Some(true));
}

#[tokio::test]
async fn a_queue_can_be_opened_after_a_caller_that_gave_up() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1).data_dir(dir.path()).await;
    let node = cluster.node(0);
    for number in 0..20 {
        let name = Namespace::new(&format!("q{number}")).unwrap();
        let open = || node.local_queues().open_here(name.clone(), Settings::default());
        assert!(timeout(Duration::ZERO, open()).await.is_err());
        open().await.unwrap();
    }
}

/// As for a large job on a narrow path.
#[tokio::test(start_paused = true)]
async fn a_keeper_that_is_heard_may_take_long_and_gets_the_job_once() {
    let cluster = Cluster::start(0).await;
    let (keeper, pusher) = (cluster.bare_keeper(1).await, cluster.bare(2).await);
    let (asked, mut got) = mpsc::channel(10);
    let answer = move |request: Request| {
        asked.try_send(()).unwrap();
        async move {
            let Request::Push(job) = request else {
                panic!("another request")
            };
            sleep(SOON * 5 * job.id.0 as u32).await;
            Answer::Pushed(Ok(job.id))
        }
    };
    keeper.serve_nodes(QUEUES, answer).unwrap();
    let to = Keepers::new(pusher, Namespace::new("q").unwrap(), Settings::default());
    assert_eq!(to.push(job(1)).await, Ok(PushOutcome::Added(JobId(1))));
    assert!(got.try_recv().is_ok() && got.try_recv().is_err(), "it was sent again");
    let hangs = to.push(job(100)).await;
    assert!(matches!(hangs, Err(Refusal::Unconfirmed(_))), "{hangs:?}");
}

#[tokio::test(start_paused = true)]
async fn a_job_goes_to_another_node_if_the_first_one_stays_in_the_view_and_is_not_back() {
    let cluster = Cluster::start(0).await;
    let Interrupted { first, mut got, pushing, _keepers } = push_and_kill(&cluster).await;
    assert_ne!(timeout(SOON, got.recv()).await.unwrap(), Some(first));
    pushing.abort();
}

#[tokio::test(start_paused = true)]
async fn pushes_do_not_wait_for_a_keeper_that_is_dead_or_silent() {
    let cluster = Cluster::start(0).await;
    let pusher = cluster.bare(9).await;
    let mut keepers = Vec::new();
    for id in 1..=3 {
        keepers.push(cluster.bare_keeper(id).await);
        let answer = async |request: Request| match request {
            Request::Push(job) => Answer::Pushed(Ok(job.id)),
            _ => panic!("another request"),
        };
        keepers[id as usize - 1].serve_nodes(QUEUES, answer).unwrap();
    }
    let to = Keepers::new(pusher.clone(), Namespace::new("q").unwrap(), Settings::default());
    for id in 0..30 {
        to.push(job(id)).await.unwrap();
    }
    keepers[0].abort();
    cluster.partition_nodes(&pusher, &keepers[1]);
    sleep(SOON / 5).await;
    let began = Instant::now();
    for id in 30..130 {
        assert_eq!(to.push(job(id)).await, Ok(PushOutcome::Added(JobId(id))));
    }
    assert!(began.elapsed() < SOON / 2, "{:?}", began.elapsed());
}
