//! Ids that are derived from others. Queues and applications store them, so all releases must derive the same ones.

use dchan::{Job, JobId, testing::Cluster};

use crate::support::next;

#[test]
fn a_child_has_the_id_of_0_5() {
    assert_eq!(JobId(1).child("mail"), JobId(0x56cac69c72b8d3b6ce1237fd154f8a54));
}

#[tokio::test(start_paused = true)]
async fn jobs_have_the_idempotency_keys_of_0_7() {
    let cluster = Cluster::start(1).founders(1).await;
    let node = cluster.node(0);
    let queue = node.jobs::<u32>("stock").subscribe("order.*").await.unwrap();
    queue.push(1).id(JobId(1)).await.unwrap();
    node.topic::<u32>("order.placed")
        .await
        .unwrap()
        .publish(2)
        .id(JobId(2))
        .await
        .unwrap();

    let mut worker = node.worker::<u32>("stock").at_once(1).await.unwrap();
    for key in [JobId(1), JobId(0x70cbc9d9d3f81b86c349d55462f4acc7)] {
        let job = next(&mut worker).await;
        assert_eq!(Job::idempotency_key(&job), key);
        job.done();
    }
}
