//! What workers see: their own stop, many jobs at a time, and events.

use std::{convert::Infallible, sync::Arc};

use dchan_core::{OpenError, StoredMessage};
use dchan_report::internal::Text;
use futures::FutureExt;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::time::{Instant, sleep};
use uuid::Uuid;

use super::*;
use crate::JobEnd;

/// An export writes one row a second.
const ROWS: u32 = 300;
const DEPLOYS: usize = 10;

/// The database of an application that exports rows.
#[derive(Default)]
struct Database {
    saved_place: u32,
    exported: Vec<u32>,
    /// The node and the attempt of each run of the handler.
    runs: Vec<(usize, u32)>,
}

async fn export(
    job: Job<u32>,
    at: usize,
    database: Arc<Mutex<Database>>,
) -> Result<(), Infallible> {
    database.lock().runs.push((at, job.attempt()));
    let first = database.lock().saved_place;

    for row in first..*job {
        tokio::select! {
            biased;
            () = Job::stopping(&job) => {
                database.lock().saved_place = row;
                job.hand_back();
                return Ok(());
            }
            () = sleep(SECOND) => database.lock().exported.push(row),
        }
    }
    Ok(())
}

/// Runs an export on the nodes `services`. Each deploy restarts the one that has the job.
async fn export_through_deploys(cluster: Cluster, services: &[usize]) {
    let database = Arc::<Mutex<Database>>::default();
    let start_service = |at| {
        let database = database.clone();
        let worker = cluster.node(at).worker("q");
        cluster.spawn(at, worker.run(move |job| export(job, at, database)))
    };
    let mut workers = std::collections::BTreeMap::new();
    for &at in services {
        workers.insert(at, start_service(at));
    }
    let queue = cluster.node(0).jobs("q").await.unwrap();
    queue.push(ROWS).attempts(1).await.unwrap();
    drop(queue);

    for deploy in 1..=DEPLOYS {
        let has_gone_on = || database.lock().exported.len() >= 27 * deploy;
        Wait::at_most(LONG)
            .every(SECOND / 3)
            .until("the export goes on", has_gone_on)
            .await;
        let (at, _) = *database.lock().runs.last().unwrap();

        // Every other deploy leaves it to the shutdown to stop the workers.
        let began = Instant::now();
        if deploy % 2 == 0 {
            cluster.node(at).stop_workers();
        }
        cluster.node(at).shutdown().await.unwrap();
        workers.remove(&at).unwrap().await.unwrap().unwrap();
        assert!(began.elapsed() < SECOND, "deploy {deploy} took {:?}", began.elapsed());

        cluster.restart(at).await;
        workers.insert(at, start_service(at));
    }

    assert!(cluster.drain().await.unwrap().is_empty());
    let database = database.lock();
    assert_eq!(database.exported, Vec::from_iter(0..ROWS));
    let attempts: Vec<_> = database.runs.iter().map(|(_, attempt)| *attempt).collect();
    assert_eq!(attempts, [1; DEPLOYS + 1]);
}

#[tokio::test(start_paused = true)]
async fn a_long_job_passes_ten_deploys_in_its_first_attempt() {
    export_through_deploys(Cluster::start(3).founders(1).await, &[1, 2]).await;
}

#[tokio::test(start_paused = true)]
async fn a_long_job_passes_ten_deploys_of_the_only_founder() {
    export_through_deploys(Cluster::start(1).founders(1).await, &[0]).await;
}

#[tokio::test(start_paused = true)]
async fn a_long_job_passes_ten_deploys_of_three_founders() {
    export_through_deploys(Cluster::start(3).founders(3).await, &FOUNDERS).await;
}

#[tokio::test(start_paused = true)]
async fn stopped_workers_get_no_job_again_while_the_rest_of_their_node_goes_on() {
    // Node 0 is the leader.
    for (at, other_at) in [(0, 1), (1, 0)] {
        let cluster = Cluster::start(2).founders(1).await;
        let node = cluster.node(at);
        let other_node = cluster.node(other_at);
        let queue = node.jobs::<u32>("q").await.unwrap();
        let _earlier = node.serve("earlier", async |n: u32| n + 1).await.unwrap();
        let mut busy = worker(&node, 2).await;
        queue.push_all([0, 1]).await.unwrap();
        let returned = next(&mut busy).await;
        let kept = next(&mut busy).await;
        let mut idle = worker(&node, 1).await;
        assert!(Job::stopping(&returned).now_or_never().is_none());

        node.stop_workers();
        assert!(Job::stopping(&returned).now_or_never().is_some());
        returned.hand_back();
        assert!(idle.recv().await.unwrap().is_none());
        assert!(matches!(node.worker::<u32>("q").await, Err(OpenError::NodeStopped)));
        assert_idle(&mut busy).await;
        let counts = queue.counts().await.unwrap();
        assert_eq!((counts.waiting, counts.running), (1, 1));

        queue.push(2).await.unwrap();
        let _later = node.serve("later", async |n: u32| n + 1).await.unwrap();
        for service in ["earlier", "later"] {
            let client = other_node.client::<u32, u32>(service).await.unwrap();
            assert_eq!(client.call(1).await.unwrap(), 2);
        }

        let mut other = worker(&other_node, 3).await;
        for expected in [0, 2] {
            let job = next(&mut other).await;
            assert_eq!((*job, job.attempt()), (expected, 1));
            job.done();
        }

        // A job that ignores the stop stays with its worker.
        assert!(kept.cancelled().now_or_never().is_none());
        assert!(kept.done().await);
        assert!(busy.recv().await.unwrap().is_none());
    }
}

#[tokio::test(start_paused = true)]
async fn a_worker_that_closes_stops_only_its_own_jobs_and_a_killed_node_all() {
    let cluster = Cluster::start(1).founders(1).await;
    let node = cluster.node(0);
    node.jobs::<u32>("q").await.unwrap().push_all([0, 1]).await.unwrap();
    let mut closed = worker(&node, 1).await;
    let mut open = worker(&node, 1).await;
    let jobs = [next(&mut closed).await, next(&mut open).await];
    let are_stopping = || jobs.each_ref().map(|job| Job::stopping(job).now_or_never().is_some());

    closed.close();
    assert_eq!(are_stopping(), [true, false]);
    cluster.kill(0).await;
    assert_eq!(are_stopping(), [true, true]);
}

#[tokio::test(start_paused = true)]
async fn many_jobs_come_at_a_time_and_each_has_its_slot_and_outcome() {
    // A worker with many slots takes jobs from its inbox ahead of the application.
    for (at, slots) in [(0, 10), (1, 10), (1, 100)] {
        let cluster = Cluster::start(2).founders(1).await;
        let queue = cluster.node(0).jobs::<u32>("q").await.unwrap();
        queue.push_all(0..=slots as u32).await.unwrap();
        let mut worker = worker(&cluster.node(at), slots).await;
        let is_full = async || queue.counts().await.unwrap().waiting == 1;
        Wait::at_most(LONG).until_async("all slots are in use", is_full).await;

        let mut jobs = Vec::new();
        assert_eq!(worker.recv_many(&mut jobs, 0).await, Ok(0));
        assert_eq!(worker.recv_many(&mut jobs, 4).await, Ok(4));
        assert_eq!(worker.recv_many(&mut jobs, usize::MAX).await, Ok(slots - 4));
        timeout(SECOND, worker.recv_many(&mut jobs, 4))
            .await
            .expect_err("no slot is free");
        assert!(jobs.iter().map(|job| **job).eq(0..slots as u32));

        let refused = jobs[1].id();
        jobs.remove(1).refuse("no such row");
        assert_eq!(worker.recv_many(&mut jobs, 4).await, Ok(1));
        for job in jobs.drain(..) {
            job.done();
        }
        let failed = cluster.drain().await.unwrap();
        assert!(failed.iter().map(|(_, job)| job.id).eq([refused]));

        worker.close();
        assert_eq!(worker.recv_many(&mut jobs, 4).await, Ok(0));
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Signup {
    id: Uuid,
    newsletter: bool,
}

#[derive(Debug, PartialEq, Deserialize)]
struct Account {
    id: Uuid,
    #[serde(default)]
    is_admin: bool,
}

const SIGNUP: Signup = Signup { id: Uuid::from_u128(7), newsletter: true };

#[tokio::test(start_paused = true)]
async fn an_event_names_its_topic_and_is_matched_by_name_like_a_push() {
    // The longest topic and group must fit into the headers together.
    let name = format!("user.{}", "t".repeat(250));
    let group = "g ".repeat(128);

    for at in [0, 1] {
        let cluster = Cluster::start(2).founders(1).await;
        let node = cluster.node(at);
        let queue = node.jobs::<Signup>("q").subscribe("user.*").await.unwrap();
        let topic = node.topic::<Signup>(&name).await.unwrap();
        let mut worker = node.worker::<Account>("q").await.unwrap();

        queue.push(SIGNUP).await.unwrap();
        let pushed = next(&mut worker).await;
        assert_eq!(*pushed, Account { id: SIGNUP.id, is_admin: false });
        assert_eq!(Job::info(&pushed).unwrap().topic, None);
        pushed.done();

        let id = topic.publish(SIGNUP).group(&group).await.unwrap().id();
        let event = next(&mut worker).await;
        assert_eq!(*event, Account { id: SIGNUP.id, is_admin: false });
        let info = Job::info(&event).unwrap();
        assert_eq!(info.topic.as_ref(), Some(&name));
        assert_eq!(info.group.as_ref(), Some(&group));
        assert_eq!(queue.read(id).await, Ok(Some(SIGNUP)));
        event.done();
        assert_eq!(queue.outcome(id).await, Ok(JobEnd::Done));
    }
}

#[test]
fn events_of_any_type_are_read_and_shown() {
    /// `text` is what a command gets, and what an operator sees.
    fn check<T>(value: T, text: &str)
    where
        T: Serialize + DeserializeOwned + PartialEq + std::fmt::Debug + 'static,
    {
        let event = StoredMessage::with_names(&value).unwrap();
        assert_eq!(event.read::<T>().unwrap(), value);
        assert_eq!(String::from_utf8_lossy(&event.read::<Text>().unwrap()), text);
        assert_eq!(dchan_jobs::internal::excerpt(&event), text);
    }

    check(String::from("tea"), "tea");
    check(bytes::Bytes::from("tea"), "tea");
    check(b"tea".to_vec(), "tea");
    check(Box::<[u8]>::from(*b"tea"), "tea");
    check(Vec::<u8>::new(), "");
    check(vec![6_u16, 7], "[6,7]");
    check(SIGNUP.id, "00000000-0000-0000-0000-000000000007");
    check(Ok::<_, ()>((1.5_f32, Some(-2_i8), vec![3_u8])), r#"{"Ok":[1.5,-2,[3]]}"#);
    check(serde_json::json!({"a": [1, "b", null]}), r#"{"a":[1,"b",null]}"#);
}
