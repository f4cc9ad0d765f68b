//! The data directory and the backup of 0.7, which writes selections and `until_begun` as steps of earlier formats.

use dchan::{JobState, Node, PushOutcome, ReplicatedQueue, testing::Cluster};

use crate::support::{PLACES, copy_of, recorded, start_alone, until_moved};

#[tokio::test]
async fn everything_in_the_directory_is_found() {
    let dir = copy_of("0.7.0/one");
    let node = start_alone("127.0.0.1:27070", dir.path()).await;
    for place in PLACES {
        check_queues(&node, place).await;
    }

    until_moved(dir.path()).await;
    let device = node.jobs::<String>("device").await.unwrap();
    assert_eq!(texts(&device, JobState::Waiting).await, ["local"]);
}

#[tokio::test(start_paused = true)]
async fn everything_in_the_backup_is_restored() {
    let cluster = Cluster::start(1).founders(1).await;
    let node = cluster.node(0);
    let summary = node.restore(recorded("0.7.0/backup")).await.unwrap();
    assert_eq!([summary.queues, summary.jobs], [4, 12]);
    assert_eq!(node.resume_restored().await, Ok(4));

    for place in PLACES {
        check_queues(&node, place).await;
    }
}

async fn check_queues(node: &Node, place: &str) {
    let rows = node.jobs::<String>(&format!("{place}/rows")).await.unwrap();
    assert_eq!(texts(&rows, JobState::Waiting).await, ["ready", "retried"]);
    assert_eq!(texts(&rows, JobState::Delayed).await, ["delayed"]);
    assert_eq!(texts(&rows, JobState::Failed).await, ["failed"]);

    let keys = node.jobs::<String>(&format!("{place}/keys")).await.unwrap();
    for key in ["a", "b"] {
        let repeated = keys.push("again".into()).unique(key).await.unwrap();
        assert!(matches!(repeated, PushOutcome::Known { .. }), "{repeated:?}");
    }
    assert_eq!(texts(&keys, JobState::Waiting).await, ["kept", "replacement"]);
}

/// The contents of the jobs in a state, in alphabetical order.
async fn texts(queue: &ReplicatedQueue<String>, state: JobState) -> Vec<String> {
    let mut texts = Vec::new();
    for job in queue.select().state(state).jobs(None, 100).await.unwrap() {
        texts.push(queue.read(job.id).await.unwrap().unwrap());
    }
    texts.sort();
    texts
}
